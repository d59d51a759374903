//! How a command connects to a server: etcdctl's flags for it, and what is made of them.
//!
//! An endpoint without a scheme is an `https` URL if a TLS flag is set, else an `http` URL. Without
//! `--cacert`, the CAs that the system trusts verify the server's certificate.

use std::cell::OnceCell;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use kvorum::internal::config::closest;
use kvorum::internal::remote::{Credentials, Link, Need, endpoint_url, has_tls};
use kvorum::internal::tls::client::ClientTls;
use kvorum::internal::tls::{Side, TlsSettings};
use kvorum::internal::transport::connector::{CLIENT_PING_INTERVAL, Dial};

use super::arguments::{
    Arguments, Flag, WRITE_OUT, duration, items, list, string, switch, variable_of,
};
use super::{Failure, password};

/// The ping timeout with `--keepalive-timeout=0s`, as in etcdctl.
const DEFAULT_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// The limit of one attempt to connect with `--dial-timeout=0s`, as in Go's gRPC.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Stands for no pings, with `--keepalive-time=0s`.
const NO_PINGS: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The variables that select the server.
const SERVER_VARIABLES: [&str; 2] = ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"];
/// The variables that are no flags. `ETCDCTL_API` has no effect.
const OTHER_VARIABLES: [&str; 3] = ["ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// The flags that all commands of etcdctl have.
pub(crate) const FLAGS: &[Flag] = &[
    list("endpoints", "127.0.0.1:2379", "gRPC endpoints, separated by commas"),
    string("cacert", "", "Verify the server's certificate with this CA bundle"),
    string("cert", "", "TLS certificate file of the client"),
    string("key", "", "TLS key file of the client"),
    switch("insecure-skip-tls-verify", "Skip verification of the server's certificate (insecure)"),
    string("user", "", "User name and password as name[:password]"),
    string("password", "", "Password for --user"),
    string("auth-jwt-token", "", "JWT token, instead of --user and --password"),
    duration(
        "dial-timeout",
        "2s",
        "Time to connect; a longer one than --command-timeout waits for a server that is down",
    ),
    duration(
        "command-timeout",
        "5s",
        "Timeout for a command; commands that take long have none unless it is set",
    ),
    duration(
        "keepalive-time",
        "2s",
        "Time between two pings to the server; less than 10s counts as 10s",
    ),
    duration("keepalive-timeout", "6s", "Time to wait for the response to a ping"),
    string("discovery-srv", "", "Domain whose SRV records name the endpoints; -d for short"),
    string("discovery-srv-name", "", "Suffix of the service name in these SRV records"),
    Flag {
        name: "insecure-discovery",
        kind: "",
        default: "true",
        help: "Accept SRV records of endpoints without TLS",
    },
    Flag {
        name: "insecure-transport",
        kind: "",
        default: "true",
        help: "Connect without TLS if no TLS flag is set and the endpoint has no scheme",
    },
    string("max-request-bytes", "0", "Size limit for requests; 0 means 2 MiB"),
    string("max-recv-bytes", "0", "Size limit for responses; 0 means no limit"),
    WRITE_OUT,
    switch("hex", "Print keys, values and IDs in hexadecimal"),
    switch("debug", "Print the values of these flags"),
];

/// [`FLAGS`] without the last three, which are about the output.
pub(crate) const WITHOUT_OUTPUT: &[Flag] = FLAGS.split_at(FLAGS.len() - 3).0;

/// The values of [`FLAGS`].
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// As they were written, without spaces and quotes.
    pub(crate) endpoints: Vec<String>,
    pub(crate) credentials: Credentials,
    pub(crate) dial: Dial,
    pub(crate) command_timeout: Duration,
    /// How long the first request waits for a server, before its own timeout begins.
    pub(crate) first_wait: Option<Duration>,
    /// Whether an endpoint without a leader is of no use.
    pub(crate) needs_leader: bool,
    /// `--insecure-transport=false`.
    needs_tls: bool,
    tls: TlsSettings,
    /// The files are read once for all clones, because a pipe such as `<(…)` has no data the second time.
    loaded_tls: Rc<OnceCell<Result<ClientTls, String>>>,
}

impl Settings {
    /// Reads the flags. Asks for a password that is missing.
    pub(crate) fn from(given: &Arguments) -> Result<Settings, Failure> {
        let text = |name| Some(given.get(name)).filter(|value| !value.is_empty());
        let path = |name| text(name).map(PathBuf::from);
        for name in ["cert", "key", "cacert"] {
            if given.given(name) == Some("") {
                return Err(Failure::usage(format!("empty string is passed to --{name} option")));
            }
        }
        let credentials = match (text("auth-jwt-token"), text("user"), text("password")) {
            (Some(token), ..) => Credentials::Token(token.to_owned()),
            (None, None, _) => Credentials::None,
            (None, Some(user), password) => {
                let (name, password) = match (password, user.split_once(':')) {
                    (Some(password), _) => (user, password.to_owned()),
                    (None, Some((name, password))) => (name, password.to_owned()),
                    (None, None) => (user, password::ask()?),
                };
                Credentials::Password(name.to_owned(), password)
            }
        };
        let discovered = domain(given).filter(|_| !given.is_set("insecure-discovery"));
        let unless_zero =
            |name| given.duration(name).map(|time| Some(time).filter(|time| !time.is_zero()));
        let (dial_timeout, command_timeout) =
            (unless_zero("dial-timeout")?, given.duration("command-timeout")?);
        Ok(Settings {
            endpoints: items(given.get("endpoints")).map(str::to_owned).collect(),
            credentials,
            dial: Dial {
                timeout: dial_timeout.unwrap_or(CONNECT_TIMEOUT),
                ping_interval: unless_zero("keepalive-time")?
                    .unwrap_or(NO_PINGS)
                    .max(CLIENT_PING_INTERVAL),
                ping_timeout: unless_zero("keepalive-timeout")?.unwrap_or(DEFAULT_PING_TIMEOUT),
                ..Dial::default()
            },
            command_timeout,
            first_wait: dial_timeout
                .filter(|wait| given.given("dial-timeout").is_some() && *wait > command_timeout),
            needs_leader: given.get("consistency") != "s",
            needs_tls: given.given("insecure-transport") == Some("false"),
            tls: TlsSettings {
                side: Side::Command,
                cert_file: path("cert"),
                key_file: path("key"),
                trusted_ca_file: path("cacert"),
                skip_verify: given.is_set("insecure-skip-tls-verify"),
                server_name: discovered.map(str::to_owned),
                ..TlsSettings::default()
            },
            loaded_tls: Rc::default(),
        })
    }

    /// Returns an endpoint with a scheme.
    pub(crate) fn url(&self, endpoint: &str) -> String {
        let tls = &self.tls;
        let is_secure = self.needs_tls
            || tls.trusted_ca_file.is_some()
            || tls.cert_file.is_some()
            || tls.skip_verify;
        endpoint_url(endpoint, is_secure)
    }

    /// Returns connections that are made when they are used. Call it within a tokio runtime.
    pub(crate) fn link(&self, url: &str) -> Result<Link, String> {
        Link::new(url, self.dial, self.tls_for(url)?).map_err(|error| error.to_string())
    }

    /// What a server must be able to do for this command.
    pub(crate) fn need(&self) -> Need {
        if self.needs_leader { Need::Work } else { Need::Answer }
    }

    pub(crate) fn tls_for(&self, url: &str) -> Result<Option<ClientTls>, String> {
        if !has_tls(url) {
            return Ok(None);
        }
        let load = || ClientTls::load(self.tls.clone()).map_err(|error| error.to_string());
        self.loaded_tls.get_or_init(load).clone().map(Some)
    }
}

/// The domain whose records name the endpoints. Its variable does not replace `--endpoints` on the command line.
pub(super) fn domain(given: &Arguments) -> Option<&str> {
    let is_replaced =
        given.written.contains("endpoints") && !given.written.contains("discovery-srv");
    let is_unused =
        |domain: &&str| is_replaced || (domain.is_empty() && given.given("endpoints").is_some());
    given.given("discovery-srv").filter(|domain| !is_unused(domain))
}

/// Warns about variables that have no effect. Their values may be secret.
///
/// # Errors
/// Such a variable names another server than the default one, which the command would use instead.
pub(super) fn check_variables(given: &Arguments) -> Result<(), Failure> {
    let known = FLAGS.iter().map(|flag| variable_of("ETCDCTL_", flag));
    let known: Vec<String> = known.chain(OTHER_VARIABLES.map(str::to_owned)).collect();
    let endpoint = given.get("endpoints");
    let is_default = given.given("endpoints").is_none() && domain(given).is_none();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let problem = if SERVER_VARIABLES.contains(&&*name) && is_default {
            let state = if value.to_str().is_some() { "empty" } else { "not UTF-8" };
            format!("{name} is {state}, so the endpoint is {endpoint}")
        } else if name.to_uppercase().starts_with("ETCDCTL_")
            && !known.iter().any(|known| *known == name)
        {
            let rests = known.iter().filter_map(|known| known.strip_prefix("ETCDCTL_"));
            // In lower case, it differs from the name that is meant, which `closest` would otherwise not return.
            let meant = closest(name.to_lowercase().trim_start_matches("etcdctl_"), rests);
            let meant = meant.map(|meant| format!("ETCDCTL_{meant}"));
            let name = name.escape_debug();
            match meant {
                Some(meant)
                    if is_default
                        && SERVER_VARIABLES.contains(&meant.as_str())
                        && !names_only(&value.to_string_lossy(), endpoint) =>
                {
                    return Err(Failure::usage(format!(
                        "unrecognized environment variable {name} has no effect, so the command would \
                         go to {endpoint}; rename it to {meant}, or give --endpoints"
                    )));
                }
                Some(meant) => format!(
                    "unrecognized environment variable {name} has no effect; did you mean {meant}?"
                ),
                None => format!("unrecognized environment variable {name} has no effect"),
            }
        } else {
            continue;
        };
        let _ = writeln!(io::stderr(), "Warning: {problem}");
    }
    Ok(())
}

/// Whether a list of endpoints has no other one than `endpoint`, which is on 127.0.0.1 and has no scheme.
fn names_only(list: &str, endpoint: &str) -> bool {
    items(list).all(|item| {
        let address = item.split_once("://").map_or(item, |(_, address)| address);
        address.trim_end_matches('/').to_lowercase().replace("localhost", "127.0.0.1") == endpoint
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_spelling_of_the_default_endpoint_is_no_other_server() {
        let is_default = |list| super::names_only(list, "127.0.0.1:2379");
        assert!(["", "127.0.0.1:2379", "\"http://LOCALHOST:2379/\""].map(is_default) == [true; 3]);
        assert!(["127.0.0.1:12379", "127.0.0.1:2379,db:2379"].map(is_default) == [false; 2]);
    }
}
