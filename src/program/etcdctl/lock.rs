//! `lock` and `elect`.
//!
//! Both hold a key that belongs to a lease. The lease is renewed until the command ends,
//! and is then revoked, which deletes the key.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use kvorum::Error;
use kvorum::client::remote::{error_of, is_lost};
use kvorum::pb::etcdserverpb::RangeResponse;
use kvorum::pb::v3electionpb::{LeaderRequest, LeaderResponse};
use prost::Message as _;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use super::acquire::{acquire, deleted, first_key, read};
use super::client::{RETRY_PAUSE, failure};
use super::kv::bytes;
use super::lease::{grant_lease, renew, revoke_lease};
use super::{Call, Client, Command, Failure, bad_arguments};
use crate::program::cli::arguments::{string, switch};
use crate::program::signals::Signals;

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

/// A lease that lives as long as a command.
struct Session {
    client: Client,
    lease: i64,
    /// Time limit for requests that do not wait for others.
    limit: Duration,
}

impl Session {
    fn begin(call: &Call, ttl_secs: i64) -> Result<Session, Failure> {
        let mut client = call.connect()?;
        let ttl_secs = if ttl_secs > 0 { ttl_secs } else { DEFAULT_TTL_SECS };
        let lease = grant_lease(&client, ttl_secs)?.id;
        let limit = client.settings.command_timeout;
        // The lock may be free after any time.
        client.settings.command_timeout = Duration::MAX;
        Ok(Session { client, lease, limit })
    }

    /// Returns when the lease has ended, which ends the lock.
    async fn lost(&self) {
        // Without a renewal the lease ends too.
        let _ = renew(&self.client, self.lease, |_| Ok(())).await;
    }

    /// Gives the key up.
    async fn end(&self) -> Result<(), Failure> {
        match timeout(self.limit, revoke_lease(&self.client, self.lease)).await {
            Err(_) => Err(Failure::new("context deadline exceeded")),
            Ok(Err(failure)) if failure.message != "etcdserver: requested lease not found" => {
                Err(failure)
            }
            Ok(_) => Ok(()),
        }
    }
}

pub(super) fn signals() -> Result<Signals, Failure> {
    Signals::listen().map_err(|error| Failure::new(format!("cannot receive signals: {error}")))
}

fn lock(call: &Call) -> Result<(), Failure> {
    let [name, command @ ..] = call.arguments.positional.as_slice() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(bad_arguments(message));
    };
    let session = Session::begin(call, call.arguments.int("ttl")?)?;
    session.client.block_on(async {
        let mut signals = signals()?;
        let mut lost = pin!(session.lost());
        let acquired = acquire(&session.client, name.as_bytes(), session.lease, Bytes::new());
        let held = async {
            let locked = tokio::select! {
                locked = acquired => locked,
                () = &mut lost => Err(Failure::new("mutex: session is expired")),
                _ = signals.next() => Err(Failure::new("context canceled")),
            };
            let locked = locked?;
            let own =
                first_key(&locked)?.ok_or_else(|| Failure::new("mutex: session is expired"))?;
            let mut lost = pin!(select(lost, Box::pin(deleted(&session.client, &own))));
            let [program, arguments @ ..] = command else {
                call.print(&locked)?;
                return tokio::select! {
                    _ = signals.next() => Ok(()),
                    _ = lost => Err(Failure::new("session expired")),
                };
            };
            // The program also gets the signals of the terminal. The lock is held until it ends.
            let mut running = pin!(execute(program, arguments, &own, &locked));
            tokio::select! {
                ended = &mut running => {
                    ended?;
                    let found = timeout(session.limit, read(&session.client, &own)).await;
                    let unknown = |_| Failure::new("context deadline exceeded: the lock may have been lost");
                    if !found.map_err(unknown)??.kvs.is_empty() {
                        return Ok(());
                    }
                }
                _ = &mut lost => {
                    let _ = writeln!(io::stderr(), "Warning: the lock was lost; {program:?} still runs");
                    running.await?;
                }
            }
            Err(Failure::new(format!(
                "the lock was lost while {program:?} ran, so another holder may have run at the same time; \
                 check its work, and consider a longer --ttl"
            )))
        };
        let result = held.await;
        result.and(session.end().await)
    })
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
    let session = Session::begin(call, DEFAULT_TTL_SECS)?;
    session.client.block_on(async {
        let mut signals = signals()?;
        let mut lost = pin!(session.lost());
        let led = async {
            let won = tokio::select! {
                won = acquire(&session.client, &name, session.lease, value) => won,
                () = &mut lost => Err(Failure::new("elect: session expired")),
                _ = signals.next() => Err(Failure::new("context canceled")),
            };
            let won = won?;
            let own = first_key(&won)?.ok_or_else(|| Failure::new("elect: session expired"))?;
            call.print(&won)?;
            tokio::select! {
                _ = signals.next() => Ok(()),
                () = &mut lost => Err(Failure::new("elect: session expired")),
                () = deleted(&session.client, &own) => Err(Failure::new("elect: session expired")),
            }
        };
        let result = led.await;
        result.and(session.end().await)
    })
}

/// Whether a new stream may work. The Election service reports all errors with the code `Unknown`.
fn is_temporary(status: &Status) -> bool {
    let temporary = [Error::NoLeader, Error::LeaderChanged, Error::Timeout, Error::Stopped];
    is_lost(status) || temporary.contains(&error_of(status))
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
                let mut leaders = client.watched(client.download(method, request.clone()).await?);
                let status = loop {
                    match leaders.message().await {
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
                        Ok(None) => break None,
                        Err(status) => break Some(status),
                    }
                };
                if let Some(status) = status.filter(|status| !is_temporary(status)) {
                    return Err(failure("the server", &status));
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            ended = leaders => ended,
            _ = signals.next() => Ok(()),
        }
    })
}
