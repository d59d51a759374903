//! Looks up host names and SRV records as Go does, so that a member finds what etcd would find.
//!
//! The C library looks up the addresses of a host, because it also knows the sources in
//! `/etc/nsswitch.conf`. `Resolver` does it in two cases, and does all other lookups:
//!
//! - The C library is musl, which asks all name servers at once and takes the first answer.
//! - `/etc/resolv.conf` has Windows line ends, with which glibc finds no name server.

#[cfg(any(feature = "discovery", feature = "tls"))]
mod conf;
#[cfg(any(feature = "discovery", feature = "tls"))]
mod resolver;

use std::io;
use std::net::{IpAddr, SocketAddr};

#[cfg(any(feature = "discovery", feature = "tls"))]
pub use resolver::Resolver;

/// The addresses of a host name or an IP address.
///
/// # Errors
/// The host has no address, or the name servers do not answer.
pub async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    #[cfg(any(feature = "discovery", feature = "tls"))]
    {
        let resolver = Resolver::of_system().await;
        if cfg!(target_env = "musl") || resolver.conf.has_windows_line_ends {
            let found = resolver.addresses(host).await.map_err(io::Error::other)?;
            if found.is_empty() {
                let text = format!("lookup of {host}: no such host");
                return Err(io::Error::new(io::ErrorKind::NotFound, text));
            }
            return Ok(found.into_iter().map(|address| SocketAddr::new(address, port)).collect());
        }
    }
    Ok(tokio::net::lookup_host((host, port)).await?.collect())
}

/// Like [`addresses`], but blocks. It needs no runtime.
///
/// # Errors
/// The same as [`addresses`].
pub(crate) fn addresses_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let look_up = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(addresses(host, port))
    };
    // The calling thread may belong to a runtime, and then cannot run another one.
    std::thread::scope(|scope| {
        let ended = std::thread::Builder::new().spawn_scoped(scope, look_up)?.join();
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
