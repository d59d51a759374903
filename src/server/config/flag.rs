//! The table of flags, and the [`Config`] with their values.
//!
//! Each entry is one flag. Its doc comment is both the documentation of the field and the help
//! text. Its name is the field's name with dashes, and its default is the field's default.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::features::{FeatureGates, Gate};
use super::secrets::shown;
use super::url::Url;
use super::value::{
    AutoCompactionMode, ClusterState, Kind, LogFormat, LogLevel, LogOutput, MetricsLevel,
    TlsVersion, Value,
};

/// The key of a flag in a configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum YamlKey {
    /// The flag's own name.
    Same,
    /// This path, with dots between the levels.
    At(&'static str),
    /// The flag has no key.
    Absent,
}

/// The effect of a flag in this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The same as in etcd.
    Works,
    /// None, for this reason. Logged if the value is not the default.
    Nothing(&'static str),
}

pub(crate) struct Flag {
    pub(crate) name: &'static str,
    /// The heading in `--help`. Flags with the same heading follow each other.
    pub(crate) group: &'static str,
    pub(crate) help: &'static [&'static str],
    pub(crate) yaml: YamlKey,
    pub(crate) effect: Effect,
    /// The field that it sets. `None` for flags about the process itself.
    pub(crate) field: Option<fn(&mut Config) -> &mut dyn Value>,
}

/// The flags whose value is a number in a unit that their name does not tell.
const UNITS: [(&str, &str); 3] = [
    ("heartbeat-interval", "milliseconds"),
    ("election-timeout", "milliseconds"),
    ("auth-token-ttl", "seconds"),
];

impl Flag {
    /// Describes the values that the flag's `field` allows, for error messages.
    pub(super) fn expected(&self, field: &dyn Value) -> String {
        match UNITS.iter().find(|(name, _)| *name == self.name) {
            Some((_, unit)) => format!("a whole number of {unit}, without a unit"),
            None => field.expected(),
        }
    }

    /// Finds a flag by name.
    pub(crate) fn named(name: &str) -> Option<&'static Flag> {
        all().find(|flag| flag.name == name)
    }

    /// Returns its key in a configuration file.
    pub(crate) fn yaml_path(&self) -> Option<&'static str> {
        match self.yaml {
            YamlKey::Same => Some(self.name),
            YamlKey::At(path) => Some(path),
            YamlKey::Absent => None,
        }
    }

    /// Returns whether this is its key in a configuration file. Case does not matter.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.yaml_path().is_some_and(|path| path.eq_ignore_ascii_case(key))
    }

    /// Returns the type of its value.
    pub(crate) fn kind(&self) -> Kind {
        match self.field {
            Some(field) => field(&mut Config::default()).kind(),
            None if self.name == "version" => Kind::Bool,
            None => Kind::Path,
        }
    }

    /// Returns the allowed values, if there are only a few.
    pub(crate) fn words(&self) -> Option<&'static [&'static str]> {
        // The type of its field allows any text.
        if self.name == "discovery-fallback" {
            return Some(&["exit", "proxy"]);
        }
        self.field.and_then(|field| field(&mut Config::default()).words())
    }

    /// Formats the value in a configuration as on the command line. Needs `&mut` only to access the
    /// field, and changes nothing.
    pub(crate) fn text(&self, config: &mut Config) -> String {
        self.field.map(|field| field(config).text()).unwrap_or_default()
    }
}

/// Returns the environment variable of a flag: `ETCD_HEARTBEAT_INTERVAL` for `heartbeat-interval`.
pub(crate) fn env_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}

/// Returns all flags: first those that set a field of [`Config`], then those about the process.
pub(crate) fn all() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().chain(PROCESS_FLAGS)
}

/// Flags that set no field.
pub(crate) const PROCESS_FLAGS: &[Flag] = &[
    Flag {
        name: "version",
        group: "General",
        help: &["Print the version and exit."],
        yaml: YamlKey::Absent,
        effect: Effect::Works,
        field: None,
    },
    Flag {
        name: "config-file",
        group: "General",
        help: &[
            "Path to the configuration file, in YAML. When it is given, every other flag and",
            "environment variable is ignored, but the server fails to start if it would",
            "have to ignore a TLS or authentication setting, --data-dir or --wal-dir.",
        ],
        yaml: YamlKey::Absent,
        effect: Effect::Works,
        field: None,
    },
];

fn debug_field(
    fields: &mut fmt::DebugStruct<'_, '_>,
    field: &str,
    flag: &str,
    value: &(impl Value + fmt::Debug),
) {
    let text = value.text();
    let shown = shown(flag, &text);
    fields.field(field, if shown == text { value } else { &shown });
}

macro_rules! flags {
    ($($group:literal {
        $($(#[doc = $help:literal])+ $name:literal $field:ident: $kind:ty = $default:expr, $yaml:expr, $effect:expr;)*
    })*) => {
        /// The configuration of a server, with one field for each of etcd's flags and of kvorum's own.
        ///
        /// Start from [`Config::default`] (etcd's defaults), [`Config::in_memory`] or
        /// [`Config::on_disk`], and change the fields that you need. `Debug` shows no secrets.
        #[derive(Clone, PartialEq, Eq)]
        pub struct Config {
            $($($(#[doc = $help])+ pub $field: $kind,)*)*
            /// Speed limit for sending a snapshot to one member that fell behind, in bytes per
            /// second. 0 means no limit. etcd has no such flag, so the binary reads it from the
            /// environment variable `KVORUM_SNAPSHOT_SEND_BYTES_PER_SEC`.
            pub snapshot_send_bytes_per_sec: u64,
            /// Unless this is empty, a store without authentication gets the user `root` with this
            /// password, and authentication is enabled before clients are served. It has no flag,
            /// and [`parse`](super::parse()) reads it from the environment variable `ETCD_ROOT_PASSWORD`.
            pub root_password: String,
        }

        impl fmt::Debug for Config {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut fields = f.debug_struct("Config");
                $($(debug_field(&mut fields, stringify!($field), $name, &self.$field);)*)*
                fields.field("snapshot_send_bytes_per_sec", &self.snapshot_send_bytes_per_sec);
                fields.field("root_password", &shown("root-password", &self.root_password));
                fields.finish()
            }
        }

        impl Default for Config {
            /// Returns etcd's defaults.
            fn default() -> Config {
                Config { $($($field: $default,)*)* snapshot_send_bytes_per_sec: 0, root_password: String::new() }
            }
        }

        /// The flags that set a field.
        pub(crate) static FLAGS: &[Flag] = &[$($(Flag {
            name: $name,
            group: $group,
            help: &[$($help),+],
            yaml: $yaml,
            effect: $effect,
            field: Some(|config| &mut config.$field),
        },)*)*];
    };
}

use Effect::{Nothing, Works};
use YamlKey::{Absent, At, Same};

/// The default of [`Config::cors`], which allows no other origin.
pub const SAME_ORIGIN: &str = "same-origin";

fn urls(text: &str) -> Vec<Url> {
    text.parse().into_iter().collect()
}

/// The heading of kvorum's own flags.
#[cfg(test)]
pub(super) const OWN_GROUP: &str = "Not in etcd";
pub(crate) const DEFAULT_NAME: &str = "default";
const PEER_URL: &str = "http://localhost:2380";
const CLIENT_URL: &str = "http://localhost:2379";
const ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

const NO_BBOLT: &str = "there is no bbolt database";

flags! {
    "Member" {
        /// Human-readable name for this member; also its key in `--initial-cluster`.
        "name" name: String = DEFAULT_NAME.to_owned(), Same, Works;
        /// Path to the data directory. When not set it is the member's name with `.etcd`
        /// appended, in the working directory.
        "data-dir" data_dir: PathBuf = PathBuf::from(format!("{DEFAULT_NAME}.etcd")), Same, Works;
        /// Path to a dedicated directory for the raft log; when not set it is inside the data
        /// directory.
        "wal-dir" wal_dir: Option<PathBuf> = None, Same, Works;
        /// Number of applied entries after which the raft log is truncated.
        "snapshot-count" snapshot_count: u64 = 10_000, Same, Works;
        /// Number of entries kept in the raft log after it has been truncated, for followers
        /// that lag. Fewer are kept if they take more than twice the data plus 512 MiB.
        "snapshot-catchup-entries" snapshot_catchup_entries: u64 = 5_000, Same, Works;
        /// Time between two heartbeats of the leader, in milliseconds.
        "heartbeat-interval" heartbeat_interval: u64 = 100, Same, Works;
        /// Time without a leader after which an election begins, in milliseconds: at least five
        /// heartbeats, at most 50000.
        "election-timeout" election_timeout: u64 = 1_000, Same, Works;
        /// Elect the first leader after a start without waiting for the election timeout.
        "initial-election-tick-advance" initial_election_tick_advance: bool = true, Same, Works;
        /// URLs to listen on for peers.
        "listen-peer-urls" listen_peer_urls: Vec<Url> = urls(PEER_URL), Same, Works;
        /// URLs to listen on for clients: gRPC, and HTTP unless `--listen-client-http-urls` is set.
        "listen-client-urls" listen_client_urls: Vec<Url> = urls(CLIENT_URL), Same, Works;
        /// URLs to listen on for HTTP clients only; `--listen-client-urls` then serve gRPC only.
        "listen-client-http-urls" listen_client_http_urls: Vec<Url> = Vec::new(), Same, Works;
        /// Number of old raft log files to keep.
        "max-wals" max_wals: u64 = 5, Same,
            Nothing("the raft log keeps what the database and lagging followers need, and recycles the rest");
        /// Lock the server's memory, so that it is never swapped out. Needs Linux, and an unlimited
        /// `ulimit -l` or CAP_IPC_LOCK.
        "memory-mlock" memory_mlock: bool = false, Same, Works;
        /// Size of the data in bytes above which writes are rejected and an alarm is raised.
        /// 0 means 2 GiB, a negative number no limit.
        "quota-backend-bytes" quota_backend_bytes: i64 = 0, Same, Works;
        /// Free list of the bbolt database: array or map.
        "backend-bbolt-freelist-type" backend_bbolt_freelist_type: String = "map".to_owned(), Same, Nothing(NO_BBOLT);
        /// Time between two commits of the bbolt database; 0 means 100ms.
        "backend-batch-interval" backend_batch_interval: Duration = Duration::ZERO, Same, Nothing(NO_BBOLT);
        /// Operations between two commits of the bbolt database; 0 means 10000.
        "backend-batch-limit" backend_batch_limit: u64 = 0, Same, Nothing(NO_BBOLT);
        /// Number of operations a transaction may have.
        "max-txn-ops" max_txn_ops: u64 = 128, Same, Works;
        /// Size of a request in bytes above which it is rejected.
        "max-request-bytes" max_request_bytes: u64 = 1_572_864, Same, Works;
        /// Number of streams a client may have open at a time on one connection.
        "max-concurrent-streams" max_concurrent_streams: u32 = u32::MAX, Same, Works;
        /// Shortest interval at which a client may ping; a client that does it more often is
        /// disconnected. 0 means any.
        "grpc-keepalive-min-time" grpc_keepalive_min_time: Duration = Duration::from_secs(5), Same, Works;
        /// Interval at which the server pings clients; 0 means never.
        "grpc-keepalive-interval" grpc_keepalive_interval: Duration = Duration::from_secs(7200), Same, Works;
        /// Time a client has to answer a ping before it is disconnected; 0 means never.
        "grpc-keepalive-timeout" grpc_keepalive_timeout: Duration = Duration::from_secs(20), Same, Works;
        /// Set SO_REUSEPORT on listeners.
        "socket-reuse-port" socket_reuse_port: bool = false, At("socket-options.reuse-port"), Works;
        /// Set SO_REUSEADDR on listeners.
        "socket-reuse-address" socket_reuse_address: bool = false, At("socket-options.reuse-address"), Works;
        /// Serve the JSON API under `/v3/`.
        "enable-grpc-gateway" enable_grpc_gateway: bool = true, Same, Works;
        /// Time without an answer from a peer after which its connection is closed. Less than 5s
        /// has no effect.
        "raft-read-timeout" raft_read_timeout: Duration = Duration::from_secs(5), Absent, Works;
        /// Time for which a peer may read nothing before its connection is closed. The longer of
        /// this and `--raft-read-timeout` applies to both.
        "raft-write-timeout" raft_write_timeout: Duration = Duration::from_secs(5), Absent, Works;
        /// Feature gates, as `Gate=true,OtherGate=false`. Gates:
        "feature-gates" feature_gates: FeatureGates = FeatureGates::default(), Same, Works;
    }

    "Clustering" {
        /// This member's peer URLs, as published to the cluster. When it listens on 0.0.0.0, the
        /// machine's address takes the place of the default.
        "initial-advertise-peer-urls" initial_advertise_peer_urls: Vec<Url> = urls(PEER_URL), Same, Works;
        /// Members of the cluster to create, as name=peer-url pairs. Ignored once the
        /// data directory holds a member.
        "initial-cluster" initial_cluster: BTreeMap<String, Vec<Url>> = BTreeMap::from([(DEFAULT_NAME.to_owned(), urls(PEER_URL))]),
            Same, Works;
        /// 'new' creates a cluster, and 'existing' joins a cluster after `member add`. 'auto' creates the cluster if
        /// no server in `--initial-cluster` has data, and joins it otherwise. A member never discards existing
        /// data because of this flag.
        "initial-cluster-state" initial_cluster_state: ClusterState = ClusterState::New, Same, Works;
        /// Token that gives different IDs to clusters created from the same `--initial-cluster`.
        "initial-cluster-token" initial_cluster_token: String = "etcd-cluster".to_owned(), Same, Works;
        /// This member's client URLs, as published to clients. Required when
        /// `--listen-client-urls` is set, except with port 0; with 0.0.0.0 there, the machine's
        /// address takes the place of the default.
        "advertise-client-urls" advertise_client_urls: Vec<Url> = urls(CLIENT_URL), Same, Works;
        /// Reject membership changes that would cause a loss of quorum.
        "strict-reconfig-check" strict_reconfig_check: bool = true, Same, Works;
        /// Ask for votes before an election, so that a member that returns from a partition does not
        /// disrupt the cluster.
        "pre-vote" pre_vote: bool = true, Same, Works;
        /// How much history to keep. 0 means all of it; see `--auto-compaction-mode`.
        "auto-compaction-retention" auto_compaction_retention: String = "0".to_owned(), Same, Works;
        /// How `--auto-compaction-retention` is read: 'periodic' as a duration (a bare number is
        /// hours), 'revision' as a number of revisions such as 10000.
        "auto-compaction-mode" auto_compaction_mode: AutoCompactionMode = AutoCompactionMode::Periodic, Same, Works;
        /// DNS domain whose SRV records name the members.
        "discovery-srv" discovery_srv: String = String::new(), Same, Works;
        /// Suffix of the service names in DNS: 'x' looks up etcd-server-x and etcd-server-ssl-x.
        "discovery-srv-name" discovery_srv_name: String = String::new(), Same, Works;
        /// What to do when discovery fails: 'exit'.
        "discovery-fallback" discovery_fallback: String = "exit".to_owned(), Absent, Works;
        /// Endpoints of the discovery service, an etcd or kvorum.
        "discovery-endpoints" discovery_endpoints: Vec<String> = Vec::new(), At("discovery-config.client.endpoints"),
            Works;
        /// Token of the cluster at the discovery service. It replaces --initial-cluster-token.
        "discovery-token" discovery_token: String = String::new(), At("discovery-config.token"), Works;
        /// Time limit for connecting to a discovery service.
        "discovery-dial-timeout" discovery_dial_timeout: Duration = Duration::from_secs(2), At("discovery-config.client.dial-timeout"),
            Works;
        /// Time limit for a request to a discovery service, after connecting.
        "discovery-request-timeout" discovery_request_timeout: Duration = Duration::from_secs(5),
            At("discovery-config.client.request-timeout"), Works;
        /// Time between two pings to a discovery service. As in etcd, values below 10s, including the
        /// default, are raised to 10s.
        "discovery-keepalive-time" discovery_keepalive_time: Duration = Duration::from_secs(2),
            At("discovery-config.client.keepalive-time"), Works;
        /// Time limit for the response to a ping to a discovery service.
        "discovery-keepalive-timeout" discovery_keepalive_timeout: Duration = Duration::from_secs(6),
            At("discovery-config.client.keepalive-timeout"), Works;
        /// Connect without TLS to endpoints without http:// or https://, unless another of these
        /// flags configures TLS.
        "discovery-insecure-transport" discovery_insecure_transport: bool = true,
            At("discovery-config.client.secure.insecure-transport"), Works;
        /// Do not verify the certificate of the discovery service.
        "discovery-insecure-skip-tls-verify" discovery_insecure_skip_tls_verify: bool = false,
            At("discovery-config.client.secure.insecure-skip-tls-verify"), Works;
        /// Client certificate for discovery.
        "discovery-cert" discovery_cert: Option<PathBuf> = None, At("discovery-config.client.secure.cert"),
            Works;
        /// Key of the client certificate for discovery.
        "discovery-key" discovery_key: Option<PathBuf> = None, At("discovery-config.client.secure.key"),
            Works;
        /// CA bundle for discovery.
        "discovery-cacert" discovery_cacert: Option<PathBuf> = None, At("discovery-config.client.secure.cacert"),
            Works;
        /// User for discovery, as name or name:password.
        "discovery-user" discovery_user: String = String::new(), At("discovery-config.client.auth.username"),
            Works;
        /// Password for discovery.
        "discovery-password" discovery_password: String = String::new(), At("discovery-config.client.auth.password"),
            Works;
    }

    "Security" {
        /// Path to the server's TLS certificate for client connections.
        "cert-file" cert_file: Option<PathBuf> = None, At("client-transport-security.cert-file"), Works;
        /// Path to the key of `--cert-file`.
        "key-file" key_file: Option<PathBuf> = None, At("client-transport-security.key-file"), Works;
        /// Admit only clients with a certificate that `--trusted-ca-file` has signed.
        "client-cert-auth" client_cert_auth: bool = false, At("client-transport-security.client-cert-auth"), Works;
        /// Path to a certificate for the server's own connections to itself.
        "client-cert-file" client_cert_file: Option<PathBuf> = None, At("client-transport-security.client-cert-file"),
            Nothing("the server makes no connection to itself");
        /// Path to the key of `--client-cert-file`.
        "client-key-file" client_key_file: Option<PathBuf> = None, At("client-transport-security.client-key-file"),
            Nothing("the server makes no connection to itself");
        /// Path to a revocation list for clients' certificates, in DER or PEM.
        "client-crl-file" client_crl_file: Option<PathBuf> = None, Same, Works;
        /// Host names. A client's certificate must contain one of these names.
        "client-cert-allowed-hostname" client_cert_allowed_hostname: Vec<String> = Vec::new(),
            At("client-transport-security.allowed-hostname"), Works;
        /// Path to the CA certificates that sign clients' certificates. Every client then needs
        /// a certificate.
        "trusted-ca-file" trusted_ca_file: Option<PathBuf> = None, At("client-transport-security.trusted-ca-file"), Works;
        /// Generate a self-signed certificate for clients if `--cert-file` is not set.
        "auto-tls" auto_tls: bool = false, At("client-transport-security.auto-tls"), Works;
        /// Path to the server's TLS certificate for peer connections.
        "peer-cert-file" peer_cert_file: Option<PathBuf> = None, At("peer-transport-security.cert-file"), Works;
        /// Path to the key of `--peer-cert-file`.
        "peer-key-file" peer_key_file: Option<PathBuf> = None, At("peer-transport-security.key-file"), Works;
        /// Admit only peers with a certificate that `--peer-trusted-ca-file` has signed.
        "peer-client-cert-auth" peer_client_cert_auth: bool = false, At("peer-transport-security.client-cert-auth"), Works;
        /// Path to a certificate for connections to peers.
        "peer-client-cert-file" peer_client_cert_file: Option<PathBuf> = None,
            At("peer-transport-security.client-cert-file"), Works;
        /// Path to the key of `--peer-client-cert-file`.
        "peer-client-key-file" peer_client_key_file: Option<PathBuf> = None,
            At("peer-transport-security.client-key-file"), Works;
        /// Path to the CA certificates that sign peers' certificates. Without it, the system's CAs
        /// are trusted, and peers that connect need no certificate.
        "peer-trusted-ca-file" peer_trusted_ca_file: Option<PathBuf> = None,
            At("peer-transport-security.trusted-ca-file"), Works;
        /// Common names. A peer's certificate must contain one of these names.
        "peer-cert-allowed-cn" peer_cert_allowed_cn: Vec<String> = Vec::new(), At("peer-transport-security.allowed-cn"),
            Works;
        /// Host names. A peer's certificate must contain one of these names. Not together with
        /// `--peer-cert-allowed-cn`.
        "peer-cert-allowed-hostname" peer_cert_allowed_hostname: Vec<String> = Vec::new(),
            At("peer-transport-security.allowed-hostname"), Works;
        /// Generate a self-signed certificate for peers if `--peer-cert-file` is not set.
        "peer-auto-tls" peer_auto_tls: bool = false, At("peer-transport-security.auto-tls"), Works;
        /// Years for which `--auto-tls` certificates are valid.
        "self-signed-cert-validity" self_signed_cert_validity: u64 = 1, Same, Works;
        /// Path to a revocation list for peers' certificates, in DER or PEM.
        "peer-crl-file" peer_crl_file: Option<PathBuf> = None, Same, Works;
        /// Accept a peer whose address does not match the names in its certificate.
        "peer-skip-client-san-verification" peer_skip_client_san_verification: bool = false,
            At("peer-transport-security.skip-client-san-verification"),
            Works;
        /// Cipher suites of TLS 1.2 to offer, by Go's names; empty means all there are. Those of
        /// TLS 1.3 are always offered.
        "cipher-suites" cipher_suites: Vec<String> = Vec::new(), Same, Works;
        /// Origins whose web pages may use the HTTP API, such as `https://example.com`; * means all.
        /// Requests from other origins are rejected.
        "cors" cors: Vec<String> = vec![SAME_ORIGIN.to_owned()], Same, Works;
        /// Host names by which HTTP clients may address a server without TLS; empty or * means all.
        "host-whitelist" host_whitelist: Vec<String> = vec!["*".to_owned()], Same, Works;
        /// Lowest version of TLS to accept: TLS1.2 or TLS1.3.
        "tls-min-version" tls_min_version: TlsVersion = TlsVersion::Tls12, Same, Works;
        /// Highest version of TLS to accept: TLS1.2 or TLS1.3; empty means the highest there is.
        "tls-max-version" tls_max_version: Option<TlsVersion> = None, Same, Works;
    }

    "Auth" {
        /// Kind of token for users, and its options: 'simple' or 'jwt,…'.
        "auth-token" auth_token: String = "simple".to_owned(), Same, Works;
        /// Cost of hashing passwords, from 4 to 31.
        "bcrypt-cost" bcrypt_cost: u64 = 10, Same, Works;
        /// Lifetime of a simple token, in seconds.
        "auth-token-ttl" auth_token_ttl: u64 = 300, Same, Works;
    }

    "Profiling and Monitoring" {
        /// Serve the profiles of Go's runtime under `/debug/pprof/`.
        "enable-pprof" enable_pprof: bool = false, Same, Nothing("there is no Go runtime to profile");
        /// Detail of the exported metrics: 'basic', or 'extensive' for histograms of gRPC methods.
        "metrics" metrics: MetricsLevel = MetricsLevel::Basic, Same, Works;
        /// URLs to listen on for metrics and health only. HTTPS uses the certificate for clients.
        "listen-metrics-urls" listen_metrics_urls: Vec<Url> = Vec::new(), Same, Works;
    }

    "Logging" {
        /// Kind of log: 'zap'.
        "logger" logger: String = "zap".to_owned(), Same, Works;
        /// Where the log goes: 'default' and 'stderr' to standard error, 'stdout' to standard
        /// output, 'systemd/journal' to standard error, anything else to the file of that name. When
        /// another program such as logrotate moves the file, the server creates a new file.
        "log-outputs" log_outputs: Vec<LogOutput> = vec![LogOutput::Default], Same, Works;
        /// Lowest level to log: debug, info, warn, error, panic or fatal.
        "log-level" log_level: LogLevel = LogLevel::Info, Same, Works;
        /// Format of the log: json or console.
        "log-format" log_format: LogFormat = LogFormat::Json, Same, Works;
        /// Rotate the log file of `--log-outputs` when it is full.
        "enable-log-rotation" enable_log_rotation: bool = false, Same, Works;
        /// How to rotate the log file, in JSON: size in MiB at which it is full, days and number of
        /// old files to keep (0 means all), local time in their names, compression with gzip.
        "log-rotation-config-json" log_rotation_config_json: String = ROTATION.to_owned(), Same, Works;
        /// Time after which a request is logged as slow; 0 means 300ms.
        "warning-unary-request-duration" warning_unary_request_duration: Duration = Duration::from_millis(300), Same, Works;
    }

    "Distributed tracing" {
        /// Send the spans of requests to an OpenTelemetry collector.
        "enable-distributed-tracing" enable_distributed_tracing: bool = false, Same, Works;
        /// Address of the collector, for OTLP over gRPC: host:port or another gRPC target.
        "distributed-tracing-address" distributed_tracing_address: String = "localhost:4317".to_owned(), Same,
            Works;
        /// Name of the service, the same for all members.
        "distributed-tracing-service-name" distributed_tracing_service_name: String = "etcd".to_owned(), Same,
            Works;
        /// Name of this member, different for each.
        "distributed-tracing-instance-id" distributed_tracing_instance_id: String = String::new(), Same,
            Works;
        /// How many of a million requests to sample, if their callers do not decide it.
        "distributed-tracing-sampling-rate" distributed_tracing_sampling_rate: u64 = 0, Same, Works;
    }

    "Features" {
        /// Time between two comparisons of all data with the peers; 0 means never.
        "corrupt-check-time" corrupt_check_time: Duration = Duration::ZERO, Same, Works;
        /// Time between two comparisons of compacted data with the peers, if the feature gate
        /// CompactHashCheck is on.
        "compact-hash-check-time" compact_hash_check_time: Duration = Duration::from_secs(60), Same, Works;
        /// Revisions removed in one step of a compaction; 0 means 1000.
        "compaction-batch-limit" compaction_batch_limit: u64 = 0, Same, Works;
        /// Total pause for each step of a compaction; 0 means 10ms.
        "compaction-sleep-interval" compaction_sleep_interval: Duration = Duration::ZERO, Same, Works;
        /// Interval of progress notifications to idle watchers that ask for them, at least 100ms;
        /// 0 means 10m.
        "watch-progress-notify-interval" watch_progress_notify_interval: Duration = Duration::ZERO, Same, Works;
        /// Time after which applying a request is logged as slow.
        "warning-apply-duration" warning_apply_duration: Duration = Duration::from_millis(100), Same, Works;
        /// Megabytes that must be gained for the data to be defragmented at start; 0 means never.
        "bootstrap-defrag-threshold-megabytes" bootstrap_defrag_threshold_megabytes: u64 = 0, Same, Nothing(NO_BBOLT);
        /// Number of learners the cluster may have.
        "max-learners" max_learners: u64 = 1, Same, Works;
        /// Time between two checks whether all members have been downgraded; 0 means never.
        "downgrade-check-time" downgrade_check_time: Duration = Duration::from_secs(5), Same, Works;
    }

    "Unsafe (can lose acknowledged writes)" {
        /// Create a single-member cluster from this member's data, after its cluster has lost quorum.
        /// All other members are removed. Use the flag for one start only.
        "force-new-cluster" force_new_cluster: bool = false, Same, Works;
        /// Do not wait for the disk: faster, and a power cut loses data. For tests.
        "unsafe-no-fsync" unsafe_no_fsync: bool = false, Same, Works;
    }

    "Not in etcd" {
        /// Keep all data in memory, for tests. It is lost when the server stops. --data-dir is
        /// rejected, unless --auto-tls or --peer-auto-tls needs it for a certificate.
        "in-memory" in_memory: bool = false, Same, Works;
        /// Memory for values, in bytes. A small store, which has at most half this size, keeps all values in memory.
        /// A larger store caches some of the newest and of the most frequently read values, and reads the others
        /// from disk. 0 derives the size from the memory of the machine or container.
        "value-cache-bytes" value_cache_bytes: u64 = 0, Same, Works;
        /// Send clients to the other members after this member has been unable to serve for this time,
        /// such as 2s. Set it only if the clients have several endpoints. 0 means never.
        "drain-after-leader-loss" drain_after_leader_loss: Duration = Duration::ZERO, Same, Works;
        /// Write the URLs that the server listens on to this file, as JSON, when it is ready. Port 0
        /// is replaced by the actual port. The file is removed when the server stops.
        "listen-urls-file" listen_urls_file: Option<PathBuf> = None, Same, Works;
        /// Stop when the process that started the server exits or is killed.
        "exit-with-parent" exit_with_parent: bool = false, Same, Works;
        /// For tests only: serve the HTTP API of `kvorum test-cluster` at this URL of 127.0.0.1. The API
        /// causes faults in this server, and has no authentication. With port 0 on Linux, it rejects
        /// connections from other users of the machine.
        "listen-control-url" listen_control_url: String = String::new(), Same, Works;
        /// For tests only: run a test cluster with this number of members behind a single client URL. It
        /// has no data directory, and its requests fail as etcd's do when the leader changes. Under
        /// `kvorum run`, the server uses that command's cluster instead. 0 means an ordinary server.
        "test-members" test_members: u64 = 0, Same, Works;
        /// Snapshot file from which a member without data starts, also with --in-memory. All members of a
        /// new cluster need the same file. A member that has data, or joins a cluster, ignores it.
        "initial-snapshot" initial_snapshot: Option<PathBuf> = None, Same, Works;
        /// By default, a start from --initial-snapshot raises the revision above every revision that clients can
        /// have seen. 0 keeps the snapshot's revision instead. Any other number is a minimum for the increase,
        /// and discards the history.
        "initial-snapshot-bump-revision" initial_snapshot_bump_revision: Option<u64> = None, Same, Works;
        /// Peer URLs of members of a running cluster. A member without data joins that cluster, or replaces
        /// its earlier member there, and never creates a new cluster. The flag can stay for later starts.
        "join" join: Vec<Url> = Vec::new(), Same, Works;
        /// A user with the role root, as name:password, to join a cluster with authentication.
        "join-user" join_user: String = String::new(), Same, Works;
    }
}

/// Returns the feature gates as listed in `--help` under `--feature-gates`.
pub(super) fn gate_lines() -> Vec<String> {
    let line = |gate: &Gate| {
        let release = gate.newer_release().map(|release| format!(", from etcd {release}"));
        format!(
            "{}=true|false ({} - default={}{})",
            gate.name(),
            gate.stage().as_str(),
            gate.default_state(),
            release.unwrap_or_default()
        )
    };
    Gate::ALL.iter().map(line).collect()
}
