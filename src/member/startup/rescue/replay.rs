//! Applies the intact entries of a raft log to a rescued state, as far as their effects are certain.
//!
//! A `Candidate` is such a state. It has the random placeholder `lost_value` for each value that could not be read, and
//! lists all other lost data in `missing`. It `may_be_ahead` of the log if, for example, it came from a leader's
//! snapshot.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;

use super::missing::{Missing, quoted};
use crate::error::Error;
use crate::log::salvage::Salvaged;
use crate::log::{Entry, LogId};
use crate::mvcc::KeyRange;
use crate::pb::etcdserverpb::compare::CompareTarget;
use crate::pb::etcdserverpb::{DeleteRangeRequest, TxnRequest, request_op};
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::{AuthChange, Command, auth_change};
use crate::pb::mvccpb::KeyValue;
use crate::raft;
use crate::state::members::Members;
use crate::state::{Effects, StateMachine, protocol};

/// A rescued state that could be written to the snapshot file.
pub(super) struct Candidate {
    pub(super) state: StateMachine,
    /// The placeholder for lost values. It is random, so that it equals no client's value.
    pub(super) lost_value: Bytes,
    /// Whether the state contains the placeholder.
    pub(super) has_lost_values: bool,
    /// Whether the checkpoint once had a later state, which only replaying the log can restore.
    pub(super) is_stale: bool,
    /// Whether the state can be ahead of the log, as after a snapshot from the leader.
    pub(super) may_be_ahead: bool,
    /// The data that the state lacks, except for lost values.
    pub(super) missing: Vec<Missing>,
}

impl Candidate {
    /// The state before the first entry of a cluster. No key, lease or user depends on its members.
    /// The member ID and the cluster ID are 0, which means unknown.
    pub(super) fn empty(lost_value: &Bytes) -> Candidate {
        Candidate {
            state: StateMachine::bootstrap(
                0,
                Members::restore(0, Vec::new(), Vec::new()),
                String::new(),
            ),
            lost_value: lost_value.clone(),
            has_lost_values: false,
            is_stale: false,
            may_be_ahead: false,
            missing: Vec::new(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.state.store().revision()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing.is_empty() && !self.has_lost_values
    }

    /// Records that leases, users and roles may be lost or stale.
    pub(super) fn record_stale_tables(&mut self) {
        self.missing.retain(|missing| !matches!(missing, Missing::Leases | Missing::Auth));
        self.missing.extend([Missing::Leases, Missing::Auth]);
    }

    /// Applies the entries that follow the state, and records in `missing` if some cannot be applied. Entries after the
    /// stored commit index count too: a single member acknowledges a write before it logs the new commit index.
    pub(super) fn replay(&mut self, log: Option<&Salvaged>, dir: &Path) {
        let missing = match log {
            None => Missing::Log { dir: dir.to_owned(), revision: self.revision() },
            Some(log) => {
                let Err(cause) = self.apply_all(log) else { return };
                // The operator is told what the intact but unapplied entries may have changed.
                let mut changed = BTreeSet::new();
                let first_unapplied = self.state.applied().index.saturating_add(1);
                for (_, entry) in log.entries.range(first_unapplied..) {
                    let request = command(entry).ok().flatten().and_then(|command| command.request);
                    let Some(request) = request else { continue };
                    changed.extend(changed_by(&request));
                    if enables_auth(&request) && !self.missing.contains(&Missing::Auth) {
                        self.missing.push(Missing::Auth);
                    }
                }
                Missing::Writes { revision: self.revision(), cause, changed }
            }
        };
        self.missing.push(missing);
        // Damage has set the checkpoint back to an earlier state, and the replay may not have made up for that.
        if self.is_stale {
            self.record_stale_tables();
        }
    }

    /// Applies entries until the log ends, or an entry is lost or may depend on lost data. The error says why not all
    /// entries were applied.
    fn apply_all(&mut self, log: &Salvaged) -> Result<(), String> {
        let applied = self.state.applied();
        let end_lost = || Err("the end of the raft log is lost".to_owned());
        if log.entries.get(&applied.index).is_some_and(|entry| entry.term != applied.term) {
            // The log has another term at the applied index, so its entries from there on are obsolete. Either the
            // state is a snapshot from the leader, and needs no entry, or the record that overwrote them is lost.
            return if self.may_be_ahead && !log.lacks_end { Ok(()) } else { end_lost() };
        }
        for index in applied.index.saturating_add(1)..=log.last_index {
            let Some(entry) = log.entries.get(&index) else {
                let gap_end = log.entries.range(index..).next().map(|(next, _)| next - 1);
                return Err(match gap_end.unwrap_or(log.last_index) {
                    last if last == index => format!("entry {index} of the raft log is lost"),
                    last => format!("entries {index} to {last} of the raft log are lost"),
                });
            };
            let log_id = LogId { index, term: entry.term };
            let Some(command) = command(entry)? else {
                self.state.apply_empty(log_id);
                continue;
            };
            let compares_lost =
                matches!(&command.request, Some(Request::Txn(txn)) if self.compares_lost(txn));
            // A lost value can change which branch a transaction takes. Any other loss can affect every command.
            if compares_lost || !self.missing.is_empty() {
                return Err(format!(
                    "entry {index} of the raft log may depend on data that is lost"
                ));
            }
            // Only a failure to read a value stops the replay. Other errors are the command's ordinary result.
            if let Err(Error::Unreadable(error)) =
                self.state.apply(log_id, command, &mut Effects::default())
            {
                return Err(error);
            }
        }
        // The log once had every applied entry, unless the state may be ahead of it.
        let ends_too_early = log.last_index < applied.index && !self.may_be_ahead;
        if log.lacks_end || ends_too_early {
            return end_lost();
        }
        Ok(())
    }

    /// Whether a transaction, or one that is nested in it, compares a value that is lost.
    fn compares_lost(&self, txn: &TxnRequest) -> bool {
        if !self.has_lost_values {
            return false;
        }
        let store = self.state.store();
        let mut is_lost = false;
        let compares =
            txn.compare.iter().filter(|compare| compare.target == CompareTarget::Value as i32);
        for compare in compares {
            let range = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
            // The scan has no limits. Placeholders exist only in memory, so values on disk need not be read.
            store.scan(&range, store.revision(), usize::MAX, usize::MAX, &mut |_, version| {
                is_lost |= version
                    .kv
                    .in_memory()
                    .is_some_and(|kv| lost_key(kv, &self.lost_value).is_some());
            });
        }
        is_lost
            || operations(txn).any(|request| {
                matches!(request, request_op::Request::RequestTxn(nested) if self.compares_lost(nested))
            })
    }
}

/// Generates a random placeholder for [`Candidate::lost_value`].
pub(super) fn lost_value() -> io::Result<Bytes> {
    let mut value = [0; 32];
    getrandom::fill(&mut value)?;
    Ok(Bytes::copy_from_slice(&value))
}

/// Returns the key of the encoded `KeyValue` if its value is the placeholder `lost_value`, and otherwise `None`.
pub(super) fn lost_key(kv: &Bytes, lost_value: &Bytes) -> Option<Bytes> {
    KeyValue::decode(kv.clone()).ok().filter(|kv| kv.value == lost_value).map(|kv| kv.key)
}

/// Decodes the command of an entry; `None` if the entry has none.
fn command(entry: &Entry) -> Result<Option<Command>, String> {
    let Some(command) = raft::command(entry) else { return Ok(None) };
    let unknown =
        |_| format!("entry {} of the raft log needs a later version of kvorum", entry.index);
    protocol::decode(command).map(Some).map_err(unknown)
}

fn enables_auth(request: &Request) -> bool {
    matches!(request, Request::Auth(AuthChange { change: Some(auth_change::Change::Enable(_)) }))
}

/// The operations of both branches of a transaction.
fn operations(txn: &TxnRequest) -> impl Iterator<Item = &request_op::Request> {
    txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref())
}

/// Describes what a command may change.
fn changed_by(request: &Request) -> Vec<String> {
    let lease = |id: &i64| format!("lease {id:016x} and its keys");
    match request {
        Request::Put(put) => vec![format!("key {}", quoted(&put.key))],
        Request::DeleteRange(delete) => vec![deleted_by(delete)],
        Request::Txn(txn) => changed_by_txn(txn),
        Request::LeaseGrant(grant) => vec![lease(&grant.id)],
        Request::LeaseRevoke(revoke) => vec![lease(&revoke.id)],
        Request::LeaseExpire(expire) => expire.ids.iter().map(lease).collect(),
        Request::Auth(_) => vec!["users, roles or whether authentication is enabled".to_owned()],
        _ => Vec::new(),
    }
}

/// Describes what a transaction may change, in either of its branches.
fn changed_by_txn(txn: &TxnRequest) -> Vec<String> {
    let changed = operations(txn).flat_map(|request| match request {
        request_op::Request::RequestPut(put) => vec![format!("key {}", quoted(&put.key))],
        request_op::Request::RequestDeleteRange(delete) => vec![deleted_by(delete)],
        request_op::Request::RequestTxn(nested) => changed_by_txn(nested),
        request_op::Request::RequestRange(_) => Vec::new(),
    });
    changed.collect()
}

/// Describes the keys of a delete. As in etcd, an empty `range_end` means one key, and a zero byte means no upper
/// bound.
fn deleted_by(DeleteRangeRequest { key, range_end, .. }: &DeleteRangeRequest) -> String {
    match &range_end[..] {
        [] => format!("key {}", quoted(key)),
        [0] => format!("keys from {}", quoted(key)),
        end => format!("keys from {} to before {}", quoted(key), quoted(end)),
    }
}
