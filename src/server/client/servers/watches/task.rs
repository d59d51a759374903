//! The task that owns the watch stream of a client.
//!
//! It opens a stream when a watch needs one, and closes it after the last watch. It replaces the stream when that
//! breaks, when another endpoint works and this one does not, and when the server refuses a new watch because the
//! token of the stream has expired.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvorum_member::error::Error;
use kvorum_member::os::{paused_clock, task};
use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{RangeRequest, StatusRequest, WatchRequest, WatchResponse};
use kvorum_member::pb::rpc;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};
use tonic::{Code, Status, Streaming};

use super::monitor::{Monitor, has_ordered_progress};
use super::queue::WatchEnd;
use super::table::{Command, Next, OnLeaderLoss, Table, Watch};
use crate::client::remote::Effect;
use crate::client::remote::{
    Call, Endpoint, Failed, Purpose, RETRY_BACKOFF, Token, Unusable, error_of, is_lost,
};
use crate::client::servers::calls::{Calls, next};
use crate::client::{ZERO, revision};

/// Time between two looks at the state of the endpoint.
const TICK: Duration = Duration::from_millis(500);
/// A watch that requires a leader ends when no endpoint has worked for this many ticks. Unlike a deadline, ticks
/// do not pass while the program blocks its runtime.
const FAILED_TICKS_MAX: u32 = 6;
/// The revisions of quiet watches are refreshed once in this number of ticks.
const REFRESH_TICKS: u32 = 2;
/// The time that a working stream gets to report its progress before it is replaced.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two requests for that progress. etcd ignores one while a watch catches up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn start(calls: Calls, commands: UnboundedReceiver<Command>) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let table = Table::default();
    task::spawn(Task { calls, commands, table, ticks, failed_ticks: 0, lost_leader: None }.run());
}

struct Task {
    calls: Calls,
    commands: UnboundedReceiver<Command>,
    table: Table,
    ticks: Interval,
    /// For how many ticks in a row the endpoint of the watches has been unusable.
    failed_ticks: u32,
    /// Set from the end of a stream whose member has no leader until the next stream. Calls may work meanwhile,
    /// because their connection can reach another member.
    lost_leader: Option<Unusable>,
}

struct Stream {
    /// The index of its endpoint.
    index: usize,
    /// The server checks this token for each new watch.
    token: Token,
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Task {
    async fn run(mut self) {
        loop {
            let first = loop {
                if let Some(first) = self.table.next_request() {
                    break first;
                }
                self.failed_ticks = 0;
                self.lost_leader = None;
                let Some(command) = self.commands.recv().await else { return };
                self.table.execute(command);
            };
            match self.while_needed(open(self.calls.clone(), first)).await {
                Some(Ok(stream)) => self.follow(stream).await,
                Some(Err(failed)) => self.take_open_failure(failed),
                None => {}
            }
            self.table.forget_stream();
            if !self.table.is_empty() {
                self.while_needed(sleep(RETRY_BACKOFF)).await;
            }
        }
    }

    /// Waits for `work`, and executes commands meanwhile. Returns `None` if no watch is left before it ends.
    async fn while_needed<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        while !self.table.is_empty() {
            tokio::select! {
                done = &mut work => return Some(done),
                Some(command) = self.commands.recv() => self.execute(command),
                _ = self.ticks.tick() => {
                    let problem = self.calls.endpoints.current().problem();
                    self.tick(problem.or_else(|| self.lost_leader.clone()));
                }
            }
        }
        None
    }

    /// Returns when the stream is no longer of use.
    async fn follow(&mut self, mut stream: Stream) {
        self.lost_leader = None;
        let monitor = Monitor::new(&self.calls.endpoints, stream.index);
        let mut replaced = pin!(monitor.run(self.calls.settings.stream_need));
        let mut ticks: u32 = 0;
        let mut is_revision_checked = false;
        // The login for the next stream, after a watch was refused. This stream is read meanwhile.
        let mut login = FuturesUnordered::new();
        while !self.table.is_empty() {
            let received = tokio::select! {
                received = next(&mut stream.responses) => received,
                Ok(permit) = stream.requests.reserve(), if self.table.has_request() => {
                    permit.send(WatchRequest { request_union: self.table.next_request() });
                    continue;
                }
                Some(command) = self.commands.recv() => {
                    self.execute(command);
                    continue;
                }
                _ = self.ticks.tick() => {
                    self.tick(monitor.problem());
                    ticks = ticks.wrapping_add(1);
                    if ticks.is_multiple_of(REFRESH_TICKS) && monitor.reports_progress() {
                        self.table.refresh_revisions();
                    }
                    continue;
                }
                () = &mut replaced => return,
                Some(refusal) = login.next() => {
                    let Some(failed) = refusal else { break };
                    // The running watches need no token, and would not get a new stream.
                    self.table.end(Watch::is_refused, &WatchEnd::Unopened(failed));
                    continue;
                }
            };
            let response = match received {
                Ok(response) => response,
                Err(status) => return self.take_stream_failure(stream.index, status),
            };
            if response.created && !response.canceled && !is_revision_checked {
                is_revision_checked = true;
                if self.check_for_restore(revision(response.header)).await.is_err() {
                    return;
                }
            }
            let effect = self.receive(stream.index, &stream.token, response);
            if effect == Next::Reopen && login.is_empty() {
                login.push(refusal_of_login(self.calls.clone(), stream.index));
            }
            // Many responses can be buffered already. The readers must get their turn before their queues fill.
            tokio::task::coop::consume_budget().await;
        }
        // After a failure, the watches continue from their last events.
        let _ = timeout(PROGRESS_TIMEOUT, self.save_progress(&mut stream)).await;
    }

    /// Takes a response of the stream with this endpoint and this token.
    fn receive(&mut self, index: usize, token: &Token, response: WatchResponse) -> Next {
        let remote = &self.calls.endpoints.get(index).remote;
        self.table.receive(response, |refusal, repeats| {
            remote.with_token(token.clone()).may_repeat(refusal, repeats)
                || error_of(refusal).is_temporary()
        })
    }

    fn execute(&mut self, command: Command) {
        let is_new_watch = matches!(command, Command::Add(..));
        self.table.execute(command);
        // A member that applies nothing would confirm the watch, and its reader would trust it. So it ends at once.
        if is_new_watch && self.failed_ticks >= FAILED_TICKS_MAX {
            self.end_those_that_require_a_leader();
        }
    }

    /// `problem` is that of the watches' server.
    fn tick(&mut self, problem: Option<Unusable>) {
        let Some(problem) = problem else {
            self.failed_ticks = 0;
            return;
        };
        self.failed_ticks = self.failed_ticks.saturating_add(1);
        // Once for each outage. `execute` ends the watches that are added later.
        if self.failed_ticks == FAILED_TICKS_MAX {
            let problem = problem.for_library();
            tracing::warn!(problem, "watches may be behind, because no endpoint works");
            self.end_those_that_require_a_leader();
        }
    }

    fn end_those_that_require_a_leader(&mut self) {
        let end = WatchEnd::Error(Error::NoLeader);
        self.table.end(|watch| watch.on_loss == OnLeaderLoss::EndAfterSearch, &end);
    }

    /// Ends the watches that another attempt cannot help.
    fn take_open_failure(&mut self, failed: Failed) {
        let (Failed::Login(_, status) | Failed::Refused(_, status)) = &failed else { return };
        let error = error_of(status);
        tracing::debug!(%error, "cannot open the watch stream");
        let end = WatchEnd::Unopened(failed);
        match error {
            Error::RequestTooLarge => self.table.end_largest_creation(end),
            // A proxy can answer like this while its server restarts. Only a new watch reports it.
            Error::Other(_) => self.table.end(|watch| !watch.is_confirmed, &end),
            error if error.is_temporary() => {}
            _ => self.table.end(|_| true, &end),
        }
    }

    /// Ends the watches that a new stream cannot help.
    fn take_stream_failure(&mut self, index: usize, status: Status) {
        let error = error_of(&status);
        tracing::debug!(%error, "the watch stream was closed");
        // These are the codes of a connection or a stream that has broken.
        let is_interrupted =
            is_lost(&status) || matches!(status.code(), Code::Internal | Code::Cancelled);
        if error == Error::NoLeader {
            let endpoint = self.calls.endpoints.get(index);
            endpoint.redial(Purpose::Watches);
            self.lost_leader = Some(Unusable::of(&endpoint.url, &status));
        }
        let end = WatchEnd::Broken(status);
        match error {
            Error::RequestTooLarge => self.table.end_largest_creation(end),
            Error::NoLeader => {
                self.table.end(|watch| watch.on_loss == OnLeaderLoss::EndWithStream, &end);
            }
            _ if is_interrupted || self.calls.settings.resumes_after_any_error => {}
            _ => self.table.end(|_| true, &end),
        }
    }

    /// Takes the revision in the first confirmation of a stream. If a watch has seen a later one, the member is
    /// behind, or a backup was restored. After a restore, such watches end as after a compaction, because the
    /// program must read its keys again.
    async fn check_for_restore(&mut self, revision_of_member: i64) -> Result<(), Error> {
        if !self.table.has_seen_more_than(revision_of_member) {
            return Ok(());
        }
        // The client may read this key, because the server has confirmed its watch.
        let key = self.table.oldest_created_key().unwrap_or_default().max(ZERO);
        let read = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let calls = self.calls.clone();
        let read = calls.call(rpc::RANGE, Effect::Read, read);
        if let Some(response) = self.while_needed(read).await {
            let of_cluster = revision(response?.header);
            self.table.end(|watch| watch.newest > of_cluster, &WatchEnd::Error(Error::Compacted));
        }
        Ok(())
    }

    /// Moves the running watches to the current revision, before a working stream is replaced. A watch whose keys
    /// have not changed since the last compaction would otherwise end with `Compacted`.
    async fn save_progress(&mut self, stream: &mut Stream) -> Result<(), Status> {
        if !self.table.has_running() {
            return Ok(());
        }
        let _slow = paused_clock::slow_down();
        let remote = &self.calls.endpoints.get(stream.index).remote;
        let status = remote.call(rpc::STATUS, StatusRequest {}).await?;
        if !has_ordered_progress(&status.version) {
            return Ok(());
        }
        // A server does not answer while a watch starts in the future, as that of a new view does.
        let current = revision(status.header);
        self.table.stop_those_after(current);
        let mut questions = interval(PROGRESS_INTERVAL);
        let mut unsent = VecDeque::new();
        while self.table.has_running_before(current) {
            tokio::select! {
                _ = questions.tick(), if unsent.is_empty() => {
                    unsent.extend(self.table.take_last_requests());
                }
                Ok(permit) = stream.requests.reserve(), if !unsent.is_empty() => {
                    permit.send(WatchRequest { request_union: unsent.pop_front() });
                }
                response = next(&mut stream.responses) => {
                    self.receive(stream.index, &stream.token, response?);
                }
            }
        }
        Ok(())
    }
}

/// Gets a token at the endpoint with this index. Returns the failure if another attempt would fail too.
async fn refusal_of_login(calls: Calls, index: usize) -> Option<Failed> {
    let _slow = paused_clock::slow_down();
    let Endpoint { url, remote, .. } = calls.endpoints.get(index);
    let status = remote.log_in().await.err()?;
    match error_of(&status) {
        // A proxy can answer like this while its server restarts.
        Error::Other(_) => None,
        error if error.is_temporary() => None,
        _ => Some(Failed::Login(url.clone(), status)),
    }
}

async fn open(calls: Calls, first: RequestUnion) -> Result<Stream, Failed> {
    let _slow = paused_clock::slow_down();
    let policy = calls.stream_policy(Purpose::Watches);
    // Even the only endpoint must pass a check then. It would confirm the watches, and leave them behind.
    if calls.endpoints.current().is_stalled() {
        calls.endpoints.reach(policy.need, policy.limit).await?;
    }
    let needs_leader = calls.streams_need_leader();
    let bytes_max = calls.settings.response_bytes_max;
    let open: Call<'_, _> = &|session| {
        let session = session.needing_leader(needs_leader).within(bytes_max);
        let first = vec![WatchRequest { request_union: Some(first.clone()) }];
        Box::pin(async move { Ok((session.token(), session.open(rpc::WATCH, first).await?)) })
    };
    let (index, (token, (requests, responses))) = calls.endpoints.send(policy, open).await?;
    Ok(Stream { index, token, requests, responses })
}
