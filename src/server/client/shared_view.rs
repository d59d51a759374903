//! A view that a task keeps current, so that many handlers can read it.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::os::task;
use kvorum_member::pb::mvccpb::KeyValue;
use tokio::sync::watch;

use super::kv::GetResponse;
use super::view::View;
use super::watch::{Changes, Event};

/// The result of [`View::share`]. Clones read the same copy, from any thread and without a request.
///
/// When the copy is no longer updated, its methods return the error of [`View::recv`]. After [`Error::NoLeader`], they
/// work again when there is a leader.
#[derive(Debug, Clone)]
pub struct SharedView(watch::Receiver<Content>);

#[derive(Debug)]
struct Content {
    keys: BTreeMap<Bytes, KeyValue>,
    revision: i64,
    error: Option<Error>,
}

impl View {
    /// Lets a task follow the changes until all clones of the result are dropped.
    pub fn share(self) -> SharedView {
        let content = Content {
            keys: self.keys.clone(),
            revision: self.revision(),
            error: Error::check_runtime().err(),
        };
        let (sender, receiver) = watch::channel(content);
        if receiver.borrow().error.is_none() {
            task::spawn(follow(self, sender));
        }
        SharedView(receiver)
    }
}

async fn follow(mut view: View, sender: watch::Sender<Content>) {
    loop {
        let step = tokio::select! {
            step = view.step() => step,
            () = sender.closed() => return,
        };
        let changes = match step {
            Ok(changes) => changes,
            Err(Error::NoLeader) => None,
            Err(error) => return sender.send_modify(|content| content.error = Some(error)),
        };
        sender.send_if_modified(|content| content.update(&view, changes));
    }
}

impl Content {
    /// Returns whether anything has changed.
    fn update(&mut self, view: &View, changes: Option<Changes>) -> bool {
        let error = view.lacks_leader.then_some(Error::NoLeader);
        let has_changed =
            changes.is_some() || self.revision != view.revision() || self.error != error;
        for event in changes.into_iter().flat_map(|changes| changes.events) {
            match event {
                Event::Put { kv, .. } => self.keys.insert(kv.key.clone(), kv),
                Event::Delete { key, .. } => self.keys.remove(&key),
            };
        }
        (self.revision, self.error) = (view.revision(), error);
        has_changed
    }
}

impl SharedView {
    /// One key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        Ok(self.content()?.keys.get(key.as_ref()).cloned())
    }

    /// All keys, in order and at one revision.
    pub fn list(&self) -> Result<GetResponse, Error> {
        let Content { keys, revision, .. } = &*self.content()?;
        Ok(GetResponse {
            revision: *revision,
            kvs: keys.values().cloned().collect(),
            count: keys.len() as i64,
            more: false,
        })
    }

    /// Waits until the copy has reached a revision. Give that of your own change of one of its keys to read that change,
    /// or the one after [`SharedView::list`] to wait for the next change. Cancel-safe.
    pub async fn wait_for(&self, revision: i64) -> Result<(), Error> {
        // `content` reports the end of the task.
        let _ = self
            .0
            .clone()
            .wait_for(|content| content.revision >= revision || content.error.is_some())
            .await;
        self.content().map(drop)
    }

    fn content(&self) -> Result<watch::Ref<'_, Content>, Error> {
        let ended = self.0.has_changed().err().map(|_| Error::Stopped);
        let content = self.0.borrow();
        content.error.clone().or(ended).map_or(Ok(content), Err)
    }
}
