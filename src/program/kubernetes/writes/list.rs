//! The lines that say what has happened in a test: its writes, and the requests that were refused or had no effect.

use kvorum::saved_state::{ChangeKind, Field};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::request::{Outcome, Request};
use super::writers::{Write, Writers};

/// The writer of a change without a request in the audit log.
pub(super) const UNKNOWN: &str = "unknown";
/// Each write can change these, or each object has them.
const BOOKKEEPING: [&str; 4] = [
    ".metadata.creationTimestamp",
    ".metadata.generation",
    ".metadata.resourceVersion",
    ".metadata.uid",
];
/// A longer value is often a hash or a certificate.
const SHORT_VALUE_BYTES_MAX: usize = 60;
/// The ends of the fields with which a client shows that it is alive.
const HEARTBEATS: [&str; 3] = [".renewTime", ".lastHeartbeatTime", ".lastProbeTime"];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Sort {
    Change,
    Heartbeat,
    WithoutEffect,
    /// With its status code.
    Refusal(u64),
}

pub(super) struct Line {
    pub(super) sort: Sort,
    /// The revision of the store after it.
    pub(super) revision: i64,
    /// Since the beginning of the test.
    pub(super) seconds: f64,
    pub(super) writer: String,
    pub(super) is_of_control_plane: bool,
    pub(super) verb: String,
    /// A kind, or the resource of a request.
    pub(super) kind: String,
    pub(super) name: String,
    /// Those of the changed fields.
    pub(super) paths: String,
    pub(super) details: Vec<Detail>,
}

pub(super) enum Detail {
    /// A field of a new object.
    First(Field),
    Changed(Field),
    Text(String),
}

/// The part of a control plane's history that belongs to a test.
#[derive(Clone, Copy)]
pub(super) struct Period {
    /// The revision before it.
    pub(super) revision: i64,
    pub(super) began: OffsetDateTime,
    pub(super) ended: OffsetDateTime,
}

impl Period {
    fn seconds(self, time: OffsetDateTime) -> f64 {
        (time - self.began).as_seconds_f64()
    }
}

/// `writes` are in the order of their revisions, and so is the result.
pub(super) fn lines(writes: &[Write], writers: &Writers, period: Period) -> Vec<Line> {
    let others = writers.requests.iter().filter(|request| {
        (period.began..=period.ended).contains(&request.ended)
            && matches!(request.outcome, Outcome::Refused { .. } | Outcome::Unchanged)
    });
    let mut others = others.peekable();
    let (mut lines, mut revision, mut time) = (Vec::new(), period.revision, None);
    for write in writes {
        let cause = writers.causes(write).first().copied();
        // Requests can end in another order than they are stored.
        time = time.max(cause.map(|request| request.ended));
        while let Some(request) = others.next_if(|request| Some(request.ended) < time) {
            lines.push(of_request(request, revision, period));
        }
        revision = write.revision;
        let is_earlier = time.is_some_and(|time| time < period.began);
        if is_earlier || (cause.is_none() && writers.is_during_reset(revision)) {
            continue;
        }
        let seconds = time.map_or(0.0, |time| period.seconds(time));
        lines.extend(of_write(write, cause, writers, seconds));
    }
    lines.extend(others.map(|request| of_request(request, revision, period)));
    lines
}

fn of_request(request: &Request, revision: i64, period: Period) -> Line {
    let (sort, detail) = match &request.outcome {
        Outcome::Refused { code, reason } => {
            (Sort::Refusal(*code), format!("is refused with {code}: {reason}"))
        }
        _ => (Sort::WithoutEffect, "changes nothing".to_owned()),
    };
    Line {
        sort,
        revision,
        seconds: period.seconds(request.ended),
        writer: request.writer.clone(),
        is_of_control_plane: request.is_of_control_plane,
        verb: request.verb.clone(),
        kind: request.resource.clone(),
        name: request.name.clone(),
        paths: String::new(),
        details: vec![Detail::Text(detail)],
    }
}

/// Returns `None` for a key in which the API server keeps something else than an object.
fn of_write(
    write: &Write,
    cause: Option<&Request>,
    writers: &Writers,
    seconds: f64,
) -> Option<Line> {
    let change = &write.change;
    let (kind, name) = match change.object.as_ref().filter(|object| !object.name.is_empty()) {
        Some(object) if object.namespace.is_empty() => (object.kind.clone(), object.name.clone()),
        Some(object) => (object.kind.clone(), format!("{}/{}", object.namespace, object.name)),
        None => cause.map(|request| (request.resource.clone(), request.name.clone()))?,
    };
    // An encrypted value has no fields, only bytes that differ.
    let mut fields =
        if change.object.is_some() { Vec::from_iter(&change.fields) } else { Vec::new() };
    fields.retain(|field| !BOOKKEEPING.contains(&field.path.as_str()));
    fields.sort_by_key(|field| rank(field, change.kind));
    // Neither a request nor a field would explain this line.
    if cause.is_none() && change.kind == ChangeKind::Changed && fields.is_empty() {
        return None;
    }
    let is_heartbeat = |field: &&Field| HEARTBEATS.iter().any(|end| field.path.ends_with(end));
    let only_beats =
        change.kind == ChangeKind::Changed && !fields.is_empty() && fields.iter().all(is_heartbeat);
    let mut details =
        Vec::from_iter(fields.iter().map(|field| match (change.kind, &*field.path) {
            (ChangeKind::Added, _) => Detail::First((*field).clone()),
            // No other field differs.
            (_, "value") => Detail::Text("changes only .metadata.managedFields".to_owned()),
            _ => Detail::Changed((*field).clone()),
        }));
    let verb = match (change.kind, cause.map(|request| &*request.verb)) {
        (ChangeKind::Added, _) => "create",
        (ChangeKind::Deleted, Some("update" | "patch")) => {
            details.push(Detail::Text("by removing its last finalizer".to_owned()));
            "delete"
        }
        (ChangeKind::Deleted, _) => "delete",
        // The request is a binding or an eviction, or is not known.
        (ChangeKind::Changed, Some("create") | None) => "update",
        (ChangeKind::Changed, Some(verb)) => verb,
    };
    Some(Line {
        sort: if only_beats { Sort::Heartbeat } else { Sort::Change },
        revision: write.revision,
        seconds,
        writer: writers.name(write).unwrap_or_else(|| UNKNOWN.to_owned()),
        is_of_control_plane: cause.is_some_and(|request| request.is_of_control_plane),
        verb: verb.to_owned(),
        kind,
        name,
        paths: fields.iter().map(|field| field.path.as_str()).collect(),
        details,
    })
}

/// A screen has room only for the first fields, so those that tell most come first.
fn rank(field: &Field, kind: ChangeKind) -> u8 {
    let is_long = |value: &Value| value.to_string().len() > SHORT_VALUE_BYTES_MAX;
    match field.path.as_str() {
        ".metadata.deletionTimestamp" | ".reason" | ".message" => 0,
        path if path.ends_with("last-applied-configuration") => 4,
        path if ["Time", "Timestamp", ".observedGeneration"]
            .iter()
            .any(|end| path.ends_with(end)) =>
        {
            3
        }
        _ if field.saved.is_none() && field.current == Some(json!({})) => 3,
        path if kind == ChangeKind::Added && path.starts_with(".metadata.") => 2,
        _ if [&field.saved, &field.current].into_iter().flatten().any(is_long) => 2,
        _ => 1,
    }
}
