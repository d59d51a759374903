//! The data directory of a member with its versions in sled, and the two ways to read it. It has no
//! raft log, which could replace the checkpoint.

use std::fs;
use std::path::PathBuf;

use kvorum::pb::etcdserverpb::PutRequest;
use kvorum_member::etcd_files::decode::{self, DecodeError};
use kvorum_member::etcd_files::file::SnapshotFile;
use kvorum_member::log::LogId;
use kvorum_member::pb::kvorumpb::command::Request;
use kvorum_member::pb::kvorumpb::{CheckpointHead, Command};
use kvorum_member::snapshot::records::{self, RecoverError};
use kvorum_member::startup::defragment::defragment;
use kvorum_member::startup::rescue::{Missing, rescue};
use kvorum_member::state::{Effects, StateMachine};
use kvorum_member::storage::{
    DiskGenerations, Generations as _, Layout, SledStorage, Storage as _,
};
use tempfile::TempDir;

use crate::{sample, scratch};

/// The sample's commands take four batches.
const COMMANDS_PER_BATCH: usize = 17;
/// A value of this size is stored in two pieces.
const LONG_VALUE_BYTES: usize = 33 << 10;

/// The head of a state, and the hash of all its data.
pub(super) type Fingerprint = (CheckpointHead, u32);

pub(super) struct Member(TempDir);

impl Member {
    /// Writes the sample. If it `overflows`, its later versions are in the version file.
    pub(super) fn write(overflows: bool) -> Member {
        let member = Member::empty();
        let (mut generations, mut storage) =
            DiskGenerations::begin_first(&member.dir(), Layout::Sled).unwrap();
        let value = vec![b'v'; LONG_VALUE_BYTES].into();
        let long = Request::Put(PutRequest { key: "long".into(), value, ..PutRequest::default() });
        let mut commands = sample::commands();
        commands.insert(0, Command { request: Some(long), header: None, identity: None });
        let mut state = sample::new_state();
        for (number, batch) in commands.chunks(COMMANDS_PER_BATCH).enumerate() {
            let held = state.store().revision();
            for command in batch {
                let mark = LogId { index: state.applied().index + 1, term: sample::TERM };
                let _ = state.apply(mark, command.clone(), &mut Effects::default());
            }
            if overflows && number == 2 {
                storage.overflow();
            }
            records::write(&mut storage, &state.take_delta(), held).unwrap();
        }
        generations.switch().unwrap();
        assert_eq!(member.checkpoint().join("frozen").exists(), overflows);
        member
    }

    fn empty() -> Member {
        let member = Member(scratch());
        fs::create_dir(member.dir()).unwrap();
        member
    }

    pub(super) fn copy(&self) -> Member {
        let copy = Member::empty();
        fs::copy(self.dir().join("CURRENT"), copy.dir().join("CURRENT")).unwrap();
        fs::create_dir(copy.dir().join("ckpt-1")).unwrap();
        for entry in fs::read_dir(self.checkpoint()).unwrap().map(Result::unwrap) {
            if entry.path().is_file() {
                fs::copy(entry.path(), copy.dir().join("ckpt-1").join(entry.file_name())).unwrap();
            }
        }
        copy
    }

    fn dir(&self) -> PathBuf {
        self.0.path().join("member")
    }

    pub(super) fn checkpoint(&self) -> PathBuf {
        DiskGenerations::named(&self.dir()).unwrap()
    }

    /// Opens it. After an error, tries the rewrite that a start tries then.
    pub(super) fn start(&self) -> Option<Fingerprint> {
        // `open` writes to the checkpoint.
        self.copy().open().ok().or_else(|| self.rewrite())
    }

    /// Replaces the checkpoint with the records that a search finds, if it cannot be opened.
    pub(super) fn rewrite(&self) -> Option<Fingerprint> {
        defragment(self.0.path()).ok()?;
        Some(self.open().expect("a rewritten checkpoint can be opened"))
    }

    /// Reads the state as a start does, and uses the checkpoint as a running member does.
    pub(super) fn open(&self) -> Result<Fingerprint, RecoverError> {
        let mut storage = SledStorage::open(&self.checkpoint())?;
        let mut state = StateMachine::restore(records::recover(&storage)?);
        let (head, hash) = (state.head(), state.hash().unwrap());
        sample::use_state(&mut state);
        // Damaged data may be refused later too.
        let _ = records::write(&mut storage, &state.take_delta(), head.revision);
        let _ = (storage.usage(), storage.size_uncompressed(), storage.size_compressed());
        Ok((head, hash))
    }

    /// Rescues it, and checks that the report agrees with the file. Returns the file, or what
    /// the report says is missing if that is more than the log.
    pub(super) fn rescue(&self) -> Result<Vec<u8>, Vec<Missing>> {
        let path = self.0.path().join("rescued");
        let rescued = rescue(self.0.path(), None, &path).unwrap();
        let file = SnapshotFile::open(&path).unwrap();
        file.check_hash().unwrap();
        let contents = decode::read(&file.database().unwrap(), |_, _, _| Ok::<_, DecodeError>(()));
        let contents = contents.expect("a rescued file can be restored");
        for missing in &rescued.missing {
            match missing {
                Missing::History(revision) => assert_eq!(contents.compact_revision, *revision),
                Missing::Log { revision, .. } | Missing::Writes { revision, .. } => {
                    assert_eq!(rescued.revision, *revision);
                }
                _ => {}
            }
        }
        match rescued.missing[..] {
            [Missing::Log { .. }] => Ok(fs::read(path).unwrap()),
            _ => Err(rescued.missing),
        }
    }
}
