//! The hosts and the network between them. In one round, each member has a tick, connects to its peers as a
//! link and the peer port do, and sends its messages.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;

use super::super::member::Transfer;
use super::super::random::Random;
use super::super::{Failure, Planted};
use super::host::{Advice, Defect, Directory, Host, Run, TIMING, other_urls, urls};
use super::splits::{Splits, has_leader};
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::{MemberPublish, MemberRecord, MembersResponse, Responder, SnapshotBegin};
use crate::peer::directories::Refused;
use crate::raft::{Kind, Outgoing, Promise};
use crate::runtime::membership_watch::members_to_connect;
use crate::runtime::messages::RaftInput;
use crate::startup::decision::{
    Answer, Answers, Decision, Flags, Mode, Refusal, decide, interrupted_join, nodes_to_ask,
};

pub(super) const HOSTS: usize = 5;

pub(super) struct Site {
    pub(super) hosts: [Host; HOSTS],
    /// For the name of each host, the host that has the address to which DNS resolves it.
    pub(super) dns: [Option<usize>; HOSTS],
    pub(super) random: Random,
    planted: Planted,
    pub(super) splits: Splits,
    now: u64,
    /// The leader of each cluster and term.
    leaders: BTreeMap<(u64, u64), u64>,
}

pub(super) fn host_of(peer_urls: &[String]) -> usize {
    (0..HOSTS)
        .find(|host| urls(*host) == peer_urls || other_urls(*host) == peer_urls)
        .expect("the URL of a host")
}

pub(super) fn require(holds: bool, rule: &str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure::Violation(format!("not true: {rule}"))) }
}

impl Site {
    pub(super) fn new(seed: u64, planted: Planted) -> Site {
        let (hosts, splits, leaders) = Default::default();
        let dns = std::array::from_fn(Some);
        Site { hosts, dns, random: Random::new(seed), planted, splits, now: 0, leaders }
    }

    pub(super) fn run(&mut self, host: usize) -> &mut Run {
        self.hosts[host].run.as_mut().expect("it runs")
    }

    fn directory(&mut self, host: usize) -> &mut Directory {
        self.hosts[host].directory.as_mut().expect("a directory")
    }

    /// Cuts the power of a host. Its supervisor may start the member again.
    pub(super) fn kill(&mut self, host: usize) {
        let Some(run) = self.hosts[host].run.take() else { return };
        run.life.installs.iter().for_each(|(transfer, _)| self.sent(*transfer, false));
        drop(run);
        self.hosts[host].directory.iter().for_each(|of| of.disk.cut_power(&mut self.random));
        for other in self.hosts.iter_mut().filter_map(|other| other.run.as_mut()) {
            other.links.retain(|_, to| *to != host);
        }
    }

    fn stop(&mut self, host: usize) {
        self.hosts[host].advice = Some(Advice::Replace);
        self.kill(host);
    }

    pub(super) fn round(&mut self) -> Result<(), Failure> {
        self.now += TIMING.tick.as_micros() as u64;
        for host in 0..HOSTS {
            if self.hosts[host].run.is_some() {
                self.work(host)?;
            } else if self.hosts[host].is_enabled && self.random.chance(200) {
                self.start(host)?;
            }
        }
        let mut calls = Vec::new();
        for (host, run) in
            self.hosts.iter().enumerate().filter_map(|(at, host)| Some((at, host.run.as_ref()?)))
        {
            for peer in run.members() {
                let is_peer = |to: &usize| self.hosts[*to].run.iter().any(|run| run.id == peer.id);
                calls.extend(self.listener(&peer.peer_urls).filter(is_peer).map(|to| (host, to)));
            }
        }
        require(
            self.splits.end_soon(&self.hosts, &calls),
            "only one of two clusters that meet acknowledges writes",
        )
    }

    /// The host whose member accepts connections at these URLs.
    fn listener(&self, peer_urls: &[String]) -> Option<usize> {
        let named = host_of(peer_urls);
        let host = self.dns[named]?;
        let Host { run, defect, has_moved, .. } = &self.hosts[host];
        let listened = if *has_moved { other_urls(named) } else { urls(named) };
        (run.is_some() && *defect != Some(Defect::WrongAddress) && listened == peer_urls)
            .then_some(host)
    }

    /// The host of `peer`, if it offers a reverse connection to `host`.
    fn reverse(&self, host: usize, peer: &MemberRecord) -> Option<usize> {
        let other = host_of(&peer.peer_urls);
        let run =
            self.hosts[other].run.as_ref().filter(|run| run.id == peer.id && run.applied() > 0)?;
        let is_connected = run.links.values().any(|to| *to == host);
        (is_connected && self.planted != Planted::NoReverseConnections).then_some(other)
    }

    /// What a host answers to `Members`.
    pub(super) fn answer(&self, host: usize) -> Option<MembersResponse> {
        let run = self.hosts[host].run.as_ref()?;
        let (cluster_id, members) = (run.life.shared.identity.cluster_id, run.members());
        let applied_index = run.applied();
        Some(MembersResponse { cluster_id, members, applied_index, ..Default::default() })
    }

    /// What the running member on `host` answers to a starting node that has called `url`.
    pub(super) fn answer_at(&self, url: &str, host: usize) -> Option<Answer> {
        let run = self.hosts[host].run.as_ref()?;
        let responder = Some(Responder {
            member_id: run.id,
            name: format!("m{host}"),
            peer_urls: urls(host),
            has_leader: has_leader(&self.hosts, host),
            last_removed: run.life.shared.published.last_removed(),
            ..Responder::default()
        });
        let cluster = MembersResponse { responder, ..self.answer(host)? };
        Some(Answer { url: url.to_owned(), cluster, directories: run.known.advertised_ids() })
    }

    /// Asks the other nodes for a host that has etcd's flags or `--join`, and decides what its start does. Returns
    /// `None` if the member list that it gets does not fit its flags.
    pub(super) fn decide(&mut self, host: usize) -> Result<Option<Decision>, Failure> {
        let Host { flags: bootstrap, join, .. } = &self.hosts[host];
        let flags = if !join.is_empty() {
            Flags::joining(bootstrap, urls(host), join)
        } else if bootstrap.joins {
            Flags::new(Mode::Existing, bootstrap)
        } else {
            Flags::new(Mode::New, bootstrap)
        };
        let directory = self.hosts[host].read_directory()?;
        // A start is one step here, so the waits that end by themselves are over.
        let mut answers = Answers { waited: Duration::MAX, ..Answers::default() };
        for node in nodes_to_ask(&flags, &directory) {
            let answer = self.listener(&node.urls).and_then(|to| self.answer_at(&node.urls[0], to));
            answers.received.extend(answer);
        }
        if let Some(id) = interrupted_join(&flags, &directory) {
            let listeners = flags.others.iter().filter_map(|node| self.listener(&node.urls));
            let mut runs = listeners.filter_map(|to| self.hosts[to].run.as_ref());
            answers.was_removed = runs.any(|run| run.life.shared.published.is_removed(id));
        }
        // For an empty node with `existing`, only the first answer counts, and any peer can be the first.
        let first = self.random.index(answers.received.len().max(1));
        if flags.mode == Mode::Existing && self.hosts[host].directory.is_none() {
            answers.received = Vec::from_iter(answers.received.get(first).cloned());
            if let Some(answer) = answers.received.first() {
                let Ok(id) = bootstrap.added_id(&answer.cluster) else { return Ok(None) };
                answers.added_id = Some(id);
            }
        }
        Ok(Some(decide(&flags, &directory, &answers)))
    }

    /// Starts a host that has etcd's flags or `--join`. `--force-new-cluster` is used once.
    pub(super) fn start(&mut self, host: usize) -> Result<(), Failure> {
        let decision = self.decide(host)?;
        let mut bootstrap = self.hosts[host].flags.clone();
        self.hosts[host].flags.force_new_cluster = false;
        match decision {
            Some(Decision::Restart) => return self.start_member(host, false),
            Some(Decision::Force) => return self.start_member(host, true),
            Some(Decision::Create) => {}
            Some(Decision::StartAsAdded(id, cluster)) => {
                bootstrap = bootstrap.as_added(id, cluster)
            }
            Some(Decision::Discard) => {
                self.hosts[host].directory = None;
                return Ok(());
            }
            // `Operator::join` makes the calls of a join, when the operator wants that host.
            Some(Decision::Join { .. }) => return Ok(()),
            Some(Decision::Refuse(
                Refusal::Emptied(_) | Refusal::OtherCluster(_) | Refusal::DataElsewhere(_),
            )) => {
                self.advise(host);
                return Ok(());
            }
            Some(Decision::Refuse(_)) | None => {
                self.hosts[host].advice = Some(Advice::CorrectFlags);
                return Ok(());
            }
            Some(other) => return require(false, &format!("only auto leads to {other:?}")),
        }
        let directory = Directory::create(&bootstrap, false, &mut self.random);
        self.hosts[host].directory = Some(directory.expect("the decision has checked the flags"));
        self.hosts[host].advice = None;
        self.start_member(host, false)
    }

    /// Starts the member in the directory of a host.
    pub(super) fn start_member(&mut self, host: usize, is_forced: bool) -> Result<(), Failure> {
        let before = self.hosts[host].cluster();
        self.hosts[host].start(is_forced, self.now, &mut self.random)?;
        self.splits.note_start(before, self.hosts[host].cluster());
        Ok(())
    }

    fn work(&mut self, host: usize) -> Result<(), Failure> {
        self.take_turns(host)?;
        let linked: Vec<usize> = self.run(host).links.values().copied().collect();
        let answers = linked.into_iter().filter_map(|peer| self.answer(peer));
        let mut newer = answers.max_by_key(|answer| answer.applied_index);
        let (planted, may_publish) = (self.planted, self.random.chance(300));
        let run = self.run(host);
        let members = members_to_connect(&run.life.shared, &mut newer);
        run.known.set_members(&members);
        run.links.retain(|id, _| members.iter().any(|member| member.id == *id));

        let (id, published) = (run.id, Arc::clone(&run.life.shared.published));
        let has_data = published.has_data() || planted == Planted::PublishesWithoutData;
        let publishes =
            may_publish && has_data && run.life.role().has_leader() && !published.has_caught_up();
        if publishes {
            let publish = MemberPublish { id, name: format!("m{host}"), client_urls: urls(host) };
            let proposer = Arc::clone(&run.life.proposer);
            run.life.spawn(async move {
                if proposer.propose(Request::MemberPublish(publish)).await.is_ok() {
                    published.set_caught_up();
                }
            });
        }
        let sent = mem::take(&mut *run.life.sent.lock());
        let promises = sent.iter().any(|message| match message.promise {
            Some(Promise::Vote) => !run.known.may_forget_vote(message.to),
            promise => promise.is_some(),
        });
        if (promises || publishes || planted == Planted::UsedAtFirstContact)
            && !mem::replace(&mut run.has_promised, true)
        {
            run.links.clear();
        }
        let has_data = run.life.shared.state.outline().applied.term > 1;
        let (_, log) = self.directory(host).disk.open_log();
        let voters = members.iter().filter(|member| !member.is_learner).count();
        self.directory(host).has_taken_part |=
            has_data || !log.entries.is_empty() || log.hard_state.vote != 0 && voters != 2;

        for peer in members.iter().filter(|peer| peer.id != id) {
            if !self.run(host).links.contains_key(&peer.id) {
                self.connect(host, peer);
            }
            if self.hosts[host].run.is_none() {
                return Ok(());
            }
        }
        sent.into_iter().try_for_each(|message| self.send(host, message))?;
        let forwards = mem::take(&mut *self.run(host).life.forwards.lock());
        for forward in forwards {
            let Some(&to) = self.run(host).links.get(&forward.leader) else { continue };
            let (proposal, term) = (forward.proposal, forward.term);
            let refusals = tokio::sync::mpsc::unbounded_channel().0;
            let _ =
                self.run(to).life.to_raft.send(RaftInput::Forwarded { proposal, term, refusals });
        }
        Ok(())
    }

    fn take_turns(&mut self, host: usize) -> Result<(), Failure> {
        let (now, new_cluster) = (self.now, self.random.next());
        let Run { id, life, .. } = self.run(host);
        life.tasks_turn(now);
        life.raft_turn(now)?;
        while life.log_has_work() {
            life.log_turn(now)?;
            life.raft_turn(now)?;
        }
        while life.apply_turn(now)? {}
        if life.checkpoint_has_work() {
            life.checkpoint_turn(now)?;
        }
        life.make_snapshots();
        if let Some(fatal) = life.shared.fatal.get() {
            return Err(Failure::Violation(format!("m{host} stops: {fatal}")));
        }
        let (id, role) = (*id, life.role());
        for (transfer, mut done) in mem::take(&mut life.installs) {
            match done.try_recv() {
                Err(TryRecvError::Empty) => self.run(host).life.installs.push((transfer, done)),
                ended => self.sent(transfer, ended.is_ok()),
            }
        }
        if !role.is_leader {
            return Ok(());
        }
        let cluster = *self.directory(host).cluster.get_or_insert(new_cluster);
        let leader = *self.leaders.entry((cluster, role.term)).or_insert(id);
        require(leader == id, "a term has one leader")
    }

    fn connect(&mut self, host: usize, peer: &MemberRecord) {
        let Some(to) = self.listener(&peer.peer_urls).or_else(|| self.reverse(host, peer)) else {
            return;
        };
        let (own, advertised_ids) =
            (self.run(host).life.shared.identity, self.run(host).known.advertised_ids());
        let answer = self.answer(to).filter(|answer| answer.cluster_id == own.cluster_id);
        let Some(answer) = answer.filter(|_| to != host) else { return };
        let is_listed = answer.members.iter().any(|member| member.id == own.member_id);
        let is_unknown = self.run(to).id == peer.id && !is_listed && has_leader(&self.hosts, to);
        if self.planted != Planted::ServesBesideForced
            && self.run(to).known.is_split_by_force(own.member_id, &advertised_ids)
            && (is_unknown || self.run(to).life.shared.published.is_removed(own.member_id))
        {
            return self.stop(host);
        }
        if self.planted != Planted::ServesSecondCluster
            && has_leader(&self.hosts, host)
            && self.run(to).known.is_second_cluster(own.member_id, &advertised_ids)
        {
            self.directory(to).has_stop_file = true;
            return self.stop(to);
        }
        if self.planted != Planted::AcceptsOtherDirectories {
            let theirs = self.run(to).known.advertised_ids();
            let responder = self.run(to).id;
            let run = self.run(host);
            match run.known.connect(responder, &theirs, &answer.members, run.has_promised) {
                Ok(stored) => self.hosts[host].store(stored),
                Err(Refused::Replaced(_)) => return self.stop(host),
                // This advice is for the side that the operator gives up.
                Err(_) => return [host, to].into_iter().for_each(|at| self.advise(at)),
            }
            let advertised_ids = self.run(host).known.advertised_ids();
            let Ok(stored) = self.run(to).known.receive(&advertised_ids) else {
                return self.advise(to);
            };
            if self.run(to).life.shared.published.is_removed(own.member_id) {
                return self.stop(host);
            }
            if self.run(to).id == peer.id {
                self.hosts[to].store(stored);
            }
        }
        if self.run(to).id == peer.id {
            self.run(host).links.insert(peer.id, to);
        } else {
            self.advise(to);
        }
    }

    fn advise(&mut self, host: usize) {
        self.hosts[host].advice = Some(Advice::Replace);
    }

    fn send(&mut self, host: usize, message: Outgoing) -> Result<(), Failure> {
        let to = self.run(host).links.get(&message.to).copied();
        if let Some((to, cluster)) = to.zip(self.hosts[host].cluster()) {
            let is_same = self.hosts[to].cluster().is_none_or(|theirs| theirs == cluster);
            require(is_same, "no message passes between two clusters")?;
            if message.promise == Some(Promise::Entries) {
                self.directory(to).cluster = Some(cluster);
            }
        }
        if let Kind::Snapshot(mark) = message.kind {
            let (transfer, chunks) = self.run(host).life.send_snapshot(host, message.to, mark);
            let (id, index, term) = (transfer.snapshot, mark.index, mark.term);
            let begin = SnapshotBegin { id, index, term, message: message.bytes, stored_bytes: 0 };
            let fits = to.filter(|to| self.hosts[*to].defect.is_none()).zip(chunks);
            if !fits
                .is_some_and(|(to, all)| self.run(to).life.receive_snapshot(transfer, begin, all))
            {
                self.sent(transfer, false);
            }
            return Ok(());
        }
        let (to, input) = match to {
            Some(to) => (to, RaftInput::Message(message.bytes)),
            None => (host, RaftInput::Unreachable { id: message.to, campaigns_early: false }),
        };
        let _ = self.run(to).life.to_raft.send(input);
        Ok(())
    }

    fn sent(&mut self, transfer: Transfer, is_installed: bool) {
        let sender = self.hosts[transfer.from].run.as_mut();
        if let Some(sender) = sender.filter(|sender| sender.life.boot == transfer.boot) {
            sender.life.snapshot_sent(transfer, is_installed);
        }
    }
}
