name: Install Rust
description: Installs the Rust version that all workflows use, and makes it the default.

inputs:
  target:
    description: A Rust target to install beside that of the machine.
    default: ""

runs:
  using: composite
  steps:
    - shell: bash
      env:
        # One version for all systems, so that everybody with the same C compiler and glibc can build the same
        # bytes, and a new lint does not make a pull request fail.
        RUST_VERSION: "1.95.0"
        TARGET: ${{ inputs.target }}
      run: |
        rustup toolchain install "$RUST_VERSION" --profile minimal --component clippy,rustfmt --no-self-update
        rustup default "$RUST_VERSION"
        [ -z "$TARGET" ] || rustup target add "$TARGET"
