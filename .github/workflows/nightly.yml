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
    # The baseline of instructions belongs to the compiler below and to the libraries of this image.
    container:
      image: rust:1.95.0-bookworm@sha256:6258907abe69656e41cd992e0b705cdcfabcbbe3db374f92ed2d47121282d4a1
      options: --init
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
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
          - buckets
          - calls
          - crowds
          - databases
          - deployment
          - directory-faults
          - export
          - from-ejabberd
          - fuzz-import
          - gajim
          - gajim-directory
          - impaired STORE=postgres
          - import
          - import-actions
          - import-load
          - import-mariadb MESSAGES=1000000
          - keycloak
          - large-room
          - last-release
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
          - rollout
          - samba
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
        with:
          persist-credentials: false
          # That test builds an earlier commit.
          fetch-depth: ${{ matrix.test == 'last-release' && '0' || '1' }}
      # In the container, git runs as another user than the owner of the files.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
      # uv installs the Python of .python-version. Unlike the builds of setup-python, it also runs on Debian 12.
      - uses: astral-sh/setup-uv@36300bab3f61b84e19f32b6bd26b7897f3c7e951 # v10.4.2
        with: { version: 0.14.1, activate-environment: true, venv-path: /tmp/python, enable-cache: false }
      - uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880 # v6.3.0
        if: matrix.test == 'suites' || matrix.test == 'keycloak'
        with: { distribution: temurin, java-version: 25 }
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        if: matrix.test == 'acme'
        with: { go-version: "1.27", cache: false }
      # tests/conda needs it.
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
        with: { init-shell: none }
      - name: Install Maven
        if: matrix.test == 'suites' || matrix.test == 'keycloak'
        run: |
          curl -fsSo /tmp/maven.tar.gz "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$VERSION/apache-maven-$VERSION-bin.tar.gz"
          echo "$SHA512  /tmp/maven.tar.gz" | sha512sum --check
          tar -C /opt -xzf /tmp/maven.tar.gz
          ln -s "/opt/apache-maven-$VERSION/bin/mvn" /usr/local/bin/
        env:
          VERSION: 3.10.3
          SHA512: 7d3df2acfb4fd2a6e0e2bd19509e336484cc7c205e6c26bdba4cf5656a6513ee64d97e8de0350eb484b8e905c9b4b0058b9a14086293fed788599b593a3c16ff
      - run: rustup toolchain install stable --profile minimal --component rustfmt,clippy
      - run: make test-long T=${{ matrix.test }}
