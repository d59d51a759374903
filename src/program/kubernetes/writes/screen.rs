//! The text of the lines: all of it for a file, and a part that fits a screen.

use std::collections::HashMap;
use std::hash::Hash;

use super::list::{Detail, Line, Sort};

/// The most lines on the screen.
pub(super) const LINES_MAX: usize = 36;
/// The limits of the kinds of lines that [`choose`] prefers.
const REFUSALS_MAX: usize = 10;
const CONFLICTS_MAX: usize = 3;
const REPEATED_MAX: usize = 6;
const FIRST_LINES_MAX: usize = 8;
const CONFLICT: u64 = 409;
/// Up to this number, equal lines are all shown.
const REPEATS_MAX: usize = 3;
/// The fields of a line are cut after this length, and a refusal after twice as much.
const DETAIL_CHARS_MAX: usize = 160;
/// One value is cut after this length, on the screen and in the file.
const VALUE_CHARS_MAX: usize = 100;
const FILE_VALUE_CHARS_MAX: usize = 4000;

/// A line on the screen, and the number of similar ones that it stands for.
struct Shown<'a> {
    line: &'a Line,
    folded: usize,
    /// The number of these that are for the same object, as when controllers undo each other's writes.
    repeats: usize,
}

/// Each field has a line of its own.
pub(super) fn whole(lines: &[Line]) -> String {
    let mut text = String::new();
    for line in lines {
        text += &head(line);
        match &line.details[..] {
            [only] => text += &format!(" {}", described(only, FILE_VALUE_CHARS_MAX)),
            all => all.iter().for_each(|one| {
                text += &format!("\n{:16}{}", "", described(one, FILE_VALUE_CHARS_MAX))
            }),
        }
        text.push('\n');
    }
    text
}

pub(super) fn screen(lines: &[Line]) -> String {
    let all = lines.iter().filter(|line| line.sort != Sort::Heartbeat);
    let mut shown = Vec::from_iter(all.map(|line| Shown { line, folded: 0, repeats: 0 }));
    fold(&mut shown, |line| (similarity(line), &line.name, reason(line)));
    shown.iter_mut().for_each(|one| one.repeats = one.folded);
    if shown.len() > LINES_MAX {
        fold(&mut shown, similarity);
    }
    let (mut text, mut left_out) = (String::new(), 0);
    for (Shown { line, folded, repeats }, is_kept) in shown.iter().zip(choose(&shown)) {
        if !is_kept {
            left_out += 1 + folded;
            continue;
        }
        text += format!("{} {}", head(line), short_details(line)).trim_end();
        text += &match (repeats, folded - repeats) {
            (0, 0) => String::new(),
            (0, others) => format!(" (and {others} more like it)"),
            (_, 0) => format!(" (repeated {repeats} times)"),
            (_, others) => format!(" (repeated {repeats} times, and {others} more like it)"),
        };
        text.push('\n');
    }
    if left_out > 0 {
        text += &format!("       ({left_out} other lines are left out)\n");
    }
    text
}

fn similarity(line: &Line) -> (Sort, &str, &str, &str, &str) {
    (line.sort, &line.writer, &line.verb, &line.kind, &line.paths)
}

fn reason(line: &Line) -> &str {
    match line.details.first() {
        Some(Detail::Text(text)) => text,
        _ => "",
    }
}

/// Keeps the first and the last of many lines with one key. The last one shows the state in which the test has ended.
fn fold<'a, Key: Hash + Eq>(shown: &mut Vec<Shown<'a>>, key: impl Fn(&'a Line) -> Key) {
    let mut groups: HashMap<Key, Vec<usize>> = HashMap::new();
    for (at, one) in shown.iter().enumerate() {
        groups.entry(key(one.line)).or_default().push(at);
    }
    let mut slots = Vec::from_iter(shown.drain(..).map(Some));
    for group in groups.values().filter(|group| group.len() > REPEATS_MAX) {
        let [first, middle @ .., _] = &group[..] else { continue };
        let removed = middle.iter().filter_map(|at| slots.get_mut(*at)?.take());
        let folded: usize = removed.map(|one| 1 + one.folded).sum();
        if let Some(Some(first)) = slots.get_mut(*first) {
            first.folded += folded;
        }
    }
    shown.extend(slots.into_iter().flatten());
}

/// Says for each line whether it is on the screen. Refusals explain most failures, but conflicts are usually retried.
/// Events and the writes of Kubernetes' own controllers are many, and get the room that is left.
fn choose(shown: &[Shown<'_>]) -> Vec<bool> {
    let positions = |is_wanted: fn(&Shown<'_>) -> bool| {
        shown.iter().enumerate().filter(move |(_, one)| is_wanted(one)).map(|(at, _)| at)
    };
    let refusals =
        positions(|one| matches!(one.line.sort, Sort::Refusal(code) if code != CONFLICT));
    let conflicts =
        positions(|one| one.line.sort == Sort::Refusal(CONFLICT) && !one.line.is_of_control_plane);
    let repeated = positions(|one| {
        one.repeats > 0 && one.line.sort == Sort::Change && !one.line.is_of_control_plane
    });
    let of_test = positions(|one| !one.line.is_of_control_plane && one.line.kind != "Event");
    let order = (refusals.take(REFUSALS_MAX))
        .chain(conflicts.take(CONFLICTS_MAX))
        .chain(repeated.take(REPEATED_MAX))
        .chain(of_test.clone().take(FIRST_LINES_MAX))
        .chain(of_test.rev())
        .chain(positions(|one| one.line.sort == Sort::Change).rev());
    let (mut kept, mut room) = (vec![false; shown.len()], LINES_MAX);
    for at in order.chain(0..shown.len()) {
        if room == 0 {
            break;
        }
        if let Some(is_kept) = kept.get_mut(at)
            && !*is_kept
        {
            *is_kept = true;
            room -= 1;
        }
    }
    kept
}

fn head(line: &Line) -> String {
    let Line { revision, seconds, writer, verb, kind, name, .. } = line;
    let words = plain(format!("{writer} {verb} {kind} {name}").trim_end());
    format!("{revision:>6} {seconds:5.2}s {words}")
}

fn short_details(line: &Line) -> String {
    let mut text = String::new();
    for (at, detail) in line.details.iter().enumerate() {
        let detail = described(detail, VALUE_CHARS_MAX);
        if at > 0 && text.len() + detail.len() > DETAIL_CHARS_MAX {
            return format!("{text}, and {} more", line.details.len() - at);
        }
        let mut chars = detail.chars();
        text += if at > 0 { ", " } else { "" };
        text += &String::from_iter(chars.by_ref().take(2 * DETAIL_CHARS_MAX));
        text += if chars.next().is_some() { "..." } else { "" };
    }
    text
}

fn described(detail: &Detail, chars_max: usize) -> String {
    match detail {
        Detail::First(field) => format!("{field:.chars_max$}").replacen(": (none) -> ", ": ", 1),
        Detail::Changed(field) => format!("{field:.chars_max$}"),
        Detail::Text(text) => plain(text),
    }
}

/// Clients choose their names, and webhooks their messages.
fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}
