//! The kinds of requests that faults can select, and their names.

use std::fmt;

use kvorum_member::pb::rpc;
use serde::{Deserialize, Serialize};

/// A method of etcd's API with one request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Method {
    #[default]
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    MemberList,
    Authenticate,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Resign,
}

/// The gRPC path of each method.
pub(crate) const PATHS: [(&str, Method); 16] = [
    (rpc::RANGE.path, Method::Range),
    (rpc::RANGE_STREAM.path, Method::Range),
    (rpc::PUT.path, Method::Put),
    (rpc::DELETE_RANGE.path, Method::DeleteRange),
    (rpc::TXN.path, Method::Txn),
    (rpc::COMPACT.path, Method::Compact),
    (rpc::LEASE_GRANT.path, Method::LeaseGrant),
    (rpc::LEASE_REVOKE.path, Method::LeaseRevoke),
    (rpc::LEASE_TIME_TO_LIVE.path, Method::LeaseTimeToLive),
    (rpc::MEMBER_LIST.path, Method::MemberList),
    (rpc::AUTHENTICATE.path, Method::Authenticate),
    (rpc::LOCK.path, Method::Lock),
    (rpc::UNLOCK.path, Method::Unlock),
    (rpc::CAMPAIGN.path, Method::Campaign),
    (rpc::PROCLAIM.path, Method::Proclaim),
    (rpc::RESIGN.path, Method::Resign),
];

impl Method {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Method::Range => "range",
            Method::Put => "put",
            Method::DeleteRange => "delete-range",
            Method::Txn => "txn",
            Method::Compact => "compact",
            Method::LeaseGrant => "lease-grant",
            Method::LeaseRevoke => "lease-revoke",
            Method::LeaseTimeToLive => "lease-time-to-live",
            Method::MemberList => "member-list",
            Method::Authenticate => "authenticate",
            Method::Lock => "lock",
            Method::Unlock => "unlock",
            Method::Campaign => "campaign",
            Method::Proclaim => "proclaim",
            Method::Resign => "resign",
        }
    }

    /// Whether it changes nothing. A transaction may change nothing too.
    pub(crate) fn only_reads(self) -> bool {
        use Method::{Authenticate, LeaseTimeToLive, MemberList, Range};
        matches!(self, Range | LeaseTimeToLive | MemberList | Authenticate)
    }

    /// Whether its request can read keys.
    pub(crate) fn can_read_keys(self) -> bool {
        matches!(self, Method::Range | Method::Txn)
    }

    /// Whether its request can put or delete keys that it names.
    pub(crate) fn can_write_keys(self) -> bool {
        matches!(self, Method::Put | Method::DeleteRange | Method::Txn)
    }
}

/// A value of the option `method`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Methods {
    Write,
    Read,
    Any,
    Only(Method),
    /// [`Selector::method`](super::selector::Selector::method) cannot fail, so the action refuses this.
    Unknown(String),
}

impl Methods {
    pub(super) fn all() -> Vec<Methods> {
        let mut all = vec![Methods::Write, Methods::Read, Methods::Any];
        all.extend(PATHS.map(|(_, method)| Methods::Only(method)));
        all.dedup();
        all
    }

    /// Only letters count, so `LeaseGrant` and `lease-grant` are the same.
    pub(super) fn read(name: &str) -> Methods {
        let letters = |name: &str| -> String {
            name.to_lowercase().chars().filter(char::is_ascii_alphanumeric).collect()
        };
        let written = letters(name);
        let known = Methods::all().into_iter().find(|one| letters(one.name()) == written);
        known.unwrap_or(match written.as_str() {
            "get" => Methods::Only(Method::Range),
            "del" | "delete" => Methods::Only(Method::DeleteRange),
            _ => Methods::Unknown(written),
        })
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Methods::Write => "write",
            Methods::Read => "read",
            Methods::Any => "any",
            Methods::Only(method) => method.name(),
            Methods::Unknown(name) => name,
        }
    }

    /// Whether it selects no write.
    pub(crate) fn only_reads(&self) -> bool {
        *self == Methods::Read || matches!(self, Methods::Only(method) if method.only_reads())
    }

    /// Whether it selects such a request.
    pub(crate) fn selects(&self, method: Method, is_write: bool) -> bool {
        match self {
            Methods::Write => is_write,
            Methods::Read => !is_write && method.can_read_keys(),
            Methods::Any => true,
            Methods::Only(only) => *only == method,
            Methods::Unknown(_) => false,
        }
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
