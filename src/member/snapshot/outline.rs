//! A published copy of the state without its keys and leases.
//!
//! Health probes, metrics, lease renewals and peers need no key. They read this copy, so they do not wait for the
//! state's lock during a long write.

use std::sync::Arc;

use crate::error::Error;
use crate::lease::Lessor;
use crate::log::LogId;
use crate::pb::etcdserverpb::{AlarmMember, AlarmType};
use crate::pb::kvorumpb::{Identity, RevisionJump};
use crate::state::auth::access;
use crate::state::members::Members;
use crate::state::{Access, AuthStore, StateMachine};
use crate::version::ProtocolVersion;

/// The state without keys and leases. Each field holds the result of the method of the same name on the state
/// machine or its store.
pub struct Outline {
    pub applied: LogId,
    pub revision: i64,
    pub compact_revision: i64,
    pub reported_compact_revision: i64,
    pub last_jump: RevisionJump,
    pub pending_jump: Option<i64>,
    pub keys_total: u64,
    pub size_in_use_bytes: u64,
    pub alarms: Vec<AlarmMember>,
    pub cluster_version: String,
    pub downgrade_target: Option<String>,
    pub protocol: ProtocolVersion,
    pub members: Arc<Members>,
    pub auth: Arc<AuthStore>,
}

impl Outline {
    /// The outline of `state`. It shares the members and the users with `before` if they are unchanged.
    pub(super) fn of(state: &StateMachine, before: Option<&Outline>) -> Outline {
        let (store, members, auth) = (state.store(), state.members(), state.auth());
        let same_members = before.map(|before| &before.members).filter(|old| ***old == *members);
        // Comparing these three fields is enough: every other change increments the auth revision.
        let same_auth = before.map(|before| &before.auth).filter(|old| {
            (old.revision(), old.is_enabled(), old.token_key())
                == (auth.revision(), auth.is_enabled(), auth.token_key())
        });
        Outline {
            applied: state.applied(),
            revision: store.revision(),
            compact_revision: store.compact_revision(),
            reported_compact_revision: store.reported_compact_revision(),
            last_jump: store.last_jump(),
            pending_jump: state.pending_jump(),
            keys_total: store.keys_total(),
            size_in_use_bytes: state.size_in_use_bytes(),
            alarms: state.alarms(AlarmType::None),
            cluster_version: state.cluster_version().to_owned(),
            downgrade_target: state.downgrade_target().map(str::to_owned),
            protocol: state.protocol(),
            members: same_members.map_or_else(|| Arc::new(members.clone()), Arc::clone),
            auth: same_auth.map_or_else(|| Arc::new(auth.clone()), Arc::clone),
        }
    }

    /// Like [`StateMachine::authorize`], but stricter: the outline has no leases, so an access that can depend on
    /// the keys of a lease is granted only to root.
    pub(crate) fn authorize(
        &self,
        identity: Option<&Identity>,
        access: Access<'_>,
    ) -> Result<(), Error> {
        let check = |access| access::authorize(&self.auth, &Lessor::default(), identity, access);
        check(access)?;
        match access {
            Access::Put(_) | Access::Txn(_) | Access::WriteLease(_) | Access::ReadLease(_) => {
                check(Access::Root)
            }
            Access::Read(..)
            | Access::DeleteRange(_)
            | Access::User
            | Access::ThisUser(_)
            | Access::Role(_)
            | Access::Root
            | Access::Nothing => Ok(()),
        }
    }
}
