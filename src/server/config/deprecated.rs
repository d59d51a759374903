//! Flag names of older etcd releases, so that existing manifests still work.
//!
//! An old name is either an alias of a current flag or feature gate, or is ignored, or asks for a
//! removed feature and prevents the start. Every use is logged.

use super::features::Gate;
use super::flag::Flag;
use super::value::{Invalid, Kind, Value};

/// The current meaning of an old name.
#[derive(Debug, Clone, Copy)]
pub(super) enum Meaning {
    /// An alias of this flag.
    Flag(&'static str),
    /// An alias of this feature gate.
    Gate(Gate),
    /// Ignored for every value, for this reason.
    Dropped(Takes, &'static str),
    /// Ignored for these values. Any other value prevents the start, for this reason.
    RefusedUnless(&'static [&'static str], &'static str),
}

/// The values that the old release accepted.
#[derive(Debug, Clone, Copy)]
pub(super) enum Takes {
    Bool,
    Whole,
    Text,
    /// A comma-separated selection of these words.
    Words(&'static [&'static str]),
}

impl Takes {
    /// Checks a value by the rules of the old release.
    pub(super) fn check(self, text: &str) -> Result<(), Invalid> {
        match self {
            Takes::Bool => false.set(text),
            Takes::Whole => 0_u64.set(text),
            Takes::Text => Ok(()),
            Takes::Words(words) => match text.split(',').find(|word| !words.contains(word)) {
                Some(word) => Err(Invalid::Syntax(format!("invalid value {word:?}"))),
                None => Ok(()),
            },
        }
    }

    /// Describes the allowed values, for error messages.
    pub(super) fn expected(self) -> String {
        match self {
            Takes::Bool => false.expected(),
            Takes::Whole => 0_u64.expected(),
            Takes::Text => String::new().expected(),
            Takes::Words(words) => words.join(" or "),
        }
    }
}

#[derive(Debug)]
pub(super) struct Deprecated {
    pub(super) name: &'static str,
    pub(super) meaning: Meaning,
}

impl Deprecated {
    /// Returns the type of its value.
    pub(super) fn kind(&self) -> Kind {
        match self.meaning {
            Meaning::Flag(now) => Flag::named(now).map_or(Kind::Text, Flag::kind),
            Meaning::Gate(_) | Meaning::Dropped(Takes::Bool, _) => Kind::Bool,
            Meaning::Dropped(Takes::Whole, _) => Kind::Whole,
            Meaning::Dropped(..) | Meaning::RefusedUnless(..) => Kind::Text,
        }
    }
}

const fn flag(name: &'static str, now: &'static str) -> Deprecated {
    Deprecated { name, meaning: Meaning::Flag(now) }
}

const fn gate(name: &'static str, now: Gate) -> Deprecated {
    Deprecated { name, meaning: Meaning::Gate(now) }
}

const fn dropped(name: &'static str, takes: Takes, why: &'static str) -> Deprecated {
    Deprecated { name, meaning: Meaning::Dropped(takes, why) }
}

const fn refused(
    name: &'static str,
    harmless: &'static [&'static str],
    why: &'static str,
) -> Deprecated {
    Deprecated { name, meaning: Meaning::RefusedUnless(harmless, why) }
}

const V2_API: &str = "the v2 API was removed in etcd 3.6";
const V2_PROXY: &str = "the v2 proxy was removed in etcd 3.6";
const V2_DISCOVERY: &str = "v2 discovery was removed in etcd 3.7";

/// All old names, sorted.
pub(super) const DEPRECATED: &[Deprecated] = &[
    refused("discovery", &[""], V2_DISCOVERY),
    dropped("discovery-proxy", Takes::Text, V2_DISCOVERY),
    dropped("enable-v2", Takes::Bool, V2_API),
    flag(
        "experimental-bootstrap-defrag-threshold-megabytes",
        "bootstrap-defrag-threshold-megabytes",
    ),
    gate("experimental-compact-hash-check-enabled", Gate::CompactHashCheck),
    flag("experimental-compact-hash-check-time", "compact-hash-check-time"),
    flag("experimental-compaction-batch-limit", "compaction-batch-limit"),
    flag("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
    flag("experimental-corrupt-check-time", "corrupt-check-time"),
    flag("experimental-distributed-tracing-address", "distributed-tracing-address"),
    flag("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    flag("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
    flag("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
    flag("experimental-downgrade-check-time", "downgrade-check-time"),
    flag("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
    gate("experimental-enable-lease-checkpoint", Gate::LeaseCheckpoint),
    gate("experimental-enable-lease-checkpoint-persist", Gate::LeaseCheckpointPersist),
    dropped("experimental-enable-v2v3", Takes::Text, V2_API),
    gate("experimental-initial-corrupt-check", Gate::InitialCorruptCheck),
    flag("experimental-max-learners", "max-learners"),
    flag("experimental-memory-mlock", "memory-mlock"),
    flag("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
    flag("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
    gate("experimental-stop-grpc-service-on-defrag", Gate::StopGRPCServiceOnDefrag),
    gate("experimental-txn-mode-write-with-shared-buffer", Gate::TxnModeWriteWithSharedBuffer),
    flag("experimental-warning-apply-duration", "warning-apply-duration"),
    flag("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
    flag("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
    dropped(
        "max-snapshots",
        Takes::Whole,
        "deprecated in etcd 3.6 and removed in 3.8; old databases are removed as soon as a newer one is durable",
    ),
    refused("proxy", &["", "off"], V2_PROXY),
    dropped("proxy-dial-timeout", Takes::Whole, V2_PROXY),
    dropped("proxy-failure-wait", Takes::Whole, V2_PROXY),
    dropped("proxy-read-timeout", Takes::Whole, V2_PROXY),
    dropped("proxy-refresh-interval", Takes::Whole, V2_PROXY),
    dropped("proxy-write-timeout", Takes::Whole, V2_PROXY),
    dropped(
        "v2-deprecation",
        // `not-yet` is etcd 3.5's value.
        Takes::Words(&[
            "not-yet",
            "write-only",
            "write-only-skip-check",
            "write-only-drop-data",
            "gone",
        ]),
        "deprecated and removed in etcd 3.8; there is no v2 store",
    ),
];

/// Names that etcd parses and ignores silently. They may have a value or not.
pub(super) const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];
