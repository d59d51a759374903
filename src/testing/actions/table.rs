//! The table of actions. An entry is all that commands, schedules, the HTTP API and help texts know of one:
//!
//! ```text
//! Variant(argument: Type, …) = syntax, help, what ends its fault, what it meets;
//! ```
//!
//! The first word of the syntax is the name. The arguments are read and written in their order, each by its
//! [`Argument`] type. The effects are in `cluster::apply`.

use std::time::Duration;

use bytes::Bytes;

use super::arguments::{Argument, InvalidAction, Target, Words};

use crate::testing::actions::selector::Selector;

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

/// An action as text.
pub(super) struct Entry {
    pub(super) syntax: &'static str,
    pub(super) help: &'static str,
    pub(super) read: fn(&mut Words<'_>) -> Result<Action, InvalidAction>,
}

macro_rules! actions {
    ($(
        $variant:ident
        $(($($unnamed:ident: $unnamed_type:ty),+))?
        $({$($(#[$doc:meta])* $named:ident: $named_type:ty,)+})?
        = $syntax:literal, $help:literal, $until:ident, $meets:ident;
    )+) => {
        /// An operation of a [`Cluster`](crate::testing::Cluster), see [`Cluster::apply`](crate::testing::Cluster::apply). The method with the same name has the details.
        ///
        /// ```
        /// use kvorum::testing::{Action, Target};
        ///
        /// assert_eq!("Kill  leader".parse(), Ok(Action::Kill(Target::Leader)));
        /// assert_eq!("cut m1 m2".parse::<Action>()?.to_string(), "cut m1 m2");
        /// # Ok::<(), kvorum::testing::InvalidAction>(())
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

            }
    };
}

actions! {
    Kill(who: Target) = "kill MEMBER", "ends it at once, as SIGKILL does", Restart, Connections;
    Stop(who: Target) = "stop MEMBER", "shuts it down gracefully", Restart, Connections;
    Restart(who: Target) = "restart MEMBER", "starts it again; all: those that are down", Done, Nothing;
    Pause(who: Target) = "pause MEMBER", "lets it hang with open connections, as SIGSTOP does", Heal, Connections;
    Resume(who: Target) = "resume MEMBER", "ends a pause", Done, Nothing;
    Cut {
        /// The sender.
        from: Target,
        /// The receiver, which no longer gets anything from the sender.
        to: Target,
    } = "cut FROM TO", "lets nothing pass from one member to another", Heal, Traffic;
    Isolate(who: Target) = "isolate MEMBER", "cuts it off from the other members", Heal, Traffic;
    Partition(groups: Vec<Vec<Target>>) = "partition MEMBER,MEMBER MEMBER",
        "cuts the network between groups of members; the others are one more group", Heal, Traffic;
    DelayNetwork(who: Target, by: Duration) = "delay-network MEMBER DURATION",
        "delays what it sends to members and gets from them", Heal, Traffic;
    NoLeader(length: Duration) = "no-leader DURATION", "keeps the cluster without a leader for so long", Done, Traffic;
    Heal = "heal", "ends all faults, but restarts no member", Done, Nothing;
    DelayDisk(who: Target, by: Duration) = "delay-disk MEMBER DURATION", "delays each sync of its log", Heal, Traffic;
    FailDisk(who: Target) = "fail-disk MEMBER", "lets its next sync fail, so that it stops", Restart, Traffic;
    FillDisk(who: Target) = "fill-disk MEMBER", "lets it refuse writes, as with a full disk", Heal, Traffic;
    FreeDisk(who: Target) = "free-disk MEMBER", "ends fill-disk", Done, Nothing;
    MoveLeader(to: Target) = "move-leader MEMBER", "transfers leadership to it", Done, Traffic;
    AddMember = "add-member", "adds a member and starts it", Done, Traffic;
    RemoveMember(who: Target) = "remove-member MEMBER", "removes it from the cluster", Done, Traffic;
    AdvanceClock(by: Duration) = "advance-clock DURATION", "lets leases expire as if so much time had passed", Done, Traffic;

    AddClient(name: String) = "add-client NAME", "answers with endpoints for this client only", Done, Nothing;
    IsolateClient(name: String) = "isolate-client NAME|all",
        "lets nothing pass between the client and the members", Heal, Connections;
    DelayClient(name: String, by: Duration) = "delay-client NAME|all DURATION",
        "delays what the client sends and gets", Heal, Traffic;
    DropConnections(name: String) = "drop-connections NAME|all", "breaks the client's connections", Done, Connections;

    LoseResponse(requests: Selector) = "lose-response [OPTIONS]",
        "applies a write, and answers that it timed out", Heal, Selected;
    FailRequest(error: crate::Error, requests: Selector) = "fail-request ERROR [OPTIONS]",
        "refuses a request with words of an error of etcd, such as leader-changed", Heal, Selected;
    DelayRequest(by: Duration, requests: Selector) = "delay-request DURATION [OPTIONS]",
        "applies a write late, even if its client has given up", Heal, Selected;
    LateWrite(requests: Selector) = "late-write [OPTIONS]",
        "answers that a write timed out, and applies it after the next one to its key", Heal, Selected;
    HoldResponse(requests: Selector) = "hold-response [OPTIONS]",
        "applies a write, and stays silent until its client gives up, or for 7 seconds", Heal, Selected;
    FailRead(requests: Selector) = "fail-read [OPTIONS]",
        "refuses a read and its repetitions, until its client gives up", Heal, Selected;
    HoldWatch(watchers: Selector) = "hold-watch [OPTIONS]", "lets watchers get no events until heal", Heal, Selected;
    DelayWatch(by: Duration, watchers: Selector) = "delay-watch DURATION [OPTIONS]",
        "delays the events of watchers", Heal, Selected;
    CancelWatch(watchers: Selector) = "cancel-watch [OPTIONS]",
        "ends the streams of watchers with an error; count=2: again when they are back", Done, Selected;
    Compact = "compact", "compacts up to now; held watchers lose their place", Done, Selected;
    AdvanceRevision = "advance-revision", "puts and deletes a key, as another client could", Done, Nothing;
    CompactWatch(watchers: Selector) = "compact-watch [OPTIONS]",
        "holds watchers until they lack events, compacts, and ends all holds", Done, Selected;
    HoldRenewals(lease: Bytes) = "hold-renewals ID|KEY|one|all",
        "answers no renewal of a lease until it has expired", Heal, Selected;
    ExpireTokens = "expire-tokens", "lets all tokens of logins expire", Done, Selected;
    ExpireLease(lease: Bytes) = "expire-lease ID|KEY|one|all",
        "revokes a lease that has time left, as only an operator can", Done, Selected;
    SaveSnapshot = "save-snapshot", "saves a snapshot for restore-snapshot", Done, Nothing;
    RestoreSnapshot = "restore-snapshot", "restores it on all members, so that the revision goes back", Done, Connections;
    RestartCommand = "restart-command", "kills the command of run or explore, and starts it again", Done, Selected;
    Quiet = "quiet", "ends all faults and schedules, and restarts the members that are down", Done, Nothing;
}
