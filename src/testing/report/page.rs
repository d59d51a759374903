//! The report as one HTML page: the verdict, the chart, the actions with the times without answers, and
//! the failed requests of clients and probes. It has no scripts and loads nothing.

use std::time::Duration;

use super::{
    action_text, chart, clock, escaped, length, new_leader, seconds, sessions, table, unavailable,
};
use crate::testing::timeline::{SLOW, Timeline, Unavailable};

const STYLE: &str = "<style>\
body{margin:2rem auto;max-width:75rem;padding:0 1rem;font:15px/1.45 system-ui,sans-serif;\
background:var(--page);color:var(--text)}\
h1{font-size:1.5rem}h2{font-size:1.15rem;margin-top:2rem}\
.wide{overflow-x:auto}.wide svg{min-width:50rem;width:100%;display:block}\
table{border-collapse:collapse;font-variant-numeric:tabular-nums}\
th,td{text-align:left;vertical-align:top;padding:.3rem 1.2rem .3rem 0;border-bottom:1px solid var(--line)}\
th{font-weight:600}td.number,th.number{text-align:right;white-space:nowrap}\
.quiet{color:var(--quiet)}small{display:block;color:var(--quiet)}\
.verdict{font-size:1.15rem;font-weight:600;border-left:.3rem solid;padding:.4rem .8rem;background:var(--calm)}\
.good{color:var(--leader)}.bad{color:var(--failed);font-weight:600}\
pre{background:var(--calm);padding:.8rem;overflow:auto;max-height:24rem}\
dl{display:grid;grid-template-columns:max-content minmax(0,1fr);gap:.5rem 1.2rem}dt{color:var(--quiet)}\
dd{margin:0;white-space:pre-wrap;overflow-wrap:anywhere}dd code{font-size:13px}\
@media(max-width:40rem){body{margin:1rem auto;padding:0 .6rem}table{font-size:11px}small{font-size:10px}\
th,td{padding:.25rem .45rem .25rem 0}}\
</style>";

/// A page with this title.
pub(crate) fn document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>{title}</title>\n{}{STYLE}\n\
         </head>\n<body>\n<h1>{title}</h1>\n{body}</body>\n</html>\n",
        chart::COLOURS
    )
}

pub(super) fn html(timeline: &Timeline) -> String {
    let body = format!(
        "{}<div class=\"wide\">{}</div>\n{}{}{}{}{}",
        summary(timeline),
        chart::svg(timeline),
        actions(timeline),
        sessions::html(timeline),
        probes(timeline),
        leaders(timeline),
        method(timeline),
    );
    document("Test cluster: report", &body)
}

fn summary(timeline: &Timeline) -> String {
    let verdict = timeline.verdict();
    let (class, word) = if verdict.has_passed { ("good", "Passed") } else { ("bad", "Failed") };
    let command = timeline.command.iter().map(|(command, output)| {
        format!(
            "<pre><b>$ {}</b>\n{}</pre>\n",
            escaped(command),
            escaped(&output.replace('\r', ""))
        )
    });
    let (command, findings) = (command.collect::<String>(), sessions::findings(timeline));
    let mut text = format!(
        "<p class=\"verdict {class}\">{word}: {}.</p>\n{command}{findings}<p>{} members of <b>{}</b>, {} actions in {}.",
        escaped(&verdict.reason),
        timeline.members().len(),
        escaped(timeline.program()),
        timeline.actions().len(),
        seconds(timeline.length())
    );
    for kind in timeline.kinds() {
        let outages = timeline.outages(kind);
        let name = escaped(&capitalized(kind));
        let total = outages.iter().map(|outage| outage.length()).sum::<Duration>();
        text.push_str(&match outages.len() {
            0 => format!(" {name} were never unavailable for more than {}.", length(SLOW)),
            1 => format!(" {name} were unavailable once, for <b>{}</b>.", length(total)),
            times => format!(
                " {name} were unavailable {times} times, for <b>{}</b> in total and {} at most.",
                length(total),
                length(timeline.longest_outage(kind))
            ),
        });
    }
    text.push_str("</p>\n");
    if timeline.not_recorded() > 0 {
        text.push_str(&format!(
            "<p class=\"bad\">{} requests are missing in this report, because there were too many.</p>\n",
            timeline.not_recorded()
        ));
    }
    text
}

fn actions(timeline: &Timeline) -> String {
    let kinds: Vec<String> =
        timeline.kinds().map(|kind| format!("{} unavailable", capitalized(kind))).collect();
    let titles = ["#No.", "#Time", "#UTC", "Action", "What it affected"]
        .into_iter()
        .chain(kinds.iter().map(String::as_str));
    let rows = timeline.actions().iter().enumerate().map(|(index, action)| {
        let text = escaped(&action_text(action));
        let text = if action.error.is_some() {
            format!("<span class=\"bad\">{text}</span>")
        } else {
            text
        };
        let mut row =
            vec![(index + 1).to_string(), seconds(action.at), clock(timeline, action.at), text];
        row.push(action.met.as_ref().map(|met| escaped(&met.to_string())).unwrap_or_default());
        row.extend(timeline.unavailable(index).iter().map(unavailable_cell));
        row.push(escaped(&new_leader(timeline, index)));
        row
    });
    "<h2>Actions</h2>\n".to_owned()
        + &table(&titles.chain(["New leader"]).collect::<Vec<_>>(), rows.collect())
}

/// How long no member answered, and below it the members that did not answer for longer.
fn unavailable_cell(of: &Unavailable) -> String {
    let longer = of.members.iter().filter(|(_, time)| *time > of.cluster + SLOW);
    let longer = longer.map(|(member, time)| format!("{}: {}", escaped(member), length(*time)));
    let longer = longer.collect::<Vec<_>>().join(", ");
    let longer = if longer.is_empty() { longer } else { format!("<small>{longer}</small>") };
    let class = if of.cluster.is_zero() { "quiet" } else { "bad" };
    format!("<span class=\"{class}\">{}</span>{longer}", unavailable(of.cluster))
}

/// The requests that measure the cluster: their numbers, and those that failed.
fn probes(timeline: &Timeline) -> String {
    if timeline.series().is_empty() {
        return String::new();
    }
    let counts = timeline.series().iter().map(|series| series.counts());
    let (all, slow) = counts.fold((0, 0), |(all, slow), one| (all + one.all, slow + one.slow));
    let disturbances = timeline.disturbances();
    let slowest =
        disturbances.iter().filter(|one| one.error.is_none()).map(|one| one.slowest).max();
    let slowest = slowest.map(|slowest| format!(", up to {}", length(slowest))).unwrap_or_default();
    let rows = disturbances.iter().filter_map(|one| {
        let texts =
            [&*one.requests, one.member.as_deref().unwrap_or_default(), one.error.as_ref()?];
        let numbers = [seconds(one.from), seconds(one.to), one.count.to_string()];
        Some([numbers, texts.map(escaped)].concat())
    });
    let table = table(&["#From", "#To", "#Number", "Requests", "Member", "Error"], rows.collect());
    let failed = format!("<details><summary>Those that failed</summary>\n{table}</details>\n");
    format!(
        "<h2>Probes</h2>\n<p>There were {all} probes. Of those that succeeded, {slow} took longer than {}{slowest}.</p>\n{}",
        length(SLOW),
        if table.is_empty() { "" } else { &failed },
    )
}

fn leaders(timeline: &Timeline) -> String {
    let rows = timeline.leaders().iter().map(|leader| {
        vec![
            seconds(leader.at),
            clock(timeline, leader.at),
            escaped(&leader.member),
            leader.term.to_string(),
        ]
    });
    "<h2>Leaders</h2>\n".to_owned() + &table(&["#Time", "#UTC", "Member", "#Term"], rows.collect())
}

/// How to read and to repeat the run.
fn method(timeline: &Timeline) -> String {
    let slow = SLOW.as_millis();
    let schedule = match timeline.schedule() {
        "" => "# no actions".to_owned(),
        schedule => escaped(schedule),
    };
    format!(
        "<h2>How this was measured</h2>\n\
         <p>During a schedule, each member is sent probes: a write and a linearizable read, again and again. <b>Unavailable</b> is the \
         time that a client would have waited for a success if it had tried again after each failure, on any member. \
         Times up to {slow} ms are not counted. Smaller text names members that were unavailable for longer than the \
         cluster. An outage belongs to the last action before it.</p>\n\
         <h2>Schedule</h2>\n<p>Give this to <code>--schedule</code>, with <code>--seed {}</code>, to get the same actions.</p>\n<pre>{schedule}</pre>\n",
        timeline.seed()
    )
}

fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or(String::new(), |first| first.to_uppercase().chain(chars).collect())
}
