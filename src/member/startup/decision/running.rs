//! Decides whether a running member must stop because of a node that was silent at its start.
//!
//! Two clusters on the same nodes cannot both have a quorum, unless one of them has a single member. And a cluster that
//! was created while the node with the data was down must not take its place. So two kinds of members keep asking: one
//! without peers, and one whose store has no keys while a listed node has yet to run in its cluster.
//!
//! A store with keys stops only for another one that has keys and a leader. So neither an old member without a quorum
//! nor a node that is about to be refused ends its service.

use std::cmp::Ordering;

use super::answers::Answers;
use super::inputs::{Flags, Node, OwnCluster};
use super::other_cluster::{Conflict, conflicts};
use super::outcome::Refusal;
use crate::pb::kvorumpb::responder::Content;

/// The nodes whose answers [`reason_to_stop`] needs.
pub fn nodes_to_ask<'a>(flags: &'a Flags, own: &OwnCluster) -> &'a [Node] {
    let listed = flags.listed_beside_member();
    let may_hide_data =
        own.content < Content::Keys && listed.iter().any(|node| !own.has_used_peer(node));
    if own.is_alone() || may_hide_data { listed } else { &[] }
}

/// Why the member must stop, if it must.
pub fn reason_to_stop(flags: &Flags, own: &OwnCluster, answers: &Answers) -> Option<Refusal> {
    let must_stop = |conflict: &&Conflict<'_>| match conflict.own_content {
        Ordering::Greater => false,
        Ordering::Less => true,
        Ordering::Equal => conflict.answer.has_leader(),
    };
    let conflicts = conflicts(flags, own, own.is_alone(), answers);
    Some(conflicts.iter().find(must_stop)?.refusal(flags, answers))
}
