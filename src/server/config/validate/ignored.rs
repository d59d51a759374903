//! Reports settings that have no effect because of other settings.

use super::Check;
use crate::config::features::Gate;
use crate::config::flag::Flag;
use crate::config::secrets::without_users;
use crate::config::value::ClusterState;

impl Check<'_> {
    pub(super) fn ignored(&mut self) {
        let config = self.config;
        self.unused_directories();
        self.ignored_if(
            config.in_memory,
            "value-cache-bytes",
            "--in-memory is set, and nothing is written to disk",
        );
        self.ignored_if(
            config.initial_cluster_state == ClusterState::Existing,
            "initial-cluster-token",
            "--initial-cluster-state is existing, and the cluster has its ID already",
        );
        self.ignored_if(
            config.auto_compaction() == Ok(None),
            "auto-compaction-mode",
            "--auto-compaction-retention is 0, so nothing is compacted automatically",
        );
        self.ignored_if(
            !config.feature_gates.enabled(Gate::CompactHashCheck),
            "compact-hash-check-time",
            "the feature gate CompactHashCheck is off",
        );
        self.ignored_if(
            config.auth_token.split(',').next() != Some("simple"),
            "auth-token-ttl",
            "--auth-token is not simple, and JSON Web Tokens have its option ttl instead",
        );
        self.ignored_if(
            config.grpc_keepalive_timeout.is_zero() && !config.grpc_keepalive_interval.is_zero(),
            "grpc-keepalive-interval",
            "--grpc-keepalive-timeout is 0, so no pings are sent",
        );
        self.ignored_if(
            config.grpc_keepalive_interval.is_zero() && !config.grpc_keepalive_timeout.is_zero(),
            "grpc-keepalive-timeout",
            "--grpc-keepalive-interval is 0, so no pings are sent",
        );
        self.ignored_if(
            !config.enable_log_rotation,
            "log-rotation-config-json",
            "--enable-log-rotation is not set",
        );
        self.ignored_if(
            !config.enable_distributed_tracing,
            "distributed-tracing-address distributed-tracing-service-name \
             distributed-tracing-instance-id distributed-tracing-sampling-rate",
            "--enable-distributed-tracing is not set",
        );
        self.ignored_for_discovery();
        self.ignored_for_tls();
    }

    /// Refuses a directory for data that a server in memory would never write.
    fn unused_directories(&mut self) {
        let config = self.config;
        if !config.in_memory {
            return;
        }
        let has_data_dir = !config.data_dir.as_os_str().is_empty()
            && (self.origins.contains_key("data-dir") || config.data_dir != self.defaults.data_dir);
        // Generated certificates are stored there.
        let is_used = config.auto_tls || config.peer_auto_tls;
        let given = [("data-dir", has_data_dir && !is_used), ("wal-dir", config.wal_dir.is_some())];
        for (name, _) in given.into_iter().filter(|(_, is_given)| *is_given) {
            self.problem(
                name,
                format!("--in-memory stores nothing in --{name}, so all data would be lost when the server stops"),
                format!(
                    "to keep the data, remove --in-memory, or use Config::on_disk in a program; otherwise \
                     remove --{name}"
                ),
            );
        }
    }

    fn ignored_for_discovery(&mut self) {
        let config = self.config;
        let endpoints = &config.discovery_endpoints;
        self.ignored_if(
            config.discovery_srv.is_empty(),
            "discovery-srv-name",
            "--discovery-srv is not set",
        );
        self.ignored_if(
            endpoints.is_empty(),
            "discovery-dial-timeout discovery-request-timeout discovery-keepalive-time \
             discovery-keepalive-timeout discovery-insecure-transport \
             discovery-insecure-skip-tls-verify discovery-cert discovery-key discovery-cacert \
             discovery-user discovery-password",
            "--discovery-endpoints is not set",
        );
        self.ignored_if(
            !endpoints.is_empty(),
            "initial-cluster-token",
            "--discovery-token replaces it",
        );
        self.ignored_if(
            endpoints.iter().all(|url| url.starts_with("http://") || url.starts_with("unix://")),
            "discovery-insecure-transport discovery-insecure-skip-tls-verify discovery-cert \
             discovery-key discovery-cacert",
            "no URL in --discovery-endpoints uses TLS",
        );
        self.ignored_if(
            config.discovery_insecure_skip_tls_verify,
            "discovery-cacert",
            "--discovery-insecure-skip-tls-verify is set",
        );
        self.ignored_if(
            config.discovery_user.is_empty(),
            "discovery-password",
            "--discovery-user is not set",
        );
        self.ignored_if(
            config.discovery_password.is_empty() && !config.discovery_user.contains(':'),
            "discovery-user",
            "--discovery-password is not set",
        );
        if endpoints.iter().any(|url| without_users(url) != *url) {
            self.warn(
                "discovery-endpoints",
                "ignored the user and password in --discovery-endpoints; set --discovery-user and \
                 --discovery-password instead",
            );
        }
    }

    /// `client_tls` and `peer_tls` warn about certificates for URLs without TLS.
    fn ignored_for_tls(&mut self) {
        let config = self.config;
        let (for_clients, for_peers) = (self.clients_use_tls(), self.peers_use_tls());
        self.ignored_if(!for_clients, "auto-tls", "no listen URL for clients uses TLS");
        self.ignored_if(
            !for_peers,
            "peer-auto-tls peer-trusted-ca-file peer-crl-file \
             peer-client-cert-file peer-client-key-file \
             peer-skip-client-san-verification",
            "no peer URL uses TLS",
        );
        self.ignored_if(
            !for_clients && !for_peers,
            "cipher-suites tls-min-version tls-max-version",
            "no URL for clients or peers uses TLS",
        );
        self.ignored_if(
            config.peer_trusted_ca_file.is_none(),
            "peer-skip-client-san-verification",
            "--peer-trusted-ca-file is not set, so peers show no certificate",
        );
        let generates = config.auto_tls && !config.has_client_certificate()
            || config.peer_auto_tls && !config.has_peer_certificate();
        self.ignored_if(
            !generates,
            "self-signed-cert-validity",
            "neither --auto-tls nor --peer-auto-tls generates a certificate",
        );
        let is_one_port = config.listen_client_http_urls.is_empty();
        let for_http = match is_one_port {
            true => &config.listen_client_urls,
            false => &config.listen_client_http_urls,
        };
        let is_all_tls = for_http.iter().all(|url| url.scheme().is_tls());
        self.ignored_if(is_all_tls, "host-whitelist", "it applies only to URLs without TLS");
        self.ignored_if(
            is_all_tls && is_one_port && !config.grpc_keepalive_min_time.is_zero(),
            "grpc-keepalive-min-time",
            "with TLS it applies only if --listen-client-http-urls is set",
        );
    }

    /// If `is_ignored`, warns about each of the flags that differs from its default and has no
    /// warning yet. `names` are separated by spaces.
    fn ignored_if(&mut self, is_ignored: bool, names: &'static str, reason: &str) {
        for name in names.split_whitespace().filter(|_| is_ignored) {
            debug_assert!(Flag::named(name).is_some(), "there is no flag {name}");
            if self.value(name).1 && !self.has_warning(name) {
                let message =
                    format!("ignored --{name}, because {reason}; change that, or remove it");
                self.warn(name, message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tests::{accepted, run_with};
    use crate::config::{Config, Notice};

    /// The flags that a warning calls ignored.
    fn ignored(notices: &[Notice]) -> Vec<&str> {
        let flags = notices.iter().filter_map(|notice| match notice {
            Notice::Advice { warning: true, flag, message }
                if message.starts_with("ignored --") =>
            {
                Some(flag.as_str())
            }
            _ => None,
        });
        flags.collect()
    }

    #[test]
    fn a_setting_that_another_one_disables_has_one_warning() {
        let https = "--listen-client-urls=https://127.0.0.1:0 --auto-tls";
        let service = "--discovery-token=t --discovery-endpoints";
        // The setting, flags with which it is ignored, and flags with which it is used.
        for (setting, without, with) in [
            ("value-cache-bytes=1", "--in-memory", ""),
            ("initial-cluster-token=t", "--initial-cluster-state=existing", ""),
            ("initial-cluster-token=t", &format!("{service}=h:1"), ""),
            ("auto-compaction-mode=revision", "", "--auto-compaction-retention=9"),
            ("compact-hash-check-time=1s", "", "--feature-gates=CompactHashCheck=true"),
            ("auth-token-ttl=9", "--auth-token=jwt,sign-method=HS256", ""),
            ("grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=0s", ""),
            ("grpc-keepalive-timeout=1s", "--grpc-keepalive-interval=0s", ""),
            ("grpc-keepalive-min-time=1s", https, ""),
            ("host-whitelist=h", https, ""),
            ("log-rotation-config-json={}", "", "--enable-log-rotation --log-outputs=f"),
            ("distributed-tracing-sampling-rate=9", "", "--enable-distributed-tracing"),
            ("discovery-srv-name=x", "", "--discovery-srv=h"),
            ("discovery-cacert=c", "", &format!("{service}=h:1")),
            ("discovery-cacert=c", &format!("{service}=http://h:1"), &format!("{service}=h:1")),
            (
                "discovery-user=u",
                &format!("{service}=h:1"),
                &format!("{service}=h:1 --discovery-password=p"),
            ),
            ("tls-min-version=TLS1.3", "", https),
            ("self-signed-cert-validity=9", "", https),
            ("peer-auto-tls=true", "", "--listen-peer-urls=https://127.0.0.1:1"),
        ] {
            let name = setting.split('=').next().unwrap();
            for (others, expected) in [(without, &[name][..]), (with, &[])] {
                let line = format!("--{setting} {others}");
                let args: Vec<&str> = line.split_whitespace().collect();
                assert_eq!(ignored(&accepted(run_with(&args, &[], None)).1), expected, "{line}");
            }
        }
        assert!(ignored(&accepted(run_with(&["--in-memory"], &[], None)).1).is_empty());
    }

    #[test]
    fn a_program_cannot_name_a_directory_that_is_not_used() {
        let unused = Config { data_dir: "d".into(), ..Config::in_memory() };
        assert_eq!(unused.validate().unwrap_err().problems[0].flag, "data-dir");
        let by_field = Config { in_memory: true, ..Config::default() }.with_absolute_paths();
        for config in [Config::in_memory(), Config::on_disk("d"), Config::default(), by_field] {
            assert!(ignored(&config.validate().unwrap()).is_empty());
        }
    }
}
