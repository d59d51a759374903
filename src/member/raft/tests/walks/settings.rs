//! What the seed decides for a whole walk.
//!
//! Each walk leaves out some kinds of requests and faults, and has much of others. With the same mix in all walks, a
//! bug that needs many faults of one kind, or a long time without another, would be out of reach.

use crate::random::Rng;

/// The longest fault, in turns. That is several election timeouts.
pub(super) const FAULT_TURNS_MAX: usize = 400;

/// A request of a client or an operator.
#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    Write,
    Read,
    AddVoter,
    AddLearner,
    Promote,
    Remove,
    TransferLeadership,
}

/// A fault of one member, or of its links.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Crash,
    /// The member takes no turns.
    Pause,
    HangingDisk,
    BlockedStateMachine,
    /// The connection to a peer breaks, and both notice that.
    Disconnect,
    /// The link to one peer fails in one direction.
    BadLink,
    /// The links fail between the member, perhaps with some peers, and the others.
    Partition,
}

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) voters: u64,
    pub(super) learners: u64,
    /// No member is added to a cluster of this size. A low limit makes it pass through one and two voters many times.
    pub(super) members_max: usize,
    pub(super) election_ticks: usize,
    pub(super) pre_vote: bool,
    pub(super) catch_up_entries: u64,
    /// Whether applied entries leave the memory at once, so that a member that is behind gets them from disk.
    pub(super) has_full_caches: bool,
    pub(super) kept_on_disk_bytes_max: u64,
    /// The size of the entries in memory at which a follower drops appends.
    pub(super) backlog_bytes_max: usize,
    /// The chance that a message is lost, and also the chance that it overtakes others.
    pub(super) disorder_percent: u64,
    /// The average number of turns between faults.
    pub(super) turns_per_fault: usize,
    pub(super) fault_turns_max: usize,
    /// The requests to pick from. The more often one is listed, the more likely it is.
    pub(super) requests: Vec<Request>,
    /// Likewise, the faults.
    pub(super) faults: Vec<Fault>,
}

impl Settings {
    pub(super) fn random(random: &mut Rng) -> Settings {
        let mut requests = vec![Request::Write; random.pick(&[2, 8, 16])];
        requests.extend(vec![Request::Read; random.pick(&[2, 8])]);
        requests.extend(vec![Request::TransferLeadership; random.pick(&[0, 1, 8])]);
        let changes = random.pick(&[0, 1, 4, 8]);
        requests.extend(vec![Request::Remove; changes]);
        requests.extend(vec![Request::Promote; changes]);
        requests.extend(vec![Request::AddVoter; changes * random.pick(&[0, 1, 2])]);
        requests.extend(vec![Request::AddLearner; changes * random.pick(&[0, 1])]);
        let mut faults = vec![Fault::Disconnect];
        for fault in [
            Fault::Crash,
            Fault::Crash,
            Fault::Disconnect,
            Fault::Pause,
            Fault::HangingDisk,
            Fault::BlockedStateMachine,
            Fault::BadLink,
            Fault::Partition,
        ] {
            faults.extend(vec![fault; random.pick(&[0, 1, 4])]);
        }
        // Frequent faults are short, so that the cluster still does something between them.
        let (turns_per_fault, fault_turns_max) =
            random.pick(&[(8, 30), (25, 120), (60, FAULT_TURNS_MAX), (150, FAULT_TURNS_MAX)]);
        let voters = random.pick(&[1, 2, 2, 2, 3, 3, 3, 4, 5]);
        Settings {
            voters,
            learners: random.pick(&[0, 0, 1]),
            members_max: (voters as usize + random.pick(&[0, 0, 1])).max(2),
            election_ticks: random.pick(&[5, 10]),
            pre_vote: random.chance(75),
            catch_up_entries: random.pick(&[0, 5, 100_000]),
            has_full_caches: random.chance(40),
            kept_on_disk_bytes_max: random.pick(&[0, 2000, 1 << 30, 1 << 30]),
            backlog_bytes_max: random.pick(&[1000, 1 << 30, 1 << 30]),
            disorder_percent: random.pick(&[0, 2, 10]),
            turns_per_fault,
            fault_turns_max,
            requests,
            faults,
        }
    }
}
