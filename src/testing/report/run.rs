//! The document of a run: its verdict, its bugs, its chart, its actions with the times without answers, and its clients.

use std::fmt;
use std::time::Duration;

use super::chart::{self, BlamedWatch};
use super::document::{
    Block, Cell, Column, Document, Field, Row, Section, Status, Style, Table, TestCase,
};
use super::html::capitalized;
use super::terminal;
use super::times::{clock, length, seconds};
use crate::text::{Line, Tone, plain};
use crate::timeline::clients::{Client, Held};
use crate::timeline::{ActionRecord, Finding, Met, SLOW, Timeline, Unavailable};

/// The most findings, and kinds of faults, on a terminal.
const TERMINAL_ENTRIES_MAX: usize = 40;

impl Timeline {
    /// The report as JUnit XML, with one test case.
    pub fn to_junit(&self) -> String {
        document(self).to_junit()
    }

    /// The report as one HTML page that needs no other file.
    pub fn to_html(&self) -> String {
        document(self).to_html()
    }

    /// The chart of the HTML page as an SVG file.
    pub fn to_svg(&self) -> String {
        let mut blamed = Vec::new();
        for finding in self.findings().into_iter().filter(|one| one.symptom.is_of_watch()) {
            blamed.push(BlamedWatch { client: finding.client.clone(), key: finding.key.clone() });
        }
        chart::svg(self, &blamed)
    }

    /// The findings, a line for each client, and what each fault has met if there are clients.
    pub fn summary(&self) -> String {
        plain(&self.summary_lines())
    }

    /// The same for a terminal, on which they stand between the lines of the user's program.
    #[doc(hidden)]
    pub fn summary_lines(&self) -> Vec<Line> {
        let mut lines = terminal::lines(&summary(self));
        lines.retain(|line| !line.to_string().is_empty());
        lines
    }

    /// Its text for a terminal.
    #[doc(hidden)]
    pub fn lines(&self) -> Vec<Line> {
        let program = Block::prose(format!("program: {}", self.program()));
        let mut lines = terminal::lines(&[program, Block::Table(actions(self))]);
        lines.extend(self.summary_lines());
        lines
    }
}

/// The program, a table of the actions, and the clients, for a terminal.
impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plain(&self.lines()))
    }
}

fn document(timeline: &Timeline) -> Document {
    let verdict = timeline.verdict();
    let (tone, word) =
        if verdict.has_passed { (Tone::Good, "Passed") } else { (Tone::Bad, "Failed") };
    let mut blocks =
        vec![Block::Conclusion(tone, Line::prose(format!("{word}: {}.", verdict.reason)))];
    blocks.extend(timeline.findings().into_iter().map(finding));
    if let Some((command, output)) = &timeline.command {
        blocks.push(Block::Output(format!("$ {command}\n{output}")));
    }
    blocks.extend(overview(timeline));
    blocks.push(Block::Picture(timeline.to_svg()));
    blocks.push(Block::section("Actions", vec![Block::Table(actions(timeline))]));
    blocks.extend(timeline.clients().iter().map(|one| client(timeline, one)));
    blocks.extend(probes(timeline));
    blocks.push(leaders(timeline));
    blocks.extend(method(timeline));

    let (command, output) = timeline.command.clone().unwrap_or_default();
    let mut case = TestCase::new("faults", Status::Passed, verdict.reason);
    if !verdict.has_passed {
        let steps = timeline.schedule().replace('\n', "; ");
        case.status = Status::Failed;
        case.details = summary(timeline);
        case.details.push(Block::prose(format!("--schedule '{steps}'")));
    }
    let cases = vec![TestCase { length: timeline.length(), output, ..case }];
    Document { tool: "run", command, length: timeline.length(), blocks, cases }
}

fn summary(timeline: &Timeline) -> Vec<Block> {
    let findings = timeline.findings().into_iter().take(TERMINAL_ENTRIES_MAX);
    let mut blocks: Vec<Block> = findings.map(finding).collect();
    for client in timeline.clients() {
        blocks.push(Block::prose(format!("client {}: {}", client.name, counts(client))));
    }
    if !timeline.clients().is_empty() || timeline.command.is_some() {
        blocks.extend(effects_of_faults(timeline).into_iter().map(Block::prose));
    }
    blocks
}

fn overview(timeline: &Timeline) -> Vec<Block> {
    let mut text = format!(
        "{} members of {}, {} actions in {}.",
        timeline.members().len(),
        timeline.program(),
        timeline.actions().len(),
        seconds(timeline.length())
    );
    for kind in timeline.kinds() {
        let outages = timeline.outages(kind);
        let name = capitalized(kind);
        let total = length(outages.iter().map(|outage| outage.length()).sum());
        text += &match outages.len() {
            0 => format!(" {name} were never unavailable for more than {}.", length(SLOW)),
            1 => format!(" {name} were unavailable once, for {total}."),
            times => format!(
                " {name} were unavailable {times} times, for {total} in total and {} at most.",
                length(timeline.longest_outage(kind))
            ),
        };
    }
    let mut blocks = vec![Block::prose(text)];
    if let count @ 1.. = timeline.not_recorded() {
        let text =
            format!("{count} requests are missing in this report, because there were too many.");
        blocks.push(Block::Line(Line::caution("warning", text)));
    }
    blocks
}

fn finding(finding: &Finding) -> Block {
    let mut title = format!(" {} at {}", finding.kind, seconds(finding.at));
    if let Some(fault) = &finding.fault {
        title += &format!(", after `{fault}`");
    }
    if finding.count > 1 {
        title += &format!(" ({} times)", finding.count);
    }
    let fields = vec![
        Field::prose("cause", format!("The client {} {}.", finding.client, finding.text)),
        Field::prose("hint", format!("{}.", finding.fix)),
    ];
    let title = Line::verdict("", (Tone::Bad, "bug"), title);
    Block::Section(Section { title, fields, ..Section::default() })
}

fn actions(timeline: &Timeline) -> Table {
    let mut columns = vec![
        Column::number("No.").on_page_only(),
        Column::text("time"),
        Column::number("UTC").on_page_only(),
        Column::text("action"),
        Column::text("what it affected").on_page_only(),
    ];
    columns.extend(timeline.kinds().map(|kind| Column::text(format!("{kind} unavailable"))));
    columns.push(Column::text("new leader"));
    let mut rows = Vec::from_iter(row_before_actions(timeline));
    let actions = timeline.actions().iter().enumerate();
    rows.extend(actions.map(|(index, action)| action_row(timeline, index, action)));
    Table { columns, rows }
}

/// `None` if the cluster was available until the first action.
fn row_before_actions(timeline: &Timeline) -> Option<Row> {
    let mut times: Vec<Duration> = Vec::new();
    for kind in timeline.kinds() {
        let early = timeline.outages(kind).iter().filter(|outage| outage.action.is_none());
        times.push(early.map(|outage| outage.length()).sum());
    }
    if times.iter().all(Duration::is_zero) {
        return None;
    }
    let mut row = Row::of([
        String::new(),
        seconds(Duration::ZERO),
        clock(timeline, Duration::ZERO),
        "(before any action)".to_owned(),
        String::new(),
    ]);
    row.cells.extend(times.into_iter().map(unavailable_time));
    row.cells.push(Cell::default());
    Some(row)
}

fn action_row(timeline: &Timeline, index: usize, action: &ActionRecord) -> Row {
    let mut row =
        Row::of([(index + 1).to_string(), seconds(action.at), clock(timeline, action.at)]);
    let style = if action.error.is_some() { Style::Bad } else { Style::Plain };
    row.cells.push(Cell::styled(style, action.text()));
    row.cells.push(action.met.as_ref().map(Met::to_string).unwrap_or_default().into());
    row.cells.extend(timeline.unavailable(index).iter().map(unavailable_cell));
    let new_leader = timeline.leader_after(index).map(|leader| {
        format!("{} after {}", leader.member, length(leader.at.saturating_sub(action.at)))
    });
    row.cells.push(new_leader.unwrap_or_default().into());
    row
}

/// How long no member answered, and below it the members that did not answer for longer.
fn unavailable_cell(of: &Unavailable) -> Cell {
    let longer = of.members.iter().filter(|(_, time)| *time > of.cluster + SLOW);
    let longer: Vec<_> = longer.map(|(name, time)| format!("{name}: {}", length(*time))).collect();
    Cell { detail: longer.join(", "), ..unavailable_time(of.cluster) }
}

/// Times up to [`SLOW`] are recorded as 0.
fn unavailable_time(time: Duration) -> Cell {
    if time.is_zero() {
        Cell::styled(Style::Quiet, format!("under {}", length(SLOW)))
    } else {
        Cell::styled(Style::Bad, length(time))
    }
}

/// What the faults with the same action have affected.
struct Effect<'a> {
    action: &'a str,
    times: usize,
    met: Met,
}

/// A line for each kind of fault, and for each step of the schedule that has not happened.
fn effects_of_faults(timeline: &Timeline) -> Vec<String> {
    let mut effects: Vec<Effect<'_>> = Vec::new();
    for record in timeline.actions() {
        let Some(met) = &record.met else { continue };
        let Some(effect) = effects.iter_mut().find(|effect| effect.action == record.action) else {
            effects.push(Effect { action: &record.action, times: 1, met: met.clone() });
            continue;
        };
        effect.times += 1;
        if effect.met.count == 0 {
            effect.met = met.clone();
        } else {
            effect.met.count += met.count;
        }
    }
    let mut lines = Vec::new();
    for Effect { action, times, met } in effects.iter().take(TERMINAL_ENTRIES_MAX) {
        lines.push(match times {
            1 => format!("fault `{action}` affected {met}"),
            _ => format!("fault `{action}`, {times} times, affected {met}"),
        });
    }
    if effects.len() > TERMINAL_ENTRIES_MAX {
        lines.push(format!("{} more faults are in --report", effects.len() - TERMINAL_ENTRIES_MAX));
    }
    for step in timeline.unreached.iter().take(TERMINAL_ENTRIES_MAX) {
        lines.push(format!("the request of `{step}` never came"));
    }
    lines
}

fn counts(client: &Client) -> String {
    let Client { requests, failed, ambiguous, slow, .. } = client;
    let mut text = format!(
        "{requests} requests, {failed} failed, {ambiguous} ambiguous, {slow} slower than {} ms",
        SLOW.as_millis()
    );
    for (kind, name) in Held::NAMES {
        let spans: Vec<_> = client.spans.iter().filter(|span| span.kind == kind).collect();
        if !spans.is_empty() {
            let lost = spans.iter().filter(|span| span.lost.is_some()).count();
            let how = if kind == Held::Watch { "interrupted" } else { "expired" };
            text += &format!("; {name}: {}, {lost} {how}", spans.len());
        }
    }
    text
}

/// The numbers and the failed requests of a client.
fn client(timeline: &Timeline, client: &Client) -> Block {
    let columns = vec![
        Column::number("Time"),
        Column::number("UTC"),
        Column::text("Method"),
        Column::number("Number"),
        Column::text("Result"),
        Column::text("Error"),
    ];
    let rows = client.failures.iter().map(|one| {
        Row::of([
            seconds(one.from),
            clock(timeline, one.from),
            one.method.to_owned(),
            one.count.to_string(),
            if one.is_ambiguous { "ambiguous" } else { "failed" }.to_owned(),
            one.error.clone(),
        ])
    });
    let text = format!("{}. An ambiguous write has failed, and may have happened.", counts(client));
    let table = Table { columns, rows: rows.collect() };
    Block::section(format!("Client {}", client.name), vec![Block::prose(text), Block::Table(table)])
}

/// The requests that measure the cluster: their numbers, and those that failed.
fn probes(timeline: &Timeline) -> Option<Block> {
    if timeline.series().is_empty() {
        return None;
    }
    let (mut all, mut slow) = (0, 0);
    for counts in timeline.series().iter().map(|series| series.counts()) {
        all += counts.all;
        slow += counts.slow;
    }
    let mut rows = Vec::new();
    let mut slowest = None;
    for one in timeline.disturbances() {
        let Some(error) = one.error else {
            slowest = slowest.max(Some(one.slowest));
            continue;
        };
        let member = one.member.unwrap_or_default();
        let count = one.count.to_string();
        rows.push(Row::of([
            seconds(one.from),
            seconds(one.to),
            count,
            one.requests,
            member,
            error,
        ]));
    }
    let slowest = slowest.map(|time| format!(", up to {}", length(time))).unwrap_or_default();
    let mut blocks = vec![Block::prose(format!(
        "There were {all} probes. Of those that succeeded, {slow} took longer than {}{slowest}.",
        length(SLOW)
    ))];
    if !rows.is_empty() {
        let mut columns = Vec::from(["From", "To", "Number"].map(Column::number));
        columns.extend(["Requests", "Member", "Error"].map(Column::text));
        let table = Block::Table(Table { columns, rows });
        blocks.push(Block::Folded("Those that failed".to_owned(), vec![table]));
    }
    Some(Block::section("Probes", blocks))
}

fn leaders(timeline: &Timeline) -> Block {
    let columns = vec![
        Column::number("Time"),
        Column::number("UTC"),
        Column::text("Member"),
        Column::number("Term"),
    ];
    let rows = timeline.leaders().iter().map(|one| {
        Row::of([
            seconds(one.at),
            clock(timeline, one.at),
            one.member.clone(),
            one.term.to_string(),
        ])
    });
    Block::section("Leaders", vec![Block::Table(Table { columns, rows: rows.collect() })])
}

/// How to read and to repeat the run.
fn method(timeline: &Timeline) -> [Block; 2] {
    let measurement = format!(
        "During a schedule, each member is sent probes: a write and a linearizable read, again and again. \"Unavailable\" is the \
         time that a client would have waited for a success if it had tried again after each failure, on any member. \
         Times up to {} are not counted. Smaller text names members that were unavailable for longer than the \
         cluster. An outage belongs to the last action before it.",
        length(SLOW)
    );
    let use_of_schedule = format!(
        "Give this to --schedule, with --seed {}, to get the same actions.",
        timeline.seed()
    );
    let schedule = match timeline.schedule() {
        "" => "# no actions",
        schedule => schedule,
    };
    [
        Block::section("How this was measured", vec![Block::prose(measurement)]),
        Block::section(
            "Schedule",
            vec![Block::prose(use_of_schedule), Block::Output(schedule.to_owned())],
        ),
    ]
}
