//! Checks the URLs of the member, and the cluster that a new member creates or joins.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kvorum_member::error::advice::FORCE_WITH_AUTO;

use super::Check;
use crate::config::flag::DEFAULT_NAME;
use crate::config::secrets::{HIDDEN, without_users};
use crate::config::url::{self, Url};
use crate::config::value::{ClusterState, Value as _};

impl Check<'_> {
    pub(super) fn listeners(&mut self) {
        let config = self.config;
        let lists: [(&'static str, &[Url]); 4] = [
            ("listen-peer-urls", &config.listen_peer_urls),
            ("listen-client-urls", &config.listen_client_urls),
            ("listen-client-http-urls", &config.listen_client_http_urls),
            ("listen-metrics-urls", &config.listen_metrics_urls),
        ];
        for (name, urls) in lists {
            for url in urls {
                let Some(host) = url.host() else { continue };
                if host != "localhost" && host.parse::<IpAddr>().is_err() {
                    self.problem(
                        name,
                        format!("expected IP in URL for binding ({url})"),
                        "use an IP address of this machine, 0.0.0.0 or [::] for all addresses, or \
                         localhost; host names are only allowed in the advertised URLs",
                    );
                }
            }
        }
        let origins = config.cors.iter().filter(|origin| {
            !["", "*", crate::config::flag::SAME_ORIGIN].contains(&origin.as_str())
        });
        // A password with commas is spread over several items.
        let has_user = without_users(&config.cors.text()) != config.cors.text();
        for origin in origins {
            // etcd also requires a port, and so accepts no origin that a browser sends.
            if !origin.starts_with("http://") && !origin.starts_with("https://") {
                self.problem(
                    "cors",
                    format!(
                        "URL scheme must be http or https: {}",
                        if has_user { HIDDEN } else { origin }
                    ),
                    "give origins as browsers send them, like https://example.com, or * for all",
                );
            }
        }
        // A program that embeds the server needs no listener.
        if config.listen_client_urls.is_empty() && self.origins.contains_key("listen-client-urls") {
            self.problem(
                "listen-client-urls",
                "--listen-client-urls is empty",
                "give at least one URL",
            );
        }
        for url in &config.listen_client_http_urls {
            if url.port() != Some(0)
                && config.listen_client_urls.iter().any(|other| other.address() == url.address())
            {
                self.problem(
                    "listen-client-http-urls",
                    format!("cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"),
                    "use different ports",
                );
            }
        }
    }

    pub(super) fn advertised(&mut self) {
        let config = self.config;
        let empty_host = |urls: &[Url]| urls.iter().find(|url| url.host() == Some("")).cloned();
        if let Some(url) = empty_host(&config.initial_advertise_peer_urls) {
            let all = url::join(&config.initial_advertise_peer_urls);
            self.problem(
                "initial-advertise-peer-urls",
                format!("--initial-advertise-peer-urls {all:?} must be \"host:port\" (unexpected empty host ({url}))"),
                "add the host name or IP address at which the other members reach this member",
            );
        }
        if let Some(url) = empty_host(&config.advertise_client_urls) {
            let all = url::join(&config.advertise_client_urls);
            self.problem(
                "advertise-client-urls",
                format!(
                    "--advertise-client-urls {all:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \
                     \"unixs:/path/to/socket\" (unexpected empty host ({url}))"
                ),
                "add the host name or IP address at which clients reach this member",
            );
        }
        if config.advertise_client_urls.is_empty() && !config.listen_client_urls.is_empty() {
            let suggestion = url::join(&config.listen_client_urls);
            self.problem(
                "advertise-client-urls",
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
                format!("add --advertise-client-urls with the URLs clients use, such as --advertise-client-urls={suggestion}"),
            );
        }
        if config.name == DEFAULT_NAME {
            self.warn(
                "name",
                "it isn't recommended to use default name, please set a value for --name. \
                 Note that etcd might run into issue when multiple members have the same default name",
            );
        }
    }

    fn join(&mut self) {
        let config = self.config;
        if !config.discovery_srv.is_empty() || !config.discovery_endpoints.is_empty() {
            self.problem(
                "join",
                "--join and discovery both name the cluster",
                "remove one of them",
            );
        }
        if !config.in_memory && config.listen_peer_urls.iter().any(|url| url.port() == Some(0)) {
            self.problem(
                "join",
                "a member with port 0 in its peer URL would have another address after each start",
                "give it a fixed peer URL, in Rust with Config::member",
            );
        }
    }

    fn auto(&mut self) {
        let config = self.config;
        if !config.discovery_srv.is_empty() || !config.discovery_endpoints.is_empty() {
            self.problem(
                "initial-cluster-state",
                "--initial-cluster-state=auto needs the list of all servers, and discovery may find only some",
                "list them in --initial-cluster, or set --initial-cluster-state=new",
            );
        } else if config.initial_cluster.len() <= 1 {
            // An unset variable in a template gives each node a cluster of its own.
            self.warn(
                "initial-cluster",
                "--initial-cluster-state=auto has no other server in --initial-cluster, so a server without data \
                 creates an empty cluster of its own; list all servers there",
            );
        }
    }

    pub(super) fn cluster(&mut self) {
        let config = self.config;
        let is_auto = config.initial_cluster_state == ClusterState::Auto;
        if !config.join.is_empty() {
            self.join();
        } else if is_auto {
            self.auto();
        }
        // All nodes share the flags of `auto`, and each one would continue as a cluster of its own.
        if is_auto && config.force_new_cluster {
            self.problem(
                "force-new-cluster",
                "--force-new-cluster cannot be combined with --initial-cluster-state=auto",
                format!("remove --force-new-cluster. If the quorum is lost, {FORCE_WITH_AUTO}"),
            );
        }
        if config.adds_itself() && !config.join_user.is_empty() && !config.join_user.contains(':') {
            self.problem("join-user", "--join-user has no password", "write it as name:password");
        }
        let sources = [
            !config.initial_cluster.is_empty(),
            !config.discovery_srv.is_empty(),
            !config.discovery_endpoints.is_empty(),
        ];
        if sources.iter().filter(|set| **set).count() > 1 {
            let is_srv = !config.discovery_srv.is_empty();
            self.problem(
                if is_srv { "discovery-srv" } else { "discovery-endpoints" },
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                 \"discovery-endpoints\" or \"discovery-srv\"",
                "keep one of these flags, and remove the others",
            );
        }
        if config.discovery_token.is_empty() != config.discovery_endpoints.is_empty() {
            self.problem(
                "discovery-token",
                "both --discovery-token and --discovery-endpoints must be set",
                "set both flags, or remove both",
            );
        }
        if config.discovery_endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
            self.problem(
                "discovery-endpoints",
                "--discovery-endpoints must not contain empty endpoints",
                "remove the empty endpoint",
            );
        }
        match config.discovery_fallback.as_str() {
            "exit" => {}
            "proxy" => self.problem(
                "discovery-fallback",
                "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
                "remove --discovery-fallback",
            ),
            other => {
                let message = format!("invalid value {other:?} for --discovery-fallback");
                self.problem("discovery-fallback", message, "remove --discovery-fallback");
            }
        }
    }

    pub(super) fn new_member(&mut self) {
        let config = self.config;
        if !config.join.is_empty() {
            // The cluster tells its members.
            return;
        }
        let joins = config.initial_cluster_state == ClusterState::Existing;
        if !config.discovery_endpoints.is_empty() {
            if joins {
                self.problem(
                    "discovery-endpoints",
                    "discovery URL should not be set when joining existing initial cluster",
                    "remove --discovery-endpoints and --discovery-token, and set --initial-cluster \
                     to the value that `etcdctl member add` printed",
                );
            }
            return;
        }
        if !config.discovery_srv.is_empty() {
            // The server asks DNS for the cluster when it starts.
            return;
        }
        if !config.discovery_srv_name.is_empty() {
            let name = &config.name;
            return self.problem(
                "discovery-srv-name",
                format!("couldn't find local name {name:?} in the initial cluster configuration"),
                "set --discovery-srv to the domain, or remove --discovery-srv-name",
            );
        }
        if joins && config.initial_cluster.keys().all(|name| *name == config.name) {
            self.problem(
                "initial-cluster-state",
                "cannot fetch cluster info from peer urls: could not retrieve cluster information \
                 from the given URLs: --initial-cluster-state=existing joins a running cluster, \
                 but --initial-cluster has no other member",
                "set --initial-cluster to the value that `etcdctl member add` printed; or set \
                 --data-dir to this member's data directory; or remove --initial-cluster-state to \
                 create a new cluster",
            );
        }
        let mut seen = BTreeSet::new();
        if !config.initial_cluster.values().flatten().all(|url| seen.insert(url)) {
            self.problem(
                "initial-cluster",
                format!("initial cluster {} has duplicate url", config.initial_cluster.text()),
                "use each URL only once",
            );
        }
        let Some(in_cluster) = config.initial_cluster.get(&config.name) else {
            self.problem(
                "initial-cluster",
                format!(
                    "couldn't find local name {:?} in the initial cluster configuration",
                    config.name
                ),
                if config.name.is_empty() {
                    "set --name to a name in --initial-cluster".to_owned()
                } else {
                    format!(
                        "add {0}=<peer URL> to --initial-cluster, or set --name to a name in it",
                        config.name
                    )
                },
            );
            return;
        };
        if joins {
            // The cluster got the URLs when the member was added.
            return;
        }
        let advertised = &config.initial_advertise_peer_urls;
        if in_cluster.len() == advertised.len()
            && in_cluster.iter().chain(advertised).any(Url::has_other_spellings)
        {
            // The server resolves the names when it starts.
            return;
        }
        let in_cluster: BTreeSet<&Url> = in_cluster.iter().collect();
        let advertised: BTreeSet<&Url> = advertised.iter().collect();
        let advertised_text = url::join(&config.initial_advertise_peer_urls);
        let pairs = |urls: Vec<&&Url>| {
            urls.iter().map(|url| format!("{}={url}", config.name)).collect::<Vec<_>>().join(",")
        };
        let missing: Vec<&&Url> = in_cluster.difference(&advertised).collect();
        let unlisted: Vec<&&Url> = advertised.difference(&in_cluster).collect();
        if !missing.is_empty() {
            let missing = pairs(missing);
            self.problem(
                "initial-cluster",
                format!("--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised_text}"),
                format!("give the same URLs in both, such as --initial-cluster={}={advertised_text}", config.name),
            );
        } else if !unlisted.is_empty() {
            let unlisted = unlisted.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
            let cluster = pairs(in_cluster.iter().collect());
            self.problem(
                "initial-advertise-peer-urls",
                format!("--initial-advertise-peer-urls has {unlisted} but missing from --initial-cluster={cluster}"),
                format!("give the same URLs in both, such as --initial-cluster={}={advertised_text}", config.name),
            );
        }
    }
}
