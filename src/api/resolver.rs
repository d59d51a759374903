//! DNS lookups with the settings of the system.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use hickory_resolver::{ResolverBuilder, TokioResolver};

/// Starts to build a resolver with the name servers and options in `/etc/resolv.conf`. If the file
/// is missing or names no server, the resolver asks this machine, as in Go and glibc. A new resolver
/// has no cache, and notices a changed file. Blocks on disk I/O.
pub fn system_resolver() -> ResolverBuilder<TokioRuntimeProvider> {
    TokioResolver::builder_tokio().unwrap_or_else(|error| {
        tracing::debug!(%error, "no name servers in /etc/resolv.conf; asking this machine");
        let here = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
        let servers = here.map(NameServerConfig::udp_and_tcp).to_vec();
        let config = ResolverConfig::from_parts(None, Vec::new(), servers);
        TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
    })
}

/// Asks the name servers for the SRV records of a service: their hosts and ports. The result is empty
/// if there are none.
///
/// # Errors
///
/// The error of the lookup, as text.
pub async fn srv_records(service: String) -> Result<Vec<(String, u16)>, String> {
    let resolver = system_resolver().build().map_err(|error| error.to_string())?;
    let found = match resolver.srv_lookup(service).await {
        Ok(found) => found,
        Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
        Err(error) => return Err(error.to_string()),
    };
    let records = found.answers().iter().filter_map(|answer| match &answer.data {
        // The target "." means that there is no such service.
        RData::SRV(record) if !record.target.is_root() => {
            Some((record.target.to_ascii().trim_end_matches('.').to_owned(), record.port))
        }
        _ => None,
    });
    Ok(records.collect())
}
