//! A machine with its flags and its data directory, and the start of its member.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::disk::Disk;
use super::super::member::{Life, Timing};
use super::super::random::Random;
use super::super::{Failure, Planted};
use crate::log::BOOTSTRAP;
use crate::pb::kvorumpb::MemberRecord;
use crate::pb::kvorumpb::responder::Content;
use crate::peer::directories::{KnownDirectories, Stored, Usage};
use crate::startup::decision::{self, OwnCluster, OwnMember};
use crate::startup::error::OpenError;
use crate::startup::force;
use crate::startup::preview::Preview;
use crate::startup::recover::{self, Bootstrap};

pub(super) const TIMING: Timing = Timing {
    tick: Duration::from_millis(100),
    election_ticks: 6,
    pre_vote: true,
    snapshot_entries: 10,
    entries_kept: 3,
    resume_ticks: 10,
    memory_bytes_max: None,
};

/// Why a start can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    /// The member reaches the others, but they do not reach it.
    WrongAddress,
    /// No snapshot fits.
    SmallVolume,
}

/// What the log of a member advises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Advice {
    /// [`crate::error::advice::re_add`].
    Replace,
    /// Set `--initial-cluster` to the current members, and `--initial-cluster-state=existing`.
    CorrectFlags,
}

pub(super) struct Directory {
    pub(super) disk: Disk,
    pub(super) stored: Stored,
    pub(super) is_restored: bool,
    /// Whether it has a file that prevents a start.
    pub(super) has_stop_file: bool,
    /// For the checks: the number of the cluster whose data it has. Each cluster that is created, restored or
    /// forced has another one.
    pub(super) cluster: Option<u64>,
    /// For the checks: whether an empty directory in its place may be refused.
    pub(super) has_taken_part: bool,
}

impl Directory {
    pub(super) fn create(
        flags: &Bootstrap,
        is_restored: bool,
        random: &mut Random,
    ) -> Result<Directory, OpenError> {
        let state = recover::first_state(flags)?;
        let usage = Usage::first(&state.members().records(), !is_restored);
        Ok(Directory {
            stored: Stored::new(state.member_id(), random.next(), usage),
            disk: Disk::with(state, random),
            is_restored,
            has_stop_file: false,
            cluster: None,
            has_taken_part: false,
        })
    }
}

/// A running member.
pub(super) struct Run {
    pub(super) id: u64,
    pub(super) life: Life,
    pub(super) known: KnownDirectories,
    pub(super) has_promised: bool,
    /// The hosts of the members that accept its messages.
    pub(super) links: BTreeMap<u64, usize>,
}

impl Run {
    pub(super) fn members(&self) -> Vec<MemberRecord> {
        self.life.shared.state.outline().members.records()
    }

    pub(super) fn applied(&self) -> u64 {
        self.life.shared.state.outline().applied.index
    }

    pub(super) fn serves(&self) -> bool {
        self.life.shared.published.has_caught_up() && self.life.role().has_leader()
    }
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) flags: Bootstrap,
    /// `--join`. A host that the operator empties loses this flag.
    pub(super) join: Vec<String>,
    pub(super) directory: Option<Directory>,
    pub(super) run: Option<Run>,
    /// Whether a supervisor starts the member whenever it has stopped.
    pub(super) is_enabled: bool,
    /// Whether the member listens at its [`other_urls`].
    pub(super) has_moved: bool,
    pub(super) defect: Option<Defect>,
    pub(super) advice: Option<Advice>,
}

impl Host {
    pub(super) fn cluster(&self) -> Option<u64> {
        self.directory.as_ref()?.cluster
    }

    /// What a start finds in the directory.
    pub(super) fn read_directory(&self) -> Result<decision::Directory, Failure> {
        let Some(directory) = &self.directory else { return Ok(decision::Directory::Empty) };
        let (state, _, log) =
            directory.disk.recover(directory.disk.open_store().as_mut(), false)?;
        let mut preview = Preview::new(&state);
        preview.add(&log.entries);
        let directories = KnownDirectories::new(state.member_id(), 0, directory.stored.clone());
        let mut cluster = OwnCluster::new(recover::identity(&state), &preview, directories);
        // A simulated restore has no snapshot, and so begins like a new member.
        if directory.is_restored {
            cluster.content = Content::Keys;
        }
        Ok(decision::Directory::Member(OwnMember {
            cluster,
            committed_members: state.members().records(),
            applied_index: state.applied().index,
            begins_with_restore: directory.is_restored,
            has_run: !log.entries.is_empty() || log.start.index > BOOTSTRAP.index,
            last_removed: crate::raft::last_removal(&log.entries).map(|removal| removal.member),
            // The operator never leaves the flag in place.
            forced_with_urls: None,
        }))
    }

    /// Starts the member with the directory that it has.
    pub(super) fn start(
        &mut self,
        is_forced: bool,
        now: u64,
        random: &mut Random,
    ) -> Result<(), Failure> {
        let directory = self.directory.as_mut().expect("a directory");
        if is_forced {
            let (mut state, mut log, mut recovered) =
                directory.disk.recover(directory.disk.open_store().as_mut(), false)?;
            force::remove_other_members(
                &mut state,
                &mut log,
                &mut recovered,
                std::time::UNIX_EPOCH,
            )
            .map_err(|error| Failure::Violation(error.to_string()))?;
            directory.stored =
                KnownDirectories::new(state.member_id(), random.next(), directory.stored.clone())
                    .forced();
            (directory.cluster, directory.has_stop_file) = (Some(random.next()), false);
        }
        if directory.has_stop_file {
            self.advice = Some(Advice::Replace);
            return Ok(());
        }
        let boot = random.next();
        let mut life =
            Life::begin(&directory.disk, boot, &TIMING, Planted::Nothing, false, random)?;
        life.behind_us = now;
        let id = life.shared.identity.member_id;
        let known = KnownDirectories::new(id, random.next(), directory.stored.clone());
        self.run = Some(Run { id, life, known, has_promised: false, links: BTreeMap::new() });
        Ok(())
    }

    pub(super) fn store(&mut self, stored: Stored) {
        self.directory.as_mut().expect("a directory").stored = stored.clone();
        self.run.as_mut().expect("it runs").known.set_stored(stored);
    }
}

pub(super) fn urls(host: usize) -> Vec<String> {
    vec![format!("http://10.0.0.{host}:2380")]
}

/// The URLs of a member that has moved to TLS.
pub(super) fn other_urls(host: usize) -> Vec<String> {
    vec![format!("https://10.0.0.{host}:2380")]
}

/// The flags of `host` in a cluster on these hosts.
pub(super) fn flags(host: usize, all: &[usize], joins: bool) -> Bootstrap {
    Bootstrap {
        initial_cluster: all.iter().map(|host| (format!("m{host}"), urls(*host))).collect(),
        name: format!("m{host}"),
        cluster_version: "3.7.0".to_owned(),
        max_learners: all.len() as u64,
        joins,
        ..Bootstrap::default()
    }
}
