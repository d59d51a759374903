//! Finds the keys that differ from a saved state.
//!
//! A key whose revision is the saved one is unchanged, so only keys and revisions are listed. Of the other
//! keys the values are read, because an earlier reset has written saved values at new revisions, unless they
//! have [marks](super::marks). Only the current revision is needed, so compactions do not matter.
//!
//! Revisions prove nothing in another cluster. Its ID can be the same, because the ID depends only on the
//! peer URLs and the token. So the store must have the saved [identity]. A snapshot copies that, so the keys
//! that are older than the saved state must also agree with it.

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::RangeRequest;
use kvorum_member::pb::mvccpb::KeyValue;
use kvorum_server::client::remote;

use super::selection::ranges;
use super::store::{self, Store};
use super::{SavedState, StateError, identity, kubernetes};

/// Of some keys with the saved revisions, the values are compared too: of the first so many, and of up to so
/// many at equal distances.
const SAMPLES: usize = 8;
/// The most values that are in memory at a time, and in one response.
const VALUES_MAX: usize = 1000;
const RUN_KEYS_MAX: usize = 100;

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

/// Returns the current revision, and something for each key that differs at it, in order.
pub(super) async fn differences<'a, T>(
    state: &'a SavedState,
    store: &impl Store,
    purpose: Purpose,
    keep: impl Fn(Pair<'a>) -> T,
) -> Result<(i64, Vec<T>), StateError> {
    store::despite_compaction(|| once(state, store, purpose, &keep)).await
}

async fn once<'a, T>(
    state: &'a SavedState,
    store: &impl Store,
    purpose: Purpose,
    keep: impl Fn(Pair<'a>) -> T,
) -> Result<(i64, Vec<T>), StateError> {
    let saved = &state.contents;
    let (header, keys) = store::list(store, &saved.selections, true).await?;
    let (revision, ranges) = (header.revision, ranges(&saved.selections));
    let resets_leases =
        saved.selections.iter().any(|selection| selection.names(kubernetes::LEASES));
    let is_renewed = |pair: &Pair| {
        !resets_leases && pair.both().is_some_and(|(kv, _)| kv.key.starts_with(kubernetes::LEASES))
    };
    // The pairs are built anew for each step. Most keys are unchanged, and collecting them would take as long as listing them.
    let pairs = || join(&saved.kvs, &keys).enumerate().filter(|(_, pair)| !is_renewed(pair));
    let samples = |is_chosen: &dyn Fn(&Pair) -> bool| -> Vec<_> {
        let step = saved.kvs.len().div_ceil(SAMPLES).max(1);
        let chosen = pairs().filter(|(_, pair)| is_chosen(pair)).enumerate();
        chosen.filter(|(at, _)| *at < SAMPLES || at % step == 0).map(|(_, pair)| pair).collect()
    };

    let is_marked = |pair: &Pair| {
        pair.both().is_some_and(|(saved, kv)| state.marks.has(saved, kv.mod_revision))
    };
    let (mut unchanged, mut marked) =
        (samples(&|pair| pair.has_saved_revisions()), samples(&is_marked));
    read_values(store, &mut unchanged, &ranges, revision, purpose).await?;
    read_values(store, &mut marked, &ranges, revision, purpose).await?;
    let are_intact = |samples: &[(usize, Pair)]| !samples.iter().any(|(_, pair)| pair.differs());
    let is_same_cluster = header.cluster_id == saved.cluster_id
        && revision >= saved.revision
        && !pairs()
            .any(|(_, pair)| !pair.has_saved_revisions() && pair.contradicts(saved.revision))
        && are_intact(&unchanged)
        && is_recognized(state, store, !unchanged.is_empty()).await?;
    if !is_same_cluster && purpose == Purpose::Reset && !state.allows_other_cluster {
        return Err(StateError::OtherCluster { saved: saved.cluster_id, found: header.cluster_id });
    }
    if !is_same_cluster || !are_intact(&marked) {
        state.marks.clear();
    }
    let is_changed = |pair: &Pair| {
        !(is_renewed(pair) || is_same_cluster && pair.has_saved_revisions() || is_marked(pair))
    };
    let (mut all, mut kept) = (join(&saved.kvs, &keys).enumerate(), Vec::new());
    loop {
        let mut some: Vec<_> =
            all.by_ref().filter(|(_, pair)| is_changed(pair)).take(VALUES_MAX).collect();
        if some.is_empty() {
            return Ok((revision, kept));
        }
        read_values(store, &mut some, &ranges, revision, purpose).await?;
        for (_, pair) in some {
            match pair.both().filter(|_| !pair.differs()) {
                Some((saved, kv)) if is_same_cluster => state.marks.add(saved, kv.mod_revision),
                Some(_) => {}
                None => kept.push(keep(pair)),
            }
        }
    }
}

/// Whether there is evidence that this store was saved. Without a saved identity, that can only be a saved key.
async fn is_recognized(
    state: &SavedState,
    store: &impl Store,
    has_unchanged_key: bool,
) -> Result<bool, Error> {
    let identity = state.contents.identity;
    if identity.is_some() && identity::read(store).await? != identity {
        return Ok(false);
    }
    if has_unchanged_key {
        return Ok(true);
    }
    Ok(history_agrees(state, store).await?.unwrap_or(identity.is_some()))
}

/// Whether the store had the first saved key at the saved revision. `None` if that cannot be known.
async fn history_agrees(state: &SavedState, store: &impl Store) -> Result<Option<bool>, Error> {
    let Some(saved) = state.contents.kvs.first() else { return Ok(None) };
    let (key, revision) = (saved.key.clone(), state.revision());
    match store.range(RangeRequest { key, revision, ..RangeRequest::default() }).await {
        Ok(mut response) => {
            let found = response.kvs.pop().map(remote::decode).transpose()?;
            Ok(Some(found.as_ref() == Some(saved)))
        }
        Err(Error::Compacted) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Joins two lists that are in the order of their keys.
fn join<'a>(saved: &'a [KeyValue], current: &[KeyValue]) -> impl Iterator<Item = Pair<'a>> {
    let (mut saved, mut current) = (saved.iter().peekable(), current.iter().peekable());
    std::iter::from_fn(move || {
        let old = saved.next_if(|old| current.peek().is_none_or(|new| old.key <= new.key));
        let new = current.next_if(|new| old.is_none_or(|old| old.key == new.key));
        (old.is_some() || new.is_some()).then_some(Pair { saved: old, current: new.cloned() })
    })
}

/// Adds the values and leases to the current keys. Each pair has its place in the order of
/// all keys. Neighbours in one of the selected ranges share a request.
async fn read_values(
    store: &impl Store,
    pairs: &mut [(usize, Pair<'_>)],
    ranges: &[(Bytes, Bytes)],
    revision: i64,
    purpose: Purpose,
) -> Result<(), Error> {
    let needed =
        pairs.iter_mut().filter(|(_, pair)| pair.saved.is_some() || purpose == Purpose::Diff);
    let mut kvs: Vec<(usize, &mut KeyValue)> =
        needed.filter_map(|(at, pair)| Some((*at, pair.current.as_mut()?))).collect();
    let range_of = |kv: &KeyValue| ranges.partition_point(|(start, _)| *start <= kv.key);
    let runs = kvs.chunk_by_mut(|(at, kv), (next_at, next)| {
        at + 1 == *next_at && range_of(kv) == range_of(next)
    });
    let runs: Vec<_> = runs.flat_map(|run| run.chunks_mut(RUN_KEYS_MAX)).collect();
    let reads: Vec<_> = runs.into_iter().map(|run| read_run(store, run, revision)).collect();
    store::pipelined(reads.into_iter()).await.map(drop)
}

async fn read_run(
    store: &impl Store,
    run: &mut [(usize, &mut KeyValue)],
    revision: i64,
) -> Result<(), Error> {
    let Some(((_, first), (_, last))) = run.first().zip(run.last()) else { return Ok(()) };
    let range_end =
        if run.len() > 1 { [&last.key[..], b"\0"].concat().into() } else { Bytes::new() };
    let request =
        RangeRequest { key: first.key.clone(), range_end, revision, ..RangeRequest::default() };
    let found = store.range(request).await?.kvs.into_iter().map(remote::decode);
    let mut found = found.collect::<Result<Vec<_>, _>>()?.into_iter();
    for (_, kv) in run {
        // The key was listed at this revision. A compaction that runs may have removed it.
        **kv = found.find(|one| one.key == kv.key).ok_or(Error::Compacted)?;
    }
    Ok(())
}
