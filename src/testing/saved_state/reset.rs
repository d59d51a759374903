//! Writes a saved state back.
//!
//! Each pass compares, and writes what differs. So the next reset
//! completes one that was interrupted.
//!
//! Each key gets a revision of its own. The watch cache of Kubernetes counts a revision as reached at its
//! first event, so it would serve stale lists during a transaction of many keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_member::pb::etcdserverpb::request_op::Request;
use kvorum_member::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvorum_member::pb::mvccpb::KeyValue;
use serde_json::{Value, json};

use super::compare::{Pair, Purpose, differences};
use super::store::{Store, pipelined};
use super::{SavedState, StateError, kubernetes, text};

/// Passes that write. The controllers of Kubernetes usually cause a second one.
const PASSES_MAX: usize = 20;
/// An error names so many keys.
const NAMED_MAX: usize = 10;

/// What a reset has written. `Display` gives the text of `kvorum state reset`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reset {
    /// Keys that are not in the saved state.
    pub deleted: BTreeSet<Bytes>,
    /// Keys that have their saved values again.
    pub restored: BTreeSet<Bytes>,
    /// How often keys differed. It is 0 if nothing had changed, and above 1 if another client wrote.
    pub passes: usize,
}

impl SavedState {
    /// Deletes the keys that were added, and restores those that were changed or deleted, until nothing
    /// differs. A lease of a saved key that has ended is granted again, with its ID and its whole TTL.
    /// No lease is renewed. Other leases stay, because their clients may use them again.
    ///
    /// # Errors
    /// [`StateError::OtherCluster`], [`StateError::KeepsChanging`], [`StateError::Write`],
    /// [`StateError::Store`].
    pub async fn reset(&self, store: &impl Store) -> Result<Reset, StateError> {
        let mut reset = Reset::default();
        self.reset_into(store, &mut reset).await.map(|()| reset)
    }

    /// Notes what it writes in an empty `reset`, also if it fails.
    pub(super) async fn reset_into(
        &self,
        store: &impl Store,
        reset: &mut Reset,
    ) -> Result<(), StateError> {
        loop {
            let (mut revision, pairs) = differences(self, store, Purpose::Reset, Write::of).await?;
            let Some(key) = pairs.first().map(|first| first.key.clone()) else {
                return Ok(());
            };
            if reset.passes == PASSES_MAX {
                return Err(StateError::KeepsChanging(
                    pairs.into_iter().map(|one| one.key).collect(),
                ));
            }
            reset.passes += 1;
            pipelined(self.leases_of(&pairs).into_iter().map(|lease| grant(store, lease))).await?;
            let mut is_complete = true;
            for phase in phases(&pairs) {
                let (txns, saved): (Vec<_>, Vec<_>) = phase.into_iter().unzip();
                let written = pipelined(txns.into_iter().map(|txn| write(store, txn))).await?;
                for (written, saved) in written.into_iter().zip(saved) {
                    if let Some((saved, at)) = saved.zip(written) {
                        self.marks.add(saved, at);
                    }
                    is_complete &= written.is_some();
                    revision += 1;
                }
            }
            for pair in pairs {
                let keys =
                    if pair.saved.is_some() { &mut reset.restored } else { &mut reset.deleted };
                keys.insert(pair.key);
            }
            // Each write has added one revision. If there is no other, nothing differs.
            let now =
                store.range(RangeRequest { key, count_only: true, ..Default::default() }).await?;
            if is_complete && now.header.is_some_and(|header| header.revision == revision) {
                return Ok(());
            }
        }
    }

    fn leases_of(&self, pairs: &[Write]) -> Vec<LeaseGrantRequest> {
        let ids: BTreeSet<i64> = pairs.iter().filter_map(|pair| Some(pair.saved?.lease)).collect();
        self.contents.leases.iter().filter(|lease| ids.contains(&lease.id)).copied().collect()
    }
}

/// What a pass needs to know of a key that differs.
struct Write<'a> {
    key: Bytes,
    saved: Option<&'a KeyValue>,
    /// 0 if it does not exist.
    mod_revision: i64,
    needs_delete: bool,
}

impl<'a> Write<'a> {
    fn of(pair: Pair<'a>) -> Write<'a> {
        // A copy, because the key shares its memory with a response or with the whole state.
        let (key, Pair { saved, current }) = (Bytes::copy_from_slice(&pair.key()), pair);
        let is_other = |current: &KeyValue| {
            saved.is_none_or(|saved| kubernetes::is_other_object(saved, current))
        };
        let needs_delete = current.as_ref().is_some_and(is_other);
        Write {
            key,
            saved,
            mod_revision: current.map_or(0, |current| current.mod_revision),
            needs_delete,
        }
    }
}

/// The writes of a pass, in groups that follow each other: first the deletes, then the puts, with what they put.
fn phases<'a>(pairs: &[Write<'a>]) -> Vec<Vec<(TxnRequest, Option<&'a KeyValue>)>> {
    let mut phases: BTreeMap<i8, Vec<_>> = BTreeMap::new();
    for Write { key, saved, mod_revision, needs_delete } in pairs {
        let (key, rank, mut revision) = (key.clone(), kubernetes::rank(key), *mod_revision);
        if *needs_delete {
            let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
            let delete = if_unchanged(key.clone(), revision, Request::RequestDeleteRange(delete));
            phases.entry(-rank).or_default().push((delete, None));
            revision = 0;
        }
        if let Some(saved) = saved {
            let (value, lease) = (saved.value.clone(), saved.lease);
            let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
            phases
                .entry(rank)
                .or_default()
                .push((if_unchanged(key, revision, Request::RequestPut(put)), Some(*saved)));
        }
    }
    phases.into_values().collect()
}

/// A write that has no effect if another client was faster. The next pass then decides again.
fn if_unchanged(key: Bytes, mod_revision: i64, request: Request) -> TxnRequest {
    let compare = Compare {
        key,
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(request) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

async fn grant(store: &impl Store, lease: LeaseGrantRequest) -> Result<(), Error> {
    match store.lease_grant(lease).await {
        Ok(_) | Err(Error::LeaseExists) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the revision of the write, if it had its effect.
async fn write(store: &impl Store, txn: TxnRequest) -> Result<Option<i64>, StateError> {
    let key = txn.compare.first().map(|compare| compare.key.clone()).unwrap_or_default();
    match store.txn(txn).await {
        Ok(response) => {
            Ok(response.succeeded.then(|| response.header.unwrap_or_default().revision))
        }
        // The lease has just ended. The next pass grants it.
        Err(Error::LeaseNotFound) => Ok(None),
        Err(error) => Err(StateError::Write { key, error }),
    }
}

/// The first keys, for an error.
pub(super) fn first_of(keys: &[Bytes]) -> String {
    let named: Vec<String> = keys.iter().take(NAMED_MAX).map(|key| text(key)).collect();
    match keys.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

impl Reset {
    /// The output of `kvorum state reset -w json`.
    pub fn to_json(&self) -> Value {
        let texts = |keys: &BTreeSet<Bytes>| keys.iter().map(|key| text(key)).collect::<Value>();
        json!({"deleted": texts(&self.deleted), "restored": texts(&self.restored), "passes": self.passes})
    }
}

impl fmt::Display for Reset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reset { deleted, restored, passes } = self;
        deleted.iter().try_for_each(|key| writeln!(f, "deleted {}", text(key)))?;
        restored.iter().try_for_each(|key| writeln!(f, "restored {}", text(key)))?;
        let (deleted, restored) = (deleted.len(), restored.len());
        match passes {
            0 => writeln!(f, "Nothing had changed"),
            1 => writeln!(f, "Reset: {deleted} deleted, {restored} restored"),
            _ => writeln!(f, "Reset in {passes} passes: {deleted} deleted, {restored} restored"),
        }
    }
}
