//! The names in a certificate, and whether it is for a host.
//!
//! As in Go, only the subject alternative names count, never the common name.

use std::net::{IpAddr, Ipv6Addr};

use super::der::{Der, SEQUENCE, context};

/// The tags of the `GeneralName`s that Go reads. It ignores the others.
pub(super) const EMAIL: u8 = context(1);
pub(super) const DNS: u8 = context(2);
pub(super) const URI: u8 = context(6);
pub(super) const IP: u8 = context(7);

/// The subject alternative names.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    pub(super) dns: Vec<String>,
    pub(super) emails: Vec<String>,
    pub(super) uris: Vec<String>,
    /// With 4 or 16 bytes.
    pub(super) ips: Vec<Vec<u8>>,
}

impl Names {
    /// Reads the value of the extension.
    pub(super) fn parse(value: &[u8]) -> Option<Names> {
        let mut names = Names::default();
        let mut list = Der(value).enter(SEQUENCE)?;
        while !list.is_empty() {
            let (tag, name) = list.any()?;
            match tag {
                EMAIL => names.emails.push(ascii(name)?),
                DNS => names.dns.push(ascii(name)?),
                URI => {
                    let uri = ascii(name)?;
                    let host = uri_host(&uri)?;
                    if !is_domain(host, false) {
                        return None;
                    }
                    names.uris.push(uri);
                }
                IP if matches!(name.len(), 4 | 16) => names.ips.push(name.to_owned()),
                IP => return None,
                _ => {}
            }
        }
        Some(names)
    }

    pub(super) fn len(&self) -> usize {
        self.dns.len() + self.emails.len() + self.uris.len() + self.ips.len()
    }

    /// The IP addresses. Those of IPv4 that are written as IPv6 are converted.
    pub(super) fn ip_addresses(&self) -> Vec<IpAddr> {
        self.ips.iter().filter_map(|ip| ip_address(ip)).collect()
    }

    /// Whether the certificate is for this host name or IP address, as Go's `VerifyHostname`.
    pub(super) fn is_for(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return self.ip_addresses().contains(&address.to_canonical());
        }
        let host = host.to_ascii_lowercase();
        let is_valid = is_hostname(host.strip_suffix('.').unwrap_or(&host), false);
        self.dns.iter().any(|pattern| {
            if is_valid && is_hostname(pattern, true) {
                matches_pattern(pattern, host.strip_suffix('.').unwrap_or(&host))
            } else {
                !matches!(host.as_str(), "" | ".") && pattern.eq_ignore_ascii_case(&host)
            }
        })
    }
}

pub(super) fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let address = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    address
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
        .map(|ip| ip.to_canonical())
}

/// A `*` stands for one whole label, the first one.
fn matches_pattern(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(parent), Some((_, rest))) => parent.eq_ignore_ascii_case(rest),
        (Some(_), None) => false,
        (None, _) => pattern.eq_ignore_ascii_case(host),
    }
}

fn is_hostname(host: &str, is_pattern: bool) -> bool {
    let is_label = |(index, label): (usize, &str)| {
        (is_pattern && index == 0 && label == "*")
            || !label.is_empty()
                && !label.starts_with('-')
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    host != "*" && host.split('.').enumerate().all(is_label)
}

/// Text in ASCII.
pub(super) fn ascii(bytes: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(bytes).ok()?;
    text.is_ascii().then(|| text.to_owned())
}

/// Go's `domainNameValid`. A constraint may begin with a dot.
pub(super) fn is_domain(name: &str, is_constraint: bool) -> bool {
    let labels = if is_constraint { name.strip_prefix('.').unwrap_or(name) } else { name };
    name.is_empty()
        || labels
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|b| b.is_ascii_graphic()))
}

/// The host and port in a URI; empty if there is none. `None` if Go cannot read the URI.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !uri.split('%').skip(1).all(is_escape) {
        return None;
    }
    let end = uri.find(['?', '#']).unwrap_or(uri.len());
    let before_query = uri.get(..end)?;
    let after_scheme = match before_query.split_once(':') {
        // The first part of a path has no colon, so this must be a scheme.
        Some((scheme, rest)) if !scheme.contains('/') => is_scheme(scheme).then_some(rest)?,
        _ => before_query,
    };
    let Some(authority) = after_scheme.strip_prefix("//") else { return Some("") };
    let authority = authority.split('/').next()?;
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    // A port is a number. An IPv6 address is in brackets. Go reads several ports in some URIs.
    let (name, port) = match host.strip_prefix('[') {
        Some(rest) => {
            let (address, port) = rest.split_once(']')?;
            address.parse::<Ipv6Addr>().ok()?;
            ("", port)
        }
        None => host.split_at(host.find(':').unwrap_or(host.len())),
    };
    let is_name = |b: u8| b.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=<>\"".contains(&b);
    let is_port = port.is_empty()
        || port.strip_prefix(':').is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()));
    (name.bytes().all(is_name) && is_port).then_some(host)
}

fn is_scheme(scheme: &str) -> bool {
    scheme.bytes().next().is_some_and(|b| b.is_ascii_alphabetic())
        && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b))
}
