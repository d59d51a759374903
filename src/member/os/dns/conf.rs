//! Reads `/etc/resolv.conf` as Go does: a line or a word that cannot be used is skipped, and the rest
//! of the file still counts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::rr::Name;
use resolv_conf::{Config, ScopedIp};

const PORT: u16 = 53;
/// Further name servers are ignored.
const SERVERS_MAX: usize = 3;
/// Limits of the options, as in glibc.
const NDOTS_MAX: u32 = 15;
const TIMEOUT_SECS_MAX: u32 = 30;
const ATTEMPTS_MAX: u32 = 5;

/// The name servers and how to ask them.
#[derive(Debug)]
pub(super) struct Conf {
    /// At least one.
    pub(super) servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is tried with the search domains first.
    ndots: u32,
    /// Time limit for the answer of one server.
    pub(super) timeout: Duration,
    /// How often each server is asked. At least 1.
    pub(super) attempts: u32,
    /// Whether any server may be the first one.
    pub(super) rotates: bool,
    pub(super) is_tcp_only: bool,
    pub(super) has_windows_line_ends: bool,
}

impl Conf {
    /// Without name servers in `text`, this machine is asked. Without search domains, the domain of
    /// `host_name` is searched.
    pub(super) fn parse(text: &str, host_name: &str) -> Conf {
        // Each error is about something that was skipped.
        let (file, _) = Config::parse_with_errors(text.trim_start_matches('\u{feff}').as_bytes());
        // An address with a scope would need the index of its interface.
        let usable = file.nameservers.iter().filter(|ip| !matches!(ip, ScopedIp::V6(_, Some(_))));
        let mut addresses: Vec<IpAddr> = usable.map(IpAddr::from).take(SERVERS_MAX).collect();
        if addresses.is_empty() {
            addresses = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        }
        let domains = file.get_last_search_or_domain().filter(|domain| *domain != ".");
        let mut search: Vec<String> = domains.cloned().collect();
        if search.is_empty() {
            search.extend(host_name.split_once('.').map(|(_, domain)| domain.to_owned()));
        }
        Conf {
            servers: addresses.into_iter().map(|address| SocketAddr::new(address, PORT)).collect(),
            search,
            ndots: file.ndots.min(NDOTS_MAX),
            timeout: Duration::from_secs(file.timeout.clamp(1, TIMEOUT_SECS_MAX).into()),
            attempts: file.attempts.clamp(1, ATTEMPTS_MAX),
            rotates: file.rotate,
            is_tcp_only: file.use_vc,
            has_windows_line_ends: text.contains('\r'),
        }
    }

    /// The full names to try for a name, in order.
    pub(super) fn full_names(&self, name: &str) -> Vec<Name> {
        let mut names = Vec::new();
        if !name.ends_with('.') {
            names.extend(self.search.iter().map(|domain| format!("{name}.{domain}")));
        }
        let is_first = name.matches('.').count() >= self.ndots as usize || name == "localhost";
        names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
        let full = |name: &String| Name::from_ascii(format!("{}.", name.trim_end_matches('.')));
        names.iter().filter_map(|name| full(name).ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(text: &str) -> Vec<String> {
        Conf::parse(text, "").servers.iter().map(|server| server.ip().to_string()).collect()
    }

    fn names(text: &str, name: &str) -> Vec<String> {
        Conf::parse(text, "n1.own.test").full_names(name).iter().map(Name::to_ascii).collect()
    }

    #[test]
    fn lines_that_cannot_be_used_are_skipped() {
        let text = "\u{feff}nameserver 10.0.0.1 # first\r\n#nameserver 10.0.0.9\r\n;x\r\n\
                    domain (none)\r\nnameserver\r\nnameserver dns.test\r\nsortlist x\r\n\
                    options what timeout:2 ndots:x attempts:0 use-vc\r\n\
                    nameserver ::2\r\n\tnameserver 10.0.0.3\r\nnameserver 10.0.0.4\r\n";
        assert_eq!(servers(text), ["10.0.0.1", "::2", "10.0.0.3"]);
        assert_eq!(names(text, "a.test"), ["a.test."]);
        let conf = Conf::parse(text, "");
        assert_eq!((conf.timeout.as_secs(), conf.attempts, conf.ndots), (2, 1, 1));
        assert!(conf.is_tcp_only && conf.has_windows_line_ends && !conf.rotates);
        assert_eq!(servers("# empty"), ["127.0.0.1", "::1"]);
    }

    #[test]
    fn the_dots_of_a_name_decide_the_order_of_the_search() {
        let text = "domain old.test\nsearch a.test. . b..test c.test\noptions ndots:2";
        assert_eq!(names(text, "x.y"), ["x.y.a.test.", "x.y.c.test.", "x.y."]);
        assert_eq!(names(text, "_x._y.z"), ["_x._y.z.", "_x._y.z.a.test.", "_x._y.z.c.test."]);
        assert_eq!(names(text, "x."), ["x."]);
        assert_eq!(names("", "x"), ["x.own.test.", "x."]);
    }
}
