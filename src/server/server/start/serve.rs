//! The phase "serve" of a start: serves the peers, and the clients when the member is ready.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use kvorum_member::os::runtime::Runtime;
use kvorum_member::os::task;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::client_ports::{ClientPorts, EarlyListeners};
use crate::config::{Config, Gate};
use crate::server::advertised::Advertised;
use crate::server::blocking::blocking;
use crate::server::first_start::PeerListeners;
use crate::server::member::Member;
use crate::server::routers::{Routers, grpc_services, monitoring_router, peer_router, when_ready};
use crate::server::sockets::{advertised, advertised_peer_urls, peer_serve_options};
use crate::server::{StartError, StatusChanges, events, hooks, peer_port, peer_service};
use crate::transport::listener::{self, Listener, Routes};

/// What waits until the member is ready.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    /// The start returns, and clients are served, when the member is ready.
    WhenReady,
    /// The start returns at once, and clients wait.
    ReturnsEarly,
    /// The start returns, and clients are served, at once.
    ServesEarly,
}

/// The settings of this phase.
pub(super) struct Serving<'a> {
    pub(super) config: &'a Config,
    pub(super) timing: Timing,
    /// When the start began.
    pub(super) began: Instant,
    /// The faults of a test cluster.
    pub(super) layer: Option<hooks::Wrap>,
    /// Only a member inside another program has one.
    pub(super) peer_runtime: Option<&'a Runtime>,
    /// Where the client listeners are bound.
    pub(super) client_urls: &'a [url::Url],
}

/// The parts of a [`Server`](crate::server::Server) that this phase creates.
pub(super) struct Served {
    pub(super) peer_urls: Vec<url::Url>,
    pub(super) router: axum::Router,
    pub(super) status: StatusChanges,
    pub(super) peers_stop: watch::Sender<bool>,
    pub(super) peer_listeners: Vec<JoinHandle<()>>,
    pub(super) closing: events::Closing,
}

impl Serving<'_> {
    /// After an error, the caller must stop the member.
    pub(super) async fn begin(
        self,
        member: &mut Member,
        mut peers: PeerListeners<'_>,
        ports: &mut ClientPorts,
    ) -> Result<Served, StartError> {
        let (config, engine) = (self.config, member.engine.clone());
        if config.feature_gates.enabled(Gate::InitialCorruptCheck) {
            peers.during_check(&engine, member.check()).await?;
        }
        let for_peers = peers.runtime.clone();
        let peers = peers.take(&engine)?;
        let advertised = Advertised {
            client_urls: advertised(config, self.client_urls),
            peer_urls: advertised_peer_urls(config, &peers),
            is_embedded: self.peer_runtime.is_some(),
        };
        if let Some(end) = self.peer_runtime.map(Runtime::end_on_drop) {
            // A member whose other tasks have ended with the program's runtime must not go on as the leader.
            member.stop.tasks.push(task::spawn(async move {
                let _end = end;
                std::future::pending().await
            }));
        }
        let peers_stop = watch::Sender::new(false);
        let peer_urls = peers.iter().map(|listener| listener.local_url().clone()).collect();
        let peer_listeners = for_peers.enter(|| serve_peers(config, member, peers, &peers_stop));
        // Serve the metrics before there is a leader: they help to find out why there is none.
        ports.serve_metrics(monitoring_router(&engine).into());
        events::listening(config, &engine, &advertised.client_urls);
        let closing = events::Closing::new(config, advertised.client_urls.clone());

        let is_ready = self.become_ready(member, advertised, ports).await?;
        let router = self.serve_clients(member, ports, &is_ready).await?;
        let status = StatusChanges::new(&engine, is_ready);
        Ok(Served { peer_urls, router, status, peers_stop, peer_listeners, closing })
    }

    /// Waits until the member is ready, or starts a task that does. The result tells when it is. If its sender is
    /// dropped before, the server has failed or stopped.
    async fn become_ready(
        &self,
        member: &mut Member,
        advertised: Advertised,
        ports: &mut ClientPorts,
    ) -> Result<watch::Receiver<bool>, StartError> {
        if self.timing == Timing::WhenReady {
            self.wait_until_ready(member, advertised, ports).await?;
            return Ok(watch::channel(true).1);
        }
        let (sender, is_ready) = watch::channel(false);
        let (readiness, stopped) = (member.readiness(), member.stop.stopped());
        let (config, timing, began) = (self.config.clone(), self.timing, self.began);
        let engine = member.engine.clone();
        member.stop.tasks.push(task::spawn(async move {
            let ready = async {
                readiness.reached(&config, advertised).await?;
                if timing == Timing::ReturnsEarly {
                    engine.wait_for_lease_deadlines().await;
                }
                Ok::<(), StartError>(())
            };
            tokio::select! {
                reached = ready => {
                    sender.send_replace(reached.is_ok());
                    if reached.is_ok() && timing == Timing::ReturnsEarly {
                        events::ready(began);
                    }
                }
                () = stopped => {}
            }
        }));
        Ok(is_ready)
    }

    /// Offers snapshots meanwhile, if the member finds no quorum.
    async fn wait_until_ready(
        &self,
        member: &Member,
        advertised: Advertised,
        ports: &mut ClientPorts,
    ) -> Result<(), StartError> {
        let mut ready = pin!(member.ready(self.config, advertised));
        tokio::select! {
            biased;
            result = &mut ready => return result,
            () = member.started_without_quorum(self.config) => {}
        }
        tracing::info!(
            "this member has no leader; `kvorum snapshot save` works while other clients wait"
        );
        let mut early = EarlyListeners::new(member.stop.signal.clone());
        ports.offer_snapshots(grpc_services(&member.engine), &mut early);
        early.during(ready).await?;
        ports.keep(early);
        Ok(())
    }

    /// Returns the router for clients without a socket.
    async fn serve_clients(
        &self,
        member: &Member,
        ports: &mut ClientPorts,
        is_ready: &watch::Receiver<bool>,
    ) -> Result<axum::Router, StartError> {
        let (engine, config, layer) =
            (member.engine.clone(), self.config.clone(), self.layer.clone());
        let Routers { all, grpc, http } =
            blocking(move || Routers::new(&engine, &config, layer)).await??;
        peer_service::warn_if_unverified(self.config, &member.engine);
        let clients =
            if ports.has_http_only() { grpc } else { Routes { router: all.clone(), ..grpc } };
        if self.timing == Timing::ReturnsEarly {
            ports.serve_clients(clients, http.into(), is_ready);
            return Ok(when_ready(all, is_ready.clone()));
        }
        ports.serve_clients(clients, http.into(), &watch::channel(true).1);
        events::ready(self.began);
        Ok(all)
    }
}

/// Starts the tasks of the peer port.
fn serve_peers(
    config: &Config,
    member: &Member,
    peers: Vec<Listener>,
    peers_stop: &watch::Sender<bool>,
) -> Vec<JoinHandle<()>> {
    let mut peer_listeners = Vec::new();
    let router =
        peer_router(&member.engine, Arc::clone(&member.peer_service), peers_stop.subscribe());
    for listener in peers {
        events::serving_peers(&listener);
        let mut stop = peers_stop.subscribe();
        let stopped = async move {
            // An error means that the sender was dropped, which also means stop.
            let _ = stop.wait_for(|stop| *stop).await;
        };
        let (router, options) = (router.clone(), peer_serve_options(config));
        peer_listeners.push(listener::serve(listener, router, options, stopped));
    }
    let (member_engine, mut stop) = (member.engine.clone(), peers_stop.subscribe());
    peer_listeners.push(task::spawn(async move {
        tokio::select! {
            never = peer_port::contacts::follow(&member_engine, &router) => match never {},
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }));
    peer_listeners
}
