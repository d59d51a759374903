//! The HTTP API of a test cluster.
//!
//! ```text
//! GET  /                          what the command writes when the cluster is ready
//! GET  /members                   the members
//! GET  /leader                    waits for a leader that a majority follows
//! POST /kill-leader               an action: its words, separated by slashes, spaces or dashes
//! POST /delay-disk/m1/200ms       answers when it has taken effect, with the members
//! POST /lose-response?count=3     its options are parameters
//! POST /schedule                  runs the schedule in the body, and answers with its report
//! GET  /report                    what has happened since the start
//! POST /start                     begins the faults of `kvorum run`
//! POST /starting, POST /ready     lets them begin with the second; `?kubernetes=PID` marks a control plane
//! POST /download/started          a control plane downloads Kubernetes, until `/download/done` or `/download/failed`
//! POST /exited?code=1&instance=a  a control plane restarts its command for `failover --supervised`
//! POST /end?assertion=TEXT        tells `explore` how a test has ended, before its clean-up
//! POST /faults-without-effect     names each such fault once; an action can follow, to ask only for that one
//! GET  /is-permanent?action=TEXT  whether a later test could notice this action
//! POST /kubernetes/save           a control plane records its state, to which `/kubernetes/reset` returns
//! POST /kubernetes/failure        the text for a failed test, with `?name=TEXT&began=MICROSECONDS`
//! POST /kubernetes/attach         a suite begins to use a control plane that runs in another terminal
//! GET  /progress                  the numbers of the requests and of the faults so far
//! ```
//!
//! Answers are JSON, unless a report has another `format`. One that is not 200 has an `error`.

mod call;
mod routes;
mod site;
mod told;

use std::sync::Arc;

use axum::serve::Listener as _;
use kvorum::testing::Cluster;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::call::Context;
pub(super) use self::routes::FAILED;
pub(super) use self::site::HOSTS;
use self::told::Told;
pub(super) use self::told::Turn;
pub(crate) use self::told::{PlaneOperation, PlaneRequest, time_of};
use super::control_port::ControlPort;
use super::members;

/// The API while it listens. Dropping it closes the port.
pub(crate) struct Control {
    pub(super) url: String,
    pub(super) told: Arc<Told>,
    _task: JoinSet<()>,
}

/// Closing the port does not end the requests in progress.
impl Drop for Control {
    fn drop(&mut self) {
        self.told.held.send_replace(None);
    }
}

impl Control {
    /// Listens on a port of 127.0.0.1; 0 for any free one.
    pub(super) async fn open(
        cluster: Arc<Cluster>,
        port: u16,
        writes_keys: bool,
    ) -> Result<Control, String> {
        let listen =
            |error| format!("cannot listen on 127.0.0.1:{port}: {error}; choose another port");
        let listener = ControlPort::bind(port, cluster.journal().clone()).await.map_err(listen)?;
        let url = format!("http://{}", listener.local_addr().map_err(listen)?);
        let (cluster, told) = (Arc::downgrade(&cluster), Arc::default());
        let context =
            Context { cluster, control: url.clone(), told: Arc::clone(&told), writes_keys };
        let router = routes::router(Arc::new(context));
        let mut task = JoinSet::new();
        // This never ends: it tries again after an error.
        task.spawn(async { drop(axum::serve(listener, router).await) });
        Ok(Control { url, told, _task: task })
    }

    /// Returns the requests for `/kubernetes`. Only the first call gets any.
    pub(crate) fn plane_requests(&self) -> mpsc::Receiver<PlaneRequest> {
        let (sender, requests) = mpsc::channel(1);
        self.told.plane.get_or_init(|| sender);
        requests
    }
}

/// The addresses of a cluster and its members.
pub(crate) fn overview(cluster: &Cluster, control: &str) -> Value {
    let mut overview = json!({
        "endpoints": cluster.endpoints(),
        "control": control,
        "pid": std::process::id(),
        "members": members(cluster),
    });
    if let Some((files, all)) = cluster.certificates().zip(overview.as_object_mut()) {
        let files = [("cacert", &files.ca), ("cert", &files.cert), ("key", &files.key)];
        all.extend(files.map(|(name, path)| (name.to_owned(), path.to_string_lossy().into())));
    }
    overview
}
