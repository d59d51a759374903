//! The paths of the gRPC methods that several modules call.

/// The method that reads keys.
pub const RANGE: &str = "/etcdserverpb.KV/Range";
/// The method that watches keys.
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// The method that renews leases.
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// The method that lists the members.
pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
/// The method that describes one member.
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// The method that saves a snapshot file.
pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
