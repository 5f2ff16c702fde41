//! Plots goodput against offered load as SVG, with a logarithmic x axis.

use std::fmt::Write;

use super::Row;
use super::servers::CANDIDATES;

const STYLE: &str = "\
    text { font: 13px system-ui, sans-serif; fill: #1f2328 }
    line { stroke: #8c959f; stroke-width: 0.5 }
    polyline { fill: none; stroke-width: 2.5 }
    @media (prefers-color-scheme: dark) { text { fill: #e6edf3 } }";

/// The colour and the dash pattern of each candidate.
const STROKES: [(&str, &str); 3] = [("#2f81f7", "none"), ("#2da44e", "8 5"), ("#e16f24", "2 4")];

/// The edges of the plot.
const LEFT: f64 = 60.0;
const RIGHT: f64 = 480.0;
const TOP: f64 = 36.0;
const BOTTOM: f64 = 256.0;

pub(super) fn draw(rows: &[Row]) -> String {
    let log = |row: Option<&Row>| row.map_or(0.0, |(load, _)| load.ln());
    let (first, last) = (log(rows.first()), log(rows.last()));
    let x = |load: f64| LEFT + (RIGHT - LEFT) * (load.ln() - first) / (last - first);
    let y = |share: f64| BOTTOM - (BOTTOM - TOP) * share;
    let mut svg = String::new();
    let mut text = |x: f64, y: f64, anchor: &str, text: &str| {
        let _ =
            writeln!(svg, r#"  <text x="{x:.0}" y="{y:.0}" text-anchor="{anchor}">{text}</text>"#);
    };
    text(8.0, 18.0, "start", "goodput, as a share of the capacity");
    text(
        (LEFT + RIGHT) / 2.0,
        BOTTOM + 42.0,
        "middle",
        "offered load, as a multiple of the capacity",
    );
    let percents = [0.0, 25.0, 50.0, 75.0, 100.0];
    for percent in percents {
        text(LEFT - 8.0, y(percent / 100.0) + 4.0, "end", &format!("{percent} %"));
    }
    for (load, _) in rows {
        text(x(*load), BOTTOM + 20.0, "middle", &load.to_string());
    }
    let legend = |at: usize| TOP + 24.0 * at as f64;
    for (at, candidate) in CANDIDATES.iter().enumerate() {
        text(RIGHT + 58.0, legend(at) + 4.0, "start", candidate.name());
    }
    for y in percents.map(|percent| y(percent / 100.0)) {
        let _ = writeln!(svg, r#"  <line x1="{LEFT}" x2="{RIGHT}" y1="{y}" y2="{y}"/>"#);
    }
    for (at, (color, dashes)) in STROKES.iter().enumerate() {
        let point = |(load, points): &Row| format!("{:.0},{:.0}", x(*load), y(points[at].goodput));
        let sample = format!("{},{1} {2},{1}", RIGHT + 20.0, legend(at), RIGHT + 50.0);
        for points in [Vec::from_iter(rows.iter().map(point)).join(" "), sample] {
            let _ = writeln!(
                svg,
                r#"  <polyline stroke="{color}" stroke-dasharray="{dashes}" points="{points}"/>"#
            );
        }
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 740 310\" width=\"740\" \
         height=\"310\" role=\"img\" aria-label=\"Goodput against offered load\">\n  \
         <style>\n{STYLE}\n  </style>\n{svg}</svg>\n"
    )
}
