//! The report as one HTML page: the chart, the actions with the times without answers, and the
//! failed and slow requests. It has no scripts and loads nothing.

use std::time::Duration;

use super::{action_text, chart, escaped, length, new_leader, seconds, unavailable};
use crate::testing::timeline::{SLOW, Timeline, Unavailable};

/// The most rows of a table. The JSON has more.
const MAX_ROWS: usize = 500;

/// The colours are in the style of the chart.
const STYLE: &str = "<style>\
body{margin:2rem auto;max-width:75rem;padding:0 1rem;font:15px/1.45 system-ui,sans-serif;\
background:var(--page);color:var(--text)}\
h1{font-size:1.5rem}h2{font-size:1.15rem;margin-top:2rem}\
.wide{overflow-x:auto}.wide svg{min-width:50rem;width:100%;display:block}\
table{border-collapse:collapse;font-variant-numeric:tabular-nums}\
th,td{text-align:left;vertical-align:top;padding:.3rem 1.2rem .3rem 0;border-bottom:1px solid var(--line)}\
th{font-weight:600}td.number,th.number{text-align:right;white-space:nowrap}\
.quiet{color:var(--quiet)}small{display:block;color:var(--quiet)}\
.bad{color:var(--failed);font-weight:600}\
pre{background:var(--calm);padding:.8rem;overflow-x:auto}\
@media(max-width:40rem){body{margin:1rem auto;padding:0 .6rem}table{font-size:11px}small{font-size:10px}\
th,td{padding:.25rem .45rem .25rem 0}}\
</style>";

pub(super) fn html(timeline: &Timeline) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>Test cluster: report</title>\n{STYLE}\n\
         </head>\n<body>\n<h1>Test cluster: report</h1>\n{}<div class=\"wide\">{}</div>\n{}{}{}{}{}\
         </body>\n</html>\n",
        summary(timeline),
        chart::svg(timeline),
        actions(timeline),
        disturbances(timeline),
        requests(timeline),
        leaders(timeline),
        method(timeline),
    )
}

fn summary(timeline: &Timeline) -> String {
    let mut text = format!(
        "<p>{} members of <b>{}</b>, {} actions in {}.",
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
    let kinds = timeline.kinds();
    let kinds = kinds.map(|kind| format!("<th>{} unavailable</th>", escaped(&capitalized(kind))));
    let rows = timeline.actions().iter().enumerate().take(MAX_ROWS).map(|(index, action)| {
        let class = if action.error.is_some() { " class=\"bad\"" } else { "" };
        format!(
            "<tr><td class=\"number\">{}</td><td class=\"number\">{}</td><td{class}>{}</td>{}<td>{}</td></tr>\n",
            index + 1,
            seconds(action.at),
            escaped(&action_text(action)),
            timeline.unavailable(index).iter().map(unavailable_cell).collect::<String>(),
            escaped(&new_leader(timeline, index)),
        )
    });
    format!(
        "<h2>Actions</h2>\n<div class=\"wide\"><table>\n<tr><th class=\"number\">No.</th>\
         <th class=\"number\">Time</th><th>Action</th>{}<th>New leader</th></tr>\n{}</table></div>\n{}",
        kinds.collect::<String>(),
        rows.collect::<String>(),
        more(timeline.actions().len())
    )
}

/// How long no member answered, and below it the members that did not answer for longer.
fn unavailable_cell(of: &Unavailable) -> String {
    let longer = of.members.iter().filter(|(_, time)| *time > of.cluster + SLOW);
    let longer = longer.map(|(member, time)| format!("{}: {}", escaped(member), length(*time)));
    let longer = longer.collect::<Vec<_>>().join(", ");
    let longer = if longer.is_empty() { longer } else { format!("<small>{longer}</small>") };
    let class = if of.cluster.is_zero() { "quiet" } else { "bad" };
    format!("<td><span class=\"{class}\">{}</span>{longer}</td>", unavailable(of.cluster))
}

fn disturbances(timeline: &Timeline) -> String {
    let all = timeline.disturbances();
    if all.is_empty() {
        return "<h2>Failed and slow requests</h2>\n<p>None.</p>\n".to_owned();
    }
    let rows = all.iter().take(MAX_ROWS).map(|one| {
        let result = match &one.error {
            Some(error) => format!("<td class=\"bad\">{}</td>", escaped(error)),
            None => "<td>succeeded, slowly</td>".to_owned(),
        };
        format!(
            "<tr><td class=\"number\">{}</td><td class=\"number\">{}</td><td>{}</td><td>{}</td>\
             <td class=\"number\">{}</td><td class=\"number\">{}</td>{result}</tr>\n",
            seconds(one.from),
            seconds(one.to),
            escaped(&one.requests),
            escaped(one.member.as_deref().unwrap_or_default()),
            one.count,
            length(one.slowest),
        )
    });
    format!(
        "<h2>Failed and slow requests</h2>\n<div class=\"wide\"><table>\n<tr><th class=\"number\">From</th>\
         <th class=\"number\">To</th><th>Requests</th><th>Member</th><th class=\"number\">Number</th>\
         <th class=\"number\">Slowest</th><th>Result</th></tr>\n{}</table></div>\n{}",
        rows.collect::<String>(),
        more(all.len())
    )
}

fn requests(timeline: &Timeline) -> String {
    let rows = timeline.series().iter().map(|series| {
        let counts = series.counts();
        format!(
            "<tr><td>{}</td><td>{}</td><td class=\"number\">{}</td><td class=\"number\">{}</td>\
             <td class=\"number\">{}</td><td class=\"number\">{}</td></tr>\n",
            escaped(&series.kind),
            escaped(series.member.as_deref().unwrap_or_default()),
            counts.all,
            counts.failed,
            counts.slow,
            length(counts.slowest),
        )
    });
    format!(
        "<h2>All requests</h2>\n<div class=\"wide\"><table>\n<tr><th>Requests</th><th>Member</th>\
         <th class=\"number\">Number</th><th class=\"number\">Failed</th><th class=\"number\">Slow</th>\
         <th class=\"number\">Slowest</th></tr>\n{}</table></div>\n",
        rows.collect::<String>()
    )
}

fn leaders(timeline: &Timeline) -> String {
    let leaders = timeline.leaders();
    let rows = leaders.iter().take(MAX_ROWS).map(|leader| {
        format!(
            "<tr><td class=\"number\">{}</td><td>{}</td><td class=\"number\">{}</td></tr>\n",
            seconds(leader.at),
            escaped(&leader.member),
            leader.term
        )
    });
    format!(
        "<h2>Leaders</h2>\n<div class=\"wide\"><table>\n<tr><th class=\"number\">Time</th><th>Member</th>\
         <th class=\"number\">Term</th></tr>\n{}</table></div>\n{}",
        rows.collect::<String>(),
        more(leaders.len())
    )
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
         <p>Each member was sent a write and a linearizable read every few milliseconds. <b>Unavailable</b> is the \
         time that a client would have waited for a success if it had tried again after each failure, on any member. \
         Times up to {slow} ms are not counted. Smaller text names members that were unavailable for longer than the \
         cluster. An outage belongs to the last action before it.</p>\n\
         <h2>Schedule</h2>\n<p>Run it again with seed {} to get the same actions.</p>\n<pre>{schedule}</pre>\n",
        timeline.seed()
    )
}

/// What follows a table that does not have all rows.
fn more(count: usize) -> String {
    match count.saturating_sub(MAX_ROWS) {
        0 => String::new(),
        more => format!("<p>{more} more are in the JSON report.</p>\n"),
    }
}

fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or(String::new(), |first| first.to_uppercase().chain(chars).collect())
}
