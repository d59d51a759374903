//! Keeps a test away from the user's real stores, which its environment variables can name.
//!
//! A variable with an address is never removed, because a program would then use its default, 127.0.0.1:2379, where the
//! user's own store may run. It keeps its form, and its addresses get a host that cannot exist.

use std::collections::BTreeMap;
use std::env;

use super::process::Variables;

/// The domain `invalid` is reserved, so no lookup finds this name. Errors show it.
const NO_HOST: &str = "kvorum-hides-your-store.invalid";
const DEFAULT_PORT: u16 = 2379;

/// The variable that etcdctl and other tools read.
pub(super) const ETCDCTL_ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";
/// The beginning of the variables with which etcdctl finds its endpoints in DNS. They take precedence over
/// [`ETCDCTL_ENDPOINTS`], so they must be removed.
const DISCOVERY: &str = "ETCDCTL_DISCOVERY";

/// The beginnings of the variables in which etcdctl, Patroni and many services get the addresses of a store.
const WITH_ADDRESSES: &[&str] = &[
    "ETCDCTL_ENDPOINT",
    "ETCDCTL_PEERS",
    "ETCD_ENDPOINT",
    "ETCD_HOST",
    "ETCD_URL",
    "ETCD_SERVERS",
    "ETCD_ADDR",
    "PATRONI_ETCD_HOST",
    "PATRONI_ETCD_PROXY",
    "PATRONI_ETCD_SRV",
    "PATRONI_ETCD_URL",
    "PATRONI_ETCD3_HOST",
    "PATRONI_ETCD3_PROXY",
    "PATRONI_ETCD3_SRV",
    "PATRONI_ETCD3_URL",
];
/// A setting of the server that begins like them.
const OF_SERVER: &str = "ETCD_HOST_WHITELIST";

/// The changes after which the variables of this process name no store, except one at these ports of 127.0.0.1.
pub(super) fn hide(test_ports: &[u16]) -> Variables {
    let mut present = BTreeMap::new();
    for (name, value) in env::vars_os() {
        present.insert(name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned());
    }
    changes(&present, test_ports)
}

fn changes(present: &BTreeMap<String, String>, test_ports: &[u16]) -> Variables {
    let mut variables = Variables::new();
    for (name, value) in present {
        if name.starts_with(DISCOVERY) {
            variables.push((name.clone(), None));
        } else if name != OF_SERVER && WITH_ADDRESSES.iter().any(|start| name.starts_with(start)) {
            let list = hide_in_list(value, implied_port(name, present), test_ports);
            variables.push((name.clone(), Some(list.into())));
        }
    }
    variables
}

/// The port of a host that has none. `ETCD_HOST` has it in `ETCD_PORT`.
fn implied_port(name: &str, present: &BTreeMap<String, String>) -> Option<u16> {
    match name.strip_suffix("_HOST").and_then(|start| present.get(&format!("{start}_PORT"))) {
        Some(port) => port.parse().ok(),
        None => Some(DEFAULT_PORT),
    }
}

/// Keeps the separators, quotes and brackets, so that the program can still parse the list.
fn hide_in_list(list: &str, implied_port: Option<u16>, test_ports: &[u16]) -> String {
    if let Some(inner) = list.strip_prefix('[').and_then(|list| list.strip_suffix(']')) {
        return format!("[{}]", hide_in_list(inner, implied_port, test_ports));
    }
    let is_separator = |char: char| char.is_whitespace() || ",;'\"".contains(char);
    let mut hidden = String::new();
    for part in list.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        match Address::parse(word) {
            Some(address) if !address.is_of_test(implied_port, test_ports) => {
                hidden += &part.replacen(word, &address.with_no_host(), 1);
            }
            _ => hidden += part,
        }
    }
    hidden
}

/// `[scheme://]host[:port][/path]`.
struct Address<'a> {
    scheme: Option<&'a str>,
    host: &'a str,
    port: Option<u16>,
}

impl Address<'_> {
    /// `None` for a number, such as the `5s` of `ETCD_ENDPOINT_TIMEOUT`.
    fn parse(word: &str) -> Option<Address<'_>> {
        let without_unit = word.trim_end_matches(['h', 'm', 's']);
        if word.is_empty() || without_unit.parse::<u16>().is_ok() {
            return None;
        }
        let (scheme, rest) = match word.split_once("://") {
            Some((scheme, rest)) => (Some(scheme), rest),
            None => (None, word),
        };
        let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().ok()),
            None => (authority, None),
        };
        Some(Address { scheme, host, port })
    }

    fn is_of_test(&self, implied_port: Option<u16>, test_ports: &[u16]) -> bool {
        // A URL without a port has that of its scheme.
        let port = if self.scheme.is_some() { self.port } else { self.port.or(implied_port) };
        let is_local = ["127.0.0.1", "localhost", "0.0.0.0"].contains(&&*self.host.to_lowercase());
        is_local && port.is_some_and(|port| test_ports.contains(&port))
    }

    fn with_no_host(&self) -> String {
        let scheme = self.scheme.map(|scheme| format!("{scheme}://")).unwrap_or_default();
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        format!("{scheme}{NO_HOST}{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies the changes to `NAME=value` pairs that `&` separates. `NONE` stands for [`NO_HOST`].
    fn after_changes(variables: &str, test_ports: &[u16]) -> String {
        let pairs = variables.split('&').map(|pair| pair.split_once('=').unwrap());
        let mut all = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        for (name, value) in changes(&all, test_ports) {
            match value {
                Some(value) => all.insert(name, value.into_string().unwrap()),
                None => all.remove(&name),
            };
        }
        let pairs = Vec::from_iter(all.iter().map(|(name, value)| format!("{name}={value}")));
        pairs.join("&").replace(NO_HOST, "NONE")
    }

    #[test]
    fn the_address_of_another_store_keeps_its_form_and_loses_its_host() {
        for (before, after) in [
            ("ETCD_ENDPOINTS=127.0.0.1:2379", "ETCD_ENDPOINTS=NONE:2379"),
            (
                "ETCD_ENDPOINTS=db:12379, localhost:12379",
                "ETCD_ENDPOINTS=NONE:12379, localhost:12379",
            ),
            ("ETCD_URL=https://user:secret@db/etcd", "ETCD_URL=https://NONE"),
            ("ETCD_URL=unix:///run/etcd.sock", "ETCD_URL=unix://NONE"),
            (r#"ETCD_URLS=["http://a:1","[::1]:2"]"#, r#"ETCD_URLS=["http://NONE:1","NONE:2"]"#),
            ("ETCD_SERVERS=[fd00::1]:2379;10.0.0.1", "ETCD_SERVERS=NONE:2379;NONE"),
            ("ETCD_HOST=localhost", "ETCD_HOST=NONE"),
            ("ETCD_HOST_1=db&ETCD_PORT=12379", "ETCD_HOST_1=NONE&ETCD_PORT=12379"),
            ("PATRONI_ETCD3_HOSTS='a:1','b:2'", "PATRONI_ETCD3_HOSTS='NONE:1','NONE:2'"),
            ("PATRONI_ETCD_SRV=example.org", "PATRONI_ETCD_SRV=NONE"),
            ("ETCDCTL_DISCOVERY_SRV=example.org", ""),
        ] {
            assert_eq!(after_changes(before, &[12379]), after);
        }
    }

    #[test]
    fn addresses_of_the_test_and_other_settings_stay() {
        for variables in [
            "ETCD_ENDPOINTS=127.0.0.1:12379,http://LOCALHOST:22379/",
            "ETCD_HOST=localhost&ETCD_PORT=12379",
            "ETCD_ENDPOINT_TIMEOUT=500ms&ETCD_HOST_PORT=2379&ETCD_HOST_WHITELIST=*&ETCD_URL=",
            "PATRONI_ETCD3_PROTOCOL=https&PATRONI_ETCD3_USERNAME=root",
        ] {
            assert_eq!(after_changes(variables, &[12379, 22379]), variables);
        }
        assert_eq!(after_changes("ETCD_HOST=localhost", &[2379]), "ETCD_HOST=localhost");
        let other_port = "ETCD_HOST=localhost&ETCD_PORT=4001";
        assert_eq!(after_changes(other_port, &[2379]), "ETCD_HOST=NONE&ETCD_PORT=4001");
    }
}
