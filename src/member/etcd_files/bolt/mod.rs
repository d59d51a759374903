//! bbolt's file format, which etcd's database and snapshot files use. The crate bbolt-rs cannot read files without a
//! synced free list, which etcd writes.
//!
//! A file is a B+tree of pages. Pages refer to each other by number:
//!
//! ```text
//!  page 0, 1      2           3 …                                             the last
//! ┌──────┬──────┬──────────┬──────┬──────┬─────────┬────────┬──────┬─────┬──────────────┐
//! │ meta │ meta │ freelist │ leaf │ leaf │ … more  │ branch │ leaf │  …  │ root's leaf: │
//! │      │      │ (empty)  │      │      │ of the  │        │      │     │ the buckets  │
//! └──┬───┴──────┴──────────┴──────┴──────┴─ leaf ──┴────────┴──────┴─────┴──────▲───────┘
//!    └───────────────────────── the newer one counts ───────────────────────────┘
//! ```
//!
//! The root's leaves have a row for each *bucket*, a named map. The value of the row has the root
//! page of the bucket's own tree. All numbers are little-endian.
//!
//! * [`mod@format`]: encodes and decodes pages, metas and elements.
//! * `read`: reads rows from a file and checks the file.
//! * [`mod@write`]: writes a file from sorted rows, sequentially.
//!
//! The module `etcd_files` knows the contents of etcd's buckets.

pub mod format;
pub mod read;
pub mod write;
