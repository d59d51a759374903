//! `--feature-gates`: etcd's switches for features that are not stable yet.
//!
//! The syntax is `A=true,B=false`. `AllAlpha` and `AllBeta` set all gates of that stage that are
//! not listed themselves. The order does not matter.

use std::collections::BTreeMap;
use std::fmt;

use super::tidy;
use super::tidy::items;

/// The maturity of a gate's feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Disabled by default.
    Alpha,
    /// Enabled by default.
    Beta,
}

impl Stage {
    /// Returns `ALPHA` or `BETA`, as in etcd's metric and help text.
    pub fn as_str(self) -> &'static str {
        match self {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
        }
    }
}

macro_rules! gates {
    ($($(#[doc = $doc:literal])+ $gate:ident $stage:ident $default:literal;)*) => {
        /// A gate of the etcd release named in `kvorum::version`, or of a newer one.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Gate { $($(#[doc = $doc])+ $gate,)* }

        impl Gate {
            /// All gates, sorted by name.
            pub const ALL: &'static [Gate] = &[$(Gate::$gate,)*];

            /// Returns the name as written in the flag.
            pub fn name(self) -> &'static str {
                match self { $(Gate::$gate => stringify!($gate),)* }
            }

            /// Returns the maturity of the feature.
            pub fn stage(self) -> Stage {
                match self { $(Gate::$gate => Stage::$stage,)* }
            }

            /// Returns whether the gate is enabled by default.
            pub fn default_state(self) -> bool {
                match self { $(Gate::$gate => $default,)* }
            }
        }
    };
}

gates! {
    /// All alpha gates that are not listed themselves.
    AllAlpha Alpha false;
    /// All beta gates that are not listed themselves.
    AllBeta Beta false;
    /// The leader compares the hashes of compacted data with its followers.
    CompactHashCheck Alpha false;
    /// Lease keepalives do not wait for the applied index.
    FastLeaseKeepAlive Beta true;
    /// Compares the data with the peers before serving clients.
    InitialCorruptCheck Alpha false;
    /// The leader sends the remaining TTL of long leases to the other members.
    LeaseCheckpoint Alpha false;
    /// Stores the remaining TTL of leases. Requires `LeaseCheckpoint`.
    LeaseCheckpointPersist Alpha false;
    /// A defragmentation blocks requests only at its end.
    NonBlockingDefrag Beta true;
    /// Some requests have priority under overload.
    PriorityRequest Alpha false;
    /// Raft continues while the log is written.
    RaftAsyncStorageWrites Alpha false;
    /// Connects to peers from the advertised address.
    SetMemberLocalAddr Alpha false;
    /// Refuses client requests during defragmentation.
    StopGRPCServiceOnDefrag Alpha false;
    /// An optimization of bbolt.
    TxnModeWriteWithSharedBuffer Beta true;
}

impl Gate {
    /// Returns why the gate has no effect in this server, or `None` if it has one.
    pub(super) fn idle(self) -> Option<&'static str> {
        match self {
            Gate::AllAlpha | Gate::AllBeta => None,
            Gate::CompactHashCheck | Gate::InitialCorruptCheck | Gate::SetMemberLocalAddr => None,
            Gate::NonBlockingDefrag => {
                Some("a defragmentation never blocks requests in this server")
            }
            Gate::RaftAsyncStorageWrites => {
                Some("this server writes the raft log asynchronously unless it is the only member")
            }
            _ => Some(
                "the feature of this gate is always enabled in this server, or does not exist in it",
            ),
        }
    }

    /// Returns the release of etcd that the gate comes from, if it is newer than `kvorum::version`.
    pub(super) fn newer_release(self) -> Option<&'static str> {
        match self {
            Gate::NonBlockingDefrag | Gate::RaftAsyncStorageWrites => Some("3.8"),
            _ => None,
        }
    }

    fn named(name: &str) -> Option<Gate> {
        Gate::ALL.iter().copied().find(|gate| gate.name() == name)
    }
}

/// The configured gates. All others have their default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FeatureGates {
    named: BTreeMap<Gate, bool>,
}

impl FeatureGates {
    /// Returns whether a gate is enabled.
    pub fn enabled(&self, gate: Gate) -> bool {
        let stage_wide = match gate.stage() {
            Stage::Alpha => Gate::AllAlpha,
            Stage::Beta => Gate::AllBeta,
        };
        self.named
            .get(&gate)
            .or_else(|| self.named.get(&stage_wide))
            .copied()
            .unwrap_or(gate.default_state())
    }

    /// Enables or disables a gate.
    pub fn set(&mut self, gate: Gate, on: bool) {
        self.named.insert(gate, on);
    }

    /// Adds the gates of a text such as `A=true,B=false`. On error nothing changes.
    pub(super) fn merge(&mut self, text: &str) -> Result<(), String> {
        let mut merged = self.clone();
        for item in items(text) {
            let (name, value) = match item.split_once('=') {
                Some((name, value)) => (tidy::strip(name), tidy::strip(value)),
                None => return Err(format!("missing bool value for {item}")),
            };
            let on = tidy::parse_bool(value).ok_or_else(|| {
                format!(
                    "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax"
                )
            })?;
            let gate =
                Gate::named(name).ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            merged.named.insert(gate, on);
        }
        *self = merged;
        Ok(())
    }
}

impl fmt::Display for FeatureGates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (gate, on)) in self.named.iter().enumerate() {
            let comma = if i == 0 { "" } else { "," };
            write!(f, "{comma}{}={on}", gate.name())?;
        }
        Ok(())
    }
}
