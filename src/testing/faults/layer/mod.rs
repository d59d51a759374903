//! The layer in front of the gRPC services of a test cluster's members. It causes the faults of requests and
//! watchers, and records what clients do.
//!
//! ```text
//! gRPC ─────────────┬─▶ layer ─▶ the services of a member in this process, or a channel to a process
//! JSON ─▶ gateway ──┘
//! ```
//!
//! Only members of a test cluster have it. The cluster's own calls pass it unchanged.
//!
//! | Module | Job |
//! |---|---|
//! | `rules`, `errors` | decide which fault a request meets |
//! | `call` | reads what a request asks for |
//! | `points` | counts requests, for schedules that wait for one |
//! | `unary`, `late`, `watch`, `leases`, `tokens` | carry out the faults |
//! | `wire` | splits bodies into messages |

mod call;
mod errors;
mod late;
mod leases;
mod points;
mod rules;
mod tokens;
mod unary;
mod watch;
mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::Request;
use axum::response::Response;
use http::HeaderMap;
use http::header::USER_AGENT;
use kvorum_member::invariant::Must as _;
use kvorum_member::pb::rpc;
use kvorum_server::client::remote::HEALTH_CHECK_KEY;
use kvorum_server::transport::listener::{Connection, Grpc};
use parking_lot::Mutex;
use tokio::sync::watch::Sender;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, broadcast};

use self::late::Late;
use self::leases::Leases;
use self::points::Points;
pub(crate) use self::points::{Held, Point};
use self::rules::Rules;
pub(crate) use self::rules::{Fault, REPEAT_TIME, REPEATS_MAX};
use self::tokens::Tokens;
pub(crate) use self::unary::ETCD_TIMEOUT;
pub(crate) use self::wire::failure;
use super::named_clients::Names;
use crate::actions::Action;
use crate::actions::method::PATHS;
use crate::actions::selector::Selector;
use crate::trace::Event;
use crate::trace::journal::Journal;
use crate::trace::seen::{Library, Seen};

/// The header that marks the cluster's own calls.
pub(crate) const OWN_CALL: &str = "kvorum-test-cluster";

/// A stream that has not read so many `cancel-watch` actions is cancelled.
const CANCELS_MAX: usize = 64;

/// What the layers of all members share.
pub(crate) struct Layer {
    pub(crate) rules: Sender<Rules>,
    pub(crate) leases: Sender<Leases>,
    pub(crate) points: Mutex<Points>,
    pub(crate) tokens: Mutex<Tokens>,
    /// The numbers of the watchers that were created, and that have ended.
    watchers: [AtomicU64; 2],
    /// Watchers whose streams must end, and the action that says so.
    cancels: broadcast::Sender<(Selector, Action)>,
    /// Whether a client has sent a request.
    is_used: Sender<bool>,
    /// All calls wait while this is locked for writing.
    turn: Arc<RwLock<()>>,
    /// Changes when all faults must end.
    pub(crate) quiets: Sender<()>,
    /// Locked for reading by each delayed request, until it has had its effect.
    pub(crate) delayed: Arc<RwLock<()>>,
    late: Mutex<Vec<Late>>,
    names: Names,
    journal: Journal,
}

/// One call on its way to the services.
#[derive(Clone)]
struct Passing {
    layer: Arc<Layer>,
    client: Arc<str>,
    member: usize,
    library: Library,
    services: Grpc,
}

impl Layer {
    pub(crate) fn new(names: Names, journal: Journal) -> Arc<Layer> {
        Arc::new(Layer {
            rules: Sender::default(),
            leases: Sender::default(),
            points: Mutex::default(),
            tokens: Mutex::default(),
            watchers: Default::default(),
            cancels: broadcast::Sender::new(CANCELS_MAX),
            is_used: Sender::new(false),
            turn: Arc::default(),
            quiets: Sender::default(),
            delayed: Arc::default(),
            late: Mutex::default(),
            names,
            journal,
        })
    }

    /// The services of a member behind the layer. They do not know the tokens up to the number `forgotten`.
    pub(crate) fn wrap(self: &Arc<Self>, services: Grpc, member: usize, forgotten: u64) -> Grpc {
        let layer = Arc::clone(self);
        Arc::new(move |request| {
            if request.headers().contains_key(OWN_CALL) {
                return services(request);
            }
            layer.is_used.send_if_modified(|is_used| !std::mem::replace(is_used, true));
            let connection = request.extensions().get::<Arc<Connection>>();
            let client = layer.names.of(connection.and_then(|of| of.remote.zip(of.local)));
            let library = Library::of(
                request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok()),
            );
            let passing = Passing {
                layer: Arc::clone(&layer),
                client,
                member,
                library,
                services: Arc::clone(&services),
            };
            Box::pin(async move { Ok(passing.pass(request, forgotten).await) })
        })
    }

    /// Changes the faults of requests and watchers.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Rules) -> T) -> T {
        let changed = quietly(&self.rules, change);
        self.rules.send_modify(|_| {});
        changed
    }

    /// Ends the streams of these watchers.
    pub(crate) fn cancel(&self, watchers: Selector, action: &Action) {
        // This fails if there is no stream.
        let _ = self.cancels.send((watchers, action.clone()));
    }

    /// Notes that the store is compacted up to this revision.
    pub(crate) fn compacted(&self, revision: i64) {
        self.change(|rules| rules.compacted = rules.compacted.max(revision));
    }

    /// Notes that these leases have ended, and that their clients did not ask for it.
    pub(crate) fn expired(&self, ids: &[i64]) {
        ids.iter().for_each(|id| self.journal.write(&Event::Expired(*id)));
        self.leases.send_modify(|leases| ids.iter().for_each(|id| leases.remove(*id)));
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        self.change(Rules::heal);
        self.leases.send_modify(Leases::heal);
    }

    /// How many watchers were created so far, and how many of them are open.
    pub(crate) fn watchers(&self) -> (u64, u64) {
        let [created, ended] = self.watchers.each_ref().map(|count| count.load(Ordering::Relaxed));
        (created, created.saturating_sub(ended))
    }

    /// Waits until a client has sent a request.
    pub(crate) async fn used(&self) {
        // The sender lives as long as `self`, so this does not fail.
        let _ = self.is_used.subscribe().wait_for(|is_used| *is_used).await;
    }

    /// Lets new calls wait until the result is dropped.
    pub(crate) async fn hold(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.turn).write_owned().await
    }

    /// Records that the fault of an action has met something.
    pub(crate) fn met(&self, action: &Action, what: String, point: Option<&Point>) {
        let (action, point) = (action.clone(), point.map(Point::to_string));
        self.journal.write(&Event::Met { action, what, point });
    }
}

impl Passing {
    async fn pass(self, mut request: Request, forgotten: u64) -> Response {
        if self.layer.turn.try_read().is_err() {
            // The fault that it waits for may end its connection.
            self.record(Seen::Other);
            drop(self.layer.turn.read().await);
        }
        let has_expired = self.layer.tokens.lock().check(request.headers_mut(), forgotten);
        if has_expired == Some(true) {
            self.layer.met(
                &Action::ExpireTokens,
                format!("a token of client {}", self.client),
                None,
            );
        }
        // It would use up the faults of reads, and show that a program works which has stopped.
        if request.headers().contains_key(HEALTH_CHECK_KEY) {
            self.record(Seen::Other);
            return self.send(request).await;
        }
        let path = request.uri().path();
        match PATHS.iter().find(|(known, _)| *known == path) {
            Some((_, method)) => unary::pass(self, *method, request, has_expired.is_some()).await,
            None if path == rpc::WATCH.path => watch::pass(self, request).await,
            None if path == rpc::LEASE_KEEP_ALIVE.path => leases::pass(self, request).await,
            None if [rpc::AUTH_ENABLE.path, rpc::AUTH_DISABLE.path].contains(&path) => {
                let has_auth = path == rpc::AUTH_ENABLE.path;
                let response = self.send(request).await;
                if wire::error_in(response.headers()).is_none() {
                    self.layer.change(|rules| rules.has_auth = has_auth);
                }
                response
            }
            None => {
                self.record(Seen::Other);
                self.send(request).await
            }
        }
    }

    async fn send(&self, request: Request) -> Response {
        let Ok(response) = (self.services)(request).await;
        response
    }

    fn record(&self, seen: Seen) {
        let (name, member) = (Arc::clone(&self.client), self.member);
        self.layer.journal.write(&Event::Client {
            name,
            member,
            library: Some(self.library),
            seen,
        });
    }
}

fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// Changes a value, and does not wake those who wait for changes.
pub(crate) fn quietly<T, R>(value: &Sender<T>, change: impl FnOnce(&mut T) -> R) -> R {
    let mut result = None;
    value.send_if_modified(|value| result.replace(change(value)).is_some());
    result.must("the closure was called")
}
