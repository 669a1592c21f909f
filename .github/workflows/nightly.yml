# Plays new seeds, and the long tests that ci.yml leaves out. tests/tidy/builds.rs names those that fit no hosted runner.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  seeds:
    name: new seeds, ${{ matrix.sites }} sites
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        include:
          - { sites: 1, seeds: 20000 }
          - { sites: 3, seeds: 1000 }
    steps:
      - uses: actions/checkout@v4
      - run: rustup update stable
      # Each run begins at another seed. A failure names its seed, which `make simulate SEED=n` replays.
      - run: make simulate SITES=${{ matrix.sites }} SEEDS=${{ matrix.seeds }} FIRST=$((GITHUB_RUN_NUMBER * 100000))

  long:
    name: ${{ matrix.test }}
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        test:
          - acme
          - block-lists
          - crowds
          - deployment
          - directory-faults
          - export
          - gajim
          - gajim-directory
          - impaired STORE=postgres
          - import
          - large-room
          - limits
          - monitoring
          - moving
          - odd-stanzas
          - outages STORE=postgres
          - overload
          - package
          - push
          - real-scenes
          - restarts
          - scene-faults
          - site-faults
          - site-recovery
          - site-steps
          - sites
          - software
          - suites
    # The tests install programs from Debian 12. Some create network namespaces and mount file systems.
    container:
      image: rust:1-bookworm
      options: --init --privileged --shm-size 1g
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: rustup toolchain install stable --profile minimal --component rustfmt,clippy
      - run: make test-long T=${{ matrix.test }}
