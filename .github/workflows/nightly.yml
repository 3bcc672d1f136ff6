name: nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  upgrade:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The programs of the release are built from the history.

      - name: The toolchain that Cargo.toml names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          rustup default "$version"

      - uses: actions/cache@v4
        with:
          path: target/released
          key: ${{ runner.os }}-released-${{ hashFiles('.ci/upgrade') }}

      - name: Rolling upgrade from the first release to this commit
        run: .ci/upgrade --seconds 20

  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4

      - name: Every package builds as it would be published
        run: cargo publish --workspace --dry-run

      - name: The client builds with the oldest Rust that it names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' client/Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check -p quorate-client --lib --features tls
