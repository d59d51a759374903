//! Which instance of an operator holds each of its Lease objects.
//!
//! Each instance has its own API server, so the client that writes a new holder into a Lease is that holder. A Lease
//! without a holder changes nothing, because some libraries create or clear a Lease before they take it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::trace::{Event, UNNAMED};

const LEASE_OBJECTS: &[u8] = b"/registry/leases/";
/// The Leases of API servers and of nodes.
const LEASE_OBJECTS_OF_OTHERS: [&[u8]; 2] = [b"kube-system/apiserver-", b"kube-node-lease/"];
/// The beginning of an object that the API server has stored in its default encoding.
const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
/// The most Leases that are followed.
const LEASES_MAX: usize = 100;

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaseObjects {
    holders: BTreeMap<Vec<u8>, Holder>,
    /// The instance from which another one has last taken a Lease, and when.
    pub(crate) last_takeover: Option<(Arc<str>, Duration)>,
}

#[derive(Debug, Clone)]
pub(crate) struct Holder {
    pub(crate) instance: Arc<str>,
    identity: String,
    pub(crate) since: Duration,
    /// `leaseDurationSeconds`, or zero if it is unknown.
    pub(crate) duration: Duration,
}

impl LeaseObjects {
    pub(super) fn read(&mut self, now: Duration, event: &Event) {
        let Event::Client { name, seen, .. } = event else { return };
        if **name == *UNNAMED {
            return;
        }
        for put in seen.applied().filter(|put| is_lease_object_of_operator(&put.key)) {
            // The value can be encrypted, or in JSON. Its writer then counts as the holder.
            let spec = decode_spec(&put.value)
                .unwrap_or(LeaseSpec { holder_identity: name.to_string(), duration_secs: 0 });
            self.record(now, name, &put.key, spec);
        }
    }

    fn record(&mut self, now: Duration, instance: &Arc<str>, key: &[u8], spec: LeaseSpec) {
        if spec.holder_identity.is_empty() {
            return;
        }
        match self.holders.get(key) {
            Some(holder) if holder.identity == spec.holder_identity => return,
            Some(holder) if holder.instance != *instance => {
                self.last_takeover = Some((Arc::clone(&holder.instance), now));
            }
            None if self.holders.len() >= LEASES_MAX => return,
            _ => {}
        }
        let holder = Holder {
            instance: Arc::clone(instance),
            identity: spec.holder_identity,
            since: now,
            duration: Duration::from_secs(u64::try_from(spec.duration_secs).unwrap_or(0)),
        };
        self.holders.insert(key.to_vec(), holder);
    }

    /// The instance with the most Leases, with its longest one. Each instance can also have a Lease of its own.
    pub(crate) fn leader(&self) -> Option<&Holder> {
        let holders = self.holders.values();
        holders.max_by_key(|holder| (self.count_of(&holder.instance), holder.duration))
    }

    fn count_of(&self, instance: &str) -> usize {
        self.holders.values().filter(|holder| *holder.instance == *instance).count()
    }

    /// Whether another instance has as many Leases as this one, so that none of them need be that of an election.
    pub(crate) fn has_equal_of(&self, instance: &str) -> bool {
        let mut others = self.holders.values().filter(|holder| *holder.instance != *instance);
        others.any(|other| self.count_of(&other.instance) >= self.count_of(instance))
    }
}

pub(super) fn is_lease_object_of_operator(key: &[u8]) -> bool {
    let Some(name) = key.strip_prefix(LEASE_OBJECTS) else { return false };
    !LEASE_OBJECTS_OF_OTHERS.iter().any(|other| name.starts_with(other))
}

/// The fields of Kubernetes' `runtime.Unknown`, `Lease` and `LeaseSpec` that are needed here.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "2")]
    raw: Bytes,
}

#[derive(Message)]
struct Lease {
    #[prost(message, optional, tag = "2")]
    spec: Option<LeaseSpec>,
}

#[derive(Message)]
struct LeaseSpec {
    #[prost(string, tag = "1")]
    holder_identity: String,
    #[prost(int32, tag = "2")]
    duration_secs: i32,
}

fn decode_spec(value: &[u8]) -> Option<LeaseSpec> {
    let envelope = Envelope::decode(value.strip_prefix(PROTOBUF_MAGIC)?).ok()?;
    Some(Lease::decode(envelope.raw).ok()?.spec.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::seen::{Put, Request, Seen};

    /// A write of a Lease for 137 seconds, through the API server of an instance.
    fn write(instance: &str, lease: &str, identity: &str, succeeded: bool) -> Event {
        let spec = LeaseSpec { holder_identity: identity.to_owned(), duration_secs: 137 };
        let envelope = Envelope { raw: Lease { spec: Some(spec) }.encode_to_vec().into() };
        let put = Put {
            key: [LEASE_OBJECTS, lease.as_bytes()].concat().into(),
            value: [PROTOBUF_MAGIC, &envelope.encode_to_vec()].concat().into(),
            lease: 0,
            branch: Some(true),
        };
        let request = Arc::new(Request { put: vec![put], ..Request::default() });
        let seen = Seen::Wrote { request, revision: 1, succeeded, is_lost: false };
        Event::Client { name: instance.into(), member: 0, library: None, seen }
    }

    #[test]
    fn a_lease_of_each_instance_does_not_hide_that_of_an_election() {
        let mut leases = LeaseObjects::default();
        leases.read(Duration::ZERO, &write("a", "shop/member-a", "first", true));
        assert!(!leases.has_equal_of("a"));
        leases.read(Duration::ZERO, &write("b", "shop/member-b", "second", true));
        assert!(leases.has_equal_of("a"));
        leases.read(Duration::ZERO, &write("a", "shop/leader", "first", true));
        assert!(!leases.has_equal_of("a"));
    }

    #[test]
    fn the_leader_is_the_instance_that_has_written_the_holder() {
        let mut leases = LeaseObjects::default();
        for (event, leader, deposed) in [
            (write("b", "shop/leader", "", true), None, None),
            (write("b", "kube-system/apiserver-1", "server", true), None, None),
            (write("a", "shop/leader", "first", true), Some("a"), None),
            (write("b", "shop/leader", "second", false), Some("a"), None),
            (write("b", "shop/leader", "first", true), Some("a"), None),
            (write("a", "shop/member-a", "first", true), Some("a"), None),
            (write("b", "shop/member-b", "second", true), Some("a"), None),
            (write("a", "shop/leader", "first after a restart", true), Some("a"), None),
            (write("b", "shop/leader", "", true), Some("a"), None),
            (write("b", "shop/leader", "second", true), Some("b"), Some("a")),
        ] {
            leases.read(Duration::ZERO, &event);
            assert_eq!(leases.leader().map(|holder| &*holder.instance), leader);
            assert_eq!(leases.last_takeover.as_ref().map(|(from, _)| &**from), deposed);
        }
        assert_eq!(leases.leader().unwrap().duration, Duration::from_secs(137));
    }
}
