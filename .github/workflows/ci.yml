# One job for each part of `make test` and for upgrades, one for the README on each bare Debian, one for the image and the chart, and one for the oldest supported Rust.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: rustup update stable
      - run: go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
      # With STRICT=1 the job fails if the audit or actionlint cannot run.
      - run: make check STRICT=1

  test:
    name: ${{ matrix.part }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [test-programs, test-units, test-integration, test-simulation, test-chaos, test-long T=upgrades SEEDS=100, test-interop, test-browser]
    # The tests install Chromium, Prosody and other programs from Debian 12.
    container:
      image: rust:1-bookworm
      # The init process reaps killed nodes. Nodes raise the priority of their membership thread.
      options: --init --cap-add SYS_NICE --shm-size 1g
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: rustup toolchain install stable --profile minimal --component rustfmt,clippy
      - run: make ${{ matrix.part }}

  bare:
    name: bare ${{ matrix.debian }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        debian: [bookworm, trixie]
    steps:
      - uses: actions/checkout@v4
      - run: rustup update stable
      - run: make test-long T=bare DEBIAN=${{ matrix.debian }}

  containers:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      - run: rustup update stable
      - run: make test-long T=chart
      - run: make test-long T=image MUSTER=target/quick/muster

  oldest-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - name: Check with the rust-version of Cargo.toml
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          make needs
          cargo "+$version" check --workspace --all-targets --locked
