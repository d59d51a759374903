//! What a report says about the clients: in JSON, in lines of text, and in the tables of the page.

use serde_json::{Value, json};

use super::{clock, escaped, ms, seconds, table};
use crate::testing::text::{Line, Tone};
use crate::testing::timeline::clients::{Client, Held};
use crate::testing::timeline::{Finding, Met, SLOW, Timeline};

/// The most findings, and kinds of faults, in text.
const TEXT_LINES_MAX: usize = 40;

/// The kinds of spans, with their names.
pub(super) const HELD: [(Held, &str); 3] =
    [(Held::Session, "sessions"), (Held::Lock, "locks"), (Held::Watch, "watches")];

pub(super) fn json(client: &Client) -> Value {
    let mut all = json!({
        "name": client.name, "requests": client.requests, "failed": client.failed,
        "ambiguous": client.ambiguous, "slow": client.slow,
        "failures": client.failures.iter().map(|one| json!({
            "from_ms": ms(one.from), "to_ms": ms(one.to), "count": one.count, "method": one.method,
            "error": one.error, "is_ambiguous": one.is_ambiguous,
        })).collect::<Value>(),
        "hints": client.hints.iter().map(finding_json).collect::<Value>(),
    });
    for (kind, name) in HELD {
        let spans = client.spans.iter().filter(|span| span.kind == kind).map(|span| {
            json!({ "name": span.name, "from_ms": ms(span.from), "to_ms": span.to.map(ms), "lost": span.lost })
        });
        all.as_object_mut().map(|all| all.insert(name.to_owned(), spans.collect()));
    }
    all
}

pub(super) fn finding_json(one: &Finding) -> Value {
    json!({
        "at_ms": ms(one.at), "count": one.count, "text": one.text, "kind": one.kind, "client": one.client,
        "key": one.key, "fault": one.fault, "fix": one.fix,
    })
}

/// The findings, and a line for each client.
pub(super) fn lines(timeline: &Timeline) -> Vec<Line> {
    let mut lines = Vec::new();
    for one in timeline.findings().into_iter().take(TEXT_LINES_MAX) {
        let fault =
            one.fault.as_ref().map(|fault| format!(", after `{fault}`")).unwrap_or_default();
        let times = if one.count > 1 { format!(" ({} times)", one.count) } else { String::new() };
        lines.push(Line::verdict(
            "",
            (Tone::Bad, "bug"),
            format!(" {} at {}{fault}{times}:", one.kind, seconds(one.at)),
        ));
        lines.push(Line::prose(format!("client {} {}.", one.client, one.text)).labelled("", 0));
        lines.push(Line::prose(format!("{}.", one.fix)).labelled("hint", "hint: ".len()));
    }
    for client in timeline.clients() {
        lines.push(Line::prose(format!("client {}: {}", client.name, counts(client))));
    }
    lines
}

/// A line for each fault, with what it has met. Equal faults share a line.
pub(super) fn faults(timeline: &Timeline) -> String {
    let mut all: Vec<(&str, usize, Met)> = Vec::new();
    for (action, met) in
        timeline.actions().iter().filter_map(|one| Some((&*one.action, one.met.as_ref()?)))
    {
        match all.iter_mut().find(|(known, ..)| *known == action) {
            Some((_, times, sum)) => {
                let first = if sum.count == 0 { met } else { &*sum };
                (*times, *sum) =
                    (*times + 1, Met { count: sum.count + met.count, ..first.clone() });
            }
            None => all.push((action, 1, met.clone())),
        }
    }
    let lines = all.iter().take(TEXT_LINES_MAX).map(|(action, times, met)| match times {
        1 => format!("fault `{action}` affected {met}\n"),
        _ => format!("fault `{action}`, {times} times, affected {met}\n"),
    });
    let more = all
        .len()
        .checked_sub(TEXT_LINES_MAX + 1)
        .map(|more| format!("{} more faults are in --report\n", more + 1));
    let unreached = timeline
        .unreached
        .iter()
        .take(TEXT_LINES_MAX)
        .map(|step| format!("the request of `{step}` never came\n"));
    lines.chain(more).chain(unreached).collect()
}

fn counts(client: &Client) -> String {
    let Client { requests, failed, ambiguous, slow, .. } = client;
    let mut text = format!(
        "{requests} requests, {failed} failed, {ambiguous} ambiguous, {slow} slower than {} ms",
        SLOW.as_millis()
    );
    for (kind, name) in HELD {
        let spans = || client.spans.iter().filter(|span| span.kind == kind);
        if spans().next().is_some() {
            let lost = spans().filter(|span| span.lost.is_some()).count();
            let how = if kind == Held::Watch { "interrupted" } else { "expired" };
            text.push_str(&format!("; {name}: {}, {lost} {how}", spans().count()));
        }
    }
    text
}

/// The findings of all clients.
pub(super) fn findings(timeline: &Timeline) -> String {
    let rows = timeline.findings().into_iter().map(|one| {
        let text = format!("It {}.<small>{}.</small>", escaped(&one.text), escaped(one.fix));
        let fault = escaped(one.fault.as_deref().unwrap_or_default());
        vec![seconds(one.at), escaped(&one.client), text, fault, one.count.to_string()]
    });
    match table(
        &["#First", "Client", "What it did, and the usual fix", "Fault before", "#Times"],
        rows.collect(),
    ) {
        table if table.is_empty() => table,
        table => format!("<h2>Bugs</h2>\n{table}"),
    }
}

/// The numbers and the failed requests of each client.
pub(super) fn html(timeline: &Timeline) -> String {
    let section = |client: &Client| {
        let rows = client.failures.iter().map(|one| {
            let result = if one.is_ambiguous { "<b>ambiguous</b>" } else { "failed" };
            let texts = [one.method, &one.count.to_string(), result, &escaped(&one.error)]
                .map(str::to_owned);
            [&[seconds(one.from), clock(timeline, one.from)][..], &texts].concat()
        });
        format!(
            "<h2>Client {}</h2>\n<p>{}. An ambiguous write has failed, and may have happened.</p>\n{}",
            escaped(&client.name),
            counts(client),
            table(&["#Time", "#UTC", "Method", "#Number", "Result", "Error"], rows.collect()),
        )
    };
    timeline.clients().iter().map(section).collect()
}
