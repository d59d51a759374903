//! `kvorum snapshot save <file>`: saves a snapshot of a server to a file, like
//! `etcdctl snapshot save`.
//!
//! Flags, their environment variables (`ETCDCTL_ENDPOINTS` for `--endpoints`), texts and exit codes
//! are those of etcdctl, except that the snapshot of a member without a leader ends with [`EXIT_INCOMPLETE`].

mod without_quorum;

use std::path::Path;
use std::time::Duration;

use kvorum::Error;
use kvorum::pb::etcdserverpb::{AuthenticateRequest, SnapshotRequest, SnapshotResponse};
use kvorum_member::pb::rpc;
use kvorum_server::client::remote::Credentials;
use kvorum_server::client::snapshot_file::Part;
use tonic::Streaming;

use super::arguments::Arguments;
use super::client::{Client, failure};
use super::connection::Connection;
use super::progress::Progress;
use super::rescue::EXIT_INCOMPLETE;
use super::{EXIT_ERROR, EXIT_SERVER, EXIT_USAGE, Failure};
use crate::program::stdout;

/// Without `--command-timeout`, a server that answers has so long to begin the snapshot.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(60);

const WITHOUT_LEADER: &str = "this member has no leader, so the snapshot can lack the last writes. Save another \
    member. If the quorum is lost for good, stop all members, and start the one with the newest data once with \
    --force-new-cluster, which keeps all that it has received";

/// Runs the command. Blocks.
pub(crate) fn run(connection: &Connection, arguments: &Arguments) -> Result<String, Failure> {
    let file = Path::new(arguments.only("snapshot save expects one argument <filename>")?);
    let failed = |failure: Failure| Failure { exit_code: EXIT_SERVER, ..failure };
    // etcdctl finds invalid TLS settings and URLs only when it connects.
    let mut client = Client::new(connection).map_err(|failure| match failure.exit_code {
        EXIT_ERROR | EXIT_USAGE => failure,
        _ => failed(failure),
    })?;
    let wait = client.settings.first_wait.take().unwrap_or(client.settings.command_timeout);
    // A snapshot takes longer than other commands, so it has no timeout unless one is set.
    let limit = connection.command_timeout;
    let answer_timeout = client.settings.command_timeout;
    client.settings.command_timeout = limit.unwrap_or(BEGIN_TIMEOUT);
    let saved = client.block_on(async {
        if let endpoints @ [_, _, ..] = client.settings.endpoints.as_slice() {
            let endpoints = endpoints.join(" ");
            return Err(Failure::new(format!(
                "snapshot must be requested to one selected node, not multiple [{endpoints}]"
            )));
        }
        let mut begun = None;
        if let Err(unreachable) = client.reach(wait).await {
            begun = Some(without_quorum::begin(&client, answer_timeout).await?.ok_or(unreachable)?);
        }
        let lacks_leader = begun.is_some() || client.lacks_leader().await;
        let saving = save(&client, begun, file);
        let saved = tokio::time::timeout(limit.unwrap_or(Duration::MAX), saving).await;
        let version = saved.unwrap_or_else(|_| Err(Failure::new("context deadline exceeded")))?;
        Ok((version, lacks_leader))
    });
    let (version, lacks_leader) = saved.map_err(failed)?;
    let mut said = format!("Snapshot saved at {}\n", file.display());
    if !version.is_empty() {
        said.push_str(&format!("Server version {version}\n"));
    }
    if lacks_leader {
        stdout::write(said)?;
        return Err(Failure::with_code(WITHOUT_LEADER, EXIT_INCOMPLETE));
    }
    Ok(said)
}

/// Saves the snapshot and returns the server's version. Asks for the snapshot unless it has `begun`.
async fn save(
    client: &Client,
    begun: Option<Streaming<SnapshotResponse>>,
    file: &Path,
) -> Result<String, Failure> {
    let mut stream = match begun {
        Some(stream) => stream,
        None => begin(client).await?,
    };
    let mut part = Part::create(file).map_err(Failure::new)?;
    let (progress, mut version) = (Progress::begin("saving"), String::new());
    let failed = |status| failure(client.url(), &status);
    while let Some(response) = stream.message().await.map_err(failed)? {
        part.add(&response.blob).map_err(Failure::new)?;
        progress
            .set(part.written_bytes, part.written_bytes.saturating_add(response.remaining_bytes));
        version = response.version;
    }
    part.finish(file).map_err(Failure::new)?;
    Ok(version)
}

/// A login needs a majority. Without a leader, kvorum accepts the password in the request.
async fn begin(client: &Client) -> Result<Streaming<SnapshotResponse>, Failure> {
    if let Credentials::Password(name, password) = client.settings.credentials.clone()
        && !client.has_leader().await
    {
        let direct = client.with_login_in_request(&AuthenticateRequest { name, password })?;
        match direct.download(rpc::SNAPSHOT, SnapshotRequest {}).await {
            // etcd ignores that password.
            Err(failure) if failure.is(&Error::UserEmpty) => {}
            begun => return begun,
        }
    }
    client.download(rpc::SNAPSHOT, SnapshotRequest {}).await
}

#[cfg(test)]
mod tests {
    use kvorum_server::transport::connector::Dial;

    use super::super::connection::Settings;
    use super::super::line::parse_flags;
    use super::*;

    fn parse(arguments: &str) -> Result<(Connection, Arguments), Failure> {
        Ok(parse_flags("save", arguments.split_whitespace().map(Into::into).collect())?)
    }

    #[test]
    fn flags_are_etcdctls() {
        let settings = |line: &str| Settings::from(&parse(line).unwrap().0).unwrap();
        let url = |line: &str| settings(line).url(&settings(line).endpoints[0]);
        let line = "db --endpoints=https://a:1 --cacert ca --cert c --key k --user=u:p:w --command-timeout 1m";
        assert_eq!(url(line), "https://a:1");
        let login = Credentials::Password("u".to_owned(), "p:w".to_owned());
        assert_eq!(settings(line).credentials, login);
        assert_eq!(settings(line).dial.timeout, Duration::from_secs(2));
        assert_eq!(settings(line).command_timeout, Duration::from_secs(60));
        let pings = |line: &str| {
            let Dial { ping_interval, ping_timeout, .. } = settings(line).dial;
            (ping_interval.as_secs(), ping_timeout.as_secs())
        };
        assert_eq!(pings("db"), (10, 6));
        assert_eq!(pings("db --keepalive-time=30s --keepalive-timeout=20s"), (30, 20));
        assert_eq!(pings("db --keepalive-timeout=0s"), (10, 20));
        assert_eq!(settings("--dial-timeout=1s db").dial.timeout, Duration::from_secs(1));
        assert_eq!(url("db --endpoints [127.0.0.1]:1"), "http://127.0.0.1:1");
        assert_eq!(url("db --endpoints https://[localhost]:1"), "https://localhost:1");
        assert_eq!(url("db --endpoints [::1]:1"), "http://[::1]:1");
        assert_eq!(url("db"), "http://127.0.0.1:2379");
        assert_eq!(url("db --endpoints h:1 --insecure-skip-tls-verify"), "https://h:1");
    }

    #[test]
    fn mistakes_are_named() {
        let refused = |line: &str| {
            let Failure { message, exit_code, .. } =
                parse(line).and_then(|(flags, arguments)| run(&flags, &arguments)).unwrap_err();
            (message.lines().next().unwrap_or_default().to_owned(), exit_code)
        };
        assert_eq!(refused(""), ("snapshot save expects one argument <filename>".to_owned(), 2));
        assert_eq!(refused("a b").1, 2);
        assert_eq!(refused("a --bogus"), ("unknown flag: --bogus".to_owned(), 1));
        assert_eq!(refused("a --cert"), ("flag needs an argument: --cert".to_owned(), 1));
        assert!(refused("a --dial-timeout 7").0.contains("missing unit"));
        assert!(refused("a --user root").0.contains("--password"));
        assert_eq!(
            refused("a --endpoints h:1,h:2").0,
            "snapshot must be requested to one selected node, not multiple [h:1 h:2]"
        );
    }
}
