//! The start of a server, in phases:
//!
//! | phase              | module         | what it does                                                    |
//! |--------------------|----------------|-----------------------------------------------------------------|
//! | prepare            | this one       | checks the flags, binds the client ports, loads the keys        |
//! | read the directory | `directory`    | runs discovery, and opens the member if there is one            |
//! | ask the peers      | `questions`    | calls the nodes that the flags name                             |
//! | decide             | `plan`         | calls [`kvorum_member::startup::decision`]; waits and asks again; joins |
//! | carry it out       | `data`         | creates or forces the member                                    |
//! | start the threads  | `member`       | the member calls its peers from here on                         |
//! | ask again          | `recheck`      | in the background, while a silent node can still matter         |
//! | serve              | `serve`        | peers and metrics at once, clients when the member is ready     |

mod client_ports;
mod data;
mod directory;
mod plan;
mod questions;
mod recheck;
mod refusal;
mod serve;
mod warnings;

use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt as _;
use kvorum_member::invariant;
use kvorum_member::os::paused_clock;
use kvorum_member::os::runtime::Runtime;
use kvorum_member::runtime::fatal::Fatal;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::client_ports::{ClientPorts, EarlyListeners};
use self::serve::{Serving, Timing};
use super::first_start::{PeerListeners, Traces};
use super::leave::Departure;
use super::member::{Member, Prepared};
use super::running::{self, Running};
use super::sockets::Bound;
use super::{Hooks, OpenSockets, Server, Start, StartError, events};
use crate::config::Config;

/// Runs all phases. After an error, nothing runs any more.
pub(super) async fn server(
    config: Config,
    sockets: OpenSockets,
    start: Start,
    peer_runtime: Option<&Runtime>,
) -> Result<Server, StartError> {
    let awaits_lease_deadlines = matches!(start, Start::WhenReady);
    let (config, timing, hooks) = match start {
        Start::InOwnProcess => (config, Timing::WhenReady, None),
        Start::WhenReady => (config.with_absolute_paths(), Timing::WhenReady, None),
        Start::Early => (config.with_absolute_paths(), Timing::ReturnsEarly, None),
        Start::InTest(hooks) => (config.with_absolute_paths(), Timing::ServesEarly, Some(hooks)),
    };
    let (began, _slow) = (Instant::now(), paused_clock::slow_down());
    for notice in config.validate()? {
        notice.log();
    }
    events::starting(&config);
    let traces = Traces::begin(&config);
    let Bound { clients, http_only, metrics, client_urls, metrics_urls, http_urls } =
        Bound::bind(&config, sockets.clients)?;
    let for_peers = peer_runtime.map(Runtime::downgrade).unwrap_or_default();
    let mut peers = PeerListeners::new(&config).on(sockets.peers, for_peers);
    let gate = hooks.as_ref().map(|hooks| hooks.faults.gate.clone());
    let layer = hooks.as_ref().map(|hooks| Arc::clone(&hooks.layer));
    let signal = watch::Sender::new(false);
    let mut ports =
        ClientPorts::new(&config, [clients, http_only, metrics], gate, signal.subscribe());
    let mut early = EarlyListeners::new(signal.clone());
    if config.adds_itself() && hooks.is_none() {
        ports.answer_livez(&mut early);
    }

    let starting = invariant::catch_future(member(&config, &mut peers, hooks, signal));
    let mut member = early.during(Box::pin(starting)).await.map_err(Fatal::from)??;
    traces.keep();

    let serving =
        Serving { config: &config, timing, began, layer, peer_runtime, client_urls: &client_urls };
    let served = match early.during(Box::pin(serving.begin(&mut member, peers, &mut ports))).await {
        Ok(served) => served,
        Err(error) => {
            member.stop.finish().await;
            return Err(error);
        }
    };
    if awaits_lease_deadlines {
        member.engine.wait_for_lease_deadlines().await;
    }
    let Member { engine, fatal, stop, .. } = member;
    let running = Running {
        stop,
        listeners: ports.into_tasks(early),
        peers_stop: served.peers_stop,
        peer_listeners: served.peer_listeners,
        closing: served.closing,
        peer_runtime: None,
    };
    let running = Arc::new(Mutex::new(Some(running)));
    let shutdown = running::shut_down(Arc::clone(&running), engine.clone()).boxed().shared();
    Ok(Server {
        engine,
        client_urls,
        metrics_urls,
        http_urls,
        peer_urls: served.peer_urls,
        router: served.router,
        fatal,
        status: served.status,
        running,
        shutdown,
        runtime: Handle::current(),
        departure: watch::Sender::new(Departure::None),
    })
}

/// Runs the phases up to the start of the threads. `signal` stops them. Only tests have `hooks`.
pub(super) async fn member(
    config: &Config,
    listeners: &mut PeerListeners<'_>,
    hooks: Option<Hooks>,
    signal: watch::Sender<bool>,
) -> Result<Member, StartError> {
    let prepared = Prepared::new(config, listeners.runtime.clone(), hooks).await?;
    let found = directory::read(config, &prepared, listeners).await?;
    let flags = found.flags.clone();
    let plan = plan::make(config, &prepared, found, listeners).await?;
    let data = data::carry_out(config, &prepared, plan, listeners).await?;
    let (connector, cluster) = (Arc::clone(&prepared.connector), data.cluster.clone());
    let mut member = Member::start(config, prepared, data, signal)?;
    listeners.runtime.enter(|| recheck::spawn(config, connector, flags, cluster, &mut member));
    Ok(member)
}
