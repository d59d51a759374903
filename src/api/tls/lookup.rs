//! Finds out whether an IP address has one of several host names, from the hosts file and DNS.
//!
//! As in etcd, it is enough if a reverse lookup of the address finds one of the names, or a lookup of
//! one of the names finds the address. All lookups run at once, because a DNS server often does not
//! answer one of the two kinds.

use std::net::IpAddr;

use futures_util::{StreamExt as _, stream};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::LookupIpStrategy;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::RData;

use crate::api::resolver::system_resolver;

/// Limit of concurrent lookups for one address.
const LOOKUPS_AT_ONCE: usize = 8;

enum Question {
    NamesOfAddress,
    AddressesOf(String),
}

/// Whether `address` has one of `names`. In the name `*.example.com`, the asterisk stands for one or
/// more labels. Such names are found by reverse lookups only.
///
/// # Errors
///
/// If no lookup found a match, and one of them failed: its error.
pub(super) async fn has_one_of(address: IpAddr, names: Vec<String>) -> Result<bool, String> {
    // This reads files, which may have changed since the last time.
    let resolver = tokio::task::spawn_blocking(move || resolver(address)).await;
    let resolver = resolver.map_err(|error| error.to_string())?.map_err(|e| e.to_string())?;
    search(&resolver, address, &names).await
}

async fn search(
    resolver: &TokioResolver,
    address: IpAddr,
    names: &[String],
) -> Result<bool, String> {
    let whole = names.iter().filter(|name| !name.starts_with("*.")).cloned();
    let questions: Vec<_> =
        std::iter::once(Question::NamesOfAddress).chain(whole.map(Question::AddressesOf)).collect();
    let answers = stream::iter(questions).map(|question| ask(resolver, question, address, names));
    let mut answers = std::pin::pin!(answers.buffer_unordered(LOOKUPS_AT_ONCE));
    let mut failed = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => failed = Some(error),
        }
    }
    failed.map_or(Ok(false), Err)
}

/// A resolver with the system's settings. It asks only for addresses of the same IP version. Without a
/// line in the hosts file, it takes every loopback address for `localhost`.
fn resolver(address: IpAddr) -> Result<TokioResolver, NetError> {
    let mut builder = system_resolver();
    builder.options_mut().ip_strategy = match address {
        IpAddr::V4(_) => LookupIpStrategy::Ipv4Only,
        IpAddr::V6(_) => LookupIpStrategy::Ipv6Only,
    };
    builder.build()
}

async fn ask(
    resolver: &TokioResolver,
    question: Question,
    address: IpAddr,
    names: &[String],
) -> Result<bool, String> {
    let (subject, found) = match question {
        Question::NamesOfAddress => {
            let found = resolver.reverse_lookup(address).await.map(|found| {
                found.answers().iter().any(|record| match &record.data {
                    RData::PTR(name) => {
                        let name = name.0.to_ascii();
                        names.iter().any(|pattern| matches(pattern, &name))
                    }
                    _ => false,
                })
            });
            (address.to_string(), found)
        }
        Question::AddressesOf(name) => {
            let found = resolver.lookup_ip(name.as_str()).await;
            (name, found.map(|found| found.iter().any(|other| other == address)))
        }
    };
    match found {
        Ok(is_match) => Ok(is_match),
        Err(error) if error.is_no_records_found() => Ok(false),
        Err(error) => Err(format!("lookup of {subject}: {error}")),
    }
}

/// Whether the host `name` is one for which `pattern` stands.
fn matches(pattern: &str, name: &str) -> bool {
    let clean = |name: &str| name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let (pattern, name) = (clean(pattern), clean(name));
    match pattern.strip_prefix('*').filter(|parent| parent.starts_with('.')) {
        Some(parent) => name.ends_with(parent),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use hickory_resolver::config::{NameServerConfig, ResolverConfig};
    use hickory_resolver::net::runtime::TokioRuntimeProvider;
    use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
    use hickory_resolver::proto::rr::rdata::{A, PTR};
    use hickory_resolver::proto::rr::{Name, Record};
    use tokio::net::UdpSocket;

    use super::*;

    /// A resolver that asks a DNS server which knows only these records.
    async fn resolver_of(records: Vec<(&'static str, RData)>) -> TokioResolver {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                let asked = Message::from_vec(&buffer[..length]).unwrap();
                let query = asked.queries[0].clone();
                let mut answer = Message::response(asked.metadata.id, OpCode::Query);
                answer.add_query(query.clone());
                for (name, data) in &records {
                    let name = Name::from_ascii(name).unwrap();
                    if name == *query.name() && data.record_type() == query.query_type() {
                        answer.add_answer(Record::from_rdata(name, 60, data.clone()));
                    }
                }
                if answer.answers.is_empty() {
                    answer.metadata.response_code = ResponseCode::NXDomain;
                }
                socket.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
            }
        });
        let mut server = NameServerConfig::udp(address.ip());
        server.connections[0].port = address.port();
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let provider = TokioRuntimeProvider::default();
        let mut builder = TokioResolver::builder_with_config(config, provider);
        builder.options_mut().ip_strategy = LookupIpStrategy::Ipv4Only;
        builder.build().unwrap()
    }

    #[tokio::test]
    async fn dns_is_asked_for_the_address_and_for_the_names() {
        let resolver = resolver_of(vec![
            ("7.0.0.10.in-addr.arpa.", RData::PTR(PTR(Name::from_ascii("n7.zone.test.").unwrap()))),
            ("n8.zone.test.", RData::A(A::new(10, 0, 0, 8))),
        ])
        .await;
        for (last, names, is_match) in [
            (7, &["n7.zone.test"][..], true),
            (7, &["*.zone.test"], true),
            (7, &["n8.zone.test", "n9.zone.test"], false),
            (8, &["n9.zone.test", "n8.zone.test"], true),
            // There is no reverse lookup for this address.
            (8, &["*.zone.test"], false),
        ] {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            let found = search(&resolver, IpAddr::from([10, 0, 0, last]), &names).await;
            assert_eq!(found, Ok(is_match), "{last} {names:?}");
        }
    }

    #[test]
    fn an_asterisk_stands_for_one_or_more_labels() {
        for (pattern, name, is_match) in [
            ("n1.test", "n1.test.", true),
            ("N1.test.", "n1.TEST", true),
            ("n1.test", "n2.test", false),
            ("n1.test", "a.n1.test", false),
            ("*.test", "n1.test.", true),
            ("*.test", "a.n1.test", true),
            ("*.test", "test", false),
            ("*.test", "n1test", false),
            ("*", "n1", false),
        ] {
            assert_eq!(matches(pattern, name), is_match, "{pattern} {name}");
        }
    }

    #[tokio::test]
    async fn names_are_found_in_the_hosts_file() {
        let localhost = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(has_one_of(localhost, vec!["localhost".to_owned()]).await, Ok(true));
        // An address that was written as a name belongs to itself.
        assert_eq!(has_one_of(localhost, vec!["127.0.0.1".to_owned()]).await, Ok(true));
        assert_eq!(has_one_of(localhost, vec!["127.0.0.2".to_owned()]).await, Ok(false));
    }
}
