//! Logs the start and the shutdown of a server with etcd's messages and fields, because scripts and
//! container entrypoints wait for them. docs/monitoring.md lists them.

use kvorum_member::engine::Engine;
use kvorum_member::log_event::{MILESTONE, STEP};
use kvorum_member::version;
use tracing::info;

use crate::config::{Config, Url};
use crate::transport::listener::Listener;

fn texts(urls: &[Url]) -> Vec<&str> {
    urls.iter().map(Url::as_str).collect()
}

pub(super) fn starting(config: &Config) {
    info!(
        name: MILESTONE,
        name = config.name,
        "etcd-version" = version::ETCD_VERSION,
        "kvorum-version" = version::KVORUM_VERSION,
        "git-sha" = version::GIT_SHA,
        "data-dir" = %config.data_dir.display(),
        "force-new-cluster" = config.force_new_cluster,
        "initial-advertise-peer-urls" = ?texts(&config.initial_advertise_peer_urls),
        "listen-peer-urls" = ?texts(&config.listen_peer_urls),
        "advertise-client-urls" = ?texts(&config.advertise_client_urls),
        "listen-client-urls" = ?texts(&config.listen_client_urls),
        "listen-metrics-urls" = ?texts(&config.listen_metrics_urls),
        "starting an etcd server"
    );
}

pub(super) fn serving_peers(listener: &Listener) {
    info!(name: STEP, address = listener.address(), url = %listener.local_url(), "serving peer traffic");
}

pub(super) fn serving_metrics(listener: &Listener) {
    let url = listener.local_url().as_str();
    info!(name: STEP, address = url.trim_end_matches('/'), url, "serving metrics");
}

/// All listeners are bound. The member may have no leader yet.
pub(super) fn listening(config: &Config, engine: &Engine, client_urls: &[String]) {
    info!(
        name: STEP,
        {
            "local-member-id" = format!("{:x}", engine.member_id()),
            "initial-advertise-peer-urls" = ?texts(&config.initial_advertise_peer_urls),
            "listen-peer-urls" = ?texts(&config.listen_peer_urls),
            "advertise-client-urls" = ?client_urls,
            "listen-client-urls" = ?texts(&config.listen_client_urls),
            "listen-metrics-urls" = ?texts(&config.listen_metrics_urls)
        },
        "now serving peer/client/metrics"
    );
}

pub(super) fn published(engine: &Engine, name: &str, client_urls: &[String]) {
    let attributes = format!("{{Name:{name} ClientURLs:[{}]}}", client_urls.join(" "));
    info!(
        name: STEP,
        {
            "local-member-id" = format!("{:x}", engine.member_id()),
            "local-member-attributes" = attributes,
            "cluster-id" = format!("{:x}", engine.header().cluster_id),
            "publish-timeout" = ?engine.request_timeout()
        },
        "published local member to cluster through raft"
    );
}

/// `traffic` is `grpc`, `http` or `grpc+http`.
pub(super) fn serving_clients(listener: &Listener, traffic: &str) {
    for is_tls in listener.uses_tls() {
        let how = if *is_tls { "securely" } else { "insecurely; this is strongly discouraged!" };
        let (address, url) = (listener.address(), listener.local_url());
        info!(name: STEP, traffic, address, %url, "serving client traffic {how}");
    }
}

/// The fields of the lines about the shutdown.
pub(super) struct Closing {
    name: String,
    data_dir: String,
    peer_urls: Vec<Url>,
    client_urls: Vec<String>,
}

impl Closing {
    pub(super) fn new(config: &Config, client_urls: Vec<String>) -> Closing {
        Closing {
            name: config.name.clone(),
            data_dir: config.data_dir.display().to_string(),
            peer_urls: config.initial_advertise_peer_urls.clone(),
            client_urls,
        }
    }

    pub(super) fn log(&self, message: &str) {
        info!(name: STEP,
            name = self.name,
            "data-dir" = self.data_dir,
            "advertise-peer-urls" = ?texts(&self.peer_urls),
            "advertise-client-urls" = ?self.client_urls,
            "{message}"
        );
    }
}

/// The member serves clients. Its start was at `began`.
pub(super) fn ready(began: std::time::Instant) {
    info!(name: MILESTONE, took = ?began.elapsed(), "ready to serve client requests");
    // The status of the health service, which never changes afterwards.
    info!(name: STEP, service = "", status = "SERVING", "grpc service status changed");
}
