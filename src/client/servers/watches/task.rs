//! The task that owns the watch stream of a client.
//!
//! It opens a stream when a watch needs one, and closes it after the last watch. It replaces the stream when that
//! breaks, when another endpoint works and this one does not, and when the server refuses a new watch because the
//! token of the stream has expired.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};
use tonic::{Code, Status, Streaming};

use super::queue::WatchEnd;
use super::table::{Command, Next, OnLeaderLoss, Table, is_progress_of_all};
use crate::client::remote::{
    Call, Endpoint, Failed, RANGE, RETRY_PAUSE, STATUS, Token, WATCH, error_of,
};
use crate::client::servers::calls::{Calls, Effect, next};
use crate::client::{ZERO, revision};
use crate::error::Error;
use crate::os::{paused_clock, task};
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{
    RangeRequest, RangeResponse, StatusRequest, StatusResponse, WatchProgressRequest, WatchRequest,
    WatchResponse,
};

/// Time between two looks at the state of the endpoint.
const TICK: Duration = Duration::from_millis(500);
/// A watch that requires a leader ends when no endpoint has worked for so many ticks. Unlike a deadline, ticks
/// do not pass while the program blocks its runtime.
const FAILED_TICKS_MAX: u32 = 6;
/// The time that a working stream gets to report its progress before it is replaced.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn start(calls: Calls, commands: UnboundedReceiver<Command>) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    task::spawn(Task { calls, commands, table: Table::default(), ticks, failed_ticks: 0 }.run());
}

struct Task {
    calls: Calls,
    commands: UnboundedReceiver<Command>,
    table: Table,
    ticks: Interval,
    /// For how many ticks in a row the endpoint of the watches has been unusable.
    failed_ticks: u32,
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
                self.while_needed(sleep(RETRY_PAUSE)).await;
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
                _ = self.ticks.tick() => self.tick(None),
            }
        }
        None
    }

    /// Returns when the stream is no longer of use.
    async fn follow(&mut self, mut stream: Stream) {
        let endpoints = Arc::clone(&self.calls.endpoints);
        let mut replaced = endpoints.replaced(stream.index, self.calls.settings.stream_need);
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
                    self.tick(Some(stream.index));
                    continue;
                }
                () = &mut replaced => return,
            };
            let response = match received {
                Ok(response) => response,
                Err(status) => return self.take_stream_failure(status),
            };
            if let Some(key) = self.table.key_if_revision_fell(&response)
                && !self.end_restored(key).await
            {
                return;
            }
            if self.receive(&stream, response) == Next::Reopen {
                // After a failure, the watches continue from their last events.
                let _ = timeout(PROGRESS_TIMEOUT, self.save_progress(&mut stream)).await;
                return;
            }
            // Many responses can be buffered already. The readers must get their turn before their queues fill.
            tokio::task::coop::consume_budget().await;
        }
    }

    fn receive(&mut self, stream: &Stream, response: WatchResponse) -> Next {
        let remote = &self.calls.endpoints.get(stream.index).remote;
        self.table.receive(response, |refusal, repeats| {
            remote.with_token(stream.token.clone()).may_repeat(refusal, repeats)
                || error_of(refusal).is_temporary()
        })
    }

    fn execute(&mut self, command: Command) {
        let is_new_watch = matches!(command, Command::Add(..));
        self.table.execute(command);
        // A member that applies nothing would still confirm it.
        if is_new_watch && self.failed_ticks >= FAILED_TICKS_MAX {
            self.end_those_that_require_a_leader();
        }
    }

    /// `index` is that of the stream's endpoint, if there is a stream.
    fn tick(&mut self, index: Option<usize>) {
        let endpoints = &self.calls.endpoints;
        let endpoint = index.map_or_else(|| endpoints.current(), |index| endpoints.get(index));
        let Some(problem) = endpoint.problem() else {
            self.failed_ticks = 0;
            return;
        };
        self.failed_ticks = self.failed_ticks.saturating_add(1);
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
    fn take_stream_failure(&mut self, status: Status) {
        let error = error_of(&status);
        tracing::debug!(%error, "the watch stream has ended");
        let is_response_too_large = status.code() == Code::OutOfRange;
        let end = WatchEnd::Broken(status);
        match error {
            Error::RequestTooLarge => self.table.end_largest_creation(end),
            Error::NoLeader => {
                self.table.end(|watch| watch.on_loss == OnLeaderLoss::EndWithStream, &end);
            }
            _ if is_response_too_large => self.table.end(|_| true, &end),
            _ => {}
        }
    }

    /// A member has a lower revision than a watch has seen, because it is behind, or because a backup was restored.
    /// After a restore, the program must read its keys again, as after a compaction. Returns `false` if the
    /// cluster does not tell which it is.
    async fn end_restored(&mut self, key: Bytes) -> bool {
        let calls = self.calls.clone();
        let read = RangeRequest { key: key.max(ZERO), count_only: true, ..RangeRequest::default() };
        let read = calls.call::<RangeResponse>(RANGE, Effect::Read, read);
        let Some(Ok(now)) = self.while_needed(read).await else { return false };
        let now = revision(now.header);
        self.table.end(|watch| watch.newest > now, &WatchEnd::Error(Error::Compacted));
        true
    }

    /// Moves the running watches to the current revision, before a working stream is replaced. A watch whose keys
    /// have not changed since the last compaction would otherwise end with `Compacted`.
    async fn save_progress(&mut self, stream: &mut Stream) -> Result<(), Status> {
        let _slow = paused_clock::slow_down();
        let endpoint = self.calls.endpoints.get(stream.index);
        if !self.table.has_running() || !has_ordered_progress(endpoint).await? {
            return Ok(());
        }
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        // If the stream has ended, its responses tell that.
        let _ = stream.requests.send(WatchRequest { request_union: Some(request) }).await;
        loop {
            let response = next(&mut stream.responses).await?;
            if is_progress_of_all(&response) {
                self.table.advance_running(revision(response.header));
                return Ok(());
            }
            self.receive(stream, response);
        }
    }
}

async fn open(calls: Calls, first: RequestUnion) -> Result<Stream, Failed> {
    let _slow = paused_clock::slow_down();
    let policy = calls.stream_policy();
    // Even the only endpoint must pass a check then. It would confirm the watches, and leave them behind.
    if calls.endpoints.current().is_stalled() {
        calls.endpoints.reach(policy.need, policy.limit).await?;
    }
    let needs_leader = calls.streams_need_leader();
    let bytes_max = calls.settings.response_bytes_max;
    let open: Call<'_, _> = &|session| {
        let session = session.needing_leader(needs_leader).within(bytes_max);
        let first = vec![WatchRequest { request_union: Some(first.clone()) }];
        Box::pin(async move { Ok((session.token(), session.open(WATCH, first).await?)) })
    };
    let (index, (token, (requests, responses))) = calls.endpoints.send(policy, open).await?;
    Ok(Stream { index, token, requests, responses })
}

/// Whether the server's answer to a request for progress comes after all earlier events.
async fn has_ordered_progress(endpoint: &Endpoint) -> Result<bool, Status> {
    let status: StatusResponse = endpoint.remote.call(STATUS, StatusRequest {}).await?;
    Ok(is_ordered_in(&status.version))
}

/// Kubernetes trusts that answer from the same versions of etcd on.
fn is_ordered_in(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    match numbers[..] {
        [3, 4, patch] => patch >= 31,
        [3, 5, patch] => patch >= 13,
        [major, minor, _] => (major, minor) >= (3, 6),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_trusted_only_if_it_cannot_overtake_events() {
        for version in ["3.4.31", "3.5.13", "3.6.0-rc.1", "3.7.5", "4.0.0"] {
            assert!(is_ordered_in(version), "{version}");
        }
        for version in ["3.3.27", "3.4.23", "3.5.12", "3.7", ""] {
            assert!(!is_ordered_in(version), "{version}");
        }
    }
}
