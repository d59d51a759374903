//! `--test-members`: a test cluster behind one client URL, for tools such as envtest that know only one server.
//!
//! ```text
//! API server ──▶ --listen-client-urls ──▶ the next member that accepts the connection
//! ```
//!
//! A member that has lost the others drains, so that its clients connect again and reach another one.
//!
//! Inside `run`, the members are those of its cluster. The faults then begin once an API server has started on it, and
//! no CRD or webhook has been installed for `SETUP_PAUSE`.

use std::time::{Duration, Instant};

use kvorum::config::{Config, Scheme};
use kvorum::pb::etcdserverpb::RangeRequest;
use kvorum::saved_state::Store as _;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tonic::transport::Endpoint;

use super::api::overview;
use super::store::Store;
use crate::program::ready_file::ReadyFile;

/// An API server writes this key while it starts.
const READY_KEY: &str = "/registry/services/specs/default/kubernetes";
/// It also writes keys with these prefixes, and envtest then installs CRDs and webhooks. That is over when none has changed
/// for the first time, or after the second.
const SETUP_PREFIXES: [&str; 6] = [
    "/registry/apiextensions.k8s.io/",
    "/registry/apiregistration.k8s.io/",
    "/registry/clusterrole",
    "/registry/rolebindings/kube-",
    "/registry/mutatingwebhookconfigurations/",
    "/registry/validatingwebhookconfigurations/",
];
const SETUP_PAUSE: Duration = Duration::from_secs(3);
const SETUP_MAX: Duration = Duration::from_secs(120);
/// The pause between two looks at these keys, and after a connection that cannot be accepted.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// With one URL, a client cannot turn to another member by itself, so no retry would help while its member is partitioned.
const DRAIN_AFTER: Duration = Duration::from_secs(2);

/// Serves until the future is dropped. `port` is that of the HTTP API.
pub(super) async fn serve(
    mut config: Config,
    port: u16,
    urls_file: Option<&mut ReadyFile>,
) -> Result<(), String> {
    let url = match &config.listen_client_urls[..] {
        [url] if url.scheme() == Scheme::Http => url.clone(),
        _ => return Err("--test-members needs one http:// URL in --listen-client-urls".to_owned()),
    };
    let listener =
        TcpListener::bind((url.host().unwrap_or_default(), url.port().unwrap_or_default())).await;
    let listener = listener.map_err(|error| {
        format!("cannot listen on {}: {error}; choose another port", url.as_str())
    })?;
    let url = url.with_port(listener.local_addr().map_err(|error| error.to_string())?.port());
    let members = usize::try_from(config.test_members).unwrap_or(usize::MAX);
    if config.drain_after_leader_loss.is_zero() {
        config.drain_after_leader_loss = DRAIN_AFTER;
    }
    let builder = super::builder().members(members).config(move |member| {
        let Config {
            heartbeat_interval,
            election_timeout,
            unsafe_no_fsync,
            strict_reconfig_check,
            ..
        } = *member;
        *member = Config {
            heartbeat_interval,
            election_timeout,
            unsafe_no_fsync,
            strict_reconfig_check,
            ..config.clone()
        };
    });
    let store = Store::start(builder, port).await?;
    tracing::warn!(
        control = store.control,
        "this is a test cluster: its data is lost when it stops, and its HTTP API can cause faults in it"
    );
    if let Some(file) = urls_file {
        let attached = || json!({ "control": store.control, "endpoints": store.endpoints });
        let mut urls = store
            .own
            .as_ref()
            .map_or_else(attached, |(_, cluster)| overview(cluster, &store.control));
        urls.as_object_mut()
            .map(|urls| urls.insert("client_urls".to_owned(), json!([url.as_str()])));
        file.write(&urls.to_string())?;
    }
    tokio::try_join!(forward(listener, &store.endpoints), wait_for_api_server(&store)).map(drop)
}

async fn forward(listener: TcpListener, endpoints: &[String]) -> Result<(), String> {
    let addresses = endpoints.iter().map(|url| url.strip_prefix("http://").map(str::to_owned));
    let mut addresses: Vec<String> =
        addresses.collect::<Option<_>>().ok_or("--test-members cannot use a cluster with --tls")?;
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        addresses.rotate_left(1);
        let addresses = addresses.clone();
        tokio::spawn(async move {
            for address in addresses {
                if let Ok(mut member) = TcpStream::connect(address).await {
                    let _ = (client.set_nodelay(true), member.set_nodelay(true));
                    // Both ends learn of an error when their connections close.
                    return drop(tokio::io::copy_bidirectional(&mut client, &mut member).await);
                }
            }
        });
    }
}

/// Lets the faults of `run` begin when the control plane works.
async fn wait_for_api_server(store: &Store) -> Result<(), String> {
    let Some(url) = store.endpoints.first().filter(|_| store.own.is_none()) else { return Ok(()) };
    let channel =
        Endpoint::from_shared(url.clone()).map_err(|error| error.to_string())?.connect_lazy();
    let request =
        RangeRequest { key: READY_KEY.into(), count_only: true, ..RangeRequest::default() };
    while !channel.range(request.clone()).await.is_ok_and(|found| found.count > 0) {
        sleep(POLL_INTERVAL).await;
    }
    let (began, mut changed, mut newest) = (Instant::now(), Instant::now(), 0);
    while changed.elapsed() < SETUP_PAUSE && began.elapsed() < SETUP_MAX {
        sleep(POLL_INTERVAL).await;
        for prefix in SETUP_PREFIXES {
            let range_end = [prefix.as_bytes(), b"\xff"].concat().into();
            let request = RangeRequest {
                key: prefix.into(),
                range_end,
                keys_only: true,
                min_mod_revision: newest + 1,
                ..RangeRequest::default()
            };
            let found = channel.range(request).await.ok().filter(|found| !found.kvs.is_empty());
            if let Some(header) = found.and_then(|found| found.header) {
                (changed, newest) = (Instant::now(), header.revision);
            }
        }
    }
    store.ready()
}
