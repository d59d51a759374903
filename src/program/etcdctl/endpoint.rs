//! `endpoint health`, `status` and `hashkv`: what each endpoint answers.
//!
//! All endpoints are asked at once. The answers are printed in the order of the endpoints.

use std::io::{self, Write as _};
use std::time::Instant;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use kvorum::config::parse_int;
use kvorum::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, HashKvRequest, HashKvResponse, MemberListRequest,
    MemberListResponse, RangeRequest, StatusRequest, StatusResponse,
};
use kvorum_member::pb::rpc::{self, Rpc};
use prost::Message;

use super::json::{self, Json};
use super::notation::quote;
use super::output::{Format, Reply};
use super::text::Text;
use super::{Call, Client, EXIT_BAD_CONNECTION, Failure, fields};
use crate::program::cli::EXIT_ERROR;
use crate::program::cli::table::{human_bytes, table};

/// The flag of commands that can ask all members.
#[derive(Args, Default)]
pub(super) struct Targets {
    /// Run on every member; --endpoints is only used to find them
    #[arg(long, env = "ETCDCTL_CLUSTER")]
    pub(super) cluster: bool,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Prints a checksum of the keys and revisions on each server
    Hashkv {
        #[command(flatten)]
        targets: Targets,
        /// Leave out changes after this revision; 0 leaves out none
        #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
        rev: i64,
    },
    /// Tests that each server answers a read and has no alarm
    Health(Targets),
    /// Shows version, database size and raft state of each server
    Status(Targets),
}

impl Command {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Command::Hashkv { targets, rev } => hashkv(call, targets, rev),
            Command::Health(targets) => health(call, targets),
            Command::Status(targets) => status(call, targets),
        }
    }
}

/// Returns a client for each endpoint of `--endpoints`, or with `--cluster` of all members.
pub(super) fn each(
    call: &Call,
    client: &Client,
    targets: Targets,
) -> Result<Vec<(String, Client)>, Failure> {
    call.no_arguments()?;
    let endpoints = match targets.cluster {
        false => client.settings.endpoints.clone(),
        true => {
            let request = MemberListRequest { linearizable: true };
            let listed = client.call(rpc::MEMBER_LIST, request);
            let MemberListResponse { members, .. } = listed.map_err(|failure| Failure {
                message: format!(
                    "failed to fetch endpoints from etcd cluster member list: {}",
                    failure.message
                ),
                ..failure
            })?;
            members.into_iter().flat_map(|member| member.client_ur_ls).collect()
        }
    };
    let clients = endpoints.into_iter().map(|endpoint| {
        let client = client.only(&endpoint)?;
        Ok((endpoint, client))
    });
    clients.collect()
}

/// The answers of the endpoints, and the last error.
type Answers<A> = (Vec<(String, A)>, Option<String>);

/// Sends a request to each endpoint. Reports those that do not answer as `Failed to get the {what}
/// of endpoint`.
fn ask<Q, A>(
    call: &Call,
    targets: Targets,
    what: &str,
    method: Rpc<Q, A>,
    request: Q,
) -> Result<Answers<A>, Failure>
where
    Q: Message + Copy + 'static,
    A: Message + Default + 'static,
{
    let client = call.connect()?;
    let clients = each(call, &client, targets)?;
    let answers = clients.iter().map(|(_, client)| client.send(method, request));
    let answers = client.block_on(join_all(answers));
    let (mut found, mut problem) = (Vec::new(), None);
    for ((endpoint, _), answer) in clients.iter().zip(answers) {
        match answer {
            Ok(answer) => found.push((endpoint.clone(), answer)),
            Err(Failure { message, exit_code: EXIT_ERROR, .. }) => {
                let _ = writeln!(
                    io::stderr(),
                    "Failed to get the {what} of endpoint {endpoint} ({message})"
                );
                problem = Some(message);
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok((found, problem))
}

/// Returns the time since `start`, as Go writes it: `1.5s`, `18.965849ms`.
pub(super) fn took(start: Instant) -> String {
    written(start.elapsed().as_nanos())
}

fn written(nanos: u128) -> String {
    match nanos {
        0..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", nanos as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{}ms", nanos as f64 / 1e6),
        _ => {
            let (minutes, nanos) = (nanos / 60_000_000_000, nanos % 60_000_000_000);
            let secs = nanos as f64 / 1e9;
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{secs}s"),
                (0, minutes) => format!("{minutes}m{secs}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{secs}s"),
            }
        }
    }
}

/// Returns a JSON object for each endpoint, or `null` without answers.
fn json_of_each<A: Message>(
    json: &Json,
    message: &str,
    name: &str,
    answers: &[(String, A)],
) -> String {
    if answers.is_empty() {
        return "null".to_owned();
    }
    json::array(answers.iter().map(|(endpoint, answer)| {
        let answer = json.message(message, answer);
        json::object(&[("Endpoint", json::string(endpoint)), (name, answer)])
    }))
}

/// The health of an endpoint.
struct Health {
    endpoint: String,
    took: String,
    /// Why it is unhealthy.
    error: Option<String>,
}

struct HealthList(Vec<Health>);

fn health(call: &Call, targets: Targets) -> Result<(), Failure> {
    let client = call.connect()?;
    let clients = each(call, &client, targets)?;
    let checks = clients
        .iter()
        .map(|(endpoint, client)| check(endpoint, client, call.connection.cert.is_some()));
    let list = HealthList(client.block_on(join_all(checks)));
    call.print(&list)?;
    let mut is_unhealthy = false;
    for Health { endpoint, error, .. } in &list.0 {
        let Some(error) = error else { continue };
        is_unhealthy = true;
        if call.output.format == Format::Simple {
            let _ = writeln!(
                io::stderr(),
                "{endpoint} is unhealthy: failed to commit proposal: {error}"
            );
        }
    }
    if is_unhealthy { Err(Failure::new("unhealthy cluster")) } else { Ok(()) }
}

/// Reads a key, for which the member needs a leader, and the alarms.
async fn check(endpoint: &str, client: &Client, has_certificate: bool) -> Health {
    let start = Instant::now();
    let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
    let read = client.send(rpc::RANGE, request).await;
    let mut took = took(start);
    let error = match read {
        // A certificate without a common name is no user, and only users get the alarms through gRPC.
        Err(failure) if has_certificate && failure.is(&kvorum::Error::UserEmpty) => {
            match client.get("/health").await {
                Ok((200, _)) => None,
                Ok((503, text)) => Some(text.trim().replace(char::is_control, " ")),
                other => Some(format!(
                    "Unable to fetch the alarm list from /health ({}); use a certificate with a common name",
                    other.map_or_else(
                        |failure| failure.message,
                        |(code, _)| format!("status {code}")
                    )
                )),
            }
        }
        // The cluster had to answer to refuse it.
        Err(failure) if !failure.is(&kvorum::Error::PermissionDenied) => {
            if failure.exit_code == EXIT_BAD_CONNECTION {
                took.clear();
            }
            Some(failure.message)
        }
        _ => {
            let request = AlarmRequest::default();
            match client.send(rpc::ALARM, request).await {
                Err(_) => Some("Unable to fetch the alarm list".to_owned()),
                Ok(AlarmResponse { alarms, .. }) if alarms.is_empty() => None,
                Ok(AlarmResponse { alarms, .. }) => {
                    let names = alarms.iter().map(|alarm| match alarm.alarm() {
                        AlarmType::None => "UNKNOWN ",
                        AlarmType::Nospace => "NOSPACE ",
                        AlarmType::Corrupt => "CORRUPT ",
                    });
                    Some(format!("Active Alarm(s): {}", names.collect::<String>()))
                }
            }
        }
    };
    Health { endpoint: endpoint.to_owned(), took, error }
}

impl Reply for HealthList {
    fn simple(&self, text: &mut Text) {
        for Health { endpoint, took, error } in &self.0 {
            if error.is_none() {
                text.line(format!(
                    "{endpoint} is healthy: successfully committed proposal: took = {took}"
                ));
            }
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for Health { endpoint, took, error } in &self.0 {
            fields::field(text, "Endpoint", quote(endpoint.as_bytes()));
            fields::field(text, "Health", error.is_none());
            fields::field(text, "Took", took);
            fields::field(text, "Error", error.as_deref().unwrap_or_default());
            text.line("");
        }
        Some(())
    }

    fn json(&self, _: &Json) -> String {
        json::array(self.0.iter().map(|Health { endpoint, took, error }| {
            let mut fields = vec![
                ("endpoint", json::string(endpoint)),
                ("health", error.is_none().to_string()),
                ("took", json::string(took)),
            ];
            fields.extend(error.as_ref().map(|error| ("error", json::string(error))));
            json::object(&fields)
        }))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<String> {
        let rows = self.0.iter().map(|Health { endpoint, took, error }| {
            let error = error.clone().unwrap_or_default();
            vec![endpoint.clone(), error.is_empty().to_string(), took.clone(), error]
        });
        Some(table(&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], &rows.collect::<Vec<_>>()))
    }
}

struct Statuses(Vec<(String, StatusResponse)>);

fn status(call: &Call, targets: Targets) -> Result<(), Failure> {
    let (statuses, problem) = ask(call, targets, "status", rpc::STATUS, StatusRequest {})?;
    call.print(&Statuses(statuses))?;
    // The reason was already reported.
    if problem.is_some() { Err(Failure::new("")) } else { Ok(()) }
}

impl Statuses {
    fn rows(&self) -> Vec<Vec<String>> {
        let bytes = |count: i64| human_bytes(count.unsigned_abs());
        let row = |(endpoint, status): &(String, StatusResponse)| {
            let header = status.header.unwrap_or_default();
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            let in_use = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size);
            vec![
                endpoint.clone(),
                format!("{:x}", header.member_id),
                status.version.clone(),
                status.storage_version.clone(),
                bytes(status.db_size),
                bytes(status.db_size_in_use),
                format!("{}%", 100 - in_use.unwrap_or(100)),
                bytes(status.db_size_quota),
                (status.leader == header.member_id).to_string(),
                status.is_learner.to_string(),
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_applied_index.to_string(),
                status.errors.join(", "),
                downgrade.target_version,
                downgrade.enabled.to_string(),
            ]
        };
        self.0.iter().map(row).collect()
    }
}

impl Reply for Statuses {
    fn simple(&self, text: &mut Text) {
        self.rows().iter().for_each(|row| text.line(row.join(", ")));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for (endpoint, status) in &self.0 {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            fields::header(text, status.header.as_ref());
            fields::field(text, "Version", quote(status.version.as_bytes()));
            fields::field(text, "StorageVersion", quote(status.storage_version.as_bytes()));
            fields::field(text, "DBSize", status.db_size);
            fields::field(text, "DBSizeInUse", status.db_size_in_use);
            fields::field(text, "DBSizeQuota", status.db_size_quota);
            fields::field(text, "Leader", status.leader);
            fields::field(text, "IsLearner", status.is_learner);
            fields::field(text, "RaftIndex", status.raft_index);
            fields::field(text, "RaftAppliedIndex", status.raft_applied_index);
            fields::field(text, "Errors", format!("[{}]", status.errors.join(" ")));
            fields::field(text, "Endpoint", quote(endpoint.as_bytes()));
            let target = quote(downgrade.target_version.as_bytes());
            fields::field(text, "DowngradeTargetVersion", target);
            fields::field(text, "DowngradeEnabled", downgrade.enabled);
            text.line("");
        }
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json_of_each(json, "StatusResponse", "Status", &self.0)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<String> {
        let titles = [
            "ENDPOINT",
            "ID",
            "VERSION",
            "STORAGE VERSION",
            "DB SIZE",
            "IN USE",
            "PERCENTAGE NOT IN USE",
            "QUOTA",
            "IS LEADER",
            "IS LEARNER",
            "RAFT TERM",
            "RAFT INDEX",
            "RAFT APPLIED INDEX",
            "ERRORS",
            "DOWNGRADE TARGET VERSION",
            "DOWNGRADE ENABLED",
        ];
        Some(table(&titles, &self.rows()))
    }
}

struct Hashes(Vec<(String, HashKvResponse)>);

fn hashkv(call: &Call, targets: Targets, revision: i64) -> Result<(), Failure> {
    let request = HashKvRequest { revision };
    let (hashes, problem) = ask(call, targets, "hash", rpc::HASH_KV, request)?;
    call.print(&Hashes(hashes))?;
    problem.map_or(Ok(()), |problem| Err(Failure::new(problem)))
}

impl Hashes {
    fn rows(&self) -> Vec<Vec<String>> {
        let row = |(endpoint, answer): &(String, HashKvResponse)| {
            vec![endpoint.clone(), answer.hash.to_string(), answer.hash_revision.to_string()]
        };
        self.0.iter().map(row).collect()
    }
}

impl Reply for Hashes {
    fn simple(&self, text: &mut Text) {
        self.rows().iter().for_each(|row| text.line(row.join(", ")));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        for (endpoint, answer) in &self.0 {
            fields::header(text, answer.header.as_ref());
            fields::field(text, "Endpoint", quote(endpoint.as_bytes()));
            fields::field(text, "Hash", answer.hash);
            fields::field(text, "HashRevision", answer.hash_revision);
            text.line("");
        }
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json_of_each(json, "HashKVResponse", "HashKV", &self.0)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<String> {
        Some(table(&["ENDPOINT", "HASH", "HASH REVISION"], &self.rows()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output of Go's `Duration.String`.
    #[test]
    fn times_are_written_as_in_go() {
        for (nanos, text) in [
            (999, "999ns"),
            (1_500, "1.5µs"),
            (18_965_849, "18.965849ms"),
            (5_001_377_323, "5.001377323s"),
            (60_000_000_000, "1m0s"),
            (3_661_500_000_000, "1h1m1.5s"),
        ] {
            assert_eq!(written(nanos), text);
        }
    }
}
