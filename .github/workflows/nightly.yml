name: nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix:
        step: # `nightly_steps` of .ci/run
          - models
          - cluster_simulation
          - load_simulation
          - simulations
          - known_bugs
          - overload_searches
          - endurance
          - long_life
          - exhaustive
          - many_power_cuts
          - cluster_power_cuts
          - disks
          - features
          - platforms
          - peers
          - first_screen
          - published
          - upgrades
          - redis_libraries
          - shortage
          - read_scaling
          - deployments
          - mutants
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The releases are built from the history.
      - uses: ./.github/actions/rust
      - uses: actions/cache@v5
        if: matrix.step == 'upgrades' || matrix.step == 'long_life'
        with:
          path: target/released
          key: ${{ runner.os }}-${{ matrix.step }}-${{ hashFiles('.ci/upgrade') }}
      - uses: mamba-org/setup-micromamba@v3
        if: matrix.step == 'deployments'
      - name: Swap space, as the largest model needs more memory than the runner of a private repository has
        if: matrix.step == 'models'
        run: sudo sh -ec 'umask 077; fallocate --length 4G /models.swap; mkswap /models.swap; swapon /models.swap'

      - run: .ci/run ${{ matrix.step }}

  # New advisories appear without any change here.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          arguments: --workspace
          command: check advisories
