//! Tables with borders, and sizes for people, as etcd's tools print them.

use comfy_table::{CellAlignment, ContentLineStyle, LineStyle, Table, TableStyle};

const BORDERS: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('┌', '─', '┬', '┐'))
    .header_lines(ContentLineStyle::new('│', '│', '│'))
    .header_separator(LineStyle::new('├', '─', '┼', '┤'))
    .content_lines(ContentLineStyle::new('│', '│', '│'))
    .bottom_border(LineStyle::new('└', '─', '┴', '┘'));

/// Draws a table. Titles are centred, and values are at the right.
pub(crate) fn table(titles: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(BORDERS).set_header(titles).add_rows(rows);
    // comfy-table puts an odd space before a centred text, and etcd after it.
    let widths = table.column_max_content_widths().into_iter().map(usize::from);
    table.set_header(titles.iter().zip(widths).map(|(title, width)| format!("{title:^width$}")));
    table.column_iter_mut().for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    format!("{table}\n")
}

/// Formats bytes in powers of 1000, with one decimal below 10, like etcd.
pub(crate) fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 1000 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64;
    let mut unit = "B";
    for next in UNITS {
        if value < 1000.0 {
            break;
        }
        value /= 1000.0;
        unit = next;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_character_takes_two_columns() {
        let rows = [["1", "東京一"], ["222", "b"]].map(|row| row.map(str::to_owned).to_vec());
        let expected = [
            "┌─────┬────────┐",
            "│ ID  │  NAME  │",
            "├─────┼────────┤",
            "│   1 │ 東京一 │",
            "│ 222 │      b │",
            "└─────┴────────┘\n",
        ];
        assert_eq!(table(&["ID", "NAME"], &rows), expected.join("\n"));
    }

    #[test]
    fn sizes_are_rounded_as_etcd_rounds_them() {
        for (bytes, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20_480, "20 kB"),
            (9_950, "10 kB"),
            (1_071_104, "1.1 MB"),
            (1_135_353_856, "1.1 GB"),
        ] {
            assert_eq!(human_bytes(bytes), text);
        }
    }
}
