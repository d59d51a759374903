//! Finds this member in the cluster that it joins.
//!
//! `etcdctl member add` tells the cluster the peer URLs of a new member, and the cluster assigns it
//! an id. When the member starts with `--initial-cluster-state=existing`, it asks a peer for the
//! member list and finds itself by its peer URLs.
//!
//! As in etcd, `--initial-cluster` must name exactly the cluster's members. Two URLs are equal if
//! their texts are equal, ignoring the spelling of IP addresses, or if their host names resolve to
//! the same address.

use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::os::{dns, localhost};
use crate::pb::kvorumpb::{MemberRecord, MembersResponse};
use crate::version::Minor;

/// Resolves `host:port` to an address.
pub type Resolve<'a> = &'a dyn Fn(&str) -> io::Result<SocketAddr>;

/// Why `--initial-cluster` does not match the cluster. Each text starts as in etcd and adds what to
/// do.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The cluster and `--initial-cluster` have different numbers of members.
    #[error(
        "error validating peerURLs {cluster}: member count is unequal: --initial-cluster names \
         {named}; set it to all members of the cluster, including this one, as printed by \
         `etcdctl member add`"
    )]
    Count {
        /// The cluster's members.
        cluster: String,
        /// The number of members in `--initial-cluster`.
        named: usize,
    },
    /// A member of the cluster is not in `--initial-cluster`.
    #[error(
        "error validating peerURLs {cluster}: PeerURLs: no match found for existing member \
         ({id:x}, {urls:?}), last resolver error ({last}): correct its URLs in \
         --initial-cluster. If this member is not in the cluster yet, add it first \
         (`etcdctl member add`)"
    )]
    NoMatch {
        /// The cluster's members.
        cluster: String,
        /// The id of the member that is missing.
        id: u64,
        /// Its URLs.
        urls: Vec<String>,
        /// Why the last member in `--initial-cluster` did not match.
        last: String,
    },
    /// `--name` is not in `--initial-cluster`, or that member is not in the cluster.
    #[error(
        "couldn't find local name {0:?} in the initial cluster configuration: set --name \
         to this member's name in --initial-cluster, or add {0}=<peer url> to that flag"
    )]
    NotNamed(String),
    /// The cluster has more learners than `--max-learners`.
    #[error(
        "too many learner members in cluster: it has {learners}, and --max-learners is {max}; \
         promote or remove a learner, or set --max-learners to the value of the other members"
    )]
    TooManyLearners {
        /// The number of learners.
        learners: usize,
        /// `--max-learners`.
        max: u64,
    },
    /// The cluster is being downgraded to a version that this member does not have.
    #[error(
        "incompatible with current running cluster: it is being downgraded to {target}, and this \
         member is compatible with etcd {own}; cancel the downgrade (`etcdctl downgrade cancel`), \
         then start this member again"
    )]
    Downgrading {
        /// The target of the downgrade.
        target: String,
        /// This member's version.
        own: String,
    },
    /// The cluster has a later version than this member.
    #[error(
        "incompatible with current running cluster: the cluster version is {cluster}, and this \
         member is compatible with etcd {own}; use the version of kvorum that the other members \
         run"
    )]
    Later {
        /// The cluster version.
        cluster: String,
        /// This member's version.
        own: String,
    },
}

/// Checks that a member of the version `own`, `X.Y.Z`, can join the cluster. Members of an earlier
/// kvorum do not report the cluster's versions, and the check passes.
///
/// # Errors
/// [`JoinError::Downgrading`], [`JoinError::Later`].
pub fn check_version(cluster: &MembersResponse, own: &str) -> Result<(), JoinError> {
    let version = Minor::parse(own);
    let own = own.to_owned();
    let MembersResponse { cluster_version, downgrade_target, .. } = cluster;
    // A target is set only during a downgrade. A new member must then have exactly that minor version.
    if !downgrade_target.is_empty() {
        if Minor::parse(downgrade_target) == version {
            return Ok(());
        }
        return Err(JoinError::Downgrading { target: downgrade_target.clone(), own });
    }
    if Minor::parse(cluster_version) > version {
        return Err(JoinError::Later { cluster: cluster_version.clone(), own });
    }
    Ok(())
}

/// Returns this node's member in `cluster`: the one whose peer URLs `--initial-cluster` lists under `name`. `named` has
/// the names and URLs of that flag.
///
/// # Errors
/// The flag and the cluster have different members, the flag lacks `name`, or there are over `max_learners` learners.
pub(crate) fn find<'a>(
    cluster: &'a MembersResponse,
    named: &[(String, Vec<String>)],
    name: &str,
    max_learners: u64,
    resolve: Resolve<'_>,
) -> Result<&'a MemberRecord, JoinError> {
    if named.len() != cluster.members.len() {
        return Err(JoinError::Count { cluster: format_cluster(cluster), named: named.len() });
    }
    // Each member of the cluster must match an entry of the flag by its peer URLs. The cluster's names do not count.
    let mut own = None;
    for member in &cluster.members {
        let mut last_error = String::new();
        let mut matching_name = None;
        for (listed_name, urls) in named {
            match same_urls(&member.peer_urls, urls, resolve) {
                Ok(()) => {
                    matching_name = Some(listed_name);
                    break;
                }
                Err(error) => last_error = error,
            }
        }
        match matching_name {
            Some(listed_name) if listed_name == name => own = Some(member),
            Some(_) => {}
            None => {
                return Err(JoinError::NoMatch {
                    cluster: format_cluster(cluster),
                    id: member.id,
                    urls: member.peer_urls.clone(),
                    last: last_error,
                });
            }
        }
    }
    let learners = cluster.members.iter().filter(|member| member.is_learner).count();
    if learners as u64 > max_learners {
        return Err(JoinError::TooManyLearners { learners, max: max_learners });
    }
    own.ok_or_else(|| JoinError::NotNamed(name.to_owned()))
}

/// Resolves `host:port`. Prefers an IPv4 address. Blocks.
///
/// # Errors
/// The host name has no address.
pub fn resolve(host_and_port: &str) -> io::Result<SocketAddr> {
    let (host, port) = host_and_port.rsplit_once(':').unwrap_or((host_and_port, ""));
    let port = port.parse().map_err(|_| io::Error::other("invalid port"))?;
    if let Some(address) = parse_ip(host).or_else(|| localhost::address(host)) {
        return Ok(SocketAddr::new(address, port));
    }
    let mut addresses = dns::addresses_blocking(host, port)?;
    addresses.iter_mut().for_each(|address| address.set_ip(address.ip().to_canonical()));
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses.into_iter().next().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
}

/// etcd's error text for a member whose advertised URLs differ from `--initial-cluster`.
pub fn not_advertised(name: &str, in_cluster: &[String], advertised: &str, reason: &str) -> String {
    let in_cluster: Vec<_> = in_cluster.iter().map(|url| format!("{name}={url}")).collect();
    format!(
        "--initial-cluster has {} but missing from --initial-advertise-peer-urls={advertised} \
         ({reason})",
        in_cluster.join(",")
    )
}

/// Checks that two lists have the same URLs. Resolves host names only if the texts differ.
///
/// # Errors
/// etcd's text for the difference or the failed lookup.
pub fn same_urls(a: &[String], b: &[String], resolve: Resolve<'_>) -> Result<(), String> {
    if a.len() != b.len() {
        return Err(format!("len({a:?}) != len({b:?})"));
    }
    // This closure converts each URL of a list, and sorts the results, because the order of URLs does not matter.
    let sorted = |urls: &[String], convert: &dyn Fn(&str) -> Result<String, String>| {
        let mut urls = urls.iter().map(|url| convert(url)).collect::<Result<Vec<_>, _>>()?;
        urls.sort_unstable();
        Ok::<_, String>(urls)
    };
    let normalize = |url: &str| Ok(normalized(url));
    if sorted(a, &normalize)? == sorted(b, &normalize)? {
        return Ok(());
    }
    let resolve_host = |url: &str| resolved(url, resolve);
    let a = sorted(a, &resolve_host)?;
    let b = sorted(b, &resolve_host)?;
    match a.iter().zip(&b).find(|(a, b)| a != b) {
        Some((a, b)) => Err(format!("resolved urls: {a:?} != {b:?}")),
        None => Ok(()),
    }
}

/// Splits `http://host:80` into scheme, host and port; `None` for a Unix socket.
fn split_url(url: &str) -> Option<(&str, &str, &str)> {
    let (scheme, authority) = url.split_once("://")?;
    let (host, port) = authority.rsplit_once(':')?;
    if matches!(scheme, "http" | "https") { Some((scheme, host, port)) } else { None }
}

/// Parses a host as an IP address in canonical form. An IPv6 address may be in brackets.
fn parse_ip(host: &str) -> Option<IpAddr> {
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// The URL with its IP address, if any, in canonical form.
fn normalized(url: &str) -> String {
    let Some((scheme, host, port)) = split_url(url) else { return url.to_owned() };
    match (parse_ip(host), port.parse()) {
        (Some(ip), Ok(port)) => format!("{scheme}://{}", SocketAddr::new(ip, port)),
        _ => url.to_owned(),
    }
}

/// The URL with its host name replaced by the address. `localhost` is not resolved.
fn resolved(url: &str, resolve: Resolve<'_>) -> Result<String, String> {
    match split_url(url) {
        Some((scheme, host, port)) if host != "localhost" && parse_ip(host).is_none() => {
            let found = resolve(&format!("{host}:{port}"));
            let found = found.map_err(|error| format!("failed to resolve {url:?} ({error})"))?;
            Ok(format!("{scheme}://{found}"))
        }
        _ => Ok(normalized(url)),
    }
}

/// Formats a cluster as etcd does.
fn format_cluster(cluster: &MembersResponse) -> String {
    let members = cluster.members.iter().map(|MemberRecord { id, name, peer_urls, .. }| {
        format!("{{ID:{id:x} Name:{name} PeerURLs:[{}]}}", peer_urls.join(" "))
    });
    let members: Vec<String> = members.collect();
    format!("{{ClusterID:{:x} Members:[{}]}}", cluster.cluster_id, members.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(members: &[(u64, &[&str])]) -> MembersResponse {
        let record = |(id, urls): &(u64, &[&str])| MemberRecord {
            id: *id,
            peer_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
            ..MemberRecord::default()
        };
        MembersResponse {
            cluster_id: 7,
            members: members.iter().map(record).collect(),
            ..MembersResponse::default()
        }
    }

    fn named(members: &[(&str, &[&str])]) -> Vec<(String, Vec<String>)> {
        let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect();
        members.iter().map(|(name, list)| ((*name).to_owned(), urls(list))).collect()
    }

    /// Resolves `*.test` to 10.0.0.9 and nothing else.
    fn dns(host_and_port: &str) -> io::Result<SocketAddr> {
        match host_and_port.split_once(".test:") {
            Some((_, port)) => {
                let port = port.parse().map_err(io::Error::other)?;
                Ok(SocketAddr::new([10, 0, 0, 9].into(), port))
            }
            None => Err(io::Error::other("no such host")),
        }
    }

    fn id(
        existing: &[(u64, &[&str])],
        flags: &[(&str, &[&str])],
        name: &str,
    ) -> Result<u64, String> {
        let cluster = cluster(existing);
        let found = find(&cluster, &named(flags), name, 1, &dns);
        found.map(|member| member.id).map_err(|error| error.to_string())
    }

    #[test]
    fn a_member_is_found_by_its_urls() {
        let existing: &[(u64, &[&str])] =
            &[(1, &["http://10.0.0.1:2380"]), (2, &["http://10.0.0.2:1", "http://10.0.0.2:2"])];
        let flags: &[(&str, &[&str])] =
            &[("b", &["http://10.0.0.2:2", "http://10.0.0.2:1"]), ("a", &["http://10.0.0.1:2380"])];
        assert_eq!(id(existing, flags, "a"), Ok(1));
        assert_eq!(id(existing, flags, "b"), Ok(2));
        let error = id(existing, flags, "c").expect_err("no such name");
        assert!(error.starts_with("couldn't find local name \"c\" in the initial cluster"));
    }

    #[test]
    fn an_address_is_the_same_however_it_is_written() {
        for (one, other) in [
            ("http://[::1]:2380", "http://[0:0:0:0:0:0:0:1]:2380"),
            ("http://[::ffff:10.0.0.1]:2380", "http://10.0.0.1:2380"),
            ("http://node.test:2380", "http://10.0.0.9:2380"),
            ("http://node.test:2380", "http://other.test:2380"),
            ("http://unknown:2380", "http://unknown:2380"),
            ("unix://localhost:m1", "unix://localhost:m1"),
        ] {
            assert_eq!(id(&[(1, &[one])], &[("a", &[other])], "a"), Ok(1), "{one} {other}");
        }
        for (one, other) in [
            ("http://10.0.0.1:2380", "https://10.0.0.1:2380"),
            ("http://10.0.0.1:2380", "http://10.0.0.1:2381"),
            ("http://localhost:2380", "http://127.0.0.1:2380"),
            ("unix://localhost:m1", "unix://localhost:m2"),
        ] {
            let error = id(&[(1, &[one])], &[("a", &[other])], "a").expect_err("are not the same");
            assert!(error.contains("resolved urls: "), "{error}");
        }
    }

    #[test]
    fn flags_that_do_not_fit_the_cluster_are_refused_in_etcds_words() {
        let existing: &[(u64, &[&str])] = &[(1, &["http://a:1"]), (0x2a, &["http://b:1"])];
        let error = id(existing, &[("a", &["http://a:1"])], "a").expect_err("one is missing");
        assert!(error.starts_with(
            "error validating peerURLs {ClusterID:7 Members:[{ID:1 Name: PeerURLs:[http://a:1]} \
             {ID:2a Name: PeerURLs:[http://b:1]}]}: member count is unequal"
        ));
        let error = id(existing, &[("a", &["http://a:1"]), ("b", &["http://c:1"])], "a")
            .expect_err("one is another");
        assert!(error.contains(
            "PeerURLs: no match found for existing member (2a, [\"http://b:1\"]), last resolver \
             error (failed to resolve \"http://b:1\" (no such host))"
        ));
    }

    #[test]
    fn a_member_joins_only_a_cluster_of_its_version_or_an_earlier_one() {
        for (cluster_version, downgrade_target, refused) in [
            ("", "", None),
            ("3.7.0", "", None),
            ("3.6.0", "", None),
            ("3.8.0", "3.7.0", None),
            ("3.7.0", "3.7.0", None),
            ("3.7.0", "3.6.0", Some("it is being downgraded to 3.6.0")),
            ("3.6.0", "3.6.0", Some("it is being downgraded to 3.6.0")),
            ("3.8.0", "", Some("the cluster version is 3.8.0")),
        ] {
            let cluster = MembersResponse {
                cluster_version: cluster_version.to_owned(),
                downgrade_target: downgrade_target.to_owned(),
                ..MembersResponse::default()
            };
            match (check_version(&cluster, "3.7.0"), refused) {
                (Ok(()), None) => {}
                (Err(error), Some(reason)) => {
                    let text = format!("incompatible with current running cluster: {reason}");
                    assert!(error.to_string().starts_with(&text), "{error}");
                }
                (found, _) => panic!("{cluster_version} {downgrade_target}: {found:?}"),
            }
        }
    }

    #[test]
    fn a_learner_too_many_is_refused() {
        let mut cluster = cluster(&[(1, &["http://a:1"]), (2, &["http://b:1"])]);
        let flags = named(&[("a", &["http://a:1"]), ("b", &["http://b:1"])]);
        cluster.members.iter_mut().for_each(|member| member.is_learner = true);
        let found = find(&cluster, &flags, "a", 2, &dns).map(|member| member.id);
        assert_eq!(found, Ok(1));
        let error = find(&cluster, &flags, "a", 1, &dns).expect_err("one too many");
        assert_eq!(error, JoinError::TooManyLearners { learners: 2, max: 1 });
    }
}
