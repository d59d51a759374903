//! Synthetic Kubernetes objects: keys as the API server names them, and values of a realistic size.
//!
//! Objects of one resource share their field names, and differ in short runs of hexadecimal digits,
//! which stand for IDs, addresses and times. They are not valid objects.

use bytes::Bytes;
use kvorum_member::random::Rng;

/// Of each [`FIELD_BYTES`] of an object, the first [`UNIQUE_BYTES`] are its own.
const FIELD_BYTES: usize = 96;
const UNIQUE_BYTES: usize = 16;
const PODS_PER_NAMESPACE: usize = 100;
const WORDS: &str = "metadata name namespace uid creationTimestamp labels annotations ownerReferences \
    managedFields kube-controller-manager kubelet apiVersion spec containers image imagePullPolicy \
    resources limits requests cpu memory volumeMounts mountPath terminationMessagePath tolerations \
    serviceAccountName nodeName status conditions lastTransitionTime reason message containerStatuses \
    podIP hostIP app.kubernetes.io/name node.kubernetes.io/not-ready restartPolicy securityContext";

/// A kind of object.
#[derive(Clone, Copy, PartialEq)]
pub enum Resource {
    Node,
    /// The object that a node renews, not a lease of etcd.
    Lease,
    Pod,
    Event,
}

impl Resource {
    pub const ALL: [Resource; 4] =
        [Resource::Node, Resource::Lease, Resource::Pod, Resource::Event];

    /// What all its keys begin with.
    pub fn prefix(self) -> &'static str {
        match self {
            Resource::Node => "/registry/minions/",
            Resource::Lease => "/registry/leases/",
            Resource::Pod => "/registry/pods/",
            Resource::Event => "/registry/events/",
        }
    }

    /// What the keys in the namespace of object `number` begin with.
    pub fn namespace(self, number: usize) -> String {
        let prefix = self.prefix();
        match self {
            Resource::Node => prefix.to_owned(),
            Resource::Lease => format!("{prefix}kube-node-lease/"),
            Resource::Pod | Resource::Event => {
                format!("{prefix}team-{}/", number / PODS_PER_NAMESPACE)
            }
        }
    }

    /// The key of object `number`.
    pub fn key(self, number: usize) -> Bytes {
        let (namespace, hash) = (self.namespace(number), Rng::new(number as u64).next());
        Bytes::from(match self {
            Resource::Node | Resource::Lease => {
                format!("{namespace}worker-{number}.cluster.example")
            }
            Resource::Pod => format!("{namespace}service-{hash:016x}"),
            Resource::Event => format!("{namespace}service-{hash:016x}.{number:016x}"),
        })
    }

    /// What its objects have in common.
    pub fn pattern(self) -> Vec<u8> {
        let size_bytes = match self {
            Resource::Node => 6_000,
            Resource::Lease => 500,
            Resource::Pod => 4_000,
            Resource::Event => 700,
        };
        let words: Vec<&str> = WORDS.split(' ').collect();
        let mut random = Rng::new(self as u64);
        let word = || words[random.next() as usize % words.len()];
        let fields = std::iter::repeat_with(word).map(|word| format!("\"f:{word}\":{{}},"));
        fields.flat_map(String::into_bytes).take(size_bytes).collect()
    }
}

/// An object of this [pattern](Resource::pattern). Each `seed` gives another one.
pub fn object(pattern: &[u8], seed: u64) -> Bytes {
    let mut random = Rng::new(seed);
    let mut object = pattern.to_vec();
    for field in object.chunks_mut(FIELD_BYTES) {
        let mut digits = random.next();
        for byte in field.iter_mut().take(UNIQUE_BYTES) {
            *byte = b"0123456789abcdef"[digits as usize % 16];
            digits /= 16;
        }
    }
    object.into()
}

/// A value that compresses about as JSON does, and shares only its words with others. Each `seed` gives another one.
pub fn json_like(size_bytes: usize, seed: u64) -> Bytes {
    const CHOICES: usize = 12;
    let words: Vec<&str> = WORDS.split(' ').take(CHOICES).collect();
    let mut random = Rng::new(seed);
    let mut value = Vec::new();
    while value.len() < size_bytes {
        let [a, b, c, d] = [(); 4].map(|()| random.pick(&words));
        let id = random.next() as u16;
        value.extend(format!(r#"{{"{a}":"{b}","{c}":"{d}","id":"{id:04x}"}},"#).bytes());
    }
    value.truncate(size_bytes);
    value.into()
}
