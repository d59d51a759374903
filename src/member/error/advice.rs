//! What an operator does next, for errors of several modules.

use std::path::Path;

/// What to do when the data cannot be recovered.
pub(crate) const RESTORE: &str = "restore a snapshot (`kvorum snapshot restore backup.db --data-dir \
    restored.etcd`) and start with that directory (in Rust: Config::restore with a new directory)";

/// The command that restores this snapshot file, for a shell.
pub(crate) fn restore_command(file: &Path) -> String {
    let word = crate::os::shell::word(&file.to_string_lossy());
    format!("kvorum snapshot restore {word} --data-dir restored.etcd")
}

/// How to get the data of a member that does not start.
pub const RESCUE: &str = "To save the data that is intact, run `kvorum snapshot rescue \
    $DATA_DIR rescued.db`, with DATA_DIR set to the data directory";

/// How to force a member whose flags have `--initial-cluster-state=auto`.
pub const FORCE_WITH_AUTO: &str = "stop all servers, and start only the one with the data once with \
    --force-new-cluster, and with --initial-cluster-state=existing instead of auto, in the flag or its variable";

/// What to do with a member that lost its votes; `member` is 0 when its ID is unknown. Its data may
/// be the only copy, so no text advises removing it.
pub(crate) fn re_add(member: u64) -> String {
    let id = if member == 0 { "$MEMBER_ID".to_owned() } else { format!("{member:x}") };
    format!(
        "stop the member and its automatic restarts, and check that the others have the data (`etcdctl \
         endpoint status`; if they do not answer, stop them and run `kvorum snapshot status \
         $DATA_DIR` for each data directory). With --join (in Rust: Config::join) or --initial-cluster-state=auto, \
         then move its data aside and keep it, and start it with the same flags: with a majority, it removes and \
         adds itself. With other flags, remove this member (`etcdctl member remove {id}`), move its data \
         aside and keep it, add it again (`etcdctl member add`), and start it with the printed \
         --initial-cluster and --initial-cluster-state=existing. Without a majority, as with \
         two members, first stop the others and start the newest once with --force-new-cluster, which \
         removes this member"
    )
}

/// How a node whose member was removed becomes a member again, once its directory is empty. A node with `auto` or
/// `--join` cannot start as a voter that `member add` has created, and that voter can cost the quorum.
pub(crate) const JOIN_AGAIN: &str = "With --join or --initial-cluster-state=auto (in Rust: Config::join or \
    create_or_join), start with the same flags, and the server adds itself. With other flags, add a member \
    (`etcdctl member add`), and start with the printed --initial-cluster and --initial-cluster-state=existing";

/// For a server whose tokio runtime has ended.
pub const LASTING_RUNTIME: &str = "each #[tokio::test] has a runtime of its own, so start a server \
    that tests share in a runtime in a static, or use kvorum::testing::Cluster, with the feature testing";

/// For a client of servers in other processes.
pub const ONLY_IN_PROCESS: &str = "kvorum: this call needs a server in this process; use \
    Client::save_snapshot for a backup, the servers' /metrics for metrics, and etcdctl for the rest";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restore_command_keeps_a_path_as_one_word() {
        for (path, word) in [("/data/a.db", "/data/a.db"), ("Jo's $x.db", r"'Jo'\''s $x.db'")] {
            let expected = format!("kvorum snapshot restore {word} --data-dir restored.etcd");
            assert_eq!(restore_command(Path::new(path)), expected);
        }
    }
}
