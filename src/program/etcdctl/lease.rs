//! `lease grant`, `keep-alive`, `list`, `revoke` and `timetolive`.
//!
//! In JSON, the header's fields are beside the others, as in etcdctl.

use std::time::Duration;

use clap::Subcommand;
use kvorum::Error;
use kvorum::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, ResponseHeader,
};
use kvorum_member::pb::rpc;
use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::json::{self, Json};
use super::notation::{int, quote};
use super::output::{Done, Format, Reply, write};
use super::text::Text;
use super::{Call, Client, EXIT_BAD_CONNECTION, Failure, bad_arguments, fields};
use crate::program::cli::EXIT_ERROR;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Starts a lease that expires after a number of seconds
    #[command(override_usage = "etcdctl lease grant <ttl>")]
    Grant,
    /// Renews a lease until the command is stopped
    #[command(override_usage = "etcdctl lease keep-alive [options] <leaseID>")]
    KeepAlive {
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
    /// Prints the ID of each lease
    List,
    /// Ends a lease now and deletes its keys
    #[command(override_usage = "etcdctl lease revoke <leaseID>")]
    Revoke,
    /// Prints how many seconds a lease has left
    #[command(override_usage = "etcdctl lease timetolive <leaseID> [options]")]
    Timetolive {
        /// Also print the keys that expire with it
        #[arg(long)]
        keys: bool,
    },
}

impl Command {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Command::Grant => grant(call),
            Command::KeepAlive { once } => keep_alive(call, once),
            Command::List => list(call),
            Command::Revoke => revoke(call),
            Command::Timetolive { keys } => time_to_live(call, keys),
        }
    }
}

/// Reads the ID of a lease.
fn lease_id(text: &str) -> Result<i64, Failure> {
    let id = int(text.trim(), 16);
    id.map_err(|why| bad_arguments(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}

/// Says in an error of the server what failed.
fn explain(what: &str, failure: Failure) -> Failure {
    match failure.exit_code {
        EXIT_ERROR => Failure::new(format!("{what} ({})", failure.message)),
        _ => failure,
    }
}

/// etcdctl's exit code for an error of the server in the commands that only read or renew a lease.
fn no_connection(failure: Failure) -> Failure {
    Failure { exit_code: EXIT_BAD_CONNECTION, ..failure }
}

fn grant(call: &Call) -> Result<(), Failure> {
    let [ttl] = call.exactly("lease grant command needs TTL argument")?;
    let ttl = int(ttl.trim(), 10).map_err(|why| bad_arguments(format!("bad TTL ({why})")))?;
    let granted = grant_lease(&call.connect()?, ttl);
    call.print(&granted.map_err(|failure| explain("failed to grant lease", failure))?)
}

/// Creates a lease.
pub(super) fn grant_lease(client: &Client, ttl: i64) -> Result<LeaseGrantResponse, Failure> {
    client.call(rpc::LEASE_GRANT, LeaseGrantRequest { ttl, id: 0 })
}

fn revoke(call: &Call) -> Result<(), Failure> {
    let [id] = call.exactly("lease revoke command needs 1 argument")?;
    let id = lease_id(id)?;
    let client = call.connect()?;
    let revoked = client.block_on(revoke_lease(&client, id));
    let response = revoked.map_err(|failure| explain("failed to revoke lease", failure))?;
    call.print(&Done {
        name: "LeaseRevokeResponse",
        response: &response,
        header: response.header,
        sentence: format!("lease {id:016x} revoked"),
    })
}

/// Ends a lease. The server deletes its keys.
pub(super) async fn revoke_lease(client: &Client, id: i64) -> Result<LeaseRevokeResponse, Failure> {
    client.send(rpc::LEASE_REVOKE, LeaseRevokeRequest { id }).await
}

fn time_to_live(call: &Call, keys: bool) -> Result<(), Failure> {
    let [id] = call.exactly("lease timetolive command needs lease ID as argument")?;
    let request = LeaseTimeToLiveRequest { id: lease_id(id)?, keys };
    let response = call.connect()?.call(rpc::LEASE_TIME_TO_LIVE, request);
    call.print(&TimeToLive { response: response.map_err(no_connection)?, keys })
}

fn list(call: &Call) -> Result<(), Failure> {
    call.no_arguments()?;
    let request = LeaseLeasesRequest {};
    let response = call.connect()?.call(rpc::LEASE_LEASES, request);
    let response: LeaseLeasesResponse = response.map_err(no_connection)?;
    call.print(&response)
}

fn keep_alive(call: &Call, once: bool) -> Result<(), Failure> {
    let [id] = call.exactly("lease keep-alive command needs lease ID as argument")?;
    let id = lease_id(id)?;
    let client = call.connect()?;
    if once {
        return call.print(&client.block_on(renew_once(&client, id)).map_err(no_connection)?);
    }
    let renewals = client.block_on(renew_until_it_ends(call, &client, id))?;
    if call.output.format == Format::Simple {
        write(format!("lease {id:016x} expired or revoked.\n"))?;
    }
    if renewals > 0 { Ok(()) } else { Err(no_connection(Failure::new(Error::LeaseNotFound))) }
}

async fn renew_once(client: &Client, id: i64) -> Result<LeaseKeepAliveResponse, Failure> {
    client.wait_for_server().await?;
    match timeout(client.settings.command_timeout, client.servers().keep_alive(id)).await {
        Ok(Ok(answer)) if answer.ttl > 0 => Ok(answer),
        Ok(Ok(_)) => Err(Failure::new(Error::LeaseNotFound)),
        Ok(Err(failed)) => Err(client.explain(failed)),
        Err(_) => Err(Failure::new("context deadline exceeded")),
    }
}

/// Prints each renewal, and returns their number. Fails if no server could be reached for as long as the lease
/// lives.
async fn renew_until_it_ends(call: &Call, client: &Client, id: i64) -> Result<u64, Failure> {
    client.wait_for_server().await?;
    // The TTL is not known yet. etcdctl waits as long.
    let mut limit = client.settings.dial.timeout + Duration::from_secs(1);
    let mut renewals = 0;
    loop {
        let Ok(answer) = timeout(limit, client.servers().keep_alive(id)).await else {
            return Err(no_connection(Failure::new(format!(
                "no server has renewed lease {id:016x} in time; check --endpoints and the cluster"
            ))));
        };
        let answer = answer.map_err(|failed| client.explain(failed))?;
        if answer.ttl <= 0 {
            return Ok(renewals);
        }
        renewals += 1;
        call.print_next(&answer)?;
        let pause = Duration::from_secs(answer.ttl.unsigned_abs()) / 3;
        limit = pause * 2;
        sleep(pause).await;
    }
}

/// Returns an object with the header's fields and others.
fn object(header: Option<&ResponseHeader>, fields: Vec<(&'static str, String)>) -> String {
    let header = header.copied().unwrap_or_default();
    let header = [
        ("cluster_id", header.cluster_id.to_string()),
        ("member_id", header.member_id.to_string()),
        ("revision", header.revision.to_string()),
        ("raft_term", header.raft_term.to_string()),
    ];
    let header = header.into_iter().filter(|(_, value)| value != "0");
    json::object(&header.chain(fields).collect::<Vec<_>>())
}

/// Adds the ID and the TTL after the header.
fn id_and_ttl(text: &mut Text, header: Option<&ResponseHeader>, id: i64, ttl: i64) {
    fields::header(text, header);
    fields::lease(text, "ID", id);
    fields::field(text, "TTL", ttl);
}

impl Reply for LeaseGrantResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format!("lease {:016x} granted with TTL({}s)", self.id, self.ttl));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        id_and_ttl(text, self.header.as_ref(), self.id, self.ttl);
        Some(())
    }

    fn json(&self, _: &Json) -> String {
        let fields = vec![
            ("ID", self.id.to_string()),
            ("TTL", self.ttl.to_string()),
            ("Error", json::string(&self.error)),
        ];
        object(self.header.as_ref(), fields)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Reply for LeaseKeepAliveResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format!("lease {:016x} keepalived with TTL({})", self.id, self.ttl));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        id_and_ttl(text, self.header.as_ref(), self.id, self.ttl);
        Some(())
    }

    fn json(&self, _: &Json) -> String {
        let fields = vec![("ID", self.id.to_string()), ("TTL", self.ttl.to_string())];
        object(self.header.as_ref(), fields)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Reply for LeaseLeasesResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format!("found {} leases", self.leases.len()));
        self.leases.iter().for_each(|lease| text.line(format!("{:016x}", lease.id)));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        self.leases.iter().for_each(|lease| fields::lease(text, "ID", lease.id));
        Some(())
    }

    fn json(&self, _: &Json) -> String {
        let leases = self.leases.iter().map(|lease| json::object(&[("id", lease.id.to_string())]));
        object(self.header.as_ref(), vec![("leases", json::array(leases))])
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

struct TimeToLive {
    response: LeaseTimeToLiveResponse,
    /// Whether the keys were requested.
    keys: bool,
}

impl Reply for TimeToLive {
    fn simple(&self, text: &mut Text) {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = &self.response;
        if *granted_ttl == 0 && *ttl == -1 {
            text.line(format!("lease {id:016x} already expired"));
            return;
        }
        let line = format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        let mut line = line.into_bytes();
        if self.keys {
            let keys = keys.iter().map(AsRef::as_ref).collect::<Vec<&[u8]>>().join(&b' ');
            line.extend([b", attached keys([", keys.as_slice(), b"])"].concat());
        }
        text.line(line);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        let LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } = &self.response;
        id_and_ttl(text, header.as_ref(), *id, *ttl);
        fields::field(text, "GrantedTTL", granted_ttl);
        keys.iter().for_each(|key| fields::field(text, "Key", quote(key)));
        Some(())
    }

    fn json(&self, _: &Json) -> String {
        let LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } = &self.response;
        let keys = match keys.is_empty() {
            true => "null".to_owned(),
            false => json::array(keys.iter().map(|key| json::bytes(key))),
        };
        let fields = vec![
            ("id", id.to_string()),
            ("ttl", ttl.to_string()),
            ("granted-ttl", granted_ttl.to_string()),
            ("keys", keys),
        ];
        object(header.as_ref(), fields)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}
