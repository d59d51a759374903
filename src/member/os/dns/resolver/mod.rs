//! Looks up records in `/etc/hosts` and at the name servers of `/etc/resolv.conf`.
//!
//! The servers are asked in order. That a name has no records counts only after all servers before
//! have failed, because a public fallback server does not know internal names.

#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::time::timeout;

use super::conf::Conf;
use crate::os::task;

/// While a server is silent, the next one is asked after this time too. Go waits for the whole
/// timeout of 5 s, which is longer than the time limit for connecting to a peer.
const NEXT_SERVER_AFTER: Duration = Duration::from_secs(1);

/// The records, of which there may be none; or why they are not known.
type Answer<T = RData> = Result<Vec<T>, String>;

/// The settings of the system at one moment. It has no cache.
///
/// Each lookup returns an empty list if there are no records, and an error if that is not known.
#[derive(Debug)]
pub struct Resolver {
    pub(super) conf: Conf,
    /// The text of `/etc/hosts`.
    hosts: String,
}

impl Resolver {
    /// Reads the files. One that cannot be read counts as empty.
    pub async fn of_system() -> Resolver {
        let read = |path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into();
        let paths = ["/etc/resolv.conf", "/etc/hosts", "/proc/sys/kernel/hostname"];
        let texts = task::spawn_blocking(move || paths.map(read)).await;
        let [conf, hosts, host_name]: [String; 3] = texts.unwrap_or_default();
        Resolver { conf: Conf::parse(&conf, host_name.trim()), hosts }
    }

    /// The addresses of a host, those of IPv4 first. An IP address is its own address.
    pub async fn addresses(&self, host: &str) -> Answer<IpAddr> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![address.to_canonical()]);
        }
        let is_host = |name: &str| {
            name.trim_end_matches('.').eq_ignore_ascii_case(host.trim_end_matches('.'))
        };
        let mut found: Vec<IpAddr> =
            self.hosts().filter(|(_, name)| is_host(name)).map(|(address, _)| address).collect();
        if found.is_empty() {
            let records = self.search(host, &[RecordType::A, RecordType::AAAA]).await?;
            found.extend(records.iter().filter_map(RData::ip_addr).map(|ip| ip.to_canonical()));
        }
        found.sort_by_key(IpAddr::is_ipv6);
        Ok(found)
    }

    /// The names of an address. Without a line in `/etc/hosts`, a loopback address is `localhost`.
    #[cfg(feature = "tls")]
    pub async fn names(&self, address: IpAddr) -> Answer<String> {
        let listed = self.hosts().filter(|(other, _)| *other == address);
        let listed: Vec<String> = listed.map(|(_, name)| name.to_owned()).collect();
        if !listed.is_empty() {
            return Ok(listed);
        }
        let records = self.search(&Name::from(address).to_ascii(), &[RecordType::PTR]).await?;
        let names = records.iter().filter_map(|record| match record {
            RData::PTR(name) => Some(name.0.to_ascii()),
            _ => None,
        });
        Ok(names.collect())
    }

    /// The hosts and ports in the SRV records of a service.
    #[cfg(feature = "discovery")]
    pub async fn service(&self, service: &str) -> Answer<(String, u16)> {
        let records = self.search(service, &[RecordType::SRV]).await?;
        let targets = records.iter().filter_map(|record| match record {
            // The target "." means that there is no such service.
            RData::SRV(record) if !record.target.is_root() => {
                Some((record.target.to_ascii().trim_end_matches('.').to_owned(), record.port))
            }
            _ => None,
        });
        Ok(targets.collect())
    }

    /// Each address in `/etc/hosts` with each of its names.
    fn hosts(&self) -> impl Iterator<Item = (IpAddr, &str)> {
        let lines = self.hosts.lines().filter_map(|line| {
            let mut words = line.split('#').next()?.split_whitespace();
            let address = words.next()?.parse::<IpAddr>().ok()?.to_canonical();
            Some(words.map(move |name| (address, name)))
        });
        lines.flatten()
    }

    /// The records of the first full name that has some. Else the answer for the name as it is
    /// written if that failed, or for the last one.
    async fn search(&self, name: &str, types: &[RecordType]) -> Answer {
        let (mut answer, mut failed) = (Ok(Vec::new()), None);
        for full in self.conf.full_names(name) {
            for _ in 0..self.conf.attempts {
                answer = self.ask_in_order(&full, types).await;
                if answer.is_ok() {
                    break;
                }
            }
            let is_written = full.to_ascii().trim_end_matches('.') == name.trim_end_matches('.');
            match &answer {
                Ok(records) if !records.is_empty() => return answer,
                Err(error) if is_written => failed = Some(error.clone()),
                _ => {}
            }
        }
        failed.map_or(answer, Err).map_err(|error| format!("lookup of {name} {error}"))
    }

    /// Asks each server at most once.
    async fn ask_in_order(&self, name: &Name, types: &[RecordType]) -> Answer {
        let mut servers = self.conf.servers.clone();
        if self.conf.rotates {
            let first = getrandom::u32().unwrap_or_default() as usize % servers.len();
            servers.rotate_left(first);
        }
        let mut answers: Vec<Option<Answer>> = vec![None; servers.len()];
        let (mut unasked, mut asked) = (servers.into_iter().enumerate(), FuturesUnordered::new());
        loop {
            if !answers.iter().flatten().any(Result::is_ok)
                && let Some((at, server)) = unasked.next()
            {
                asked.push(async move { (at, self.ask(server, name, types).await) });
            }
            let Ok(Some((at, answer))) = timeout(NEXT_SERVER_AFTER, asked.next()).await else {
                continue;
            };
            if answer.as_ref().is_ok_and(|records| !records.is_empty()) {
                return answer;
            }
            if let Some(place) = answers.get_mut(at) {
                *place = Some(answer.clone());
            }
            // The first server that has not failed decides.
            match answers.iter().find(|answer| !matches!(answer, Some(Err(_)))) {
                Some(None) => {}
                Some(Some(_)) => return Ok(Vec::new()),
                None => return answer,
            }
        }
    }

    /// Asks one server for all types at once. A failure counts only if there are no records.
    async fn ask(&self, server: SocketAddr, name: &Name, types: &[RecordType]) -> Answer {
        let mut config = match self.conf.is_tcp_only {
            true => NameServerConfig::tcp(server.ip()),
            false => NameServerConfig::udp_and_tcp(server.ip()),
        };
        config.connections.iter_mut().for_each(|connection| connection.port = server.port());
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![config]);
        let mut client =
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let options = client.options_mut();
        (options.timeout, options.attempts) = (self.conf.timeout, 0);
        options.use_hosts_file = ResolveHosts::Never;
        let explain = |error| format!("on {server}: {error}");
        let client = client.build().map_err(explain)?;
        let (mut records, mut failed) = (Vec::new(), None);
        for found in join_all(types.iter().map(|kind| client.lookup(name.clone(), *kind))).await {
            match found {
                Ok(found) => records.extend(found.answers().iter().map(|it| it.data.clone())),
                Err(error) if error.is_no_records_found() => {}
                Err(error) => failed = Some(explain(error)),
            }
        }
        records.retain(|record| types.contains(&record.record_type()));
        failed.filter(|_| records.is_empty()).map_or(Ok(records), Err)
    }
}
