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
//! GET  /progress                  the numbers of the requests and of the faults so far
//! ```
//!
//! Answers are JSON, unless a report has another `format`. One that is not 200 has an `error`. Browsers tell which site a request comes from, so
//! that a web page cannot cause faults.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock, Weak};

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::serve::Listener as _;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use kvorum::testing::{Action, Cluster, Error, Schedule, Target};
use kvorum_server::config::{decode_text, parse_duration};
use kvorum_testing::failover::InstanceExit;
use kvorum_testing::trace::download::DownloadEvent;
use kvorum_testing::trace::journal::Journal;
use kvorum_testing::trace::{Exception, Raised};
use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::control_port::ControlPort;
use super::members;
use super::process::INTERVAL;
use super::report::{check_limit, format};

/// The hosts that this API answers to. A web page can give any other name the address 127.0.0.1.
pub(super) const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

/// The header with the reason why a schedule has failed, encoded as in a URL. The body is its report.
pub(super) const FAILED: &str = "kvorum-failed";

/// The API while it listens. Dropping it closes the port.
pub(crate) struct Control {
    pub(super) url: String,
    pub(super) told: Arc<Told>,
    _task: JoinSet<()>,
}

/// What the command of `run` has sent.
#[derive(Default)]
pub(super) struct Told {
    pub(super) start: Notify,
    pub(super) planes: watch::Sender<Planes>,
    /// Whether the test has passed, after `POST /end`.
    pub(super) has_passed: watch::Sender<Option<bool>>,
    /// The response to this request waits.
    pub(super) held: watch::Sender<Option<Turn>>,
    /// See [`Control::plane_requests`].
    plane: OnceLock<mpsc::Sender<PlaneRequest>>,
}

/// What a test asks of the control plane that owns this cluster.
pub(crate) struct PlaneRequest {
    pub(crate) operation: PlaneOperation,
    pub(crate) answer: oneshot::Sender<Result<Value, String>>,
}

#[derive(Clone, Copy)]
pub(crate) enum PlaneOperation {
    Save,
    Reset,
}

/// What the command has said about its start.
#[derive(Default)]
pub(super) struct Planes {
    /// Whether there was a `POST /starting`, and a `POST /ready`.
    pub(super) has_begun: bool,
    pub(super) is_ready: bool,
    /// Whether one of them came from a control plane of Kubernetes.
    pub(super) is_kubernetes: bool,
    /// The processes of the control planes that have sent only the first. They may have ended since.
    pub(super) starting: HashSet<Pid>,
    /// The processes that download Kubernetes, and whether the last download has failed.
    pub(super) downloading: HashSet<Pid>,
    pub(super) has_failed_download: bool,
}

/// A request with which a test leaves its set-up, begins its clean-up, or starts a control plane.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Turn {
    Start,
    End,
    Starting,
}

impl Told {
    fn note_download(&self, journal: &Journal, plane: Pid, event: DownloadEvent) {
        self.planes.send_modify(|planes| {
            let is_news = match event {
                DownloadEvent::Started => planes.downloading.insert(plane),
                DownloadEvent::Done | DownloadEvent::Failed => planes.downloading.remove(&plane),
            };
            if is_news {
                planes.has_failed_download = event == DownloadEvent::Failed;
                journal.download(event);
            }
        });
    }

    /// Ends the download of a process that is killed, which cannot report that itself.
    async fn watch_download(self: Arc<Told>, journal: Journal, plane: Pid) {
        while self.planes.borrow().downloading.contains(&plane) {
            tokio::time::sleep(INTERVAL).await;
            // A process of another user causes a different error.
            if test_kill_process(plane) == Err(Errno::SRCH) {
                self.note_download(&journal, plane, DownloadEvent::Failed);
            }
        }
    }

    async fn ask_plane(&self, operation: PlaneOperation) -> (StatusCode, Value) {
        let Some(plane) = self.plane.get() else {
            let text =
                "this cluster has no control plane; use `kvorum kubernetes --write-out=json`";
            return failure(StatusCode::NOT_FOUND, &text);
        };
        let (answer, answered) = oneshot::channel();
        // After a failure, the sender of the answer is dropped too.
        let _ = plane.send(PlaneRequest { operation, answer }).await;
        match answered.await {
            Ok(Ok(answer)) => (StatusCode::OK, answer),
            Ok(Err(error)) => failure(StatusCode::CONFLICT, &error),
            Err(_) => failure(StatusCode::CONFLICT, &"the control plane has ended; see its log"),
        }
    }

    async fn wait(&self, turn: Turn) {
        // The sender exists, so this does not fail.
        let _ = self.held.subscribe().wait_for(|held| *held != Some(turn)).await;
    }
}

/// Closing the port does not end the requests in progress.
impl Drop for Control {
    fn drop(&mut self) {
        self.told.held.send_replace(None);
    }
}

/// The process in the query `kubernetes=PID`.
fn plane_in(query: &str) -> Option<Pid> {
    let id: u32 = query.strip_prefix("kubernetes=")?.parse().ok()?;
    Pid::from_raw(id.try_into().ok()?)
}

/// What requests need.
struct Context {
    /// Open connections must not keep a cluster that has ended.
    cluster: Weak<Cluster>,
    control: String,
    told: Arc<Told>,
    /// Whether the probes of a schedule write keys.
    writes_keys: bool,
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
        let router = Router::new().fallback(answer).with_state(Arc::new(context));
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

async fn answer(
    State(context): State<Arc<Context>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    // If the client disconnects, the action still takes effect as a whole.
    let done = tokio::spawn(async move {
        check_site(&uri, &headers).map_err(|reason| failure(StatusCode::FORBIDDEN, &reason))?;
        let cluster = context.cluster.upgrade();
        let cluster =
            cluster.ok_or_else(|| failure(StatusCode::CONFLICT, &"the cluster has ended"))?;
        let (query, form) = (uri.query().unwrap_or_default(), String::from_utf8_lossy(&body));
        match (&method, uri.path().trim_matches('/')) {
            (&Method::GET, "report") => report(&cluster, &context, query, None).await,
            (&Method::POST, "schedule") => report(&cluster, &context, query, Some(&body)).await,
            _ => {
                // `curl -d` sends options in the body.
                let query = if query.is_empty() && form.contains('=') { &form } else { query };
                Ok(in_json(respond(&cluster, &context, &method, uri.path(), query).await))
            }
        }
    });
    let done = done.await.unwrap_or_else(|panic| {
        let text = format!("the action failed: {panic}; please report this bug");
        Err(failure(StatusCode::INTERNAL_SERVER_ERROR, &text))
    });
    done.unwrap_or_else(in_json)
}

fn in_json((status, body): (StatusCode, Value)) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

/// The report of a schedule, which is run first, or that of the cluster.
async fn report(
    cluster: &Cluster,
    context: &Context,
    query: &str,
    schedule: Option<&[u8]>,
) -> Result<Response, (StatusCode, Value)> {
    let wrong = |error: String| failure(StatusCode::BAD_REQUEST, &error);
    let (mut name, mut limit) = ("json".into(), None);
    for (parameter, value) in url::form_urlencoded::parse(query.as_bytes()) {
        match &*parameter {
            "format" => name = value,
            "max-unavailable" => {
                limit = Some(
                    parse_duration(&value)
                        .map_err(|error| wrong(format!("{parameter}: {error}")))?,
                );
            }
            _ => {
                return Err(wrong(format!(
                    "there is no parameter {parameter:?}; use format or max-unavailable"
                )));
            }
        }
    }
    let unknown =
        || wrong(format!("there is no format {name:?}; use json, html, svg, text or xml"));
    let (_, media_type, render) = format(&name).ok_or_else(unknown)?;
    let mut timeline = match schedule {
        None => cluster.report(),
        Some(bytes) => {
            let text = decode_text(bytes).map_err(|error| wrong(format!("{error}; send UTF-8")))?;
            let schedule: Schedule = text.parse().map_err(|error| wrong(format!("{error}")))?;
            if text.trim().is_empty() {
                return Err(wrong(
                    "the schedule is empty; send it as the body of the request".to_owned(),
                ));
            }
            let run = cluster.run(&schedule);
            let run = if context.writes_keys { run } else { run.without_keys() };
            run.await.map_err(|error| wrong(error.to_string()))?
        }
    };
    check_limit(&mut timeline, limit);
    let verdict = timeline.verdict();
    let reason = utf8_percent_encode(&verdict.reason, CONTROLS).to_string();
    let failed = (!verdict.has_passed).then_some([(FAILED, reason)]);
    Ok(([(CONTENT_TYPE, media_type)], failed, render(&timeline)).into_response())
}

/// Refuses what a web page of another site sends.
fn check_site(uri: &Uri, headers: &HeaderMap) -> Result<(), String> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let hosts = headers.get_all(HOST).iter().map(text);
    let mut hosts = hosts.chain(uri.authority().map(Authority::to_string));
    if let Some(host) = hosts.find(|host| !is_local(host)) {
        return Err(format!(
            "the request is for the host {host:?}; use the URL in \"control\", whose host is 127.0.0.1"
        ));
    }
    let site = |origin: &str| origin.split_once("://").is_some_and(|(_, site)| is_local(site));
    match headers.get_all(ORIGIN).iter().map(text).find(|origin| !site(origin)) {
        None => Ok(()),
        Some(origin) => Err(format!(
            "the request comes from a web page of {origin:?}; only pages of 127.0.0.1 and localhost can \
             use this API"
        )),
    }
}

/// Whether a host, with or without a port, is one of [`HOSTS`].
fn is_local(authority: &str) -> bool {
    let authority = authority.parse::<Authority>();
    authority.is_ok_and(|parsed| HOSTS.iter().any(|host| parsed.host().eq_ignore_ascii_case(host)))
}

async fn respond(
    cluster: &Cluster,
    context: &Context,
    method: &Method,
    written: &str,
    query: &str,
) -> (StatusCode, Value) {
    if let (&Method::POST, Some(action)) = (method, written.strip_prefix("/faults-without-effect"))
    {
        return faults_without_effect(cluster, action, query);
    }
    let path = percent_decode_str(written).decode_utf8_lossy();
    let mut names_all = false;
    let done = match (method, path.trim_matches('/')) {
        (&Method::GET, "") => return (StatusCode::OK, overview(cluster, &context.control)),
        (&Method::GET, "members") => Ok(()),
        (&Method::GET, "leader") => match cluster.leader().await {
            Ok(leader) => {
                let leader = members(cluster).get(leader).cloned().unwrap_or_default();
                return (StatusCode::OK, leader);
            }
            Err(error) => Err(error),
        },
        (&Method::GET, "progress") => {
            let (requests, faults) = cluster.progress();
            return (StatusCode::OK, json!({ "requests": requests, "faults": faults }));
        }
        (&Method::GET, "is-permanent") => {
            let mut parameters = url::form_urlencoded::parse(query.as_bytes());
            let is_permanent = parameters.any(|(_, action)| Action::names_permanent_one(&action));
            return (StatusCode::OK, json!({ "is_permanent": is_permanent }));
        }
        (&Method::POST, "kubernetes/save") => {
            return context.told.ask_plane(PlaneOperation::Save).await;
        }
        (&Method::POST, "kubernetes/reset") => {
            return context.told.ask_plane(PlaneOperation::Reset).await;
        }
        (&Method::POST, "start") => {
            context.told.start.notify_one();
            context.told.wait(Turn::Start).await;
            Ok(())
        }
        (&Method::POST, path @ ("starting" | "ready")) => {
            let is_ready = path == "ready";
            let plane = plane_in(query);
            if plane.is_some() {
                cluster.journal().control_plane(is_ready);
            }
            context.told.planes.send_modify(|planes| {
                planes.is_kubernetes |= plane.is_some();
                if is_ready {
                    planes.is_ready = true;
                    planes.starting.retain(|one| Some(*one) != plane);
                } else {
                    planes.has_begun = true;
                    planes.starting.extend(plane);
                }
            });
            if plane.is_some() && !is_ready {
                context.told.wait(Turn::Starting).await;
            }
            Ok(())
        }
        (&Method::POST, path @ ("download/started" | "download/done" | "download/failed")) => {
            let event = match path {
                "download/started" => DownloadEvent::Started,
                "download/done" => DownloadEvent::Done,
                _ => DownloadEvent::Failed,
            };
            let Some(plane) = plane_in(query) else {
                return failure(StatusCode::BAD_REQUEST, &"name the process with ?kubernetes=PID");
            };
            context.told.note_download(cluster.journal(), plane, event);
            if event == DownloadEvent::Started {
                tokio::spawn(
                    Arc::clone(&context.told).watch_download(cluster.journal().clone(), plane),
                );
            }
            Ok(())
        }
        (&Method::POST, "exited") => {
            let mut parameters: HashMap<String, String> =
                url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
            let Some(code) = parameters.get("code").and_then(|code| code.parse().ok()) else {
                return failure(
                    StatusCode::BAD_REQUEST,
                    &"give the exit code, as in /exited?code=1",
                );
            };
            cluster.journal().exited(InstanceExit { name: parameters.remove("instance"), code });
            cluster.journal().started();
            Ok(())
        }
        (&Method::POST, "end") => {
            let exception =
                url::form_urlencoded::parse(query.as_bytes()).next().map(|(name, text)| {
                    let raised = match &*name {
                        "assertion" => Raised::Assertion,
                        "crash" => Raised::Crash,
                        "error" => Raised::Error,
                        _ => {
                            return Err(format!(
                                "there is no parameter {name:?}; use assertion, crash or error"
                            ));
                        }
                    };
                    Ok(Exception { raised, text: text.into_owned() })
                });
            let exception = match exception.transpose() {
                Ok(exception) => exception,
                Err(error) => return failure(StatusCode::BAD_REQUEST, &error),
            };
            let has_passed = exception.is_none();
            cluster.journal().test_ended(exception);
            context.told.has_passed.send_replace(Some(has_passed));
            context.told.wait(Turn::End).await;
            Ok(())
        }
        (_, path @ ("members" | "leader" | "report")) => {
            let text = format!("there is no {method} /{path}; use GET /{path}");
            return failure(StatusCode::METHOD_NOT_ALLOWED, &text);
        }
        (&Method::POST, _) => match Action::from_url(written, query) {
            Ok(action) => {
                names_all = action.targets().contains(&Target::All);
                let done = cluster.apply(&action).await;
                if let (Action::AddClient(name), Ok(())) = (&action, &done)
                    && let Ok(endpoints) = cluster.add_client(name).await
                {
                    return (StatusCode::OK, json!({ "endpoints": endpoints }));
                }
                done
            }
            Err(error) => return failure(StatusCode::BAD_REQUEST, &error),
        },
        (_, path)
            if Action::check_name(path, &[]).is_ok()
                || ["schedule", "start", "end"].contains(&path) =>
        {
            let text = format!("there is no {method} /{path}; use POST /{path}");
            return failure(StatusCode::METHOD_NOT_ALLOWED, &text);
        }
        (_, path) => {
            let text = format!(
                "there is no {method} /{path}; use GET /members, GET /leader, or POST for an action such as \
                 POST /kill-leader"
            );
            return failure(StatusCode::NOT_FOUND, &text);
        }
    };
    match done {
        Ok(()) => (StatusCode::OK, json!({ "members": members(cluster) })),
        Err(error @ (Error::NoMember { .. } | Error::NoClient { .. } | Error::NoLease(_))) => {
            failure(StatusCode::NOT_FOUND, &error)
        }
        Err(error @ Error::Invalid(_)) => failure(StatusCode::BAD_REQUEST, &error),
        // The action is for one member.
        Err(error @ Error::Nobody(_)) if names_all => failure(StatusCode::BAD_REQUEST, &error),
        Err(error) => failure(StatusCode::CONFLICT, &error),
    }
}

/// `action` is empty, or the path of an action.
fn faults_without_effect(cluster: &Cluster, action: &str, query: &str) -> (StatusCode, Value) {
    let only = match action.trim_matches('/') {
        "" => None,
        _ => match Action::from_url(action, query) {
            Ok(action) => Some(action),
            Err(error) => return failure(StatusCode::BAD_REQUEST, &error),
        },
    };
    (StatusCode::OK, json!({ "faults": cluster.take_warnings(only.as_ref()) }))
}

fn failure(status: StatusCode, error: &impl ToString) -> (StatusCode, Value) {
    (status, json!({ "error": error.to_string() }))
}
