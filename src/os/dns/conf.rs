//! Reads `/etc/resolv.conf` as Go does: a line or a word that cannot be used is skipped, and the rest
//! of the file still counts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::rr::Name;

const PORT: u16 = 53;
/// Further name servers are ignored.
const SERVERS_MAX: usize = 3;
/// Limits of the options, as in glibc.
const NDOTS_MAX: u16 = 15;
const TIMEOUT_SECS_MAX: u16 = 30;
const ATTEMPTS_MAX: u16 = 5;

/// The name servers and how to ask them.
#[derive(Debug)]
pub(super) struct Conf {
    /// At least one.
    pub(super) servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is tried with the search domains first.
    ndots: u16,
    /// Time limit for the answer of one server.
    pub(super) timeout: Duration,
    /// How often each server is asked. At least 1.
    pub(super) attempts: u16,
    /// Whether any server may be the first one.
    pub(super) rotates: bool,
    pub(super) is_tcp_only: bool,
    pub(super) has_windows_line_ends: bool,
}

impl Conf {
    /// Without name servers in `text`, this machine is asked. Without search domains, the domain of
    /// `host_name` is searched.
    pub(super) fn parse(text: &str, host_name: &str) -> Conf {
        let mut conf = Conf {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotates: false,
            is_tcp_only: false,
            has_windows_line_ends: text.contains('\r'),
        };
        for line in text.trim_start_matches('\u{feff}').lines() {
            match line.split_whitespace().collect::<Vec<_>>().as_slice() {
                ["nameserver", address, ..] => {
                    let address = address.parse().map(|address| SocketAddr::new(address, PORT));
                    conf.servers.extend(address);
                }
                ["domain", domain, ..] => conf.search = vec![(*domain).to_owned()],
                ["search", domains @ ..] => {
                    let domains = domains.iter().filter(|domain| **domain != ".");
                    conf.search = domains.map(|domain| (*domain).to_owned()).collect();
                }
                ["options", options @ ..] => options.iter().for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        conf.servers.truncate(SERVERS_MAX);
        if conf.servers.is_empty() {
            let here = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
            conf.servers = here.map(|address| SocketAddr::new(address, PORT)).to_vec();
        }
        if conf.search.is_empty() {
            conf.search.extend(host_name.split_once('.').map(|(_, domain)| domain.to_owned()));
        }
        conf
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u16>()) {
            ("ndots", Ok(ndots)) => self.ndots = ndots.min(NDOTS_MAX),
            ("timeout", Ok(secs)) => {
                self.timeout = Duration::from_secs(secs.clamp(1, TIMEOUT_SECS_MAX).into());
            }
            ("attempts", Ok(attempts)) => self.attempts = attempts.clamp(1, ATTEMPTS_MAX),
            ("rotate", _) => self.rotates = true,
            ("use-vc" | "usevc" | "tcp", _) => self.is_tcp_only = true,
            _ => {}
        }
    }

    /// The full names to try for a name, in order.
    pub(super) fn full_names(&self, name: &str) -> Vec<Name> {
        let mut names = Vec::new();
        if !name.ends_with('.') {
            names.extend(self.search.iter().map(|domain| format!("{name}.{domain}")));
        }
        let is_first = name.matches('.').count() >= self.ndots.into() || name == "localhost";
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
