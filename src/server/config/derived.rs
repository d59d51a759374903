//! Sets the values that depend on other values, the machine's address or existing directories.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use super::builder::Builder;
use super::flag::{Config, DEFAULT_NAME};
use super::report::{Notice, Origin, Problem};
use super::url::Url;

impl Builder {
    /// Sets the values that were not given and depend on others.
    pub(super) fn derive(
        &mut self,
        exists: impl Fn(&Path) -> bool,
        default_host: impl FnOnce() -> Option<IpAddr>,
    ) {
        let defaults = Config::default();
        let is_detected = self.advertise_this_machine(&defaults, default_host);
        if self.config.data_dir.as_os_str().is_empty() || !self.origins.contains_key("data-dir") {
            let data_dir = format!("{}.etcd", self.config.name);
            if !self.config.in_memory {
                self.advise("data-dir", format!("'data-dir' was empty; using default {data_dir}"));
            }
            // In memory, only generated certificates need a directory.
            let Config { in_memory, auto_tls, peer_auto_tls, .. } = self.config;
            let is_needed = !in_memory || auto_tls || peer_auto_tls;
            self.config.data_dir = if is_needed { data_dir.into() } else { PathBuf::new() };
        }
        let config = &mut self.config;
        let discovers = !config.discovery_srv.is_empty()
            || !config.discovery_srv_name.is_empty()
            || !config.discovery_endpoints.is_empty();
        if discovers && config.initial_cluster == defaults.initial_cluster {
            config.initial_cluster = BTreeMap::new();
        } else if config.initial_cluster == defaults.initial_cluster
            && (config.name != DEFAULT_NAME
                || is_detected
                || !self.origins.contains_key("initial-cluster"))
        {
            // No cluster was given, so the member is alone. (etcd keeps localhost if there is no
            // name either, and then does not start.)
            config.initial_cluster =
                BTreeMap::from([(config.name.clone(), config.initial_advertise_peer_urls.clone())]);
        }
        self.find_untidy_directories(exists);
    }

    /// If the server listens on 0.0.0.0 and advertises localhost, which is the default, replaces
    /// localhost by the machine's address, like etcd. Other machines cannot use localhost. Returns
    /// whether the advertised peer URL was replaced.
    fn advertise_this_machine(
        &mut self,
        defaults: &Config,
        default_host: impl FnOnce() -> Option<IpAddr>,
    ) -> bool {
        let config = &mut self.config;
        let port = |listened: &[Url], advertised: &[Url], default: &[Url]| {
            let first = listened.first().filter(|url| url.host() == Some("0.0.0.0"));
            first.filter(|_| advertised == default).and_then(Url::port)
        };
        let (peers, clients) =
            (&mut config.initial_advertise_peer_urls, &mut config.advertise_client_urls);
        let peer_port =
            port(&config.listen_peer_urls, peers, &defaults.initial_advertise_peer_urls);
        let client_port =
            port(&config.listen_client_urls, clients, &defaults.advertise_client_urls);
        if peer_port.is_none() && client_port.is_none() {
            return false;
        }
        let host = default_host();
        let flag = match peer_port {
            Some(_) => "initial-advertise-peer-urls",
            None => "advertise-client-urls",
        };
        self.notices.push(Notice::Advice {
            warning: false,
            flag: flag.to_owned(),
            message: match host {
                Some(host) => format!("detected default host for advertise: {host}"),
                None => "failed to detect default host; localhost is advertised".to_owned(),
            },
        });
        let Some(host) = host else { return false };
        for (port, advertised) in [(peer_port, peers), (client_port, clients)] {
            if let Some(port) = port {
                *advertised = vec![Url::at(SocketAddr::new(host, port))];
            }
        }
        peer_port.is_some()
    }

    /// etcd does not remove extra characters around a value, and so may have created a data
    /// directory whose name ends with a carriage return. If such a directory exists, this server
    /// uses it.
    fn find_untidy_directories(&mut self, exists: impl Fn(&Path) -> bool) {
        let name = self.untidy.get("name").filter(|_| !self.origins.contains_key("data-dir"));
        let named = name.map(|name| format!("{name}.etcd"));
        let data_dir = self.untidy.get("data-dir").cloned().or(named).map(PathBuf::from);
        let wal_dir = self.untidy.get("wal-dir").map(PathBuf::from);
        for (flag, untidy, inside) in [("data-dir", data_dir, "member"), ("wal-dir", wal_dir, "")] {
            let Some(untidy) = untidy.filter(|path| exists(&path.join(inside))) else { continue };
            let tidy = match flag {
                "data-dir" => self.config.data_dir.clone(),
                _ => self.config.wal_dir.clone().unwrap_or_default(),
            };
            if exists(&tidy.join(inside)) {
                let message = format!("there is data both in {tidy:?} and in {untidy:?}");
                let origin = self.origins.get(flag).cloned().unwrap_or(Origin::Default);
                self.problems.push(Problem {
                    flag: flag.to_owned(),
                    value: format!("{untidy:?}"),
                    origin,
                    message,
                    fix: format!("rename the directory that you do not need, and remove the extra characters around the value of --{flag}"),
                });
                continue;
            }
            self.advise(
                flag,
                format!("using the existing data in {untidy:?}; rename it to {tidy:?} and correct --{flag}"),
            );
            match flag {
                "data-dir" => self.config.data_dir = untidy,
                _ => self.config.wal_dir = Some(untidy),
            }
        }
    }
}
