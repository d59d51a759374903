//! The checks of safety, and the history of the cluster that they need.
//!
//! A lost write or a stale read takes several faults at the right moments. So the checks also cover the rules that
//! prevent them, such as the quorum behind each commit and read, which a bug breaks much more often.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::{Message, MessageType};

use super::disk::Disk;
use super::member::Member;
use crate::log::{Entry, LogId};
use crate::raft::tests::fixtures::context;
use crate::raft::{ReadReady, is_change};

/// A rise of the highest commit index in the cluster.
struct Commit {
    last: LogId,
    /// The term of the member that knew of it first.
    term: u64,
}

struct Read {
    reader: u64,
    began_at: u64,
    /// The reader's term at that time.
    term: u64,
    /// The highest commit index in the cluster at that time.
    committed: u64,
    /// Whether the reader has got a leader's response, and was not in a later term.
    is_answered: bool,
}

#[derive(Default)]
pub(super) struct History {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// Each entry that a member has synced, by index and term, with the term of the entry before it.
    synced: BTreeMap<(u64, u64), (Entry, u64)>,
    commits: Vec<Commit>,
    /// The entries that nodes have returned as committed, by index.
    committed: BTreeMap<u64, Entry>,
    /// The reads that are not confirmed, by context.
    reads: BTreeMap<[u8; 24], Read>,
    read_count: u64,
    /// By receiver and sender, the turn in which the newest heartbeat response that has arrived was sent.
    responses: BTreeMap<(u64, u64), u64>,
}

impl History {
    /// The highest commit index that a member has had.
    pub(super) fn commit_index(&self) -> u64 {
        self.commits.last().map_or(0, |commit| commit.last.index)
    }

    pub(super) fn has_led_since(&self, id: u64, term: u64) -> bool {
        self.leaders.range(term..).any(|(_, leader)| *leader == id)
    }

    /// A term has one leader, which has all that was committed in earlier terms.
    pub(super) fn check_leader(&mut self, id: u64, member: &Member, term: u64) {
        let first = *self.leaders.entry(term).or_insert(id);
        assert_eq!(first, id, "two members lead in term {term}");
        if let Some(Commit { last, .. }) = self.commits.iter().rfind(|commit| commit.term < term) {
            let is_compacted = last.index <= member.node.log_start();
            let has_it = is_compacted || member.term_at(last.index) == last.term;
            assert!(has_it, "leader {id} of term {term} lacks the committed entry {last:?}");
        }
    }

    /// An only voter leads before its term is on disk. If it crashes then, it has told nobody, so the term is free.
    pub(super) fn note_crash(&mut self, id: u64, disk: &Disk) {
        self.leaders.retain(|term, leader| *leader != id || *term <= disk.hard_state.term);
    }

    /// Logs that have the same index and term are equal up to there. `disk` is about to get the entry.
    pub(super) fn check_log_matching(&mut self, entry: &Entry, disk: &Disk) {
        let found = (entry.clone(), disk.term(entry.index - 1).expect("the log has no gap"));
        let known = self.synced.entry((entry.index, entry.term)).or_insert_with(|| found.clone());
        assert_eq!(*known, found, "two logs differ before or at the same index and term");
    }

    /// A new commit is on the disks of a quorum.
    pub(super) fn check_commit(&mut self, member: &Member, disks: &BTreeMap<u64, Disk>, now: u64) {
        let index = member.node.committed();
        if index <= self.commit_index() {
            return;
        }
        let last = LogId { index, term: member.term_at(index) };
        let holders = disks.iter().filter(|(_, disk)| disk.has(last)).map(|(id, _)| *id).collect();
        assert!(member.is_quorum(&holders, now), "{last:?} is committed, but only on {holders:?}");
        self.commits.push(Commit { last, term: member.node.term() });
    }

    /// All members apply the same entry at an index. They apply a change only once it is on their own `disk`.
    pub(super) fn check_committed(&mut self, entry: &Entry, disk: &Disk) {
        let id = LogId { index: entry.index, term: entry.term };
        assert!(!is_change(entry) || disk.has(id), "the change {id:?} is applied before its sync");
        let known = self.committed.entry(entry.index).or_insert_with(|| entry.clone());
        assert_eq!(known, entry, "two entries are committed at one index");
    }

    /// Returns the context for a new read.
    pub(super) fn begin_read(&mut self, reader: u64, term: u64, now: u64) -> [u8; 24] {
        self.read_count += 1;
        let context = context(self.read_count);
        let committed = self.commit_index();
        let read = Read { reader, began_at: now, term, committed, is_answered: false };
        self.reads.insert(context, read);
        context
    }

    pub(super) fn is_confirmed(&self, context: &[u8; 24]) -> bool {
        !self.reads.contains_key(context)
    }

    /// Records the messages that confirm reads. `term` is that of the receiver.
    pub(super) fn note_arrival(&mut self, message: &Message, sent_at: u64, term: u64) {
        match message.msg_type {
            MessageType::MsgHeartbeatResponse if message.term == term => {
                let newest = self.responses.entry((message.to, message.from)).or_default();
                *newest = sent_at.max(*newest);
            }
            MessageType::MsgReadIndexResp if message.term >= term => {
                let context = &message.entries[0].data[..];
                self.reads.get_mut(context).expect("a read gets one response").is_answered = true;
            }
            _ => {}
        }
    }

    /// A read sees all that was committed before it began.
    pub(super) fn check_read(&mut self, id: u64, member: &Member, ready: &ReadReady) {
        let read = self.reads.remove(&ready.context).expect("a read is confirmed once");
        assert_eq!(read.reader, id, "the read of another member is confirmed");
        let (index, committed) = (ready.index, read.committed);
        assert!(index >= committed, "a stale read: {id} reads at {index}, after {committed}");
        if !read.is_answered {
            assert!(self.has_led_since(id, read.term), "{id} reads without a leader's response");
            self.check_read_quorum(id, member, &read);
        }
    }

    /// Checks a leader's response to the read of another member.
    pub(super) fn check_read_response(&self, leader: &Member, response: &Message) {
        let context = &response.entries[0].data[..];
        self.check_read_quorum(response.from, leader, &self.reads[context]);
    }

    /// A leader confirms a read only if it has heard from a majority of the voters since the read began. The reader
    /// counts, because it accepts only a response of its own term.
    fn check_read_quorum(&self, id: u64, leader: &Member, read: &Read) {
        let mut heard = BTreeSet::from([id, read.reader]);
        for ((_, from), sent_at) in self.responses.range((id, 0)..(id + 1, 0)) {
            if *sent_at >= read.began_at {
                heard.insert(*from);
            }
        }
        assert!(
            leader.is_quorum(&heard, read.began_at),
            "{id} confirms a read with {heard:?}, but the voters are {:?}",
            leader.state.voters
        );
    }
}

/// What a message promises is on its sender's disk.
pub(super) fn check_promise(message: &Message, disk: &Disk) {
    let synced = disk.hard_state;
    if message.reject || synced.term > message.term {
        return;
    }
    let has_term = synced.term == message.term;
    let is_kept = match message.msg_type {
        MessageType::MsgRequestVote | MessageType::MsgHeartbeat => {
            has_term && synced.vote == message.from
        }
        MessageType::MsgRequestVoteResponse => has_term && synced.vote == message.to,
        MessageType::MsgHeartbeatResponse => has_term,
        // A receipt has the index 0, and promises the entries up to its commit index.
        MessageType::MsgAppendResponse if message.index == 0 => {
            message.reject_hint == 0 || message.commit <= disk.last_index()
        }
        MessageType::MsgAppendResponse => has_term && message.index <= disk.last_index(),
        _ => true,
    };
    assert!(is_kept, "{message:?} is sent with {synced:?} and {} on disk", disk.last_index());
}
