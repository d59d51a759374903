//! Writes the blocks of a document as lines for a terminal, and as JSON for programs that show them in their own way.

use serde_json::{Value, json};

use super::document::{Block, Cell, Column, Field, Section, Style, Table};
use crate::comparison::output::shortened;
use crate::text::{Layout, Line};

/// A field that may be shortened has this many of its first and of its last lines.
const SHORTENED_LINES: usize = 8;
/// What separates two columns.
const GAP: &str = "  ";

pub(crate) fn lines(blocks: &[Block]) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut previous: Option<&Block> = None;
    for block in visible(blocks) {
        if previous.is_some_and(|previous| needs_empty_line(previous, block)) {
            lines.push(Line::default());
        }
        match block {
            Block::Conclusion(_, line) | Block::Line(line) => lines.push(line.clone()),
            Block::Table(table) => lines.extend(table_lines(table)),
            Block::Section(section) => lines.extend(section_lines(section)),
            Block::Output(text) => {
                let quoted = text.lines().map(|line| format!("  | {line}"));
                lines.extend(quoted.map(|line| Line::new(Layout::Fixed, line)));
            }
            Block::Picture(_) | Block::Folded(..) | Block::OnPage(_) | Block::OnTerminal(_) => {}
        }
        previous = Some(block);
    }
    lines
}

/// The sentences and sections that a terminal shows. Each has a `text`, and a section also has `fields`.
pub(crate) fn json(blocks: &[Block]) -> Value {
    let mut all = Vec::new();
    for block in visible(blocks) {
        match block {
            Block::Conclusion(_, line) | Block::Line(line) => {
                all.push(json!({ "text": line.to_string() }));
            }
            Block::Section(section) => {
                let filled = section.fields.iter().filter(|field| !field.lines.is_empty());
                let fields: Value = filled
                    .map(|field| json!({ "label": field.label, "lines": shown_lines(field) }))
                    .collect();
                all.push(json!({ "text": section.title.to_string(), "fields": fields }));
            }
            _ => {}
        }
    }
    all.into()
}

fn visible(blocks: &[Block]) -> Vec<&Block> {
    let mut found = Vec::new();
    for block in blocks {
        match block {
            Block::Picture(_) | Block::Folded(..) | Block::OnPage(_) => {}
            Block::OnTerminal(inner) => found.extend(visible(inner)),
            _ => found.push(block),
        }
    }
    found
}

fn needs_empty_line(previous: &Block, next: &Block) -> bool {
    matches!(
        (previous, next),
        (Block::Section(_), _) | (_, Block::Section(_)) | (Block::Table(_), Block::Conclusion(..))
    )
}

fn section_lines(section: &Section) -> Vec<Line> {
    let mut all = vec![section.title.clone()];
    all.extend(field_lines(&section.fields));
    all.extend(lines(&section.blocks));
    all
}

/// The labels form a column.
fn field_lines(fields: &[Field]) -> Vec<Line> {
    let longest = fields.iter().map(|field| field.label.len()).max().unwrap_or_default();
    let width = longest + ": ".len();
    let mut lines = Vec::new();
    for field in fields {
        for (index, text) in shown_lines(field).into_iter().enumerate() {
            let label = if index == 0 { format!("{}:", field.label) } else { String::new() };
            lines.push(Line {
                margin: format!("  {label:width$}"),
                ..Line::new(field.layout, text)
            });
        }
    }
    lines
}

fn shown_lines(field: &Field) -> Vec<String> {
    if field.may_be_shortened {
        shortened(field.lines.clone(), SHORTENED_LINES, SHORTENED_LINES)
    } else {
        field.lines.clone()
    }
}

fn table_lines(table: &Table) -> Vec<Line> {
    let head: Vec<Cell> = table.columns.iter().map(|column| column.title.clone().into()).collect();
    let mut widths: Vec<usize> = table.columns.iter().map(|column| column.width_min).collect();
    for cells in table.rows.iter().map(|row| &row.cells).chain([&head]) {
        for (width, cell) in widths.iter_mut().zip(cells) {
            *width = cell.text.chars().count().max(*width);
        }
    }
    let mut lines = vec![row_line(&table.columns, &widths, &head)];
    for row in &table.rows {
        lines.push(row_line(&table.columns, &widths, &row.cells));
        lines.extend(field_lines(row.remark.as_slice()));
    }
    lines
}

fn row_line(columns: &[Column], widths: &[usize], cells: &[Cell]) -> Line {
    let mut text = String::new();
    for ((column, width), cell) in columns.iter().zip(widths).zip(cells) {
        if column.is_on_page_only {
            continue;
        }
        if let Style::Verdict(tone, word) = cell.style {
            return Line { layout: Layout::Fixed, ..Line::verdict(text, (tone, word), "") };
        }
        if column.is_number {
            text += &format!("{:>width$}{GAP}", cell.text);
        } else {
            text += &format!("{:width$}{GAP}", cell.text);
        }
    }
    Line::new(Layout::Fixed, text.trim_end())
}
