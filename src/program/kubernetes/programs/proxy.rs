//! Chooses the proxy for a URL from the variables that curl reads.
//!
//! ureq by itself would use the proxy of the other scheme too, and would match neither subdomains nor address ranges.

use std::env;
use std::net::IpAddr;

use ipnet::IpNet;
use ureq::{Proxy, ProxyProtocol};
use url::Url;

pub(super) struct ChosenProxy {
    pub(super) proxy: Proxy,
    /// The variable that names it. Messages do not show its URL, which can have a password.
    pub(super) variable: &'static str,
}

/// Returns `None` for a direct connection. The error says what to change.
pub(super) fn choose(url: &Url) -> Result<Option<ChosenProxy>, String> {
    let names = if url.scheme() == "https" {
        ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"]
    } else {
        ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"]
    };
    let Some((name, value)) = names.into_iter().find_map(|name| Some((name, variable(name)?)))
    else {
        return Ok(None);
    };
    let exceptions = variable("no_proxy").or_else(|| variable("NO_PROXY")).unwrap_or_default();
    if is_listed(url.host_str().unwrap_or_default(), &exceptions) {
        return Ok(None);
    }
    match Proxy::new(&value) {
        Ok(proxy) if matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https) => {
            Ok(Some(ChosenProxy { proxy, variable: name }))
        }
        _ => Err(format!("${name} is no URL of an HTTP proxy; write it like http://proxy:3128")),
    }
}

/// The value of a variable without spaces and quotes around it, unless that is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = env::var(name).ok()?.trim().trim_matches(['"', '\'']).to_owned();
    if value.is_empty() { None } else { Some(value) }
}

/// Whether an entry of `no_proxy` covers this host.
fn is_listed(host: &str, list: &str) -> bool {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_lowercase();
    let list = list.to_lowercase();
    list.split(',').flat_map(str::split_whitespace).any(|entry| covers(entry, &host))
}

/// An entry is `*`, an address, a CIDR range, or a domain with its subdomains. As in curl, names are not resolved.
fn covers(entry: &str, host: &str) -> bool {
    if entry == "*" {
        return true;
    }
    if let Ok(address) = host.parse::<IpAddr>() {
        return match entry.parse::<IpNet>() {
            Ok(range) => range.contains(&address),
            Err(_) => entry.trim_matches(['[', ']']).parse() == Ok(address),
        };
    }
    let domain = entry.trim_start_matches(['*', '.']).trim_end_matches('.');
    host == domain || host.ends_with(&format!(".{domain}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_proxy_names_hosts_subdomains_and_address_ranges() {
        let name = "mirror.corp.example";
        for (host, list, is_listed) in [
            (name, "localhost, Corp.Example", true),
            (name, ".corp.example", true),
            (name, "*.corp.example", true),
            (name, "mirror.corp.example", true),
            (name, "a\tcorp.example.", true),
            (name, "*", true),
            (name, "orp.example,", false),
            (name, "0.0.0.0/0", false),
            (name, "", false),
            ("10.1.2.3", ".svc,10.0.0.0/8", true),
            ("10.1.2.3", "10.1.2.200/24", true),
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.0.0.0/16,10.1.2.3/33,::/0", false),
            ("[fd00::1]", "FD00::/8", true),
            ("[::1]", "0:0:0:0:0:0:0:1", true),
        ] {
            assert_eq!(super::is_listed(host, list), is_listed, "{host} in {list}");
        }
    }
}
