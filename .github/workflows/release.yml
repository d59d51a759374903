# Publishes a release for each tag such as v0.1.0: the files of `just release` for each system, and a
# container image for two architectures.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # The same version for all systems, so that everybody can build the same bytes.
  RUST_VERSION: "1.95.0"

jobs:
  build:
    name: ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl }
          - { runner: macos-15-intel, target: x86_64-apple-darwin }
          - { runner: macos-15, target: aarch64-apple-darwin }
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v4
      - name: Compare the tag with the version
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-go@v5
        if: runner.os == 'Linux'
        with:
          go-version: "1.25"
          cache: false
      - name: Install tools
        run: |
          rustup toolchain install "$RUST_VERSION" --profile minimal --target "$TARGET"
          rustup default "$RUST_VERSION"
          if [ "$RUNNER_OS" = Linux ]; then
            sudo apt-get update
            sudo apt-get install --yes musl-tools debootstrap debian-archive-keyring rpm
          fi
      # The raft crate needs protoc 3, and brings it for all other systems.
      - name: Install protoc
        if: matrix.target == 'aarch64-apple-darwin'
        working-directory: ${{ runner.temp }}
        run: |
          curl --fail --location --output protoc.zip \
            https://github.com/protocolbuffers/protobuf/releases/download/v21.12/protoc-21.12-osx-aarch_64.zip
          unzip protoc.zip -d protoc
          echo "PROTOC=$PWD/protoc/bin/protoc" >>"$GITHUB_ENV"
      - run: packaging/release.sh "$TARGET"
      - name: Test
        if: runner.os == 'Linux'
        run: sudo packaging/test.sh
      - name: Test the crate
        run: cargo publish --dry-run --locked --package kvorum
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/release-artifacts/
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: artifacts
          merge-multiple: true
      - name: Check and join the checksums
        working-directory: artifacts
        run: |
          cat SHA256SUMS-* >SHA256SUMS
          rm SHA256SUMS-*
          sha256sum --check SHA256SUMS
      - name: Publish the image
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          echo "$GH_TOKEN" | skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          for arch in amd64 arm64; do
            skopeo copy --preserve-digests "oci-archive:artifacts/kvorum-$version-linux-$arch-image.tar" \
              "docker://$image:$version-$arch"
          done
          docker buildx imagetools create --tag "$image:$version" "$image:$version-amd64" "$image:$version-arm64"
      - name: Publish the files
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes artifacts/*
