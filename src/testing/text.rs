//! Lines for a person. Their types tell a terminal where it may break them, and which word has a colour.

use std::fmt;

/// One line. Its text has all parts, in the order of the fields.
#[derive(Debug, Clone, Default)]
pub struct Line {
    /// A label or an indentation. If the line is broken, it continues behind this.
    pub margin: String,
    /// What precedes the verdict.
    pub subject: String,
    /// The words that have a colour.
    pub verdict: Option<(Tone, &'static str)>,
    /// The rest.
    pub text: String,
    /// What a narrow terminal does.
    pub layout: Layout,
}

/// What a verdict means for the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// A pass.
    Good,
    /// A failure.
    Bad,
    /// Neither, but worth reading.
    Caution,
}

/// How a line fits into a terminal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Layout {
    /// It breaks between words.
    #[default]
    Prose,
    /// It breaks as in a shell, so that it can be pasted.
    Command,
    /// It does not break, like the row of a table.
    Fixed,
    /// It is shortened, and the next line replaces it.
    Progress,
}

impl Line {
    /// A line without a verdict.
    pub fn new(layout: Layout, text: impl Into<String>) -> Line {
        Line { layout, text: text.into(), ..Line::default() }
    }

    /// A sentence.
    pub fn prose(text: impl Into<String>) -> Line {
        Line::new(Layout::Prose, text)
    }

    /// A sentence with a verdict after its subject.
    pub fn verdict(
        subject: impl Into<String>,
        verdict: (Tone, &'static str),
        text: impl Into<String>,
    ) -> Line {
        Line { subject: subject.into(), verdict: Some(verdict), ..Line::prose(text) }
    }

    /// `word: text`, for a note or a warning.
    pub fn caution(word: &'static str, text: impl fmt::Display) -> Line {
        Line::verdict("", (Tone::Caution, word), format!(": {text}"))
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = self.verdict.map_or("", |(_, words)| words);
        write!(f, "{}{}{verdict}{}", self.margin, self.subject, self.text)
    }
}

/// The lines for a file or a pipe.
pub(crate) fn plain(lines: &[Line]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}
