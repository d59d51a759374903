//! The kinds of faults. [`crate::breaker`] has their effects.

use serde::Serialize;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// kill -9 of one member.
    Kill,
    /// kill -9 of the leader.
    KillLeader,
    /// kill -9 of all members at once.
    KillAll,
    /// A member is asked to end, and started again.
    Restart,
    /// The leader does nothing for longer than the election timeout.
    StopLeader,
    /// Any member does nothing for a while.
    Stop,
    /// The leader is cut off from all others.
    IsolateLeader,
    /// Any member is cut off from all others.
    Isolate,
    /// A member hears the others, but they do not hear it.
    Mute,
    /// The others hear a member, but it does not hear them.
    Deaf,
    /// Two halves that only one member can talk to both of.
    Bridge,
    /// A member is cut off from half of the others.
    Partial,
    /// A minority and a majority.
    Split,
    /// Everything between two members is late.
    Delay,
    /// All that a member sends shares a low bandwidth.
    ThinUplink,
    /// All that a member receives shares a low bandwidth.
    ThinDownlink,
    /// A member has a thin uplink and a thin downlink.
    ThinLinks,
    /// Each member has a thin uplink.
    ThinNetwork,
    /// A member is cut off until it needs a snapshot.
    Snapshot,
    /// A member's disk hangs again and again.
    SlowDisk,
    /// A member's disk hangs for the whole fault.
    HungDisk,
    /// A member's disk is full.
    FullDisk,
    /// A member is removed, loses everything, and is added again.
    Replace,
    /// Several additions and removals of members are requested at the same time.
    ParallelChanges,
    /// A member's storage is compacted on disk.
    Defragment,
    /// The leader hands over.
    MoveLeader,
}

impl Fault {
    /// All of them.
    pub const ALL: [Fault; 26] = [
        Fault::Kill,
        Fault::KillLeader,
        Fault::KillAll,
        Fault::Restart,
        Fault::StopLeader,
        Fault::Stop,
        Fault::IsolateLeader,
        Fault::Isolate,
        Fault::Mute,
        Fault::Deaf,
        Fault::Bridge,
        Fault::Partial,
        Fault::Split,
        Fault::Delay,
        Fault::ThinUplink,
        Fault::ThinDownlink,
        Fault::ThinLinks,
        Fault::ThinNetwork,
        Fault::Snapshot,
        Fault::SlowDisk,
        Fault::HungDisk,
        Fault::FullDisk,
        Fault::Replace,
        Fault::ParallelChanges,
        Fault::Defragment,
        Fault::MoveLeader,
    ];

    /// Its name on the command line.
    pub fn name(self) -> String {
        let json = serde_json::to_string(&self).unwrap_or_default();
        json.trim_matches('"').to_owned()
    }

    /// Whether it takes a disk of the member's own.
    pub fn needs_disk(self) -> bool {
        matches!(self, Fault::SlowDisk | Fault::HungDisk | Fault::FullDisk)
    }

    /// Whether it limits the bandwidth.
    pub fn is_thin(self) -> bool {
        matches!(
            self,
            Fault::ThinUplink | Fault::ThinDownlink | Fault::ThinLinks | Fault::ThinNetwork
        )
    }

    /// Whether it adds or removes members.
    pub fn changes_membership(self) -> bool {
        matches!(self, Fault::Replace | Fault::ParallelChanges)
    }

    /// Whether it sends a signal to its target.
    pub fn is_signal(self) -> bool {
        matches!(
            self,
            Fault::Kill
                | Fault::KillLeader
                | Fault::KillAll
                | Fault::Restart
                | Fault::Stop
                | Fault::StopLeader
        )
    }
}
