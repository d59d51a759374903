//! What an operator does next, for errors of several modules.

/// What to do when the data cannot be recovered.
pub(crate) const RESTORE: &str = "restore a snapshot (`kvorum snapshot restore <file> --data-dir <new \
    directory>`) and start with that directory";

/// How to get the data of a member that does not start.
pub(crate) const RESCUE: &str = "To save the data that is intact, run `kvorum snapshot rescue <data \
    directory> <file>`";

/// What to do with a member that lost its votes; `member` is 0 when its ID is unknown. Its data may
/// be the only copy, so no text advises removing it.
pub(crate) fn re_add(member: u64) -> String {
    let id = if member == 0 { "<id>".to_owned() } else { format!("{member:x}") };
    format!(
        "check that the other members have the data (`etcdctl endpoint status`); then remove this member \
         (`etcdctl member remove {id}`; if the others are no majority without it, as in a cluster of two, \
         instead stop them and start the one with the newest data once with --force-new-cluster), add it \
         again (`etcdctl member add`), move its data aside and keep it, and start it with the printed \
         --initial-cluster and --initial-cluster-state=existing"
    )
}

/// For a server whose tokio runtime has ended.
pub(crate) const LASTING_RUNTIME: &str = "each #[tokio::test] has a runtime of its own, so start a server \
    that tests share in a runtime in a static, or use kvorum::testing::Cluster";
