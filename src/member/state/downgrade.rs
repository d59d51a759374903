//! The rules of etcd for the cluster version and for downgrades.
//!
//! ```text
//! enable 3.6 ─▶ cluster version 3.6 ─▶ replace the members ─▶ all are 3.6: the downgrade ends
//!                      │
//!                   cancel ─▶ cluster version 3.7, when all members are 3.7 or later
//! ```
//!
//! The cluster version is at most that of the oldest member. The leader changes it when it knows the
//! versions of all members. A downgrade lowers it by one minor version. An upgrade raises it
//! directly to the version of the oldest member.

use crate::error::Error;
use crate::version::Minor;

/// The cluster version and the downgrade, as one member knows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VersionState {
    /// The cluster version.
    pub cluster: Minor,
    /// The target of the downgrade that is enabled.
    pub target: Option<Minor>,
    /// The index up to which the member has applied the log.
    pub applied: u64,
}

/// Checks that a downgrade of a cluster from `cluster` to `target` can begin. `is_enabled` tells
/// whether one is enabled already.
///
/// # Errors
/// [`Error::InvalidDowngradeTargetVersion`], [`Error::DowngradeInProcess`].
pub(crate) fn check(cluster: Minor, is_enabled: bool, target: Minor) -> Result<(), Error> {
    if cluster.previous() != Some(target) {
        return Err(Error::InvalidDowngradeTargetVersion);
    }
    if is_enabled { Err(Error::DowngradeInProcess) } else { Ok(()) }
}

/// The next cluster version, given the versions of all members; `None` if it stays as it is.
/// `target` is that of the downgrade that is enabled.
pub(crate) fn next_cluster_version(
    cluster: Minor,
    target: Option<Minor>,
    members: &[Minor],
) -> Option<Minor> {
    let oldest = *members.iter().min()?;
    match target {
        // A downgrade lowers the version only if both the cluster and its oldest member are exactly one minor version
        // above the target.
        Some(target) => {
            let is_valid = cluster.previous() == Some(target) && oldest.previous() == Some(target);
            is_valid.then_some(target)
        }
        // An upgrade may skip minor versions, but never changes the major version.
        None => {
            let can_upgrade = cluster.major == oldest.major && cluster < oldest;
            can_upgrade.then_some(oldest)
        }
    }
}

/// Whether all members have the target version, so that the downgrade is complete.
pub(crate) fn is_complete(target: Minor, members: &[Minor]) -> bool {
    !members.is_empty() && members.iter().all(|member| *member == target)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> Minor {
        Minor::parse(text).expect("a version")
    }

    fn versions(text: &str) -> Vec<Minor> {
        text.split_whitespace().map(version).collect()
    }

    #[test]
    fn the_only_target_is_one_minor_below_the_cluster() {
        let check = |cluster, is_enabled, target| {
            check(version(cluster), is_enabled, version(target)).err()
        };
        assert_eq!(check("3.7", false, "3.6"), None);
        assert_eq!(check("3.7", true, "3.6"), Some(Error::DowngradeInProcess));
        for target in ["3.7", "3.5", "3.8", "4.6", "2.6"] {
            for is_enabled in [false, true] {
                let error = check("3.7", is_enabled, target);
                assert_eq!(error, Some(Error::InvalidDowngradeTargetVersion), "{target}");
            }
        }
        // After the cluster version has changed, the target is no longer one below it.
        assert_eq!(check("3.6", true, "3.6"), Some(Error::InvalidDowngradeTargetVersion));
        assert_eq!(check("3.6", true, "3.5"), Some(Error::DowngradeInProcess));
        assert_eq!(check("4.0", false, "3.9"), Some(Error::InvalidDowngradeTargetVersion));
    }

    #[test]
    fn the_cluster_version_follows_the_oldest_member_or_the_target() {
        for (cluster, target, members, next) in [
            ("3.7", None, "3.7 3.7 3.7", None),
            ("3.7", None, "3.8 3.7 3.8", None),
            ("3.7", None, "3.8 3.9 3.8", Some("3.8")),
            ("3.6", None, "3.7", Some("3.7")),
            // An older member never lowers it, and nothing is known of another major version.
            ("3.7", None, "3.6 3.7 3.7", None),
            ("3.7", None, "4.0", None),
            ("3.7", None, "", None),
            ("3.7", Some("3.6"), "3.7 3.7 3.7", Some("3.6")),
            ("3.7", Some("3.6"), "3.8 3.7", Some("3.6")),
            ("3.6", Some("3.6"), "3.7 3.6 3.7", None),
            ("3.7", Some("3.6"), "3.7 3.6 3.7", None),
            ("3.7", Some("3.6"), "3.8", None),
            ("3.7", Some("3.5"), "3.7", None),
            ("3.7", Some("3.6"), "", None),
        ] {
            let found =
                next_cluster_version(version(cluster), target.map(version), &versions(members));
            assert_eq!(found, next.map(version), "{cluster} to {target:?} with {members:?}");
        }
    }

    #[test]
    fn a_downgrade_ends_when_all_members_have_the_target() {
        let is_complete = |members| is_complete(version("3.6"), &versions(members));
        assert!(is_complete("3.6 3.6 3.6"));
        assert!(!is_complete("3.6 3.7 3.6"));
        assert!(!is_complete("3.6 3.5 3.6"));
        assert!(!is_complete(""));
    }
}
