//! The table of actions. An entry is all that commands, schedules, the HTTP API and help texts know of one:
//!
//! ```text
//! Variant(argument: Type, …) = syntax, help, what ends its fault, what it meets => effect;
//! ```
//!
//! The first word of the syntax is the name. The arguments are read and written in their order, each by its
//! [`Argument`] type.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::arguments::{Argument, InvalidAction, Target, Words};
use crate::testing::cluster::Cluster;
use crate::testing::error::Error;
use crate::testing::faults::selector::Selector;
use crate::testing::state::State::{self, Down, Paused, Running};
use crate::testing::timeline::met::Meets;

/// The members that `all` means.
const UP: &[State] = &[Running, Paused];
const PRESENT: &[State] = &[Running, Paused, Down];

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
    (|$cluster:ident| $(
        $variant:ident
        $(($($unnamed:ident: $unnamed_type:ty),+))?
        $({$($(#[$doc:meta])* $named:ident: $named_type:ty,)+})?
        = $syntax:literal, $help:literal, $until:ident, $meets:ident => $effect:expr;
    )+) => {
        /// An operation of a [`Cluster`], see [`Cluster::apply`]. The method with the same name has the details.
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

            /// [Boxed](crate::os::task).
            pub(super) fn take_effect(self, $cluster: &Cluster) -> BoxFuture<'_, Result<(), Error>> {
                Box::pin(async move {
                    match self {$(Action::$variant $(($($unnamed),+))? $({$($named),+})? => $effect,)+}
                })
            }
        }
    };
}

actions! { |cluster|
    Kill(who: Target) = "kill MEMBER", "ends it at once, as SIGKILL does", Restart, Connections
        => cluster.each(who, UP, |member| cluster.kill(member)).await;
    Stop(who: Target) = "stop MEMBER", "shuts it down gracefully", Restart, Connections
        => cluster.each(who, &[Running], |member| cluster.stop(member)).await;
    Restart(who: Target) = "restart MEMBER", "starts it again; all: those that are down", Done, Nothing
        => cluster.each(who, &[Down], |member| cluster.restart(member)).await;
    Pause(who: Target) = "pause MEMBER", "lets it hang with open connections, as SIGSTOP does", Heal, Connections
        => cluster.each(who, &[Running], |member| cluster.pause(member)).await;
    Resume(who: Target) = "resume MEMBER", "ends a pause", Done, Nothing
        => cluster.each(who, &[Paused], |member| cluster.resume(member)).await;
    Cut {
        /// The sender.
        from: Target,
        /// The receiver, which no longer gets anything from the sender.
        to: Target,
    } = "cut FROM TO", "lets nothing pass from one member to another", Heal, Traffic
        => cluster.cut(cluster.one(from).await?, cluster.one(to).await?).await;
    Isolate(who: Target) = "isolate MEMBER", "cuts it off from the other members", Heal, Traffic
        => cluster.each(who, PRESENT, |member| cluster.isolate(member)).await;
    Partition(groups: Vec<Vec<Target>>) = "partition MEMBER,MEMBER MEMBER",
        "cuts the network between groups of members; the others are one more group", Heal, Traffic
        => cluster.partition(&cluster.groups(groups).await?.iter().map(Vec::as_slice).collect::<Vec<_>>()).await;
    DelayNetwork(who: Target, by: Duration) = "delay-network MEMBER DURATION",
        "delays what it sends to members and gets from them", Heal, Traffic
        => cluster.each(who, PRESENT, |member| cluster.delay_network(member, by)).await;
    NoLeader(length: Duration) = "no-leader DURATION", "keeps the cluster without a leader for so long", Done, Traffic
        => cluster.no_leader(length).await;
    Heal = "heal", "ends all faults, but restarts no member", Done, Nothing
        => cluster.heal().await;
    DelayDisk(who: Target, by: Duration) = "delay-disk MEMBER DURATION", "delays each sync of its log", Heal, Traffic
        => cluster.each(who, PRESENT, |member| cluster.delay_disk(member, by)).await;
    FailDisk(who: Target) = "fail-disk MEMBER", "lets its next sync fail, so that it stops", Restart, Traffic
        => cluster.each(who, UP, |member| cluster.fail_disk(member)).await;
    FillDisk(who: Target) = "fill-disk MEMBER", "lets it refuse writes, as with a full disk", Heal, Traffic
        => cluster.each(who, PRESENT, |member| cluster.fill_disk(member)).await;
    FreeDisk(who: Target) = "free-disk MEMBER", "ends fill-disk", Done, Nothing
        => cluster.each(who, PRESENT, |member| cluster.free_disk(member)).await;
    MoveLeader(to: Target) = "move-leader MEMBER", "transfers leadership to it", Done, Traffic
        => cluster.move_leader(cluster.one(to).await?).await;
    AddMember = "add-member", "adds a member and starts it", Done, Traffic
        => cluster.add_member().await.map(drop);
    RemoveMember(who: Target) = "remove-member MEMBER", "removes it from the cluster", Done, Traffic
        => cluster.remove_member(cluster.one(who).await?).await;
    AdvanceClock(by: Duration) = "advance-clock DURATION", "lets leases expire as if so much time had passed", Done, Traffic
        => cluster.advance_clock(by).await;

    AddClient(name: String) = "add-client NAME", "answers with endpoints for this client only", Done, Nothing
        => cluster.add_client(&name).await.map(drop);
    IsolateClient(name: String) = "isolate-client NAME|all",
        "lets nothing pass between the client and the members", Heal, Connections
        => cluster.isolate_client(&name).await;
    DelayClient(name: String, by: Duration) = "delay-client NAME|all DURATION",
        "delays what the client sends and gets", Heal, Traffic
        => cluster.delay_client(&name, by).await;
    DropConnections(name: String) = "drop-connections NAME|all", "breaks the client's connections", Done, Connections
        => cluster.drop_connections(&name).await;

    LoseResponse(requests: Selector) = "lose-response [OPTIONS]",
        "applies a write, and answers that it timed out", Heal, Selected
        => cluster.lose_response(requests).await;
    FailRequest(error: crate::Error, requests: Selector) = "fail-request ERROR [OPTIONS]",
        "refuses a request with words of an error of etcd, such as leader-changed", Heal, Selected
        => cluster.fail_request(error, requests).await;
    DelayRequest(by: Duration, requests: Selector) = "delay-request DURATION [OPTIONS]",
        "applies a write late, even if its client has given up", Heal, Selected
        => cluster.delay_request(by, requests).await;
        LateWrite(requests: Selector) = "late-write [OPTIONS]",
        "answers that a write timed out, and applies it after the next one to its key", Heal, Selected
        => cluster.late_write(requests).await;
    HoldWatch(watchers: Selector) = "hold-watch [OPTIONS]", "lets watchers get no events until heal", Heal, Selected
        => cluster.hold_watch(watchers).await;
    DelayWatch(by: Duration, watchers: Selector) = "delay-watch DURATION [OPTIONS]",
        "delays the events of watchers", Heal, Selected
        => cluster.delay_watch(by, watchers).await;
    CancelWatch(watchers: Selector) = "cancel-watch [OPTIONS]",
        "ends the streams of watchers with an error; count=2: again when they are back", Done, Selected
        => cluster.cancel_watch(watchers).await;
    Compact = "compact", "compacts up to now; held watchers lose their place", Done, Selected
        => cluster.compact().await;
        AdvanceRevision = "advance-revision", "puts and deletes a key, as another client could", Done, Nothing
        => cluster.advance_revision().await;
    CompactWatch(watchers: Selector) = "compact-watch [OPTIONS]",
        "holds watchers until they lack events, compacts, and ends all holds", Done, Selected
        => cluster.compact_watch(watchers).await;
    HoldRenewals(lease: Bytes) = "hold-renewals ID|KEY|one|all",
        "answers no renewal of a lease until it has expired", Heal, Selected
        => cluster.hold_renewals(lease).await;
    ExpireTokens = "expire-tokens", "lets all tokens of logins expire", Done, Selected
        => cluster.expire_tokens().await;
    ExpireLease(lease: Bytes) = "expire-lease ID|KEY|one|all",
        "revokes a lease that has time left, as only an operator can", Done, Selected
        => cluster.expire_lease(lease).await;
    SaveSnapshot = "save-snapshot", "saves a snapshot for restore-snapshot", Done, Nothing
        => cluster.save_snapshot().await;
    RestoreSnapshot = "restore-snapshot", "restores it on all members, so that the revision goes back", Done, Connections
        => cluster.restore_snapshot().await;
        RestartCommand = "restart-command", "kills the command of run or explore, and starts it again", Done, Selected
        => cluster.restart_command().await;
    Quiet = "quiet", "ends all faults and schedules, and restarts the members that are down", Done, Nothing
        => cluster.quiet().await;
}
