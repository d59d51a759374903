//! `alarm`, `defrag`, `downgrade`, `move-leader` and `snapshot`.

use std::io::{self, Write as _};
use std::time::Instant;

use clap::Subcommand;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum::pb::etcdserverpb::alarm_request::AlarmAction;
use kvorum::pb::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DowngradeRequest, MoveLeaderRequest,
    StatusRequest, StatusResponse,
};
use kvorum_member::pb::rpc;
use prost::Message as _;

use super::endpoint::{Targets, each, took};
use super::json::Json;
use super::notation::uint;
use super::output::{Done, Reply, write};
use super::text::Text;
use super::{Call, Client, Failure, bad_arguments, fields, with_etcdctls_code};
use crate::program::cli::progress::Progress;
use crate::program::cli::{EXIT_ERROR, restore, save, status};

#[derive(Subcommand)]
pub(super) enum Alarm {
    /// Clears the alarms of every member
    Disarm,
    /// Prints each raised alarm with its member
    List,
}

impl Alarm {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Alarm::Disarm => alarm_disarm(call),
            Alarm::List => alarm_list(call),
        }
    }
}

#[derive(Subcommand)]
pub(super) enum Downgrade {
    /// Ends a downgrade, so that the cluster reports its own version again
    Cancel,
    /// Lowers the version that the cluster reports
    #[command(override_usage = "etcdctl downgrade enable <TARGET_VERSION>")]
    Enable,
    /// Checks that the cluster can go back to a version, and changes nothing
    #[command(override_usage = "etcdctl downgrade validate <TARGET_VERSION>")]
    Validate,
}

impl Downgrade {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Downgrade::Cancel => downgrade(call, DowngradeAction::Cancel),
            Downgrade::Enable => downgrade(call, DowngradeAction::Enable),
            Downgrade::Validate => downgrade(call, DowngradeAction::Validate),
        }
    }
}

#[derive(Subcommand)]
pub(super) enum Snapshot {
    /// Downloads a backup from one server into a file
    #[command(override_usage = "etcdctl snapshot save <filename>")]
    Save,
    /// Creates a data directory from a backup
    #[command(override_usage = "etcdctl snapshot restore <filename> [options]")]
    Restore(Box<restore::Flags>),
    /// Checks a backup, and prints its hash, revision, keys and size
    #[command(override_usage = "etcdctl snapshot status <filename>")]
    Status,
}

impl Snapshot {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        let text = match self {
            Snapshot::Save => save::run(&call.connection, &call.arguments),
            Snapshot::Restore(flags) => restore::run(*flags, &call.arguments),
            Snapshot::Status => status::run(call.output.format, &call.arguments),
        };
        write(text.map_err(with_etcdctls_code)?)
    }
}

fn alarms(client: &Client) -> Result<AlarmResponse, Failure> {
    client.call(
        rpc::ALARM,
        AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() },
    )
}

fn alarm_list(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("alarm list command accepts no arguments")?;
    call.print(&alarms(&call.connect()?)?)
}

fn alarm_disarm(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("alarm disarm command accepts no arguments")?;
    let client = call.connect()?;
    // The response has no header, as in etcdctl.
    let mut disarmed = AlarmResponse::default();
    for alarm in alarms(&client)?.alarms {
        let (action, member_id) = (AlarmAction::Deactivate.into(), alarm.member_id);
        let request = AlarmRequest { action, member_id, alarm: alarm.alarm };
        let response = client.call(rpc::ALARM, request)?;
        disarmed.alarms.extend(response.alarms);
    }
    call.print(&disarmed)
}

impl Reply for AlarmResponse {
    fn simple(&self, text: &mut Text) {
        for alarm in &self.alarms {
            let name = alarm.alarm().as_str_name();
            text.line(format!("memberID:{} alarm:{name}", alarm.member_id));
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        for alarm in &self.alarms {
            fields::id(text, "MemberID", alarm.member_id);
            fields::field(text, "AlarmType", alarm.alarm().as_str_name());
            text.line("");
        }
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json.message("AlarmResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// `defrag`. As in etcd, only the flag extends it to all members, and `ETCDCTL_CLUSTER` does not.
pub(super) fn defrag(call: &Call, cluster: bool) -> Result<(), Failure> {
    if !cluster && std::env::var_os("ETCDCTL_CLUSTER").is_some() {
        let warning = "ETCDCTL_CLUSTER has no effect on defrag; give --cluster for all members";
        let _ = writeln!(io::stderr(), "Warning: {warning}");
    }
    defragment_each(call, &call.connect()?, Targets { cluster })
}

/// Defragments one member after the other.
pub(super) fn defragment_each(
    call: &Call,
    client: &Client,
    targets: Targets,
) -> Result<(), Failure> {
    let mut has_failed = false;
    for (endpoint, client) in each(call, client, targets)? {
        let start = Instant::now();
        let progress = Progress::begin("defragmenting");
        let answer = client.call(rpc::DEFRAGMENT, DefragmentRequest {});
        drop(progress);
        match answer {
            Ok(_) => {
                let took = took(start);
                let line = format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n");
                write(line)?;
            }
            Err(Failure { message, exit_code: EXIT_ERROR, .. }) => {
                has_failed = true;
                let took = took(start);
                let _ = writeln!(
                    io::stderr(),
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({message})"
                );
            }
            Err(failure) => return Err(failure),
        }
    }
    // The reason was already reported.
    if has_failed { Err(Failure::new("")) } else { Ok(()) }
}

/// A response for which etcdctl refuses `-w fields`.
struct WithoutFields<R>(R);

impl<R: Reply> Reply for WithoutFields<R> {
    fn simple(&self, text: &mut Text) {
        self.0.simple(text);
    }

    fn fields(&self, _: &mut Text) -> Option<()> {
        None
    }

    fn json(&self, json: &Json) -> String {
        self.0.json(json)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        self.0.protobuf()
    }
}

fn downgrade(call: &Call, action: DowngradeAction) -> Result<(), Failure> {
    let words = call.words()?;
    let (name, version) = match (action, words.as_slice()) {
        (DowngradeAction::Cancel, _) => ("cancel", ""),
        (_, []) => return Err(bad_arguments("TARGET_VERSION not provided")),
        (_, [""]) => return Err(bad_arguments("target version not provided")),
        (DowngradeAction::Enable, [version]) => ("enable", *version),
        (DowngradeAction::Validate, [version]) => ("validate", *version),
        _ => return Err(bad_arguments("too many arguments")),
    };
    let request = DowngradeRequest { action: action.into(), version: version.trim().to_owned() };
    let response = call.connect()?.call(rpc::DOWNGRADE, request)?;
    call.print(&WithoutFields(Done {
        name: "DowngradeResponse",
        response: &response,
        header: response.header,
        sentence: format!("Downgrade {name} success, cluster version {}", response.version),
    }))
}

pub(super) fn move_leader(call: &Call) -> Result<(), Failure> {
    let [id] = call.exactly("move-leader command needs 1 argument")?;
    let target_id = uint(id.trim(), 16).map_err(bad_arguments)?;
    let client = call.connect()?;
    let endpoints = &client.settings.endpoints;
    let clients: Vec<Client> =
        endpoints.iter().map(|endpoint| client.only(endpoint)).collect::<Result<_, _>>()?;
    // All are asked at once, so that one that is down does not hide the leader.
    let ask = async |client| {
        (client, Client::send::<_, StatusResponse>(client, rpc::STATUS, StatusRequest {}).await)
    };
    let mut statuses: FuturesUnordered<_> = clients.iter().map(ask).collect();
    let mut failed = None;
    while let Some((client, status)) = client.block_on(statuses.next()) {
        let Ok(status) = status.map_err(|failure| failed = Some(failure)) else { continue };
        let leader = status.leader;
        if leader != status.header.unwrap_or_default().member_id {
            continue;
        }
        let request = MoveLeaderRequest { target_id };
        let response = client.call(rpc::MOVE_LEADER, request)?;
        return call.print(&WithoutFields(Done {
            name: "MoveLeaderResponse",
            response: &response,
            header: response.header,
            sentence: format!("Leadership transferred from {leader:x} to {target_id:x}"),
        }));
    }
    let no_leader =
        || bad_arguments(format!("no leader endpoint given at [{}]", endpoints.join(" ")));
    Err(failed.unwrap_or_else(no_leader))
}
