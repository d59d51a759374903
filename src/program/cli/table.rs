//! Tables with borders, and sizes for people, as etcd's tools print them.

/// Draws a table. Titles are centred, and values are at the right.
pub(crate) fn table(titles: &[&str], rows: &[Vec<String>]) -> String {
    let width_of = |text: &str| text.chars().count();
    let widths: Vec<usize> = titles
        .iter()
        .enumerate()
        .map(|(at, title)| {
            let values = rows.iter().filter_map(|row| row.get(at)).map(|value| width_of(value));
            values.max().unwrap_or(0).max(width_of(title))
        })
        .collect();
    let rule = |left: &str, between: &str, right: &str| {
        let lines: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", lines.join(between))
    };
    let line = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));
    let titles = titles.iter().zip(&widths).map(|(title, width)| format!("{title:^width$}"));
    let mut text = rule("┌", "┬", "┐") + &line(titles.collect()) + &rule("├", "┼", "┤");
    for row in rows {
        let values = row.iter().zip(&widths).map(|(value, width)| format!("{value:>width$}"));
        text.push_str(&line(values.collect()));
    }
    text + &rule("└", "┴", "┘")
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
