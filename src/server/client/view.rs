//! Views: copies of some keys that follow their changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::mvccpb::KeyValue;
use tokio::time::sleep;

use super::RETRY_BACKOFF;
use super::watch::{Changes, Event, Watch, Watcher};

/// A copy of some keys at one revision. [`Client::view`](super::Client::view) and [`Watch::view`] create
/// it, and [`View::recv`] moves it to the next change.
///
/// It resumes a broken watch, and reads the keys again after a compaction.
#[derive(Debug)]
pub struct View {
    pub(super) keys: BTreeMap<Bytes, KeyValue>,
    revision: i64,
    watch: Watch,
    step: Step,
    /// Whether [`Error::NoLeader`] was returned, and there has been no watch since.
    pub(super) lacks_leader: bool,
}

/// What a view does next.
#[derive(Debug)]
enum Step {
    List,
    Watch,
    Receive(Watcher),
}

impl Watch {
    /// Reads the keys of this watch, and returns a view of them. Of the options, only
    /// [`require_leader`](Watch::require_leader) and [`progress_notify`](Watch::progress_notify) apply.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn view(mut self) -> Result<View, Error> {
        self.request.create.filters.clear();
        self.request.create.prev_kv = false;
        let keys = BTreeMap::new();
        let mut view =
            View { keys, revision: 0, watch: self, step: Step::List, lacks_leader: false };
        view.advance().await?;
        Ok(view)
    }
}

impl View {
    /// The revision at which the keys were like this.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// One key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.keys.get(key.as_ref())
    }

    /// All keys, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &KeyValue> + DoubleEndedIterator {
        self.keys.values()
    }

    /// Waits for the next changes, applies them and returns them. Events have their `prev_kv`. Cancel-safe.
    ///
    /// If a compaction has removed changes that the view lacks, the events are the differences between the
    /// view and the current keys.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the server has stopped. With [`Watch::require_leader`], [`Error::NoLeader`] once
    /// for each loss of the leader: the view may be stale, and the next call waits for a leader. Also
    /// those of a read that are not temporary, such as [`Error::PermissionDenied`].
    pub async fn recv(&mut self) -> Result<Changes, Error> {
        loop {
            if let Some(changes) = self.step().await? {
                return Ok(changes);
            }
        }
    }

    /// Does the next step. After a temporary error, it pauses and prepares another attempt.
    pub(super) async fn step(&mut self) -> Result<Option<Changes>, Error> {
        let error = match self.advance().await {
            Err(Error::Compacted) => {
                self.step = Step::List;
                return Ok(None);
            }
            Err(error) => error,
            changes => return changes,
        };
        if matches!(self.step, Step::Receive(_)) {
            self.step = Step::Watch;
        }
        let is_news = error == Error::NoLeader
            && self.watch.request.requires_leader
            && !std::mem::replace(&mut self.lacks_leader, true);
        if is_news || !error.is_temporary() {
            return Err(error);
        }
        Error::check_runtime()?;
        tokio::select! {
            () = self.watch.connection.stopped() => Err(Error::Stopped),
            () = sleep(RETRY_BACKOFF) => Ok(None),
        }
    }

    async fn advance(&mut self) -> Result<Option<Changes>, Error> {
        let mut changes = match &mut self.step {
            Step::Receive(watcher) => watcher.recv().await?,
            Step::Watch => {
                let watcher = self.watch.clone().start_revision(self.revision + 1).await?;
                // The member of the watch is behind, or a backup was restored. Only a read tells which.
                if watcher.revision() < self.revision
                    && self.watch.keys().count_only().await?.revision < self.revision
                {
                    return Err(Error::Compacted);
                }
                (self.step, self.lacks_leader) = (Step::Receive(watcher), false);
                return Ok(None);
            }
            Step::List => {
                let list = self.watch.keys().await?;
                (self.step, self.revision) = (Step::Watch, list.revision);
                let events = self.differences(list.kvs);
                if events.is_empty() {
                    return Ok(None);
                }
                Changes { revision: list.revision, events }
            }
        };
        for event in &mut changes.events {
            match event {
                Event::Put { kv, prev_kv } => {
                    *prev_kv = self.keys.insert(kv.key.clone(), kv.clone())
                }
                Event::Delete { key, prev_kv } => *prev_kv = self.keys.remove(key),
            }
        }
        self.revision = self.revision.max(changes.revision);
        Ok(Some(changes))
    }

    /// The events that lead to these keys, which are in order.
    fn differences(&self, current: Vec<KeyValue>) -> Vec<Event> {
        let is_gone = |key: &&Bytes| current.binary_search_by(|kv| kv.key.cmp(key)).is_err();
        let gone = self.keys.keys().filter(is_gone);
        let mut events: Vec<Event> =
            gone.map(|key| Event::Delete { key: key.clone(), prev_kv: None }).collect();
        let changed = current.into_iter().filter(|kv| self.keys.get(&kv.key) != Some(kv));
        events.extend(changed.map(|kv| Event::Put { kv, prev_kv: None }));
        events
    }
}
