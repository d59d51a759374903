//! `lock` and `elect`.
//!
//! Both hold a key that belongs to a lease. The lease is renewed until the command ends,
//! and is then revoked, which deletes the key. The queue is that of the library. The server's Lock service would
//! not do: its call cannot continue on another member, because the first one deletes the key when the connection breaks.

pub(crate) mod job;

use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use bytes::Bytes;
use kvorum::Error;
use kvorum::client::{Guard, Session, prefix_range};
use kvorum::pb::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum::pb::v3electionpb::{LeaderRequest, LeaderResponse};
use kvorum_member::pb::rpc;
use kvorum_server::client::remote::{RETRY_BACKOFF, error_of};
use prost::Message as _;
use tokio::time::timeout;

use super::client::failure;
use super::kv::bytes;
use super::lease::{grant_lease, revoke_lease};
use super::{Call, Client, Failure, bad_arguments};
use crate::program::signals::{INTERRUPT, Signals};

/// The time for revoking a lease that is lost. It expires soon anyway, and a script must learn of the loss.
const REVOKE_TIME_IF_LOST: Duration = Duration::from_millis(300);
/// A command has this part of the TTL between SIGTERM and SIGKILL. A session is lost a tenth of its TTL before its lease
/// can expire, so the command ends in time.
const GRACE_PART: u32 = 20;
/// The TTL of a candidate's lease, as in etcdctl.
const DEFAULT_TTL_SECS: i64 = 60;

/// A command that takes part in a lock or an election, with a lease of its own.
struct Contender {
    client: Client,
    lease: i64,
    ttl: Duration,
    /// Time limit for requests that do not wait for others.
    limit: Duration,
    /// etcdctl's text if the lease or the key is lost during the wait.
    expired: &'static str,
    is_lost: Cell<bool>,
}

impl Contender {
    fn begin(call: &Call, ttl_secs: i64, expired: &'static str) -> Result<Contender, Failure> {
        let mut client = call.connect()?;
        let ttl_secs = if ttl_secs > 0 { ttl_secs } else { DEFAULT_TTL_SECS };
        let granted = grant_lease(&client, ttl_secs)?;
        let (lease, ttl) = (granted.id, Duration::from_secs(granted.ttl.unsigned_abs()));
        let limit = client.settings.command_timeout;
        // The lock may be free after any time.
        client.settings.command_timeout = Duration::MAX;
        Ok(Contender { client, lease, ttl, limit, expired, is_lost: Cell::new(false) })
    }

    /// Waits until its key is the first one below `name`. Returns the guard, and a read of that key. A lock is an
    /// election with an empty value.
    async fn acquire(
        &self,
        name: &[u8],
        value: &[u8],
        signals: &mut Signals,
    ) -> Result<(Guard, RangeResponse), Failure> {
        let library = kvorum::Client::of_servers(self.client.servers().clone());
        let failure = |error| match error {
            Error::SessionLost | Error::LeaseNotFound => Failure::new(self.expired),
            error => Failure::new(error),
        };
        let acquired = async {
            let session = timeout(self.limit, Session::for_one_lock(library.lease(self.lease)));
            let session = session.await.map_err(|_| deadline_exceeded())?.map_err(failure)?;
            let guard = library.election(name).campaign(&session, value).await.map_err(failure)?;
            let own = tokio::select! {
                own = self.read(guard.key()) => own?,
                () = self.lost(&guard) => return Err(Failure::new(self.expired)),
            };
            if own.kvs.is_empty() { Err(Failure::new(self.expired)) } else { Ok((guard, own)) }
        };
        tokio::select! {
            acquired = acquired => acquired,
            _ = signals.next() => Err(Failure::new("context canceled")),
        }
    }

    async fn read(&self, key: &Bytes) -> Result<RangeResponse, Failure> {
        self.client
            .send(rpc::RANGE, RangeRequest { key: key.clone(), ..RangeRequest::default() })
            .await
    }

    /// Reads the key, because the guard learns of a deletion only a moment later. Waits for a server while the lease
    /// lasts, so that the lock can also be released. After a signal, it waits only for the command's timeout.
    async fn is_held(
        &self,
        guard: &Guard,
        signal: impl Future<Output = ()>,
    ) -> Result<bool, Failure> {
        let given_up = async {
            tokio::select! {
                () = self.lost(guard) => {}
                () = signal => {}
            }
            tokio::time::sleep(self.limit).await;
        };
        tokio::select! {
            found = self.read(guard.key()) => Ok(!found?.kvs.is_empty()),
            () = given_up => {
                Err(Failure::new("context deadline exceeded: the lock may have been lost"))
            }
        }
    }

    async fn lost(&self, guard: &Guard) {
        guard.lost().await;
        self.is_lost.set(true);
    }

    /// Gives the key up after the command has had this result.
    async fn end(&self, result: Result<(), Failure>) -> Result<(), Failure> {
        let limit = if self.is_lost.get() { REVOKE_TIME_IF_LOST } else { self.limit };
        match timeout(limit, revoke_lease(&self.client, self.lease)).await {
            Err(_) => result.and(Err(deadline_exceeded())),
            Ok(Err(failure)) if !failure.is(&Error::LeaseNotFound) => {
                // This can be the cause of the other error, such as a password that has changed.
                if result.is_err() {
                    let _ = writeln!(
                        io::stderr(),
                        "Warning: cannot revoke the lease: {}. The lock stays until its TTL has passed",
                        failure.message
                    );
                }
                result.and(Err(failure))
            }
            Ok(_) => result,
        }
    }
}

fn deadline_exceeded() -> Failure {
    Failure::new("context deadline exceeded")
}

pub(super) fn signals() -> Result<Signals, Failure> {
    Signals::listen().map_err(|error| Failure::new(format!("cannot receive signals: {error}")))
}

pub(super) fn lock(call: &Call, ttl_secs: i64) -> Result<(), Failure> {
    let [name, command @ ..] = call.arguments.positional.as_slice() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(bad_arguments(message));
    };
    let contender = Contender::begin(call, ttl_secs, "mutex: session is expired")?;
    contender.client.block_on(async {
        let mut signals = signals()?;
        let held = async {
            let (guard, own) = contender.acquire(name.as_bytes(), b"", &mut signals).await?;
            if let Some(program) = command.first() {
                let revision = own.header.unwrap_or_default().revision.to_string();
                let variables = [
                    ("ETCD_LOCK_KEY", OsStr::from_bytes(guard.key())),
                    ("ETCD_LOCK_REV", OsStr::new(&revision)),
                ];
                let (stopper, ended) =
                    job::start(command, variables).map_err(|error| not_started(program, &error))?;
                let ended = async { ended.await.map_err(|error| not_started(program, &error)) };
                return hold_during(&contender, &guard, program, stopper, ended, &mut signals)
                    .await;
            }
            call.print(&own)?;
            tokio::select! {
                _ = signals.next() => Ok(()),
                () = contender.lost(&guard) => Err(Failure::new("session expired")),
            }
        };
        contender.end(held.await).await
    })
}

/// Holds the lock until the program ends, and stops the program if the lock is lost. Its exit code is that of this one.
async fn hold_during(
    contender: &Contender,
    guard: &Guard,
    program: &OsString,
    mut stopper: job::Stopper,
    ended: impl Future<Output = Result<ExitStatus, Failure>>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let lost = || {
        Failure::new(format!(
            "the lock was lost while {program:?} ran; check its work, and consider a longer --ttl"
        ))
    };
    let mut ended = pin!(ended);
    let mut has_signal = false;
    loop {
        tokio::select! {
            status = &mut ended => {
                // Also after a failure, this waits for the server that must release the lock.
                let signal = async {
                    if !has_signal {
                        signals.next().await;
                    }
                };
                let is_held = contender.is_held(guard, signal).await;
                outcome(status?)?;
                return if is_held? { Ok(()) } else { Err(lost()) };
            }
            () = contender.lost(guard) => break,
            signal = signals.next() => {
                has_signal = true;
                // The terminal sends an interrupt to the program too.
                if signal != INTERRUPT {
                    stopper.terminate().await;
                }
            }
        }
    }
    stopper.terminate().await;
    let stopped = timeout(contender.ttl / GRACE_PART, &mut ended).await;
    drop(stopper);
    let status = match stopped {
        Ok(status) => status?,
        Err(_) => ended.await?,
    };
    match outcome(status) {
        Err(own) if status.code().is_some() => {
            Err(Failure::with_code(format!("{}: {}", own.message, lost().message), own.exit_code))
        }
        _ => Err(lost()),
    }
}

fn not_started(program: &OsString, error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::NotFound {
        return Failure::new(format!("exec: {program:?}: executable file not found in $PATH"));
    }
    Failure::new(format!("exec: {program:?}: {error}"))
}

fn outcome(status: ExitStatus) -> Result<(), Failure> {
    let (message, exit_code) = match (status.code(), status.signal()) {
        (Some(0), _) => return Ok(()),
        (Some(code), _) => (format!("exit status {code}"), u8::try_from(code).unwrap_or(u8::MAX)),
        (None, signal) => (format!("signal: {}", signal.unwrap_or_default()), u8::MAX),
    };
    Err(Failure::with_code(message, exit_code))
}

pub(super) fn elect(call: &Call, listens: bool) -> Result<(), Failure> {
    match (call.arguments.positional.as_slice(), listens) {
        ([_], false) => Err(bad_arguments("no proposal argument but -l not set")),
        ([_, _], true) => Err(bad_arguments("proposal given but -l is set")),
        ([name], true) => observe(call, bytes(name)),
        ([name, proposal], false) => campaign(call, bytes(name), bytes(proposal)),
        _ => Err(bad_arguments(
            "elect takes one election name argument and an optional proposal argument",
        )),
    }
}

fn campaign(call: &Call, name: Bytes, value: Bytes) -> Result<(), Failure> {
    let contender = Contender::begin(call, DEFAULT_TTL_SECS, "elect: session expired")?;
    contender.client.block_on(async {
        let mut signals = signals()?;
        let led = async {
            let (guard, own) = contender.acquire(&name, &value, &mut signals).await?;
            call.print(&own)?;
            tokio::select! {
                _ = signals.next() => Ok(()),
                () = contender.lost(&guard) => Err(Failure::new(contender.expired)),
            }
        };
        contender.end(led.await).await
    })
}

/// etcd ends a refused `Observe` without an error. A read of the election's keys gets that error.
async fn explain_refusal(client: &Client, name: &[u8]) -> Result<(), Failure> {
    let (key, range_end) = prefix_range([name, b"/"].concat().into());
    let read = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    client.send(rpc::RANGE, read).await.map(drop)
}

/// Prints each leader until a signal.
fn observe(call: &Call, name: Bytes) -> Result<(), Failure> {
    let mut client = call.connect()?;
    // There may be no leader for any time.
    client.settings.command_timeout = Duration::MAX;
    client.block_on(async {
        let mut signals = signals()?;
        let leaders = async {
            let request = LeaderRequest { name };
            let mut last = None;
            loop {
                let mut leaders = client.download(rpc::OBSERVE, request.clone()).await?;
                let mut replaced = pin!(client.replaced());
                let mut has_answered = false;
                let status = loop {
                    let message = tokio::select! {
                        message = leaders.message() => message,
                        () = &mut replaced => break None,
                    };
                    has_answered |= matches!(message, Ok(Some(_)));
                    match message {
                        // A new stream begins with the current leader.
                        Ok(Some(LeaderResponse { kv, .. })) if kv == last => {}
                        Ok(Some(LeaderResponse { header, kv })) => {
                            let kvs = kv.iter().map(|kv| kv.encode_to_vec().into()).collect();
                            call.print_next(&RangeResponse {
                                header,
                                kvs,
                                ..RangeResponse::default()
                            })?;
                            last = kv;
                        }
                        Ok(None) => {
                            if !has_answered {
                                explain_refusal(&client, &request.name).await?;
                            }
                            break None;
                        }
                        Err(status) => break Some(status),
                    }
                };
                if let Some(status) = status
                    && !error_of(&status).is_temporary()
                {
                    return Err(failure("the server", &status));
                }
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        };
        tokio::select! {
            ended = leaders => ended,
            _ = signals.next() => Ok(()),
        }
    })
}
