//! What a report says about the clients: in JSON, in lines of text, and in the tables of the page.

use serde_json::{Value, json};

use super::{clock, escaped, ms, seconds, table};
use crate::testing::timeline::clients::{Client, Held};
use crate::testing::timeline::{SLOW, Timeline};

/// The most hints of a client in text.
const TEXT_HINTS_MAX: usize = 5;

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
        "hints": client.hints.iter().map(|hint| json!({
            "at_ms": ms(hint.at), "count": hint.count, "text": hint.text,
        })).collect::<Value>(),
    });
    for (kind, name) in HELD {
        let spans = client.spans.iter().filter(|span| span.kind == kind).map(|span| {
            json!({ "name": span.name, "from_ms": ms(span.from), "to_ms": span.to.map(ms), "lost": span.lost })
        });
        all.as_object_mut().map(|all| all.insert(name.to_owned(), spans.collect()));
    }
    all
}

/// A line for each client and for its first hints.
pub(super) fn text(timeline: &Timeline) -> String {
    let mut text = String::new();
    for client in timeline.clients() {
        text.push_str(&format!("client {}: {}\n", client.name, counts(client)));
        for hint in client.hints.iter().take(TEXT_HINTS_MAX) {
            text.push_str(&format!("  hint, at {}: it {}\n", seconds(hint.at), hint.text));
        }
    }
    text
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

/// The hints of all clients.
pub(super) fn hints(timeline: &Timeline) -> String {
    let all =
        timeline.clients().iter().flat_map(|one| one.hints.iter().map(move |hint| (one, hint)));
    let rows = all.map(|(client, hint)| {
        let text = escaped(&format!("It {}.", hint.text));
        vec![
            seconds(hint.at),
            clock(timeline, hint.at),
            escaped(&client.name),
            hint.count.to_string(),
            text,
        ]
    });
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    "<h2>Hints</h2>\n<p>These are often bugs. The server cannot know whether they matter.</p>\n"
        .to_owned()
        + &table(&["#First", "#UTC", "Client", "#Times", "What it did"], rows)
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
