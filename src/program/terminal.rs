//! Text for a person at a terminal: lines that break between words, verdicts in colour, and progress on one line.
//!
//! A pipe or a file gets the same words, without colours and with each line whole.

use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The width of a terminal that does not tell its own.
const COLUMNS: usize = 80;
/// What precedes each line that kvorum writes between those of another program.
const PREFIX: &str = "kvorum: ";
const CLEAR_LINE: &str = "\r\x1b[K";

const RED: u8 = 31;
const GREEN: u8 = 32;
const YELLOW: u8 = 33;
/// The verdicts, as they stand at the beginning of a line, or as the last column of a table.
const VERDICTS: [(&str, u8); 12] = [
    ("Error", RED),
    ("bug", RED),
    ("failed", RED),
    ("passed", GREEN),
    ("no bug was found", GREEN),
    ("undecided", YELLOW),
    ("incomplete", YELLOW),
    ("interrupted", YELLOW),
    ("tested nothing", YELLOW),
    ("nothing was tested", YELLOW),
    ("warning", YELLOW),
    ("note", YELLOW),
];

/// Whether the cursor is behind a line of progress.
static HAS_PROGRESS: AtomicBool = AtomicBool::new(false);

/// Writes lines to standard error.
pub(crate) fn say(text: &str) {
    let lines: String = text.lines().map(|line| format!("{PREFIX}{line}\n")).collect();
    write(&shown(&lines, io::stderr()));
}

/// Like [`say`]. On a terminal, the next text replaces this line, unless it is a note.
pub(crate) fn progress(line: &str) {
    match columns(io::stderr()).filter(|_| !line.starts_with("note: ")) {
        Some(columns) => {
            let line = without_escapes(&format!("{PREFIX}{line}")).replace('\n', " ");
            write(&format!("{CLEAR_LINE}{}", String::from_iter(line.chars().take(columns - 1))));
            HAS_PROGRESS.store(true, Relaxed);
        }
        None => say(line),
    }
}

fn write(text: &str) {
    // Standard error may be a closed pipe. Then nobody waits for the text.
    let _ = io::stderr().write_all(text.as_bytes());
}

/// The text as it must be written to this stream. It may quote the output of another program. Removes the line of progress.
pub(crate) fn shown(text: &str, stream: impl AsFd) -> String {
    if HAS_PROGRESS.swap(false, Relaxed) {
        write(CLEAR_LINE);
    }
    let text = without_escapes(text);
    let Some(columns) = columns(stream) else { return text };
    let has_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let line = |line: &str| {
        let line = wrapped(line.trim_end_matches('\n'), columns)
            + if line.ends_with('\n') { "\n" } else { "" };
        if has_colours { coloured(&line) } else { line }
    };
    text.split_inclusive('\n').map(line).collect()
}

/// `None` unless the stream is a terminal that understands escape sequences.
fn columns(stream: impl AsFd) -> Option<usize> {
    let is_terminal =
        stream.as_fd().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
    let told = || rustix::termios::tcgetwinsize(&stream).ok().map(|size| usize::from(size.ws_col));
    is_terminal.then(|| told().filter(|columns| *columns > 0).unwrap_or(COLUMNS))
}

/// Removes escape sequences, and control characters other than line breaks and tabs.
pub(crate) fn without_escapes(text: &str) -> String {
    let (mut plain, mut chars) = (String::with_capacity(text.len()), text.chars().peekable());
    while let Some(char) = chars.next() {
        match char {
            '\x1b' => {
                let is_last: fn(&char) -> bool = match chars.next_if(|kind| "[]P".contains(*kind)) {
                    Some('[') => |char| *char >= '@',
                    // A title or a link ends with a bell, or with another sequence.
                    Some(_) => |char| char.is_control(),
                    None => |char| *char >= '0',
                };
                while chars.next_if(|char| !is_last(char) && *char != '\n').is_some() {}
                chars.next_if(|char| !char.is_control());
            }
            '\n' | '\t' => plain.push(char),
            // It would replace the line so far.
            '\r' if chars.peek().is_some_and(|next| !"\r\n".contains(*next)) => plain.push('\n'),
            _ if char.is_control() => {}
            _ => plain.push(char),
        }
    }
    plain
}

/// Breaks a line between words, and continues it below its text. A command is continued as in a shell, so that it can be copied.
fn wrapped(line: &str, columns: usize) -> String {
    let text = line.strip_prefix(PREFIX).unwrap_or(line).trim_start();
    let label =
        text.split_once(": ").filter(|(label, _)| line.starts_with("  ") && label.len() < 10);
    let text = label.map_or(text, |(_, text)| text.trim_start());
    let is_table = text == line && line.contains("  ");
    if is_table || line.chars().count() <= columns {
        return line.to_owned();
    }
    let is_command = ["kvorum ", "--schedule "].iter().any(|start| text.starts_with(start));
    let (end, mut is_quoted, mut is_escaped) = (if is_command { " \\" } else { "" }, false, false);
    let is_between = |char: char| {
        is_quoted ^= is_command && char == '\'' && !is_escaped;
        is_escaped = !is_quoted && char == '\\';
        char == ' ' && !is_quoted
    };
    let first = line.strip_suffix(text).unwrap_or_default();
    let (mut lines, mut width) = (first.to_owned(), first.chars().count());
    let indent = width;
    for word in text.split_inclusive(is_between) {
        if width > indent && width + word.trim_end().chars().count() + end.len() > columns {
            lines = format!("{}{end}\n{:indent$}", lines.trim_end(), "");
            width = indent;
        }
        lines.push_str(word);
        width += word.chars().count();
    }
    lines
}

/// Colours the verdict of a line. The output of other programs is indented, or follows a `|`, and gets no colour.
fn coloured(line: &str) -> String {
    let text = line.strip_prefix(PREFIX).unwrap_or(line);
    if text.starts_with([' ', '|']) {
        return line.to_owned();
    }
    // The verdict of a run or of a scenario follows its name.
    let after_name = text.split_once(": ").map(|(_, rest)| rest);
    let in_table = text.rsplit_once("  ").map(|(_, last)| last);
    for rest in [Some(text), after_name, in_table].into_iter().flatten() {
        for (word, colour) in VERDICTS {
            if let Some(end) =
                rest.strip_prefix(word).filter(|end| !end.starts_with(char::is_alphanumeric))
            {
                let before = line.strip_suffix(rest).unwrap_or_default();
                return format!("{before}\x1b[1;{colour}m{word}\x1b[0m{end}");
            }
        }
    }
    line.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_are_removed_whole() {
        for (text, plain) in [
            ("\x1b[1;31mred\x1b[0m\ttext\r\n", "red\ttext\n"),
            ("\x1b]0;title\x07a \x1b]8;;http://b\x1b\\link\x1b]8;;\x1b\\", "a link"),
            ("\x1b(Ba\x1bcb\u{9b}\x08", "ab"),
            ("10%\r99%", "10%\n99%"),
            ("cut \x1b[3\nnext\x1b", "cut \nnext"),
        ] {
            assert_eq!(without_escapes(text), plain, "{text:?}");
        }
    }

    #[test]
    fn lines_continue_below_their_text_and_commands_can_be_copied() {
        for (line, lines) in [
            ("one two three four five six", "one two three four\nfive six"),
            ("kvorum: one two three four", "kvorum: one two\n        three four"),
            ("  result:  one two three", "  result:  one two\n           three"),
            ("  repeat: kvorum a 'b c d e f'", "  repeat: kvorum a \\\n          'b c d e f'"),
            ("kvorum 'a'\\''b c d e f g' h", "kvorum \\\n'a'\\''b c d e f g' \\\nh"),
            ("a row  of a table  is not broken", "a row  of a table  is not broken"),
            ("a-word-that-is-longer-than-the-line b", "a-word-that-is-longer-than-the-line\nb"),
        ] {
            assert_eq!(wrapped(line, 20), lines);
        }
    }

    #[test]
    fn only_the_verdicts_of_kvorum_have_a_colour() {
        for (line, word) in [
            ("bug 1: hang", "31mbug"),
            ("kvorum: run 1 of 1, seed 7: passed: the check failed", "32mpassed"),
            ("kill-m1   the leader is killed  0  failed\n", "31mfailed"),
        ] {
            assert!(coloured(line).contains(word), "{line}");
        }
        for line in ["  output:  failed", "kvorum: | note: passed", "bugs", "client a: 1 failed"] {
            assert_eq!(coloured(line), line);
        }
    }
}
