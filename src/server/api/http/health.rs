//! `/health`, and `/livez` and `/readyz` with a path for each of their checks.
//!
//! A request with another method than GET does no read.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use http::{Method, StatusCode};
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{AlarmMember, AlarmType};
use url::form_urlencoded;

use super::{
    CONTENT_TYPE_OPTIONS, Endpoints, HealthSource, NOSNIFF, error, method_not_allowed, plain,
};

/// The routes of all health checks.
pub(super) fn routes<H: HealthSource>() -> Router<Arc<Endpoints<H>>> {
    let mut router = Router::new().route("/health", any(health::<H>));
    for probe in [LIVEZ, READYZ] {
        let all = move |State(endpoints): State<Arc<Endpoints<H>>>, request: Request| {
            let excluded = Query::of(&request).all("exclude");
            let checks = probe.checks.iter().filter(|check| !excluded.contains(check.name()));
            run(endpoints, probe.name, checks.copied().collect(), request)
        };
        router = router.route(&format!("/{}", probe.name), any(all));
        for &check in probe.checks {
            let one = move |State(endpoints): State<Arc<Endpoints<H>>>, request: Request| {
                run(endpoints, probe.name, vec![check], request)
            };
            router = router.route(&format!("/{}/{}", probe.name, check.name()), any(one));
        }
    }
    router
}

/// `/livez` or `/readyz`.
#[derive(Clone, Copy)]
struct Probe {
    name: &'static str,
    checks: &'static [Check],
}

const LIVEZ: Probe = Probe { name: "livez", checks: &[Check::SerializableRead] };
const READYZ: Probe = Probe {
    name: "readyz",
    // The NOSPACE alarm is not checked here, because such a member still serves reads and deletes.
    checks: &[
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
    ],
};

#[derive(Debug, Clone, Copy)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    async fn run<H: HealthSource>(self, endpoints: &Endpoints<H>) -> Result<(), String> {
        match self {
            Check::DataCorruption => {
                let corrupt = |alarm: &AlarmMember| alarm.alarm() == AlarmType::Corrupt;
                if endpoints.source.alarms().iter().any(corrupt) {
                    return Err("alarm activated: CORRUPT".to_owned());
                }
                Ok(())
            }
            Check::SerializableRead => endpoints.read(true).await,
            Check::LinearizableRead if endpoints.source.is_draining() => {
                Err("this member sends its clients to the others; its log says why".to_owned())
            }
            Check::LinearizableRead => endpoints.read(false).await,
            Check::NonLearner => {
                if endpoints.source.is_learner() {
                    return Err("not supported for learner".to_owned());
                }
                Ok(())
            }
        }
    }
}

impl<H: HealthSource> Endpoints<H> {
    /// Does one read. An error is the same text as in etcd.
    async fn read(&self, serializable: bool) -> Result<(), String> {
        let read = self.source.read(serializable);
        match tokio::time::timeout(self.request_timeout, read).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) if serializable => Err("context deadline exceeded".to_owned()),
            // The read has the same timeout, which can expire first.
            Err(_) => Err(Error::Timeout.to_string()),
        }
    }

    /// The reason why `/health` reports unhealthy, if it does.
    async fn ailment(&self, excluded: &BTreeSet<String>, serializable: bool) -> Option<String> {
        for alarm in self.source.alarms() {
            let kind = AlarmType::try_from(alarm.alarm);
            // Go prints the number of an enum value that has no name.
            let name = kind.map_or(alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned());
            if excluded.contains(&name) {
                continue;
            }
            let known = matches!(kind, Ok(AlarmType::Nospace | AlarmType::Corrupt));
            return Some(format!("ALARM {}", if known { &name } else { "UNKNOWN" }));
        }
        if !serializable && !self.source.has_leader() {
            return Some("RAFT NO LEADER".to_owned());
        }
        self.read(serializable).await.err().map(|error| format!("RANGE ERROR:{error}"))
    }
}

async fn health<H: HealthSource>(
    State(endpoints): State<Arc<Endpoints<H>>>,
    request: Request,
) -> Response {
    if request.method() != Method::GET {
        return method_not_allowed();
    }
    let query = Query::of(&request);
    drop(request);
    let serializable = query.first("serializable") == Some("true");
    match endpoints.ailment(&query.all("exclude"), serializable).await {
        None => {
            endpoints.metrics.server_health_success.inc();
            plain(r#"{"health":"true","reason":""}"#)
        }
        Some(reason) => {
            endpoints.metrics.server_health_failures.inc();
            tracing::warn!(reason, "/health is false");
            // `serde_json` sorts the keys, which results in etcd's order.
            let body = serde_json::json!({ "health": "false", "reason": reason });
            error(StatusCode::SERVICE_UNAVAILABLE, &body.to_string())
        }
    }
}

async fn run<H: HealthSource>(
    endpoints: Arc<Endpoints<H>>,
    probe: &'static str,
    checks: Vec<Check>,
    request: Request,
) -> Response {
    if request.method() != Method::GET {
        return method_not_allowed();
    }
    let verbose = Query::of(&request).first("verbose").is_some();
    drop(request);
    let mut report = String::new();
    let mut healthy = true;
    for check in checks {
        let name = check.name();
        let result = check.run(&endpoints).await;
        let status = if result.is_ok() { "success" } else { "error" };
        let metrics = &endpoints.metrics;
        metrics.server_healthcheck.with_label_values(&[probe, name]).set(result.is_ok().into());
        metrics.server_healthchecks_total.with_label_values(&[probe, name, status]).inc();
        // Writing to a String cannot fail.
        let _ = match result {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(reason) => {
                healthy = false;
                writeln!(report, "[-]{name} failed: {reason}")
            }
        };
    }
    // Low disk space is only a warning, which etcd does not have. Such a member still serves reads
    // and deletes, and a restart would not free any space.
    if probe == READYZ.name
        && let Some(reason) = endpoints.source.disk_shortage()
    {
        let _ = writeln!(report, "[!]disk_space warning: {reason}");
    }
    if !healthy {
        tracing::warn!(
            probe,
            report,
            "health check failed; check the alarms (etcdctl alarm list), and that a majority of \
             the members is running"
        );
        return error(StatusCode::SERVICE_UNAVAILABLE, &report);
    }
    let mut body = if verbose { report } else { String::new() };
    body.push_str("ok\n");
    let mut response = plain(body);
    response.headers_mut().insert(CONTENT_TYPE_OPTIONS, NOSNIFF);
    response
}

/// The query parameters of a URL.
struct Query(Vec<(String, String)>);

impl Query {
    fn of(request: &Request) -> Query {
        let query = request.uri().query().unwrap_or_default();
        Query(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    fn first(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// All non-empty values of a parameter.
    fn all(&self, name: &str) -> BTreeSet<String> {
        let values = self.0.iter().filter(|(key, value)| key == name && !value.is_empty());
        values.map(|(_, value)| value.clone()).collect()
    }
}
