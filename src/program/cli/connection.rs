//! How a command connects to a server: etcdctl's flags for it, and what is made of them.
//!
//! An endpoint without a scheme is an `https` URL if a TLS flag is set, else an `http` URL. Without
//! `--cacert`, the CAs that the system trusts verify the server's certificate.

use std::cell::OnceCell;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use clap::ValueHint::AnyPath;
use kvorum::config::parse_int;
use kvorum_server::client::remote::{Credentials, Link, Need, endpoint_url, has_tls};
use kvorum_server::config::{closest, parse_duration, without_users};
use kvorum_server::tls::client::ClientTls;
use kvorum_server::tls::{Side, TlsSettings};
use kvorum_server::transport::connector::{CLIENT_PING_INTERVAL, Dial};

use super::arguments::{Choice, Format, filled, flags_of, format, items, variable};
use super::{Failure, password};

/// The defaults of `--endpoints`, `--dial-timeout` and `--command-timeout`, which have more effects if they are set.
const ENDPOINT: &str = "127.0.0.1:2379";
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The ping timeout with `--keepalive-timeout=0s`, as in etcdctl.
const DEFAULT_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// The limit of one attempt to connect with `--dial-timeout=0s`, as in Go's gRPC.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Stands for no pings, with `--keepalive-time=0s`.
const NO_PINGS: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The variables that select the server.
const SERVER_VARIABLES: [&str; 2] = [ENDPOINTS, DOMAIN];
const ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";
const DOMAIN: &str = "ETCDCTL_DISCOVERY_SRV";
/// The variables that only some commands read, and `ETCDCTL_API`, which has no effect.
const OTHER_VARIABLES: [&str; 4] =
    ["ETCDCTL_API", "ETCDCTL_CLUSTER", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// The flags that select a server and a user.
#[derive(Args, Clone)]
pub(crate) struct Connection {
    /// gRPC endpoints, separated by commas [default: 127.0.0.1:2379]
    #[arg(long, value_name = "URLS")]
    pub(crate) endpoints: Vec<String>,
    /// Verify the server's certificate with this CA bundle
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "FILE", value_hint = AnyPath)]
    pub(crate) cacert: Option<String>,
    /// TLS certificate file of the client
    #[arg(long, env = "ETCDCTL_CERT", value_name = "FILE", value_hint = AnyPath)]
    pub(crate) cert: Option<String>,
    /// TLS key file of the client
    #[arg(long, env = "ETCDCTL_KEY", value_name = "FILE", value_hint = AnyPath)]
    pub(crate) key: Option<String>,
    /// Skip verification of the server's certificate (insecure)
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")]
    pub(crate) insecure_skip_tls_verify: bool,
    /// User name, or name:password
    #[arg(long, env = "ETCDCTL_USER")]
    pub(crate) user: Option<String>,
    /// Password for --user
    #[arg(long, env = "ETCDCTL_PASSWORD")]
    pub(crate) password: Option<String>,
    /// JWT token, instead of --user and --password
    #[arg(long, env = "ETCDCTL_AUTH_JWT_TOKEN", value_name = "TOKEN")]
    pub(crate) auth_jwt_token: Option<String>,
    /// Timeout for connecting. If it is longer than --command-timeout, the command waits for a server that is down [default: 2s]
    #[arg(long, env = "ETCDCTL_DIAL_TIMEOUT", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) dial_timeout: Option<Duration>,
    /// Timeout for the command. Long-running commands have a timeout only if this flag is set [default: 5s]
    #[arg(long, env = "ETCDCTL_COMMAND_TIMEOUT", value_name = "TIME")]
    #[arg(value_parser = parse_duration)]
    pub(crate) command_timeout: Option<Duration>,
    /// Time between two pings to the server. As in etcdctl, values below 10s, including the default, are raised to 10s
    #[arg(long, env = "ETCDCTL_KEEPALIVE_TIME", value_name = "TIME")]
    #[arg(default_value = "2s", value_parser = parse_duration)]
    pub(crate) keepalive_time: Duration,
    /// Time to wait for the response to a ping
    #[arg(long, env = "ETCDCTL_KEEPALIVE_TIMEOUT", value_name = "TIME")]
    #[arg(default_value = "6s", value_parser = parse_duration)]
    pub(crate) keepalive_timeout: Duration,
    /// Domain whose SRV records name the endpoints
    #[arg(long, value_name = "DOMAIN", short)]
    pub(crate) discovery_srv: Option<String>,
    /// Suffix of the service name in these SRV records
    #[arg(long, env = "ETCDCTL_DISCOVERY_SRV_NAME", value_name = "NAME")]
    pub(crate) discovery_srv_name: Option<String>,
    /// Accept SRV records of endpoints without TLS [default: true]
    #[arg(long, env = "ETCDCTL_INSECURE_DISCOVERY", default_value_t = true)]
    pub(crate) insecure_discovery: bool,
    /// Connect without TLS if no TLS flag is set and the endpoint has no scheme [default: true]
    #[arg(long, env = "ETCDCTL_INSECURE_TRANSPORT", default_value_t = true)]
    pub(crate) insecure_transport: bool,
    /// Size limit for requests; 0 means 2 MiB
    #[arg(long, env = "ETCDCTL_MAX_REQUEST_BYTES", value_name = "N")]
    #[arg(default_value = "0", value_parser = parse_int)]
    pub(crate) max_request_bytes: i64,
    /// Size limit for responses; 0 means no limit
    #[arg(long, env = "ETCDCTL_MAX_RECV_BYTES", value_name = "N")]
    #[arg(default_value = "0", value_parser = parse_int)]
    pub(crate) max_recv_bytes: i64,
}

/// The flags that all commands of etcdctl have.
#[derive(Args)]
pub(crate) struct Common {
    #[command(flatten, next_help_heading = super::help::CONNECTION)]
    pub(crate) connection: Connection,
    /// Format of the results
    #[arg(long, short, env = "ETCDCTL_WRITE_OUT", value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Choice(&["fields", "json", "protobuf", "simple", "table"], format))]
    #[arg(help_heading = None)]
    pub(crate) write_out: Format,
    /// Print keys, values and IDs in hexadecimal
    #[arg(long, env = "ETCDCTL_HEX", help_heading = None)]
    pub(crate) hex: bool,
    /// Print the values of the connection and output flags
    #[arg(long, env = "ETCDCTL_DEBUG", help_heading = None)]
    pub(crate) debug: bool,
}

impl Connection {
    /// The value of `--endpoints` or of its variable.
    fn given_endpoints(&self) -> Option<String> {
        match self.endpoints.is_empty() {
            true => variable(ENDPOINTS).filter(|list| !list.is_empty()),
            false => Some(self.endpoints.join(",")),
        }
    }

    /// The list of endpoints. It lacks `user:password@`, which etcdctl ignores too, so that no message shows that.
    pub(crate) fn endpoints(&self) -> String {
        self.given_endpoints().map_or(ENDPOINT.to_owned(), |list| without_users(&list))
    }

    /// The domain whose records name the endpoints. Its variable does not replace `--endpoints` on the command line.
    pub(crate) fn domain(&self) -> Option<String> {
        match &self.discovery_srv {
            Some(domain) if domain.is_empty() && self.given_endpoints().is_some() => None,
            Some(domain) => Some(domain.clone()),
            None => {
                variable(DOMAIN).filter(|domain| !domain.is_empty() && self.endpoints.is_empty())
            }
        }
    }
}

/// The values of a [`Connection`].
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
    pub(crate) fn from(given: &Connection) -> Result<Settings, Failure> {
        let path = |name: &str, value: &Option<String>| match value.as_deref() {
            Some("") => Err(Failure::usage(format!("empty string is passed to --{name} option"))),
            value => Ok(value.map(PathBuf::from)),
        };
        let tls = TlsSettings {
            side: Side::Command,
            cert_file: path("cert", &given.cert)?,
            key_file: path("key", &given.key)?,
            trusted_ca_file: path("cacert", &given.cacert)?,
            skip_verify: given.insecure_skip_tls_verify,
            server_name: given.domain().filter(|_| !given.insecure_discovery),
            ..TlsSettings::default()
        };
        let credentials =
            match (filled(&given.auth_jwt_token), filled(&given.user), filled(&given.password)) {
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
        let unless_zero = |time: Duration| Some(time).filter(|time| !time.is_zero());
        let command_timeout = given.command_timeout.unwrap_or(COMMAND_TIMEOUT);
        Ok(Settings {
            endpoints: items(&given.endpoints()).map(str::to_owned).collect(),
            credentials,
            dial: Dial {
                timeout: unless_zero(given.dial_timeout.unwrap_or(DIAL_TIMEOUT))
                    .unwrap_or(CONNECT_TIMEOUT),
                ping_interval: unless_zero(given.keepalive_time)
                    .unwrap_or(NO_PINGS)
                    .max(CLIENT_PING_INTERVAL),
                ping_timeout: unless_zero(given.keepalive_timeout).unwrap_or(DEFAULT_PING_TIMEOUT),
                ..Dial::default()
            },
            command_timeout,
            first_wait: given.dial_timeout.filter(|wait| *wait > command_timeout),
            needs_leader: true,
            needs_tls: !given.insecure_transport,
            tls,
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

/// Warns about variables that have no effect. Their values may be secret.
///
/// # Errors
/// Such a variable names another server than the default one, which the command would use instead.
pub(super) fn check_variables(given: &Connection) -> Result<(), Failure> {
    let flags = flags_of::<Common>();
    let known = flags.iter().filter_map(|flag| flag.get_env()?.to_str());
    let known: Vec<&str> = known.chain(SERVER_VARIABLES).chain(OTHER_VARIABLES).collect();
    let endpoint = &given.endpoints();
    let is_default = given.given_endpoints().is_none() && given.domain().is_none();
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
