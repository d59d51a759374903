//! What the program, the tests and the benchmarks of this repository need beyond the public API.
//!
//! Other programs must not use it, because it changes in any release.

pub mod api {
    pub use crate::api::{LOGIN_KEY, gateway, http};
}
pub mod auth {
    pub use crate::auth::tokens;
}
pub mod config {
    pub use crate::config::closest::closest;
    pub use crate::config::duration::parse as parse_duration;
    pub use crate::config::encoding::decode as decode_text;
    pub use crate::config::help::{FlagHelp, Values, flags, flags_help, wrapped};
    pub use crate::config::secrets::without_users;
    pub use crate::config::yaml_search::find_scalar;
}
pub mod discovery {
    pub use crate::server::discovery::srv::client_urls;
}
pub mod etcd_files {
    pub use crate::etcd_files::{
        Bucket, Digest, TRAILER_BYTES, bolt, decode, encode, file, marker, status, wal,
    };
}
pub mod failover {
    pub use crate::testing::failover::*;
}
pub mod kvorumpb {
    pub use crate::pb::kvorumpb::*;
}
pub mod leasepb {
    pub use crate::pb::leasepb::Lease;
}
pub mod log {
    pub use crate::log::{
        BOOTSTRAP, Entry, HardState, Identity, Log, LogError, LogId, LogStore, Options, Recovered,
    };
}
pub mod log_event {
    pub use crate::log_event::*;
}
pub mod metrics {
    pub use crate::metrics::Metrics;
}
pub mod mvcc {
    pub use crate::mvcc::{KeyRange, Restore, Revision};
}
pub mod os {
    pub use crate::os::{atomic_file, backoff, input, same_user, session, shell};
}
pub mod peer {
    pub use crate::peer::{
        PEER_MESSAGE_BYTES_MAX, PeerCall, Receiver, Refusals, SnapshotReplies, identity, pull,
        reverse, snapshot,
    };
}
pub mod peer_port {
    pub use crate::server::peer_port::{confirming_router, peer_router};
}
pub mod raft {
    pub use crate::raft::{Change, Configuration, Kind, Node, Outgoing, Start, is_change};
}
pub mod random {
    pub use crate::random::Rng;
}
pub mod remote {
    pub use crate::client::remote::*;
}
pub mod servers {
    pub use crate::client::servers::*;
}
pub mod snapshot {
    pub use crate::snapshot::{pins, records, state_lock, transfer};
}
pub mod snapshot_file {
    pub use crate::client::snapshot_file::Part;
}
pub mod startup {
    pub use crate::startup::{claim, defragment, error, join, recover, rescue, restore, stage};
}
pub mod state {
    pub use crate::state::{Effects, StateMachine, members};
}
pub mod storage {
    pub use crate::storage::{
        Batch, DiskGenerations, Generations, Layout, MemoryStorage, SledStorage, Storage,
        StorageError, Table, received_snapshot, snapshot_stream,
    };
}
pub mod tally {
    pub use crate::engine::tally::{INTERVAL_MAX, ROWS_MAX, Tally, load_of};
}
pub mod testing {
    pub use crate::testing::error::advice_without_requests;
    pub use crate::testing::explore::known::Known;
    pub use crate::testing::explore::trial::Test;
    pub use crate::testing::members::directory::Directory;
    pub use crate::testing::schedule::replay::RecordedStep;
    pub use crate::testing::trace::download::{DOWNLOAD_WAIT_MAX, DownloadEvent};
    pub use crate::testing::trace::journal::Journal;
    pub use crate::testing::trace::{Exception, Raised};
}
pub mod text {
    pub use crate::testing::text::{Layout, Line, Tone};
}
pub mod tls {
    pub use crate::tls::{Side, TlsSettings, authority, client, download, has_certificate};
}
pub mod transport {
    pub use crate::transport::{connector, listener};
}
pub mod values {
    pub use crate::values::{Kv, read_all};
}
