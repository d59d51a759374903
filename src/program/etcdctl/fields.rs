//! `-w fields`: a line `"Name" : value` for each field.

use std::fmt::Display;

use kvorum::pb::etcdserverpb::ResponseHeader;
use kvorum::pb::mvccpb::KeyValue;

use super::notation::quote;
use super::text::Text;

/// Adds a field.
pub(super) fn field(text: &mut Text, name: &str, value: impl Display) {
    text.line(format!("\"{name}\" : {value}"));
}

/// Adds the ID of a member or cluster.
pub(super) fn id(text: &mut Text, name: &str, id: u64) {
    match text.is_hex {
        true => field(text, name, format!("{id:x}")),
        false => field(text, name, id),
    }
}

/// Adds the ID of a lease.
pub(super) fn lease(text: &mut Text, name: &str, id: i64) {
    match text.is_hex {
        true => field(text, name, format!("{id:016x}")),
        false => field(text, name, id),
    }
}

/// Adds the header of a response. The responses within a transaction have none.
pub(super) fn header(text: &mut Text, header: Option<&ResponseHeader>) {
    let header = header.copied().unwrap_or_default();
    id(text, "ClusterID", header.cluster_id);
    id(text, "MemberID", header.member_id);
    if header.revision > 0 {
        field(text, "Revision", header.revision);
    }
    field(text, "RaftTerm", header.raft_term);
}

/// Adds a key with its value. `prefix` begins the names: it is `Prev` for a previous value.
pub(super) fn key_value(text: &mut Text, prefix: &str, kv: &KeyValue) {
    let name = |name: &str| format!("{prefix}{name}");
    field(text, &name("Key"), quote(&kv.key));
    field(text, &name("CreateRevision"), kv.create_revision);
    field(text, &name("ModRevision"), kv.mod_revision);
    field(text, &name("Version"), kv.version);
    field(text, &name("Value"), quote(&kv.value));
    lease(text, &name("Lease"), kv.lease);
}
