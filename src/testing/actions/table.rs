//! The table of actions. An entry is all that commands, schedules, the HTTP API and help texts know of one:
//!
//! ```text
//! Variant(argument: Type, …) = syntax, help, what ends its fault, what it meets, how long it lasts;
//! ```
//!
//! The first word of the syntax is the name. The arguments are read and written in their order, each by its
//! [`Argument`] type. The effects are in `cluster::apply`.

use std::time::Duration;

use bytes::Bytes;

use super::arguments::{Argument, InvalidAction, Target, Words};
use crate::actions::selector::Selector;

/// What the fault of an action meets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meets {
    /// The action is no fault.
    Nothing,
    /// The requests, watchers or leases that it selects. It records them itself.
    Selected,
    /// All that clients do until the cluster has recovered.
    Traffic,
    /// That, and open connections, which it breaks.
    Connections,
}

/// What ends the fault of an action, if a schedule has chosen it at random.
#[derive(Clone, Copy)]
pub(crate) enum Until {
    /// It has no lasting fault.
    Done,
    Heal,
    Restart,
}

/// How long the effect of an action lasts.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Lasts {
    /// After `quiet` and a reset of the keys, no later test is affected.
    Temporary,
    /// The next test needs a new cluster. For example, an API server keeps the objects that a restore has removed,
    /// and goes on to use a lease that has expired early.
    Permanent,
}

/// An action as text.
pub(super) struct Entry {
    pub(super) syntax: &'static str,
    pub(super) help: &'static str,
    pub(super) lasts: Lasts,
    pub(super) read: fn(&mut Words<'_>) -> Result<Action, InvalidAction>,
}

macro_rules! actions {
    ($(
        $variant:ident
        $(($($unnamed:ident: $unnamed_type:ty),+))?
        $({$($(#[$doc:meta])* $named:ident: $named_type:ty,)+})?
        = $syntax:literal, $help:literal, $until:ident, $meets:ident, $lasts:ident;
    )+) => {
        /// An operation of a [`Cluster`](crate::Cluster), see [`Cluster::apply`](crate::Cluster::apply). The method with the same name has the details.
        ///
        /// ```
        /// # use kvorum_testing::{Action, Target};
        ///
        /// assert_eq!("Kill  leader".parse(), Ok(Action::Kill(Target::Leader)));
        /// assert_eq!("cut m1 m2".parse::<Action>()?.to_string(), "cut m1 m2");
        /// # Ok::<(), kvorum_testing::InvalidAction>(())
        /// ```
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Action {$(
            #[doc = concat!("`", $syntax, "`: ", $help, ".")]
            $variant $(($($unnamed_type),+))? $({$($(#[$doc])* $named: $named_type),+})?,
        )+}

        pub(super) const ENTRIES: &[Entry] = &[$(Entry {
            syntax: $syntax,
            help: $help,
            lasts: Lasts::$lasts,
            read: |_words| Ok(Action::$variant
                $(($(<$unnamed_type>::read(_words)?),+))?
                $({$($named: <$named_type>::read(_words)?),+})?),
        }),+];

        impl Action {
            /// Its syntax, its arguments, and what ends its fault.
            pub(super) fn parts(&self) -> (&'static str, Vec<&dyn Argument>, Until) {
                match self {$(
                    Action::$variant $(($($unnamed),+))? $({$($named),+})? => {
                        ($syntax, vec![$($($unnamed),+)? $($($named),+)?], Until::$until)
                    }
                )+}
            }

            pub(crate) fn meets(&self) -> Meets {
                match self {$(Action::$variant { .. } => Meets::$meets,)+}
            }

            /// Whether a later test can notice it, even after `quiet` and a reset of the keys.
            pub(crate) fn is_permanent(&self) -> bool {
                match self {$(Action::$variant { .. } => Lasts::$lasts == Lasts::Permanent,)+}
            }
        }
    };
}

actions! {
    Kill(who: Target) = "kill MEMBER", "kills the member, as SIGKILL does", Restart, Connections, Temporary;
    Stop(who: Target) = "stop MEMBER", "shuts the member down gracefully", Restart, Connections, Temporary;
    Restart(who: Target) = "restart MEMBER", "starts the member again; all starts the members that are down", Done, Nothing, Temporary;
    Pause(who: Target) = "pause MEMBER", "freezes the member with its connections open, as SIGSTOP does", Heal, Connections, Temporary;
    Resume(who: Target) = "resume MEMBER", "resumes a paused member", Done, Nothing, Temporary;
    Cut {
        /// The sender.
        from: Target,
        /// The receiver, which no longer gets anything from the sender.
        to: Target,
    } = "cut FROM TO", "blocks traffic from one member to another, in that direction only", Heal, Traffic, Temporary;
    Isolate(who: Target) = "isolate MEMBER", "partitions the member from the other members", Heal, Traffic, Temporary;
    Partition(groups: Vec<Vec<Target>>) = "partition MEMBER,MEMBER MEMBER",
        "partitions the network between these groups; members that are not named form another group", Heal, Traffic, Temporary;
    DelayNetwork(who: Target, by: Duration) = "delay-network MEMBER DURATION",
        "delays traffic between the member and its peers", Heal, Traffic, Temporary;
    NoLeader(length: Duration) = "no-leader DURATION", "keeps the cluster without a leader for this time", Done, Traffic, Temporary;
    Heal = "heal", "removes all faults, but restarts no member", Done, Nothing, Temporary;
    DelayDisk(who: Target, by: Duration) = "delay-disk MEMBER DURATION", "delays each fsync of the member's log", Heal, Traffic, Temporary;
    FailDisk(who: Target) = "fail-disk MEMBER", "makes the member's next fsync fail, so that it stops", Restart, Traffic, Temporary;
    FillDisk(who: Target) = "fill-disk MEMBER", "makes the member reject writes, as with a full disk", Heal, Traffic, Temporary;
    FreeDisk(who: Target) = "free-disk MEMBER", "undoes fill-disk", Done, Nothing, Temporary;
    MoveLeader(to: Target) = "move-leader MEMBER", "transfers leadership to the member", Done, Traffic, Temporary;
    AddMember = "add-member", "adds a member and starts it", Done, Traffic, Permanent;
    RemoveMember(who: Target) = "remove-member MEMBER", "removes the member from the cluster", Done, Traffic, Permanent;
    AdvanceClock(by: Duration) = "advance-clock DURATION", "makes leases expire as if this time had passed", Done, Traffic, Permanent;

    AddClient(name: String) = "add-client NAME", "returns separate endpoints for a client with this name", Done, Nothing, Temporary;
    IsolateClient(name: String) = "isolate-client NAME|all",
        "partitions the client from all members", Heal, Connections, Temporary;
    DelayClient(name: String, by: Duration) = "delay-client NAME|all DURATION",
        "delays the client's traffic in both directions", Heal, Traffic, Temporary;
    DropConnections(name: String) = "drop-connections NAME|all", "breaks the client's connections", Done, Connections, Temporary;

    LoseResponse(requests: Selector) = "lose-response [OPTIONS]",
        "applies a write, but returns a timeout error", Heal, Selected, Temporary;
    FailRequest(error: kvorum_member::error::Error, requests: Selector) = "fail-request ERROR [OPTIONS]",
        "rejects a request with an etcd error; ERROR is a part of its message, such as leader-changed", Heal, Selected, Temporary;
    DelayRequest(by: Duration, requests: Selector) = "delay-request DURATION [OPTIONS]",
        "applies a write late, even if its client has given up", Heal, Selected, Temporary;
    LateWrite(requests: Selector) = "late-write [OPTIONS]",
        "returns a timeout error for a write, and applies it after the next write to its key", Heal, Selected, Temporary;
    HoldResponse(requests: Selector) = "hold-response [OPTIONS]",
        "applies a write, and withholds the response until the client gives up, for at most 7 seconds", Heal, Selected, Temporary;
    FailRead(requests: Selector) = "fail-read [OPTIONS]",
        "rejects a read and its retries, until the client gives up", Heal, Selected, Temporary;
    HoldWatch(watchers: Selector) = "hold-watch [OPTIONS]", "withholds events from watchers until heal", Heal, Selected, Temporary;
    DelayWatch(by: Duration, watchers: Selector) = "delay-watch DURATION [OPTIONS]",
        "delays the events of watchers", Heal, Selected, Temporary;
    CancelWatch(watchers: Selector) = "cancel-watch [OPTIONS]",
        "closes watch streams with an error; with --count 2, again after they reconnect", Done, Selected, Temporary;
    Compact = "compact", "compacts up to the current revision; watchers that hold-watch has left behind are cancelled", Done, Selected, Temporary;
    AdvanceRevision = "advance-revision", "puts and deletes a key, as another client could", Done, Nothing, Temporary;
    CompactWatch(watchers: Selector) = "compact-watch [OPTIONS]",
        "withholds events until watchers are behind, compacts, and releases all watchers", Done, Selected, Temporary;
    HoldRenewals(lease: Bytes) = "hold-renewals ID|KEY|one|all",
        "withholds the keep-alives of a lease until it has expired", Heal, Selected, Temporary;
    ExpireTokens = "expire-tokens", "makes all authentication tokens expire", Done, Selected, Temporary;
    ExpireLease(lease: Bytes) = "expire-lease ID|KEY|one|all",
        "revokes a lease that has time left, as only an operator can", Done, Selected, Permanent;
    SaveSnapshot = "save-snapshot", "saves a snapshot for restore-snapshot", Done, Nothing, Permanent;
    RestoreSnapshot = "restore-snapshot", "restores the saved snapshot on all members, so that the revision goes back", Done, Connections, Permanent;
    RestartCommand = "restart-command", "kills the command of run or explore, and starts it again", Done, Selected, Permanent;
    Quiet = "quiet", "stops all faults and schedules, and restarts the members that are down", Done, Nothing, Temporary;
}
