# Plays new seeds, checks the counts of single operations, and runs the long tests that ci.yml leaves out. tests/tidy/builds.rs names those that fit no hosted runner.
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: rustup update stable
      # Each run begins at another seed. A failure names its seed, which `make simulate SEED=n` replays.
      - run: make simulate SITES=${{ matrix.sites }} SEEDS=${{ matrix.seeds }} FIRST=$((GITHUB_RUN_NUMBER * 100000))

  counts:
    name: instructions and memory
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The baseline of instructions belongs to the compiler and the libraries of this image.
    container:
      image: rust:1.95.0-bookworm@sha256:6258907abe69656e41cd992e0b705cdcfabcbbe3db374f92ed2d47121282d4a1
      options: --init
    env:
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 20
      - run: make bench-counts

  long:
    name: ${{ matrix.test }}
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        test:
          - acme
          - arm64
          - block-lists
          - browser
          - crowds
          - deployment
          - directory-faults
          - export
          - gajim
          - gajim-directory
          - impaired STORE=postgres
          - import
          - import-load
          - large-room
          - limits
          - model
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
          - soak
          - software
          - storms
          - suites
    # The tests install programs from Debian 12. Some create network namespaces and mount file systems.
    container:
      image: rust:1.95.0-bookworm@sha256:6258907abe69656e41cd992e0b705cdcfabcbbe3db374f92ed2d47121282d4a1
      options: --init --privileged --shm-size 1g
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 20
      - run: rustup toolchain install stable --profile minimal --component rustfmt,clippy
      - run: make test-long T=${{ matrix.test }}
