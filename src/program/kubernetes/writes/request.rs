//! One entry of the audit log: who has sent a request, and what has become of it.

use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::program::json::{field, items, text};

/// The user of the API server's own controllers.
pub(super) const API_SERVER: &str = "system:apiserver";
/// The Go package adds this and the name of a manager or its controller to the user agent.
const MANAGER_MARK: &str = " kvorum-writer=";
const CONTROL_PLANE: [&str; 4] =
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kvorum"];
const WRITES: [&str; 5] = ["create", "update", "patch", "delete", "deletecollection"];
/// Errors with these reasons quote no part of an object.
const REASONS_WITHOUT_VALUES: [&str; 2] = ["AlreadyExists", "NotFound"];

pub(super) struct Request {
    pub(super) began: OffsetDateTime,
    pub(super) ended: OffsetDateTime,
    pub(super) writer: String,
    /// Whether that is one of Kubernetes' own controllers, or kvorum in the place of a kubelet.
    pub(super) is_of_control_plane: bool,
    pub(super) verb: String,
    /// As in an RBAC rule, such as `deployments/status`.
    pub(super) resource: String,
    /// `NAMESPACE/NAME`, `NAME`, or `in NAMESPACE`.
    pub(super) name: String,
    pub(super) outcome: Outcome,
}

#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Refused {
        code: u64,
        reason: String,
    },
    /// The object has this revision afterwards. An earlier request can have written it.
    Stored {
        uid: String,
        revision: i64,
    },
    /// The object had its revision before the request.
    Unchanged,
    /// The object with this UID is gone.
    Deleted(String),
    /// These objects are gone, unless they wait for a finalizer or a kubelet.
    DeletedCollection(Vec<String>),
    /// The pod has a node now.
    Bound,
    Evicted,
}

impl Request {
    /// Returns `None` for a request that explains nothing, such as a read that has succeeded.
    pub(super) fn parse(entry: &Value) -> Option<Request> {
        let (verb, writer) = (text(entry, "/verb"), writer(entry));
        let is_write = WRITES.contains(&verb);
        let outcome = match field(entry, "/responseStatus/code").as_u64()? {
            ..400 if is_write && !is_dry_run(entry) => effect(entry)?,
            ..400 => return None,
            // Clients expect these, and the last one comes while a cache of the API server is new.
            404 | 410 | 429 if !is_write => return None,
            // These retry by themselves, and kvorum's probes of policies are meant to be refused.
            _ if text(entry, "/user/username") == API_SERVER || writer == "kvorum" => return None,
            code => Outcome::Refused { code, reason: reason(entry) },
        };
        let joined = |pointers: [&str; 2]| {
            let parts = pointers.map(|pointer| text(entry, pointer));
            Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("/")
        };
        // A namespace is its own namespace there.
        let name = match text(entry, "/objectRef/resource") {
            "namespaces" => text(entry, "/objectRef/name").to_owned(),
            _ if text(entry, "/objectRef/name").is_empty() => field(entry, "/objectRef/namespace")
                .as_str()
                .map(|name| format!("in {name}"))
                .unwrap_or_default(),
            _ => joined(["/objectRef/namespace", "/objectRef/name"]),
        };
        let time = |pointer| OffsetDateTime::parse(text(entry, pointer), &Rfc3339).ok();
        Some(Request {
            began: time("/requestReceivedTimestamp")?,
            ended: time("/stageTimestamp")?,
            writer,
            is_of_control_plane: CONTROL_PLANE.contains(&program(entry)),
            verb: verb.to_owned(),
            resource: joined(["/objectRef/resource", "/objectRef/subresource"]),
            name,
            outcome,
        })
    }
}

fn parameter(entry: &Value, name: &str) -> Option<String> {
    let (_, query) = text(entry, "/requestURI").split_once('?')?;
    let mut parameters = url::form_urlencoded::parse(query.as_bytes());
    parameters.find(|(given, _)| given == name).map(|(_, value)| value.into_owned())
}

/// A delete and an eviction have their options in the body.
fn is_dry_run(entry: &Value) -> bool {
    let in_body = ["/requestObject/dryRun", "/requestObject/deleteOptions/dryRun"];
    let has_options = text(entry, "/verb").starts_with("delete")
        || text(entry, "/objectRef/subresource") == "eviction";
    parameter(entry, "dryRun").is_some()
        || (has_options && in_body.iter().any(|pointer| items(entry, pointer).next().is_some()))
}

fn program(entry: &Value) -> &str {
    text(entry, "/userAgent").split(['/', ' ']).next().unwrap_or_default()
}

/// The program, with its field manager and its user if these tell more.
fn writer(entry: &Value) -> String {
    let user = entry.get("impersonatedUser").unwrap_or(field(entry, "/user"));
    let (name, agent) = (text(user, "/username"), text(entry, "/userAgent"));
    let program = program(entry);
    let mut writer = match (agent.split_once(MANAGER_MARK), program) {
        (Some((_, manager)), _) => manager,
        // The agent ends with the controller's name, perhaps as that of a service account.
        (None, "kube-controller-manager") => {
            return agent.rsplit(['/', ':']).next().unwrap_or(program).to_owned();
        }
        (None, "kube-apiserver" | "kube-scheduler") => return program.to_owned(),
        (None, "") => return name.to_owned(),
        (None, _) => program,
    }
    .to_owned();
    if let Some(manager) = parameter(entry, "fieldManager")
        && !manager.starts_with(program)
        // The name of a controller tells more.
        && !writer.contains('/')
    {
        writer += &format!("[{manager}]");
    }
    if name != "admin" {
        writer += &format!(" as {}", name.trim_start_matches("system:serviceaccount:"));
    }
    writer
}

/// What a write has done. `None` if it stores nothing.
fn effect(entry: &Value) -> Option<Outcome> {
    let (verb, response) = (text(entry, "/verb"), field(entry, "/responseObject"));
    let uid_of = |object: &Value| text(object, "/metadata/uid").to_owned();
    match (verb, text(entry, "/objectRef/subresource")) {
        (_, "binding") => return Some(Outcome::Bound),
        (_, "eviction") => return Some(Outcome::Evicted),
        ("deletecollection", _) => {
            return Some(Outcome::DeletedCollection(
                items(response, "/items").map(uid_of).collect(),
            ));
        }
        ("delete", _) if text(response, "/kind") == "Status" => {
            return Some(Outcome::Deleted(text(response, "/details/uid").to_owned()));
        }
        _ => {}
    }
    let revision = text(response, "/metadata/resourceVersion");
    let is_terminating = !text(response, "/metadata/deletionTimestamp").is_empty();
    let is_gone = if is_terminating { !delays_deletion(response) } else { verb == "delete" };
    if is_gone {
        return Some(Outcome::Deleted(uid_of(response)));
    }
    let stored = Outcome::Stored { uid: uid_of(response), revision: revision.parse().ok()? };
    let is_unchanged = text(entry, "/requestObject/metadata/resourceVersion") == revision;
    Some(if is_unchanged { Outcome::Unchanged } else { stored })
}

fn delays_deletion(object: &Value) -> bool {
    let is_namespace = text(object, "/kind") == "Namespace";
    items(object, "/metadata/finalizers").next().is_some()
        || (is_namespace && items(object, "/spec/finalizers").next().is_some())
        || field(object, "/metadata/deletionGracePeriodSeconds").as_u64() > Some(0)
}

/// The message of an error. One about a Secret can quote its values, so only the parts that cannot are kept.
fn reason(entry: &Value) -> String {
    let status = field(entry, "/responseStatus");
    let (reason, message) = (text(status, "/reason"), text(status, "/message"));
    let is_secret = text(entry, "/objectRef/resource").contains("secret");
    let is_of_rbac = text(entry, "/annotations/authorization.k8s.io~1decision") == "forbid";
    let webhook = message.split_once(" denied the request").map(|(webhook, _)| webhook);
    if message.is_empty() {
        return reason.to_owned();
    }
    if !is_secret || is_of_rbac {
        return message.to_owned();
    }
    if let Some(webhook) = webhook.filter(|text| text.starts_with("admission webhook ")) {
        return format!("{webhook} denied the request (its message is hidden)");
    }
    if REASONS_WITHOUT_VALUES.contains(&reason) {
        return message.to_owned();
    }
    let fields = Vec::from_iter(items(status, "/details/causes").map(|one| text(one, "/field")));
    format!("{reason} {}", fields.join(", ")).trim().to_owned() + " (the message is hidden)"
}
