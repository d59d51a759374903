//! Finds the members of a new cluster at a discovery service, for `--discovery-token`.
//!
//! The service is any etcd or kvorum. It has these keys below `/_etcd/registry/<token>`:
//!
//! ```text
//! _config/size    the number of members; the operator writes it before the first start
//! members/<id>    name=peer-url,…; each member writes its own
//! ```
//!
//! A member registers itself and waits until there are as many members as the size. They create the
//! cluster. If more members register, the first ones count.
//!
//! While the service does not answer, the member asks again, as in etcd. It gives up if only an
//! operator can help: the size is missing, the cluster is full, or the user has no permission.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
};
use kvorum_member::pb::mvccpb::KeyValue;
use kvorum_member::pb::rpc;
use kvorum_member::peer::{Connector, refusal};
use kvorum_member::state::members::member_id;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::client::remote::{Credentials, Remote, error_of};
use crate::config::{Config, Url, without_users};
use crate::server::StartError;
use crate::server::own_urls::NotAdvertised;
use crate::tls::client::ClientTls;
use crate::tls::{Side, TlsSettings};
use crate::transport::connector::{CLIENT_PING_INTERVAL, Dial, PING_TIMEOUT, connector_with};

/// Pause after no endpoint has answered.
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// Replaces a timeout of 0, which nothing could meet.
const USUAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The members of a cluster, each with its name and its peer URLs.
type Cluster = Vec<(String, Vec<String>)>;

/// The discovery service does not name the members of the cluster.
#[derive(Debug, thiserror::Error)]
#[error("failed to join discovery cluster ({reason}): {fix}")]
pub struct NotDiscovered {
    reason: String,
    fix: String,
}

impl From<NotDiscovered> for StartError {
    fn from(error: NotDiscovered) -> StartError {
        StartError::NotAdvertised(NotAdvertised(error.to_string()))
    }
}

/// Why an attempt failed.
#[derive(Debug)]
enum Failure {
    /// The next attempt can succeed.
    Retry(String),
    /// An operator must change something first.
    Final(NotDiscovered),
}

fn give_up(reason: impl Into<String>, fix: impl Into<String>) -> Failure {
    Failure::Final(NotDiscovered { reason: reason.into(), fix: fix.into() })
}

/// The prefix of the keys in messages, which must not show the token.
const SHOWN_PREFIX: &str = "/_etcd/registry/<discovery-token>";

/// A cluster at a discovery service, and this member.
pub(in crate::server) struct Registry {
    endpoints: Vec<String>,
    connector: Connector,
    timeout: Duration,
    /// User and password.
    login: Option<(String, String)>,
    /// `/_etcd/registry/<token>`.
    prefix: String,
    /// The key of this member.
    key: String,
    /// Its value: the name and peer URLs of this member.
    value: String,
}

impl Registry {
    /// Reads the flags and loads the certificates. Connects to nothing.
    ///
    /// # Errors
    /// A certificate or key cannot be used.
    pub(in crate::server) fn of(config: &Config) -> Result<Registry, StartError> {
        let endpoints = endpoints(config);
        let is_secure = |url: &String| url.starts_with("https:") || url.starts_with("unixs:");
        let tls = match endpoints.iter().any(is_secure) {
            true => Some(ClientTls::load(tls_settings(config))?),
            false => None,
        };
        let or_usual = |given: Duration, usual| if given.is_zero() { usual } else { given };
        let connect_timeout = or_usual(config.discovery_dial_timeout, USUAL_TIMEOUT);
        let dial = Dial {
            timeout: connect_timeout,
            ping_interval: config.discovery_keepalive_time.max(CLIENT_PING_INTERVAL),
            ping_timeout: or_usual(config.discovery_keepalive_timeout, PING_TIMEOUT),
            ..Dial::default()
        };
        let urls: Vec<String> =
            config.initial_advertise_peer_urls.iter().map(|url| url.as_str().to_owned()).collect();
        let id = member_id(&urls, &config.discovery_token);
        let mut pairs: Vec<_> = urls.iter().map(|url| format!("{}={url}", config.name)).collect();
        pairs.sort_unstable();
        let token = config.discovery_token.split('/').filter(|part| !part.is_empty());
        let prefix = format!("/_etcd/registry/{}", token.collect::<Vec<_>>().join("/"));
        Ok(Registry {
            endpoints,
            connector: connector_with(dial, tls),
            timeout: connect_timeout + or_usual(config.discovery_request_timeout, USUAL_TIMEOUT),
            login: login(&config.discovery_user, &config.discovery_password),
            key: format!("{prefix}/members/{id:x}"),
            value: pairs.join(","),
            prefix,
        })
    }

    /// Registers this member, and returns the cluster when all its members are there. Waits for
    /// them and for the service as long as it takes. Dropping the future cancels this.
    ///
    /// # Errors
    /// [`NotDiscovered`] if an operator must change something first.
    pub(in crate::server) async fn join(&self) -> Result<Cluster, NotDiscovered> {
        let mut is_registered = false;
        let mut told = BTreeSet::new();
        loop {
            for endpoint in &self.endpoints {
                let reason = match self.join_at(endpoint, &mut is_registered).await {
                    Ok(cluster) => return Ok(cluster),
                    Err(Failure::Final(error)) => return Err(error),
                    Err(Failure::Retry(reason)) => reason,
                };
                // Log only new reasons, because the member asks until there is an answer.
                if !told.contains(&reason) {
                    tracing::warn!(endpoint, reason, "retry connecting to discovery service");
                    told.insert(reason);
                }
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// One attempt. `is_registered` tells whether this run has registered this member.
    async fn join_at(&self, url: &str, is_registered: &mut bool) -> Result<Cluster, Failure> {
        let service = self.connect(url)?;
        let size = self.size(&service).await?;
        loop {
            let (members, revision) = self.members(&service).await?;
            let founders = members.get(..size).unwrap_or(&members);
            match founders.iter().find(|member| member.key == self.key) {
                Some(this) if this.value == self.value => {
                    *is_registered = true;
                    if members.len() >= size {
                        return cluster(founders);
                    }
                    tracing::info!(
                        size,
                        found = members.len(),
                        "waiting for peers from discovery service"
                    );
                    self.wait(&service, revision + 1).await?;
                }
                Some(this) if *is_registered => {
                    let (other, own) = (&this.value, &self.value);
                    return Err(give_up(
                        format!("another member has registered {other}, and this one {own}"),
                        "set --initial-advertise-peer-urls to the URLs at which the other members \
                         reach this one",
                    ));
                }
                None if founders.len() == size => return Err(self.full(size)),
                _ => {
                    self.register(&service).await?;
                    *is_registered = true;
                }
            }
        }
    }

    fn full(&self, size: usize) -> Failure {
        give_up(
            "discovery: cluster is full",
            format!(
                "{size} members have registered. To create another cluster, use a new \
                 --discovery-token on all its members. To add a member to the running cluster, use \
                 `etcdctl member add` and --initial-cluster-state=existing instead of discovery"
            ),
        )
    }

    fn connect(&self, url: &str) -> Result<Remote, Failure> {
        let channel = (self.connector)(url);
        let channel =
            channel.map_err(|error| give_up(error.to_string(), "correct --discovery-endpoints"))?;
        let login =
            self.login.clone().map(|(name, password)| Credentials::Password(name, password));
        Ok(Remote::new(channel, login.unwrap_or_default()))
    }

    async fn size(&self, service: &Remote) -> Result<usize, Failure> {
        let key = format!("{}/_config/size", self.prefix);
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let found = self.answer(service.call(rpc::RANGE, request)).await?;
        let fix =
            format!("write the number of members first: etcdctl put {SHOWN_PREFIX}/_config/size 3");
        let Some(size) = key_values(&found).next() else {
            return Err(give_up("discovery: size key not found", fix));
        };
        let size = String::from_utf8_lossy(&size.value);
        size.trim().parse().ok().filter(|size| *size > 0).ok_or_else(|| {
            give_up("discovery: size key is bad", format!("its value is {size:?}; {fix}"))
        })
    }

    /// The registered members, the earliest first, and the revision at which they were read.
    async fn members(&self, service: &Remote) -> Result<(Vec<Registered>, i64), Failure> {
        let (key, range_end) = self.range();
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        let found = self.answer(service.call(rpc::RANGE, request)).await?;
        let mut members: Vec<_> = key_values(&found).collect();
        members.sort_by_key(|kv| kv.create_revision);
        let members = members.into_iter().map(|kv| Registered {
            key: String::from_utf8_lossy(&kv.key).into_owned(),
            value: String::from_utf8_lossy(&kv.value).trim().to_owned(),
        });
        let revision = found.header.map_or(0, |header| header.revision);
        // Other values are not from a member.
        Ok((members.filter(|member| member.value.contains('=')).collect(), revision))
    }

    async fn register(&self, service: &Remote) -> Result<(), Failure> {
        let (key, value) = (self.key.clone().into(), self.value.clone().into());
        let request = PutRequest { key, value, ..PutRequest::default() };
        self.answer(service.call(rpc::PUT, request)).await?;
        tracing::info!(value = self.value, "registered at the discovery service");
        Ok(())
    }

    /// Waits for a change of the members since `revision`.
    async fn wait(&self, service: &Remote, revision: i64) -> Result<(), Failure> {
        let (key, range_end) = self.range();
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: revision,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // A member of the service that is cut off from its cluster would keep the watch and see nothing.
        let session = self.answer(service.log_in()).await?.needing_leader(true);
        let (_requests, mut watch) = self.answer(session.open(rpc::WATCH, vec![create])).await?;
        loop {
            match watch.message().await {
                Ok(Some(news)) if !news.events.is_empty() || news.compact_revision != 0 => {
                    return Ok(());
                }
                Ok(Some(news)) if news.canceled => return Err(Failure::Retry(news.cancel_reason)),
                Ok(Some(_)) => {}
                Ok(None) => return Err(Failure::Retry("the watch ended".to_owned())),
                Err(status) => return Err(self.failure(&status)),
            }
        }
    }

    /// The keys of the members.
    fn range(&self) -> (Bytes, Bytes) {
        // '0' is the character after '/'.
        let [first, end] = ["/members/", "/members0"].map(|end| format!("{}{end}", self.prefix));
        (first.into(), end.into())
    }

    async fn answer<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
        let late = |_| Failure::Retry(format!("no answer within {:?}", self.timeout));
        timeout(self.timeout, call).await.map_err(late)?.map_err(|status| self.failure(&status))
    }

    fn failure(&self, status: &Status) -> Failure {
        let reason = refusal::reason(status);
        match status.code() {
            Code::PermissionDenied => give_up(
                reason,
                format!(
                    "give the user of --discovery-user permission to read and write keys with the \
                     prefix {SHOWN_PREFIX}/"
                ),
            ),
            // Users or roles have changed since the login. The next attempt logs in again.
            _ if error_of(status) == Error::AuthOldRevision => Failure::Retry(reason),
            Code::InvalidArgument => {
                give_up(reason, "check --discovery-user and --discovery-password")
            }
            _ => Failure::Retry(reason),
        }
    }
}

/// A member as it is registered.
#[derive(Debug)]
struct Registered {
    key: String,
    value: String,
}

fn key_values(found: &RangeResponse) -> impl Iterator<Item = KeyValue> {
    found.kvs.iter().filter_map(|kv| KeyValue::decode(kv.clone()).ok())
}

/// The members that create the cluster.
fn cluster(founders: &[Registered]) -> Result<Cluster, Failure> {
    let texts: Vec<&str> = founders.iter().map(|member| member.value.as_str()).collect();
    let text = texts.join(",");
    let new_token = "set it on each member, and start all of them with a new --discovery-token";
    let mut cluster = Cluster::new();
    let mut seen = BTreeSet::new();
    for founder in founders {
        let mut member: Option<(String, Vec<String>)> = None;
        for pair in founder.value.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            let url: Url = url.parse().map_err(|error| {
                let fix = format!("{} has {pair}: {error}; delete this key", founder.key);
                give_up("discovery: invalid peer URL", fix)
            })?;
            if !seen.insert(url.clone()) {
                let reason = format!("discovery cluster {text} has duplicate url");
                return Err(give_up(reason, format!("--initial-advertise-peer-urls: {new_token}")));
            }
            let (_, urls) = member.get_or_insert_with(|| (name.to_owned(), Vec::new()));
            urls.push(url.as_str().to_owned());
        }
        let Some(member) = member else { continue };
        if cluster.iter().any(|(name, _)| *name == member.0) {
            let reason = format!("two members of {text} have the name {:?}", member.0);
            return Err(give_up(reason, format!("--name: {new_token}")));
        }
        cluster.push(member);
    }
    tracing::info!(cluster = text, "discovery joined cluster successfully");
    Ok(cluster)
}

/// `--discovery-endpoints` with schemes.
fn endpoints(config: &Config) -> Vec<String> {
    let tls = tls_settings(config);
    let files = [&tls.cert_file, &tls.key_file, &tls.trusted_ca_file];
    let is_secure = files.iter().any(|file| file.is_some())
        || tls.skip_verify
        || !config.discovery_insecure_transport;
    let scheme = if is_secure { "https" } else { "http" };
    // A user and a password in a URL have no effect, and must not be logged.
    let endpoints = without_users(&config.discovery_endpoints.join(","));
    let endpoints = endpoints.split_terminator(',').map(str::trim);
    let with_scheme = |endpoint: &str| match endpoint.contains("://") {
        true => endpoint.to_owned(),
        false => format!("{scheme}://{endpoint}"),
    };
    endpoints.map(with_scheme).collect()
}

fn tls_settings(config: &Config) -> TlsSettings {
    TlsSettings {
        side: Side::Discovery,
        cert_file: config.discovery_cert.clone(),
        key_file: config.discovery_key.clone(),
        trusted_ca_file: config.discovery_cacert.clone(),
        skip_verify: config.discovery_insecure_skip_tls_verify,
        ..TlsSettings::default()
    }
}

/// The user and password. Without a password of its own, `--discovery-user` may contain it after a
/// colon. (etcd's help says so too, but etcd then does not log in.)
fn login(user: &str, password: &str) -> Option<(String, String)> {
    let (user, password) = match password {
        "" => user.split_once(':')?,
        password => (user, password),
    };
    (!user.is_empty()).then(|| (user.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founders(values: &[&str]) -> Result<Cluster, String> {
        let member = |(number, value): (usize, &&str)| Registered {
            key: format!("key {number}"),
            value: (*value).to_owned(),
        };
        let members: Vec<_> = values.iter().enumerate().map(member).collect();
        cluster(&members).map_err(|failure| match failure {
            Failure::Retry(reason) => panic!("{reason}"),
            Failure::Final(error) => error.to_string(),
        })
    }

    #[test]
    fn members_are_read_as_they_were_registered() {
        let found = founders(&["b=http://b:1,b=http://b:2", "a=http://a:1"]).expect("a cluster");
        let expected = [("b", vec!["http://b:1", "http://b:2"]), ("a", vec!["http://a:1"])];
        let of = |(name, urls): &(String, Vec<String>)| (name.clone(), urls.join("+"));
        let expected = expected.map(|(name, urls)| (name.to_owned(), urls.join("+")));
        assert_eq!(found.iter().map(of).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn members_that_cannot_be_told_apart_create_no_cluster() {
        for (values, expected) in [
            (["a=http://a:1", "a=http://b:1"], "have the name \"a\"): --name: set it on each"),
            (["a=http://a:1", "b=http://a:1"], "a=http://a:1,b=http://a:1 has duplicate url"),
            (["a=http://a:1", "b=nonsense"], "(discovery: invalid peer URL): key 1 has b=nonsense"),
        ] {
            let error = founders(&values).expect_err("no cluster");
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_password_is_given_in_either_flag() {
        let pair = |user: &str, password: &str| Some((user.to_owned(), password.to_owned()));
        assert_eq!(login("root", "pw"), pair("root", "pw"));
        assert_eq!(login("root:pw:x", ""), pair("root", "pw:x"));
        assert_eq!(login("a:b", "pw"), pair("a:b", "pw"));
        for (user, password) in [("", ""), ("root", ""), ("", "pw")] {
            assert_eq!(login(user, password), None);
        }
    }

    #[test]
    fn endpoints_use_tls_if_a_flag_asks_for_it() {
        let of = |change: fn(&mut Config)| {
            let mut config =
                Config { discovery_endpoints: vec!["a:1".into()], ..Config::default() };
            change(&mut config);
            endpoints(&config).remove(0)
        };
        assert_eq!(of(|_| {}), "http://a:1");
        assert_eq!(of(|config| config.discovery_insecure_transport = false), "https://a:1");
        assert_eq!(of(|config| config.discovery_cacert = Some("ca".into())), "https://a:1");
        assert_eq!(of(|config| config.discovery_insecure_skip_tls_verify = true), "https://a:1");
        assert_eq!(
            of(|config| config.discovery_endpoints = vec!["http://b:1".into()]),
            "http://b:1"
        );
    }
}
