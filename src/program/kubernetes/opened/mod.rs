//! `--open`: an API server that shows a snapshot of a failed test or of a real cluster, and acts on nothing.
//!
//! - The store gets a copy of the file, with the original revisions, and without leases that could expire.
//! - No controller runs, and clients can only read. The roles in the file give nobody any rights.
//! - The API server sends all connections to webhooks, Services and nodes to a proxy that refuses them.
//!
//! `inventory` finds what the file has, `notes` says what this API server cannot show, and `command` is the command
//! line that a failed test prints.

pub(super) mod command;
mod inventory;
mod notes;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kvorum::config::Config;
use kvorum::pb::mvccpb::KeyValue;
use kvorum_testing::members::directory::Directory;
use serde_json::{Value, json};

pub(super) use self::inventory::Inventory;
pub(super) use self::notes::{warn_of_encryption, warn_of_the_rest};
use super::credentials::READER;
use super::flags::flag;
use super::snapshot::{Revisions, Snapshot};
use super::unwritable;
use crate::program::json::text;

/// Keys with the addresses of the cluster's own API servers.
const ADDRESSES: [&str; 2] = ["/masterleases/", "/peerserverleases/"];
/// With this finalizer on a deleted CRD, the API server itself would delete the custom objects. It gets another name.
const CRD_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
const PAUSED_CRD_FINALIZER: &str = "kvorum/customresourcecleanup";
/// A backup can be larger than the default quota.
const QUOTA_BYTES: i64 = 1 << 40;

/// What `--open` and `--at` name.
pub(crate) struct Opened {
    pub(crate) file: PathBuf,
    pub(crate) revision: Option<i64>,
}

/// The copy from which the store starts. Dropping it deletes it.
pub(super) struct Prepared {
    directory: Directory,
    pub(super) inventory: Inventory,
}

impl Opened {
    /// Blocks.
    pub(super) fn prepare(&self) -> Result<Prepared, String> {
        if self.file.is_dir() {
            return Err(format!(
                "{} is a directory; give a snapshot file, or member/snap/db from the data directory of a stopped etcd",
                self.file.display()
            ));
        }
        let (name, snapshot) = (self.file.display(), Snapshot::open(&self.file)?);
        let (inventory, Revisions { oldest, newest }) =
            Inventory::read(&snapshot, self.revision.unwrap_or(i64::MAX))?;
        let revision = self.revision.unwrap_or(newest);
        if !(oldest..=newest).contains(&revision) {
            return Err(format!(
                "--at={revision}: {name} has only the revisions from {oldest} to {newest}; give one of them"
            ));
        }
        let inventory = inventory.ok_or_else(|| {
            format!(
                "{name} has no Kubernetes objects. To read other keys, start `kvorum --initial-snapshot` with it"
            )
        })?;
        let parent = std::env::temp_dir();
        let directory =
            Directory::temporary_in(&parent).map_err(|error| unwritable(&parent, &error))?;
        let prepared = Prepared { directory, inventory };
        let mut copy =
            File::create(prepared.file()).map_err(|error| unwritable(&parent, &error))?;
        let prefix = &prepared.inventory.prefix;
        snapshot
            .copy(
                Revisions { oldest, newest: revision },
                |kv| without_effects(kv, prefix),
                &mut copy,
            )
            .map_err(|error| unwritable(&parent, &io::Error::other(error)))?;
        Ok(prepared)
    }
}

impl Prepared {
    fn file(&self) -> PathBuf {
        self.directory.path().join("snapshot.db")
    }

    /// Deletes the copy, which the store needs only for its start.
    pub(super) fn into_inventory(self) -> Inventory {
        self.inventory
    }

    /// Changes the configuration of the member.
    pub(super) fn settings(&self) -> impl Fn(&mut Config) + use<> {
        let file = self.file();
        move |member| {
            member.initial_snapshot = Some(file.clone());
            member.initial_snapshot_bump_revision = Some(0);
            member.quota_backend_bytes = QUOTA_BYTES;
        }
    }
}

fn without_effects(kv: KeyValue, prefix: &str) -> Option<KeyValue> {
    let name = kv.key.strip_prefix(prefix.as_bytes()).unwrap_or_default();
    if ADDRESSES.iter().any(|start| name.starts_with(start.as_bytes())) {
        return None;
    }
    if !name.starts_with(inventory::CRDS.as_bytes()) {
        return Some(kv);
    }
    let mut crd: Value = serde_json::from_slice(&kv.value).unwrap_or_default();
    if text(&crd, "/metadata/deletionTimestamp").is_empty() {
        return Some(kv);
    }
    let finalizers = crd.pointer_mut("/metadata/finalizers").and_then(Value::as_array_mut);
    for finalizer in finalizers.into_iter().flatten().filter(|name| *name == CRD_FINALIZER) {
        *finalizer = PAUSED_CRD_FINALIZER.into();
    }
    Some(KeyValue { value: crd.to_string().into(), ..kv })
}

/// Writes the policy that lets clients only read, and returns the API server's flags.
pub(super) fn api_server_flags(
    directory: &Path,
    inventory: &Inventory,
) -> io::Result<Vec<OsString>> {
    let rule = |spec: Value| {
        let rule = json!({ "apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": spec });
        format!("{rule}\n")
    };
    let rules = [
        json!({ "user": READER, "readonly": true, "apiGroup": "*", "namespace": "*", "resource": "*", "nonResourcePath": "*" }),
        // k9s and `kubectl auth can-i` ask for their rights with this.
        json!({ "user": READER, "apiGroup": "authorization.k8s.io", "resource": "selfsubjectaccessreviews" }),
    ];
    let policy = directory.join("read-only.jsonl");
    fs::write(&policy, rules.map(rule).concat())?;
    Ok(vec![
        flag("authorization-mode", "ABAC"),
        flag("authorization-policy-file", policy),
        flag("etcd-prefix", &inventory.prefix),
        // These would act on the API server's own writes, such as that of its Lease.
        flag("disable-admission-plugins", "MutatingAdmissionWebhook,ValidatingAdmissionWebhook"),
        // `kvorum history` needs the earlier revisions.
        flag("etcd-compaction-interval", "0"),
        // A cache would hold the whole cluster in memory, and never begin to work if one object cannot be read.
        flag("watch-cache", "false"),
        // The limits in the file would apply to the reader.
        flag("enable-priority-and-fairness", "false"),
    ])
}
