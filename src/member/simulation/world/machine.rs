//! A simulated machine, and the state with which its member starts for the first time.

use super::super::disk::Disk;
use super::super::judge::Cursor;
use super::super::member::Life;
use super::super::random::Random;
use super::event::Event;
use crate::runtime::watch_hub::WatchStream;
use crate::startup::recover::{self, Bootstrap};
use crate::state::StateMachine;

/// A client's watch of all keys.
pub(super) struct Watching {
    pub(super) stream: WatchStream,
    pub(super) start: i64,
    pub(super) cursor: Cursor,
}

/// One machine: the data that survives a crash, and the member's current run.
pub(super) struct Machine {
    pub(super) id: u64,
    pub(super) disk: Disk,
    pub(super) boots: u64,
    pub(super) life: Option<Life>,
    /// The turns that are in the event queue.
    pub(super) scheduled: [bool; 6],
    /// While paused: since when, and the events to handle afterwards.
    pub(super) asleep: Option<u64>,
    pub(super) deferred: Vec<Event>,
    /// The factor by which its disk is slower.
    pub(super) slowness: u64,
    pub(super) has_hung_disk: bool,
    pub(super) watching: Option<Watching>,
    pub(super) last_revision: i64,
    pub(super) last_compact: i64,
    pub(super) applied_seen: u64,
    /// Whether it knows that it was removed and will stop soon.
    pub(super) leaves: bool,
    /// It does not start again, because it was removed.
    pub(super) gone: bool,
}

impl Machine {
    /// A machine that has never run, with a member's first state on its disk.
    pub(super) fn new(state: StateMachine, random: &mut Random) -> Machine {
        Machine {
            id: state.member_id(),
            disk: Disk::with(state, random),
            boots: 0,
            life: None,
            scheduled: [false; 6],
            asleep: None,
            deferred: Vec::new(),
            slowness: 1,
            has_hung_disk: false,
            watching: None,
            last_revision: 0,
            last_compact: -1,
            applied_seen: 0,
            leaves: false,
            gone: false,
        }
    }
}

pub(super) fn bootstrap(members: usize, name: usize) -> Bootstrap {
    let url = |member: usize| vec![format!("http://10.0.0.{member}:2380")];
    Bootstrap {
        initial_cluster: (0..members).map(|m| (format!("m{m}"), url(m))).collect(),
        unnamed: false,
        cluster_token: "simulation".to_owned(),
        name: format!("m{name}"),
        cluster_version: "3.7.0".to_owned(),
        own_peer_urls: Vec::new(),
        joins: false,
        running: None,
        max_learners: 1,
        force_new_cluster: false,
        initial_snapshot: None,
        bump_revision: None,
        sled_limit: crate::storage::SledLimit::of_bytes(0),
    }
}

pub(super) fn first_state(members: usize, name: usize) -> StateMachine {
    recover::first_state(&bootstrap(members, name)).expect("the member is one of them")
}
