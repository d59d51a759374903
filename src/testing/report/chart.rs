//! The chart of a run as SVG: actions, clients, outages, and the members with their states and requests,
//! on one time axis.

use std::collections::BTreeSet;
use std::time::Duration;

use super::markup::escaped;
use super::times::{clock, length, seconds};
use crate::state::State;
use crate::timeline::clients::{Client, Held, Span};
use crate::timeline::{CheckRun, Disturbance, Lane, Member, MemberState, SLOW, Series, Timeline};

/// The width of the chart, of the names at its left, and of the margin at its right.
const WIDTH: f64 = 1000.0;
const NAMES: f64 = 102.0;
const MARGIN: f64 = 14.0;

/// The height of a row, of a thin row with requests, and of the space after them.
const ROW: f64 = 18.0;
const THIN_ROW: f64 = 9.0;
const SPACE: f64 = 8.0;
/// The height of a row with faults.
const BAND: f64 = 12.0;
/// The smallest width of a failed probe or invariant.
const FAILED_CHECK_WIDTH_MIN: f64 = 6.0;

/// The height of a line with the names of actions, and the most such lines.
const LABELS: f64 = 19.0;
const MAX_LABEL_LINES: usize = 4;

/// With more actions, the chart has only their numbers.
const MAX_NAMED_ACTIONS: usize = 20;

/// The width of a character at most, for the decision whether a text has room.
const CHARACTER: f64 = 6.0;
const SMALL_CHARACTER: f64 = 4.8;

/// Colours for light and dark. They stay distinct for people who are colour-blind.
pub(super) const COLOURS: &str = "<style>\
:root{color-scheme:light dark;--page:#fff;--text:#1d2126;--quiet:#5d6670;--line:#ccd2d8;--calm:#eef1f4;\
--leader:#0067b0;--on-leader:#fff;--follower:#bcd9ee;--paused:#e8d36a;--down:#878e96;--on-down:#fff;\
--failed:#d03a0a;--ambiguous:#8e2fb8;--fault:#d9cfc0;--held:#5aa88a;--slow:#eb9a1c}\
@media(prefers-color-scheme:dark){:root{--page:#15181c;--text:#e4e7ea;--quiet:#9aa3ac;--line:#3a4149;\
--calm:#22272d;--leader:#58aef0;--on-leader:#0b1520;--follower:#29485f;--paused:#8f7c1e;--down:#59616a;\
--failed:#ff6a3d;--ambiguous:#d58cf5;--fault:#5a4f40;--held:#3f8a6e;--slow:#d99a2b}}\
</style>";
const STYLE: &str = "<style>\
.chart text{font:11px system-ui,sans-serif;fill:var(--text)}.chart .quiet{fill:var(--quiet)}\
.chart .name{font-weight:600}.chart .small{font-size:9px}\
.page{fill:var(--page)}.calm{fill:var(--calm)}.leader{fill:var(--leader)}.follower{fill:var(--follower)}\
.paused{fill:var(--paused)}.down{fill:var(--down)}.removed{fill:none;stroke:var(--line)}\
.ambiguous{fill:var(--ambiguous)}.fault{fill:var(--fault)}.held{fill:var(--held)}.waiting{fill:var(--line)}\
.failed{fill:var(--failed)}.slow{fill:var(--slow)}\
.chart .on-leader{fill:var(--on-leader)}.chart .on-down{fill:var(--on-down)}\
.action{stroke:var(--text);stroke-dasharray:2 3;opacity:.55}.grid{stroke:var(--line)}\
.number{fill:var(--text)}.chart .on-number{fill:var(--page);font-size:9px;font-weight:600}\
.chart .tiny{font-size:6.5px}\
</style>";

/// The most watches of a client that get a row of their own.
const BLAMED_ROWS_MAX: usize = 5;

/// A watch that a result names as a cause.
pub(crate) struct BlamedWatch {
    pub(crate) client: String,
    /// Its first key, in quotes.
    pub(crate) key: String,
}

/// Returns a file that a browser can show, and that an HTML page can contain.
pub(crate) fn svg(timeline: &Timeline, blamed: &[BlamedWatch]) -> String {
    let length = timeline.length().as_secs_f64().max(0.001);
    let mut chart = Chart { timeline, blamed, length, y: 6.0 };
    let actions = chart.actions();
    let top = chart.y;
    let mut rows = chart.checks("probe", timeline.probes.as_deref().unwrap_or_default());
    rows += &chart.checks("invariant", &timeline.invariant_checks);
    rows.extend(timeline.clients().iter().map(|client| chart.client(client)));
    for kind in timeline.kinds() {
        rows.push_str(&chart.outages(kind));
    }
    chart.y += SPACE;
    for member in timeline.members() {
        rows.push_str(&chart.member(member));
    }
    let bottom = chart.y;
    let axis = chart.axis(top, bottom);
    let lines = actions.lines.iter().map(|(x, y)| {
        format!(
            "<line class=\"action\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{y:.1}\" y2=\"{bottom:.1}\"/>"
        )
    });
    // Many lines would hide the rows.
    let opacity = if timeline.actions().len() > MAX_NAMED_ACTIONS { 0.3 } else { 1.0 };
    let lines = format!("<g opacity=\"{opacity}\">{}</g>", lines.collect::<String>());
    let legend = chart.legend();
    let height = chart.y;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" class=\"chart\" viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\" \
         aria-label=\"Timeline of the run: actions, outages, members and requests\">{COLOURS}{STYLE}\
         <rect class=\"page\" width=\"{WIDTH}\" height=\"{height:.0}\"/>\n{axis}\n{rows}{lines}\n{}\n{legend}</svg>\n",
        actions.labels
    )
}

struct Chart<'a> {
    timeline: &'a Timeline,
    blamed: &'a [BlamedWatch],
    /// In seconds.
    length: f64,
    /// Where the next row begins.
    y: f64,
}

struct Actions {
    labels: String,
    /// Where the line of each action begins.
    lines: Vec<(f64, f64)>,
}

impl Chart<'_> {
    fn x(&self, time: Duration) -> f64 {
        let share = (time.as_secs_f64() / self.length).clamp(0.0, 1.0);
        NAMES + share * (WIDTH - NAMES - MARGIN)
    }

    /// The numbers and names of the actions, where there is room. The table below the chart has
    /// the same numbers.
    fn actions(&mut self) -> Actions {
        // The end of the last label in each line.
        let mut ends: Vec<f64> = Vec::new();
        let mut actions = Actions { labels: String::new(), lines: Vec::new() };
        let top = self.y;
        let has_names = self.timeline.actions().len() <= MAX_NAMED_ACTIONS;
        for (index, action) in self.timeline.actions().iter().enumerate() {
            let x = self.x(action.at);
            let name = match &action.member {
                _ if !has_names => String::new(),
                Some(member) => format!("{} ({member})", action.action),
                None => action.action.clone(),
            };
            let width =
                if has_names { 14.0 } else { 8.0 } + CHARACTER * name.chars().count() as f64;
            let is_at_the_right = x + width > WIDTH;
            let (from, to) =
                if is_at_the_right { (x - width, x + 9.0) } else { (x - 9.0, x + width) };
            let free = ends.iter().position(|end| *end < from);
            let line = free.unwrap_or(ends.len());
            if line >= MAX_LABEL_LINES {
                actions.lines.push((x, top));
                continue;
            }
            if line == ends.len() {
                ends.push(to);
            } else if let Some(end) = ends.get_mut(line) {
                *end = to;
            }
            let y = top + LABELS * line as f64 + 9.0;
            let (text_x, anchor) =
                if is_at_the_right { (x - 11.0, "end") } else { (x + 11.0, "start") };
            actions.labels.push_str(&format!(
                "<g><title>{}: {}</title><circle class=\"number\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"8\"/>\
                 <text class=\"on-number{}\" x=\"{x:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{}</text>\
                 <text x=\"{text_x:.1}\" y=\"{:.1}\" text-anchor=\"{anchor}\">{}</text></g>",
                seconds(action.at),
                escaped(&action.text()),
                if index + 1 < 100 { "" } else { " tiny" },
                y + 3.2,
                index + 1,
                y + 4.0,
                escaped(&name),
            ));
            actions.lines.push((x, y + 8.0));
        }
        self.y = top + LABELS * ends.len() as f64 + 4.0;
        actions
    }

    /// A row that shows when no member answered.
    fn outages(&mut self, kind: &str) -> String {
        let has_members = |series: &Series| series.kind == kind && series.member.is_some();
        let is_of_cluster = self.timeline.series().iter().any(has_members);
        let name = if is_of_cluster { format!("cluster {kind}") } else { kind.to_owned() };
        let mut row = self.name(&name, "name", ROW);
        row.push_str(&self.bar("calm", Duration::ZERO, self.timeline.length(), ROW, ""));
        let outages = self.timeline.outages(kind);
        if outages.is_empty() {
            row.push_str(&self.remark("no outage"));
        }
        for (index, outage) in outages.iter().enumerate() {
            let text = length(outage.length());
            let title = format!("{kind} unavailable for {text} from {}", seconds(outage.from));
            row.push_str(&self.bar("failed", outage.from, outage.to, ROW, &title));
            let next = outages.get(index + 1).map_or(WIDTH, |next| self.x(next.from));
            let x = self.x(outage.to) + 4.0;
            if x + CHARACTER * text.len() as f64 <= next {
                row.push_str(&format!(
                    "<text x=\"{x:.1}\" y=\"{:.1}\">{text}</text>",
                    self.y + 13.0
                ));
            }
        }
        self.y += ROW + 4.0;
        row + "\n"
    }

    /// A row with the runs of the probe or the invariant, if there are any.
    fn checks(&mut self, name: &str, runs: &[CheckRun]) -> String {
        if runs.is_empty() {
            return String::new();
        }
        let mut row = self.name(name, "name", ROW);
        row.push_str(&self.bar("calm", Duration::ZERO, self.timeline.length(), ROW, ""));
        for run in runs.iter().filter(|run| run.failure.is_none()) {
            row.push_str(&self.bar("held", run.from, run.to, ROW, ""));
        }
        // A failure must be visible even if it was short, and the last thing that happened.
        for run in runs {
            let Some(output) = &run.failure else { continue };
            let title = format!("failed at {}: {output}", seconds(run.to));
            let width = (self.x(run.to) - self.x(run.from)).max(FAILED_CHECK_WIDTH_MIN);
            row.push_str(&self.rectangle("failed", self.x(run.from), width, ROW, &title));
        }
        self.y += ROW + SPACE;
        row + "\n"
    }

    /// The times in which a session, a lock or a watch worked, in which a client waited for a lock, and in which a watch
    /// could get no events.
    fn span(&self, span: &Span) -> String {
        let end = span.to.unwrap_or(self.timeline.length());
        let mut bars = String::new();
        let mut from = span.from;
        if span.kind == Held::Lock {
            from = span.acquired.unwrap_or(end);
            if span.from < from {
                bars += &self.bar(
                    "waiting",
                    span.from,
                    from,
                    THIN_ROW,
                    &format!("{}: waits", span.name),
                );
            }
            if span.acquired.is_none() {
                return bars;
            }
        }
        let mut is_reachable = true;
        for &to in span.unreachable.iter().chain([&end]) {
            bars += &if is_reachable {
                self.bar("held", from, to, THIN_ROW, &span.name)
            } else {
                self.bar("failed", from, to, THIN_ROW, &format!("{}: gets no events", span.name))
            };
            from = to;
            is_reachable = !is_reachable;
        }
        bars
    }

    /// One thin row with these spans, and a mark where one was lost. A later span covers an earlier one.
    fn spans(&mut self, name: &str, spans: &[&Span]) -> String {
        if spans.is_empty() {
            return String::new();
        }
        let mut row = self.name(name, "quiet small", THIN_ROW);
        row.extend(spans.iter().map(|span| self.span(span)));
        for span in spans {
            if let (Some(to), Some(reason)) = (span.to, &span.lost) {
                row += &self.bar("failed", to, to, THIN_ROW, &format!("{}: {reason}", span.name));
            }
        }
        self.y += THIN_ROW + 1.0;
        row
    }

    /// The sessions, locks and watches of a client. Other watches would cover one that is blamed, so that gets its own row.
    fn holdings(&mut self, client: &Client) -> String {
        let blamed = self.blamed.iter().filter(|watch| watch.client == client.name);
        let keys: BTreeSet<&str> = blamed.map(|watch| &*watch.key).take(BLAMED_ROWS_MAX).collect();
        let (blamed, others): (Vec<&Span>, Vec<&Span>) = (client.spans.iter())
            .partition(|span| span.kind == Held::Watch && keys.contains(&*span.name));
        let mut rows = String::new();
        for (kind, name) in Held::NAMES {
            let mut spans: Vec<&Span> =
                others.iter().copied().filter(|span| span.kind == kind).collect();
            // A watch that gets no events covers all others, except a later one of the same key.
            let affected = spans.iter().filter(|span| !span.unreachable.is_empty());
            let affected: BTreeSet<&str> = affected.map(|span| &*span.name).collect();
            spans.sort_by_key(|span| (affected.contains(&*span.name), span.from));
            rows += &self.spans(name, &spans);
        }
        for key in keys {
            let mut spans: Vec<&Span> =
                blamed.iter().copied().filter(|span| span.name == key).collect();
            spans.sort_by_key(|span| span.from);
            rows += &self.spans(&format!("watch {key}"), &spans);
        }
        rows
    }

    /// The failed requests of a client, and below them its faults, sessions, locks and watches.
    fn client(&mut self, client: &Client) -> String {
        let mut rows = self.name(&client.name, "name", ROW);
        rows.push_str(&self.bar("calm", Duration::ZERO, self.timeline.length(), ROW, ""));
        if client.failures.is_empty() {
            rows.push_str(&self.remark("no failed requests"));
        }
        for one in &client.failures {
            let class = if one.is_ambiguous { "ambiguous" } else { "failed" };
            let title = format!("{} of {}, {class}: {}", one.count, one.method, one.error);
            rows.push_str(&self.bar(class, one.from, one.to, ROW, &title));
        }
        for hint in &client.hints {
            let (x, y, title) = (self.x(hint.at), self.y + ROW / 2.0, escaped(&hint.text));
            rows.push_str(&format!(
                "<g><title>It {title}</title><circle class=\"slow\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"7\"/>\
                 <text class=\"name\" x=\"{x:.1}\" y=\"{:.1}\" text-anchor=\"middle\">!</text></g>",
                y + 4.0
            ));
        }
        self.y += ROW + 1.0;
        rows.push_str(&self.faults(&Lane::Client(client.name.clone())));
        rows.push_str(&self.holdings(client));
        self.y += SPACE;
        rows + "\n"
    }

    /// A row with a band for each fault of a member or a client, if it has any.
    fn faults(&mut self, lane: &Lane) -> String {
        let mut faults =
            self.timeline.faults().iter().filter(|fault| fault.lane == *lane).peekable();
        if faults.peek().is_none() {
            return String::new();
        }
        let (mut row, mut labels, mut free) =
            (self.name("faults", "quiet small", BAND), String::new(), 0.0);
        for fault in faults {
            let title =
                format!("{}, from {} to {}", fault.text, seconds(fault.from), seconds(fault.to));
            row.push_str(&self.bar("fault", fault.from, fault.to, BAND, &title));
            let x = self.x(fault.from) + 2.0;
            let end = x + SMALL_CHARACTER * fault.text.len() as f64;
            if x >= free && end <= self.x(fault.to) {
                let (y, text) = (self.y + 9.0, escaped(&fault.text));
                labels.push_str(&format!(
                    "<text class=\"small\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>"
                ));
                free = end;
            }
        }
        self.y += BAND + 1.0;
        row + &labels
    }

    /// The states of a member, and below them its failed and slow requests.
    fn member(&mut self, member: &Member) -> String {
        let mut rows = self.name(&member.name, "name", ROW);
        for (index, state) in member.states.iter().enumerate() {
            let end = member.states.get(index + 1).map_or(self.timeline.length(), |next| next.at);
            rows.push_str(&self.state(state, end));
        }
        self.y += ROW + 1.0;
        rows.push_str(&self.faults(&Lane::Member(member.name.clone())));
        let series = self.timeline.series().iter();
        let of_member = series.filter(|series| series.member.as_ref() == Some(&member.name));
        for series in of_member {
            rows.push_str(&self.name(&series.kind, "quiet small", THIN_ROW));
            rows.push_str(&self.bar("calm", Duration::ZERO, self.timeline.length(), THIN_ROW, ""));
            // Failed requests cover slow ones of the same time.
            let mut disturbances = series.disturbances();
            disturbances.sort_by_key(|disturbance| disturbance.error.is_some());
            rows.extend(disturbances.iter().map(|disturbance| self.disturbance(disturbance)));
            self.y += THIN_ROW + 1.0;
        }
        self.y += SPACE;
        rows + "\n"
    }

    fn state(&self, state: &MemberState, end: Duration) -> String {
        let (class, text, text_class) = match state.state {
            State::Running if state.is_leader => {
                ("leader", format!("leader, term {}", state.term), "on-leader")
            }
            State::Running => ("follower", format!("follower, term {}", state.term), ""),
            State::Down => ("down", "down".to_owned(), "on-down"),
            State::Paused => ("paused", "paused".to_owned(), ""),
            State::Removed => ("removed", "removed".to_owned(), "quiet"),
        };
        let title = format!("{text}, from {} to {}", seconds(state.at), seconds(end));
        let mut bar = self.bar(class, state.at, end, ROW, &title);
        let (from, to) = (self.x(state.at), self.x(end));
        if class != "follower" && CHARACTER * text.len() as f64 + 6.0 <= to - from {
            let (x, y) = (from + 4.0, self.y + 13.0);
            bar.push_str(&format!(
                "<text class=\"{text_class}\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>"
            ));
        }
        bar
    }

    fn disturbance(&self, one: &Disturbance) -> String {
        let class = if one.error.is_some() { "failed" } else { "slow" };
        let what = one.error.as_deref().unwrap_or("slow");
        let title =
            format!("{} of {}: {what}, at most {}", one.count, one.requests, length(one.slowest));
        self.bar(class, one.from, one.to, THIN_ROW, &title)
    }

    /// A rectangle in the current row. It is wide enough to be seen.
    fn bar(&self, class: &str, from: Duration, to: Duration, height: f64, title: &str) -> String {
        let x = self.x(from);
        self.rectangle(class, x, (self.x(to) - x).max(1.5), height, title)
    }

    fn rectangle(&self, class: &str, x: f64, width: f64, height: f64, title: &str) -> String {
        let y = self.y;
        let place = format!("x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height}\"");
        if title.is_empty() {
            return format!("<rect class=\"{class}\" {place}/>");
        }
        format!("<rect class=\"{class}\" {place}><title>{}</title></rect>", escaped(title))
    }

    /// A text in the current row, which would otherwise look as if its data were missing.
    fn remark(&self, text: &str) -> String {
        let (x, y) = (NAMES + 4.0, self.y + 13.0);
        format!("<text class=\"quiet\" x=\"{x}\" y=\"{y:.1}\">{text}</text>")
    }

    /// The name of the current row.
    fn name(&self, name: &str, class: &str, height: f64) -> String {
        let character = if height < ROW { SMALL_CHARACTER } else { CHARACTER };
        let most = ((NAMES - 8.0) / character) as usize;
        let short: String = name.chars().take(most).collect();
        let (x, y) = (NAMES - 6.0, self.y + height / 2.0 + if height < ROW { 3.2 } else { 4.0 });
        let short = escaped(&short);
        format!("<text class=\"{class}\" x=\"{x}\" y=\"{y:.1}\" text-anchor=\"end\">{short}</text>")
    }

    fn axis(&mut self, top: f64, bottom: f64) -> String {
        let step = tick_secs(self.length);
        let has_minutes = self.length > 180.0;
        let mut axis = String::new();
        let count = (self.length / step as f64 + 1e-9) as u64;
        for tick in 0..=count {
            let secs = tick * step;
            let x = self.x(Duration::from_secs(secs));
            let label = match has_minutes {
                true => format!("{}:{:02}", secs / 60, secs % 60),
                false => secs.to_string(),
            };
            axis.push_str(&format!(
                "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{top:.1}\" y2=\"{:.1}\"/>\
                 <text class=\"quiet\" x=\"{x:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{label}</text>\
                 <text class=\"quiet small\" x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{:.8}</text>",
                bottom + 4.0,
                bottom + 16.0,
                x.min(WIDTH - 22.0),
                bottom + 27.0,
                clock(self.timeline, Duration::from_secs(secs)),
            ));
        }
        let unit = if has_minutes { "minutes:seconds" } else { "seconds" };
        let (x, y) = ((WIDTH + NAMES - MARGIN) / 2.0, bottom + 42.0);
        axis.push_str(&format!(
            "<text class=\"quiet\" x=\"{x}\" y=\"{y:.1}\" text-anchor=\"middle\">Time since the start ({unit}), and in UTC</text>"
        ));
        self.y = bottom + 54.0;
        axis
    }

    fn legend(&mut self) -> String {
        let slow = format!("slow (over {} ms)", SLOW.as_millis());
        let entries = [
            ("leader", "leader"),
            ("follower", "follower"),
            ("paused", "paused"),
            ("down", "down"),
            ("fault", "fault"),
            ("held", "works"),
            ("waiting", "waits"),
            ("failed", "failed or lost"),
            ("ambiguous", "ambiguous"),
            ("slow", &slow),
        ];
        let mut legend = String::new();
        let mut x = NAMES;
        for (class, text) in entries {
            legend.push_str(&format!(
                "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{:.1}\" width=\"14\" height=\"10\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\">{text}</text>",
                self.y,
                x + 19.0,
                self.y + 9.0,
            ));
            x += 19.0 + 5.8 * text.len() as f64 + 9.0;
        }
        legend.push_str(&format!(
            "<text class=\"quiet\" x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{}</text>",
            WIDTH - MARGIN,
            self.y + 9.0,
            escaped(self.timeline.program()),
        ));
        self.y += 20.0;
        legend
    }
}

/// The seconds between two labels of the axis, so that there are at most about 12.
fn tick_secs(length: f64) -> u64 {
    let steps = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 14_400, 43_200];
    let fits = |step: &u64| length / *step as f64 <= 12.0;
    steps.into_iter().find(fits).unwrap_or((length / 12.0) as u64 + 1)
}
