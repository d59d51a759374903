//! Draws panels with logarithmic axes and a line each for etcd and kvorum, as SVG.

use crate::report::SIDES;

const COLUMNS: usize = 3;
/// Sizes in pixels: of a panel with its labels, of the area of its lines, and of what is around.
const PANEL: (f64, f64) = (320.0, 260.0);
const AREA: (f64, f64) = (240.0, 175.0);
const AREA_OFFSET: (f64, f64) = (54.0, 30.0);
const HEAD: f64 = 48.0;
const NOTE: f64 = 18.0;
/// Colours and dashes, which differ also for readers who confuse red and green.
const STYLES: [(&str, &str); 2] = [("#d55e00", "6 4"), ("#0072b2", "none")];
/// An axis that spans a greater factor has ticks only at powers of ten.
const FINE_SPAN_MAX: f64 = 100.0;

/// One figure at each step, for etcd and kvorum. What is not a positive number is left out.
pub struct Panel {
    pub title: &'static str,
    pub lines: [Vec<f64>; 2],
}

/// Panels with the same horizontal axis.
pub struct Plot {
    pub title: &'static str,
    pub x_title: &'static str,
    /// Positions on the horizontal axis in ascending order, and their labels.
    pub steps: Vec<(f64, String)>,
    pub panels: Vec<Panel>,
    pub notes: Vec<String>,
}

impl Plot {
    /// The content of its file.
    pub fn render(&self) -> String {
        let width = PANEL.0 * COLUMNS as f64;
        let bottom = HEAD + PANEL.1 * self.panels.len().div_ceil(COLUMNS) as f64;
        let height = bottom + NOTE * (self.notes.len() + 2) as f64;
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\">\n\
             <rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
        );
        svg += &text((16.0, 28.0), "start", 18, self.title);
        for (side, name) in SIDES.iter().enumerate() {
            let x = width - 220.0 + 100.0 * side as f64;
            svg += &series(side, &[(x, 23.0), (x + 36.0, 23.0)]);
            svg += &text((x + 46.0, 28.0), "start", 14, name);
        }
        for (index, panel) in self.panels.iter().enumerate() {
            let left = PANEL.0 * (index % COLUMNS) as f64 + AREA_OFFSET.0;
            let top = HEAD + PANEL.1 * (index / COLUMNS) as f64 + AREA_OFFSET.1;
            svg += &self.panel(panel, left, top);
        }
        let notes = self.notes.iter().map(String::as_str).chain(["All axes are logarithmic."]);
        for (number, note) in (1..).zip(notes) {
            svg += &text((16.0, bottom + NOTE * f64::from(number)), "start", 12, note);
        }
        svg + "</svg>\n"
    }

    fn panel(&self, panel: &Panel, left: f64, top: f64) -> String {
        let (middle, bottom) = (left + AREA.0 / 2.0, top + AREA.1);
        let steps: Vec<f64> = self.steps.iter().map(|(step, _)| *step).collect();
        let ticks = ticks(&panel.lines.concat());
        let x = |step| left + AREA.0 * position(step, &steps);
        let y = |value| bottom - AREA.1 * position(value, &ticks);
        let mut svg = text((middle, top - 12.0), "middle", 14, panel.title);
        svg += &text((middle, bottom + 37.0), "middle", 12, self.x_title);
        for (step, label) in &self.steps {
            svg += &grid((x(*step), top), (x(*step), bottom));
            svg += &text((x(*step), bottom + 19.0), "middle", 12, label);
        }
        for &tick in &ticks {
            svg += &grid((left, y(tick)), (left + AREA.0, y(tick)));
            svg += &text((left - 8.0, y(tick) + 4.0), "end", 12, &short(tick));
        }
        for (side, line) in panel.lines.iter().enumerate() {
            let points = steps.iter().zip(line).filter(|(_, value)| drawable(value));
            svg += &series(
                side,
                &points.map(|(step, value)| (x(*step), y(*value))).collect::<Vec<_>>(),
            );
        }
        svg
    }
}

/// A round number in few characters.
pub fn short(value: f64) -> String {
    match value {
        1e6.. => format!("{}M", (value / 1e6) as f32),
        1e3.. => format!("{}k", (value / 1e3) as f32),
        _ => (value as f32).to_string(),
    }
}

fn drawable(value: &f64) -> bool {
    value.is_finite() && *value > 0.0
}

/// Round numbers that enclose `values`.
fn ticks(values: &[f64]) -> Vec<f64> {
    let [low, high] = [f64::min, f64::max]
        .map(|choose| values.iter().copied().filter(drawable).reduce(choose).unwrap_or(1.0));
    let factors: &[f64] = if high / low > FINE_SPAN_MAX { &[1.0] } else { &[1.0, 2.0, 5.0] };
    let powers = low.log10().floor() as i32..=high.log10().ceil() as i32;
    let all: Vec<f64> = powers
        .flat_map(|power| factors.iter().map(move |factor| factor * 10_f64.powi(power)))
        .collect();
    let first = all.iter().rposition(|tick| *tick <= low).unwrap_or(0);
    let last = all.iter().position(|tick| *tick >= high).unwrap_or(all.len() - 1);
    all[first..=last].to_vec()
}

/// Where `value` is between the ends of `axis`, from 0 to 1.
fn position(value: f64, axis: &[f64]) -> f64 {
    match axis {
        [low, .., high] => (value / low).ln() / (high / low).ln(),
        _ => 0.5,
    }
}

fn text((x, y): (f64, f64), anchor: &str, size: u32, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!(
        "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" font-size=\"{size}\" \
         fill=\"#222\">{text}</text>\n"
    )
}

fn grid((x1, y1): (f64, f64), (x2, y2): (f64, f64)) -> String {
    format!("<path d=\"M{x1:.1} {y1:.1}L{x2:.1} {y2:.1}\" stroke=\"#ddd\" fill=\"none\"/>\n")
}

fn series(side: usize, points: &[(f64, f64)]) -> String {
    let (colour, dashes) = STYLES[side];
    let line: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let mut svg = format!(
        "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\" \
         stroke-dasharray=\"{dashes}\"/>\n",
        line.join(" ")
    );
    for (x, y) in points {
        svg += &format!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.5\" fill=\"{colour}\"/>\n");
    }
    svg
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_are_logarithmic_and_enclose_the_values() {
        assert_eq!(ticks(&[3.0, 12.0]), [2.0, 5.0, 10.0, 20.0]);
        assert_eq!(ticks(&[3.0, 0.0, 900.0]), [1.0, 10.0, 100.0, 1_000.0]);
        assert!((position(10.0, &[1.0, 100.0]) - 0.5).abs() < 1e-9);
        assert_eq!([0.05, 2_000.0, 1e7].map(short), ["0.05", "2k", "10M"]);
    }

    #[test]
    fn missing_figures_are_left_out() {
        let panels = vec![Panel { title: "a < b", lines: [vec![f64::NAN], vec![0.0]] }];
        let steps = vec![(1.0, "1".to_owned())];
        let svg = Plot { title: "", x_title: "", steps, panels, notes: Vec::new() }.render();
        assert!(svg.contains("a &lt; b") && !svg.contains("NaN") && !svg.contains("inf"), "{svg}");
    }
}
