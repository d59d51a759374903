//! Configurations for tests, and for programs that embed the server.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::flag::{Config, DEFAULT_NAME};
use super::report::{ConfigErrors, Origin, Problem};
use super::secrets::{shown, without_users};
use super::tidy::strip;
use super::url::{HAS_USER, Url, parse_list, without_final_slashes};
use super::value::{ClusterState, Value as _};

impl Config {
    /// For programs and tests that need a server without files. Keeps everything in memory, and
    /// listens like [`Config::for_test`].
    ///
    /// With a `data_dir`, the server does not start. Use [`Config::on_disk`] to store data.
    pub fn in_memory() -> Config {
        Config { in_memory: true, ..Config::for_test(Path::new("")) }
    }

    /// For tests that need files: [`Config::on_disk`] with listeners for clients and peers on free ports of 127.0.0.1.
    /// On Linux, they admit only root, the user of this process, and those of the processes that it starts.
    pub fn for_test(directory: &Path) -> Config {
        let own = vec![any_port().for_same_user()];
        Config {
            listen_client_urls: own.clone(),
            listen_peer_urls: own,
            ..Config::on_disk(directory)
        }
    }

    /// For programs whose data must survive a restart. Keeps its data in `directory`, which is
    /// created if it is missing. It opens no port, unless you set `listen_client_urls`.
    pub fn on_disk(directory: impl Into<PathBuf>) -> Config {
        Config {
            data_dir: directory.into(),
            listen_client_urls: Vec::new(),
            advertise_client_urls: vec![any_port()],
            listen_peer_urls: Vec::new(),
            initial_advertise_peer_urls: vec![any_port()],
            initial_cluster: BTreeMap::from([(DEFAULT_NAME.to_owned(), vec![any_port()])]),
            ..Config::default()
        }
    }

    /// For a member of a cluster inside a service. `members` has the names and peer URLs of all members,
    /// including this one, as in `--initial-cluster`.
    ///
    /// ```
    /// # use kvorum_server::config::Config;
    /// let members = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";
    /// let config = Config::member("a", "data", members)?;
    /// # Ok::<(), kvorum_server::config::ConfigErrors>(())
    /// ```
    ///
    /// The member listens for its peers on its URL, or on all addresses if the URL has a host name. It does
    /// not listen for clients, unless you set `listen_client_urls` and `advertise_client_urls`.
    ///
    /// # Errors
    /// `members` cannot be parsed, does not have `name`, or has a URL twice or with port 0.
    pub fn member(
        name: &str,
        directory: impl Into<PathBuf>,
        members: &str,
    ) -> Result<Config, ConfigErrors> {
        let mut config = Config::on_disk(directory).without_sockets();
        let fix = "write the members like a=http://10.0.0.1:2380,b=http://10.0.0.2:2380";
        let wrong = |message| wrong("initial-cluster", members, message, fix);
        // Another error could repeat a part of the password.
        if without_users(members) != members {
            return Err(wrong(HAS_USER.to_owned()));
        }
        config.initial_cluster.set(members).map_err(|error| wrong(error.message().to_owned()))?;
        let mut all = config.initial_cluster.values().flatten();
        if let Some(url) = all.find(|url| url.port() == Some(0)) {
            return Err(wrong(format!("the other members cannot connect to port 0 in {url}")));
        }
        config.name = name.trim().to_owned();
        let own = config.initial_cluster.get(&config.name).cloned().unwrap_or_default();
        config.listen_peer_urls = own.iter().map(listened).collect();
        config.listen_peer_urls.dedup();
        config.initial_advertise_peer_urls = own;
        config.validate_new_member().map(|()| config)
    }

    /// Joins the running cluster that has a member at one of these peer URLs, which are separated by commas.
    ///
    /// ```
    /// # use kvorum_server::config::Config;
    /// let config = Config::member("b", "data", "b=http://10.0.0.2:2380")?.join("http://10.0.0.1:2380")?;
    /// # Ok::<(), kvorum_server::config::ConfigErrors>(())
    /// ```
    ///
    /// The server is ready when it has the data and votes. The setting can stay: a member with data just starts, and
    /// one that has lost its directory replaces its earlier member. With authentication, set `join_user` too.
    ///
    /// # Errors
    /// `peer_urls` is empty or cannot be parsed.
    pub fn join(self, peer_urls: impl AsRef<str>) -> Result<Config, ConfigErrors> {
        let given = peer_urls.as_ref();
        let urls = without_final_slashes(strip(given));
        let parsed = match &*urls {
            _ if without_users(given) != given => Err(HAS_USER.to_owned()),
            "" => Err("there is no URL to join".to_owned()),
            urls => parse_list(urls),
        };
        let fix = "give the peer URL of a running member, like http://10.0.0.1:2380";
        Ok(Config { join: parsed.map_err(|message| wrong("join", given, message, fix))?, ..self })
    }

    /// Creates the cluster if none of its members has data, and otherwise joins it: `--initial-cluster-state=auto`.
    ///
    /// ```
    /// # use kvorum_server::config::Config;
    /// let members = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";
    /// let config = Config::member("a", "data", members)?.create_or_join();
    /// # Ok::<(), kvorum_server::config::ConfigErrors>(())
    /// ```
    ///
    /// The first start waits for all members. One that has lost its directory replaces its earlier member. A
    /// restored directory also waits for the members that its data does not name.
    #[must_use]
    pub fn create_or_join(self) -> Config {
        Config { initial_cluster_state: ClusterState::Auto, ..self }
    }

    /// Starts with the data of a [backup](crate::client::Client::save_snapshot), if the member has no data and joins no cluster.
    ///
    /// The revision then rises above all that clients can have seen, so no [fencing token](crate::client::Guard::revision)
    /// repeats, and earlier watches end as compacted. [`Config::initial_snapshot_bump_revision`] changes that.
    #[must_use]
    pub fn restore(self, file: impl Into<PathBuf>) -> Config {
        Config { initial_snapshot: Some(file.into()), ..self }
    }

    /// For a server in a program that may change its working directory.
    pub(crate) fn with_absolute_paths(mut self) -> Config {
        let generates_certificates = self.auto_tls || self.peer_auto_tls;
        if self.in_memory && !generates_certificates && self.data_dir == Config::default().data_dir
        {
            // Nobody has asked for that directory, and its absolute path would no longer show this.
            self.data_dir.clear();
        }
        let optional = [
            &mut self.wal_dir,
            &mut self.initial_snapshot,
            &mut self.cert_file,
            &mut self.key_file,
            &mut self.client_cert_file,
            &mut self.client_key_file,
            &mut self.client_crl_file,
            &mut self.trusted_ca_file,
            &mut self.peer_cert_file,
            &mut self.peer_key_file,
            &mut self.peer_client_cert_file,
            &mut self.peer_client_key_file,
            &mut self.peer_trusted_ca_file,
            &mut self.peer_crl_file,
        ];
        for path in optional.into_iter().flatten().chain([&mut self.data_dir]) {
            // An empty path stays empty. Without a working directory, the first use of the path reports the error.
            if let Ok(absolute) = std::path::absolute(&*path) {
                *path = absolute;
            }
        }
        self
    }

    /// Turns off all listeners, for a single member that only its own program uses:
    /// `Config::in_memory().without_sockets()`.
    #[must_use]
    pub fn without_sockets(self) -> Config {
        Config {
            listen_client_urls: Vec::new(),
            advertise_client_urls: Vec::new(),
            listen_client_http_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            listen_peer_urls: Vec::new(),
            ..self
        }
    }
}

/// Any free port of 127.0.0.1. In an advertised URL, it stands for the port of the listener.
fn any_port() -> Url {
    Url::at(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
}

fn wrong(flag: &str, value: &str, message: String, fix: &str) -> ConfigErrors {
    let (value, flag, fix) = (shown(flag, value), flag.to_owned(), fix.to_owned());
    ConfigErrors { problems: vec![Problem { flag, value, origin: Origin::Program, message, fix }] }
}

/// The URL to listen on, so that peers reach the member at this one. A listener cannot have a host name.
fn listened(url: &Url) -> Url {
    let is_name = |host: &str| host != "localhost" && host.parse::<IpAddr>().is_err();
    let Some(port) = url.port().filter(|_| url.host().is_some_and(is_name)) else {
        return url.clone();
    };
    let scheme = if url.scheme().is_tls() { "https" } else { "http" };
    format!("{scheme}://0.0.0.0:{port}").parse().unwrap_or_else(|_| url.clone())
}
