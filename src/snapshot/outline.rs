//! A copy of the state without its keys and leases, which can be read during a write.

use std::sync::Arc;

use crate::error::Error;
use crate::lease::Lessor;
use crate::log::LogId;
use crate::pb::etcdserverpb::{AlarmMember, AlarmType};
use crate::pb::kvorumpb::Identity;
use crate::state::auth::access;
use crate::state::members::Members;
use crate::state::{Access, AuthStore, StateMachine};
use crate::version::ProtocolVersion;

/// Each field has the result of the method with its name, of the state machine or of its store.
pub(crate) struct Outline {
    pub applied: LogId,
    pub revision: i64,
    pub compact_revision: i64,
    pub keys_total: u64,
    pub size_in_use_bytes: u64,
    pub alarms: Vec<AlarmMember>,
    pub cluster_version: String,
    pub downgrade_target: Option<String>,
    pub versions_set_at: u64,
    pub protocol: ProtocolVersion,
    pub members: Arc<Members>,
    pub auth: Arc<AuthStore>,
}

impl Outline {
    /// The outline of `state`. It shares the members and the users with `before` if they are unchanged.
    pub(super) fn of(state: &StateMachine, before: Option<&Outline>) -> Outline {
        let (store, members, auth) = (state.store(), state.members(), state.auth());
        let same_members = before.map(|before| &before.members).filter(|old| ***old == *members);
        // Every other change increases the auth revision.
        let same_auth = before.map(|before| &before.auth).filter(|old| {
            (old.revision(), old.is_enabled(), old.token_key())
                == (auth.revision(), auth.is_enabled(), auth.token_key())
        });
        Outline {
            applied: state.applied(),
            revision: store.revision(),
            compact_revision: store.compact_revision(),
            keys_total: store.keys_total(),
            size_in_use_bytes: store.size_in_use_bytes(),
            alarms: state.alarms(AlarmType::None),
            cluster_version: state.cluster_version().to_owned(),
            downgrade_target: state.downgrade_target().map(str::to_owned),
            versions_set_at: state.versions_set_at(),
            protocol: state.protocol(),
            members: same_members.map_or_else(|| Arc::new(members.clone()), Arc::clone),
            auth: same_auth.map_or_else(|| Arc::new(auth.clone()), Arc::clone),
        }
    }

    /// Like [`StateMachine::authorize`], but only root has an access that can depend on the keys of a lease.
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
