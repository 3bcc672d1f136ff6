name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A pull request needs only its newest run. Each commit on main keeps its own, so each gets its reports.
concurrency:
  group: ${{ github.workflow }}-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry/cache
            ~/.cargo/registry/index
            target
          key: ${{ runner.os }}-${{ hashFiles('Cargo.toml', 'Cargo.lock') }}-${{ github.sha }}
          restore-keys: ${{ runner.os }}-${{ hashFiles('Cargo.toml', 'Cargo.lock') }}-

      - name: All checks
        run: .ci/run

  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - run: .ci/run tests slow_tests root_tests

  # Most tests need Linux. These are the three things that a Mac is to run.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - run: cargo test -p quorate-server --doc
      - run: |
          ./install --debug
          quorate-server local --replicas 3 --quorum 2 &
          quorate set greeting hello --timeout 60s
          kill %1 && wait
          bench-harness --replicas 3 --quorum 2 --duration 2s

  # This job waits for no other. It has no cache either: criterion and the harness would mix the figures that they find
  # in `target`, from another commit and another machine, into their reports.
  benchmarks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # for the revision that a pull request is compared with
      - uses: ./.github/actions/rust

      # If a benchmark fails or hangs, the next steps still show what was measured.
      - name: Criterion
        timeout-minutes: 40
        run: cargo bench -p bench-harness --benches --no-fail-fast -- --warm-up-time 0.5 --measurement-time 2

      - name: Criterion's reports
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: criterion
          if-no-files-found: error
          path: target/criterion

      - name: Criterion's figures as a table
        if: ${{ !cancelled() }}
        run: .ci/bench-summary target/criterion >>"$GITHUB_STEP_SUMMARY"

      # HEAD is the pull request merged into its first parent. The event's `base.sha` can be older than that parent,
      # so that other people's commits would count against the pull request.
      - name: Criterion compared with the base of the pull request
        if: github.event_name == 'pull_request'
        run: |
          .ci/compare-benches HEAD^1 >target/benchmarks.txt
          { echo '```'; cat target/benchmarks.txt; echo '```'; } >>"$GITHUB_STEP_SUMMARY"

      - name: A cluster at every quorum
        if: ${{ !cancelled() }}
        timeout-minutes: 20
        run: |
          .ci/harness-summary "What each quorum costs" cargo run --release --locked -- \
            --replicas 3 --quorum all --rate 1k --output target/harness/quorums >>"$GITHUB_STEP_SUMMARY"

      # A browser opens a file that is not archived. The artifact gets the name of the file.
      - name: The page of the harness
        id: page
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          archive: false
          if-no-files-found: error
          path: target/harness/quorums/report.html

      - name: A link to the page
        if: ${{ !cancelled() && steps.page.outcome == 'success' }}
        env:
          PAGE: ${{ steps.page.outputs.artifact-url }}
        run: printf '\n[report.html](%s) has the charts.\n' "$PAGE" >>"$GITHUB_STEP_SUMMARY"

      # The base is built in the same directory, so that cargo keeps the crates that the pull request does not affect.
      - name: The programs of the pull request and of its base
        if: ${{ !cancelled() && github.event_name == 'pull_request' }}
        timeout-minutes: 20
        run: |
          cargo build --release --locked -p bench-harness
          cp target/release/bench-harness "$RUNNER_TEMP/pull-request"
          git checkout --quiet --detach HEAD^1
          trap 'git checkout --quiet --detach "$GITHUB_SHA"' EXIT
          cargo build --release --locked -p bench-harness
          cp target/release/bench-harness "$RUNNER_TEMP/base"

      # The summary shows every verdict "worse", but only one beyond the tolerance fails the job. The builds take
      # turns, so a noisy runner widens the intervals in the table. Fewer metrics get narrower ones.
      - name: Writes compared with the base of the pull request
        if: ${{ !cancelled() && github.event_name == 'pull_request' }}
        timeout-minutes: 10
        run: |
          .ci/harness-summary "Writes compared with the base" "$RUNNER_TEMP/pull-request" \
            compare --against "$RUNNER_TEMP/base" --rate 1k --metric p50,p99,lag-p50,cpu,failed_share \
            --tolerance 10% --output target/harness/comparison >>"$GITHUB_STEP_SUMMARY"

      - name: The reports of the harness
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: harness
          path: target/harness
