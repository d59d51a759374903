//! `--listen-control-url`: a server that offers the HTTP API of a test cluster, for tools such as envtest that
//! start the server themselves. It is a test cluster of one member, which has the server's configuration.
//!
//! The process keeps running after a fatal error of that member, so that the action `restart` works.

use std::sync::Arc;

use kvorum::config::{Config, Scheme, Url};
use kvorum::server::OpenSockets;
use kvorum::testing::State;

use super::api::{Control, HOSTS, overview};
use super::balanced;
use crate::program::ready_file::ReadyFile;
use crate::program::signals::Signals;
use crate::program::systemd;

/// Serves until a signal arrives.
///
/// # Errors
/// The text says what to change.
pub(crate) async fn serve(
    config: Config,
    sockets: &OpenSockets,
    signals: &mut Signals,
    urls_file: Option<&mut ReadyFile>,
) -> Result<(), String> {
    let url = config.listen_control_url.trim().trim_matches(['"', '\'']).trim_end_matches('/');
    let is_local = |url: &Url| {
        url.scheme() == Scheme::Http && url.host().is_some_and(|host| HOSTS.contains(&host))
    };
    let port = if url.is_empty() {
        Some(0)
    } else {
        url.parse().ok().filter(is_local).and_then(|url| url.port())
    };
    let port = port.ok_or(
        "--listen-control-url: give a URL such as http://127.0.0.1:2381. The API has no authentication, so it \
         listens only on 127.0.0.1",
    )?;
    if config.initial_cluster.len() > 1 || !sockets.clients.is_empty() || !sockets.peers.is_empty()
    {
        return Err(
            "--listen-control-url and --test-members are for a single server that opens its own sockets; use `kvorum \
                    test-cluster` for several members"
                .to_owned(),
        );
    }
    if config.test_members > 0 {
        return tokio::select! {
            ended = balanced::serve(config, port, urls_file) => ended,
            _ = signals.next() => Ok(()),
        };
    }
    let cluster = tokio::select! {
        cluster = super::builder().kvorum_errors().server(config).start() => cluster,
        _ = signals.next() => return Ok(()),
    };
    let cluster = Arc::new(cluster.map_err(|error| error.to_string())?);
    let control = Control::open(Arc::clone(&cluster), port, false).await?;
    tracing::warn!(
        control = control.url,
        "the HTTP API can cause faults in this server; use --listen-control-url only in tests"
    );
    if let Some(file) = urls_file {
        let mut urls = overview(&cluster, &control.url);
        urls.as_object_mut()
            .map(|urls| urls.insert("client_urls".to_owned(), cluster.endpoints().into()));
        file.write(&urls.to_string())?;
    }
    systemd::notify_ready();
    signals.next().await;
    // A paused member cannot shut down.
    cluster.heal().await.map_err(|error| error.to_string())?;
    if cluster.members().iter().any(|member| member.state == State::Running) {
        cluster.stop(0).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
