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
//! | `rules` | decides which fault a request meets |
//! | `call` | reads what a request asks for |
//! | `unary`, `watch` | carry out the faults |
//! | `wire` | splits bodies into messages |

mod call;
mod rules;
mod unary;
mod watch;
mod wire;

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use tokio::sync::{broadcast, watch::Sender};

use self::rules::Rules;
pub(crate) use self::rules::{Fault, needs_method};
pub(crate) use self::wire::failure;
use super::named_clients::Names;
use super::selector::{METHODS, Selector};
use crate::testing::timeline::clients::Seen;
use crate::testing::timeline::journal::Journal;
use crate::transport::listener::{Connection, Grpc};

/// The header that marks the cluster's own calls.
pub(crate) const OWN_CALL: &str = "kvorum-test-cluster";

const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// A stream that has not read so many `cancel-watch` actions is cancelled.
const CANCELS_MAX: usize = 64;

/// What the layers of all members share. Clones are the same.
#[derive(Clone)]
pub(crate) struct Layer {
    rules: Sender<Rules>,
    cancels: broadcast::Sender<Selector>,
    /// Whether a client has sent a request.
    is_used: Sender<bool>,
    names: Names,
    journal: Journal,
}

/// One call on its way to the services.
struct Passing {
    layer: Layer,
    client: Arc<str>,
    services: Grpc,
}

impl Layer {
    pub(crate) fn new(names: Names, journal: Journal) -> Layer {
        let (rules, is_used) = (Sender::new(Rules::default()), Sender::new(false));
        Layer { rules, cancels: broadcast::Sender::new(CANCELS_MAX), is_used, names, journal }
    }

    /// These services behind the layer.
    pub(crate) fn wrap(&self, services: Grpc) -> Grpc {
        let layer = self.clone();
        Arc::new(move |request| {
            if request.headers().contains_key(OWN_CALL) {
                return services(request);
            }
            layer.is_used.send_if_modified(|is_used| !std::mem::replace(is_used, true));
            let path = request.uri().path();
            let method = METHODS.iter().find(|(known, _)| *known == path).map(|(_, name)| *name);
            if method.is_none() && path != WATCH {
                return services(request);
            }
            let connection = request.extensions().get::<Arc<Connection>>();
            let client = layer.names.of(connection.and_then(|of| of.remote.zip(of.local)));
            let passing = Passing { layer: layer.clone(), client, services: Arc::clone(&services) };
            Box::pin(async move {
                Ok(match method {
                    Some(method) => unary::pass(passing, method, request).await,
                    None => watch::pass(passing, request).await,
                })
            })
        })
    }

    /// Adds a fault, which the action `text` causes. The error says why that is impossible.
    pub(crate) fn add(&self, fault: Fault, selector: Selector, text: String) -> Result<(), String> {
        let mut added = Ok(());
        self.rules.send_modify(|rules| added = rules.add(fault, selector, text));
        added
    }

    /// Ends the streams of these watchers.
    pub(crate) fn cancel(&self, watchers: Selector) {
        // This fails if there is no stream.
        let _ = self.cancels.send(watchers);
    }

    /// Notes that the store is compacted up to this revision.
    pub(crate) fn compacted(&self, revision: i64) {
        self.rules.send_modify(|rules| rules.compacted = rules.compacted.max(revision));
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        self.rules.send_modify(Rules::clear);
    }

    /// The actions whose faults have not ended, and that can concern this client.
    pub(crate) fn faults_of(&self, client: &str) -> Vec<String> {
        let rules = self.rules.borrow();
        let texts = rules.texts().filter(|(name, _)| name.is_none_or(|name| name == client));
        texts.map(|(_, text)| text.to_owned()).collect()
    }

    /// Waits until a client has sent a request.
    pub(crate) async fn used(&self) {
        // The sender lives as long as `self`, so this does not fail.
        let _ = self.is_used.subscribe().wait_for(|is_used| *is_used).await;
    }
}

impl Passing {
    async fn send(&self, request: Request) -> Response {
        let Ok(response) = (self.services)(request).await;
        response
    }

    fn record(&self, seen: &Seen) {
        self.layer.journal.each(|timeline, now| timeline.clients.record(&self.client, now, seen));
    }
}
