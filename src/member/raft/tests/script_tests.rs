//! Runs the scripts in `scripts` on a cluster of nodes, and compares what the nodes do with what
//! the script says. `UPDATE_GOLDENFILES=1 cargo test -p kvorum-member raft::tests::script_tests` writes the
//! new output.
//!
//! A block has commands, then `---`, then their output. After each command, the cluster runs until it is idle.
//! `(command)` hides the output, and `!command` must fail. A script begins with three voters whose logs end at 1@1. An
//! election timeout is 10 ticks.
//!
//! ```text
//! 1->2 MsgAppend term=2 index=2 log_term=2 [3@2 a]   a message, without the fields that are 0
//! 2: syncs [3@2 a]                                   another effect; 3@2 is index 3 of term 2, with the command "a"
//! ```
//!
//! | Command | Meaning |
//! |---|---|
//! | `cluster VOTERS [learners=N] [leader=ID]` | Begins again with a new cluster. |
//! | `start ID VOTER.. [KEY=V..]` | Replaces a node: `term`, `vote`, `applied`, `pre_vote`, `entry_term` (entry 2). |
//! | `set ID [catch_up_entries=N] [backlog_bytes=N] [disk_bytes=N]` | Changes limits. |
//! | `tick N [ID..] [keep_leader=true]`, `elect` | Ticks these members or all, N times or until one is elected. |
//! | `campaign ID`, `transfer ID [TO]` | Begins an election or a leader transfer. |
//! | `propose ID TEXT.. [kib=N]`, `remove ID MEMBER`, `read ID NAME` | A client's request. `kib` pads each command. |
//! | `isolate ID..`, `cut ID PEER..`, `drop FROM [TO] [type=T] [above_bytes=N]`, `reconnect` | Loses messages, or ends that. |
//! | `delay FROM TO`, `deliver FROM TO` | Holds the messages of one direction, or ends that. |
//! | `connected ID PEER`, `disconnected ID PEER`, `unreachable ID PEER`, `receiving ID PEER` | A report of the transport. |
//! | `send FROM TO TYPE [FIELD=N..]` | Injects a message. |
//! | `block_disk ID..`, `unblock_disk ID`, `block_apply ID`, `unblock_apply ID` | Holds or resumes that work. |
//! | `offer_snapshot ID TO`, `finish_install`, `read_log ID` | Does the work that a node has asked for. |
//! | `state`, `log ID..`, `progress ID` | Shows roles and new commands, log indexes, or the leader's view. |

use std::error::Error;
use std::path::Path;
use std::str::FromStr;

use goldenscript::{ArgumentConsumer, Command, Context};
use protobuf::ProtobufEnum as _;

use super::*;

type Fallible<T = ()> = Result<T, Box<dyn Error>>;

fn directory() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/raft/tests/scripts"))
}

macro_rules! scripts {
    ($($name:ident),* $(,)?) => {
        const SCRIPTS: &[&str] = &[$(stringify!($name)),*];
        $(#[test]
        fn $name() {
            let path = directory().join(stringify!($name));
            goldenscript::run(&mut Script::of(Cluster::new()), path).unwrap();
        })*
    };
}

scripts!(
    acknowledgements,
    apply_before_sync,
    backlog,
    batched_proposals,
    blocked_follower,
    campaign_after_sync,
    campaign_on_connect,
    campaign_on_disconnect,
    elections,
    entries_from_disk,
    invalid_messages,
    keep_leader,
    leader_term_on_disk,
    membership_change,
    needless_probe,
    one_way_link,
    overlapping_append,
    read_index,
    read_index_not_forwarded,
    read_index_stale_leader,
    receipts,
    recovered_hard_state,
    removal_on_disk,
    removed_leader,
    replicated_index,
    replication,
    seeded_timeouts,
    short_probes,
    slow_link,
    snapshot_of_earlier_term,
    stale_vote_request,
    stalled_leader,
    transfer_retry,
    urgent_messages,
    votes_on_disk,
);

#[test]
fn every_script_is_run() {
    for file in directory().read_dir().unwrap() {
        let name = file.unwrap().file_name();
        assert!(SCRIPTS.contains(&name.to_str().unwrap()), "add {name:?} to `scripts!`");
    }
}

/// The remaining arguments of a command. A malformed one panics, so that `!command` does not accept it.
struct Args<'a>(ArgumentConsumer<'a>);

impl Args<'_> {
    fn optional_number(&mut self) -> Option<u64> {
        self.0.next_pos().map(parse)
    }

    fn number(&mut self) -> u64 {
        self.optional_number().expect("a number is missing")
    }

    fn numbers(&mut self) -> Vec<u64> {
        std::iter::from_fn(|| self.optional_number()).collect()
    }

    fn key<T: FromStr>(&mut self, key: &str) -> Option<T> {
        self.0.take_key(key).map(parse)
    }
}

fn parse<T: FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("invalid argument {text}"))
}

fn message_type(name: &str) -> MessageType {
    *MessageType::values().iter().find(|kind| format!("{kind:?}") == name).expect("a message type")
}

fn padded(text: &str, bytes: usize) -> Vec<u8> {
    let mut padded = vec![0; bytes.max(text.len())];
    padded[..text.len()].copy_from_slice(text.as_bytes());
    padded
}

struct Script {
    cluster: Cluster,
    /// How many committed entries of each member `state` has shown.
    shown: BTreeMap<u64, usize>,
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> Fallible<String> {
        let mut args = Args(command.consume_args());
        self.cluster.transcript = Some(Vec::new());
        self.execute(&command.name, &mut args)?;
        args.0.reject_next().unwrap();
        self.cluster.settle();
        Ok(self.cluster.transcript.take().unwrap_or_default().join("\n"))
    }
}

impl Script {
    fn of(cluster: Cluster) -> Script {
        Script { cluster, shown: BTreeMap::new() }
    }

    fn print(&mut self, line: String) {
        self.cluster.transcript.get_or_insert_default().push(line);
    }

    fn execute(&mut self, name: &str, args: &mut Args) -> Fallible {
        let cluster = &mut self.cluster;
        match name {
            "cluster" => self.new_cluster(args)?,
            "start" => self.start(args)?,
            "set" => self.set_limits(args),
            "tick" => self.tick(args),
            "elect" => drop(cluster.elect()),
            "campaign" => cluster.node(args.number()).campaign()?,
            "transfer" => self.transfer(args)?,
            "propose" => self.propose(args).map_err(|refused| format!("{refused:?}"))?,
            "remove" => self.remove(args).map_err(|refused| format!("{refused:?}"))?,
            "read" => self.read(args)?,
            "isolate" => cluster.isolated = args.numbers(),
            "cut" => self.cut(args.number(), args.numbers()),
            "drop" => self.drop_messages(args),
            "reconnect" => {
                cluster.isolated.clear();
                cluster.loses = Box::new(|_, _| false);
            }
            "delay" => drop(cluster.delayed.insert((args.number(), args.number()), vec![])),
            "deliver" => self.deliver(args.number(), args.number()),
            "connected" => cluster.node(args.number()).peer_connected(args.number())?,
            "disconnected" => cluster.node(args.number()).peer_disconnected(args.number()),
            "unreachable" => cluster.node(args.number()).report_unreachable(args.number()),
            "receiving" => cluster.node(args.number()).peer_receiving(args.number()),
            "send" => self.send(args)?,
            "block_disk" => cluster.slow.extend(args.numbers()),
            "unblock_disk" => self.unblock_disk(args.number()),
            "block_apply" => drop(cluster.unapplied.insert(args.number(), vec![])),
            "unblock_apply" => self.unblock_apply(args.number()),
            "offer_snapshot" => self.offer_snapshot(args.number(), args.number()),
            "finish_install" => self.finish_install(),
            "read_log" => self.read_log(args.number()),
            "state" => self.show_state(),
            "log" => args.numbers().into_iter().for_each(|id| self.show_log(id)),
            "progress" => self.show_progress(args.number()),
            _ => panic!("unknown command {name}"),
        }
        Ok(())
    }

    /// The new cluster has no transcript yet, so its election is not shown.
    fn new_cluster(&mut self, args: &mut Args) -> Fallible {
        let voters = args.number();
        let members = voters + args.key("learners").unwrap_or(0);
        let configuration = Configuration {
            voters: (1..=voters).collect(),
            learners: (voters + 1..=members).collect(),
        };
        let starts = (1..=members).map(|id| of_a_new_cluster(id, configuration.clone()));
        *self = Script::of(Cluster::of(starts));
        if let Some(leader) = args.key("leader") {
            self.cluster.node(leader).campaign()?;
        }
        Ok(())
    }

    fn start(&mut self, args: &mut Args) -> Fallible {
        let id = args.number();
        let mut start =
            of_a_new_cluster(id, Configuration { voters: args.numbers(), learners: vec![] });
        start.hard_state.term = args.key("term").unwrap_or(1);
        start.hard_state.vote = args.key("vote").unwrap_or(0);
        start.applied = args.key("applied").unwrap_or(1);
        start.pre_vote = args.key("pre_vote").unwrap_or(true);
        if let Some(term) = args.key("entry_term") {
            start.entries.push(command_entry(2, term, Bytes::new()));
        }
        self.cluster.nodes.insert(id, Node::new(start)?);
        Ok(())
    }

    fn set_limits(&mut self, args: &mut Args) {
        let node = self.cluster.node(args.number());
        if let Some(entries) = args.key("catch_up_entries") {
            node.retention.catch_up_entries = entries;
        }
        if let Some(bytes) = args.key("backlog_bytes") {
            node.backlog_bytes_max = bytes;
        }
        if let Some(bytes) = args.key("disk_bytes") {
            node.keep_on_disk_at_most(bytes);
        }
    }

    fn tick(&mut self, args: &mut Args) {
        let count = args.number();
        let mut ids = args.numbers();
        if ids.is_empty() {
            ids.extend(self.cluster.nodes.keys());
        }
        let keeps_leader = args.key("keep_leader").unwrap_or(false);
        let tick = if keeps_leader { Node::tick_and_keep_leader } else { Node::tick };
        for _ in 0..count {
            for id in &ids {
                tick(self.cluster.node(*id));
                self.cluster.settle();
            }
        }
    }

    fn transfer(&mut self, args: &mut Args) -> Fallible {
        let node = self.cluster.node(args.number());
        if let Some(to) = args.optional_number() {
            node.transfer_leadership_to(to);
        } else if !node.transfer_leadership() {
            return Err("no voter can take over".into());
        }
        Ok(())
    }

    fn propose(&mut self, args: &mut Args) -> Result<(), Refused> {
        let node = self.cluster.node(args.number());
        let bytes = args.key("kib").unwrap_or(0) * 1024;
        while let Some(text) = args.0.next_pos() {
            node.propose(padded(text, bytes).into())?;
        }
        Ok(())
    }

    fn remove(&mut self, args: &mut Args) -> Result<(), Refused> {
        let node = self.cluster.node(args.number());
        let member = args.number();
        node.propose_change(Change::Remove(member), format!("remove-{member}").into())
    }

    fn read(&mut self, args: &mut Args) -> Fallible {
        let node = self.cluster.node(args.number());
        let context = padded(args.0.next_pos().expect("a name"), 24).try_into().unwrap();
        if node.read_index(context) { Ok(()) } else { Err("the read is dropped".into()) }
    }

    /// Loses all messages between a member and these peers. Replaces the rule of an earlier `cut` or `drop`.
    fn cut(&mut self, id: u64, peers: Vec<u64>) {
        self.cluster.loses = Box::new(move |from, sent| {
            (from == id && peers.contains(&sent.to)) || (sent.to == id && peers.contains(&from))
        });
    }

    /// Replaces the rule of an earlier `cut` or `drop`.
    fn drop_messages(&mut self, args: &mut Args) {
        let from = args.number();
        let to = args.optional_number();
        let kind = args.0.take_key("type").map(message_type);
        let above_bytes = args.key("above_bytes").unwrap_or(0);
        self.cluster.loses = Box::new(move |sender, sent| {
            sender == from
                && to.is_none_or(|to| sent.to == to)
                && sent.bytes.len() > above_bytes
                && kind.is_none_or(|kind| message::decode(&sent.bytes).unwrap().msg_type == kind)
        });
    }

    fn deliver(&mut self, from: u64, to: u64) {
        for message in self.cluster.delayed.remove(&(from, to)).expect("a delayed link") {
            self.print(notation::outgoing(&message) + " (arrives)");
            self.cluster.wire.push_back((from, message));
        }
    }

    fn send(&mut self, args: &mut Args) -> Fallible {
        let mut message = eraftpb::Message {
            from: args.number(),
            to: args.number(),
            msg_type: message_type(args.0.next_pos().expect("a message type")),
            ..Default::default()
        };
        for (name, value) in notation::numeric_fields(&mut message) {
            *value = args.key(name).unwrap_or(0);
        }
        match self.cluster.node(message.to).step(&message.write_to_bytes()?) {
            Err(error) if error.is_fatal() => Err(format!("fatal: {error:?}").into()),
            result => Ok(result?),
        }
    }

    /// One sync completes all waiting writes.
    fn unblock_disk(&mut self, id: u64) {
        self.cluster.slow.retain(|slow| *slow != id);
        if let Some(last) = self.cluster.unsynced.remove(&id).unwrap_or_default().pop() {
            self.print(format!("{id}: has synced"));
            self.cluster.node(id).persisted(last);
        }
    }

    fn unblock_apply(&mut self, id: u64) {
        let entries = self.cluster.unapplied.remove(&id).expect("a blocked state machine");
        self.print(format!("{id}: applies{}", notation::entries(&entries)));
        self.cluster.apply(id, entries);
    }

    fn offer_snapshot(&mut self, id: u64, to: u64) {
        let node = self.cluster.node(id);
        let (index, configuration) = node.configuration().unwrap();
        let term = node.raw.raft.raft_log.term(index).unwrap();
        node.offer_snapshot(to, LogId { index, term }, &configuration);
    }

    fn finish_install(&mut self) {
        for (id, install) in std::mem::take(&mut self.cluster.installs) {
            self.cluster.node(id).persisted(install.number);
            self.cluster.node(id).applied(install.log_id.index);
        }
    }

    /// Each read returns only its first entry.
    fn read_log(&mut self, id: u64) {
        for LogRead { to, indexes, .. } in self.cluster.node(id).take_log_reads() {
            self.print(format!("{id}: reads {indexes:?} from disk for {to}"));
            let mut log = self.cluster.committed[&id].iter();
            let first = log.find(|entry| indexes.contains(&entry.index)).cloned();
            self.cluster.node(id).send_read(to, first.as_slice());
        }
    }

    /// Shows the role and term of each member, and the commands that it has applied since the last call.
    fn show_state(&mut self) {
        let roles: Vec<_> = self.cluster.nodes.iter().map(|(id, node)| (*id, node.role)).collect();
        for (id, role) in roles {
            let all = self.cluster.committed.entry(id).or_default();
            let shown = self.shown.insert(id, all.len()).unwrap_or_default();
            let new = all.iter().skip(shown).filter_map(command);
            let new: Vec<String> = new.map(|command| notation::payload(command)).collect();
            let mut line = format!("{id}: {}", notation::role(role));
            if !new.is_empty() {
                line += &format!(", committed: {}", new.join(" "));
            }
            self.print(line);
        }
    }

    fn show_log(&mut self, id: u64) {
        let node = self.cluster.node(id);
        let line = format!(
            "{id}: first={} last={} commit={} logged={}",
            node.log_start() + 1,
            node.last_index(),
            node.committed(),
            node.logged()
        );
        self.print(line);
    }

    fn show_progress(&mut self, leader: u64) {
        for Progress { id, matched, .. } in self.cluster.node(leader).progress() {
            let progress = self.cluster.node(leader).raw.raft.prs().get(id).unwrap();
            let raft::Progress { state, next_idx, .. } = *progress;
            self.print(format!(
                "{leader}: sees {id} in {state:?}, matched={matched} next={next_idx}"
            ));
        }
    }
}
