//! Checks that `--initial-cluster` has the URLs that a new member advertises.
//!
//! The members of a new cluster reach each other at the URLs in `--initial-cluster`, and each
//! advertises its own in `--initial-advertise-peer-urls`. As in etcd, both must lead to the same
//! addresses but may be written differently: one may have the host name and the other the address.
//! If a host name cannot be resolved yet, the member retries, because the name of a container is
//! often registered shortly after the container starts.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kvorum_member::startup::join;
use tokio::time::{Instant, sleep};

use super::StartError;
use super::blocking::blocking;

/// No new lookup starts later than this after the first one; etcd's value.
const LOOKUPS_FOR: Duration = Duration::from_secs(30);
/// Pause between lookups; etcd's value.
const LOOKUP_BACKOFF: Duration = Duration::from_secs(1);

/// The member is not in the cluster that its flags describe. The text says why, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotAdvertised(pub(super) String);

/// Compares the URLs of the member `name` in `--initial-cluster` with the URLs that it advertises.
/// Dropping the future cancels the check.
///
/// # Errors
/// [`NotAdvertised`] if the URLs differ, or if a host name cannot be resolved within `LOOKUPS_FOR`.
pub(super) async fn check(
    name: &str,
    in_cluster: &[String],
    advertised: &[String],
    resolve: impl Fn(&str) -> io::Result<SocketAddr> + Clone + Send + 'static,
) -> Result<(), StartError> {
    let began = Instant::now();
    loop {
        let (told, own, resolve) = (in_cluster.to_vec(), advertised.to_vec(), resolve.clone());
        let compare = move || {
            let is_unknown = Cell::new(false);
            let resolve = |host: &str| resolve(host).inspect_err(|_| is_unknown.set(true));
            join::same_urls(&own, &told, &resolve).map_err(|reason| (reason, is_unknown.get()))
        };
        let (reason, is_unknown) = match blocking(compare).await? {
            Ok(()) => return Ok(()),
            Err(differ) => differ,
        };
        if !is_unknown || began.elapsed() >= LOOKUPS_FOR {
            let advertised = advertised.join(",");
            let differ = join::not_advertised(name, in_cluster, &advertised, &reason);
            let fix = "set both flags to the same URLs, or to host names with the same addresses";
            return Err(NotAdvertised(format!("{differ}: {fix}")).into());
        }
        tracing::warn!(
            reason,
            "cannot resolve a host name in a peer URL; retrying. Check DNS, --initial-cluster and \
             --initial-advertise-peer-urls"
        );
        sleep(LOOKUP_BACKOFF).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::config::Config;
    use crate::server::Server;

    async fn compare(
        in_cluster: &str,
        advertised: &str,
        resolve: impl Fn(&str) -> io::Result<SocketAddr> + Clone + Send + 'static,
    ) -> Result<(), String> {
        let (one, other) = ([in_cluster.to_owned()], [advertised.to_owned()]);
        check("a", &one, &other, resolve).await.map_err(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_its_address_once_it_is_known() {
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&asked);
        let resolve = move |_: &str| match counted.fetch_add(1, Ordering::Relaxed) {
            0..3 => Err(io::Error::other("no such host")),
            _ => Ok(SocketAddr::from(([10, 0, 0, 9], 2380))),
        };
        let (name, address) = ("http://a.test:2380", "http://10.0.0.9:2380");
        assert_eq!(compare(name, address, resolve.clone()).await, Ok(()));
        assert_eq!(asked.load(Ordering::Relaxed), 4);
        // URLs with equal text are not resolved.
        assert_eq!(compare(name, name, resolve.clone()).await, Ok(()));
        assert_eq!(asked.load(Ordering::Relaxed), 4);

        let error = compare(name, "http://10.0.0.8:2380", resolve).await.expect_err("elsewhere");
        let expected = "--initial-cluster has a=http://a.test:2380 but missing from \
                        --initial-advertise-peer-urls=http://10.0.0.8:2380 (resolved urls: \
                        \"http://10.0.0.8:2380\" != \"http://10.0.0.9:2380\")";
        assert!(error.starts_with(expected), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_nobody_knows_prevents_the_start() {
        let began = Instant::now();
        let unknown = |_: &str| Err(io::Error::other("no such host"));
        let error = compare("http://a.test:1", "http://10.0.0.9:1", unknown).await;
        let error = error.expect_err("nobody knows it");
        assert!(error.contains("failed to resolve \"http://a.test:1\" (no such host)"), "{error}");
        assert!(began.elapsed() >= LOOKUPS_FOR);
    }

    #[tokio::test]
    async fn a_new_member_that_is_elsewhere_does_not_start() {
        let elsewhere = "http://10.0.0.9:2380".parse().into_iter().collect();
        let config = Config { initial_advertise_peer_urls: elsewhere, ..Config::in_memory() };
        let error = Server::start(config).await.map(drop).expect_err("it is elsewhere");
        assert!(matches!(error, StartError::NotAdvertised(_)), "{error}");
    }
}
