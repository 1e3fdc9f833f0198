//! Bar charts and charts of latency over time, in SVG. They need no colour: each series has its own pattern.

use std::fmt::Write;

/// The fill of each series: dark, striped, light and dotted.
const FILLS: [&str; 4] = ["#005a8e", "url(#stripes)", "#bfe1f5", "url(#dots)"];
const PATTERNS: &str = r##"<defs>
<pattern id="stripes" width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><rect width="3" height="6" fill="#d55e00"/></pattern>
<pattern id="dots" width="5" height="5" patternUnits="userSpaceOnUse"><circle cx="2.5" cy="2.5" r="1.2" fill="#d55e00"/></pattern>
</defs>"##;
const WIDTH: usize = 760;
const MARGIN: usize = 16;
/// Mean width of a character in a wide font.
const CHARACTER_WIDTH: usize = 7;
/// Width of the value next to a bar.
const VALUE_WIDTH: usize = 70;
const BAR_HEIGHT: usize = 17;
const GROUP_GAP: usize = 12;

/// The stroke of each line: solid and dashed.
const STROKES: [&str; 2] = [
    r##"stroke="#005a8e" stroke-width="2""##,
    r##"stroke="#d55e00" stroke-width="2" stroke-dasharray="5 3""##,
];
/// Labels of the axis of latency.
const DECADES: [&str; 5] = ["1 ms", "10 ms", "100 ms", "1 s", "10 s"];
const DECADE_HEIGHT: usize = 20;
/// Width of the space for those labels.
const AXIS_WIDTH: usize = 72;

/// A chart with groups of bars. Texts must not need XML escaping.
pub struct BarChart<'a> {
    /// The title, which includes the unit.
    pub title: &'a str,
    /// Names of the bars in each group; four at most.
    pub series: &'a [&'a str],
    /// The label of each group, and one value per series. A value that is NaN has no bar.
    pub groups: Vec<(String, Vec<f64>)>,
    /// Formats the value that is printed next to a bar.
    pub format: fn(f64) -> String,
    /// Whether each group has its own scale, for groups of very different magnitudes.
    pub scales_each_group: bool,
}

impl BarChart<'_> {
    /// Renders the chart.
    pub(crate) fn to_svg(&self) -> Result<String, std::fmt::Error> {
        let mut body = String::new();
        let mut y = 42;
        if self.scales_each_group {
            writeln!(body, r#"<text x="{MARGIN}" y="45">Each group of bars has its own scale.</text>"#)?;
            y += 18;
        }
        let left = 2 * MARGIN + text_width(self.groups.iter().map(|(label, _)| label.as_str()));
        let longest =
            WIDTH.saturating_sub(left + VALUE_WIDTH + text_width(self.series.iter().copied()) + MARGIN);
        let overall = largest(self.groups.iter().flat_map(|(_, values)| values));
        for (label, values) in &self.groups {
            let max = if self.scales_each_group { largest(values.iter()) } else { overall };
            let bars = values.iter().zip(self.series).zip(FILLS);
            let bars: Vec<_> = bars.filter(|((value, _), _)| !value.is_nan()).collect();
            if bars.is_empty() {
                continue;
            }
            let middle = y + bars.len() * BAR_HEIGHT / 2 + 3;
            writeln!(body, r#"<text x="{}" y="{middle}" text-anchor="end">{label}</text>"#, left - 10)?;
            for ((value, name), fill) in bars {
                let length = (value / max * longest as f64).max(1.0);
                let bar = format!(r#"x="{left}" y="{y}" width="{length:.1}" height="{}""#, BAR_HEIGHT - 3);
                let (x, text) = (left as f64 + length + 6.0, (self.format)(*value));
                write!(body, r##"<rect {bar} fill="{fill}" stroke="#222"/>"##)?;
                write!(body, r#"<text x="{x:.1}" y="{}">"#, y + 12)?;
                writeln!(body, r#"<tspan font-weight="bold">{text}</tspan> {name}</text>"#)?;
                y += BAR_HEIGHT;
            }
            y += GROUP_GAP;
        }
        document(self.title, y, &body)
    }
}

/// A chart of latency over time, in panels that share their axes. Texts must not need XML escaping.
pub struct LatencyChart<'a> {
    /// The title.
    pub title: &'a str,
    /// Names of the lines in each panel; two at most.
    pub series: &'a [&'a str],
    /// The label of each panel, and for each series one latency in milliseconds per interval.
    pub panels: Vec<(&'a str, Vec<&'a [f64]>)>,
    /// Number of intervals in a second.
    pub per_second: usize,
}

impl LatencyChart<'_> {
    /// Renders the chart with a logarithmic scale. Latencies beyond the scale are drawn at its ends.
    pub(crate) fn to_svg(&self) -> Result<String, std::fmt::Error> {
        let mut body = String::new();
        for (index, (name, stroke)) in self.series.iter().zip(STROKES).enumerate() {
            let x = AXIS_WIDTH + 130 * index;
            writeln!(body, r#"<path d="M{x} 46h30" {stroke}/><text x="{}" y="50">{name}</text>"#, x + 36)?;
        }

        let intervals =
            self.panels.iter().flat_map(|(_, lines)| lines).map(|line| line.len()).fold(1, usize::max);
        let width = WIDTH - AXIS_WIDTH - 2 * MARGIN;
        let x = |interval: f64| AXIS_WIDTH as f64 + interval / intervals as f64 * width as f64;

        let mut top = 80;
        for (label, lines) in &self.panels {
            let bottom = top + DECADES.len() * DECADE_HEIGHT;
            writeln!(body, r#"<text x="{AXIS_WIDTH}" y="{top}" font-weight="bold">{label}</text>"#)?;
            for (decade, name) in DECADES.iter().enumerate() {
                let y = bottom - decade * DECADE_HEIGHT;
                write!(body, r##"<path d="M{AXIS_WIDTH} {y}h{width}" stroke="#ddd"/>"##)?;
                writeln!(
                    body,
                    r#"<text x="{}" y="{}" text-anchor="end">{name}</text>"#,
                    AXIS_WIDTH - 8,
                    y + 4
                )?;
            }
            for second in (0..=intervals / self.per_second).step_by(2) {
                let (x, y) = (x((second * self.per_second) as f64), bottom + 17);
                writeln!(body, r#"<text x="{x:.1}" y="{y}" text-anchor="middle">{second} s</text>"#)?;
            }

            for (line, stroke) in lines.iter().zip(STROKES) {
                write!(body, r#"<polyline points=""#)?;
                for (interval, ms) in line.iter().enumerate() {
                    let height = ms.log10().clamp(0.0, DECADES.len() as f64) * DECADE_HEIGHT as f64;
                    write!(body, "{:.1},{:.1} ", x(interval as f64 + 0.5), bottom as f64 - height)?;
                }
                writeln!(body, r#"" fill="none" {stroke}/>"#)?;
            }
            top = bottom + 46;
        }
        document(self.title, top - MARGIN, &body)
    }
}

/// Puts a chart below its title on a white background, so that it is also readable on dark pages.
fn document(title: &str, height: usize, body: &str) -> Result<String, std::fmt::Error> {
    let size = format!(r#"width="{WIDTH}" height="{height}""#);
    let mut svg =
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}" "#);
    writeln!(svg, r##"role="img" font-family="sans-serif" font-size="13" fill="#222">"##)?;
    writeln!(svg, r#"<title>{title}</title><rect {size} fill="white"/>"#)?;
    writeln!(svg, "{PATTERNS}")?;
    writeln!(svg, r#"<text x="{MARGIN}" y="26" font-size="16" font-weight="bold">{title}</text>"#)?;
    writeln!(svg, "{body}</svg>")?;
    Ok(svg)
}

/// Estimates the width of the longest text.
fn text_width<'a>(texts: impl Iterator<Item = &'a str>) -> usize {
    texts.map(|text| text.chars().count() * CHARACTER_WIDTH).max().unwrap_or(0)
}

fn largest<'a>(values: impl Iterator<Item = &'a f64>) -> f64 {
    values.copied().fold(f64::MIN_POSITIVE, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_have_a_logarithmic_scale() {
        let panels = vec![("kill", vec![&[0.0, 1.0, 10.0, 1000.0][..]])];
        let svg = LatencyChart { title: "", series: &["A"], panels, per_second: 1 }.to_svg().unwrap();
        assert!(svg.contains("154.0,180.0 318.0,180.0 482.0,160.0 646.0,120.0"), "{svg}");
    }

    #[test]
    fn measured_bars_are_labelled_and_scaled() {
        let groups = vec![("put".to_owned(), vec![8.0, 2.0]), ("get".to_owned(), vec![f64::NAN, 4.0])];
        let format = |value: f64| value.to_string();
        let mut chart = BarChart { title: "", series: &["A", "B"], groups, format, scales_each_group: false };
        let lengths = |svg: &str| -> Vec<f64> {
            let bars = svg.lines().filter(|line| line.starts_with("<rect x="));
            bars.map(|bar| bar.split('"').nth(5).unwrap().parse().unwrap()).collect()
        };
        let svg = chart.to_svg().unwrap();
        assert!(svg.contains(">8</tspan> A<") && svg.contains(">4</tspan> B<"), "{svg}");
        assert_eq!(lengths(&svg), [614.0, 153.5, 307.0]);
        chart.scales_each_group = true;
        assert_eq!(lengths(&chart.to_svg().unwrap()), [614.0, 153.5, 614.0]);
    }
}
