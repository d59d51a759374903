//! Finds the members of a new cluster in DNS, for `--discovery-srv`.
//!
//! ```text
//! _etcd-server-ssl._tcp.example.com  SRV 0 0 2380 n1.example.com.  ─▶  https://n1.example.com:2380
//! _etcd-server._tcp.example.com      SRV 0 0 2380 n2.example.com.  ─▶  http://n2.example.com:2380
//! ```
//!
//! Each record is a member. This member is the one whose record leads to the same address as its
//! `--initial-advertise-peer-urls`. All members must find the same cluster, whenever they start.
//! Therefore some cases differ from etcd:
//!
//! - A member whose host name has no address yet belongs to the cluster. etcd leaves it out, so the
//!   first member that starts may create a cluster without the others.
//! - If a host and port have a record of both kinds, only the kind of this member's own URLs counts.
//!   That is refused if members of both kinds remain, because they would choose differently.
//! - If this member has no record yet, or one of the two lookups fails, it asks again for `LOOKUPS_FOR`.
//! - A member with several records is refused. The records do not tell the other members that they
//!   belong together. In etcd this member counts them as one member and the others count each, so
//!   they create different clusters.
//!
//! SRV records come from the name servers in `/etc/resolv.conf`, with its search domains. Host names
//! are also looked up in `/etc/hosts`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvorum_member::os::dns::Resolver;
use kvorum_member::startup::join;
use tokio::time::{Instant, sleep};

use crate::config::{Config, Url};
use crate::server::StartError;
use crate::server::blocking::blocking;
use crate::server::own_urls::NotAdvertised;

/// No new lookup starts later than this after the first one.
const LOOKUPS_FOR: Duration = Duration::from_secs(30);
/// Pause between lookups.
const LOOKUP_BACKOFF: Duration = Duration::from_secs(1);
/// What to do for a member with several peer URLs.
const LATER_URLS: &str = "Set --initial-advertise-peer-urls to the URL of one record. When the \
                          cluster runs, add the other peer URLs with `etcdctl member update`";

/// The members of a cluster, each with its name and its peer URLs.
type Cluster = Vec<(String, Vec<String>)>;

/// DNS does not name the members of the cluster, or not this one.
#[derive(Debug, thiserror::Error)]
#[error("error setting up initial cluster: {0}")]
pub struct NotInDns(String);

impl From<NotInDns> for StartError {
    fn from(error: NotInDns) -> StartError {
        StartError::NotAdvertised(NotAdvertised(error.to_string()))
    }
}

/// The record of a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    is_tls: bool,
    /// Without a dot at the end.
    host: String,
    port: u16,
}

impl Record {
    fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    fn url(&self) -> String {
        let scheme = if self.is_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.address())
    }
}

/// What is looked up, and for whom.
#[derive(Debug, Clone)]
struct Search {
    /// The names of the records for members with TLS and without.
    services: [String; 2],
    name: String,
    advertised: Vec<Url>,
}

/// Finds the cluster of `--discovery-srv`. The other members have their URLs as names, because DNS
/// does not have their names. Dropping the future cancels the search.
///
/// # Errors
/// [`NotInDns`] if there is no record for this member within `LOOKUPS_FOR`.
pub(in crate::server) async fn find(config: &Config) -> Result<Cluster, StartError> {
    let Config { discovery_srv: domain, discovery_srv_name: suffix, .. } = config;
    let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
    let service = |name| format!("_{name}{suffix}._tcp.{domain}");
    let search = Search {
        services: ["etcd-server-ssl", "etcd-server"].map(service),
        name: config.name.clone(),
        advertised: config.initial_advertise_peer_urls.clone(),
    };
    let cluster = search.run(srv_records, join::resolve).await?;
    let urls: Vec<&str> = cluster.iter().flat_map(|(_, urls)| urls).map(String::as_str).collect();
    tracing::info!(discovery_srv = domain, members = ?urls, "found the cluster's members in DNS");
    Ok(cluster)
}

/// Finds the client URLs of a cluster in DNS, for `--discovery-srv` of `etcdctl`. `name` is the value
/// of `--discovery-srv-name`. The result is empty if there are no records.
///
/// # Errors
/// If a lookup fails and the other one finds nothing. Some name servers answer with an error for
/// every name without records.
pub async fn client_urls(domain: &str, name: &str) -> Result<Vec<String>, String> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let (mut urls, mut failed) = (Vec::new(), None);
    for (service, is_tls) in [("etcd-client-ssl", true), ("etcd-client", false)] {
        let records = srv_records(format!("_{service}{suffix}._tcp.{domain}")).await;
        let records = records.map_err(|error| failed = Some(error)).unwrap_or_default();
        urls.extend(records.into_iter().map(|(host, port)| Record { is_tls, host, port }.url()));
    }
    failed.filter(|_| urls.is_empty()).map_or(Ok(urls), Err)
}

/// [Boxed](kvorum_member::os::task).
fn srv_records(service: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>> {
    Box::pin(async move { Resolver::of_system().await.service(&service).await })
}

impl Search {
    /// Asks until this member is in the answer.
    async fn run<F>(
        &self,
        look_up: impl Fn(String) -> F,
        resolve: impl Fn(&str) -> io::Result<SocketAddr> + Clone + Send + 'static,
    ) -> Result<Cluster, StartError>
    where
        F: Future<Output = Result<Vec<(String, u16)>, String>>,
    {
        let began = Instant::now();
        let mut told = String::new();
        loop {
            let [tls, plain] = self.services.clone();
            let (tls, plain) = tokio::join!(look_up(tls), look_up(plain));
            let failed = tls.as_ref().err().or(plain.as_ref().err()).cloned();
            let (search, resolve) = (self.clone(), resolve.clone());
            let reason = match blocking(move || search.cluster([tls, plain], &resolve)).await? {
                Ok(cluster) => match failed {
                    None => return Ok(cluster),
                    // The missing answer may have more members.
                    Some(error) if began.elapsed() < LOOKUPS_FOR => error,
                    // Some name servers answer with an error for every name without records.
                    Some(error) => {
                        tracing::warn!(
                            error,
                            "one of the two SRV lookups still fails; starting with the members of \
                             the other. Check that `etcdctl member list` shows all members"
                        );
                        return Ok(cluster);
                    }
                },
                Err(reason) if began.elapsed() < LOOKUPS_FOR => reason,
                Err(reason) => return Err(NotInDns(reason).into()),
            };
            // Log only new reasons, because the member asks every second.
            if told != reason {
                tracing::warn!(reason, "failed to resolve during SRV discovery; retrying");
                told = reason;
            }
            sleep(LOOKUP_BACKOFF).await;
        }
    }

    /// The cluster in these answers. Blocks if it must resolve host names.
    fn cluster(
        &self,
        answers: [Result<Vec<(String, u16)>, String>; 2],
        resolve: join::Resolve<'_>,
    ) -> Result<Cluster, String> {
        let (mut records, mut answered) = (Vec::new(), Vec::new());
        for ((service, answer), is_tls) in self.services.iter().zip(answers).zip([true, false]) {
            answered.push(match answer {
                Ok(found) if found.is_empty() => format!("{service} (no such host)"),
                Ok(found) => {
                    let text = format!("{service} ({} found)", found.len());
                    let of = |(host, port)| Record { is_tls, host, port };
                    records.extend(found.into_iter().map(of));
                    text
                }
                Err(error) => format!("{service} ({error})"),
            });
        }
        let answered = answered.join(" and ");
        if records.is_empty() {
            return Err(format!(
                "error querying DNS SRV records for {answered}: create a record for each member, \
                 or correct --discovery-srv and --discovery-srv-name"
            ));
        }
        let records = self.without_twins(records)?;
        let own = self.own(&records, &answered, resolve)?;
        let others = records.iter().filter(|record| *record != own);
        let others = others.map(|record| (record.url(), vec![record.url()]));
        Ok(std::iter::once((self.name.clone(), vec![own.url()])).chain(others).collect())
    }

    /// The record of this member. `answered` says what the name servers answered.
    fn own<'a>(
        &self,
        records: &'a [Record],
        answered: &str,
        resolve: join::Resolve<'_>,
    ) -> Result<&'a Record, String> {
        let list = |records: &[&Record]| {
            records.iter().map(|record| record.url()).collect::<Vec<_>>().join(", ")
        };
        let mut own: Vec<&Record> = Vec::new();
        for url in &self.advertised {
            let found = records_of(url, records, resolve);
            if found.is_empty() {
                let fix = match self.advertised.len() {
                    1 => {
                        "Create a record for this member, or correct --initial-advertise-peer-urls"
                    }
                    _ => LATER_URLS,
                };
                return Err(format!(
                    "cannot find local etcd member {:?} in SRV records {answered}: none of {} has \
                     the address of {url}. {fix}",
                    self.name,
                    list(&records.iter().collect::<Vec<_>>()),
                ));
            }
            own.extend(found);
        }
        own.sort_unstable();
        own.dedup();
        let [record] = own[..] else {
            return Err(format!(
                "found local etcd member {:?} more than once in SRV records {answered}: {}. The \
                 other members take each record for a member, so keep only one of these. \
                 {LATER_URLS}",
                self.name,
                list(&own),
            ));
        };
        if self.advertised.len() > 1 {
            return Err(format!(
                "local etcd member {:?} has several peer URLs, and the other members know only {}. \
                 {LATER_URLS}",
                self.name,
                record.url(),
            ));
        }
        let is_other_kind = |url: &&Url| url.scheme().is_tls() != record.is_tls;
        if let Some(url) = self.advertised.iter().find(is_other_kind) {
            return Err(format!(
                "bootstrap at {} from DNS has scheme mismatch with expected peer {url}: records of \
                 {} are for https URLs, and those of {} for http URLs. Create the record under the \
                 other name, or correct --initial-advertise-peer-urls",
                record.url(),
                self.services[0],
                self.services[1],
            ));
        }
        Ok(record)
    }

    /// Sorts the records and removes duplicates. If a host and port have a record of both kinds,
    /// keeps the kind of this member's URLs.
    fn without_twins(&self, mut records: Vec<Record>) -> Result<Vec<Record>, String> {
        records.sort_unstable();
        records.dedup();
        let has_tls = self.advertised.iter().any(|url| url.scheme().is_tls());
        let is_twin = |record: &Record| {
            let twin = Record { is_tls: has_tls, ..record.clone() };
            record.is_tls != has_tls && records.contains(&twin)
        };
        let (twins, kept): (Vec<_>, Vec<_>) = records.iter().cloned().partition(is_twin);
        match twins.first() {
            Some(twin) if kept.iter().any(|record| record.is_tls != has_tls) => Err(format!(
                "{} has SRV records for both http and https, and the cluster has members of both \
                 kinds: keep only the record that matches its --initial-advertise-peer-urls",
                twin.address()
            )),
            _ => Ok(kept),
        }
    }
}

/// The records with the port of the URL that have its host, or another name of its address.
fn records_of<'a>(url: &Url, records: &'a [Record], resolve: join::Resolve<'_>) -> Vec<&'a Record> {
    let (Some(host), Some(port)) = (url.host(), url.port()) else { return Vec::new() };
    let host = host.trim_end_matches('.');
    let authority = url.as_str().split_once("://").map(|(_, authority)| authority);
    let address = authority.and_then(|authority| resolve(authority).ok());
    let has_address = |record: &Record| {
        address.is_some_and(|address| resolve(&record.address()).is_ok_and(|it| it == address))
    };
    let is_own = |record: &&Record| {
        record.port == port && (record.host.eq_ignore_ascii_case(host) || has_address(record))
    };
    records.iter().filter(is_own).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    type Answer = Result<Vec<(String, u16)>, String>;

    fn search(advertised: &[&str]) -> Search {
        Search {
            services: ["_ssl".to_owned(), "_plain".to_owned()],
            name: "this".to_owned(),
            advertised: advertised.iter().map(|url| url.parse().expect("a URL")).collect(),
        }
    }

    fn records(found: &[&str]) -> Answer {
        let record = |text: &&str| {
            let (host, port) = text.split_once(':').expect("host:port");
            (host.to_owned(), port.parse().expect("a port"))
        };
        Ok(found.iter().map(record).collect())
    }

    /// `n1.test` has the address 10.0.0.1, and so on. No other name has one.
    fn resolve(host_and_port: &str) -> io::Result<SocketAddr> {
        if let Ok(address) = host_and_port.parse() {
            return Ok(address);
        }
        let (host, port) = host_and_port.split_once(':').expect("host:port");
        let number = host.strip_prefix('n').and_then(|host| host.strip_suffix(".test"));
        let number = number.and_then(|number| number.parse().ok());
        let number = number.ok_or_else(|| io::Error::other("no such host"))?;
        Ok(SocketAddr::from(([10, 0, 0, number], port.parse().expect("a port"))))
    }

    fn cluster(advertised: &[&str], tls: Answer, plain: Answer) -> Result<Vec<String>, String> {
        let found = search(advertised).cluster([tls, plain], &resolve)?;
        Ok(found.iter().map(|(name, urls)| format!("{name}={}", urls.join("+"))).collect())
    }

    fn urls(texts: &[&str]) -> Result<Vec<String>, String> {
        Ok(texts.iter().map(|text| (*text).to_owned()).collect())
    }

    #[test]
    fn this_member_is_the_one_with_its_address() {
        let found = records(&["n1.test:2380", "n2.test:2380", "n2.test:1"]);
        let expected = urls(&[
            "this=http://n2.test:2380",
            "http://n1.test:2380=http://n1.test:2380",
            "http://n2.test:1=http://n2.test:1",
        ]);
        for own in ["http://10.0.0.2:2380", "http://N2.test:2380", "http://n2.test.:2380"] {
            assert_eq!(cluster(&[own], records(&[]), found.clone()), expected, "{own}");
        }
    }

    #[test]
    fn a_member_with_several_records_is_refused() {
        // n02.test is another name of n2.test.
        let found = records(&["n1.test:1", "n2.test:1", "n2.test:2", "n02.test:1"]);
        for (own, expected) in [
            (
                &["http://n1.test:1", "http://n2.test:2"][..],
                "found local etcd member \"this\" more than once in SRV records _ssl (no such \
                 host) and _plain (4 found): http://n1.test:1, http://n2.test:2. The other members",
            ),
            (&["http://n1.test:1", "http://10.0.0.1:1"], "has several peer URLs, and the other"),
            (&["http://n2.test:1"], "(4 found): http://n02.test:1, http://n2.test:1. The other"),
            (
                &["http://n1.test:1", "http://n3.test:1"],
                "has the address of http://n3.test:1. Set --initial-advertise-peer-urls to the URL \
                 of one record",
            ),
        ] {
            let error = cluster(own, records(&[]), found.clone()).expect_err("it is refused");
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn all_members_find_the_same_cluster() {
        // One host has no address yet, one has records of both kinds, and one record is there twice.
        let tls = records(&["n1.test:1", "later.test:1", "n3.test:1", "n3.test:1"]);
        let plain = records(&["n1.test:1"]);
        let expected = ["https://later.test:1", "https://n3.test:1"];
        let found = cluster(&["https://10.0.0.1:1"], tls.clone(), plain);
        let mut found = found.expect("it is found");
        assert_eq!(found.remove(0), "this=https://n1.test:1");
        assert_eq!(found, expected.map(|url| format!("{url}={url}")));
        // n2 would take n1 for a member without TLS.
        for own in ["https://n1.test:1", "http://n2.test:1"] {
            let mixed = cluster(&[own], tls.clone(), records(&["n1.test:1", "n2.test:1"]));
            assert!(
                mixed.expect_err("it is refused").contains("n1.test:1 has SRV records for both")
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_lookup_is_repeated_before_its_members_are_left_out() {
        for (fails_for, members) in [(LOOKUP_BACKOFF, 2), (2 * LOOKUPS_FOR, 1)] {
            let began = Instant::now();
            let look_up = |service: String| async move {
                match service.as_str() {
                    "_ssl" => records(&["n1.test:1"]),
                    _ if began.elapsed() < fails_for => Err("timed out".to_owned()),
                    _ => records(&["n2.test:1"]),
                }
            };
            let found = search(&["https://n1.test:1"]).run(look_up, resolve).await;
            assert_eq!(found.expect("it is found").len(), members);
        }
    }

    #[test]
    fn an_error_names_the_records_and_what_to_do() {
        let own = &["http://10.0.0.1:1"];
        for (tls, plain, expected) in [
            (
                records(&[]),
                Err("timed out".to_owned()),
                &["records for _ssl (no such host) and _plain (timed out)", "--discovery-srv"][..],
            ),
            (
                records(&[]),
                records(&["n2.test:1", "n1.test:2"]),
                &["cannot find local etcd member \"this\" in SRV records _ssl (no such host) and \
                     _plain (2 found): none of http://n1.test:2, http://n2.test:1 has the address \
                     of http://10.0.0.1:1. Create a record"],
            ),
            (
                records(&["n1.test:1"]),
                records(&[]),
                &["bootstrap at https://n1.test:1 from DNS has scheme mismatch with expected peer"],
            ),
        ] {
            let error = cluster(own, tls, plain).expect_err("it is not there");
            for expected in expected {
                assert!(error.contains(expected), "{error}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_may_come_late_but_not_too_late() {
        let asked = Arc::new(AtomicUsize::new(0));
        let look_up = |service: String| {
            let round = asked.fetch_add(1, Ordering::Relaxed) / 2;
            async move { records(if service == "_ssl" && round == 3 { &["n1.test:1"] } else { &[] }) }
        };
        let late = search(&["https://n1.test:1"]).run(look_up, resolve).await.expect("it comes");
        assert_eq!(late, [("this".to_owned(), vec!["https://n1.test:1".to_owned()])]);
        assert_eq!(asked.load(Ordering::Relaxed), 8);

        let began = Instant::now();
        let none = |_| async { records(&[]) };
        let error = search(&["https://n1.test:1"]).run(none, resolve).await.expect_err("no record");
        assert!(matches!(error, StartError::NotAdvertised(_)), "{error}");
        assert!(began.elapsed() >= LOOKUPS_FOR);
    }
}
