//! The rules of this repository: layers, documents, generated code and the package.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "this is test code")]
#![allow(clippy::panic, clippy::unreachable, reason = "this is test code")]

mod clients;
mod layers;
mod package;
mod proto;
mod sources;
mod tidy;
