//! Tests of the table with scripted responses, for what a real server does only rarely.

use std::task::{Context, Poll, Waker};

use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use kvorum_member::pb::mvccpb::{Event, KeyValue};
use prost::Message as _;

use super::queue::{self, Budget, Item, OWN_UNREAD_BYTES};
use super::table::{Command, Key, Next, OnLeaderLoss, Table, UNREAD_TOO_LONG, Watch};

const CLIENT_BYTES_MAX: usize = 8 * OWN_UNREAD_BYTES;

struct Rig {
    budget: Budget,
    table: Table,
    queues: Vec<queue::Receiver>,
}

impl Rig {
    /// Adds watches with these start revisions. Their keys are their positions.
    fn with(start_revisions: &[i64]) -> Rig {
        let budget = Budget::of_bytes(CLIENT_BYTES_MAX);
        let mut rig = Rig { budget, table: Table::default(), queues: Vec::new() };
        for &start_revision in start_revisions {
            rig.add(start_revision);
        }
        rig
    }

    fn add(&mut self, start_revision: i64) {
        let (sender, receiver) = queue::new(&self.budget);
        let create = WatchCreateRequest { start_revision, ..WatchCreateRequest::default() };
        let watch = Box::new(Watch::new(create, OnLeaderLoss::Wait, sender));
        self.table.execute(Command::Add(Key(self.queues.len() as u64), watch));
        self.queues.push(receiver);
    }

    fn requests(&mut self) -> Vec<String> {
        let text = |request| match request {
            RequestUnion::CreateRequest(create) => {
                format!("create {} from {}", create.watch_id, create.start_revision)
            }
            RequestUnion::CancelRequest(cancel) => format!("cancel {}", cancel.watch_id),
            RequestUnion::ProgressRequest(_) => "progress".to_owned(),
        };
        std::iter::from_fn(|| self.table.next_request()).map(text).collect()
    }

    fn receive(&mut self, response: WatchResponse) {
        assert_eq!(self.table.receive(response, |_, _| false), Next::Continue);
    }

    /// Sends the waiting requests, and confirms the watch with this ID.
    fn confirm(&mut self, id: i64, revision: i64) {
        self.requests();
        self.receive(WatchResponse { created: true, ..progress(id, revision) });
    }

    /// Empties the queue of a watch.
    fn read(&mut self, watch: usize) -> Vec<String> {
        let mut context = Context::from_waker(Waker::noop());
        let mut items = Vec::new();
        while let Poll::Ready(Some(item)) = self.queues[watch].poll_recv(&mut context) {
            items.push(match item {
                Item::Response(response) if response.canceled => {
                    format!("canceled{}", response.cancel_reason)
                }
                Item::Response(response) if response.created => "created".to_owned(),
                Item::Response(response) => match response.events.first() {
                    Some(event) => {
                        format!(
                            "put {}",
                            Event::decode(event.clone()).unwrap().kv.unwrap().mod_revision
                        )
                    }
                    None => format!("progress {}", response.header.unwrap().revision),
                },
                Item::Paused => "paused".to_owned(),
                Item::End(end) => format!("{end:?}"),
            });
        }
        items
    }
}

fn progress(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

/// The header has a later revision, as while a watch catches up.
fn put(watch_id: i64, mod_revision: i64, size_bytes: usize) -> WatchResponse {
    let kv = KeyValue { mod_revision, value: vec![0; size_bytes].into(), ..KeyValue::default() };
    let event = Event { kv: Some(kv), ..Event::default() };
    WatchResponse { events: vec![event.encode_to_vec().into()], ..progress(watch_id, 100) }
}

fn refusal() -> WatchResponse {
    WatchResponse { created: true, canceled: true, ..progress(-1, 100) }
}

#[test]
fn each_watch_resumes_after_what_it_has_got() {
    let mut rig = Rig::with(&[0, 5, 5, 500]);
    for id in [0, 2, 3, 4] {
        rig.confirm(id, 100);
    }
    rig.receive(put(3, 7, 0));
    rig.receive(progress(4, 100));
    rig.table.forget_stream();
    assert_eq!(rig.requests(), ["create 0 from 101"]);
    rig.confirm(0, 200);
    assert_eq!(rig.requests(), ["create 2 from 5"]);
    rig.confirm(2, 200);
    assert_eq!(rig.requests(), ["create 3 from 8", "create 4 from 500"]);
    assert_eq!(rig.read(0), ["created"]);
}

#[test]
fn a_server_that_ignores_the_ids_gets_one_request_at_a_time() {
    let mut rig = Rig::with(&[1, 2, 3, 4]);
    rig.confirm(0, 100);
    assert_eq!(rig.requests(), ["create 2 from 2"]);
    rig.receive(refusal());
    assert_eq!(rig.requests(), ["create 3 from 3"]);
    rig.confirm(1, 100);
    assert_eq!(rig.requests(), ["create 0 from 4"]);
    rig.receive(put(1, 9, 0));
    assert_eq!(rig.read(0), ["created"]);
    assert_eq!(rig.read(1), ["canceled"]);
    assert_eq!(rig.read(2), ["created", "put 9"]);
}

/// kine refuses the ID of a client, counts from 1, and confirms without a revision.
#[test]
fn kine_chooses_all_ids_and_replays_no_history() {
    let mut rig = Rig::with(&[0, 0, 0]);
    for id in 1..=3 {
        assert_eq!(rig.requests(), ["create 0 from 0"]);
        rig.confirm(id, 0);
    }
    rig.receive(put(2, 9, 0));
    assert_eq!(rig.read(1), ["created", "put 9"]);
    rig.table.forget_stream();
    assert_eq!(rig.requests(), ["create 0 from 0"]);
    rig.confirm(4, 0);
    assert_eq!(rig.requests(), ["create 0 from 10"]);
}

#[test]
fn a_full_queue_pauses_its_watch_until_it_is_read() {
    let mut rig = Rig::with(&[1]);
    rig.confirm(0, 100);
    rig.receive(put(0, 2, CLIENT_BYTES_MAX));
    assert!(rig.requests().is_empty(), "the reader may take it before the next response");
    rig.receive(put(0, 3, 0));
    assert_eq!(rig.requests(), ["cancel 0"]);
    assert_eq!(rig.read(0), ["created", "put 2", "paused"]);
    rig.table.execute(Command::Resume(Key(0)));
    assert_eq!(rig.requests(), ["create 2 from 3"]);
    // These were on their way.
    rig.receive(put(0, 4, 0));
    rig.receive(WatchResponse { canceled: true, ..progress(0, 100) });
    rig.confirm(2, 100);
    rig.receive(put(2, 3, 0));
    assert_eq!(rig.read(0), ["put 3"]);
}

#[test]
fn unread_watchers_leave_a_part_of_the_budget_to_the_others() {
    let mut rig = Rig::with(&[1, 1, 1]);
    for id in [0, 2, 3] {
        rig.confirm(id, 100);
    }
    // The first takes half of the budget, and the second half of the rest.
    for (id, mib) in [(0, 4), (2, 2)] {
        for revision in 1..=mib {
            rig.receive(put(id, revision, OWN_UNREAD_BYTES));
        }
        assert_eq!(rig.requests(), [""; 0]);
        rig.receive(put(id, mib + 1, 0));
        assert_eq!(rig.requests(), [format!("cancel {id}")]);
    }
    // A watcher that is dropped frees its bytes.
    rig.queues.drain(..2);
    for revision in 1..=4 {
        rig.receive(put(3, revision, OWN_UNREAD_BYTES));
    }
    assert_eq!(rig.requests(), [""; 0]);
}

#[test]
fn a_paused_watch_that_is_compacted_names_the_limit() {
    let compacted =
        |id| WatchResponse { canceled: true, compact_revision: 50, ..progress(id, 100) };
    let mut rig = Rig::with(&[1, 1]);
    rig.confirm(0, 100);
    rig.confirm(2, 100);
    rig.receive(put(0, 2, CLIENT_BYTES_MAX));
    rig.receive(put(0, 3, 0));
    rig.read(0);
    rig.table.execute(Command::Resume(Key(0)));
    rig.confirm(3, 100);
    rig.receive(compacted(3));
    rig.receive(compacted(2));
    assert_eq!(rig.read(0), [format!("canceled{UNREAD_TOO_LONG}")]);
    assert_eq!(rig.read(1), ["created", "canceled"]);
}

#[test]
fn a_watch_that_is_dropped_before_its_confirmation_is_cancelled() {
    let mut rig = Rig::with(&[0, 0]);
    assert_eq!(rig.requests(), ["create 0 from 0"]);
    rig.table.execute(Command::Remove(Key(0)));
    rig.confirm(0, 100);
    assert_eq!(rig.requests(), ["cancel 0", "create 2 from 0"]);
}

#[test]
fn progress_does_not_cover_a_watch_that_was_created_after_the_request() {
    let mut rig = Rig::with(&[0]);
    rig.confirm(0, 90);
    rig.table.execute(Command::RequestProgress);
    assert_eq!(rig.requests(), ["progress"]);
    rig.add(5);
    rig.confirm(2, 100);
    // The next request does not make the answer to the first one valid.
    rig.table.execute(Command::RequestProgress);
    assert_eq!(rig.requests(), ["progress"]);
    rig.receive(progress(-1, 95));
    assert_eq!(rig.read(0), ["created", "progress 95"]);
    assert_eq!(rig.read(1), ["created"]);
    rig.receive(progress(-1, 100));
    assert_eq!(rig.read(1), ["progress 100"]);
}

#[test]
fn a_refresh_moves_quiet_watches_and_tells_no_reader() {
    let mut rig = Rig::with(&[0]);
    rig.confirm(0, 90);
    // The server leaves these unanswered.
    for _ in 0..3 {
        rig.table.refresh_revisions();
        assert_eq!(rig.requests(), ["progress"]);
    }
    rig.add(5);
    rig.confirm(2, 100);
    rig.table.refresh_revisions();
    rig.requests();
    rig.receive(progress(-1, 101));
    assert_eq!([rig.read(0), rig.read(1)], [["created"], ["created"]]);
    rig.table.forget_stream();
    assert_eq!(rig.requests(), ["create 0 from 102"]);
    rig.confirm(0, 200);
    assert_eq!(rig.requests(), ["create 2 from 102"]);
}

#[test]
fn a_watch_does_not_continue_in_another_cluster() {
    let mut rig = Rig::with(&[0]);
    for cluster_id in [7, 0, 7, 8] {
        assert!(!rig.table.is_empty());
        rig.table.forget_stream();
        rig.requests();
        let header =
            Some(ResponseHeader { cluster_id, revision: 100, ..ResponseHeader::default() });
        rig.receive(WatchResponse { header, created: true, ..progress(1, 100) });
    }
    assert_eq!(rig.read(0), ["created", "Error(Compacted)"]);
}
