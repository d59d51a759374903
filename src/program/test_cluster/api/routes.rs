//! The routes of the API, each with its function.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{self, MethodRouter};
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode, Uri};
use kvorum::testing::{Action, Error, Schedule, Target, Timeline};
use kvorum_server::config::{decode_text, parse_duration};
use kvorum_testing::failover::InstanceExit;
use kvorum_testing::trace::download::DownloadEvent;
use kvorum_testing::trace::{Exception, Raised};
use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};
use rustix::process::Pid;
use serde_json::json;
use tokio::sync::oneshot;

use super::call::{Call, Context, Failure, Json, SentUri};
use super::overview;
use super::site::check_site;
use super::told::{PlaneOperation, PlaneRequest, Turn, time_of};
use crate::program::test_cluster::members;
use crate::program::test_cluster::report::{check_limit, format};

/// The header with the reason why a schedule has failed, encoded as in a URL. The body is its report.
pub(crate) const FAILED: &str = "kvorum-failed";

const WITHOUT_EFFECT: &str = "/faults-without-effect";

type Answer = Result<Json, Failure>;

pub(super) fn router(context: Arc<Context>) -> Router {
    let routes = Router::new()
        .route("/", routing::get(addresses).fallback(action))
        .route("/members", get(async |call: Call| all_members(&call)))
        .route("/leader", get(leader))
        .route("/progress", get(progress))
        .route("/is-permanent", get(is_permanent))
        .route("/report", get(async |call: Call| report(&call, None).await))
        .route("/schedule", post(async |call: Call| report(&call, Some(&call.body)).await))
        .route("/start", post(start))
        .route("/starting", post(starting))
        .route("/ready", post(ready))
        .route("/exited", post(exited))
        .route("/end", post(end))
        .route("/download/started", post(|call| download(call, DownloadEvent::Started)))
        .route("/download/done", post(|call| download(call, DownloadEvent::Done)))
        .route("/download/failed", post(|call| download(call, DownloadEvent::Failed)))
        .route("/kubernetes/save", post(|call| ask_plane(call, PlaneOperation::Save)))
        .route("/kubernetes/reset", post(|call| ask_plane(call, PlaneOperation::Reset)))
        .route("/kubernetes/failure", post(failure))
        .route("/kubernetes/attach", post(attach))
        .route(WITHOUT_EFFECT, post(faults_without_effect))
        .route(&format!("{WITHOUT_EFFECT}/{{*action}}"), post(faults_without_effect))
        .fallback(action)
        .with_state(context);
    // A layer of `routes` itself would run only after the route is chosen.
    Router::new().fallback_service(routes).layer(middleware::from_fn(admit))
}

fn get<T: 'static>(handler: impl Handler<T, Arc<Context>>) -> MethodRouter<Arc<Context>> {
    routing::get(handler)
        .fallback(async |method: Method, uri: Uri| wrong_method(&method, uri.path(), &Method::GET))
}

fn post<T: 'static>(handler: impl Handler<T, Arc<Context>>) -> MethodRouter<Arc<Context>> {
    routing::post(handler)
        .fallback(async |method: Method, uri: Uri| wrong_method(&method, uri.path(), &Method::POST))
}

fn wrong_method(given: &Method, path: &str, right: &Method) -> Failure {
    Failure::new(
        StatusCode::METHOD_NOT_ALLOWED,
        format!("there is no {given} {path}; use {right} {path}"),
    )
}

/// Refuses other sites, decodes and trims the path, and runs the route to its end.
async fn admit(mut request: Request, route: Next) -> Result<Response, Failure> {
    let uri = request.uri().clone();
    check_site(&uri, request.headers())
        .map_err(|reason| Failure::new(StatusCode::FORBIDDEN, reason))?;
    let decoded = percent_decode_str(uri.path()).decode_utf8_lossy();
    // Only the path of an action can be invalid after decoding, and that needs no route.
    if let Ok(plain) = format!("/{}", decoded.trim_matches('/')).parse() {
        *request.uri_mut() = plain;
    }
    request.extensions_mut().insert(SentUri(uri));
    // If the client disconnects, the action still takes effect as a whole.
    tokio::spawn(route.run(request)).await.map_err(|panic| {
        let text = format!("the action failed: {panic}; please report this bug");
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    })
}

fn all_members(call: &Call) -> Json {
    Json(json!({ "members": members(&call.cluster) }))
}

async fn addresses(call: Call) -> Json {
    Json(overview(&call.cluster, &call.context.control))
}

async fn leader(call: Call) -> Answer {
    let leader = call.cluster.leader().await?;
    Ok(Json(members(&call.cluster).get(leader).cloned().unwrap_or_default()))
}

async fn progress(call: Call) -> Json {
    let (requests, faults) = call.cluster.progress();
    Json(json!({ "requests": requests, "faults": faults }))
}

async fn is_permanent(call: Call) -> Json {
    let is_permanent =
        call.parameters().iter().any(|(_, action)| Action::names_permanent_one(action));
    Json(json!({ "is_permanent": is_permanent }))
}

/// Any path without a route of its own.
async fn action(method: Method, call: Call) -> Answer {
    if method != Method::POST {
        let path = percent_decode_str(&call.path).decode_utf8_lossy();
        if Action::check_name(path.trim_matches('/'), &[]).is_ok() {
            return Err(wrong_method(&method, &path, &Method::POST));
        }
        let text = format!(
            "there is no {method} {path}; use GET /members, GET /leader, or POST for an action such as \
             POST /kill-leader"
        );
        return Err(Failure::new(StatusCode::NOT_FOUND, text));
    }
    let action = Action::from_url(&call.path, &call.options()).map_err(Failure::bad_request)?;
    match call.cluster.apply(&action).await {
        // The action is for one member.
        Err(error @ Error::Nobody(_)) if action.targets().contains(&Target::All) => {
            return Err(Failure::bad_request(error));
        }
        done => done?,
    }
    if let Action::AddClient(name) = &action
        && let Ok(endpoints) = call.cluster.add_client(name).await
    {
        return Ok(Json(json!({ "endpoints": endpoints })));
    }
    Ok(all_members(&call))
}

async fn faults_without_effect(call: Call) -> Answer {
    let action = call
        .path
        .split_once(WITHOUT_EFFECT)
        .map(|(_, action)| action)
        .filter(|action| !action.trim_matches('/').is_empty());
    let only = action.map(|action| Action::from_url(action, &call.options())).transpose();
    let only = only.map_err(Failure::bad_request)?;
    Ok(Json(json!({ "faults": call.cluster.take_warnings(only.as_ref()) })))
}

/// The report of a schedule, which is run first, or that of the cluster.
async fn report(call: &Call, schedule: Option<&[u8]>) -> Result<Response, Failure> {
    let (mut name, mut limit) = ("json".into(), None);
    for (parameter, value) in url::form_urlencoded::parse(call.query.as_bytes()) {
        match &*parameter {
            "format" => name = value,
            "max-unavailable" => {
                let wrong = |error| Failure::bad_request(format!("{parameter}: {error}"));
                limit = Some(parse_duration(&value).map_err(wrong)?);
            }
            _ => {
                return Err(Failure::bad_request(format!(
                    "there is no parameter {parameter:?}; use format or max-unavailable"
                )));
            }
        }
    }
    let unknown = || {
        Failure::bad_request(format!(
            "there is no format {name:?}; use json, html, svg, text or xml"
        ))
    };
    let (_, media_type, render) = format(&name).ok_or_else(unknown)?;
    let mut timeline = match schedule {
        None => call.cluster.report(),
        Some(bytes) => run_schedule(call, bytes).await.map_err(Failure::bad_request)?,
    };
    check_limit(&mut timeline, limit);
    let verdict = timeline.verdict();
    let reason = utf8_percent_encode(&verdict.reason, CONTROLS).to_string();
    let failed = (!verdict.has_passed).then_some([(FAILED, reason)]);
    Ok(([(CONTENT_TYPE, media_type)], failed, render(&timeline)).into_response())
}

async fn run_schedule(call: &Call, bytes: &[u8]) -> Result<Timeline, String> {
    let text = decode_text(bytes).map_err(|error| format!("{error}; send UTF-8"))?;
    let schedule = text.parse::<Schedule>().map_err(|error| error.to_string())?;
    if text.trim().is_empty() {
        return Err("the schedule is empty; send it as the body of the request".to_owned());
    }
    let run = call.cluster.run(&schedule);
    let run = if call.context.writes_keys { run } else { run.without_keys() };
    run.await.map_err(|error| error.to_string())
}

async fn start(call: Call) -> Json {
    call.context.told.start.notify_one();
    call.context.told.wait(Turn::Start).await;
    all_members(&call)
}

/// The process in the parameter `kubernetes=PID`.
fn plane_in(call: &Call) -> Option<Pid> {
    let id: u32 = call.parameter("kubernetes")?.parse().ok()?;
    Pid::from_raw(id.try_into().ok()?)
}

async fn starting(call: Call) -> Json {
    let plane = plane_in(&call);
    if plane.is_some() {
        call.cluster.journal().control_plane(false);
    }
    call.context.told.planes.send_modify(|planes| {
        planes.is_kubernetes |= plane.is_some();
        planes.has_begun = true;
        planes.starting.extend(plane);
    });
    if plane.is_some() {
        call.context.told.wait(Turn::Starting).await;
    }
    all_members(&call)
}

async fn ready(call: Call) -> Json {
    let plane = plane_in(&call);
    if plane.is_some() {
        call.cluster.journal().control_plane(true);
    }
    call.context.told.planes.send_modify(|planes| {
        planes.is_kubernetes |= plane.is_some();
        planes.is_ready = true;
        planes.starting.retain(|one| Some(*one) != plane);
    });
    all_members(&call)
}

async fn download(call: Call, event: DownloadEvent) -> Answer {
    let plane = plane_in(&call)
        .ok_or_else(|| Failure::bad_request("name the process with ?kubernetes=PID"))?;
    let (told, journal) = (&call.context.told, call.cluster.journal());
    told.note_download(journal, plane, event);
    if event == DownloadEvent::Started {
        tokio::spawn(Arc::clone(told).watch_download(journal.clone(), plane));
    }
    Ok(all_members(&call))
}

async fn exited(call: Call) -> Answer {
    let code = call.parameter("code").and_then(|code| code.parse().ok());
    let code =
        code.ok_or_else(|| Failure::bad_request("give the exit code, as in /exited?code=1"))?;
    call.cluster.journal().exited(InstanceExit { name: call.parameter("instance"), code });
    call.cluster.journal().started();
    Ok(all_members(&call))
}

async fn end(call: Call) -> Answer {
    let exception = call.parameters().into_iter().next().map(exception).transpose()?;
    let has_passed = exception.is_none();
    call.cluster.journal().test_ended(exception);
    call.context.told.has_passed.send_replace(Some(has_passed));
    call.context.told.wait(Turn::End).await;
    Ok(all_members(&call))
}

fn exception((parameter, text): (String, String)) -> Result<Exception, Failure> {
    let raised = match parameter.as_str() {
        "assertion" => Raised::Assertion,
        "crash" => Raised::Crash,
        "error" => Raised::Error,
        _ => {
            let text =
                format!("there is no parameter {parameter:?}; use assertion, crash or error");
            return Err(Failure::bad_request(text));
        }
    };
    Ok(Exception { raised, text })
}

async fn failure(call: Call) -> Answer {
    let began =
        time_of(&call.parameter("began").unwrap_or_default()).map_err(Failure::bad_request)?;
    let name = call.parameter("name").unwrap_or_else(|| "the test".to_owned());
    ask_plane(call, PlaneOperation::Failure { name, began }).await
}

async fn attach(call: Call) -> Answer {
    let directory = call.parameter("directory").unwrap_or_default();
    let manifests = call.parameters().into_iter().filter(|(name, _)| name == "apply");
    let manifests = manifests.map(|(_, path)| path).collect();
    let failures = call.parameter("failures").map(Into::into);
    ask_plane(call, PlaneOperation::Attach { directory, manifests, failures }).await
}

async fn ask_plane(call: Call, operation: PlaneOperation) -> Answer {
    let Some(plane) = call.context.told.plane.get() else {
        let text = "this cluster has no control plane; use `kvorum kubernetes --write-out=json`";
        return Err(Failure::new(StatusCode::NOT_FOUND, text));
    };
    let (answer, answered) = oneshot::channel();
    // After a failure, the sender of the answer is dropped too.
    let _ = plane.send(PlaneRequest { operation, answer }).await;
    let answer = answered
        .await
        .unwrap_or_else(|_| Err("the control plane has stopped; see its log".to_owned()));
    answer.map(Json).map_err(|error| Failure::new(StatusCode::CONFLICT, error))
}
