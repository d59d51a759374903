//! Configurations for tests, and for programs that embed the server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::flag::{Config, DEFAULT_NAME};
use super::report::{ConfigErrors, Origin, Problem};
use super::secrets::{shown, without_users};
use super::url::{HAS_USER, Url};
use super::value::Value as _;

impl Config {
    /// For programs and tests that need a server without files. Keeps everything in memory, and
    /// listens for clients and peers on free ports of 127.0.0.1.
    ///
    /// Setting `data_dir` does not make it store data. Use [`Config::on_disk`] for that.
    pub fn in_memory() -> Config {
        Config { in_memory: true, ..Config::on_disk("") }
    }

    /// For tests that need files: the same as [`Config::on_disk`].
    pub fn for_test(directory: &Path) -> Config {
        Config::on_disk(directory)
    }

    /// For programs whose data must survive a restart. Keeps its data in `directory`, which is
    /// created if it is missing, and listens for clients and peers on free ports of 127.0.0.1.
    pub fn on_disk(directory: impl Into<PathBuf>) -> Config {
        let any_port: Vec<Url> = "http://127.0.0.1:0".parse().into_iter().collect();
        Config {
            data_dir: directory.into(),
            listen_client_urls: any_port.clone(),
            advertise_client_urls: any_port.clone(),
            listen_peer_urls: any_port.clone(),
            initial_advertise_peer_urls: any_port.clone(),
            initial_cluster: BTreeMap::from([(DEFAULT_NAME.to_owned(), any_port)]),
            ..Config::default()
        }
    }

    /// For a member of a cluster inside a service. `members` has the names and peer URLs of all members,
    /// including this one, as in `--initial-cluster`.
    ///
    /// ```
    /// let members = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";
    /// let config = kvorum::Config::member("a", "data", members)?;
    /// # Ok::<(), kvorum::config::ConfigErrors>(())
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
        let wrong = |message: String| ConfigErrors {
            problems: vec![Problem {
                flag: "initial-cluster".to_owned(),
                value: shown("initial-cluster", members),
                origin: Origin::Program,
                message,
                fix: "write the members like a=http://10.0.0.1:2380,b=http://10.0.0.2:2380"
                    .to_owned(),
            }],
        };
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

/// The URL to listen on, so that peers reach the member at this one. A listener cannot have a host name.
fn listened(url: &Url) -> Url {
    let is_name = |host: &str| host != "localhost" && host.parse::<IpAddr>().is_err();
    let Some(port) = url.port().filter(|_| url.host().is_some_and(is_name)) else {
        return url.clone();
    };
    let scheme = if url.scheme().is_tls() { "https" } else { "http" };
    format!("{scheme}://0.0.0.0:{port}").parse().unwrap_or_else(|_| url.clone())
}
