//! Decides what a node without data does with `--initial-cluster-state=auto`. There is no I/O here, so the simulation
//! runs the same rules.
//!
//! The node asks every other node of `--initial-cluster`. The first row that matches applies:
//!
//! | answers                                                                          | decision |
//! |----------------------------------------------------------------------------------|----------|
//! | members of different clusters                                                    | wait     |
//! | each one is empty, or in the same new cluster and has never heard from this node | create   |
//! | a member of an established cluster                                               | join     |
//! | any others                                                                       | wait     |
//!
//! A member is *used* if it has published its URLs, or if the ID of its directory is known. A cluster is *established*
//! if its unused voters are not a majority. Nodes that create their data late therefore cannot elect a leader that
//! lacks the cluster's data. A used member is never created again, because it has lost its votes.

use crate::log::Identity;
use crate::pb::kvorumpb::{MemberRecord, MembersResponse};
use crate::peer::directories::DirectoryIds;
use crate::state::reconfig::quorum;

/// The member that a node would create from its flags.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Founder {
    pub(crate) identity: Identity,
    /// The applied index of its first state, which is higher with `--initial-snapshot`.
    pub(crate) first_index: u64,
}

/// What a node has answered to the call `Members`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Answer {
    pub(crate) cluster: MembersResponse,
    pub(crate) directories: DirectoryIds,
}

/// The result of [`Founder::decide`]. A number is the position of a node's answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Create,
    /// Join the cluster of these nodes.
    Join(Vec<usize>),
    /// Ask again, because of these nodes.
    Wait(Vec<(usize, Objection)>),
}

/// Why the answer of a node does not allow creating the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Objection {
    #[error("does not answer, and may have the data; start it, or see its log")]
    Silent,
    #[error(
        "would create another cluster; give all nodes the same --initial-cluster, --initial-cluster-token and \
         --initial-snapshot"
    )]
    OtherFlags,
    #[error(
        "has data of a cluster that has no majority yet; if it was restored, restore the other nodes too, or start \
         it once with --force-new-cluster"
    )]
    HasData,
    #[error(
        "is a member of another cluster than the other nodes; stop the members whose data you do not need"
    )]
    OtherCluster,
}

impl Answer {
    fn is_empty(&self) -> bool {
        self.cluster.members.is_empty()
    }

    fn is_used(&self, member: &MemberRecord) -> bool {
        !member.client_urls.is_empty() || self.directories.get(member.id).is_some()
    }

    fn is_established(&self) -> bool {
        let voters = self.cluster.members.iter().filter(|member| !member.is_learner);
        let unused = voters.clone().filter(|voter| !self.is_used(voter));
        !self.is_empty() && unused.count() < quorum(voters.count())
    }

    fn contradicts(&self, other: &Answer) -> bool {
        self.cluster.cluster_id != other.cluster.cluster_id
            || !self.directories.conflicts(&other.directories).is_empty()
    }
}

impl Founder {
    /// What this node answers while it has no data.
    pub(crate) fn answer(self) -> MembersResponse {
        MembersResponse {
            cluster_id: self.identity.cluster_id,
            applied_index: self.first_index,
            ..MembersResponse::default()
        }
    }

    /// `answers` has one item for each other node: `None` if that is silent.
    pub(crate) fn decide(self, answers: &[Option<Answer>]) -> Decision {
        let mut established: Vec<(usize, &Answer)> = Vec::new();
        let mut objections = Vec::new();
        for (node, answer) in answers.iter().enumerate() {
            if let Some(objection) = self.objection(answer.as_ref()) {
                objections.push((node, objection));
            }
            if let Some(answer) = answer.as_ref().filter(|answer| answer.is_established()) {
                if established.iter().any(|(_, earlier)| earlier.contradicts(answer)) {
                    return Decision::Wait(vec![(node, Objection::OtherCluster)]);
                }
                established.push((node, answer));
            }
        }
        if objections.is_empty() {
            Decision::Create
        } else if established.is_empty() {
            Decision::Wait(objections)
        } else {
            Decision::Join(established.into_iter().map(|(node, _)| node).collect())
        }
    }

    fn objection(self, answer: Option<&Answer>) -> Option<Objection> {
        let Some(answer) = answer else { return Some(Objection::Silent) };
        let MembersResponse { cluster_id, members, applied_index, .. } = &answer.cluster;
        if *cluster_id != self.identity.cluster_id {
            return Some(Objection::OtherFlags);
        }
        let has_same_start = *applied_index == self.first_index;
        if answer.is_empty() {
            return if has_same_start { None } else { Some(Objection::OtherFlags) };
        }
        let is_just_created =
            has_same_start && !members.iter().any(|member| answer.is_used(member));
        if is_just_created {
            return None;
        }
        // The others elect a leader as soon as they are a majority, so the last node usually gets here.
        let own = members.iter().find(|member| member.id == self.identity.member_id);
        let is_own_unused = own.is_some_and(|own| !answer.is_used(own));
        if is_own_unused && answer.is_established() { None } else { Some(Objection::HasData) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The member 1 of the cluster 7, whose other members are 2 and 3.
    const FOUNDER: Founder =
        Founder { identity: Identity { cluster_id: 7, member_id: 1 }, first_index: 1 };

    fn empty() -> Answer {
        Answer { cluster: FOUNDER.answer(), ..Answer::default() }
    }

    /// A member that knows the directories in this text.
    fn member(applied_index: u64, directories: &str) -> Answer {
        let members = [1, 2, 3].map(|id| MemberRecord { id, ..MemberRecord::default() }).to_vec();
        let cluster = MembersResponse { members, applied_index, ..FOUNDER.answer() };
        Answer { cluster, directories: DirectoryIds::parse(directories).unwrap() }
    }

    fn of_other_cluster(mut answer: Answer) -> Answer {
        answer.cluster.cluster_id = 8;
        answer
    }

    #[test]
    fn a_cluster_is_created_only_if_no_node_can_have_data_that_it_would_lack() {
        use Decision::{Create, Join, Wait};
        use Objection::{HasData, OtherCluster, OtherFlags, Silent};
        let (running, late) = (member(9, "1=a,2=b,3=c"), member(9, "2=b,3=c"));
        let mut published = late.clone();
        published.cluster.members[0].client_urls = vec!["http://a:2379".to_owned()];
        let mut restores = empty();
        restores.cluster.applied_index = 2;
        for (case, second, third, expected) in [
            ("all are empty", empty(), Some(empty()), Create),
            ("one was first", member(1, ""), Some(empty()), Create),
            ("this one is late", late.clone(), Some(late.clone()), Create),
            ("one is silent", empty(), None, Wait(vec![(1, Silent)])),
            ("one was first, one is silent", member(1, ""), None, Wait(vec![(1, Silent)])),
            ("the silent one may know this one", late.clone(), None, Join(vec![0])),
            ("this one has voted", late.clone(), Some(running.clone()), Join(vec![0, 1])),
            ("this one has published", published, Some(empty()), Join(vec![0])),
            ("the majority is lost", empty(), Some(running.clone()), Join(vec![1])),
            ("the list has grown", of_other_cluster(late), Some(empty()), Join(vec![0])),
            ("one was restored", member(2, ""), Some(empty()), Wait(vec![(0, HasData)])),
            ("one will restore", restores, Some(empty()), Wait(vec![(0, OtherFlags)])),
            (
                "another token",
                empty(),
                Some(of_other_cluster(empty())),
                Wait(vec![(1, OtherFlags)]),
            ),
            ("two clusters", running, Some(member(9, "1=a,3=d")), Wait(vec![(1, OtherCluster)])),
        ] {
            assert_eq!(FOUNDER.decide(&[Some(second), third]), expected, "{case}");
        }
    }
}
