//! The address of `localhost` on systems without `/etc/hosts`, such as a container image that contains
//! only the program. A lookup there asks a DNS server, which may not exist or not know the name.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

const HOSTS_FILE: &str = "/etc/hosts";

/// Returns the address of `host` if that is `localhost` and the system has no `/etc/hosts`. Look up all
/// other names.
pub fn address(host: &str) -> Option<IpAddr> {
    address_without(Path::new(HOSTS_FILE), host)
}

fn address_without(hosts_file: &Path, host: &str) -> Option<IpAddr> {
    let unknown = host.eq_ignore_ascii_case("localhost") && !hosts_file.exists();
    unknown.then_some(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_needs_no_hosts_file() {
        let directory = tempfile::tempdir().unwrap();
        let hosts_file = directory.path().join("hosts");
        assert_eq!(address_without(&hosts_file, "localhost"), Some(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(address_without(&hosts_file, "etcd-0"), None);
        std::fs::write(&hosts_file, "127.0.0.1 localhost\n").unwrap();
        assert_eq!(address_without(&hosts_file, "localhost"), None, "the file decides");
    }
}
