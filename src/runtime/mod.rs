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
//! Each mutable part has one owner: the raft thread owns the node, the log thread the log, the
//! apply thread the state (others read it under a shared lock), the checkpoint thread the store,
//! and the hub the watchers. There is one exception: while a member is alone, its raft thread appends to
//! the log itself, under the lock of the [`log_writer`].
//!
//! Threads are stopped in this order: raft, then log and apply, then checkpoint. A thread reports a
//! fatal error to [`fault`], which stops the server. [`file_watch`] stops it when another program
//! removes or changes its files.

pub mod apply_thread;
pub mod assemble;
pub mod auto_compact;
pub mod boot_clock;
pub mod checkpoint_thread;
pub mod fault;
pub mod file_watch;
pub mod forwarder;
pub mod gauges;
pub mod lease_duty;
pub mod leases;
pub mod log_thread;
pub mod log_writer;
pub mod membership_watch;
pub mod messages;
pub mod outbox;
pub mod proposer;
pub mod published;
pub mod raft_thread;
pub mod resident;
pub mod shared;
pub mod space;
pub mod space_watch;
pub mod timing;
pub mod waiters;
