//! `lock` and `elect`.
//!
//! Both hold a key that belongs to a lease. The lease is renewed until the command ends,
//! and is then revoked, which deletes the key. The queue is that of the library. The server's Lock service would
//! not do: its call cannot continue on another member, because the first one deletes the key when the connection breaks.

use std::cell::Cell;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use kvorum::Error;
use kvorum::client::remote::{RANGE, RETRY_BACKOFF, error_of};
use kvorum::client::{Guard, Session, prefix_range};
use kvorum::pb::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum::pb::v3electionpb::{LeaderRequest, LeaderResponse};
use prost::Message as _;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::client::failure;
use super::kv::bytes;
use super::lease::{grant_lease, revoke_lease};
use super::{Call, Client, Command, Failure, bad_arguments};
use crate::program::cli::arguments::{string, switch};
use crate::program::signals::Signals;

/// The time for revoking a lease that is lost. It expires soon anyway, and a script must learn of the loss.
const REVOKE_TIME_IF_LOST: Duration = Duration::from_millis(300);
/// The TTL of a candidate's lease, as in etcdctl.
const DEFAULT_TTL_SECS: i64 = 60;

pub(super) const COMMANDS: &[Command] = &[
    Command {
        words: "elect",
        arguments: "<election-name> [proposal]",
        help: "Waits to become the leader of an election, or prints its leaders",
        flags: &[switch("listen", "Print each new leader and do not take part; -l for short")],
        run: elect,
    },
    Command {
        words: "lock",
        arguments: "<lockname> [exec-command arg1 arg2 ...]",
        help: "Waits for a lock, and holds it while a program runs or until interrupted",
        flags: &[string("ttl", "10", "Seconds until the lock is released if this process dies")],
        run: lock,
    },
];

/// A command that takes part in a lock or an election, with a lease of its own.
struct Contender {
    client: Client,
    lease: i64,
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
        let lease = grant_lease(&client, ttl_secs)?.id;
        let limit = client.settings.command_timeout;
        // The lock may be free after any time.
        client.settings.command_timeout = Duration::MAX;
        Ok(Contender { client, lease, limit, expired, is_lost: Cell::new(false) })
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
        self.client.send(RANGE, RangeRequest { key: key.clone(), ..RangeRequest::default() }).await
    }

    /// Reads the key, because the guard learns of a deletion only a moment later. Waits for a server while the lease
    /// lasts, so that the lock can also be released. After a signal, it waits only for the command's timeout.
    async fn is_held(&self, guard: &Guard, signals: &mut Signals) -> Result<bool, Failure> {
        let given_up = async {
            tokio::select! {
                () = self.lost(guard) => {}
                _ = signals.next() => {}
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

fn lock(call: &Call) -> Result<(), Failure> {
    let [name, command @ ..] = call.arguments.positional.as_slice() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(bad_arguments(message));
    };
    let contender =
        Contender::begin(call, call.arguments.int("ttl")?, "mutex: session is expired")?;
    contender.client.block_on(async {
        let mut signals = signals()?;
        let held = async {
            let (guard, own) = contender.acquire(name.as_bytes(), b"", &mut signals).await?;
            if let [program, arguments @ ..] = command {
                let running = execute(program, arguments, guard.key(), &own);
                return hold_during(&contender, &guard, program, running, &mut signals).await;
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

/// Holds the lock until the program ends, which also gets the signals of the terminal.
async fn hold_during(
    contender: &Contender,
    guard: &Guard,
    program: &OsString,
    running: impl Future<Output = Result<(), Failure>>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let mut running = pin!(running);
    tokio::select! {
        ended = &mut running => {
            // Also after a failure, this waits for the server that must release the lock.
            let is_held = contender.is_held(guard, signals).await;
            ended?;
            if is_held? {
                return Ok(());
            }
        }
        () = contender.lost(guard) => {
            let _ = writeln!(io::stderr(), "Warning: the lock was lost; {program:?} still runs");
            running.await?;
        }
    }
    Err(Failure::new(format!(
        "the lock was lost while {program:?} ran, so another holder may have run at the same time; \
         check its work, and consider a longer --ttl"
    )))
}

/// Runs a program. Its exit code is that of this one.
async fn execute(
    program: &OsString,
    arguments: &[OsString],
    key: &[u8],
    locked: &RangeResponse,
) -> Result<(), Failure> {
    let revision = locked.header.unwrap_or_default().revision;
    let mut command = std::process::Command::new(program);
    command
        .args(arguments)
        .env("ETCD_LOCK_KEY", std::ffi::OsStr::from_bytes(key))
        .env("ETCD_LOCK_REV", revision.to_string())
        .stdin(Stdio::null());
    let ended = spawn_blocking(move || command.status()).await;
    let ended = ended.map_err(|error| Failure::new(format!("exec: {program:?}: {error}")))?;
    match ended {
        Ok(status) => outcome(status),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(Failure::new(format!("exec: {program:?}: executable file not found in $PATH")))
        }
        Err(error) => Err(Failure::new(format!("exec: {program:?}: {error}"))),
    }
}

fn outcome(status: ExitStatus) -> Result<(), Failure> {
    let (message, exit_code) = match (status.code(), status.signal()) {
        (Some(0), _) => return Ok(()),
        (Some(code), _) => (format!("exit status {code}"), u8::try_from(code).unwrap_or(u8::MAX)),
        (None, signal) => (format!("signal: {}", signal.unwrap_or_default()), u8::MAX),
    };
    Err(Failure::with_code(message, exit_code))
}

fn elect(call: &Call) -> Result<(), Failure> {
    match (call.arguments.positional.as_slice(), call.arguments.is_set("listen")) {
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
    client.send::<_, RangeResponse>(RANGE, read).await.map(drop)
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
            let method = "/v3electionpb.Election/Observe";
            let mut last = None;
            loop {
                let mut leaders = client.download(method, request.clone()).await?;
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
