//! The listeners for clients and metrics, from the moment they are bound until they serve.
//!
//! Usually their connections wait in the kernel's backlog until then, as in etcd. But a node with `auto` or `--join`
//! can wait for other nodes for a long time, and a restart would not help it. So it answers `/livez` at once. All
//! other requests still wait, and so do HTTP/2 connections: a gRPC client would take a member that answers on one
//! for ready, and send calls to it.
//!
//! In any mode, a member that has started without a quorum also offers snapshots, in the same way ([`Starting`]).

use std::mem;
use std::sync::{Arc, OnceLock};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kvorum_member::os::faults::Gate;
use kvorum_member::os::task;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::api::http::Starting;
use crate::config::Config;
use crate::server::sockets::{grpc_serve_options, serve_options};
use crate::server::{events, runtime_end};
use crate::transport::listener::{self, Grpc, Listener, Routes, ServeOptions};

/// The listeners of one flag.
struct Group {
    listeners: Vec<Arc<Listener>>,
    options: ServeOptions,
    /// Gives the listeners their routes, if they already accept connections.
    later: Option<watch::Sender<Option<Routes>>>,
    /// See [`Starting::snapshots`].
    snapshots: Arc<OnceLock<Grpc>>,
}

/// See the module documentation.
pub(super) struct ClientPorts {
    clients: Group,
    http_only: Group,
    metrics: Group,
    /// Becomes true when the server stops.
    stops: watch::Receiver<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl ClientPorts {
    /// Takes the listeners for clients, for HTTP alone and for metrics. Only members of a test cluster have a `gate`.
    pub(super) fn new(
        config: &Config,
        [clients, http_only, metrics]: [Vec<Listener>; 3],
        gate: Option<Gate>,
        stops: watch::Receiver<bool>,
    ) -> ClientPorts {
        let group = |listeners: Vec<Listener>, options| Group {
            listeners: listeners.into_iter().map(Arc::new).collect(),
            options: ServeOptions { gate: gate.clone(), ..options },
            later: None,
            snapshots: Arc::default(),
        };
        ClientPorts {
            clients: group(clients, grpc_serve_options(config)),
            http_only: group(http_only, serve_options(config)),
            metrics: group(metrics, serve_options(config)),
            stops,
            tasks: Vec::new(),
        }
    }

    /// Prepares each listener that serves HTTP to answer `/livez`, and adds it to `early`.
    pub(super) fn answer_livez(&mut self, early: &mut EarlyListeners) {
        let with_health =
            if self.has_http_only() { &mut self.http_only } else { &mut self.clients };
        for group in [with_health, &mut self.metrics] {
            group.accept_early(true, &self.stops, early);
        }
    }

    /// Lets the listeners for clients pass calls for a snapshot to `grpc`. Adds them to `early`, unless they accept
    /// connections already.
    pub(super) fn offer_snapshots(&mut self, grpc: Grpc, early: &mut EarlyListeners) {
        self.clients.snapshots.get_or_init(|| grpc);
        if self.clients.later.is_none() {
            self.clients.accept_early(false, &self.stops, early);
        }
    }

    /// Whether the listeners for clients serve only gRPC.
    pub(super) fn has_http_only(&self) -> bool {
        !self.http_only.listeners.is_empty()
    }

    pub(super) fn serve_metrics(&mut self, routes: Routes) {
        self.metrics.listeners.iter().for_each(|listener| events::serving_metrics(listener));
        self.tasks.extend(self.metrics.serve(routes, &self.stops, watch::channel(true).1));
    }

    /// Serves the clients as soon as `is_ready` is true.
    pub(super) fn serve_clients(
        &mut self,
        clients: Routes,
        http_only: Routes,
        is_ready: &watch::Receiver<bool>,
    ) {
        let traffic = if self.has_http_only() { "grpc" } else { "grpc+http" };
        let groups =
            [(&mut self.clients, clients, traffic), (&mut self.http_only, http_only, "http")];
        for (group, routes, traffic) in groups {
            group.listeners.iter().for_each(|listener| events::serving_clients(listener, traffic));
            self.tasks.extend(group.serve(routes, &self.stops, is_ready.clone()));
        }
    }

    /// The tasks of the listeners. They end after the server has begun to stop.
    pub(super) fn into_tasks(mut self, early: EarlyListeners) -> Vec<JoinHandle<()>> {
        self.keep(early);
        self.tasks
    }

    /// Lets these listeners continue in tasks.
    pub(super) fn keep(&mut self, mut early: EarlyListeners) {
        self.tasks.extend(mem::take(&mut early.running).into_iter().map(task::spawn));
    }
}

/// The listeners that accept connections during the start. They run in its future and not in tasks, so that their ports
/// are free as soon as that future fails or is dropped.
pub(super) struct EarlyListeners {
    running: FuturesUnordered<BoxFuture<'static, ()>>,
    /// Stops the server.
    signal: watch::Sender<bool>,
}

impl EarlyListeners {
    pub(super) fn new(signal: watch::Sender<bool>) -> EarlyListeners {
        EarlyListeners { running: FuturesUnordered::new(), signal }
    }

    /// Runs the listeners until `phase` has ended.
    pub(super) async fn during<T>(&mut self, phase: impl Future<Output = T>) -> T {
        let mut phase = std::pin::pin!(phase);
        loop {
            tokio::select! {
                result = &mut phase => return result,
                Some(()) = self.running.next() => {}
            }
        }
    }
}

impl Drop for EarlyListeners {
    fn drop(&mut self) {
        // Without the signal, the listeners would take this for the end of the runtime, and keep their sockets.
        if !self.running.is_empty() {
            self.signal.send_replace(true);
        }
    }
}

impl Group {
    /// Adds the listeners to `early`, where they accept connections before the member is ready.
    fn accept_early(
        &mut self,
        answers_livez: bool,
        stops: &watch::Receiver<bool>,
        early: &mut EarlyListeners,
    ) {
        let (sender, later) = watch::channel(None);
        let snapshots = Arc::clone(&self.snapshots);
        let routes =
            Routes::from(Starting { answers_livez, snapshots, later: later.clone() }.router());
        for listener in &self.listeners {
            early.running.push(Box::pin(listener::run_until_replaced(
                Arc::clone(listener),
                routes.clone(),
                Some(later.clone()),
                self.options.clone(),
                self.stopped(listener, stops),
            )));
        }
        self.later = Some(sender);
    }

    /// Hands the listeners over to tasks, which serve `routes` as soon as `is_ready` is true. If its sender is dropped
    /// before, the server has failed or stopped.
    fn serve(
        &mut self,
        routes: Routes,
        stops: &watch::Receiver<bool>,
        mut is_ready: watch::Receiver<bool>,
    ) -> Vec<JoinHandle<()>> {
        let listeners = mem::take(&mut self.listeners);
        if let Some(later) = self.later.take() {
            return vec![task::spawn(async move {
                if is_ready.wait_for(|is_ready| *is_ready).await.is_ok() {
                    later.send_replace(Some(routes));
                }
            })];
        }
        let mut tasks = Vec::new();
        for listener in listeners {
            let stopped = self.stopped(&listener, stops);
            let serving = listener::run(listener, routes.clone(), self.options.clone(), stopped);
            let mut is_ready = is_ready.clone();
            tasks.push(task::spawn(async move {
                if is_ready.wait_for(|is_ready| *is_ready).await.is_ok() {
                    serving.await;
                }
            }));
        }
        tasks
    }

    /// Completes when the server stops.
    fn stopped(
        &self,
        listener: &Listener,
        stops: &watch::Receiver<bool>,
    ) -> BoxFuture<'static, ()> {
        let mut stops = stops.clone();
        if self.options.gate.is_none() {
            return Box::pin(runtime_end::stopped(listener, stops));
        }
        // A test cluster has its own runtime, and aborts these tasks to kill a member.
        Box::pin(async move {
            // An error means that the sender was dropped, which also means stop.
            let _ = stops.wait_for(|stops| *stops).await;
        })
    }
}
