//! Reports of a run: JSON for CI, one self-contained HTML page, its chart as SVG, and text.
//!
//! The JSON has all times in milliseconds. A CI job can check it:
//! `jq -e '.longest_unavailable_ms.writes < 1000' report.json`.

mod chart;
pub(crate) mod junit;
mod page;
mod sessions;

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Map, Value, json};

pub(super) use self::page::document;
use crate::testing::text::{Layout, Line, plain};
use crate::testing::timeline::{ActionRecord, Disturbance, Lane, SLOW, Timeline};

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;

/// The most entries of failed or slow requests in the JSON. The rest is counted.
const MAX_DISTURBANCES: usize = 10_000;

/// The most rows of a table. The JSON has more.
const MAX_ROWS: usize = 500;

impl Timeline {
    /// The report as JUnit XML, with one test case.
    pub fn to_junit(&self) -> String {
        let (command, output) = self.command.clone().unwrap_or_default();
        let result = match self.verdict() {
            verdict if verdict.has_passed => junit::Result::Passed,
            verdict => {
                let details = format!(
                    "{}--schedule '{}'",
                    self.summary(),
                    self.schedule().replace('\n', "; ")
                );
                junit::Result::Failure(verdict.reason, details)
            }
        };
        let case = junit::Case { name: "faults".to_owned(), length: self.length(), result, output };
        junit::suite("run", &command, self.length(), vec![case])
    }

    /// The findings, a line for each client, and what each fault has met if there are clients.
    pub fn summary(&self) -> String {
        plain(&self.summary_lines())
    }

    /// The same for a terminal.
    #[doc(hidden)]
    pub fn summary_lines(&self) -> Vec<Line> {
        let faults =
            (!self.clients().is_empty() || self.command.is_some()).then(|| sessions::faults(self));
        sessions::lines(self)
            .into_iter()
            .chain(faults.unwrap_or_default().lines().map(Line::prose))
            .collect()
    }

    /// The report as JSON, for CI and other programs.
    pub fn to_json(&self) -> String {
        let per_kind = |value: &dyn Fn(&str) -> Value| -> Value {
            self.kinds().map(|kind| (kind.to_owned(), value(kind))).collect::<Map<_, _>>().into()
        };
        let disturbances = self.disturbances();
        let left_out = disturbances.len().saturating_sub(MAX_DISTURBANCES);
        let (verdict, began) =
            (self.verdict(), self.began().and_then(|at| at.duration_since(UNIX_EPOCH).ok()));
        let report = json!({
            "version": JSON_VERSION,
            "has_passed": verdict.has_passed,
            "verdict": verdict.reason,
            "command": self.command.as_ref().map(|(command, _)| command),
            "output": self.command.as_ref().map(|(_, output)| output),
            "findings": self.findings().into_iter().map(sessions::finding_json).collect::<Value>(),
            "began_unix_ms": began.map(ms),
            "clients": self.clients().iter().map(sessions::json).collect::<Value>(),
            "faults": self.faults().iter().map(|fault| {
                let (kind, name) = match &fault.lane {
                    Lane::Member(name) => ("member", name),
                    Lane::Client(name) => ("client", name),
                };
                json!({ kind: name, "fault": fault.text, "from_ms": ms(fault.from), "to_ms": ms(fault.to) })
            }).collect::<Value>(),
            "program": self.program(),
            "schedule": self.schedule(),
            "seed": self.seed(),
            "length_ms": ms(self.length()),
            "slow_ms": ms(SLOW),
            "longest_unavailable_ms": per_kind(&|kind| ms(self.longest_outage(kind))),
            "unavailable": per_kind(&|kind| {
                let outages = self.outages(kind).iter();
                let outage = |outage: &crate::testing::timeline::Outage| json!({
                    "from_ms": ms(outage.from), "to_ms": ms(outage.to), "action": outage.action,
                });
                outages.map(outage).collect()
            }),
            "actions": self.actions().iter().enumerate().map(|(index, action)| self.action_json(index, action))
                .collect::<Value>(),
            "leaders": self.leaders().iter().map(|leader| json!({
                "at_ms": ms(leader.at), "member": leader.member, "term": leader.term,
            })).collect::<Value>(),
            "members": self.members().iter().map(|member| json!({
                "name": member.name,
                "states": member.states.iter().map(|state| json!({
                    "at_ms": ms(state.at), "state": state.state.to_string(),
                    "is_leader": state.is_leader, "term": state.term,
                })).collect::<Value>(),
            })).collect::<Value>(),
            "requests": self.series().iter().map(|series| {
                let counts = series.counts();
                json!({
                    "requests": series.kind, "member": series.member, "count": counts.all,
                    "failed": counts.failed, "slow": counts.slow, "slowest_ms": ms(counts.slowest),
                })
            }).collect::<Value>(),
            "requests_not_recorded": self.not_recorded(),
            "failed_or_slow": disturbances.iter().take(MAX_DISTURBANCES).map(disturbance_json)
                .collect::<Value>(),
            "failed_or_slow_left_out": left_out,
        });
        format!("{report:#}\n")
    }

    /// The report as one HTML page that needs no other file.
    pub fn to_html(&self) -> String {
        page::html(self)
    }

    /// The chart of the HTML page as an SVG file.
    pub fn to_svg(&self) -> String {
        chart::svg(self)
    }

    fn action_json(&self, index: usize, action: &ActionRecord) -> Value {
        let unavailable = self.unavailable(index);
        let cluster = unavailable.iter().map(|of| (of.requests.clone(), ms(of.cluster)));
        let members = unavailable.iter().map(|of| {
            let members = of.members.iter().map(|(member, length)| (member.clone(), ms(*length)));
            (of.requests.clone(), Value::from(members.collect::<Map<_, _>>()))
        });
        json!({
            "at_ms": ms(action.at),
            "took_ms": ms(action.took),
            "action": action.action,
            "member": action.member,
            "error": action.error,
            "met": action.met.as_ref().map(|met| json!({ "count": met.count, "first": met.first })),
            "unavailable_ms": cluster.collect::<Map<_, _>>(),
            "unavailable_on_members_ms": members.collect::<Map<_, _>>(),
            "new_leader": self.leader_after(index).map(|leader| json!({
                "member": leader.member, "term": leader.term,
                "after_ms": ms(leader.at.saturating_sub(action.at)),
            })),
        })
    }
}

fn disturbance_json(one: &Disturbance) -> Value {
    json!({
        "requests": one.requests, "member": one.member, "from_ms": ms(one.from), "to_ms": ms(one.to),
        "count": one.count, "slowest_ms": ms(one.slowest), "error": one.error,
    })
}

/// The program, a table of the actions, and the clients, for a terminal.
impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plain(&self.lines()))
    }
}

impl Timeline {
    /// Its text for a terminal.
    #[doc(hidden)]
    pub fn lines(&self) -> Vec<Line> {
        let mut lines = vec![Line::prose(format!("program: {}", self.program()))];
        let mut rows = vec![vec!["time".to_owned(), "action".to_owned()]];
        if let Some(header) = rows.first_mut() {
            header.extend(self.kinds().map(|kind| format!("{kind} unavailable")));
            header.push("new leader".to_owned());
        }
        let before = |kind| {
            let outages = self.outages(kind).iter().filter(|outage| outage.action.is_none());
            outages.map(|outage| outage.length()).sum::<Duration>()
        };
        if self.kinds().any(|kind| !before(kind).is_zero()) {
            let names = [seconds(Duration::ZERO), "(before any action)".to_owned()].into_iter();
            rows.push(
                names
                    .chain(self.kinds().map(before).map(unavailable))
                    .chain([String::new()])
                    .collect(),
            );
        }
        for (index, action) in self.actions().iter().enumerate() {
            let mut row = vec![seconds(action.at), action_text(action)];
            row.extend(self.unavailable(index).iter().map(|of| unavailable(of.cluster)));
            row.push(new_leader(self, index));
            rows.push(row);
        }
        let mut widths: Vec<usize> = Vec::new();
        for row in &rows {
            widths.resize(row.len(), 0);
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }
        for row in &rows {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            lines.push(Line::new(Layout::Fixed, cells.collect::<Vec<_>>().join("  ").trim_end()));
        }
        [lines, self.summary_lines()].concat()
    }
}

fn ms(time: Duration) -> Value {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).into()
}

/// A time of the run: `70.25 s`.
fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

/// A time of the run on the clock, in UTC: `13:05:09.250`.
fn clock(timeline: &Timeline, time: Duration) -> String {
    let began = timeline.began().and_then(|began| began.duration_since(UNIX_EPOCH).ok());
    let time = began.unwrap_or_default() + time;
    let secs = time.as_secs();
    format!(
        "{:02}:{:02}:{:02}.{:03}",
        secs / 3600 % 24,
        secs / 60 % 60,
        secs % 60,
        time.subsec_millis()
    )
}

/// A table in HTML, or nothing without rows. The cells are HTML. `#` marks the title of a column of numbers.
pub(super) fn table(titles: &[&str], rows: Vec<Vec<String>>) -> String {
    let row = |tag: &str, cells: &[String]| {
        let cells = cells.iter().zip(titles).map(|(cell, title)| {
            let class = if title.starts_with('#') { " class=\"number\"" } else { "" };
            format!("<{tag}{class}>{cell}</{tag}>")
        });
        format!("<tr>{}</tr>\n", cells.collect::<String>())
    };
    let head: Vec<String> =
        titles.iter().map(|title| escaped(title.trim_start_matches('#'))).collect();
    let body: String = rows.iter().take(MAX_ROWS).map(|cells| row("td", cells)).collect();
    let more = match rows.len() {
        0 => return String::new(),
        1..=MAX_ROWS => String::new(),
        all => format!("<p>{} more are in the JSON report.</p>\n", all - MAX_ROWS),
    };
    format!("<div class=\"wide\"><table>\n{}{body}</table></div>\n{more}", row("th", &head))
}

/// How long something lasted: `180 ms`, `2.31 s`.
fn length(time: Duration) -> String {
    match time.as_millis() {
        ms @ 0..1000 => format!("{ms} ms"),
        _ => seconds(time),
    }
}

/// How long requests were unavailable. Times up to the limit are recorded as 0.
fn unavailable(time: Duration) -> String {
    if time.is_zero() { format!("under {}", length(SLOW)) } else { length(time) }
}

/// `kill leader (m2)`, with the reason if it failed.
fn action_text(action: &ActionRecord) -> String {
    let member = action.member.as_ref().map(|member| format!(" ({member})")).unwrap_or_default();
    let error = action.error.as_ref().map(|error| format!(": failed: {error}")).unwrap_or_default();
    format!("{}{member}{error}", action.action)
}

/// `m3 after 170 ms`, or nothing if the leader stayed.
fn new_leader(timeline: &Timeline, action: usize) -> String {
    let begin = timeline.actions().get(action).map(|action| action.at).unwrap_or_default();
    timeline.leader_after(action).map_or(String::new(), |leader| {
        format!("{} after {}", leader.member, length(leader.at.saturating_sub(begin)))
    })
}

/// Text for HTML and SVG. Characters that XML does not allow are replaced.
pub(super) fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            '\n' | '\t' => escaped.push(char),
            _ if char.is_control() || matches!(char, '\u{fffe}' | '\u{ffff}') => {
                escaped.push('\u{fffd}')
            }
            _ => escaped.push(char),
        }
    }
    escaped
}

#[cfg(test)]
mod tests;
