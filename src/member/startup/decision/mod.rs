//! Decides what a start does, from the flags, the data directory and the answers of the other nodes. There is no I/O
//! here, so the simulation runs the same rules.
//!
//! The first row that matches applies. A node without data (`empty`):
//!
//! | mode          | answers                                                                   | decision        |
//! |---------------|---------------------------------------------------------------------------|-----------------|
//! | `new`, `auto` | any, if `--initial-cluster` lacks this node                               | refuse          |
//! | `new`         | this member has run or was removed, or another cluster has run            | refuse          |
//! | `new`         | any others, or none; but first wait while that could outvote a restore    | create          |
//! | `existing`    | a member list in which this member has run before                         | refuse          |
//! | `existing`    | any other member list                                                     | start as added  |
//! | `existing`    | none                                                                      | refuse          |
//! | `--join`      | (it asks nobody)                                                          | join            |
//! | `auto`        | members of different clusters                                             | wait            |
//! | `auto`        | all used members answer, and list an unused voter that was added here     | start as added  |
//! | `auto`        | each node is empty, or in the same new cluster and has never met this one | create          |
//! | `auto`        | a member of an established cluster                                        | join            |
//! | `auto`        | any others                                                                | wait            |
//!
//! The *same* new cluster has the same members, the same token, and the same data from `--initial-snapshot`.
//!
//! A member with data (`member`). "Forced" means that it has `--force-new-cluster`, which `auto` does not allow:
//!
//! | mode             | directory and answers                                                  | decision |
//! |------------------|------------------------------------------------------------------------|----------|
//! | `auto`, `--join` | it is the removed learner of an interrupted join, without `--wal-dir`  | discard  |
//! | not forced       | the flags name other nodes, and it is unused since a run without flags | refuse   |
//! | forced           | its last start was forced too, and a peer answers before a timeout     | restart  |
//! | any              | a listed node has another store (`other_cluster`)                      | refuse   |
//! | `auto`, `new`    | it was restored, and other nodes may have the old or an empty store    | wait     |
//! | forced           | any others                                                             | force    |
//! | any              | any others                                                             | restart  |
//!
//! A member waits instead of being refused if the other store has less data. Nodes that were silent at the start
//! are asked again while the member runs ([`running`]). `search` tries all these rules together.
//!
//! After "discard", the first table applies. An answer counts only for the node that gave it (`answers`).
//!
//! The mode is `--join` or the value of `--initial-cluster-state`. A *node* is a server that the flags name, with or
//! without data. A *peer* is another member in the member list that the data directory holds.

mod answers;
mod empty;
mod inputs;
mod member;
mod other_cluster;
mod outcome;
pub mod running;
#[cfg(test)]
mod search;
#[cfg(test)]
mod tests;

pub use self::answers::{Answer, Answers};
pub use self::inputs::{Directory, Flags, Mode, Node, OwnCluster, OwnMember};
pub use self::outcome::{Decision, Objection, Refusal};

/// The nodes whose answers [`decide`] needs.
pub fn nodes_to_ask(flags: &Flags, directory: &Directory) -> Vec<Node> {
    match directory {
        Directory::Empty if flags.mode == Mode::Join => Vec::new(),
        Directory::Empty => flags.others.clone(),
        Directory::Member(own) => member::nodes_to_ask(flags, own),
    }
}

/// The ID of the member in the directory, if [`decide`] needs to know whether it was removed.
/// That is the case for the learner of an unfinished join: if it was removed, the node discards it and joins again.
pub fn interrupted_join(flags: &Flags, directory: &Directory) -> Option<u64> {
    let Directory::Member(own) = directory else { return None };
    // A separate log cannot be moved aside in the same step as the other files.
    let may_discard = matches!(flags.mode, Mode::Join | Mode::Auto) && !flags.has_wal_dir;
    if may_discard && own.is_joining() { Some(own.cluster.identity.member_id) } else { None }
}

/// Decides what this start does, by the tables in the module documentation.
pub fn decide(flags: &Flags, directory: &Directory, answers: &Answers) -> Decision {
    match directory {
        Directory::Empty => empty::decide(flags, answers),
        Directory::Member(own) => member::decide(&member::RULES, flags, own, answers),
    }
}
