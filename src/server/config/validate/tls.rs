//! Checks certificates, TLS versions and cipher suites.
//!
//! A setting that restricts access and would admit everybody is an error. If all URLs are `http`, other
//! TLS settings have no effect, and mistakes in them are warnings, as in etcd.

use std::net::IpAddr;
use std::path::PathBuf;

use super::Check;
use crate::config::secrets::shown;
use crate::config::tls;
use crate::config::url::Url;
use crate::config::value::TlsVersion;

impl Check<'_> {
    pub(super) fn tls(&mut self) {
        let config = self.config;
        let (for_clients, for_peers) = (self.clients_use_tls(), self.peers_use_tls());
        for (is_used, cert_flag, cert, key_flag, key) in [
            (for_clients, "cert-file", &config.cert_file, "key-file", &config.key_file),
            (
                for_peers,
                "peer-cert-file",
                &config.peer_cert_file,
                "peer-key-file",
                &config.peer_key_file,
            ),
            (
                for_peers,
                "peer-client-cert-file",
                &config.peer_client_cert_file,
                "peer-client-key-file",
                &config.peer_client_key_file,
            ),
        ] {
            let (given, missing) = match (cert, key) {
                (Some(_), None) => (cert_flag, key_flag),
                (None, Some(_)) => (key_flag, cert_flag),
                _ => continue,
            };
            let text = |path: &Option<PathBuf>| {
                path.as_ref().map(|path| shown(given, &path.to_string_lossy())).unwrap_or_default()
            };
            self.tls_problem(
                is_used,
                given,
                format!(
                    "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                    text(key),
                    text(cert)
                ),
                format!("add --{missing}, or remove --{given}"),
            );
        }
        self.client_tls();
        if config.peer_client_cert_auth && config.peer_trusted_ca_file.is_none() {
            self.problem(
                "peer-client-cert-auth",
                "--peer-client-cert-auth requires --peer-trusted-ca-file to verify peer \
                 certificates",
                "add --peer-trusted-ca-file with the CA that signs the peers' certificates, or remove \
                 --peer-client-cert-auth",
            );
        }
        self.allow_lists();
        self.plain_listeners();
        self.peer_tls();
        let min = config.tls_min_version;
        if let Some(max) = config.tls_max_version.filter(|max| min > *max) {
            self.problem(
                "tls-min-version",
                format!("min version ({min}) is greater than max version ({max})"),
                "raise --tls-max-version or remove it",
            );
        }
        self.cipher_suites();
    }

    /// Whether a listener for clients or metrics uses TLS.
    pub(super) fn clients_use_tls(&self) -> bool {
        let config = self.config;
        let urls = [
            &config.listen_client_urls,
            &config.listen_client_http_urls,
            &config.listen_metrics_urls,
        ];
        urls.into_iter().flatten().any(|url| url.scheme().is_tls())
    }

    /// Whether this member or another one uses TLS for peers.
    pub(super) fn peers_use_tls(&self) -> bool {
        let config = self.config;
        let others = config.initial_cluster.values().flatten();
        let mut urls = config.listen_peer_urls.iter().chain(others);
        urls.any(|url| url.scheme().is_tls()) || !config.discovery_srv.is_empty()
    }

    /// Reports a mistake, as an error only if the setting `is_used`.
    fn tls_problem(&mut self, is_used: bool, name: &'static str, message: String, fix: String) {
        if is_used {
            self.problem(name, message, fix);
        } else {
            self.warn(name, format!("{message}; it has no effect, because no URL uses TLS"));
        }
    }

    fn client_tls(&mut self) {
        let config = self.config;
        let client_tls = config.has_client_certificate() || config.auto_tls;
        if config.auto_tls && config.has_client_certificate() {
            self.warn("auto-tls", "ignoring client auto TLS since certs given");
        }
        for (name, urls) in [
            ("listen-client-urls", &config.listen_client_urls),
            ("listen-client-http-urls", &config.listen_client_http_urls),
        ] {
            for url in urls {
                if url.scheme().is_tls() {
                    if !client_tls {
                        self.problem(
                            name,
                            format!("TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"),
                            "add --cert-file and --key-file, or --auto-tls for a self-signed \
                             certificate, or use http",
                        );
                    }
                    continue;
                }
                if config.has_client_certificate() {
                    self.warn(
                        name,
                        format!("scheme is http or unix while key and cert files are present; ignoring key and cert files for {url}"),
                    );
                }
            }
        }
        if config.listen_metrics_urls.iter().any(|url| url.scheme().is_tls())
            && !config.has_client_certificate()
        {
            self.problem(
                "listen-metrics-urls",
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
                "add --cert-file and --key-file, or use http",
            );
        }
        if config.client_cert_auth && config.trusted_ca_file.is_none() {
            self.problem(
                "client-cert-auth",
                "--client-cert-auth requires --trusted-ca-file to verify client certificates",
                "add --trusted-ca-file with the CA that signs the clients' certificates, or remove --client-cert-auth",
            );
        }
    }

    fn peer_tls(&mut self) {
        let config = self.config;
        let has_peer_certificate = config.has_peer_certificate();
        let peer_tls = has_peer_certificate || config.peer_auto_tls;
        if config.peer_auto_tls && has_peer_certificate {
            self.warn("peer-auto-tls", "ignoring peer auto TLS since certs given");
        }
        // etcd ignores the CA in this case, and admits everybody.
        if config.peer_auto_tls && !has_peer_certificate && config.peer_trusted_ca_file.is_some() {
            self.problem(
                "peer-auto-tls",
                "--peer-auto-tls and --peer-trusted-ca-file are mutually exclusive: the generated \
                 certificates are not signed by a CA",
                "set --peer-cert-file and --peer-key-file to a certificate signed by the CA; or, \
                 to encrypt without authentication, remove --peer-trusted-ca-file and the flags \
                 that require it",
            );
        }
        for url in &config.listen_peer_urls {
            if url.scheme().is_tls() {
                if !peer_tls {
                    self.problem(
                        "listen-peer-urls",
                        format!("cannot listen on TLS for {url}: KeyFile and CertFile are not presented"),
                        "add --peer-cert-file and --peer-key-file (or --peer-auto-tls), or use http",
                    );
                }
                continue;
            }
            if has_peer_certificate {
                self.warn(
                    "listen-peer-urls",
                    format!("scheme is HTTP while key and cert files are present; ignoring key and cert files for {url}"),
                );
            }
        }
    }

    /// Refuses the restrictions by certificates that a listener without TLS would bypass.
    fn plain_listeners(&mut self) {
        let config = self.config;
        let mut for_clients = config.listen_client_urls.clone();
        if config.enable_grpc_gateway {
            for_clients.extend_from_slice(&config.listen_client_http_urls);
        }
        let of_clients = [
            "client-cert-auth",
            "trusted-ca-file",
            "client-crl-file",
            "client-cert-allowed-hostname",
        ];
        // Beside a listener with TLS, a plain one for this machine is taken as intended.
        self.refuse_plain(&of_clients, &for_clients, self.clients_use_tls());
        // A member needs the CA and the revocation list to call the others while they change to TLS one by one.
        let of_peers =
            ["peer-client-cert-auth", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"];
        // A single server often keeps the default peer URL. That port still serves nobody whom the client port refuses.
        self.refuse_plain(&of_peers, &config.listen_peer_urls, true);
    }

    fn refuse_plain(&mut self, restrictions: &[&'static str], urls: &[Url], allows_local: bool) {
        let mut plain = urls.iter().filter(|url| !url.scheme().is_tls());
        let Some(url) = plain.find(|url| !allows_local || !is_local(url)) else { return };
        let Some(name) = restrictions.iter().find(|name| self.value(name).1) else { return };
        if self.problems.iter().any(|problem| problem.flag == *name) {
            return;
        }
        self.problem(
            name,
            format!("--{name} cannot apply to {url}, which has no TLS and would admit everybody"),
            format!(
                "use https in that listen URL, or remove --{name}. Only a URL for localhost or a Unix socket \
                 may stay without TLS, and for clients only beside one with TLS"
            ),
        );
    }

    /// Checks the lists that restrict which certificates signed by the CA are accepted.
    fn allow_lists(&mut self) {
        let config = self.config;
        let (names, hostnames) = (&config.peer_cert_allowed_cn, &config.peer_cert_allowed_hostname);
        if !names.is_empty() && !hostnames.is_empty() {
            // Go's format for a list.
            let list = |names: &[String]| {
                names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ")
            };
            self.problem(
                "peer-cert-allowed-hostname",
                format!(
                    "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
                    list(names),
                    list(hostnames)
                ),
                "remove --peer-cert-allowed-hostname or --peer-cert-allowed-cn",
            );
        }
        let (clients_ca, peers_ca) = (&config.trusted_ca_file, &config.peer_trusted_ca_file);
        let client_hostnames = &config.client_cert_allowed_hostname;
        for (name, is_set, ca_flag, ca) in [
            (
                "client-cert-allowed-hostname",
                !client_hostnames.is_empty(),
                "trusted-ca-file",
                clients_ca,
            ),
            ("peer-cert-allowed-cn", !names.is_empty(), "peer-trusted-ca-file", peers_ca),
            ("peer-cert-allowed-hostname", !hostnames.is_empty(), "peer-trusted-ca-file", peers_ca),
            ("client-crl-file", config.client_crl_file.is_some(), "trusted-ca-file", clients_ca),
            ("peer-crl-file", config.peer_crl_file.is_some(), "peer-trusted-ca-file", peers_ca),
        ] {
            if is_set && ca.is_none() {
                self.problem(
                    name,
                    format!(
                        "--{name} requires --{ca_flag}: without a CA no certificate is requested, \
                         and everybody would be admitted"
                    ),
                    format!("add --{ca_flag} with the CA that signs the certificates, or remove --{name}"),
                );
            }
        }
    }

    fn cipher_suites(&mut self) {
        let config = self.config;
        if config.cipher_suites.is_empty() {
            return;
        }
        if config.tls_min_version == TlsVersion::Tls13 {
            self.problem(
                "cipher-suites",
                "cipher suites cannot be configured when only TLS1.3 is enabled",
                "remove --cipher-suites; all suites of TLS 1.3 are safe",
            );
            return;
        }
        let known = tls::SUPPORTED.map(|suite| suite.name).join(",");
        let mut unknown = false;
        for name in &config.cipher_suites {
            match tls::named(name) {
                tls::Named::Suite(_) | tls::Named::Tls13 => {}
                tls::Named::GoOnly => self.warn(
                    "cipher-suites",
                    format!("ignored cipher suite {name}: this server does not support it; remove it from --cipher-suites"),
                ),
                tls::Named::Unknown => {
                    unknown = true;
                    self.problem(
                        "cipher-suites",
                        format!("unexpected TLS cipher suite {name:?}"),
                        format!("choose from {known}"),
                    );
                }
            }
        }
        if !unknown && config.tls_cipher_suites().is_empty() {
            self.problem(
                "cipher-suites",
                "this server supports none of the cipher suites for TLS 1.2",
                format!("choose from {known}, or set --tls-min-version=TLS1.3 and remove --cipher-suites"),
            );
        }
    }
}

/// Whether only this machine can connect to a listen URL.
fn is_local(url: &Url) -> bool {
    let Some(host) = url.host() else { return true };
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}
