# A tag such as v0.1.0 or v0.1.0-rc.1 builds, tests, signs and publishes a release. CONTRIBUTING.md has the publisher's steps.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: publish-${{ github.ref }}

env:
  REGISTRY: ${{ vars.REGISTRY }}

jobs:
  sources:
    uses: ./.github/workflows/ci.yml # zizmor: ignore[self-repository] actionlint refuses the newer syntax

  build:
    name: ${{ matrix.arch }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    # A program that is built on Debian 12 also runs on later systems.
    container:
      image: rust:1.95.0-bookworm@sha256:6258907abe69656e41cd992e0b705cdcfabcbbe3db374f92ed2d47121282d4a1
      # buildah and the tests mount file systems.
      options: --init --privileged --shm-size 1g
    env:
      # The compiler of the image.
      RUSTUP_TOOLCHAIN: 1.95.0
      MAINTAINER: ${{ vars.MAINTAINER }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - name: Check that the tag has the version of Cargo.toml, and that the variables are set
        run: test "$GITHUB_REF_NAME" = "v$(make -s version)" && test -n "$MAINTAINER" && test -n "$REGISTRY"
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 20.20.2
          package-manager-cache: false
      - uses: azure/setup-helm@9bc31f4ebc9c6b171d7bfbaa5d006ae7abdb4310 # v5.0.1
        with: { version: v4.2.0 }
      - name: Install the security updates of the libraries that the image gets
        run: apt-get update && apt-get upgrade --yes
      - run: make release
      # The upload comes first, so the tools of the tests cannot change the files. It has one copy of the chart.
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-${{ matrix.arch }}
          path: |
            target/dist/*${{ matrix.arch }}*
            ${{ matrix.arch == 'amd64' && 'target/dist/*.tgz' || '' }}
          if-no-files-found: error
      - run: make test-release

  publish:
    needs: [sources, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write # the page of the release
      packages: write # the image and the chart
      id-token: write # the certificate for the signatures
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: azure/setup-helm@9bc31f4ebc9c6b171d7bfbaa5d006ae7abdb4310 # v5.0.1
        with: { version: v4.2.0 }
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: dist-*
          path: target/dist
          merge-multiple: true
      - run: |
          docker login "${REGISTRY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          make publish
          [[ $GITHUB_REF_NAME != *-* ]] || candidate=true
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="${candidate:-false}" \
            --notes-file target/dist/notes.md target/dist/{muster,SHA256SUMS}*
        env:
          GH_TOKEN: ${{ github.token }}
