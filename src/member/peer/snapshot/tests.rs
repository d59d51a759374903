use std::convert::Infallible;
use std::future::{Ready, ready};
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::codegen::Service;
use tonic::{Code, Status};

use super::incoming::INTERRUPTED_SNAPSHOT_KEPT_MAX;
use super::*;
use crate::os::task;
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::snapshot_chunk::Part;
use crate::pb::kvorumpb::{SnapshotBegin, SnapshotChunk, SnapshotProgress};
use crate::storage::Table;
use crate::storage::received_snapshot::SpaceNeeded;
use crate::storage::snapshot_stream::SnapshotWriter;

/// A snapshot of `len` records in small chunks. It can be lost during the transfer.
#[derive(Debug, Clone)]
struct Made {
    id: u64,
    bytes: Bytes,
    offset: usize,
    chunk_bytes: usize,
    lost_at: usize,
    restarts: usize,
}

impl Made {
    fn new(id: u64, records: usize) -> Made {
        let mut writer = SnapshotWriter::default();
        for record in 0..records {
            writer.put(Table::Mvcc, &record.to_be_bytes(), [b"0", &[7; 90]]);
        }
        writer.end(b"head", b"the head");
        let mut bytes = Vec::new();
        while let Some(chunk) = writer.take() {
            bytes.extend_from_slice(&chunk);
        }
        let bytes = Bytes::from(bytes);
        Made { id, bytes, offset: 0, chunk_bytes: 100, lost_at: usize::MAX, restarts: 0 }
    }
}

impl SnapshotSource for Made {
    fn id(&self) -> u64 {
        self.id
    }

    fn index(&self) -> u64 {
        10
    }

    fn term(&self) -> u64 {
        2
    }

    fn offset(&self) -> u64 {
        self.offset as u64
    }

    fn restart(&mut self) {
        self.offset = 0;
        self.restarts += 1;
    }

    fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotLost> {
        if self.offset >= self.lost_at {
            return Err(SnapshotLost::Replaced);
        }
        let to = self.bytes.len().min(self.offset + self.chunk_bytes);
        let chunk = self.bytes.slice(self.offset..to);
        self.offset = to;
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

/// The receiver's service, called without a socket.
#[derive(Clone)]
struct Direct(Incoming);

impl tonic::server::StreamingService<SnapshotChunk> for Direct {
    type Response = SnapshotProgress;
    type ResponseStream = ReceiverStream<Result<SnapshotProgress, Status>>;
    type Future = Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<tonic::Streaming<SnapshotChunk>>) -> Self::Future {
        ready(Ok(tonic::Response::new(self.0.receive(request.into_inner()))))
    }
}

impl Service<http::Request<tonic::body::Body>> for Direct {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future =
        std::pin::Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            let codec = tonic_prost::ProstCodec::default();
            Ok(tonic::server::Grpc::new(codec).streaming(service, request).await)
        })
    }
}

/// A receiver, and the channel for its received snapshots.
fn receiver(dir: Option<&Path>) -> (Incoming, mpsc::UnboundedReceiver<Arrived>) {
    let (sender, arrived) = mpsc::unbounded_channel();
    let deliver = move |snapshot| drop(sender.send(snapshot));
    (Incoming::open(dir, Arc::new(|_| true), Arc::new(deliver)).expect("opened"), arrived)
}

async fn send_to(incoming: &Incoming, snapshot: &mut Made) -> Result<(), SendError> {
    send(PeerClient::new(Direct(incoming.clone())), snapshot, Bytes::from_static(b"message"), 0)
        .await
}

/// A transfer whose chunks a test sends one by one.
struct ByHand {
    chunks: Option<mpsc::UnboundedSender<Result<SnapshotChunk, Status>>>,
    progress: ReceiverStream<Result<SnapshotProgress, Status>>,
}

impl ByHand {
    fn begin(incoming: &Incoming, id: u64) -> ByHand {
        let (chunks, queue) = mpsc::unbounded_channel();
        let progress = incoming.receive(UnboundedReceiverStream::new(queue));
        let by_hand = ByHand { chunks: Some(chunks), progress };
        by_hand.push(Part::Begin(SnapshotBegin { id, ..SnapshotBegin::default() }));
        by_hand
    }

    fn push(&self, part: Part) {
        let chunks = self.chunks.as_ref().expect("it has not ended");
        chunks.send(Ok(SnapshotChunk { part: Some(part) })).expect("it is received");
    }

    async fn received(&mut self) -> Result<u64, Code> {
        let progress = self.progress.next().await.expect("an answer");
        progress.map(|progress| progress.received).map_err(|status| status.code())
    }

    /// Sends data, ends the call, and waits until the receiver has noticed.
    async fn interrupted_after(mut self, data: Bytes) {
        self.received().await.expect("it is taken");
        self.push(Part::Data(data));
        self.chunks = None;
        assert_eq!(self.received().await, Err(Code::Aborted));
    }
}

#[tokio::test]
async fn a_snapshot_arrives_and_is_done_when_it_is_in_force() {
    let dir = tempfile::tempdir().expect("a directory");
    for dir in [None, Some(dir.path())] {
        let (incoming, mut arrived) = receiver(dir);
        let mut snapshot = Made::new(1, 100);
        let sending = task::spawn({
            let incoming = incoming.clone();
            async move { send_to(&incoming, &mut snapshot).await }
        });
        let Arrived { mut received_snapshot, begin, done } =
            arrived.recv().await.expect("it arrives");
        received_snapshot.verify().expect("intact");
        assert_eq!((begin.id, begin.index, begin.term), (1, 10, 2));
        assert_eq!(begin.message, "message");
        assert!(!sending.is_finished());
        done.send(()).expect("somebody waits");
        sending.await.expect("no panic").expect("it is in force");
    }
}

#[tokio::test]
async fn a_snapshot_is_refused_and_given_up_when_the_disk_has_no_room_for_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let runtime = std::thread::current().id();
    let has_room = move |needed: SpaceNeeded| {
        assert_ne!(std::thread::current().id(), runtime, "the disk is asked on another thread");
        needed.data_bytes <= 950
    };
    let deliver = |_| panic!("it is not whole");
    let incoming = Incoming::open(Some(dir.path()), Arc::new(has_room), Arc::new(deliver));
    let mut sender = ByHand::begin(&incoming.expect("opened"), 1);
    assert_eq!(sender.received().await, Ok(0));
    sender.push(Part::Data(Made::new(1, 1).bytes));
    sender.push(Part::Data(vec![0; 950].into()));
    assert_eq!(sender.received().await, Err(Code::ResourceExhausted));
    assert_eq!(std::fs::read_dir(dir.path()).expect("the directory").count(), 0);
}

#[tokio::test]
async fn a_snapshot_that_is_too_large_is_refused_at_once_and_interrupted_ones_are_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let has_room = Arc::new(|needed: SpaceNeeded| needed.data_bytes < 1 << 20);
    let incoming = Incoming::open(Some(dir.path()), has_room, Arc::new(drop)).expect("opened");
    ByHand::begin(&incoming, 1).interrupted_after(Made::new(1, 1).bytes).await;
    for stored_bytes in [1 << 20, u64::MAX] {
        let part = Some(Part::Begin(SnapshotBegin { id: 2, stored_bytes, ..Default::default() }));
        let mut progress = incoming.receive(tokio_stream::once(Ok(SnapshotChunk { part })));
        let error = SendError::from(progress.next().await.unwrap().expect_err("no room"));
        assert!(error.is_lack_of_room() && !error.may_be_resumed(), "{error}");
        assert_eq!(std::fs::read_dir(dir.path()).expect("the directory").count(), 0);
    }
}

/// After a new snapshot, the receiver has less to catch up with than after the old one.
#[tokio::test]
async fn a_snapshot_is_not_sent_again_from_its_beginning_to_who_has_nothing_of_it() {
    let (incoming, mut arrived) = receiver(None);
    let mut snapshot = Made::new(7, 20);
    snapshot.offset = 1;
    let error = send_to(&incoming, &mut snapshot).await.expect_err("it has lost what it had");
    assert!(matches!(error, SendError::Forgotten), "{error}");
    assert!(!error.may_be_resumed());
    assert!(arrived.try_recv().is_err());
}

/// Received data is not sent again, wherever the transfer was interrupted, and whatever offset the
/// sender has reached.
#[tokio::test]
async fn an_interrupted_snapshot_goes_on_where_it_was() {
    let whole = Made::new(7, 20);
    for offset in (1..whole.bytes.len()).step_by(37) {
        for ahead in [0, offset, whole.bytes.len()] {
            let (incoming, mut arrived) = receiver(None);
            let first = ByHand::begin(&incoming, 7);
            first.interrupted_after(whole.bytes.slice(..offset)).await;

            let mut snapshot = Made { offset: ahead, ..whole.clone() };
            let sending =
                task::spawn(async move { (send_to(&incoming, &mut snapshot).await, snapshot) });
            let Arrived { mut received_snapshot, done, .. } =
                arrived.recv().await.expect("it arrives");
            assert_eq!(received_snapshot.len(), whole.bytes.len() as u64);
            received_snapshot.verify().expect("intact");
            done.send(()).expect("somebody waits");
            let (sent, snapshot) = sending.await.expect("no panic");
            sent.expect("it is in force");
            assert_eq!(snapshot.restarts, usize::from(ahead > offset));
        }
    }
}

#[tokio::test]
async fn what_is_not_as_it_was_made_is_not_delivered_and_not_kept() {
    let (incoming, mut arrived) = receiver(None);
    let intact = Made::new(1, 100);
    let mut damaged = intact.bytes.to_vec();
    damaged[500] ^= 1;
    let mut snapshot = Made { bytes: Bytes::from(damaged), ..intact.clone() };
    let error = send_to(&incoming, &mut snapshot).await.expect_err("refused");
    assert!(!error.may_be_resumed(), "{error}");

    // The receiver has more data than the snapshot.
    ByHand::begin(&incoming, 2).interrupted_after(Bytes::from(vec![0; 100_000])).await;
    let mut snapshot = Made { id: 2, ..intact };
    let error = send_to(&incoming, &mut snapshot).await.expect_err("refused");
    assert!(matches!(error, SendError::Mismatch), "{error}");
    assert!(arrived.try_recv().is_err());
}

#[tokio::test]
async fn a_snapshot_that_is_lost_or_not_installed_is_an_error() {
    let (incoming, mut arrived) = receiver(None);
    let mut snapshot = Made { lost_at: 500, ..Made::new(1, 100) };
    let error = send_to(&incoming, &mut snapshot).await.expect_err("lost");
    assert!(matches!(error, SendError::Lost(SnapshotLost::Replaced)), "{error}");

    let mut snapshot = Made::new(2, 100);
    let sending = task::spawn(async move { send_to(&incoming, &mut snapshot).await });
    drop(arrived.recv().await.expect("it arrives"));
    let error = sending.await.expect("no panic").expect_err("not in force");
    assert!(error.may_be_resumed(), "{error}");
}

#[tokio::test]
async fn snapshots_of_two_senders_do_not_meet_and_a_third_waits_for_room() {
    let (incoming, mut arrived) = receiver(None);
    let mut first = ByHand::begin(&incoming, 1);
    let mut second = ByHand::begin(&incoming, 2);
    assert_eq!((first.received().await, second.received().await), (Ok(0), Ok(0)));
    let mut third = ByHand::begin(&incoming, 3);
    assert_eq!(third.received().await, Err(Code::ResourceExhausted));

    for (by_hand, id) in [(&first, 1), (&second, 2)] {
        let bytes = Made::new(id, 10 + id as usize).bytes;
        let len = bytes.len() as u64;
        by_hand.push(Part::Data(bytes));
        by_hand.push(Part::End(len));
    }
    let mut ids = Vec::new();
    for _ in 0..2 {
        let Arrived { received_snapshot, begin, done } = arrived.recv().await.expect("it arrives");
        assert_eq!(
            received_snapshot.len(),
            Made::new(begin.id, 10 + begin.id as usize).bytes.len() as u64
        );
        ids.push(begin.id);
        drop(received_snapshot);
        done.send(()).expect("somebody waits");
    }
    ids.sort_unstable();
    assert_eq!(ids, [1, 2]);
    let mut third = ByHand::begin(&incoming, 3);
    assert_eq!(third.received().await, Ok(0));
}

/// Partial snapshots without an active sender make room for new ones.
#[tokio::test]
async fn interrupted_snapshots_make_room_the_oldest_first() {
    let (incoming, _arrived) = receiver(None);
    for id in 1..=3 {
        ByHand::begin(&incoming, id).interrupted_after(Bytes::from(vec![0; 10])).await;
    }
    assert_eq!(ByHand::begin(&incoming, 3).received().await, Ok(10));
    assert_eq!(ByHand::begin(&incoming, 2).received().await, Ok(10));
    assert_eq!(ByHand::begin(&incoming, 1).received().await, Ok(0));
}

#[tokio::test]
async fn of_two_attempts_at_the_same_snapshot_the_later_goes_on() {
    let (incoming, mut arrived) = receiver(None);
    let mut snapshot = Made::new(1, 100);
    let mut first = ByHand::begin(&incoming, 1);
    assert_eq!(first.received().await, Ok(0));
    first.push(Part::Data(snapshot.bytes.slice(..1000)));
    let sending = task::spawn(async move { send_to(&incoming, &mut snapshot).await });
    let Arrived { mut received_snapshot, done, .. } = arrived.recv().await.expect("it arrives");
    received_snapshot.verify().expect("intact");
    done.send(()).expect("somebody waits");
    sending.await.expect("no panic").expect("it is in force");
    assert_eq!(first.received().await, Err(Code::Aborted));
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_for_ever_and_nothing_is_kept_for_ever() {
    let dir = tempfile::tempdir().expect("a directory");
    let kept = || std::fs::read_dir(dir.path()).expect("the directory").count();
    let (incoming, _arrived) = receiver(Some(dir.path()));
    let mut silent = ByHand::begin(&incoming, 1);
    assert_eq!(silent.received().await, Ok(0));
    let began = Instant::now();
    assert_eq!(silent.received().await, Err(Code::DeadlineExceeded));
    assert_eq!(began.elapsed().as_secs(), STALL_TIMEOUT.as_secs());
    assert_eq!(kept(), 1);
    sleep(INTERRUPTED_SNAPSHOT_KEPT_MAX * 2).await;
    assert_eq!(kept(), 0);

    // A receiver that accepts the call and never responds.
    let deaf = tower::service_fn(|request: http::Request<tonic::body::Body>| async move {
        let body = tonic::body::Body::new(request.into_body());
        let mut response = http::Response::new(body);
        std::future::pending::<()>().await;
        response.headers_mut().clear();
        Ok::<_, Infallible>(response)
    });
    let mut snapshot = Made::new(2, 100);
    let error = send(PeerClient::new(deaf), &mut snapshot, Bytes::new(), 0).await;
    assert!(matches!(error, Err(SendError::Stalled)), "{error:?}");
}

/// The files belong to the next server that uses the directory.
#[tokio::test]
async fn an_interrupted_snapshot_is_not_kept_after_the_server_has_stopped() {
    let dir = tempfile::tempdir().expect("a directory");
    let (incoming, _arrived) = receiver(Some(dir.path()));
    ByHand::begin(&incoming, 1).interrupted_after(Bytes::from(vec![0; 10])).await;
    let kept = || std::fs::read_dir(dir.path()).expect("the directory").count();
    assert_eq!(kept(), 1);
    drop(incoming);
    let began = Instant::now();
    while kept() > 0 {
        assert!(began.elapsed() < INTERRUPTED_SNAPSHOT_KEPT_MAX / 2, "it is still there");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Sleeping has a resolution of one millisecond.
#[tokio::test(start_paused = true)]
async fn a_throttle_is_as_fast_as_it_says() {
    let mut throttle = Throttle::new(1500);
    let began = Instant::now();
    for _ in 0..1500 {
        throttle.admit(1).await;
    }
    let took = began.elapsed().as_secs_f64();
    assert!((0.9..1.01).contains(&took), "{took} s for one second's worth");

    // At most `THROTTLE_CATCH_UP_MAX` of the unused time is made up for.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let began = Instant::now();
    for _ in 0..1500 {
        throttle.admit(1).await;
    }
    let took = began.elapsed().as_secs_f64();
    assert!((0.85..1.01).contains(&took), "{took} s for one second's worth");
}

#[tokio::test(start_paused = true)]
async fn a_throttle_spreads_the_bytes_over_time() {
    let (incoming, mut arrived) = receiver(None);
    let mut snapshot = Made::new(1, 1000);
    let bytes = snapshot.bytes.len() as u64;
    let began = Instant::now();
    let client = PeerClient::new(Direct(incoming));
    let sending =
        task::spawn(async move { send(client, &mut snapshot, Bytes::new(), bytes / 10).await });
    arrived.recv().await.expect("it arrives").done.send(()).expect("somebody waits");
    sending.await.expect("no panic").expect("it is in force");
    let took = began.elapsed().as_secs_f64();
    assert!((9.0..12.0).contains(&took), "{took} s for ten seconds' worth");
}

#[test]
fn a_failed_send_names_its_cause_in_words() {
    let text = |status| SendError::Refused(status).to_string();
    let reset = Status::from_error(Box::new(std::io::Error::other("connection reset")));
    assert_eq!(text(reset), "sending the snapshot failed: connection reset");
    assert_eq!(text(Status::aborted("no space")), "sending the snapshot failed: no space");
}
