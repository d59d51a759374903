//! Decides what a start does, from the flags, the data directory and the answers of the other nodes. There is no I/O
//! here, so the simulation runs the same rules.
//!
//! The first row that matches applies. A node without data (`empty`):
//!
//! | mode          | answers                                                                   | decision        |
//! |---------------|---------------------------------------------------------------------------|-----------------|
//! | `new`, `auto` | any, if `--initial-cluster` lacks this node                               | refuse          |
//! | `new`         | this member has run before, or was removed                                | refuse          |
//! | `new`         | any others, or none                                                       | create          |
//! | `existing`    | a member list in which this member has run before                         | refuse          |
//! | `existing`    | any other member list                                                     | start as added  |
//! | `existing`    | none                                                                      | refuse          |
//! | `--join`      | (it asks nobody)                                                          | join            |
//! | `auto`        | members of different clusters                                             | wait            |
//! | `auto`        | each node is empty, or in the same new cluster and has never met this one | create          |
//! | `auto`        | a member of an established cluster                                        | join            |
//! | `auto`        | any others                                                                | wait            |
//!
//! The *same* new cluster has the same members, the same token, and the same data from `--initial-snapshot`.
//!
//! A member with data (`member`). "Forced" means that it has `--force-new-cluster`:
//!
//! | mode             | directory and answers                                                  | decision        |
//! |------------------|------------------------------------------------------------------------|-----------------|
//! | `auto`, forced   | a node has a leader, can elect one, or was forced before               | ignore the flag |
//! | `auto`, forced   | a node has applied entries that this one lacks                         | ignore the flag |
//! | `auto`, forced   | another forced node is starting, and has a newer log                   | ignore the flag |
//! | `auto`, forced   | another forced node is starting, or one is silent in the first seconds | wait            |
//! | `auto`, forced   | it had a leader when it was stopped in order, and a node is silent     | wait            |
//! | `auto`, `--join` | a node has another cluster, which this one would join without data     | refuse          |
//! | any, forced      | any others                                                             | force           |
//! | `auto`, `--join` | it is the removed learner of an interrupted join, without `--wal-dir`  | discard         |
//! | `auto`           | it was restored, and a listed node that is not its peer is silent      | wait            |
//! | any              | any others                                                             | restart         |
//!
//! The rows for "`auto`, forced" do not apply to the start that imports etcd's data. The flag has already changed the
//! imported log, so that member cannot continue with its peers.
//!
//! After "ignore the flag" and "discard", the table applies again. An answer counts only for the node that gave it
//! (`answers`). After an ordered stop, a node whose machine refuses the connection counts as down, and not as silent.
//!
//! The mode is `--join` or the value of `--initial-cluster-state`. A *node* is a server that the flags name, with or
//! without data. A *peer* is another member in the member list that the data directory holds.

mod answers;
mod empty;
mod inputs;
mod member;
mod outcome;
#[cfg(test)]
mod tests;

pub(crate) use self::answers::{Answer, Answers};
pub(crate) use self::inputs::{Directory, Flags, Force, Mode, Node, OwnMember};
pub(crate) use self::outcome::{Decision, Objection, Refusal};

/// The nodes whose answers [`decide`] needs.
pub(crate) fn nodes_to_ask<'a>(flags: &'a Flags, directory: &Directory) -> Vec<&'a Node> {
    let all = flags.others.iter();
    match (flags.mode, directory) {
        (Mode::New | Mode::Existing | Mode::Auto, Directory::Empty) => all.collect(),
        (Mode::Join, Directory::Empty) | (Mode::New | Mode::Existing, Directory::Member(_)) => {
            Vec::new()
        }
        // `--force-new-cluster` applies here only if the others are gone, so the peers are asked too.
        (Mode::Auto, Directory::Member(own)) if flags.force_of(own) == Force::IfOthersAreGone => {
            all.collect()
        }
        // Peers are checked later, when they connect, so a start need not wait for peers that are down.
        (Mode::Join | Mode::Auto, Directory::Member(own)) => {
            all.filter(|node| !own.has_peer(node)).collect()
        }
    }
}

/// The ID of the member in the directory, if [`decide`] needs to know whether it was removed.
/// That is the case for the learner of an unfinished join: if it was removed, the node discards it and joins again.
pub(crate) fn interrupted_join(flags: &Flags, directory: &Directory) -> Option<u64> {
    let Directory::Member(own) = directory else { return None };
    // A separate log cannot be moved aside in the same step as the other files.
    let may_discard = matches!(flags.mode, Mode::Join | Mode::Auto) && !flags.has_wal_dir;
    if may_discard && own.is_joining() { Some(own.identity.member_id) } else { None }
}

/// Decides what this start does, by the tables in the module documentation.
pub(crate) fn decide(flags: &Flags, directory: &Directory, answers: &Answers) -> Decision {
    match directory {
        Directory::Empty => empty::decide(flags, answers),
        Directory::Member(own) => member::decide(flags, own, answers),
    }
}
