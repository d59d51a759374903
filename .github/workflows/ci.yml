# Checks each pull request and each push to main: `.ci/run`, the advisories of dependencies, the oldest Rust, and
# the files of a release for all four targets.
name: ci

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

# A new push to a pull request ends the run of the previous one. Each push to main runs to its end.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      # .ci/run needs 15 GiB.
      - name: Free disk space
        run: |
          sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet
          df -h .
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The test of upgrades builds the last release.
          fetch-depth: 0
      - uses: ./.github/actions/rust
      - uses: actions/setup-go@v7
        with:
          go-version: "1.26"
          cache: false
      # .ci/run installs just, cargo-deny and kube-apiserver with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          post-cleanup: none
      # Tests start programs in user namespaces. There, root has no special rights to the files of
      # other users.
      - name: Let all users read the checkout
        run: chmod a+rx "$HOME"
      # Root installs packages, mounts disks and creates networks. The runner has Node.js and Python.
      # sudo replaces PATH even with --preserve-env.
      - name: Run .ci/run as root
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" CI=true .ci/run

  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: deny
          create-args: cargo-deny
          init-shell: none
      - run: cargo deny --locked check advisories
        shell: micromamba-shell {0}

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: just
          create-args: just
          init-shell: none
      - run: just oldest-rust
        shell: micromamba-shell {0}

  build:
    uses: ./.github/workflows/build.yml
