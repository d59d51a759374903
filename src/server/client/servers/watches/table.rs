//! The watches of a client, and their state on the current stream. This module has no clock and no socket.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Waiting` | its request is sent | `Creating` |
//! | `Creating` | the server confirms it | `Running` |
//! | `Creating` | the server refuses it for a reason that a new stream can remove | `Refused` |
//! | `Running` | a response arrives while its queue is full | `Paused` |
//! | `Paused` | its queue has been read | `Waiting` |
//! | `Creating`, `Refused`, `Running` | the stream ends, or is about to be replaced | `Waiting` |
//! | any | the server cancels it or refuses it for good, or its reader is dropped | it is removed |
//!
//! Invariant: the start revision of a confirmed watch is the first revision that its queue has not got.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::invariant::Must as _;
use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};
use kvorum_member::pb::mvccpb::Event;
use prost::Message as _;
use tonic::Status;

use super::queue::{self, Item, WatchEnd};
use crate::client::remote::Repeats;
use crate::client::revision;
use crate::client::servers::calls::invalid_response;

/// The ID in a response that is for all watches, and in a refusal.
const NO_ID: i64 = -1;
/// The ID in a request that lets the server choose one.
const AUTO_ID: i64 = 0;
/// The ID that the client chooses for the second watch. A server that ignores it answers with 1, so it must differ.
const FIRST_OWN_ID: i64 = 2;
/// Requests for progress that wait for the stream, and for their answers. Further ones are dropped.
const PROGRESS_REQUESTS_MAX: usize = 16;

/// The `cancel_reason` of a compacted watch if the client's limit is the cause.
pub const UNREAD_TOO_LONG: &str = "the watch was paused, because too many events were unread, and its next events \
    were compacted meanwhile; read the events sooner, or keep more history";

/// What a watch does when its servers have no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnLeaderLoss {
    /// It waits for one.
    Wait,
    /// It ends when no endpoint has worked for some seconds.
    EndAfterSearch,
    /// It ends when its server ends the stream for this reason, as in etcdctl.
    EndWithStream,
}

/// Identifies a watch for its whole life. Its ID at the server changes each time that it is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(pub(super) u64);

#[derive(Debug)]
pub(super) enum Command {
    Add(Key, Box<Watch>),
    Resume(Key),
    Remove(Key),
    RequestProgress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Creating,
    Refused,
    Running { id: i64, confirmed: Confirmed },
    Paused,
}

/// When a watch was confirmed. The answer to an earlier request for progress says nothing about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Confirmed {
    /// The number of requests for progress that the stream had sent before.
    after_requests: u64,
    /// The revision of the server; 0 if that has not told it.
    revision: i64,
}

impl Confirmed {
    /// Whether the last of this number of answers, which has this revision, is certainly for a later request. An
    /// answer does not name its request, and etcd leaves some out.
    fn precedes(self, answers: u64, revision: i64) -> bool {
        // The earlier requests cannot have had more answers.
        if answers > self.after_requests {
            return true;
        }
        // The server cannot have known a later revision before the confirmation.
        self.revision != 0 && revision > self.revision
    }
}

#[derive(Debug)]
pub(super) struct Watch {
    create: WatchCreateRequest,
    state: State,
    pub(super) on_loss: OnLeaderLoss,
    /// Whether its reader has got a confirmation. It gets only the first one.
    pub(super) is_confirmed: bool,
    /// Whether it was paused, and has got no response since.
    has_been_paused: bool,
    /// The highest revision that one of its servers has had.
    pub(super) newest: i64,
    /// The cluster that has confirmed it last, or 0 if that is not known.
    cluster_id: u64,
    /// Its refusals because of the token, since its last confirmation.
    repeats: Repeats,
    queue: queue::Sender,
}

impl Watch {
    pub(super) fn new(
        create: WatchCreateRequest,
        on_loss: OnLeaderLoss,
        queue: queue::Sender,
    ) -> Watch {
        let (state, repeats) = (State::Waiting, Repeats::default());
        Watch {
            create,
            state,
            on_loss,
            is_confirmed: false,
            has_been_paused: false,
            newest: 0,
            cluster_id: 0,
            repeats,
            queue,
        }
    }

    pub(super) fn is_refused(&self) -> bool {
        self.state == State::Refused
    }

    /// Notes the cluster of a confirmation. Returns whether an earlier one came from another cluster.
    fn has_moved_to(&mut self, cluster_id: u64) -> bool {
        // A proxy can leave the ID out.
        if cluster_id == 0 {
            return false;
        }
        let earlier = std::mem::replace(&mut self.cluster_id, cluster_id);
        earlier != 0 && earlier != cluster_id
    }

    fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    /// Notes that the queue has all events up to this revision.
    fn reach(&mut self, revision: i64) {
        // A watch that starts in the future keeps its start.
        self.create.start_revision = self.create.start_revision.max(revision + 1);
    }
}

/// Who chooses the IDs of the watches on a stream. Only with its own IDs can the client create several watches at
/// once, because some servers confirm them out of order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Ids {
    /// The server has not confirmed a watch yet. It chooses the first ID, because kine refuses that of a client.
    #[default]
    Unknown,
    /// The server counts from 0, as etcd does and kine does not. The next watch tries an ID of the client.
    Probing,
    OfClient,
    /// kine needs that, and etcd's gRPC proxy ignores the client's IDs.
    OfServer,
}

/// A request to create a watch, without an answer.
#[derive(Debug)]
struct Creation {
    key: Key,
    id: i64,
    first_key: Bytes,
    size_bytes: usize,
}

/// What exists only on one stream.
#[derive(Debug, Default)]
struct OnStream {
    ids: Ids,
    /// The number of IDs that the client has chosen. None is used twice: etcd would deliver the late events of a
    /// cancelled watch to the new one.
    own_ids: i64,
    /// The requests for progress that were sent, and the answers to them.
    sent_progress_requests: u64,
    progress_answers: u64,
    /// The answers that the readers of the watches have asked for, and have not got yet.
    awaited_progress: usize,
    creations: VecDeque<Creation>,
    running: HashMap<i64, Key>,
    /// The IDs to cancel.
    cancels: VecDeque<i64>,
}

/// What a response means for its stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Continue,
    /// A watch was refused for a reason that a new stream can remove, such as an expired token.
    Reopen,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Table {
    watches: BTreeMap<Key, Watch>,
    /// The watches in the state `Waiting`.
    waiting: BTreeSet<Key>,
    /// The unsent requests for progress whose answers the readers get.
    progress_requests: usize,
    /// Whether to request progress only to keep the start revisions current.
    wants_progress: bool,
    stream: OnStream,
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub(super) fn has_running(&self) -> bool {
        !self.stream.running.is_empty()
    }

    pub(super) fn execute(&mut self, command: Command) {
        match command {
            Command::Add(key, watch) => {
                self.watches.insert(key, *watch);
                self.waiting.insert(key);
            }
            Command::Resume(key) => {
                // The watch may have ended during the pause.
                if let Some(watch) = self.watches.get_mut(&key) {
                    watch.state = State::Waiting;
                    self.waiting.insert(key);
                }
            }
            Command::Remove(key) => _ = self.remove(key),
            // A server would not answer either.
            Command::RequestProgress if self.is_empty() => {}
            Command::RequestProgress => {
                self.progress_requests = (self.progress_requests + 1).min(PROGRESS_REQUESTS_MAX);
            }
        }
    }

    /// Requests progress without telling the readers. A watch whose keys have not changed since the last compaction
    /// could otherwise not continue on the next stream.
    pub(super) fn refresh_revisions(&mut self) {
        self.wants_progress = true;
    }

    /// Whether [`Table::next_request`] has one.
    pub(super) fn has_request(&self) -> bool {
        !self.stream.cancels.is_empty() || self.may_create() || self.may_request_progress()
    }

    /// Takes the next request to send. The first one of a stream creates a watch.
    pub(super) fn next_request(&mut self) -> Option<RequestUnion> {
        if let Some(watch_id) = self.stream.cancels.pop_front() {
            return Some(cancel_request(watch_id));
        }
        if self.may_create() {
            return Some(RequestUnion::CreateRequest(self.create_next()));
        }
        if !self.may_request_progress() {
            return None;
        }
        if self.progress_requests > 0 {
            self.progress_requests -= 1;
            self.stream.awaited_progress =
                (self.stream.awaited_progress + 1).min(PROGRESS_REQUESTS_MAX);
        }
        self.wants_progress = false;
        self.stream.sent_progress_requests += 1;
        Some(RequestUnion::ProgressRequest(WatchProgressRequest {}))
    }

    fn may_create(&self) -> bool {
        let may_send = self.stream.ids == Ids::OfClient || self.stream.creations.is_empty();
        may_send && !self.waiting.is_empty()
    }

    /// The request waits for earlier watches, so that it covers them.
    fn may_request_progress(&self) -> bool {
        let is_wanted = self.progress_requests > 0 || self.wants_progress;
        is_wanted && self.has_running() && self.stream.creations.is_empty()
    }

    fn create_next(&mut self) -> WatchCreateRequest {
        let key = self.waiting.pop_first().must("a watch is waiting");
        let watch = self.watches.get_mut(&key).must("a waiting watch exists");
        watch.state = State::Creating;
        let watch_id = match self.stream.ids {
            Ids::Unknown | Ids::OfServer => AUTO_ID,
            Ids::Probing | Ids::OfClient => {
                self.stream.own_ids += 1;
                FIRST_OWN_ID + self.stream.own_ids - 1
            }
        };
        let create = WatchCreateRequest { watch_id, ..watch.create.clone() };
        self.stream.creations.push_back(Creation {
            key,
            id: create.watch_id,
            first_key: create.key.clone(),
            size_bytes: create.encoded_len(),
        });
        create
    }

    /// Takes a response of the server. `may_repeat` decides about the reason of a refusal.
    pub(super) fn receive(
        &mut self,
        response: WatchResponse,
        may_repeat: impl FnOnce(&Status, &mut Repeats) -> bool,
    ) -> Next {
        if response.created && response.canceled {
            return self.take_refusal(response, may_repeat);
        }
        if response.created {
            self.take_confirmation(response);
        } else if is_progress_of_all(&response) {
            self.take_progress_of_all(&response);
        } else if let Some(&key) = self.stream.running.get(&response.watch_id) {
            self.take_for(key, response);
        }
        // Any other response is for a watch that the client has cancelled.
        Next::Continue
    }

    fn take_refusal(
        &mut self,
        response: WatchResponse,
        may_repeat: impl FnOnce(&Status, &mut Repeats) -> bool,
    ) -> Next {
        let Some(Creation { key, .. }) = self.answered_creation(&response) else {
            return Next::Continue;
        };
        let Some(watch) = self.watches.get_mut(&key) else { return Next::Continue };
        if may_repeat(&Status::unknown(&response.cancel_reason), &mut watch.repeats) {
            watch.state = State::Refused;
            return Next::Reopen;
        }
        self.finish(key, Item::Response(response));
        Next::Continue
    }

    fn take_confirmation(&mut self, response: WatchResponse) {
        let Some(creation) = self.answered_creation(&response) else { return };
        let id = response.watch_id;
        self.stream.ids = match self.stream.ids {
            Ids::Unknown if id == 0 => Ids::Probing,
            Ids::Probing if id == creation.id => Ids::OfClient,
            Ids::Unknown | Ids::Probing | Ids::OfServer => Ids::OfServer,
            Ids::OfClient => Ids::OfClient,
        };
        let Some(watch) = self.watches.get_mut(&creation.key) else {
            // Its reader was dropped meanwhile.
            return self.stream.cancels.push_back(id);
        };
        self.stream.running.insert(id, creation.key);
        let confirmed = Confirmed {
            after_requests: self.stream.sent_progress_requests,
            revision: revision(response.header),
        };
        watch.state = State::Running { id, confirmed };
        // The revisions of another cluster say nothing about the events so far, so the program must read its
        // keys again.
        if watch.has_moved_to(response.header.unwrap_or_default().cluster_id) {
            return self.finish(creation.key, Item::End(WatchEnd::Error(Error::Compacted)));
        }
        watch.repeats = Repeats::default();
        watch.newest = watch.newest.max(confirmed.revision);
        // A watch from the past gets its events after the confirmation. kine confirms without a revision.
        if watch.create.start_revision == 0 && confirmed.revision != 0 {
            watch.reach(confirmed.revision);
        }
        if !watch.is_confirmed {
            watch.is_confirmed = true;
            watch.queue.push(Item::Response(response));
        }
    }

    /// A refusal and a server's own ID do not name the request. They answer the oldest one.
    fn answered_creation(&mut self, response: &WatchResponse) -> Option<Creation> {
        let creations = &mut self.stream.creations;
        let named = creations.iter().position(|creation| creation.id == response.watch_id);
        creations.remove(named.unwrap_or(0))
    }

    fn take_progress_of_all(&mut self, response: &WatchResponse) {
        self.stream.progress_answers += 1;
        let (answers, reached) = (self.stream.progress_answers, revision(response.header));
        let is_covered = |watch: &Watch| match watch.state {
            State::Running { confirmed, .. } => confirmed.precedes(answers, reached),
            _ => false,
        };
        if self.stream.awaited_progress > 0 {
            self.stream.awaited_progress -= 1;
            for key in self.keys_of(is_covered) {
                self.take_for(key, response.clone());
            }
            return;
        }
        for watch in self.watches.values_mut().filter(|watch| is_covered(watch)) {
            watch.newest = watch.newest.max(reached);
            watch.reach(reached);
        }
    }

    /// Takes events, progress or the cancellation of a running watch.
    fn take_for(&mut self, key: Key, mut response: WatchResponse) {
        if response.canceled {
            let has_been_paused = self.watches.get(&key).is_some_and(|watch| watch.has_been_paused);
            if has_been_paused && response.compact_revision > 0 {
                UNREAD_TOO_LONG.clone_into(&mut response.cancel_reason);
            }
            return self.finish(key, Item::Response(response));
        }
        let reached = match last_revision(&response) {
            Ok(reached) => reached,
            Err(error) => return self.finish(key, Item::End(WatchEnd::Error(error))),
        };
        let watch = self.watches.get_mut(&key).must("a running watch exists");
        if watch.queue.is_full() {
            // The server sends this response again when the watch is resumed.
            watch.queue.push(Item::Paused);
            watch.has_been_paused = true;
            let state = std::mem::replace(&mut watch.state, State::Paused);
            return self.cancel(state);
        }
        watch.newest = watch.newest.max(revision(response.header));
        watch.reach(reached);
        watch.has_been_paused = false;
        watch.queue.push(Item::Response(response));
    }

    /// Stops the running watches that lack no event up to this revision. They wait for the next stream.
    pub(super) fn stop_those_after(&mut self, revision: i64) {
        let is_current =
            |watch: &Watch| watch.is_running() && watch.create.start_revision > revision;
        for key in self.keys_of(is_current) {
            let watch = self.watches.get_mut(&key).must("the key is that of a watch");
            let state = std::mem::replace(&mut watch.state, State::Waiting);
            self.waiting.insert(key);
            self.cancel(state);
        }
    }

    /// Takes the requests that cancel watches, and one for progress.
    pub(super) fn take_last_requests(&mut self) -> Vec<RequestUnion> {
        let mut requests: Vec<_> = self.stream.cancels.drain(..).map(cancel_request).collect();
        requests.push(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        self.stream.sent_progress_requests += 1;
        requests
    }

    /// Whether a running watch may lack events up to this revision.
    pub(super) fn has_running_before(&self, revision: i64) -> bool {
        let is_before = |watch: &Watch| watch.create.start_revision <= revision;
        self.watches.values().any(|watch| watch.is_running() && is_before(watch))
    }

    /// Whether a watch has seen a later revision than this one.
    pub(super) fn has_seen_more_than(&self, revision: i64) -> bool {
        self.watches.values().any(|watch| watch.newest > revision)
    }

    /// The first key of the oldest watch that waits for its confirmation.
    pub(super) fn oldest_created_key(&self) -> Option<Bytes> {
        self.stream.creations.front().map(|creation| creation.first_key.clone())
    }

    /// Prepares all watches for a new stream.
    pub(super) fn forget_stream(&mut self) {
        self.stream = OnStream::default();
        for (key, watch) in &mut self.watches {
            if watch.state != State::Paused {
                watch.state = State::Waiting;
                self.waiting.insert(*key);
            }
        }
    }

    /// Ends the watches that meet a condition.
    pub(super) fn end(&mut self, condition: impl Fn(&Watch) -> bool, end: &WatchEnd) {
        for key in self.keys_of(condition) {
            self.finish(key, Item::End(end.clone()));
        }
    }

    /// Ends the watch whose request was too large. The server has ended the whole stream because of it.
    pub(super) fn end_largest_creation(&mut self, end: WatchEnd) {
        let largest = self.stream.creations.iter().max_by_key(|creation| creation.size_bytes);
        if let Some(&Creation { key, .. }) = largest {
            self.finish(key, Item::End(end));
        }
    }

    fn keys_of(&self, condition: impl Fn(&Watch) -> bool) -> Vec<Key> {
        self.watches.iter().filter(|(_, watch)| condition(watch)).map(|(key, _)| *key).collect()
    }

    fn finish(&mut self, key: Key, last: Item) {
        if let Some(watch) = self.remove(key) {
            watch.queue.push(last);
        }
    }

    /// It also cancels a watch that the server has cancelled, because etcd keeps such a watch until then.
    fn remove(&mut self, key: Key) -> Option<Watch> {
        let watch = self.watches.remove(&key)?;
        self.waiting.remove(&key);
        self.cancel(watch.state);
        Some(watch)
    }

    /// Cancels a watch at the server, if it was running there.
    fn cancel(&mut self, state: State) {
        if let State::Running { id, .. } = state {
            self.stream.running.remove(&id);
            self.stream.cancels.push_back(id);
        }
    }
}

fn cancel_request(watch_id: i64) -> RequestUnion {
    RequestUnion::CancelRequest(WatchCancelRequest { watch_id })
}

/// Whether this is the answer to a request for progress.
fn is_progress_of_all(response: &WatchResponse) -> bool {
    response.watch_id == NO_ID && !response.created && !response.canceled
}

/// The revision up to which a watch has all events after this response. While a watch catches up, the header
/// has a later one.
fn last_revision(response: &WatchResponse) -> Result<i64, Error> {
    let Some(last) = response.events.last() else { return Ok(revision(response.header)) };
    let event = Event::decode(last.clone()).map_err(invalid_response)?;
    event.kv.map(|kv| kv.mod_revision).ok_or(Error::Corrupt)
}
