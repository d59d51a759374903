//! Text for a person at a terminal: lines that break between words, verdicts in colour, and progress on one line.
//!
//! A pipe or a file gets the same words, without colours and with each line whole.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kvorum_testing::text::{Layout, Line, Tone};
use textwrap::core::{Word, display_width};
use textwrap::wrap_algorithms::wrap_first_fit;

/// The width of a terminal that does not tell its own.
const COLUMNS: usize = 80;
/// What precedes each line that kvorum writes between those of another program.
const PREFIX: &str = "kvorum: ";
const CLEAR_LINE: &str = "\r\x1b[K";

/// Whether the cursor is behind a line of progress.
static HAS_PROGRESS: AtomicBool = AtomicBool::new(false);

/// Writes sentences to standard error.
pub(crate) fn say(text: &str) {
    text.lines().map(Line::prose).for_each(tell);
}

pub(crate) fn warn(text: &str) {
    tell(Line::caution("warning", text));
}

/// Like [`say`]. On a terminal, the next text replaces this line.
pub(crate) fn progress(text: &str) {
    tell(Line::new(Layout::Progress, text));
}

/// Writes a line to standard error.
pub(crate) fn tell(line: Line) {
    let line = Line { margin: format!("{PREFIX}{}", line.margin), ..line };
    match columns(io::stderr()).filter(|_| line.layout == Layout::Progress) {
        Some(columns) => {
            let line = without_escapes(&line.to_string()).replace('\n', " ");
            write(&format!("{CLEAR_LINE}{}", String::from_iter(line.chars().take(columns - 1))));
            HAS_PROGRESS.store(true, Relaxed);
        }
        None => write(&shown(&[line], io::stderr())),
    }
}

fn write(text: &str) {
    // Standard error may be a closed pipe. Then nobody waits for the text.
    let _ = io::stderr().write_all(text.as_bytes());
}

/// The lines as they must be written to this stream. They may quote the output of another program. Removes the line of progress.
pub(crate) fn shown(lines: &[Line], stream: impl AsFd) -> String {
    if HAS_PROGRESS.swap(false, Relaxed) {
        write(CLEAR_LINE);
    }
    let has_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let columns = columns(stream);
    let shown = |line: &Line| match columns {
        Some(columns) => on_terminal(line, columns, has_colours),
        None => without_escapes(&line.to_string()),
    };
    lines.iter().map(|line| shown(line) + "\n").collect()
}

/// `None` unless the stream is a terminal that understands escape sequences.
pub(crate) fn columns(stream: impl AsFd) -> Option<usize> {
    let is_terminal =
        stream.as_fd().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
    let told = || rustix::termios::tcgetwinsize(&stream).ok().map(|size| usize::from(size.ws_col));
    is_terminal.then(|| told().filter(|columns| *columns > 0).unwrap_or(COLUMNS))
}

/// The words as a shell reads them.
pub(crate) fn command_line(words: &[OsString]) -> String {
    let word = |word: &OsString| kvorum_member::os::shell::word(&word.to_string_lossy());
    words.iter().map(word).collect::<Vec<_>>().join(" ")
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

/// Colours the verdict of a line, and breaks the line as its layout allows.
fn on_terminal(line: &Line, columns: usize, has_colours: bool) -> String {
    let verdict = match line.verdict {
        Some((tone, words)) if has_colours => format!("\x1b[1;{}m{words}\x1b[0m", colour(tone)),
        verdict => verdict.map_or("", |(_, words)| words).to_owned(),
    };
    let text = [without_escapes(&line.subject), verdict, without_escapes(&line.text)].concat();
    match line.layout {
        // A command in a sentence stays whole, so that it can be pasted too.
        Layout::Prose => wrapped(&line.margin, &text, columns, '`', ""),
        Layout::Command => wrapped(&line.margin, &text, columns, '\'', " \\"),
        Layout::Fixed | Layout::Progress => format!("{}{text}", line.margin),
    }
}

fn colour(tone: Tone) -> u8 {
    match tone {
        Tone::Bad => 31,
        Tone::Good => 32,
        Tone::Caution => 33,
    }
}

/// Breaks a text at the spaces outside of `quote`s, and continues it behind the margin. A broken line gets this `end`.
fn wrapped(margin: &str, text: &str, columns: usize, quote: char, end: &str) -> String {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let is_between = |char: char| {
        is_quoted ^= char == quote && !is_escaped;
        is_escaped = !is_quoted && char == '\\';
        char == ' ' && !is_quoted
    };
    let indent = display_width(margin);
    if indent + display_width(text) <= columns {
        return format!("{margin}{text}");
    }
    let words: Vec<Word<'_>> = text.split_inclusive(is_between).map(Word::from).collect();
    let room = columns.saturating_sub(indent + end.len());
    let joined = |line: &[Word<'_>]| {
        String::from_iter(line.iter().flat_map(|word| [word.word, word.whitespace]))
            .trim_end()
            .to_owned()
    };
    let lines: Vec<String> =
        wrap_first_fit(&words, &[room as f64]).into_iter().map(joined).collect();
    format!("{margin}{}", lines.join(&format!("{end}\n{:indent$}", "")))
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
    fn lines_continue_behind_their_margin() {
        for (margin, layout, text, lines) in [
            ("", Layout::Prose, "one two three four five six", "one two three four\nfive six"),
            ("", Layout::Prose, "東京一 東京二 東京三 東京四", "東京一 東京二 東京三\n東京四"),
            ("  result:  ", Layout::Prose, "one two three", "  result:  one two\n           three"),
            ("", Layout::Prose, "then run `kvorum a b c` again", "then run\n`kvorum a b c` again"),
            (
                "  repeat: ",
                Layout::Command,
                "pytest a 'b c d e f'",
                "  repeat: pytest a \\\n          'b c d e f'",
            ),
            ("", Layout::Fixed, "a row of a table is not broken", "a row of a table is not broken"),
        ] {
            let line = Line { margin: margin.to_owned(), ..Line::new(layout, text) };
            assert_eq!(on_terminal(&line, 20, true), lines);
        }
    }

    #[test]
    fn a_shell_reads_the_same_words_at_every_width() {
        let line = Line::new(
            Layout::Command,
            "printf '[%s]' a 'b'\\''s  c: d' 'two lines\n  of a script' --e=f",
        );
        for columns in 1..80 {
            let command = on_terminal(&line, columns, true);
            let output =
                std::process::Command::new("/bin/sh").args(["-c", &command]).output().unwrap();
            assert_eq!(
                output.stdout, b"[a][b's  c: d][two lines\n  of a script][--e=f]",
                "{command}"
            );
        }
    }

    #[test]
    fn only_the_verdict_has_a_colour_and_that_takes_no_room() {
        let line = Line::verdict("bug: ", (Tone::Good, "passed"), ": \x1b[1mfailed");
        assert_eq!(on_terminal(&line, 19, true), "bug: \x1b[1;32mpassed\x1b[0m: failed");
        assert_eq!(on_terminal(&line, 19, false), "bug: passed: failed");
    }
}
