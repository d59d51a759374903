//! Formats messages and other effects for the scripts. `script_tests` explains the notation.

use super::*;

/// One line for each effect of member `id`, in the order in which they are carried out.
pub(super) fn effects(cluster: &Cluster, id: u64, effects: &Effects) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(new) = effects.role {
        lines.push(format!("{id}: {}", role(new)));
    }
    for sent in &effects.messages {
        let fate = if cluster.is_lost(id, sent) {
            " (lost)"
        } else if cluster.delayed.contains_key(&(id, sent.to)) {
            " (delayed)"
        } else {
            ""
        };
        lines.push(outgoing(sent) + fate);
    }
    for to in &effects.snapshots_wanted {
        lines.push(format!("{id}: needs a snapshot for {to}"));
    }
    if let Some(install) = &effects.install {
        let LogId { index, term } = install.log_id;
        lines.push(format!("{id}: installs snapshot {index}@{term}"));
    }
    if let Some(append) = &effects.append {
        let verb = if cluster.slow.contains(&id) { "waits to sync" } else { "syncs" };
        let mut line = format!("{id}: {verb}{}", entries(&append.entries));
        if let Some(HardState { term, vote, commit }) = append.hard_state {
            line += &format!(" term={term} vote={vote} commit={commit}");
        }
        lines.push(line);
    }
    if !effects.committed.is_empty() {
        let verb = if cluster.unapplied.contains_key(&id) { "waits to apply" } else { "applies" };
        lines.push(format!("{id}: {verb}{}", entries(&effects.committed)));
    }
    for read in &effects.reads {
        lines.push(format!("{id}: serves {} at index {}", payload(&read.context), read.index));
    }
    lines
}

pub(super) fn role(Role { leader, is_leader, term }: Role) -> String {
    match (is_leader, leader) {
        (true, _) => format!("term {term}, leader"),
        (false, 0) => format!("term {term}, no leader"),
        (false, _) => format!("term {term}, follows {leader}"),
    }
}

/// A message with all fields that are set.
pub(super) fn outgoing(outgoing: &Outgoing) -> String {
    let mut message = message::decode(&outgoing.bytes).unwrap();
    let mut line = format!("{}->{} {:?}", message.from, message.to, message.msg_type);
    if message.reject {
        line += " reject";
    }
    for (name, value) in numeric_fields(&mut message) {
        if *value != 0 {
            line += &format!(" {name}={value}");
        }
    }
    if !message.context.is_empty() {
        line += &format!(" context={}", payload(&message.context));
    }
    if let Kind::Snapshot(LogId { index, term }) = outgoing.kind {
        line += &format!(" snapshot={index}@{term}");
    }
    let sent: Vec<Entry> = message.entries.into_iter().map(cache::from_raft).collect();
    line + &entries(&sent)
}

pub(super) fn numeric_fields(message: &mut eraftpb::Message) -> [(&'static str, &mut u64); 6] {
    [
        ("term", &mut message.term),
        ("index", &mut message.index),
        ("log_term", &mut message.log_term),
        ("commit", &mut message.commit),
        ("commit_term", &mut message.commit_term),
        ("reject_hint", &mut message.reject_hint),
    ]
}

/// The list with a space before it, or nothing if it is empty.
pub(super) fn entries(entries: &[Entry]) -> String {
    if entries.is_empty() {
        return String::new();
    }
    format!(" [{}]", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
}

fn entry(entry: &Entry) -> String {
    let Entry { index, term, .. } = entry;
    match command(entry) {
        // ReadIndex messages carry their context in an entry without an index.
        Some(context) if *index == 0 => payload(context),
        Some(command) => format!("{index}@{term} {}", payload(command)),
        None => format!("{index}@{term}"),
    }
}

/// The text of a command or a context, without its padding.
pub(super) fn payload(bytes: &[u8]) -> String {
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(text).into_owned()
}
