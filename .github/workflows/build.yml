# Builds the files of `just release` for each of the four targets, tests them, and keeps them as artifacts
# of the run. On macOS it tests the packages for Python, Node.js and Go, the README's commands and the unit tests.
# It publishes nothing.
name: build

on:
  workflow_call:

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      # Show the result of every target.
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu }
          - { runner: macos-26-intel, target: x86_64-apple-darwin }
          - { runner: macos-26, target: aarch64-apple-darwin }
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v7
        with:
          # tests/readme.sh clones the checkout and lets cargo fetch from that clone.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/rust
        with:
          target: ${{ matrix.target }}
      - uses: actions/setup-go@v7
        with:
          go-version: "1.26"
          cache: false
      - name: Install tools
        if: runner.os == 'Linux'
        run: |
          sudo apt-get update
          sudo apt-get install --yes debootstrap debian-archive-keyring rpm
      - run: packaging/release.sh "$TARGET"
      - name: Test
        if: runner.os == 'Linux'
        run: sudo packaging/test.sh
      # The runner has Node.js and Python.
      - name: Test the packages for Python, Node.js and Go
        run: tests/clients.sh target/release-artifacts
      - name: Paste the README's commands into zsh
        if: runner.os == 'macOS'
        run: |
          cargo run --locked -- --version
          python3 tests/manual.py --zsh target/debug/kvorum README.md
      - name: Run the unit tests
        if: runner.os == 'macOS'
        # Ten tests run at once, some with a cluster, and macOS's default limit is 256 open files.
        run: |
          ulimit -Sn 10240
          cargo test --locked --workspace --lib --bins
      - name: Test the installation with cargo, and a project that embeds the crate
        if: matrix.target == 'x86_64-unknown-linux-gnu'
        run: |
          cargo test --locked --test project package -- --ignored
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" tests/readme.sh
          sudo chown -R "$USER" target "$HOME/.cargo"
      # The crate lacks the patch of protobuf-build, so on Apple silicon it would need protoc.
      - name: Test the crate
        if: matrix.target == 'x86_64-unknown-linux-gnu'
        run: cargo publish --dry-run --locked --workspace
      # The artifacts are merged, and each runner's zlib can compress the same files to other bytes.
      - name: Keep the files for any platform from one target only
        if: matrix.target != 'x86_64-unknown-linux-gnu'
        working-directory: target/release-artifacts
        run: rm kvorum-*-any-* SHA256SUMS-any
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: target/release-artifacts/
          if-no-files-found: error
          retention-days: 7
