//! Draws the resources over time as SVG: a panel per resource, and a line per process.

use e2e::soak::layout::{CYCLE, MEASURED};
use e2e::soak::records::Resource;

const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#009e73", "#777777"];
const COLUMNS: usize = 4;
/// The size of a panel, and of the chart inside it.
const PANEL: (usize, usize) = (300, 200);
const CHART: (f64, f64) = (230.0, 130.0);

/// `series` returns one value per cycle.
pub fn draw(cycles: usize, series: impl Fn(&str, Resource) -> Vec<f64>) -> String {
    let width = COLUMNS * PANEL.0;
    let height = Resource::ALL.len().div_ceil(COLUMNS) * PANEL.1 + 30;
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="12">"#
        ),
        format!(r#"<rect width="{width}" height="{height}" fill="white"/>"#),
    ];
    for (index, (name, colour)) in MEASURED.iter().zip(COLOURS).enumerate() {
        lines.push(format!(
            r#"<text x="{}" y="20" fill="{colour}">— {name}</text>"#,
            55 + 90 * index
        ));
    }
    for (index, &resource) in Resource::ALL.iter().enumerate() {
        let (x, y) = (index % COLUMNS * PANEL.0 + 55, index / COLUMNS * PANEL.1 + 60);
        lines.push(format!(r#"<g transform="translate({x} {y})">"#));
        lines.extend(panel(resource, cycles, &MEASURED.map(|node| series(node, resource))));
        lines.push("</g>".into());
    }
    lines.join("\n") + "\n</svg>\n"
}

fn panel(resource: Resource, cycles: usize, series: &[Vec<f64>]) -> Vec<String> {
    let (width, height) = CHART;
    let highest = series.iter().flatten().copied().fold(10.0, f64::max);
    let step = 2.0 * 10_f64.powf(highest.log10().floor() - 1.0);
    let top = (1.05 * highest / step).ceil() * step;
    let minutes = cycles as f64 * CYCLE.as_secs_f64() / 60.0;
    let half = width / 2.0;
    let mut lines = vec![
        format!(r#"<text y="-10" font-weight="bold">{}</text>"#, resource.name()),
        format!(r##"<rect x="{half}" width="{half}" height="{height}" fill="#f2f2f2"/>"##),
    ];
    for share in [0.0, 0.5, 1.0] {
        let (x, y, below) = (width * share, height * (1.0 - share), height + 16.0);
        let (value, minute) = (top * share, minutes * share);
        lines.extend([
            format!(r##"<path d="M0 {y}H{width}" stroke="#ccc"/>"##),
            format!(r#"<text x="-5" y="{y}" dy="4" text-anchor="end">{value:.0}</text>"#),
            format!(r#"<text x="{x}" y="{below}" text-anchor="middle">{minute} min</text>"#),
        ]);
    }
    for (values, colour) in series.iter().zip(COLOURS) {
        let point = |(cycle, value): (usize, &f64)| {
            let x = width * (cycle as f64 + 0.5) / cycles as f64;
            format!("{x:.1},{:.1}", height * (1.0 - value / top))
        };
        let points = values.iter().enumerate().filter(|(_, value)| value.is_finite()).map(point);
        let points = points.collect::<Vec<_>>().join(" ");
        lines.push(format!(
            r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="1.5"/>"#
        ));
    }
    lines
}
