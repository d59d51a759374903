//! Starts the threads of a member, and the tasks of its engine.
//!
//! Threads start from the last pipeline stage to the first, so that each finds the receiver of its output.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use kvorum_member::engine::Engine;
use kvorum_member::os::task;
use kvorum_member::runtime::apply_thread::ApplyThread;
use kvorum_member::runtime::checkpoint_thread::CheckpointThread;
use kvorum_member::runtime::file_watch::FileWatch;
use kvorum_member::runtime::lag_watch;
use kvorum_member::runtime::log_thread::LogThread;
use kvorum_member::runtime::mailbox::Mailbox;
use kvorum_member::runtime::messages::{CheckpointTask, RaftInput};
use kvorum_member::runtime::raft_thread::{RaftParts, RaftThread};
use kvorum_member::runtime::shared::MemberHandles;
use tokio::task::JoinHandle;

use crate::config::{Config, Gate};
use crate::server::StartError;
use crate::server::stop::{Threads, spawn};

/// What runs in the threads.
pub(super) struct Pipeline {
    pub(super) raft: RaftParts,
    pub(super) log: LogThread,
    pub(super) apply: ApplyThread,
    pub(super) checkpoint: CheckpointThread,
    /// `None` if the data is in memory.
    pub(super) file_watch: Option<FileWatch>,
    pub(super) to_raft: Mailbox<RaftInput>,
    pub(super) to_checkpoint: mpsc::Sender<CheckpointTask>,
}

impl Pipeline {
    pub(super) fn spawn(self, shared: &MemberHandles) -> Result<Threads, StartError> {
        let Pipeline { raft, log, apply, checkpoint, file_watch, to_raft, to_checkpoint } = self;
        let raft = RaftThread::new(raft, Instant::now());
        // The channel is disconnected when these three threads have ended.
        let (runs, running) = mpsc::channel();
        let spawn_front = |name, run: Box<dyn FnOnce() + Send>| {
            let runs = runs.clone();
            spawn(name, &shared.fatal, move || {
                let _runs = runs;
                run();
            })
        };
        let is_dropped = Arc::<AtomicBool>::default();
        Ok(Threads {
            raft: to_raft,
            checkpoint: to_checkpoint,
            waiters: Arc::clone(&shared.waiters),
            checkpointer: spawn("checkpoint", &shared.fatal, move || checkpoint.run())?,
            front: [
                spawn_front("log", Box::new(move || log.run()))?,
                spawn_front("apply", Box::new(move || apply.run()))?,
                spawn_front("raft", Box::new(move || raft.run()))?,
            ],
            is_dropped: Arc::clone(&is_dropped),
            file_watch: file_watch
                .map(|watch| {
                    spawn("files", &shared.fatal, move || watch.run(&running, &is_dropped))
                })
                .transpose()?,
        })
    }
}

/// Starts the periodic checks.
pub(super) fn spawn_checks(config: &Config, engine: &Engine) -> Vec<JoinHandle<()>> {
    let mut tasks = vec![
        task::spawn(engine.clone().compare_states()),
        task::spawn(engine.clone().monitor_cluster_version()),
        task::spawn(engine.clone().free_unread_values()),
        task::spawn(engine.clone().warn_without_leader()),
        task::spawn(lag_watch::run(engine.shared().clone(), engine.limits().election_timeout)),
    ];
    if !config.downgrade_check_time.is_zero() {
        let check = engine.clone().end_downgrades(config.downgrade_check_time);
        tasks.push(task::spawn(check));
    }
    if !config.corrupt_check_time.is_zero() {
        let check = engine.clone().check_periodically(config.corrupt_check_time);
        tasks.push(task::spawn(check));
    }
    if config.feature_gates.enabled(Gate::CompactHashCheck) {
        let check = engine.clone().check_compactions(config.compact_hash_check_time);
        tasks.push(task::spawn(check));
    }
    tasks
}
