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

      - name: Comparison with the base of the pull request
        if: github.event_name == 'pull_request'
        env:
          BASE: ${{ github.event.pull_request.base.sha }}
        run: |
          .ci/compare-benches "$BASE" >target/benchmarks.txt
          { echo '```'; cat target/benchmarks.txt; echo '```'; } >>"$GITHUB_STEP_SUMMARY"

      - name: A cluster at every quorum
        if: ${{ !cancelled() }}
        run: cargo run --release -- --replicas 3 --quorum all --duration 5s --warmup 1s --output target/harness

      - name: The report of the harness
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: harness
          path: target/harness
