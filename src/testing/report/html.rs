//! Writes a document as one HTML page. The page has no scripts and loads nothing.

use super::chart::COLOURS;
use super::document::{Block, Cell, Column, Document, Field, Row, Section, Style, Table};
use super::markup::escaped;
use crate::text::{Layout, Line, Tone};

/// The most rows of a table. The JSON has more.
const ROWS_MAX: usize = 500;

const STYLE: &str = "<style>\
body{margin:2rem auto;max-width:75rem;padding:0 1rem;font:15px/1.45 system-ui,sans-serif;\
background:var(--page);color:var(--text)}\
h1{font-size:1.5rem}h2{font-size:1.15rem;margin-top:2rem}\
.wide{overflow-x:auto}.wide svg{min-width:50rem;width:100%;display:block}\
table{border-collapse:collapse;font-variant-numeric:tabular-nums}\
th,td{text-align:left;vertical-align:top;padding:.3rem 1.2rem .3rem 0;border-bottom:1px solid var(--line)}\
th{font-weight:600}td.number,th.number{text-align:right;white-space:nowrap}\
.quiet{color:var(--quiet)}small{display:block;color:var(--quiet)}\
.verdict{font-size:1.15rem;font-weight:600;border-left:.3rem solid;padding:.4rem .8rem;background:var(--calm)}\
.good{color:var(--leader)}.bad{color:var(--failed);font-weight:600}\
pre{background:var(--calm);padding:.8rem;overflow:auto;max-height:24rem}\
dl{display:grid;grid-template-columns:max-content minmax(0,1fr);gap:.5rem 1.2rem}dt{color:var(--quiet)}\
dd{margin:0;white-space:pre-wrap;overflow-wrap:anywhere}dd code{font-size:13px}\
.caution{color:var(--slow);font-weight:600}tr.followed td{border-bottom:0}\
@media(max-width:40rem){body{margin:1rem auto;padding:0 .6rem}table{font-size:11px}small{font-size:10px}\
th,td{padding:.25rem .45rem .25rem 0}}\
</style>";

impl Document {
    pub(crate) fn to_html(&self) -> String {
        let title = format!("kvorum {}: report", self.tool);
        let (conclusion, rest): (Vec<&Block>, Vec<&Block>) =
            self.blocks.iter().partition(|block| matches!(block, Block::Conclusion(..)));
        let body: String = conclusion.into_iter().chain(rest).map(block).collect();
        format!(
            "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width\">\n<title>{title}</title>\n{COLOURS}{STYLE}\n\
             </head>\n<body>\n<h1>{title}</h1>\n{body}</body>\n</html>\n"
        )
    }
}

fn blocks(all: &[Block]) -> String {
    all.iter().map(block).collect()
}

fn block(block: &Block) -> String {
    match block {
        Block::Conclusion(tone, line) => {
            let text = escaped(&capitalized(&line.to_string()));
            format!("<p class=\"verdict {}\">{text}</p>\n", class(*tone))
        }
        Block::Line(line) => format!("<p>{}</p>\n", line_text(line)),
        Block::Table(one) => table(one),
        Block::Section(one) => section(one),
        Block::Output(text) => format!("<pre>{}</pre>\n", escaped(&text.replace('\r', ""))),
        Block::Picture(svg) => format!("<div class=\"wide\">{svg}</div>\n"),
        Block::Folded(title, inner) => {
            format!("<details><summary>{}</summary>\n{}</details>\n", escaped(title), blocks(inner))
        }
        Block::OnPage(inner) => blocks(inner),
        Block::OnTerminal(_) => String::new(),
    }
}

fn line_text(line: &Line) -> String {
    let verdict = match line.verdict {
        Some((tone, words)) => format!("<span class=\"{}\">{words}</span>", class(tone)),
        None => String::new(),
    };
    format!("{}{verdict}{}", escaped(&line.subject), escaped(&line.text))
}

fn section(section: &Section) -> String {
    let id = match &section.anchor {
        Some(anchor) => format!(" id=\"{}\"", escaped(anchor)),
        None => String::new(),
    };
    // A title that begins with the name of a scenario keeps its spelling.
    let title = section.title.to_string();
    let title = if section.title.subject.is_empty() { capitalized(&title) } else { title };
    let filled = section.fields.iter().filter(|one| !one.lines.is_empty());
    let fields: String = filled.map(field).collect();
    let list = if fields.is_empty() { fields } else { format!("<dl>\n{fields}</dl>\n") };
    format!("<h2{id}>{}</h2>\n{list}{}", escaped(&title), blocks(&section.blocks))
}

fn field(field: &Field) -> String {
    let text = escaped(&field.lines.join("\n"));
    let text = if field.layout == Layout::Prose { text } else { format!("<code>{text}</code>") };
    format!("<dt>{}</dt><dd>{text}</dd>\n", field.label)
}

fn table(Table { columns, rows }: &Table) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut html = "<div class=\"wide\"><table>\n<tr>".to_owned();
    for column in columns {
        html += &format!("<th{}>{}</th>", alignment(column), escaped(&capitalized(&column.title)));
    }
    html += "</tr>\n";
    html.extend(rows.iter().take(ROWS_MAX).map(|one| row(columns, one)));
    html += "</table></div>\n";
    if rows.len() > ROWS_MAX {
        html += &format!("<p>{} more are in the JSON report.</p>\n", rows.len() - ROWS_MAX);
    }
    html
}

fn row(columns: &[Column], row: &Row) -> String {
    let mut cells = String::new();
    for (column, one) in columns.iter().zip(&row.cells) {
        cells += &format!("<td{}>{}</td>", alignment(column), cell(one));
    }
    let Some(remark) = &row.remark else { return format!("<tr>{cells}</tr>\n") };
    format!(
        "<tr class=\"followed\">{cells}</tr>\n<tr><td colspan=\"{}\"><small>{}: {}</small></td></tr>\n",
        columns.len(),
        remark.label,
        escaped(&remark.lines.join(" "))
    )
}

fn cell(cell: &Cell) -> String {
    let text = escaped(&cell.text);
    let mut html = match cell.style {
        Style::Plain => text,
        Style::Quiet => format!("<span class=\"quiet\">{text}</span>"),
        Style::Bad => format!("<span class=\"bad\">{text}</span>"),
        Style::Verdict(tone, _) => format!("<span class=\"{}\">{text}</span>", class(tone)),
    };
    if let Some(anchor) = &cell.link {
        html = format!("<a href=\"#{}\">{html}</a>", escaped(anchor));
    }
    if !cell.detail.is_empty() {
        html += &format!("<small>{}</small>", escaped(&cell.detail));
    }
    html
}

fn alignment(column: &Column) -> &'static str {
    if column.is_number { " class=\"number\"" } else { "" }
}

fn class(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "good",
        Tone::Bad => "bad",
        Tone::Caution => "caution",
    }
}

pub(super) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or(String::new(), |first| first.to_uppercase().chain(chars).collect())
}
