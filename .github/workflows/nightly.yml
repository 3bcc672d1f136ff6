name: nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The programs of the releases are built from the history.
      - uses: ./.github/actions/rust
      - uses: actions/cache@v5
        with:
          path: target/released
          key: ${{ runner.os }}-released-${{ hashFiles('.ci/upgrade') }}

      - name: Rolling upgrade from each release to this commit
        run: .ci/upgrade --seconds 20

  semver:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # for the release that this commit is compared with
      - uses: ./.github/actions/rust
      - uses: actions/cache@v5
        with:
          path: target/tools
          key: ${{ runner.os }}-tools-${{ hashFiles('.ci/semver') }}

      - name: Programs for the last release still compile
        run: .ci/semver

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust

      - name: Every package builds as it would be published
        run: cargo publish --workspace --dry-run

      - name: The client builds with the oldest Rust that it names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' client/Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check -p quorate-client --lib --features tls
