//! Threads, clocks and queues around the pure modules.
//!
//! ```text
//!                 ┌────────────────────── engine ──────────────────────┐
//!        propose, │ read_barrier            read (shared lock)         │ watch
//!                 ▼                              ▼                     ▼
//!   raft thread ──▶ log thread             StateMachine ◀─┐        watch hub
//!     ▲  │              │ fsync                           │ writes     ▲
//!     │  │◀─────────────┘                                 │            │ feed
//!     │  └──committed──────────────────────────────▶ apply thread ─────┘
//!     │                                                   │ delta
//!     │                                            checkpoint thread ──▶ store
//!     ▼
//!   outbox, forwarder ──▶ other members
//! ```
//!
//! A snapshot received from another member goes from the raft thread to the checkpoint thread, and
//! from there to the apply thread and the log thread: see [`checkpoint_thread`]'s `install`.
//!
//! Raft, log, apply and checkpoint have a thread each, because they compute or wait for a disk. On the async runtime
//! they would delay heartbeats and probes. Almost everything else is a tokio task.
//!
//! Each mutable part has one owner: the raft thread owns the node, the log thread the log, the apply thread the state
//! (others read it under a shared lock), the checkpoint thread the store, and the hub the watchers. There are three
//! exceptions. In a single-member cluster, the raft thread appends to the log itself, under the lock of the
//! [`log_writer`]. While the raft thread or the apply thread sleeps, a sender may handle small inputs in its
//! place: see [`mailbox`]. And between the turns of the [`watch_hub`], the apply thread may deliver a small write.
//!
//! Threads are stopped in this order: raft, then log and apply, then checkpoint. A thread reports a
//! fatal error to [`fatal`], which stops the server. [`file_watch`] stops it when another program
//! removes or changes its files.

pub mod apply_thread;
pub mod assemble;
pub mod auto_compact;
pub mod checkpoint_thread;
pub mod drain;
#[warn(missing_debug_implementations, missing_docs)]
pub mod fatal;
pub mod file_watch;
pub mod forwarder;
pub mod gauges;
pub mod lag_watch;
pub(crate) mod lease_duty;
pub(crate) mod lease_keys;
pub(crate) mod leases;
pub mod log_thread;
pub(crate) mod log_writer;
pub mod mailbox;
pub mod membership_watch;
pub mod messages;
pub mod outbox;
pub mod policies;
pub mod proposer;
pub mod published;
pub mod raft_thread;
mod replacements;
pub(crate) mod resident;
pub(crate) mod revision_jump;
pub mod shared;
pub mod space;
pub mod space_watch;
pub mod stop_file;
pub(crate) mod timing;
pub mod waiters;
mod watch_history;
#[warn(missing_debug_implementations, missing_docs)]
pub mod watch_hub;
