//! Answers a node that wants to join, with the membership calls that a client would use.

use futures_util::future::join_all;

use super::{Credentials, Engine};
use crate::error::Error;
use crate::invariant::Must as _;
use crate::pb::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};
use crate::pb::kvorumpb::join_response::Outcome;
use crate::pb::kvorumpb::{JoinRequest, MemberRecord, Obstacle};
use crate::state::Access;
use crate::state::reconfig::join::{self, JoinStep};
use crate::state::reconfig::peer_urls;

impl Engine {
    /// Handles one request of a joining node, with at most one membership change. The node calls again until it is
    /// added or rejected.
    #[doc(hidden)]
    pub async fn join_step(
        &self,
        mut node: JoinRequest,
        caller: Credentials,
    ) -> Result<Outcome, Error> {
        // Until this member has caught up, its record of its own URLs can be stale.
        if !self.parts.shared.published.has_caught_up() {
            return Err(Error::NoLeader);
        }
        // This member may have yet to learn that authentication is enabled.
        self.linearizable_barrier().await?;
        let has_auth = self.auth_status().enabled;
        // The node's request is checked like a client's: it logs in if authentication is enabled, and needs root.
        let token = match node.login.take() {
            Some(login) if has_auth => {
                Some(self.for_client(caller.clone(), None).await.authenticate(login).await?.token)
            }
            _ => None,
        };
        let client = self.for_client(Credentials { token, ..caller }, None).await;
        client.authorize(Access::Root)?;
        node.peer_urls = peer_urls(&node.peer_urls)?;

        let members = self.member_records();
        let max_learners = self.parts.limits.max_learners;
        // An obstacle is a member with the node's name or peer URL or, at the learner limit, another unfinished join.
        // It can be removed only if it no longer runs.
        let is_gone = match join::obstacle(&members, &node, max_learners) {
            Some(member) => self.is_gone(&members, member.id).await,
            None => false,
        };
        let step = join::next_step(&members, &node, max_learners, is_gone);
        // The membership changes only if the node is reachable: it must confirm the bytes of `proof` at one of its peer
        // URLs.
        if matches!(step, JoinStep::Add(_) | JoinStep::Remove(_))
            && let Err(reason) = self.peers().reach_node(&node.peer_urls, &node.proof).await
        {
            return Ok(Outcome::Unreachable(reason));
        }
        Ok(match step {
            JoinStep::Add(max_learners) => {
                let request = MemberAddRequest { peer_ur_ls: node.peer_urls, is_learner: true };
                let added = client.add_member_with_limit(request, max_learners).await?;
                Outcome::Added(added.member.must("the response has the new member").id)
            }
            JoinStep::Remove(id) => {
                client.member_remove(MemberRemoveRequest { id }).await?;
                Outcome::Removed(id)
            }
            JoinStep::WaitFor(id) => Outcome::WaitsFor(Obstacle { id, is_gone }),
            JoinStep::Refuse(reason) => Outcome::Refused(reason),
        })
    }

    /// Asks the other voters to probe member `id`. True if a quorum responds and none finds a sign that it runs.
    async fn is_gone(&self, members: &[MemberRecord], id: u64) -> bool {
        let voters = members.iter().filter(|member| !member.is_learner && member.id != id);
        let answers = join_all(voters.map(|voter| self.peers().ask_may_run(voter.id, id))).await;
        // A voter that did not respond yields `None`, and does not count towards the quorum.
        let may_run: Vec<bool> = answers.into_iter().flatten().collect();
        id != self.member_id() && join::is_gone(members, &may_run)
    }
}
