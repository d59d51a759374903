//! The syncs of the commands, and of a start that takes its data from etcd's files.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum::pb::etcdserverpb as pb;
use kvorum_member::storage::Layout;
use prost::encoding::{bytes, message, uint64};
use test_common::cluster::LONG_TIMEOUTS;

use super::journal::Kind;
use super::rig::Rig;
use crate::crash::layouts::{cache_flag, is_in};
use crate::data_dir::rig::copy_dir;

/// The key that only etcd's log has, and not its database.
const UNAPPLIED_KEY: &str = "unapplied";

/// A snapshot file of a member with one key.
pub(super) struct Snapshot {
    pub(super) path: String,
    member: pb::ResponseHeader,
    _directory: Rig,
}

impl Snapshot {
    /// Saves it with the command, whose syncs are checked.
    pub(super) async fn save() -> Snapshot {
        let (mut source, mut directory) = (Rig::new(&[]), Rig::new(&[]));
        source.serve();
        source.put("key").await;
        let path = directory.path("snapshot").display().to_string();
        let save = ["snapshot", "save", &path, "--endpoints", &source.node.client_url()];
        directory.command(&[&save[..], &LONG_TIMEOUTS].concat());
        directory.wait_for(Kind::Rename, "/snapshot");
        Snapshot { path, member: source.status().await.header.unwrap(), _directory: directory }
    }

    /// Writes the files that an etcd with this data would leave.
    pub(super) fn write_as_etcd(&self, data_dir: &Path, wal_dir: &Path) {
        fs::create_dir_all(data_dir.join("member/snap")).unwrap();
        fs::copy(&self.path, data_dir.join("member/snap/db")).unwrap();
        fs::create_dir_all(wal_dir).unwrap();
        fs::write(wal_dir.join("0000000000000000-0000000000000000.wal"), self.etcd_log()).unwrap();
    }

    /// A log with the IDs of the member, and a put of [`UNAPPLIED_KEY`]. `src/member/etcd_files/wal` has the format.
    fn etcd_log(&self) -> Vec<u8> {
        const METADATA: u64 = 1;
        const ENTRY: u64 = 2;
        /// Later than each entry that the database has applied.
        const INDEX: u64 = 1_000;
        let mut metadata = Vec::new();
        uint64::encode(1, &self.member.member_id, &mut metadata);
        uint64::encode(2, &self.member.cluster_id, &mut metadata);

        let put = pb::PutRequest { key: UNAPPLIED_KEY.into(), ..pb::PutRequest::default() };
        let (mut request, mut entry) = (Vec::new(), Vec::new());
        message::encode(4, &put, &mut request);
        uint64::encode(2, &self.member.raft_term, &mut entry);
        uint64::encode(3, &INDEX, &mut entry);
        bytes::encode(4, &request, &mut entry);

        let (mut log, mut checksum) = (Vec::new(), 0);
        for (kind, data) in [(METADATA, metadata), (ENTRY, entry)] {
            checksum = crc32c::crc32c_append(checksum, &data);
            let mut record = Vec::new();
            uint64::encode(1, &kind, &mut record);
            uint64::encode(2, &checksum.into(), &mut record);
            bytes::encode(3, &data, &mut record);
            log.extend((record.len() as u64).to_le_bytes());
            log.extend(record);
        }
        log
    }
}

fn text(path: PathBuf) -> String {
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_and_restored_snapshot_is_synced() {
    let snapshot = Snapshot::save().await;
    let mut rig = Rig::with_wal_dir(&[]);
    let (data_dir, wal_dir) = (rig.flag("data-dir", "data"), rig.flag("wal-dir", "log/wal"));
    rig.command(&["snapshot", "restore", &snapshot.path, &data_dir, &wal_dir]);
    rig.wait_for(Kind::Rename, "/data/member");
    rig.serve();
    rig.wait_for(Kind::Remove, "*/restored");
    rig.stop();

    // Scripts copy a restored member over an earlier one, whose other files the start removes.
    let mut restored = Rig::new(&[]);
    let data_dir = restored.flag("data-dir", "new/parents/data");
    restored.command(&["snapshot", "restore", &snapshot.path, &data_dir]);
    let mut earlier = Rig::new(&[]);
    earlier.node.serve();
    assert!(earlier.node.terminate().success());
    fs::write(earlier.path("data/member/wal/0000000000000002-0000000000000009.segment"), "")
        .unwrap();
    copy_dir(&restored.path("new/parents/data"), &earlier.path("data"));
    earlier.serve();
    earlier.wait_for(Kind::Remove, "*9.segment");
    earlier.wait_for(Kind::Remove, "*/directory-ids");
    earlier.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_initial_snapshot_a_defragmentation_and_a_rescue_are_synced() {
    let snapshot = Snapshot::save().await;
    for layout in [Layout::Sled, Layout::File] {
        let mut rig = Rig::new(&["--initial-snapshot", &snapshot.path, &cache_flag(layout)]);
        rig.serve();
        rig.stop();
        assert!(is_in(layout, &rig.node.data_dir()));

        let data_dir = text(rig.path("data"));
        rig.command(&["etcdutl", "defrag", "--data-dir", &data_dir]);
        rig.wait_for(Kind::Rename, "*/CURRENT");
        rig.command(&["snapshot", "rescue", &data_dir, &text(rig.path("rescued"))]);
        rig.wait_for(Kind::Rename, "/rescued");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_of_etcds_files_is_synced() {
    let snapshot = Snapshot::save().await;
    for (mut rig, wal_dir, moved_logs) in
        [(Rig::new(&[]), "data/member/wal", 0), (Rig::with_wal_dir(&[]), "log/wal", 1)]
    {
        snapshot.write_as_etcd(&rig.path("data"), &rig.path(wal_dir));
        rig.serve();
        rig.wait_for(Kind::Rename, "/data/member.etcd");
        assert_eq!(rig.count(Kind::Rename, "*.wal"), moved_logs);
        assert!(rig.has_logged(UNAPPLIED_KEY));
        rig.stop();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_state_is_synced() {
    let (mut server, mut rig) = (Rig::new(&[]), Rig::new(&[]));
    server.serve();
    server.put("key").await;
    let path = text(rig.path("state"));
    let save = ["state", "save", &path, "--endpoints", &server.node.client_url()];
    rig.command(&[&save[..], &LONG_TIMEOUTS].concat());
    rig.wait_for(Kind::Rename, "/state");
}
