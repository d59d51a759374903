//! What a run has printed: the lines around its fault for a report, and its standard output as its answer.

use std::collections::BTreeSet;

/// This much is kept of the output before the fault, and of that after it. The answer is a part of these two.
pub(crate) const BYTES_MAX: usize = 1 << 20;
/// A report shows this many lines before the fault, after it, and at the end.
const LINES_BEFORE_FAULT: usize = 3;
const LINES_AFTER_FAULT: usize = 15;
const LAST_LINES: usize = 25;
const LINE_CHARS_MAX: usize = 300;
/// The values that languages print as words.
const CONSTANTS: [&str; 6] = ["true", "false", "none", "null", "nil", "undefined"];
/// etcdctl prints this for each write that it knows to have succeeded.
const ACKNOWLEDGED: &str = "OK";

#[derive(Default)]
pub(crate) struct Output {
    before: String,
    /// `None` until the fault.
    after: Option<String>,
    answer: String,
    /// Whether a part is missing.
    pub(crate) is_cut: bool,
}

impl Output {
    pub(crate) fn add(&mut self, text: &str, is_answer: bool) {
        let all = self.after.as_mut().unwrap_or(&mut self.before);
        all.push_str(text);
        if all.len() > BYTES_MAX {
            let boundary =
                |from| (from..all.len()).find(|at| all.is_char_boundary(*at)).unwrap_or(all.len());
            all.drain(boundary(BYTES_MAX / 4)..boundary(BYTES_MAX * 3 / 4));
            self.is_cut = true;
        }
        if is_answer && !self.is_cut {
            self.answer.push_str(text);
        }
    }

    /// The fault begins. A line that has begun belongs to what follows.
    pub(crate) fn note_fault(&mut self) {
        let line = self.before.rfind('\n').map_or(0, |end| end + 1);
        self.after.get_or_insert_with(|| self.before.split_off(line));
    }

    /// What was printed since the fault, or all if there was none.
    pub(crate) fn text(&self) -> &str {
        self.after.as_ref().unwrap_or(&self.before)
    }

    /// The lines for a report.
    pub(crate) fn shown(&self) -> String {
        let Some(after) = &self.after else {
            return last_lines(&self.before, LAST_LINES).join("\n");
        };
        let mut lines = last_lines(&self.before, LINES_BEFORE_FAULT);
        if !lines.is_empty() {
            lines.push("[the fault]".to_owned());
        }
        lines.extend(shortened(last_lines(after, usize::MAX), LINES_AFTER_FAULT, LAST_LINES));
        lines.join("\n")
    }

    /// The lines of the standard output, without times. It is empty if a part is missing.
    pub(crate) fn answer(&self) -> BTreeSet<String> {
        let lines = self.answer.lines().filter(|line| !self.is_cut && *line != ACKNOWLEDGED);
        let line = |line: &str| Vec::from_iter(line.split_whitespace().map(without_time)).join(" ");
        lines.map(line).filter(|line| !line.is_empty()).collect()
    }
}

/// This many of the first texts, and how many more there are.
pub(crate) fn at_most(count: usize, texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut texts = Vec::from_iter(texts);
    let more = texts.drain(count.min(texts.len())..).count();
    if more > 0 {
        texts.push(format!("and {more} more"));
    }
    texts
}

/// This many of the first and of the last lines.
pub(crate) fn shortened(mut lines: Vec<String>, first: usize, last: usize) -> Vec<String> {
    if lines.len() > first.saturating_add(last).saturating_add(1) {
        lines.splice(first..lines.len() - last, ["[more lines]".to_owned()]);
    }
    lines
}

fn last_lines(text: &str, count: usize) -> Vec<String> {
    let lines = text.lines().rev().filter(|line| !line.trim().is_empty()).take(count);
    let mut lines = Vec::from_iter(lines.map(|line| line.chars().take(LINE_CHARS_MAX).collect()));
    lines.reverse();
    lines
}

/// A rounded duration or time of day can be the same in all clean runs.
fn without_time(word: &str) -> &str {
    let bare = word.trim_end_matches(|char: char| char.is_ascii_punctuation());
    let number = bare.strip_suffix('s').map(|rest| rest.trim_end_matches(['m', 'n', 'u', 'µ']));
    let ends_with_digit = |text: &str| text.ends_with(|char: char| char.is_ascii_digit());
    let is_clock = word.split_once(':').is_some_and(|(hours, minutes)| {
        ends_with_digit(hours) && minutes.starts_with(|char: char| char.is_ascii_digit())
    });
    if is_clock || number.is_some_and(ends_with_digit) { "*" } else { word }
}

/// Whether a line is another one with other values. A line with other words is another message.
pub(crate) fn is_changed(line: &str, other: &str) -> bool {
    let is_value = |word: &str| {
        let bare = word.trim_matches(|char: char| char.is_ascii_punctuation());
        word.contains(|char: char| char.is_ascii_digit() || "\"'[]{}".contains(char))
            || CONSTANTS.iter().any(|constant| bare.eq_ignore_ascii_case(constant))
    };
    let words =
        |line| Vec::from_iter(str::split(line, [' ', '=', ':']).filter(|word| !is_value(word)));
    words(line) == words(other)
}
