//! The task that renews all leases of a client over one stream.
//!
//! A server answers the renewals of a stream in order, so one that hangs holds up all others. That happens if the
//! member is paused, or has passed the renewal to a leader that is. So while the answer is late, the task
//! regularly opens another stream with the oldest renewal. It keeps the stream that answers first. On a slow link,
//! that is the old one.
//!
//! A renewal only gets the answer to a request that was sent after it was asked for. Sessions rely on that.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvorum_member::invariant::Must as _;
use kvorum_member::os::{paused_clock, task};
use kvorum_member::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use kvorum_member::pb::rpc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Sleep, sleep};
use tonic::{Status, Streaming};

use super::calls::{Calls, next};
use crate::client::remote::{Call, Failed, Policy, Purpose, Unusable};

/// Time without an answer, after which the task tries a second stream.
const FIRST_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Time between further attempts.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);
/// The time for one attempt. With the interval, it limits their number.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

type Answer = Result<LeaseKeepAliveResponse, Failed>;

/// The handle of the task. Its queues have one entry for each caller, and drop those of callers that have left.
#[derive(Debug)]
pub(super) struct Renewals(mpsc::UnboundedSender<(i64, oneshot::Sender<Answer>)>);

impl Renewals {
    pub(super) fn start(calls: Calls) -> Renewals {
        let (sender, asked) = mpsc::unbounded_channel();
        let task = Task {
            calls,
            next_number: 0,
            sent: VecDeque::new(),
            unsent: VecDeque::new(),
            stream: None,
            attempts: FuturesUnordered::new(),
            attempted: None,
            timer: Box::pin(sleep(Duration::ZERO)),
        };
        task::spawn(task.run(asked));
        Renewals(sender)
    }

    /// Waits for the answer without a time limit.
    pub(super) async fn renew(&self, lease: i64) -> Answer {
        let (answer, answered) = oneshot::channel();
        // If the task has ended, `answer` is dropped here.
        let _ = self.0.send((lease, answer));
        answered.await.unwrap_or_else(|_| Err(Failed::Unsent(Some(Unusable::runtime_ended()))))
    }
}

/// A renewal without an answer.
struct Renewal {
    number: u64,
    lease: i64,
    answer: oneshot::Sender<Answer>,
}

struct Stream {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

/// A new stream, and the answer to the renewal with which it was opened.
type Opened = Result<(Stream, LeaseKeepAliveResponse), Failed>;

struct Task {
    calls: Calls,
    next_number: u64,
    /// The renewals on `stream`, in the order of their answers.
    sent: VecDeque<Renewal>,
    unsent: VecDeque<Renewal>,
    stream: Option<Stream>,
    attempts: FuturesUnordered<BoxFuture<'static, Opened>>,
    /// The number of the renewal that all `attempts` send.
    attempted: Option<u64>,
    /// Ends when the next attempt is due.
    timer: Pin<Box<Sleep>>,
}

/// What has happened on the stream.
enum StreamEvent {
    Writable(mpsc::OwnedPermit<LeaseKeepAliveRequest>),
    Answered(LeaseKeepAliveResponse),
    Ended,
}

impl Task {
    async fn run(mut self, mut asked: mpsc::UnboundedReceiver<(i64, oneshot::Sender<Answer>)>) {
        loop {
            if self.is_waiting() && self.stream.is_none() && self.attempts.is_empty() {
                self.attempt();
            }
            let is_waiting = self.is_waiting();
            tokio::select! {
                // After a pause of this process, an answer that has arrived makes another attempt unnecessary.
                biased;
                event = stream_event(&mut self.stream, !self.unsent.is_empty()) => match event {
                    StreamEvent::Writable(permit) => self.send(permit),
                    StreamEvent::Answered(response) => self.answer_oldest(response),
                    StreamEvent::Ended => self.requeue_and_use(None),
                },
                Some(opened) = self.attempts.next() => self.finish_attempt(opened),
                renewal = asked.recv() => match renewal {
                    Some((lease, answer)) => self.add(lease, answer),
                    None => return,
                },
                () = &mut self.timer, if is_waiting => self.attempt(),
            }
        }
    }

    fn is_waiting(&self) -> bool {
        !self.sent.is_empty() || !self.unsent.is_empty()
    }

    fn add(&mut self, lease: i64, answer: oneshot::Sender<Answer>) {
        if !self.is_waiting() {
            self.set_timer(FIRST_ATTEMPT_DELAY);
        }
        self.unsent.push_back(Renewal { number: self.next_number, lease, answer });
        self.next_number += 1;
    }

    fn send(&mut self, permit: mpsc::OwnedPermit<LeaseKeepAliveRequest>) {
        let renewal = self.unsent.pop_front().must("a permit is reserved for an unsent renewal");
        if !renewal.answer.is_closed() {
            permit.send(LeaseKeepAliveRequest { id: renewal.lease });
            self.sent.push_back(renewal);
        }
    }

    fn answer_oldest(&mut self, response: LeaseKeepAliveResponse) {
        // A proxy may answer the renewals of different leases in another order.
        let position = self.sent.iter().position(|renewal| renewal.lease == response.id);
        let Some(renewal) = position.and_then(|position| self.sent.remove(position)) else {
            return;
        };
        // An error means that the caller has left.
        let _ = renewal.answer.send(Ok(response));
        self.end_attempts();
    }

    /// Opens another stream for the oldest renewal that somebody waits for.
    fn attempt(&mut self) {
        self.unsent.retain(|renewal| !renewal.answer.is_closed());
        let mut all = self.sent.iter().chain(&self.unsent);
        let Some(&Renewal { number, lease, .. }) = all.find(|one| !one.answer.is_closed()) else {
            // The stream has left its callers without an answer, so the next caller should not use it.
            self.sent.clear();
            self.stream = None;
            return self.end_attempts();
        };
        let mut policy =
            Policy { limit: ATTEMPT_TIMEOUT, ..self.calls.stream_policy(Purpose::Renewals) };
        if self.attempted == Some(number) {
            // The first attempt has told why this renewal waits.
            policy.tell = None;
            // Behind a load balancer, another connection can reach a member that answers.
            self.calls.endpoints.current().redial(Purpose::Renewals);
        } else {
            self.attempts.clear();
            self.attempted = Some(number);
        }
        self.attempts.push(Box::pin(open(self.calls.clone(), policy, lease)));
        self.set_timer(ATTEMPT_INTERVAL);
    }

    fn finish_attempt(&mut self, opened: Opened) {
        let answer = match opened {
            Ok((stream, response)) => {
                self.requeue_and_use(Some(stream));
                Ok(response)
            }
            // The callers limit the time.
            Err(Failed::Unsent(_) | Failed::Unanswered | Failed::Lost(_)) => return,
            Err(failed @ Failed::Login(..)) => {
                // Each other renewal would only repeat the login.
                self.requeue_and_use(None);
                for renewal in self.unsent.drain(..) {
                    let _ = renewal.answer.send(Err(failed.clone()));
                }
                return self.end_attempts();
            }
            Err(failed @ Failed::Refused(..)) => {
                self.requeue_and_use(None);
                Err(failed)
            }
        };
        let position = self.unsent.iter().position(|one| Some(one.number) == self.attempted);
        if let Some(renewal) = position.and_then(|position| self.unsent.remove(position)) {
            let _ = renewal.answer.send(answer);
        }
        self.end_attempts();
    }

    /// Replaces the stream, and moves the renewals that were sent on the old one back to `unsent`.
    fn requeue_and_use(&mut self, stream: Option<Stream>) {
        self.stream = stream;
        while let Some(renewal) = self.sent.pop_back() {
            self.unsent.push_front(renewal);
        }
    }

    fn end_attempts(&mut self) {
        self.attempts.clear();
        self.attempted = None;
        self.set_timer(FIRST_ATTEMPT_DELAY);
    }

    fn set_timer(&mut self, delay: Duration) {
        self.timer.as_mut().reset(Instant::now() + delay);
    }
}

/// Never returns if there is no stream. Cancel-safe.
async fn stream_event(stream: &mut Option<Stream>, has_unsent: bool) -> StreamEvent {
    let Some(Stream { requests, responses }) = stream else { return std::future::pending().await };
    tokio::select! {
        biased;
        // The next stream begins with the oldest renewal, and so gets an error again if that has caused it.
        response = next(responses) => response.map_or(StreamEvent::Ended, StreamEvent::Answered),
        Ok(permit) = requests.clone().reserve_owned(), if has_unsent => StreamEvent::Writable(permit),
    }
}

async fn open(calls: Calls, policy: Policy, lease: i64) -> Opened {
    let _slow = paused_clock::slow_down();
    let needs_leader = calls.streams_need_leader();
    let open: Call<'_, _> = &|session| {
        Box::pin(async move {
            let first = vec![LeaseKeepAliveRequest { id: lease }];
            let session = session.needing_leader(needs_leader);
            let (requests, mut responses) = session.open(rpc::LEASE_KEEP_ALIVE, first).await?;
            let response = next(&mut responses).await?;
            Ok::<_, Status>((Stream { requests, responses }, response))
        })
    };
    Ok(calls.endpoints.send(policy, open).await?.1)
}
