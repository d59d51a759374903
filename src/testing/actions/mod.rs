//! Actions on a test cluster as text: for command lines, schedules and URLs.
//!
//! ```text
//! kill leader        cut m1 m2             delay-disk m1 200ms     add-member
//! restart all        partition m1,m2 m3    advance-clock 30s       heal
//! ```
//!
//! Case and extra spaces do not matter. Words may be separated by spaces, dashes or slashes, so
//! `delay disk m1 200ms` and `delay-disk/m1/200ms` are the same.
//!
//! The options of a [`Selector`] follow as `prefix=/jobs/` or `--prefix /jobs/`. Keys keep their case. Write
//! spaces, `%`, `,`, `;` and `#` in them as in a URL: `%20`.

mod apply;
mod requests;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use crate::client::ERRORS;
use crate::config::{closest, parse_duration};
use crate::testing::faults::selector::{Selector, escaped, unescaped, unknown};

/// Which member an action is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// `leader`: the current leader. If there is none, the action waits for one, or fails at once if
    /// there can be none.
    Leader,
    /// `follower`: the first running member that does not lead.
    Follower,
    /// `m2` or `2`: the member with this index. Indexes start from 0, names from `m1`.
    Member(usize),
    /// `all`: each member to which the action can apply.
    All,
}

/// An operation of [`Cluster`](crate::testing::Cluster), see [`Cluster::apply`](crate::testing::Cluster::apply).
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
pub enum Action {
    /// `kill leader`: [`Cluster::kill`](crate::testing::Cluster::kill).
    Kill(Target),
    /// `stop m1`: [`Cluster::stop`](crate::testing::Cluster::stop).
    Stop(Target),
    /// `restart m1`: [`Cluster::restart`](crate::testing::Cluster::restart).
    Restart(Target),
    /// `pause leader`: [`Cluster::pause`](crate::testing::Cluster::pause).
    Pause(Target),
    /// `resume all`: [`Cluster::resume`](crate::testing::Cluster::resume).
    Resume(Target),
    /// `cut m1 m2`: [`Cluster::cut`](crate::testing::Cluster::cut).
    Cut {
        /// The sender.
        from: Target,
        /// The receiver, which no longer gets anything from the sender.
        to: Target,
    },
    /// `isolate leader`: [`Cluster::isolate`](crate::testing::Cluster::isolate).
    Isolate(Target),
    /// `partition m1,m2 m3`: [`Cluster::partition`](crate::testing::Cluster::partition). Members that are in
    /// no group are one more group, so `partition m1` isolates m1.
    Partition(Vec<Vec<Target>>),
    /// `delay-network m1 50ms`: [`Cluster::delay_network`](crate::testing::Cluster::delay_network).
    DelayNetwork(Target, Duration),
    /// `heal`: [`Cluster::heal`](crate::testing::Cluster::heal).
    Heal,
    /// `delay-disk m1 200ms`: [`Cluster::delay_disk`](crate::testing::Cluster::delay_disk).
    DelayDisk(Target, Duration),
    /// `fail-disk m1`: [`Cluster::fail_disk`](crate::testing::Cluster::fail_disk).
    FailDisk(Target),
    /// `fill-disk m1`: [`Cluster::fill_disk`](crate::testing::Cluster::fill_disk).
    FillDisk(Target),
    /// `free-disk m1`: [`Cluster::free_disk`](crate::testing::Cluster::free_disk).
    FreeDisk(Target),
    /// `move-leader m2`: [`Cluster::move_leader`](crate::testing::Cluster::move_leader).
    MoveLeader(Target),
    /// `add-member`: [`Cluster::add_member`](crate::testing::Cluster::add_member).
    AddMember,
    /// `remove-member m3`: [`Cluster::remove_member`](crate::testing::Cluster::remove_member).
    RemoveMember(Target),
    /// `advance-clock 30s`: [`Cluster::advance_clock`](crate::testing::Cluster::advance_clock).
    AdvanceClock(Duration),
    /// `no-leader 3s`: [`Cluster::no_leader`](crate::testing::Cluster::no_leader).
    NoLeader(Duration),
    /// `add-client db1`: [`Cluster::add_client`](crate::testing::Cluster::add_client).
    AddClient(String),
    /// `isolate-client db1`: [`Cluster::isolate_client`](crate::testing::Cluster::isolate_client).
    IsolateClient(String),
    /// `delay-client db1 200ms`: [`Cluster::delay_client`](crate::testing::Cluster::delay_client).
    DelayClient(String, Duration),
    /// `drop-connections all`: [`Cluster::drop_connections`](crate::testing::Cluster::drop_connections).
    DropConnections(String),
    /// `lose-response prefix=/jobs/`: [`Cluster::lose_response`](crate::testing::Cluster::lose_response).
    LoseResponse(Selector),
    /// `fail-request leader-changed count=3`: [`Cluster::fail_request`](crate::testing::Cluster::fail_request).
    FailRequest(crate::Error, Selector),
    /// `delay-request 3s method=put`: [`Cluster::delay_request`](crate::testing::Cluster::delay_request).
    DelayRequest(Duration, Selector),
    /// `hold-watch client=db1`: [`Cluster::hold_watch`](crate::testing::Cluster::hold_watch).
    HoldWatch(Selector),
    /// `delay-watch 1s`: [`Cluster::delay_watch`](crate::testing::Cluster::delay_watch).
    DelayWatch(Duration, Selector),
    /// `cancel-watch`: [`Cluster::cancel_watch`](crate::testing::Cluster::cancel_watch).
    CancelWatch(Selector),
    /// `compact`: [`Cluster::compact`](crate::testing::Cluster::compact).
    Compact,
    /// `expire-lease /leader`: [`Cluster::expire_lease`](crate::testing::Cluster::expire_lease).
    ExpireLease(Bytes),
}

/// Why a text is not an action.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAction(String);

/// How each action is written, and what it does. The first word names it.
const SYNTAX: &[(&str, &str)] = &[
    ("kill MEMBER", "ends it at once, as SIGKILL does"),
    ("stop MEMBER", "shuts it down gracefully"),
    ("restart MEMBER", "starts it again; all: those that are down"),
    ("pause MEMBER", "lets it hang with open connections, as SIGSTOP does"),
    ("resume MEMBER", "ends a pause"),
    ("cut FROM TO", "lets nothing pass from one member to another"),
    ("isolate MEMBER", "cuts it off from the other members"),
    ("partition MEMBER,MEMBER MEMBER", "cuts the network between groups of members"),
    ("delay-network MEMBER DURATION", "delays what it sends to members and gets from them"),
    ("no-leader DURATION", "keeps the cluster without a leader for so long"),
    ("heal", "ends all faults, but restarts no member"),
    ("delay-disk MEMBER DURATION", "delays each sync of its log"),
    ("fail-disk MEMBER", "lets its next sync fail, so that it stops"),
    ("fill-disk MEMBER", "lets it refuse writes, as with a full disk"),
    ("free-disk MEMBER", "ends fill-disk"),
    ("move-leader MEMBER", "transfers leadership to it"),
    ("add-member", "adds a member and starts it"),
    ("remove-member MEMBER", "removes it from the cluster"),
    ("advance-clock DURATION", "lets leases expire as if so much time had passed"),
    ("add-client NAME", "answers with endpoints for this client only"),
    ("isolate-client NAME|all", "lets nothing pass between the client and the members"),
    ("delay-client NAME|all DURATION", "delays what the client sends and gets"),
    ("drop-connections NAME|all", "breaks the client's connections"),
    ("lose-response [OPTIONS]", "applies a write, and answers that it timed out"),
    (
        "fail-request ERROR [OPTIONS]",
        "refuses a request with words of an error of etcd, such as leader-changed",
    ),
    ("delay-request DURATION [OPTIONS]", "applies a write late, even if its client has given up"),
    ("hold-watch [OPTIONS]", "lets watchers get no events until heal"),
    ("delay-watch DURATION [OPTIONS]", "delays the events of watchers"),
    ("cancel-watch [OPTIONS]", "ends the streams of watchers with an error"),
    ("compact", "compacts up to now; held watchers lose their place"),
    ("expire-lease ID|KEY|all", "ends a lease, and deletes its keys"),
];

impl Action {
    /// How each action is written, for help texts: `kill MEMBER`, `cut FROM TO`, …
    pub fn syntax() -> impl Iterator<Item = &'static str> {
        SYNTAX.iter().map(|(syntax, _)| *syntax)
    }

    /// [`Action::syntax`], with what each action does.
    pub fn explanations() -> impl Iterator<Item = (&'static str, &'static str)> {
        SYNTAX.iter().copied()
    }
}

/// The names of the actions, each with its syntax.
fn names() -> impl Iterator<Item = (&'static str, &'static str)> {
    Action::syntax().map(|syntax| (syntax.split(' ').next().unwrap_or_default(), syntax))
}

impl FromStr for Action {
    type Err = InvalidAction;

    fn from_str(text: &str) -> Result<Action, InvalidAction> {
        let words = words(text);
        let (name, syntax, arguments) = named(&words)?;
        let wrong = || InvalidAction(format!("{text:?} is incomplete or too long; use: {syntax}"));
        let one = || match arguments {
            [member] => member.parse::<Target>(),
            _ => Err(wrong()),
        };
        let with_duration = || match arguments {
            [member, duration] => Ok((member.parse::<Target>()?, duration_of(duration)?)),
            _ => Err(wrong()),
        };
        let alone = |action| if arguments.is_empty() { Ok(action) } else { Err(wrong()) };
        match name {
            "kill" => one().map(Action::Kill),
            "stop" => one().map(Action::Stop),
            "restart" => one().map(Action::Restart),
            "pause" => one().map(Action::Pause),
            "resume" => one().map(Action::Resume),
            "cut" => match arguments {
                [from, to] => Ok(Action::Cut { from: from.parse()?, to: to.parse()? }),
                _ => Err(wrong()),
            },
            "isolate" => one().map(Action::Isolate),
            "partition" if arguments.is_empty() => Err(wrong()),
            "partition" => {
                let group = |group: &String| group.split(',').map(str::parse).collect();
                groups(arguments.iter().map(group).collect::<Result<_, _>>()?)
            }
            "delay-network" => with_duration().map(|(who, by)| Action::DelayNetwork(who, by)),
            "delay-disk" => with_duration().map(|(who, by)| Action::DelayDisk(who, by)),
            "fail-disk" => one().map(Action::FailDisk),
            "fill-disk" => one().map(Action::FillDisk),
            "free-disk" => one().map(Action::FreeDisk),
            "move-leader" => one().map(Action::MoveLeader),
            "add-member" => alone(Action::AddMember),
            "remove-member" => one().map(Action::RemoveMember),
            "advance-clock" => match arguments {
                [duration] => duration_of(duration).map(Action::AdvanceClock),
                _ => Err(wrong()),
            },
            "no-leader" => match arguments {
                [duration] => duration_of(duration).map(Action::NoLeader),
                _ => Err(wrong()),
            },
            "heal" => alone(Action::Heal),
            "compact" => alone(Action::Compact),
            _ => of_clients(name, after(name, text))?.ok_or_else(wrong),
        }
    }
}

/// The text that follows the name of an action and one separator, as it was written.
fn after<'a>(name: &str, text: &'a str) -> &'a str {
    let is_separator = |char: char| char.is_whitespace() || "\u{feff}\"'/-".contains(char);
    let skip = |text: &'a str, word: &str| text.trim_start_matches(is_separator).get(word.len()..);
    let rest = name.split('-').try_fold(text, skip).unwrap_or_default();
    rest.strip_prefix(is_separator).unwrap_or(rest).trim()
}

/// Reads an action whose arguments are names, keys or options. `None` if their number is wrong.
fn of_clients(name: &str, text: &str) -> Result<Option<Action>, InvalidAction> {
    if name == "expire-lease" {
        let lease = unescaped(text.strip_prefix("key=").unwrap_or(text));
        return Ok((!lease.is_empty()).then_some(Action::ExpireLease(lease)));
    }
    let (mut selector, mut arguments) = (Selector::default(), Vec::new());
    let mut words = text.split_whitespace();
    while let Some(word) = words.next() {
        let flag = word.strip_prefix("--");
        let option = flag.unwrap_or(word).split_once('=');
        match option.or_else(|| Some((flag?, words.next().unwrap_or_default()))) {
            Some((name, value)) => {
                selector = selector.with(&name.to_lowercase(), value).map_err(InvalidAction)?
            }
            None => arguments.extend(word.split(['/', '"', '\'']).filter(|part| !part.is_empty())),
        }
    }
    selector.check_method().map_err(InvalidAction)?;
    let has_options = selector != Selector::default();
    let duration = |text: &str| duration_of(&text.to_lowercase());
    Ok(Some(match (name, &arguments[..]) {
        ("lose-response", []) => Action::LoseResponse(selector),
        ("fail-request", [_, ..]) => Action::FailRequest(error_of(&arguments.join(" "))?, selector),
        ("delay-request", [by]) => Action::DelayRequest(duration(by)?, selector),
        ("hold-watch", []) => Action::HoldWatch(selector),
        ("delay-watch", [by]) => Action::DelayWatch(duration(by)?, selector),
        ("cancel-watch", []) => Action::CancelWatch(selector),
        _ if has_options => return Ok(None),
        ("add-client", [client]) => Action::AddClient(client.to_lowercase()),
        ("isolate-client", [client]) => Action::IsolateClient(client.to_lowercase()),
        ("delay-client", [client, by]) => Action::DelayClient(client.to_lowercase(), duration(by)?),
        ("drop-connections", [client]) => Action::DropConnections(client.to_lowercase()),
        _ => return Ok(None),
    }))
}

/// The words of an error's text, with dashes between them: `leader-changed`.
fn error_name(text: &str) -> String {
    let text = text.to_lowercase();
    let words = text.split(|char: char| !char.is_alphanumeric());
    words.filter(|word| !["", "etcdserver", "mvcc"].contains(word)).collect::<Vec<_>>().join("-")
}

/// The error of etcd with this text, or the only one that has these words.
fn error_of(text: &str) -> Result<crate::Error, InvalidAction> {
    let written = error_name(text).replace("timeout", "request-timed-out");
    let all: Vec<_> = ERRORS.iter().map(|error| (error_name(&error.to_string()), error)).collect();
    let mut found: Vec<_> = all.iter().filter(|(name, _)| name.contains(&written)).collect();
    if found.iter().any(|(name, _)| *name == written) {
        found.retain(|(name, _)| *name == written);
    }
    let names: Vec<&str> = match found[..] {
        [(_, error)] => return Ok((*error).clone()),
        [] => all.iter().map(|(name, _)| &**name).collect(),
        _ => found.iter().map(|(name, _)| &**name).collect(),
    };
    Err(InvalidAction(unknown("error", text, &names)))
}

/// The action that separates these groups. Nobody can be in two of them.
fn groups(groups: Vec<Vec<Target>>) -> Result<Action, InvalidAction> {
    for (index, group) in groups.iter().enumerate() {
        let mut earlier = groups.iter().take(index).flatten();
        if let Some(member) = earlier.find(|member| group.contains(member)) {
            return Err(InvalidAction(format!(
                "{member} is in two groups of the partition; name each member once, as in \
                 `partition m1,m2 m3`"
            )));
        }
    }
    Ok(Action::Partition(groups))
}

/// The words of an action in lower case. A comma belongs to the words beside it.
fn words(text: &str) -> Vec<String> {
    let text = text.trim_matches(|char: char| {
        char.is_whitespace() || matches!(char, '\u{feff}' | '"' | '\'' | '/')
    });
    let text = text.to_lowercase();
    let text = text.split(',').map(str::trim).collect::<Vec<_>>().join(",");
    let parts = text.split(|char: char| char.is_whitespace() || char == '/');
    let words = parts.filter(|part| !part.is_empty()).flat_map(|part| {
        // The dash of a negative number stays, so that the number is refused.
        let is_number = part.starts_with('-');
        part.split(move |char| char == '-' && !is_number).filter(|word| !word.is_empty())
    });
    words.map(str::to_owned).collect()
}

/// The name of the action that begins with these words, its syntax, and the remaining words.
fn named(words: &[String]) -> Result<(&'static str, &'static str, &[String]), InvalidAction> {
    // From the end, so that `isolate-client` comes before `isolate`.
    for (name, syntax) in names().collect::<Vec<_>>().into_iter().rev() {
        let count = name.split('-').count();
        if let Some((first, arguments)) = words.split_at_checked(count)
            && name.split('-').eq(first.iter().map(String::as_str))
        {
            return Ok((name, syntax, arguments));
        }
    }
    let names = || names().map(|(name, _)| name);
    let Some(first) = words.first() else {
        let names = names().collect::<Vec<_>>().join(", ");
        return Err(InvalidAction(format!("the action is missing; use one of: {names}")));
    };
    let written = words.iter().take(2).map(String::as_str).collect::<Vec<_>>().join("-");
    // `kil leader` is closer to `no-leader` than to `kill`.
    let has_member = words.get(1).is_some_and(|word| word == "leader");
    let [one, other] = if has_member { [first, &written] } else { [&written, first] };
    let meant = closest(one, names()).or_else(|| closest(other, names()));
    Err(InvalidAction(match meant {
        Some(meant) => format!("there is no action {first:?}; did you mean {meant}?"),
        None => {
            let names = names().collect::<Vec<_>>().join(", ");
            format!("there is no action {first:?}; use one of: {names}")
        }
    }))
}

fn duration_of(text: &str) -> Result<Duration, InvalidAction> {
    parse_duration(text).map_err(|reason| {
        InvalidAction(format!("{text:?} is not a duration ({reason}); write it like 200ms or 30s"))
    })
}

impl FromStr for Target {
    type Err = InvalidAction;

    fn from_str(text: &str) -> Result<Target, InvalidAction> {
        let text = text.trim().to_lowercase();
        match text.as_str() {
            "leader" => return Ok(Target::Leader),
            "follower" => return Ok(Target::Follower),
            "all" => return Ok(Target::All),
            _ => {}
        }
        let number = text.strip_prefix('m').unwrap_or(&text).parse::<usize>().ok();
        number.and_then(|number| number.checked_sub(1)).map(Target::Member).ok_or_else(|| {
            InvalidAction(format!(
                "{text:?} is not a member; use m1, m2, …, leader, follower or all"
            ))
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Leader => f.write_str("leader"),
            Target::Follower => f.write_str("follower"),
            Target::Member(index) => write!(f, "m{}", index.saturating_add(1)),
            Target::All => f.write_str("all"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Kill(member) => write!(f, "kill {member}"),
            Action::Stop(member) => write!(f, "stop {member}"),
            Action::Restart(member) => write!(f, "restart {member}"),
            Action::Pause(member) => write!(f, "pause {member}"),
            Action::Resume(member) => write!(f, "resume {member}"),
            Action::Cut { from, to } => write!(f, "cut {from} {to}"),
            Action::Isolate(member) => write!(f, "isolate {member}"),
            Action::Partition(groups) => {
                f.write_str("partition")?;
                groups.iter().try_for_each(|group| {
                    let members = group.iter().map(Target::to_string).collect::<Vec<_>>();
                    write!(f, " {}", members.join(","))
                })
            }
            Action::DelayNetwork(member, by) => write!(f, "delay-network {member} {}", Go(*by)),
            Action::Heal => f.write_str("heal"),
            Action::DelayDisk(member, by) => write!(f, "delay-disk {member} {}", Go(*by)),
            Action::FailDisk(member) => write!(f, "fail-disk {member}"),
            Action::FillDisk(member) => write!(f, "fill-disk {member}"),
            Action::FreeDisk(member) => write!(f, "free-disk {member}"),
            Action::MoveLeader(member) => write!(f, "move-leader {member}"),
            Action::AddMember => f.write_str("add-member"),
            Action::RemoveMember(member) => write!(f, "remove-member {member}"),
            Action::AdvanceClock(by) => write!(f, "advance-clock {}", Go(*by)),
            Action::NoLeader(length) => write!(f, "no-leader {}", Go(*length)),
            Action::AddClient(name) => write!(f, "add-client {name}"),
            Action::IsolateClient(name) => write!(f, "isolate-client {name}"),
            Action::DelayClient(name, by) => write!(f, "delay-client {name} {}", Go(*by)),
            Action::DropConnections(name) => write!(f, "drop-connections {name}"),
            Action::LoseResponse(which) => write!(f, "lose-response{which}"),
            Action::FailRequest(error, which) => {
                write!(f, "fail-request {}{which}", error_name(&error.to_string()))
            }
            Action::DelayRequest(by, which) => write!(f, "delay-request {}{which}", Go(*by)),
            Action::HoldWatch(which) => write!(f, "hold-watch{which}"),
            Action::DelayWatch(by, which) => write!(f, "delay-watch {}{which}", Go(*by)),
            Action::CancelWatch(which) => write!(f, "cancel-watch{which}"),
            Action::Compact => f.write_str("compact"),
            Action::ExpireLease(lease) => write!(f, "expire-lease {}", escaped(lease)),
        }
    }
}

/// A duration in a form that [`parse_duration`] reads.
struct Go(Duration);

impl fmt::Display for Go {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (secs, nanos) = (self.0.as_secs(), self.0.subsec_nanos());
        match nanos {
            0 => write!(f, "{secs}s"),
            _ if nanos % 1_000_000 == 0 => write!(f, "{}ms", self.0.as_millis()),
            _ if nanos % 1_000 == 0 => write!(f, "{}us", self.0.as_micros()),
            _ => write!(f, "{}ns", self.0.as_nanos()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(text: &str) -> String {
        match text.parse::<Action>() {
            Ok(action) => action.to_string(),
            Err(error) => format!("error: {error}"),
        }
    }

    #[test]
    fn each_action_is_read_as_it_is_written() {
        for text in [
            "kill leader",
            "kill m2",
            "stop m1",
            "restart m1",
            "restart all",
            "pause follower",
            "resume all",
            "cut m1 m2",
            "isolate leader",
            "partition m1,m2 m3",
            "delay-network m1 50ms",
            "heal",
            "delay-disk m1 1500us",
            "fail-disk m1",
            "fill-disk m1",
            "free-disk m1",
            "move-leader m2",
            "add-member",
            "remove-member m3",
            "advance-clock 30s",
            "no-leader 3s",
            "add-client db-1",
            "isolate-client all",
            "delay-client db-1 200ms",
            "drop-connections db-1",
            "lose-response prefix=/Jobs/%20 client=a method=txn count=3 probability=0.25",
            "fail-request request-timed-out",
            "delay-request 3s method=read",
            "hold-watch prefix=a",
            "delay-watch 1s",
            "cancel-watch client=a",
            "compact",
            "expire-lease /Service/leader",
        ] {
            assert_eq!(written(text), text);
        }
        let names: Vec<&str> = Action::syntax().collect();
        assert_eq!(names.len(), 31);
    }

    #[test]
    fn spaces_case_dashes_and_quotes_do_not_matter() {
        for (text, meant) in [
            ("  Kill   LEADER\r\n", "kill leader"),
            ("kill-leader", "kill leader"),
            ("/kill-leader/", "kill leader"),
            ("delay-disk/m1/200ms", "delay-disk m1 200ms"),
            ("delay disk 1 0.2s", "delay-disk m1 200ms"),
            ("\u{feff}\"restart 2\"", "restart m2"),
            ("partition M1, 2  m3", "partition m1,m2 m3"),
            ("add member", "add-member"),
            ("/Delay-Client/DB-1/200MS/", "delay-client db-1 200ms"),
            ("/expire-lease//a/B c", "expire-lease /a/B%20c"),
            (
                "lose response --prefix '/A/' --Probability=10%",
                "lose-response prefix=/A/ probability=0.1",
            ),
            (
                "fail-request \"etcdserver: no leader\" method=LeaseGrant",
                "fail-request no-leader method=lease-grant",
            ),
            ("fail-request/space-exceeded", "fail-request database-space-exceeded"),
        ] {
            assert_eq!(written(text), meant, "{text}");
        }
    }

    #[test]
    fn an_error_says_what_to_write() {
        for (text, part) in [
            ("", "the action is missing; use one of: kill"),
            ("kil leader", "did you mean kill?"),
            ("delay-dsk m1 5ms", "did you mean delay-disk?"),
            ("kill", "use: kill MEMBER"),
            ("kill m1 m2", "use: kill MEMBER"),
            ("heal m1", "use: heal"),
            ("partition", "use: partition"),
            ("partition m1,m2 m2", "m2 is in two groups"),
            ("partition m1 m2 m3,1", "m1 is in two groups"),
            ("kill m0", "\"m0\" is not a member"),
            ("kill bob", "use m1, m2"),
            ("delay-disk m1 200", "write it like 200ms"),
            ("advance-clock -5s", "write it like 200ms"),
            ("add-client", "use: add-client NAME"),
            ("isolate-client a count=1", "use: isolate-client"),
            ("lose-response prefx=a", "did you mean prefix?"),
            ("lose-response method=watch", "use one of write, read"),
            ("lose-response count=0", "from 1"),
            ("lose-response probability=2", "such as 0.1"),
            ("fail-request possibly", "previous-leader-failure"),
        ] {
            let error = written(text);
            assert!(error.starts_with("error: ") && error.contains(part), "{text}: {error}");
        }
    }
}
