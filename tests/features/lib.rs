//! This package has no code. Its manifest turns on each feature that some crate or test of the workspace needs in a shared
//! dependency.
//!
//! cargo compiles a dependency again for each set of features, and with it all crates above it. This package is a default
//! member of the workspace and a dev-dependency of each crate, so `cargo run`, `cargo test --workspace` and
//! `cargo test -p` all use one build. `tests/project/package.rs` names a feature that is missing here.
