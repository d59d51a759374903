//! The start of a node with `auto`, one call at a time. So its first answers can be outdated when it decides.

use std::mem;

use super::Auto;
use crate::pb::kvorumpb::member_change::Change;
use crate::pb::kvorumpb::{JoinRequest, MemberRecord};
use crate::simulation::operator::host::{self, urls};
use crate::simulation::operator::site::{host_of, require};
use crate::simulation::{Failure, Planted};
use crate::startup::decision::{
    Answer, Answers, Decision, Directory, Flags, Mode, decide, interrupted_join, nodes_to_ask,
};
use crate::startup::recover::Bootstrap;
use crate::state::reconfig::join::{JoinStep, next_step, obstacle};

/// A process that has read its directory, and whose member does not run yet.
pub(super) struct Starting {
    flags: Flags,
    directory: Directory,
    activity: Activity,
}

enum Activity {
    /// It asks the other nodes. The number counts its calls in this round.
    Asking(usize, Answers),
    /// It asks the cluster to add it with this ID.
    Joining(u64),
}

impl Starting {
    fn ask_again(self) -> Option<Starting> {
        Some(Starting { activity: Activity::Asking(0, Answers::default()), ..self })
    }
}

impl Auto<'_> {
    /// Lets a node whose member does not run take one step.
    pub(super) fn step(&mut self, host: usize) -> Result<(), Failure> {
        let Some(mut node) = self.starting[host].take() else {
            let flags = &self.operator.site.hosts[host].flags;
            let mode = if flags.force_new_cluster { Mode::Existing } else { Mode::Auto };
            let flags = Flags::new(mode, flags);
            let directory = self.operator.site.hosts[host].read_directory()?;
            let activity = Activity::Asking(0, Answers::default());
            self.starting[host] = Some(Starting { flags, directory, activity });
            return Ok(());
        };
        let next = match &mut node.activity {
            Activity::Joining(id) => {
                let id = *id;
                self.join(host, node, id)?
            }
            Activity::Asking(calls, answers) => {
                match nodes_to_ask(&node.flags, &node.directory).get(*calls) {
                    Some(other) => {
                        let url = other.urls[0].clone();
                        *calls += 1;
                        // The call can reach this node itself.
                        self.starting[host] = Some(node);
                        self.call(host, &url);
                        return Ok(());
                    }
                    None => {
                        let answers = mem::take(answers);
                        self.decide(host, node, answers)?
                    }
                }
            }
        };
        self.starting[host] = next;
        Ok(())
    }

    fn call(&mut self, host: usize, url: &str) {
        let answer = self.answer_at(url);
        if let Some(Starting { activity: Activity::Asking(_, answers), .. }) =
            &mut self.starting[host]
        {
            answers.received.extend(answer);
        }
    }

    fn answer_at(&self, url: &str) -> Option<Answer> {
        let site = &self.operator.site;
        let host = site.dns[host_of(&[url.to_owned()])]?;
        let Some(Starting { flags, directory, .. }) = &self.starting[host] else {
            return site.answer_at(url, host);
        };
        let mut answer =
            Answer { url: url.to_owned(), cluster: flags.answer(directory), ..Answer::default() };
        if let Directory::Member(own) = directory {
            answer.directories = own.cluster.directories.advertised_ids();
        }
        Some(answer)
    }

    /// Carries out the decision after a round of calls. Returns the node if it is still starting.
    fn decide(
        &mut self,
        host: usize,
        mut node: Starting,
        mut answers: Answers,
    ) -> Result<Option<Starting>, Failure> {
        if let Some(id) = interrupted_join(&node.flags, &node.directory) {
            let mut runs = self.operator.site.hosts.iter().filter_map(|host| host.run.as_ref());
            answers.was_removed = runs.any(|run| run.life.shared.published.is_removed(id));
        }
        let mut flags = node.flags.clone();
        self.plant_bug(&mut flags, &mut node.directory, &mut answers);
        match decide(&flags, &node.directory, &answers) {
            Decision::Wait(_) => return Ok(node.ask_again()),
            Decision::Join { .. } => {
                let activity = Activity::Joining(self.operator.site.random.next());
                return Ok(Some(Starting { activity, ..node }));
            }
            Decision::Discard => {
                self.operator.site.hosts[host].directory = None;
                return Ok(Starting { directory: Directory::Empty, ..node }.ask_again());
            }
            Decision::Create => {
                self.operator.done.push(format!("create m{host}"));
                self.create(host, &self.operator.site.hosts[host].flags.clone())?;
            }
            Decision::Restart => self.operator.site.start_member(host, false)?,
            Decision::Force => {
                self.operator.done.push(format!("force m{host}"));
                self.operator.site.start_member(host, true)?;
            }
            // The process ends, and its supervisor starts it again.
            Decision::Refuse(_) => {}
            Decision::StartAsAdded(..) => require(false, "a node with auto needs no member add")?,
        }
        Ok(None)
    }

    /// Hides from the decision what the planted bug overlooks.
    fn plant_bug(&self, flags: &mut Flags, directory: &mut Directory, answers: &mut Answers) {
        match (self.planted, directory) {
            (Planted::CreatesBesideSilentNodes, _) => {
                flags
                    .others
                    .retain(|node| answers.received.iter().any(|of| node.urls.contains(&of.url)));
            }
            (Planted::TakesAnswersByAddress, _) => {
                answers.received.iter_mut().for_each(|answer| answer.cluster.responder = None);
            }
            (Planted::ServesRestoredBesideSilentNodes, Directory::Member(own)) => {
                own.begins_with_restore = false
            }
            _ => {}
        }
    }

    fn create(&mut self, host: usize, flags: &Bootstrap) -> Result<(), Failure> {
        let site = &mut self.operator.site;
        let directory =
            host::Directory::create(flags, false, &mut site.random).expect("valid flags");
        site.hosts[host].directory = Some(directory);
        site.start_member(host, false)
    }

    /// Makes one call of a join.
    fn join(&mut self, host: usize, node: Starting, id: u64) -> Result<Option<Starting>, Failure> {
        // A join that stalls begins again with the questions. The cluster adds only a node that it reaches.
        let is_reachable = self.operator.site.dns[host] == Some(host);
        let Some(leader) = self.leader().filter(|_| is_reachable) else {
            return Ok(node.ask_again());
        };
        let cluster = self.operator.site.answer(leader).expect("the leader runs");
        self.operator.members.clone_from(&cluster.members);
        if cluster.members.iter().any(|member| member.id == id) {
            self.operator.done.push(format!("join m{host}"));
            let flags = self.operator.site.hosts[host].flags.clone();
            self.create(host, &flags.as_added(id, cluster))?;
            return Ok(None);
        }
        let (name, peer_urls) = (format!("m{host}"), urls(host));
        let request = JoinRequest { name, has_own_name: true, peer_urls, ..JoinRequest::default() };
        let max_learners = self.starting.len() as u64;
        let is_gone = obstacle(&cluster.members, &request, max_learners)
            .is_some_and(|member| self.operator.is_gone(member));
        match next_step(&cluster.members, &request, max_learners, is_gone) {
            JoinStep::WaitFor(_) => {}
            JoinStep::Refuse(reason) => require(false, &format!("no node is refused: {reason}"))?,
            JoinStep::Remove(earlier) => self.change(leader, Change::Remove(earlier)),
            JoinStep::Add(_) => {
                let peer_urls = request.peer_urls;
                let learner =
                    MemberRecord { id, peer_urls, is_learner: true, ..Default::default() };
                self.change(leader, Change::Add(learner));
            }
        }
        Ok(Some(node))
    }
}
