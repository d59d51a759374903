//! Runs a server or a command, and checks the file operations that it makes below one directory.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;
use tempfile::TempDir;
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use test_support::process::strings;
use test_support::scratch::scratch;
use test_support::server::kvorum;
use test_support::wait::{WAIT_TIMEOUT, pause_since, soon, until, until_blocking};

use super::formats;
use super::journal::{Kind, Operation};
use super::rules::{Checker, Rule};
use crate::crash::interrupted::LIBRARY;

/// A member with these flags writes a checkpoint after every few entries, and truncates its log.
pub(super) const TRUNCATES: [&str; 2] = ["--snapshot-count=3", "--snapshot-catchup-entries=1"];
/// The number of operations that a failure prints.
const SHOWN_OPERATIONS: usize = 60;

pub(super) struct Rig {
    /// Its data directory is `data` in the recorded directory.
    pub(super) node: TestServer,
    /// Variables of `journal.h` for the next process.
    pub(super) variables: Vec<(&'static str, String)>,
    root: PathBuf,
    journal_path: PathBuf,
    journal: File,
    /// The beginning of an entry whose end is not written yet.
    unread: Vec<u8>,
    operations: Vec<Operation>,
    /// The number of operations before the start of the last process.
    earlier_count: usize,
    checker: Checker,
    // The last field, so that the process has ended when this is removed.
    _directory: TempDir,
}

impl Rig {
    /// A member that is alone, and not started yet.
    pub(super) fn new(flags: &[&str]) -> Rig {
        let directory = scratch();
        // The journal has the paths that the kernel reports.
        let path = directory.path().canonicalize().unwrap();
        let (root, journal_path) = (path.join("root"), path.join("journal"));
        fs::create_dir(&root).unwrap();
        fs::write(&journal_path, "").unwrap();
        let mut node = TestServer::new(&kvorum(), &path, "kvorum", flags);
        node.move_to(&root.join("data"));
        Rig {
            node,
            variables: Vec::new(),
            root,
            journal: File::open(&journal_path).unwrap(),
            journal_path,
            unread: Vec::new(),
            operations: Vec::new(),
            earlier_count: 0,
            checker: Checker::default(),
            _directory: directory,
        }
    }

    /// Like [`Rig::new`], with the log outside the data directory. The syncs for the log then cannot hide a
    /// missing sync of the member's directory.
    pub(super) fn with_wal_dir(flags: &[&str]) -> Rig {
        let mut rig = Rig::new(flags);
        let flag = rig.flag("wal-dir", "log/wal");
        rig.node.flags.push(flag);
        rig
    }

    /// A path in the recorded directory.
    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root.join(name)
    }

    /// A flag whose value is a path in the recorded directory.
    pub(super) fn flag(&self, flag: &str, name: &str) -> String {
        format!("--{flag}={}", self.path(name).display())
    }

    /// Starts the program and returns at once.
    pub(super) fn run(&mut self, arguments: &[String]) {
        self.check();
        self.earlier_count = self.operations.len();
        let mut environment = vec![
            ("LD_PRELOAD", LIBRARY.to_str().unwrap()),
            ("INTERRUPT_BELOW", self.root.to_str().unwrap()),
            ("INTERRUPT_JOURNAL", self.journal_path.to_str().unwrap()),
        ];
        let variables = std::mem::take(&mut self.variables);
        environment.extend(variables.iter().map(|(name, value)| (*name, value.as_str())));
        self.node.run(arguments, &environment);
    }

    /// Starts the server with more flags for this time, and returns at once.
    pub(super) fn spawn_with(&mut self, flags: &[&str]) {
        self.run(&[self.node.arguments(), strings(flags)].concat());
    }

    /// Starts the server, and waits until it is healthy and has synced everything.
    pub(super) fn serve(&mut self) {
        self.spawn_with(&[]);
        self.node.wait_until_healthy();
        self.wait_until_synced();
    }

    /// Runs a command, which must succeed and leave nothing unsynced.
    #[track_caller]
    pub(super) fn command(&mut self, arguments: &[&str]) {
        self.run(&strings(arguments));
        assert!(self.node.ended().success());
        self.assert_synced();
    }

    /// Stops the server, which must have synced everything both before and after its shutdown.
    #[track_caller]
    pub(super) fn stop(&mut self) {
        self.wait_until_synced();
        assert!(self.node.terminate().success());
        self.assert_synced();
    }

    /// Makes the next process kill itself after an operation such as `rename */CURRENT`.
    pub(super) fn kill_after(&mut self, operation: &str) {
        println!("a kill after {operation}");
        self.variables.push(("INTERRUPT_AFTER", operation.to_owned()));
    }

    /// Waits for the kill of [`Rig::kill_after`].
    #[track_caller]
    pub(super) fn wait_for_kill(&mut self) {
        assert_eq!(self.node.ended().signal(), Some(Signal::KILL.as_raw()));
        self.check();
        self.checker.note_kill();
    }

    /// Writes a key, and repeats that if the leader changes.
    pub(super) async fn put(&self, key: &str) {
        let put = pb::PutRequest { key: key.to_owned().into(), ..pb::PutRequest::default() };
        let client = KvClient::new(self.node.channel());
        until("a put", async || client.clone().put(put.clone()).await.ok()).await;
    }

    /// Writes keys until the log has been truncated again. The member needs the flags [`TRUNCATES`].
    pub(super) async fn put_until_truncated(&mut self) {
        let before = self.applied(Rule::CheckpointBeforeTruncation);
        let began = Instant::now();
        while self.applied(Rule::CheckpointBeforeTruncation) == before {
            assert!(began.elapsed() < WAIT_TIMEOUT, "the log is not truncated");
            self.put("key").await;
            tokio::time::sleep(pause_since(began)).await;
        }
    }

    /// Whether any process has dropped the entry with this index from the log.
    pub(super) fn has_truncated(&mut self, index: u64) -> bool {
        self.check();
        let mut records = self.operations.iter().flat_map(formats::records);
        records.any(|record| record.truncates_to >= Some(index))
    }

    pub(super) async fn status(&self) -> pb::StatusResponse {
        let mut client = MaintenanceClient::new(self.node.channel());
        soon("a status", client.status(pb::StatusRequest {})).await.unwrap().into_inner()
    }

    /// Returns whether the defragmentation has succeeded.
    pub(super) async fn defragment(&self) -> bool {
        let mut client = MaintenanceClient::new(self.node.channel());
        soon("a defragmentation", client.defragment(pb::DefragmentRequest {})).await.is_ok()
    }

    /// Waits until the last process has made an operation on a path that matches the pattern.
    #[track_caller]
    pub(super) fn wait_for(&mut self, kind: Kind, pattern: &str) {
        until_blocking(&format!("{kind:?} {pattern}"), || {
            (self.count(kind, pattern) > 0).then_some(())
        });
    }

    /// The number of such operations of the last process.
    pub(super) fn count(&mut self, kind: Kind, pattern: &str) -> usize {
        self.check();
        let operations = self.operations[self.earlier_count..].iter();
        operations.filter(|operation| operation.is(kind, pattern)).count()
    }

    /// How often a rule was applied to any process.
    pub(super) fn applied(&mut self, rule: Rule) -> usize {
        self.check();
        self.checker.applied.get(&rule).copied().unwrap_or(0)
    }

    /// Whether the member's log would have this key after a power cut.
    pub(super) fn has_logged(&mut self, key: &str) -> bool {
        self.check();
        self.checker.has_logged(key.as_bytes())
    }

    /// An idle member must get there without another request.
    #[track_caller]
    pub(super) fn wait_until_synced(&mut self) {
        until_blocking("the syncs of an idle member", || {
            self.check();
            self.checker.unsynced().is_empty().then_some(())
        });
    }

    /// For a process that has exited.
    #[track_caller]
    pub(super) fn assert_synced(&mut self) {
        self.check();
        assert!(self.operations.len() > self.earlier_count, "no operation was recorded");
        assert!(self.checker.unsynced().is_empty(), "the process has not synced everything");
    }

    /// Applies the rules to the operations that are new in the journal.
    fn check(&mut self) {
        self.journal.read_to_end(&mut self.unread).unwrap();
        let mut rest = self.unread.as_slice();
        while let Some(operation) = Operation::take(&mut rest) {
            let broken = self.checker.check(&operation);
            assert!(broken.is_empty(), "{operation} breaks a rule. Not durable: {broken:?}");
            self.operations.push(operation);
        }
        self.unread = rest.to_vec();
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        eprintln!("--- the last file operations of {} ---", self.node.name);
        let first = self.operations.len().saturating_sub(SHOWN_OPERATIONS);
        for operation in &self.operations[first..] {
            eprintln!("{operation}");
        }
        eprintln!("--- not synced: {:?}", self.checker.unsynced());
    }
}
