//! Finds the keys that differ from a saved state.
//!
//! A key whose revision is the saved one is unchanged, so only keys and revisions are listed. Of the other
//! keys the values are read, because an earlier reset has written saved values at new revisions. Only the
//! current revision is needed, so compactions do not matter.
//!
//! Revisions prove nothing in another cluster. Its ID can be the same, because the ID depends only on the
//! peer URLs and the token. So the keys that are older than the saved state must also agree with it, and
//! if none is left, the history must.

use bytes::Bytes;

use super::store::{self, Store};
use super::{SavedState, StateError};
use crate::client::remote;
use crate::error::Error;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::mvccpb::KeyValue;

/// Of some keys with the saved revisions, the values are compared too: of the first so many, and of up to so
/// many at equal distances.
const SAMPLES: usize = 8;

/// A key in the saved state, in the store, or in both.
pub(super) struct Pair<'a> {
    pub(super) saved: Option<&'a KeyValue>,
    pub(super) current: Option<KeyValue>,
}

/// What the differences are needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Any cluster is compared, and added keys have their values.
    Diff,
    /// Another cluster must be allowed, and added keys have no values.
    Reset,
}

impl Pair<'_> {
    pub(super) fn key(&self) -> Bytes {
        self.saved.or(self.current.as_ref()).map(|kv| kv.key.clone()).unwrap_or_default()
    }

    fn both(&self) -> Option<(&KeyValue, &KeyValue)> {
        self.saved.zip(self.current.as_ref())
    }

    fn has_saved_revisions(&self) -> bool {
        let revisions = |kv: &KeyValue| (kv.create_revision, kv.mod_revision);
        self.both().is_some_and(|(saved, current)| revisions(saved) == revisions(current))
    }

    /// Whether the key says that it was different at the saved revision. It lacks the saved revisions.
    fn contradicts(&self, saved_revision: i64) -> bool {
        self.current.as_ref().is_some_and(|kv| {
            let is_saved =
                self.saved.is_some_and(|saved| saved.create_revision == kv.create_revision);
            kv.mod_revision <= saved_revision || (kv.create_revision <= saved_revision && !is_saved)
        })
    }

    fn differs(&self) -> bool {
        self.both().is_none_or(|(one, other)| one.value != other.value || one.lease != other.lease)
    }
}

/// Returns the current revision, and the keys that differ at it, in order.
pub(super) async fn differences<'a>(
    state: &'a SavedState,
    store: &impl Store,
    purpose: Purpose,
) -> Result<(i64, Vec<Pair<'a>>), StateError> {
    store::despite_compaction(|| once(state, store, purpose)).await
}

async fn once<'a>(
    state: &'a SavedState,
    store: &impl Store,
    purpose: Purpose,
) -> Result<(i64, Vec<Pair<'a>>), StateError> {
    let saved = &state.contents;
    let (mut header, keys) = store::list(store, &saved.selections, true).await?;
    // Most keys are unchanged, and collecting them would take as long as listing them.
    let (step, mut unchanged) = (saved.kvs.len().div_ceil(SAMPLES).max(1), 0);
    let (mut samples, mut pairs) = (Vec::new(), Vec::new());
    for pair in join(&saved.kvs, keys) {
        if !pair.has_saved_revisions() {
            pairs.push(pair);
            continue;
        }
        if unchanged < SAMPLES || unchanged % step == 0 {
            samples.push(pair);
        }
        unchanged += 1;
    }
    read_values(store, &mut samples, header.revision, purpose).await?;
    let is_same_cluster = header.cluster_id == saved.cluster_id
        && header.revision >= saved.revision
        && !pairs.iter().any(|pair| pair.contradicts(saved.revision))
        && !samples.iter().any(Pair::differs)
        && (!samples.is_empty() || history_agrees(state, store).await?);
    if is_same_cluster {
        read_values(store, &mut pairs, header.revision, purpose).await?;
    } else if purpose == Purpose::Diff || state.allows_other_cluster {
        let kvs;
        (header, kvs) = store::list(store, &saved.selections, false).await?;
        pairs = join(&saved.kvs, kvs).collect();
    } else {
        return Err(StateError::OtherCluster { saved: saved.cluster_id, found: header.cluster_id });
    }
    pairs.retain(Pair::differs);
    Ok((header.revision, pairs))
}

/// Whether the store had the first saved key at the saved revision, as far as it still knows.
async fn history_agrees(state: &SavedState, store: &impl Store) -> Result<bool, Error> {
    let Some(saved) = state.contents.kvs.first() else { return Ok(true) };
    let (key, revision) = (saved.key.clone(), state.revision());
    match store.range(RangeRequest { key, revision, ..RangeRequest::default() }).await {
        Ok(mut response) => {
            Ok(response.kvs.pop().map(remote::decode).transpose()?.as_ref() == Some(saved))
        }
        Err(Error::Compacted) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Joins two lists that are in the order of their keys.
fn join(saved: &[KeyValue], current: Vec<KeyValue>) -> impl Iterator<Item = Pair<'_>> {
    let (mut saved, mut current) = (saved.iter().peekable(), current.into_iter().peekable());
    std::iter::from_fn(move || {
        let old = saved.next_if(|old| current.peek().is_none_or(|new| old.key <= new.key));
        let new = current.next_if(|new| old.is_none_or(|old| old.key == new.key));
        (old.is_some() || new.is_some()).then_some(Pair { saved: old, current: new })
    })
}

/// Adds the values and leases to the current keys.
async fn read_values(
    store: &impl Store,
    pairs: &mut [Pair<'_>],
    revision: i64,
    purpose: Purpose,
) -> Result<(), Error> {
    let needed = pairs.iter_mut().filter(|pair| pair.saved.is_some() || purpose == Purpose::Diff);
    let kvs: Vec<&mut KeyValue> = needed.filter_map(|pair| pair.current.as_mut()).collect();
    let keys: Vec<Bytes> = kvs.iter().map(|kv| kv.key.clone()).collect();
    let get = |key| store.range(RangeRequest { key, revision, ..RangeRequest::default() });
    for (kv, mut response) in
        kvs.into_iter().zip(store::pipelined(keys.into_iter().map(get)).await?)
    {
        // The key was listed at this revision. A compaction that runs may have removed it.
        *kv = remote::decode(response.kvs.pop().ok_or(Error::Compacted)?)?;
    }
    Ok(())
}
