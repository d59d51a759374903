//! The result of a test tool, independent of its format.

use std::time::Duration;

use crate::text::{Layout, Line, Tone};

pub(crate) struct Document {
    /// The command of kvorum: `run`, `explore` or `failover`.
    pub(crate) tool: &'static str,
    /// The user's command, which can be empty, and the time that it was tested.
    pub(crate) command: String,
    pub(crate) length: Duration,
    /// What a terminal and a page show.
    pub(crate) blocks: Vec<Block>,
    /// What a CI system shows.
    pub(crate) cases: Vec<TestCase>,
}

pub(crate) enum Block {
    /// The result as a whole. A page begins with it.
    Conclusion(Tone, Line),
    Line(Line),
    Table(Table),
    Section(Section),
    /// What a program has printed, or other text whose lines must stay as they are.
    Output(String),
    /// An SVG image. A terminal leaves it out.
    Picture(String),
    /// Blocks that a page shows after a click on this title. A terminal leaves them out.
    Folded(String, Vec<Block>),
    /// Details for which a terminal has no room.
    OnPage(Vec<Block>),
    /// What stands for such details on a terminal.
    OnTerminal(Vec<Block>),
}

#[derive(Default)]
pub(crate) struct Section {
    pub(crate) title: Line,
    /// The name for [links](Cell::link) to it.
    pub(crate) anchor: Option<String>,
    pub(crate) fields: Vec<Field>,
    pub(crate) blocks: Vec<Block>,
}

/// Lines with a label. A field without lines is left out.
#[derive(Clone)]
pub(crate) struct Field {
    pub(crate) label: &'static str,
    pub(crate) layout: Layout,
    pub(crate) lines: Vec<String>,
    /// Whether a terminal shows only the first and the last of many lines.
    pub(crate) may_be_shortened: bool,
}

/// A page leaves out a table without rows.
pub(crate) struct Table {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<Row>,
}

#[derive(Clone, Default)]
pub(crate) struct Column {
    pub(crate) title: String,
    pub(crate) is_number: bool,
    pub(crate) is_on_page_only: bool,
    /// The least number of characters on a terminal.
    pub(crate) width_min: usize,
}

pub(crate) struct Row {
    pub(crate) cells: Vec<Cell>,
    /// What follows the row, across all columns.
    pub(crate) remark: Option<Field>,
}

#[derive(Default)]
pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) style: Style,
    /// The [anchor](Section::anchor) of a section.
    pub(crate) link: Option<String>,
    /// Smaller text below the cell. A terminal leaves it out.
    pub(crate) detail: String,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Style {
    #[default]
    Plain,
    Quiet,
    Bad,
    /// The cell is this word, which also has a colour on a terminal. It must be in the last column.
    Verdict(Tone, &'static str),
}

pub(crate) struct TestCase {
    pub(crate) name: String,
    pub(crate) length: Duration,
    pub(crate) status: Status,
    /// The reason for a status other than `Passed`, in one line.
    pub(crate) message: String,
    pub(crate) details: Vec<Block>,
    pub(crate) output: String,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Status {
    Passed,
    Failed,
    /// It could not be judged.
    Error,
    Skipped,
}

impl Block {
    pub(crate) fn prose(text: impl Into<String>) -> Block {
        Block::Line(Line::prose(text))
    }

    /// A section that has only a title and blocks.
    pub(crate) fn section(title: impl Into<String>, blocks: Vec<Block>) -> Block {
        Block::Section(Section { title: Line::prose(title), blocks, ..Section::default() })
    }
}

impl Field {
    pub(crate) fn new(label: &'static str, layout: Layout, lines: Vec<String>) -> Field {
        Field { label, layout, lines, may_be_shortened: false }
    }

    pub(crate) fn prose(label: &'static str, text: impl Into<String>) -> Field {
        Field::new(label, Layout::Prose, vec![text.into()])
    }
}

impl Column {
    pub(crate) fn text(title: impl Into<String>) -> Column {
        Column { title: title.into(), ..Column::default() }
    }

    pub(crate) fn number(title: &str) -> Column {
        Column { is_number: true, ..Column::text(title) }
    }

    pub(crate) fn on_page_only(self) -> Column {
        Column { is_on_page_only: true, ..self }
    }
}

impl Row {
    pub(crate) fn of(cells: impl IntoIterator<Item = impl Into<Cell>>) -> Row {
        Row { cells: cells.into_iter().map(Into::into).collect(), remark: None }
    }
}

impl Cell {
    pub(crate) fn styled(style: Style, text: impl Into<String>) -> Cell {
        Cell { text: text.into(), style, ..Cell::default() }
    }

    pub(crate) fn verdict((tone, word): (Tone, &'static str)) -> Cell {
        Cell::styled(Style::Verdict(tone, word), word)
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Cell {
        Cell::styled(Style::Plain, text)
    }
}

impl TestCase {
    pub(crate) fn new(name: impl Into<String>, status: Status, message: String) -> TestCase {
        TestCase {
            name: name.into(),
            length: Duration::ZERO,
            status,
            message,
            details: Vec::new(),
            output: String::new(),
        }
    }
}
