//! Configurations for tests, and for programs that embed the server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::flag::{Config, DEFAULT_NAME};
use super::url::Url;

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
}
