//! Name constraints: a CA may sign only certificates with permitted names.
//!
//! This follows `checkChainConstraints` in Go 1.26: a constraint applies to the names of all
//! certificates below its own. If there is any constraint, every e-mail address and URI must be
//! readable, and a URI must have a host name.
//!
//! An IPv4 address in IPv6 form (`::ffff:10.0.0.1`) is that IPv4 address. Only a constraint in the same
//! form permits it, as in Go. A constraint in either form excludes it, which is stricter than Go.

use std::net::IpAddr;

use super::der::{Der, SEQUENCE, constructed};
use super::names::{DNS, EMAIL, IP, Names, URI, ascii, ip_address, is_domain, uri_host};

/// Limit for comparisons of names with constraints in one chain. Go had the same limit before it
/// sorted the constraints.
pub(super) const MAX_COMPARISONS: usize = 250_000;

/// The name constraints of a certificate.
#[derive(Debug, Clone, Default)]
pub(super) struct Constraints {
    permitted: Subtrees,
    excluded: Subtrees,
    /// Whether there are constraints for other kinds of names.
    pub(super) has_unknown: bool,
}

#[derive(Debug, Clone, Default)]
struct Subtrees {
    dns: Vec<String>,
    emails: Vec<String>,
    uris: Vec<String>,
    /// Addresses and masks of the same length.
    ips: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Constraints {
    /// Reads the value of the extension.
    pub(super) fn parse(value: &[u8]) -> Option<Constraints> {
        let mut outer = Der(value);
        let mut lists = outer.enter(SEQUENCE)?;
        let permitted = lists.optional(constructed(0))?.unwrap_or_default();
        let excluded = lists.optional(constructed(1))?.unwrap_or_default();
        if !outer.is_empty() || !lists.is_empty() || permitted.is_empty() && excluded.is_empty() {
            return None;
        }
        let mut constraints = Constraints::default();
        let has_unknown = &mut constraints.has_unknown;
        constraints.permitted = Subtrees::parse(Der(permitted), has_unknown)?;
        constraints.excluded = Subtrees::parse(Der(excluded), has_unknown)?;
        Some(constraints)
    }

    pub(super) fn len(&self) -> usize {
        self.permitted.len() + self.excluded.len()
    }

    /// The first of these names that is not permitted, with the reason.
    pub(super) fn refuse(&self, names: &Names) -> Option<String> {
        let (permitted, excluded) = (&self.permitted, &self.excluded);
        let check = |name: &str, permitted: Option<bool>, is_excluded: bool| {
            if permitted == Some(false) {
                Some(format!("{name} is not permitted"))
            } else {
                is_excluded.then(|| format!("{name} is excluded"))
            }
        };
        // An empty list permits every name.
        fn any<T>(list: &[T], matches: impl Fn(&T) -> bool) -> Option<bool> {
            (!list.is_empty()).then(|| list.iter().any(matches))
        }
        for ip in &names.ips {
            let inside = |subnet: &(Vec<u8>, Vec<u8>)| contains(subnet, ip);
            let permits =
                |subnet: &(Vec<u8>, Vec<u8>)| subnet.0.len() == ip.len() && inside(subnet);
            let name = ip_address(ip).map(|ip| format!("the IP address {ip}")).unwrap_or_default();
            let is_excluded = excluded.ips.iter().any(inside);
            if let Some(reason) = check(&name, any(&permitted.ips, permits), is_excluded) {
                return Some(reason);
            }
        }
        for name in &names.dns {
            if !is_domain(name, false) {
                return Some(format!("{name:?} is no domain name"));
            }
            let inside = |domain: &String| is_below(domain, name);
            let is_excluded = excluded.dns.iter().any(|domain| excludes(domain, name));
            if let Some(reason) = check(name, any(&permitted.dns, inside), is_excluded) {
                return Some(reason);
            }
        }
        for uri in &names.uris {
            let Some(host) = uri_host(uri).and_then(host_name) else {
                return Some(format!("{uri} has no host name to compare"));
            };
            let inside = |domain: &String| is_below(domain, host);
            let is_excluded = excluded.uris.iter().any(|domain| excludes(domain, host));
            if let Some(reason) = check(uri, any(&permitted.uris, inside), is_excluded) {
                return Some(reason);
            }
        }
        for email in &names.emails {
            let Some(mailbox) = mailbox(email) else {
                return Some(format!("{email:?} is no e-mail address"));
            };
            let inside = |constraint: &String| is_mailbox_in(constraint, mailbox);
            let is_excluded = excluded.emails.iter().any(|constraint| {
                inside(constraint) || !constraint.contains('@') && excludes(constraint, mailbox.1)
            });
            if let Some(reason) = check(email, any(&permitted.emails, inside), is_excluded) {
                return Some(reason);
            }
        }
        None
    }
}

impl Subtrees {
    fn parse(mut list: Der<'_>, has_unknown: &mut bool) -> Option<Subtrees> {
        let mut subtrees = Subtrees::default();
        while !list.is_empty() {
            let (tag, value) = list.enter(SEQUENCE)?.any()?;
            match tag {
                DNS => subtrees.dns.push(domain(value)?),
                URI => {
                    let domain = domain(value)?;
                    if domain.parse::<IpAddr>().is_ok() {
                        return None;
                    }
                    subtrees.uris.push(domain);
                }
                EMAIL => {
                    let email = ascii(value)?;
                    let is_valid = match email.contains('@') {
                        true => mailbox(&email).is_some(),
                        false => is_domain(&email, true),
                    };
                    subtrees.emails.push(is_valid.then_some(email)?);
                }
                IP => {
                    if !matches!(value.len(), 8 | 32) {
                        return None;
                    }
                    let (address, mask) = value.split_at_checked(value.len() / 2)?;
                    // A mask has ones and then zeros.
                    let ones = mask.iter().take_while(|byte| **byte == 0xff).count();
                    let mut rest = mask.iter().skip(ones);
                    let is_mask =
                        rest.next().is_none_or(|byte| byte.leading_ones() == byte.count_ones())
                            && rest.all(|byte| *byte == 0);
                    subtrees.ips.push(is_mask.then(|| (address.to_owned(), mask.to_owned()))?);
                }
                _ => *has_unknown = true,
            }
        }
        Some(subtrees)
    }

    fn len(&self) -> usize {
        self.dns.len() + self.emails.len() + self.uris.len() + self.ips.len()
    }
}

fn domain(value: &[u8]) -> Option<String> {
    ascii(value).filter(|domain| is_domain(domain, true))
}

fn contains((address, mask): &(Vec<u8>, Vec<u8>), ip: &[u8]) -> bool {
    let (address, ip) = (canonical(address), canonical(ip));
    let mask = mask.iter().skip(mask.len().saturating_sub(address.len()));
    address.len() == ip.len()
        && address.iter().zip(mask).zip(ip).all(|((address, mask), ip)| address & mask == ip & mask)
}

/// The 4 bytes of an IPv4 address in either form, or the 16 of an IPv6 address.
fn canonical(address: &[u8]) -> &[u8] {
    address.strip_prefix(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff]).unwrap_or(address)
}

/// Whether `name` is in `domain`, or is `domain` itself unless that begins with a dot.
fn is_below(domain: &str, name: &str) -> bool {
    let Some(split) = name.len().checked_sub(domain.len()) else { return false };
    let (Some(before), Some(end)) = (name.get(..split), name.get(split..)) else { return false };
    end.eq_ignore_ascii_case(domain)
        && (domain.is_empty()
            || domain.starts_with('.')
            || before.is_empty()
            || before.ends_with('.'))
}

/// Like [`is_below`]. In addition, a wildcard is excluded if it covers an excluded name.
fn excludes(domain: &str, name: &str) -> bool {
    let parent =
        |name: &str| name.find('.').and_then(|dot| name.get(dot..)).map(str::to_ascii_lowercase);
    is_below(domain, name)
        || name.starts_with('*') && parent(name).is_some_and(|p| parent(domain) == Some(p))
}

/// The host name in the host of a URI; none for an IP address.
fn host_name(host: &str) -> Option<&str> {
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    (!name.is_empty() && !host.starts_with('[') && name.parse::<IpAddr>().is_err()).then_some(name)
}

/// The local part and the domain of an e-mail address. Go also reads quoted local parts, which are
/// refused here.
fn mailbox(email: &str) -> Option<(&str, &str)> {
    let (local, domain) = email.split_once('@')?;
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-/=?^_`{|}~.".contains(&b);
    let is_valid = local.split('.').all(|part| !part.is_empty())
        && local.bytes().all(is_allowed)
        && is_domain(domain, false);
    is_valid.then_some((local, domain))
}

/// A constraint is an e-mail address or a domain.
fn is_mailbox_in(constraint: &str, (local, domain): (&str, &str)) -> bool {
    match constraint.split_once('@') {
        Some((only, at)) => only == local && at.eq_ignore_ascii_case(domain),
        None => is_below(constraint, domain),
    }
}
