//! Counts requests by the client's API version, and measures their time by kind and success.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::RwLock;
use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, Registry};

use super::register::{counter_vec, histogram_vec};
use crate::pb::kvorumpb::AuthChange;
use crate::pb::kvorumpb::auth_change::Change;
use crate::pb::kvorumpb::command::Request;

/// Maximum number of distinct `client_api_version` label values, which clients choose. Calls with
/// further versions are counted as `other`.
pub(crate) const MAX_CLIENT_API_VERSIONS: usize = 64;

/// The kind of a request, as in the labels `op` and `type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Range,
    ReadonlyTxn,
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseCheckpoint,
    Alarm,
    Authenticate,
    AuthEnable,
    AuthDisable,
    AuthUserAdd,
    AuthUserDelete,
    AuthUserChangePassword,
    AuthUserGrantRole,
    AuthUserRevokeRole,
    AuthRoleAdd,
    AuthRoleDelete,
    AuthRoleGrantPermission,
    AuthRoleRevokePermission,
    ClusterMemberAttrSet,
    ClusterVersionSet,
    DowngradeInfoSet,
}

impl From<&Request> for Op {
    /// Returns etcd's name for the command. Commands that only kvorum has count as the etcd command
    /// that does the same work.
    fn from(request: &Request) -> Op {
        match request {
            Request::Put(_) => Op::Put,
            Request::DeleteRange(_) => Op::DeleteRange,
            Request::Txn(_) => Op::Txn,
            Request::Compaction(_) | Request::AutoCompact(_) | Request::Jump(_) => Op::Compaction,
            Request::LeaseGrant(_) => Op::LeaseGrant,
            Request::LeaseRevoke(_) | Request::LeaseExpire(_) => Op::LeaseRevoke,
            Request::LeaseCheckpoint(_) | Request::LeaseRemainders(_) => Op::LeaseCheckpoint,
            Request::Alarm(_) => Op::Alarm,
            Request::Auth(AuthChange { change }) => match change {
                Some(Change::Enable(_)) => Op::AuthEnable,
                Some(Change::Disable(_)) => Op::AuthDisable,
                Some(Change::UserAdd(_)) => Op::AuthUserAdd,
                Some(Change::UserDelete(_)) => Op::AuthUserDelete,
                Some(Change::UserChangePassword(_)) => Op::AuthUserChangePassword,
                Some(Change::UserGrantRole(_)) => Op::AuthUserGrantRole,
                Some(Change::UserRevokeRole(_)) => Op::AuthUserRevokeRole,
                Some(Change::RoleAdd(_)) => Op::AuthRoleAdd,
                Some(Change::RoleDelete(_)) => Op::AuthRoleDelete,
                Some(Change::RoleGrantPermission(_)) => Op::AuthRoleGrantPermission,
                Some(Change::RoleRevokePermission(_)) => Op::AuthRoleRevokePermission,
                // The first login has a key for signing tokens committed.
                Some(Change::TokenKey(_)) | None => Op::Authenticate,
            },
            Request::MemberPublish(_) | Request::MemberChange(_) => Op::ClusterMemberAttrSet,
            Request::ClusterVersionSet(_) => Op::ClusterVersionSet,
            Request::DowngradeInfoSet(_) => Op::DowngradeInfoSet,
        }
    }
}

/// The number of [`Op`]s.
const OPS: usize = Op::DowngradeInfoSet as usize + 1;

/// A histogram by [`Op`] and success. As in etcd, a series appears when its first value is added.
/// Later values need no label lookup.
#[derive(Debug)]
pub struct OpDurations {
    vec: HistogramVec,
    prefix: &'static [&'static str],
    series: [[OnceLock<Histogram>; 2]; OPS],
}

impl OpDurations {
    /// Adds a request that took `elapsed`.
    pub fn observe(&self, op: Op, success: bool, elapsed: Duration) {
        let cell =
            self.series.get(op as usize).and_then(|outcomes| outcomes.get(usize::from(success)));
        let Some(cell) = cell else { return };
        cell.get_or_init(|| {
            let mut labels = self.prefix.to_vec();
            let op = format!("{op:?}");
            labels.extend([op.as_str(), bool_label(success)]);
            self.vec.with_label_values(&labels)
        })
        .observe(elapsed.as_secs_f64());
    }
}

/// Creates an [`OpDurations`]. `prefix` has the values of the labels before the kind.
pub(super) fn op_durations(
    r: &Registry,
    name: &str,
    help: &str,
    labels: &[&str],
    buckets: Vec<f64>,
    prefix: &'static [&'static str],
) -> prometheus::Result<OpDurations> {
    let vec = histogram_vec(r, name, help, labels, buckets)?;
    Ok(OpDurations { vec, prefix, series: [const { [const { OnceLock::new() }; 2] }; OPS] })
}

/// A histogram by success.
#[derive(Debug)]
pub struct OutcomeDurations {
    success: Histogram,
    failure: Histogram,
}

impl OutcomeDurations {
    /// Adds a request that took `elapsed`.
    pub fn observe(&self, success: bool, elapsed: Duration) {
        let histogram = if success { &self.success } else { &self.failure };
        histogram.observe(elapsed.as_secs_f64());
    }
}

/// Creates an [`OutcomeDurations`].
pub(super) fn outcome_durations(
    r: &Registry,
    name: &str,
    help: &str,
    buckets: Vec<f64>,
) -> prometheus::Result<OutcomeDurations> {
    let vec = histogram_vec(r, name, help, &["success"], buckets)?;
    Ok(OutcomeDurations {
        success: vec.get_metric_with_label_values(&[bool_label(true)])?,
        failure: vec.get_metric_with_label_values(&[bool_label(false)])?,
    })
}

/// `etcd_server_client_requests_total`: calls by type (unary or stream) and by the client's API
/// version.
#[derive(Debug)]
pub(super) struct ClientRequests {
    vec: IntCounterVec,
    /// For each version, the counters of unary calls and of streams.
    seen: RwLock<BTreeMap<String, [IntCounter; 2]>>,
}

impl ClientRequests {
    pub(super) fn new(r: &Registry) -> prometheus::Result<ClientRequests> {
        let vec = counter_vec(
            r,
            "etcd_server_client_requests_total",
            "Calls by type and by the API version that the client reports.",
            &["type", "client_api_version"],
        )?;
        Ok(ClientRequests { vec, seen: RwLock::default() })
    }

    pub(super) fn count(&self, stream: bool, version: &str) {
        let bump = |[unary, streams]: &[IntCounter; 2]| {
            if stream { streams } else { unary }.inc();
        };
        if let Some(counters) = self.seen.read().get(version) {
            return bump(counters);
        }
        let mut seen = self.seen.write();
        let version = if seen.len() < MAX_CLIENT_API_VERSIONS { version } else { "other" };
        let counters = seen.entry(version.to_owned()).or_insert_with(|| {
            ["unary", "stream"].map(|kind| self.vec.with_label_values(&[kind, version]))
        });
        bump(counters);
    }
}

fn bool_label(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}
