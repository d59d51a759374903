//! Messages and clients generated from `proto/`; see `tests/project/proto.rs` for how.
//!
//! Responses with stored records (`RangeResponse::kvs`, `WatchResponse::events`, the `prev_kv`
//! fields) contain them encoded, as `bytes`, so the server sends the stored bytes without decoding
//! them. To read them, `decode` them as [`mvccpb::KeyValue`] or [`mvccpb::Event`].

#![allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    reason = "generated code; the wire is documented by etcd"
)]

/// Users, roles and permissions.
pub mod authpb {
    include!("authpb.rs");
}
/// etcd's services: KV, Watch, Lease, Cluster, Maintenance, Auth.
pub mod etcdserverpb {
    include!("etcdserverpb.rs");

    pub use super::txn::{TxnRequest, TxnResponse};
}
/// The raft log command and kvorum's own records.
pub mod kvorumpb {
    include!("kvorumpb.rs");
}
/// Leases, as stored in checkpoints and snapshot files.
pub mod leasepb {
    include!("leasepb.rs");
}
/// Keys and events.
pub mod mvccpb {
    include!("mvccpb.rs");
}
/// The Election service.
pub mod v3electionpb {
    include!("v3electionpb.rs");
}
/// The Lock service.
pub mod v3lockpb {
    include!("v3lockpb.rs");
}
/// gRPC's health checking protocol.
pub mod health {
    include!("grpc.health.v1.rs");
}

pub mod rpc;
pub(crate) mod txn;

/// All messages and services of `proto/` as an encoded `FileDescriptorSet`, for the JSON gateway.
/// Record fields are typed as messages here.
pub const DESCRIPTORS: &[u8] = include_bytes!("descriptor.bin");
