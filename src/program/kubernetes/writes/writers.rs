//! Finds the request that has caused a change of the store.
//!
//! The response to a write has the revision and the UID of its object, and that to a delete has the UID. If the audit
//! log allows several requests, all are named. Nothing is concluded from `managedFields`.

use std::collections::HashMap;
use std::io;

use kvorum::pb::mvccpb::KeyValue;
use kvorum::saved_state::{Change, ChangeKind, Store};
use kvorum_testing::saved_state::kubernetes::{decode, is_encrypted};

use super::audit::{Audit, Reset};
use super::request::{Outcome, Request};
use crate::program::json::text;

/// One revision of one key.
pub(crate) struct Write {
    pub(super) revision: i64,
    /// Empty unless the value is a Kubernetes object.
    pub(super) uid: String,
    is_encrypted: bool,
    pub(crate) change: Change,
}

impl Write {
    pub(crate) fn new(
        revision: i64,
        previous: Option<&KeyValue>,
        current: Option<KeyValue>,
        shows_secrets: bool,
    ) -> Write {
        let object = current.as_ref().or(previous).and_then(|kv| decode(&kv.value));
        let uid = text(&object.unwrap_or_default(), "/metadata/uid").to_owned();
        let is_encrypted = current.as_ref().is_some_and(|kv| is_encrypted(&kv.value));
        Write {
            revision,
            uid,
            is_encrypted,
            change: Change::between(previous, current, shows_secrets),
        }
    }

    pub(super) fn changes_field(&self, prefix: &str) -> bool {
        self.change.fields.iter().any(|field| field.path.starts_with(prefix))
    }
}

/// What an outcome says about the changes that it can have caused.
#[derive(PartialEq, Eq, Hash)]
enum Claim {
    Revision(i64),
    /// These two have a UID.
    Deletion(String),
    DeletionWithOthers(String),
    /// These two have the `NAMESPACE/NAME` of a pod.
    Binding(String),
    Eviction(String),
}

pub(crate) struct Writers {
    /// In the order in which they have ended.
    pub(super) requests: Vec<Request>,
    /// The oldest first.
    pub(super) resets: Vec<Reset>,
    /// Positions in `requests`.
    claims: HashMap<Claim, Vec<usize>>,
}

impl Writers {
    /// Knows the requests that have ended so far. Blocks.
    pub(crate) async fn read(audit: &Audit, store: &impl Store) -> io::Result<Writers> {
        Ok(Writers::new(audit.requests()?, audit.resets(store).await))
    }

    pub(super) fn new(mut requests: Vec<Request>, resets: Vec<Reset>) -> Writers {
        mark_unchanged(&mut requests, &resets);
        let mut claims: HashMap<Claim, Vec<usize>> = HashMap::new();
        for (at, request) in requests.iter().enumerate() {
            let mut add = |claim| claims.entry(claim).or_default().push(at);
            match &request.outcome {
                Outcome::Stored { revision, .. } => add(Claim::Revision(*revision)),
                Outcome::Deleted(uid) => add(Claim::Deletion(uid.clone())),
                Outcome::DeletedCollection(uids) => {
                    uids.iter().for_each(|uid| add(Claim::DeletionWithOthers(uid.clone())));
                }
                Outcome::Bound => add(Claim::Binding(request.name.clone())),
                Outcome::Evicted => add(Claim::Eviction(request.name.clone())),
                Outcome::Refused { .. } | Outcome::Unchanged => {}
            }
        }
        Writers { requests, resets, claims }
    }

    /// As in `manager`, or `manager or kubectl`. `None` if the writer has not used the API server.
    pub(crate) fn name(&self, write: &Write) -> Option<String> {
        let mut names = Vec::from_iter(self.causes(write).iter().map(|one| one.writer.as_str()));
        if self.is_during_reset(write.revision) {
            names.push("reset");
        }
        names.sort_unstable();
        names.dedup();
        (!names.is_empty()).then(|| names.join(" or "))
    }

    pub(super) fn is_during_reset(&self, revision: i64) -> bool {
        let at = self.resets.partition_point(|reset| reset.after < revision);
        self.resets.get(at).is_some_and(|reset| reset.before < revision)
    }

    /// The requests that can have caused a write.
    pub(super) fn causes(&self, write: &Write) -> Vec<&Request> {
        let Write { revision, uid, is_encrypted, change } = write;
        let mut direct = self.with(&Claim::Revision(*revision));
        direct.retain(|request| match &request.outcome {
            Outcome::Stored { uid: own, .. } => own == uid || *is_encrypted,
            _ => false,
        });
        if !direct.is_empty() || uid.is_empty() {
            return direct;
        }
        let pod = change.object.as_ref().filter(|object| object.kind == "Pod");
        let pod = pod.map(|pod| format!("{}/{}", pod.namespace, pod.name)).unwrap_or_default();
        let (alone, with_others) =
            (Claim::Deletion(uid.clone()), Claim::DeletionWithOthers(uid.clone()));
        // The request that begins a deletion is not the one that ends it, unless there is no other.
        let claims = if change.kind == ChangeKind::Deleted {
            vec![alone, with_others, Claim::Eviction(pod)]
        } else if write.changes_field(".metadata.deletionTimestamp") {
            vec![with_others, Claim::Eviction(pod), alone]
        } else if write.changes_field(".metadata.deletionGracePeriodSeconds") {
            vec![alone]
        } else if write.changes_field(".spec.nodeName") {
            vec![Claim::Binding(pod)]
        } else {
            vec![Claim::Eviction(pod)]
        };
        let mut found = claims.iter().map(|claim| self.of_same_test(claim, *revision));
        let mut causes = found.find(|requests| !requests.is_empty()).unwrap_or_default();
        if change.kind != ChangeKind::Deleted {
            // A later request has found the deletion in progress.
            let first_end = causes.first().map(|first| first.ended);
            causes.retain(|request| Some(request.began) <= first_end);
        }
        causes
    }

    /// A reset brings an object back with its UID, so each test can delete it.
    fn of_same_test(&self, claim: &Claim, revision: i64) -> Vec<&Request> {
        let (earlier, later) =
            self.resets.split_at(self.resets.partition_point(|reset| reset.after < revision));
        let mut requests = self.with(claim);
        requests.retain(|request| {
            earlier.last().is_none_or(|reset| reset.ended <= request.ended)
                && later.first().is_none_or(|reset| request.began <= reset.ended)
        });
        requests
    }

    fn with(&self, claim: &Claim) -> Vec<&Request> {
        let positions = self.claims.get(claim).into_iter().flatten();
        positions.filter_map(|at| self.requests.get(*at)).collect()
    }
}

/// A write without effect gets the current revision of its object too. It is known by that the store had reached this
/// revision before the request began.
fn mark_unchanged(requests: &mut [Request], resets: &[Reset]) {
    let responses = requests.iter().filter_map(|request| match request.outcome {
        Outcome::Stored { revision, .. } => Some((request.ended, revision)),
        _ => None,
    });
    let mut reached =
        Vec::from_iter(responses.chain(resets.iter().map(|reset| (reset.ended, reset.after))));
    reached.sort_unstable();
    let mut highest = 0;
    for (_, revision) in &mut reached {
        highest = highest.max(*revision);
        *revision = highest;
    }
    for request in requests {
        let earlier =
            reached.split_at(reached.partition_point(|(time, _)| *time < request.began)).0;
        if let (Outcome::Stored { revision, .. }, Some((_, highest))) =
            (&request.outcome, earlier.last())
            && revision <= highest
        {
            request.outcome = Outcome::Unchanged;
        }
    }
}
