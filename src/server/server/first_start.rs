//! Makes sure that a failed first start leaves the data directory unchanged.
//!
//! ```text
//! certificates, client listeners ─▶ discovery ─▶ fetch member list ─▶ peer listeners ─▶ create data
//! ```
//!
//! Once the data exists, the member ignores the flags that name the cluster's members. So it
//! creates the data only after every step that is likely to fail: binding the ports, checking the
//! addresses and loading the certificates. Then the operator can correct the flags and start again.
//!
//! The peer listeners are bound after the member list is fetched. A member that accepts connections
//! but does not answer delays the peers that ask it for the member list, and all members of a new
//! cluster ask each other. Between binding these listeners and the first answer, the member only
//! creates its data; connections wait in the kernel's backlog meanwhile. A member that already has
//! data binds the peer listeners after it has loaded the data, which may take long. Until then its
//! peers' connections are refused, so they know that it is not ready.
//!
//! A member that calls its peers earlier, to repair or check its data, listens meanwhile only to confirm
//! that these calls are its own. A node with `auto` or `--join`, or with data, listens while it asks.
//!
//! Sockets that the server was given listen from the beginning. A new member closes the connections that
//! arrive there while it asks.

use std::convert::Infallible;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use axum::Router;
use futures_util::future::join_all;
use kvorum_member::engine::Engine;
use kvorum_member::os::runtime::WeakRuntime;
use kvorum_member::peer::identity::Secret;

use super::StartError;
use super::peer_port::confirming_router;
use super::sockets::{bind_peers, peer_serve_options};
use crate::config::Config;
use crate::transport::listener::{self, Listener, refuse, serve};

/// The peer listeners, bound on demand.
pub(super) struct PeerListeners<'a> {
    config: &'a Config,
    open: Vec<OwnedFd>,
    bound: Option<Vec<Listener>>,
    /// It has all traffic between members.
    pub(super) runtime: WeakRuntime,
}

impl<'a> PeerListeners<'a> {
    pub(super) fn new(config: &'a Config) -> PeerListeners<'a> {
        PeerListeners { config, open: Vec::new(), bound: None, runtime: WeakRuntime::default() }
    }

    /// Uses these sockets, which already listen, unless there are none.
    pub(super) fn on(self, open: Vec<OwnedFd>, runtime: WeakRuntime) -> PeerListeners<'a> {
        PeerListeners { open, runtime, ..self }
    }

    /// Binds the listeners unless they are already bound.
    pub(super) fn bind(&mut self) -> Result<(), StartError> {
        if self.bound.is_none() {
            // Copies, so that the sockets stay open when `confirm_during` drops the listeners.
            let open = self.open.iter().map(OwnedFd::try_clone).collect::<Result<_, _>>();
            let open = open.map_err(StartError::Listen)?;
            self.bound = Some(self.runtime.enter(|| bind_peers(self.config, open))?);
        }
        self.check(self.config.initial_cluster.len() > 1 || !self.config.join.is_empty())
    }

    fn check(&self, has_peers: bool) -> Result<(), StartError> {
        if has_peers && self.bound().is_empty() {
            return Err(StartError::Listen(std::io::Error::other(
                "the cluster has other members, but listen_peer_urls is empty; set it, and do not use \
                 Config::without_sockets",
            )));
        }
        Ok(())
    }

    /// The listeners that are bound.
    pub(super) fn bound(&self) -> &[Listener] {
        self.bound.as_deref().unwrap_or_default()
    }

    /// Waits for what the other members answer to `question`, and gives them no reason to wait for
    /// this member.
    pub(super) async fn refuse_during<T>(
        &mut self,
        question: impl Future<Output = T>,
    ) -> Result<T, StartError> {
        if !self.open.is_empty() {
            self.bind()?;
        }
        let refusals = self.bound.iter().flatten().map(refuse);
        let refusals = async {
            join_all(refusals).await;
            // There were no listeners.
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            answer = question => Ok(answer),
            never = refusals => match never {},
        }
    }

    /// Waits for `calls` to other nodes, and serves `router` meanwhile. The listeners must be bound, and stay so.
    pub(super) async fn serve_during<T>(
        &self,
        router: Router,
        calls: impl Future<Output = T>,
    ) -> T {
        let serve = |listener| {
            let options = peer_serve_options(self.config);
            listener::run(listener, router.clone().into(), options, std::future::pending())
        };
        let serving = async {
            join_all(self.bound().iter().map(serve)).await;
            // There were no listeners.
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            answer = calls => answer,
            never = serving => match never {},
        }
    }

    /// Waits for `calls` to other members, and confirms to them the proofs of `secret`. The listeners are
    /// not bound afterwards.
    pub(super) async fn confirm_during<T>(
        &mut self,
        secret: &Secret,
        calls: impl Future<Output = T>,
    ) -> Result<T, StartError> {
        self.bind()?;
        // Dropping the sender stops the listeners too, if this future is dropped.
        let stop = tokio::sync::watch::Sender::new(());
        let serve = |listener| {
            let (router, mut stop) = (confirming_router(secret.clone()), stop.subscribe());
            let stopped = async move { stop.changed().await.unwrap_or_default() };
            serve(listener, router, peer_serve_options(self.config), stopped)
        };
        let tasks: Vec<_> = self.bound.take().into_iter().flatten().map(serve).collect();
        let answer = calls.await;
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
        join_all(tasks).await;
        Ok(answer)
    }

    /// Runs the initial corruption check, in which `engine` calls the other members.
    pub(super) async fn during_check(
        &mut self,
        engine: &Engine,
        check: impl Future<Output = Result<(), StartError>>,
    ) -> Result<(), StartError> {
        // A member that is alone may listen on port 0, and must keep the port that it has got.
        if engine.peers().is_empty() {
            return check.await;
        }
        self.confirm_during(engine.peers().secret(), check).await?
    }

    /// Binds the listeners if necessary and returns them.
    pub(super) fn take(mut self, engine: &Engine) -> Result<Vec<Listener>, StartError> {
        self.bind()?;
        self.check(!engine.peers().is_empty())?;
        Ok(self.bound.unwrap_or_default())
    }
}

/// The files that a start creates in the data directory before there is any data: certificates for
/// `--auto-tls` and `--peer-auto-tls`. Dropping this removes whatever did not exist before the
/// start.
pub(super) struct Traces {
    /// Directories to remove with their content, parents first.
    made: Vec<PathBuf>,
    /// Directories to remove only if they are empty, because they may hold other files; parents
    /// first.
    above: Vec<PathBuf>,
}

impl Traces {
    /// Records which directories do not exist yet.
    pub(super) fn begin(config: &Config) -> Traces {
        let is_missing = |path: &PathBuf| matches!(path.try_exists(), Ok(false));
        let makes_any = !config.in_memory && (config.auto_tls || config.peer_auto_tls);
        let fixtures = config.data_dir.join("fixtures");
        let sides = ["client", "peer"].map(|side| fixtures.join(side));
        let above = config.data_dir.ancestors().filter(|path| !path.as_os_str().is_empty());
        let mut above: Vec<_> = above.map(PathBuf::from).take_while(is_missing).collect();
        above.reverse();
        above.push(fixtures);
        above.retain(|path| makes_any && is_missing(path));
        let made = sides.into_iter().filter(|path| makes_any && is_missing(path)).collect();
        Traces { made, above }
    }

    /// Keeps all files, because the member now has data.
    pub(super) fn keep(mut self) {
        self.made.clear();
        self.above.clear();
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        for path in &self.made {
            // A directory that cannot be removed does no harm.
            let _ = fs::remove_dir_all(path);
        }
        for path in self.above.iter().rev() {
            // This fails if the directory is not empty because something else uses it.
            let _ = fs::remove_dir(path);
        }
    }
}
