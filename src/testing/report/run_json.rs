//! The report of a run as JSON. All times are in milliseconds, so a CI job can check them:
//! `jq -e '.longest_unavailable_ms.writes < 1000' report.json`.

use std::time::UNIX_EPOCH;

use serde_json::{Map, Value, json};

use super::times::ms;
use crate::timeline::clients::{Client, Failure, Held, Span};
use crate::timeline::{
    ActionRecord, Disturbance, Fault, Finding, Lane, Leader, Member, MemberState, Outage, SLOW,
    Series, Timeline,
};

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;
/// The most entries of failed or slow requests. The rest is counted.
const DISTURBANCES_MAX: usize = 10_000;

impl Timeline {
    /// The report as JSON, for CI and other programs.
    pub fn to_json(&self) -> String {
        let mut longest_unavailable = Map::new();
        let mut unavailable = Map::new();
        for kind in self.kinds() {
            longest_unavailable.insert(kind.to_owned(), ms(self.longest_outage(kind)).into());
            unavailable.insert(kind.to_owned(), self.outages(kind).iter().map(outage).collect());
        }
        let actions = self.actions().iter().enumerate();
        let disturbances = self.disturbances();
        let verdict = self.verdict();
        let began = self.began().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let report = json!({
            "version": JSON_VERSION,
            "has_passed": verdict.has_passed,
            "verdict": verdict.reason,
            "command": self.command.as_ref().map(|(command, _)| command),
            "output": self.command.as_ref().map(|(_, output)| output),
            "findings": self.findings().into_iter().map(finding).collect::<Value>(),
            "began_unix_ms": began.map(ms),
            "clients": self.clients().iter().map(client).collect::<Value>(),
            "faults": self.faults().iter().map(fault).collect::<Value>(),
            "program": self.program(),
            "schedule": self.schedule(),
            "seed": self.seed(),
            "length_ms": ms(self.length()),
            "slow_ms": ms(SLOW),
            "longest_unavailable_ms": longest_unavailable,
            "unavailable": unavailable,
            "actions": actions.map(|(index, one)| action(self, index, one)).collect::<Value>(),
            "leaders": self.leaders().iter().map(leader).collect::<Value>(),
            "members": self.members().iter().map(member).collect::<Value>(),
            "requests": self.series().iter().map(series).collect::<Value>(),
            "requests_not_recorded": self.not_recorded(),
            "failed_or_slow": disturbances.iter().take(DISTURBANCES_MAX).map(disturbance).collect::<Value>(),
            "failed_or_slow_left_out": disturbances.len().saturating_sub(DISTURBANCES_MAX),
        });
        format!("{report:#}\n")
    }
}

fn action(timeline: &Timeline, index: usize, action: &ActionRecord) -> Value {
    let mut on_cluster = Map::new();
    let mut on_members = Map::new();
    for of in timeline.unavailable(index) {
        on_cluster.insert(of.requests.clone(), ms(of.cluster).into());
        let members = of.members.iter().map(|(name, time)| (name.clone(), ms(*time).into()));
        on_members.insert(of.requests.clone(), members.collect::<Map<_, _>>().into());
    }
    let new_leader = timeline.leader_after(index).map(|leader| {
        let after = leader.at.saturating_sub(action.at);
        json!({ "member": leader.member, "term": leader.term, "after_ms": ms(after) })
    });
    json!({
        "at_ms": ms(action.at),
        "took_ms": ms(action.took),
        "action": action.action,
        "member": action.member,
        "error": action.error,
        "met": action.met.as_ref().map(|met| json!({ "count": met.count, "first": met.first })),
        "unavailable_ms": on_cluster,
        "unavailable_on_members_ms": on_members,
        "new_leader": new_leader,
    })
}

fn outage(one: &Outage) -> Value {
    json!({ "from_ms": ms(one.from), "to_ms": ms(one.to), "action": one.action })
}

fn fault(one: &Fault) -> Value {
    let (kind, name) = match &one.lane {
        Lane::Member(name) => ("member", name),
        Lane::Client(name) => ("client", name),
    };
    json!({ kind: name, "fault": one.text, "from_ms": ms(one.from), "to_ms": ms(one.to) })
}

fn leader(one: &Leader) -> Value {
    json!({ "at_ms": ms(one.at), "member": one.member, "term": one.term })
}

fn member(one: &Member) -> Value {
    json!({ "name": one.name, "states": one.states.iter().map(member_state).collect::<Value>() })
}

fn member_state(one: &MemberState) -> Value {
    json!({
        "at_ms": ms(one.at), "state": one.state.to_string(), "is_leader": one.is_leader, "term": one.term,
    })
}

fn series(one: &Series) -> Value {
    let counts = one.counts();
    json!({
        "requests": one.kind, "member": one.member, "count": counts.all,
        "failed": counts.failed, "slow": counts.slow, "slowest_ms": ms(counts.slowest),
    })
}

fn disturbance(one: &Disturbance) -> Value {
    json!({
        "requests": one.requests, "member": one.member, "from_ms": ms(one.from), "to_ms": ms(one.to),
        "count": one.count, "slowest_ms": ms(one.slowest), "error": one.error,
    })
}

fn client(one: &Client) -> Value {
    let mut all = json!({
        "name": one.name, "requests": one.requests, "failed": one.failed,
        "ambiguous": one.ambiguous, "slow": one.slow,
        "failures": one.failures.iter().map(failure).collect::<Value>(),
        "hints": one.hints.iter().map(finding).collect::<Value>(),
    });
    if let Some(fields) = all.as_object_mut() {
        for (kind, name) in Held::NAMES {
            let spans = one.spans.iter().filter(|span| span.kind == kind);
            fields.insert(name.to_owned(), spans.map(span).collect());
        }
    }
    all
}

fn failure(one: &Failure) -> Value {
    json!({
        "from_ms": ms(one.from), "to_ms": ms(one.to), "count": one.count, "method": one.method,
        "error": one.error, "is_ambiguous": one.is_ambiguous,
    })
}

fn span(one: &Span) -> Value {
    json!({ "name": one.name, "from_ms": ms(one.from), "to_ms": one.to.map(ms), "lost": one.lost })
}

fn finding(one: &Finding) -> Value {
    json!({
        "at_ms": ms(one.at), "count": one.count, "text": one.text, "kind": one.kind, "client": one.client,
        "key": one.key, "fault": one.fault, "fix": one.fix,
    })
}
