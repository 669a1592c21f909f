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
      # This compiler replaces that of the image.
      RUSTUP_TOOLCHAIN: 1.100.1
      MAINTAINER: ${{ vars.MAINTAINER }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Check that the tag has the version of Cargo.toml, and that the variables are set
        run: test "$GITHUB_REF_NAME" = "v$(make -s version)" && test -n "$MAINTAINER" && test -n "$REGISTRY"
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26.15.1
          package-manager-cache: false
      - uses: azure/setup-helm@9bc31f4ebc9c6b171d7bfbaa5d006ae7abdb4310 # v5.0.1
        with: { version: v4.2.0 }
      - name: Install the security updates of the libraries that the image gets
        run: apt-get update && apt-get upgrade --yes
      - run: make release
      # The upload comes first, so the tools of the tests cannot change the files. It has one copy of the chart.
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: dist-${{ matrix.arch }}
          path: |
            target/dist/*${{ matrix.arch }}*
            ${{ matrix.arch == 'amd64' && 'target/dist/*.tgz' || '' }}
          if-no-files-found: error
      # uv installs the Python of .python-version. Unlike the builds of setup-python, it also runs on Debian 12.
      - uses: astral-sh/setup-uv@36300bab3f61b84e19f32b6bd26b7897f3c7e951 # v10.4.2
        with: { version: 0.14.1, activate-environment: true, venv-path: /tmp/python, enable-cache: false }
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
      - uses: sigstore/cosign-installer@881c63bd87e38389154debd8331404ce7ca8a3ab # v4.1.4
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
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
