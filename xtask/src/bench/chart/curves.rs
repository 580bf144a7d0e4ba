//! Latency against the offered rate, as SVG line charts side by side. Both axes are logarithmic.

use super::{MARGIN, WIDTH, document, line, text};
use crate::bench::table::thousands;

const TOP: f64 = 108.0;
const BOTTOM: f64 = 348.0;
/// The space for the labels on the left of each panel.
const LABELS: f64 = 56.0;
/// The latency axis runs from 1 ms to this power of ten. Points beyond it are drawn on its ends.
const DECADES: u32 = 3;
/// The rate axis begins at this power of ten.
const FIRST_DECADE: u32 = 2;
/// They are readable on the light and the dark background.
const COLOURS: [&str; 3] = ["#218bff", "#8b949e", "#e0701a"];

/// Requests per second, and their latencies in milliseconds.
pub(in crate::bench) struct Point {
    pub(in crate::bench) rate: f64,
    pub(in crate::bench) median: f64,
    pub(in crate::bench) p99: f64,
}

/// One load. All panels have the same names of curves, in the same order.
pub(in crate::bench) struct Panel {
    pub(in crate::bench) title: &'static str,
    pub(in crate::bench) curves: [(&'static str, Vec<Point>); COLOURS.len()],
}

/// The whole document.
pub(in crate::bench) fn draw(panels: &[Panel], conditions: &str) -> String {
    let mut body = text("note", MARGIN, 44.0, conditions);
    let mut x = MARGIN;
    for ((name, _), colour) in panels.iter().flat_map(|it| &it.curves).zip(COLOURS) {
        body += &dot(colour, (x + 4.0, 62.0), 4.0);
        body += &text("", x + 14.0, 66.0, name);
        x += 80.0;
    }
    let legend = "Solid lines are medians, and dashed lines the p99. Lower is better.";
    body += &text("note end", WIDTH - MARGIN, 66.0, legend);
    let width = (WIDTH - 3.0 * MARGIN) / panels.len() as f64;
    for (index, panel) in panels.iter().enumerate() {
        body += &panel.draw(MARGIN + LABELS + index as f64 * width, width - LABELS);
    }
    body += &text(
        "note middle",
        WIDTH / 2.0,
        BOTTOM + 38.0,
        "offered requests or jobs per second",
    );
    document(
        "Latency against offered load",
        BOTTOM + 38.0 + MARGIN,
        &body,
    )
}

impl Panel {
    fn draw(&self, left: f64, width: f64) -> String {
        let first = f64::from(FIRST_DECADE);
        let points = self.curves.iter().flat_map(|(_, points)| points);
        let last = points.map(|it| it.rate.log10()).fold(first + 1.0, f64::max);
        let x = |rate: f64| left + width * (rate.log10() - first) / (last - first);
        let y = |millis: f64| {
            BOTTOM - (BOTTOM - TOP) * (millis.log10() / f64::from(DECADES)).clamp(0.0, 1.0)
        };
        let mut svg = text("head", left, TOP - 12.0, self.title);
        for millis in (0..=DECADES).map(|power| 10_u32.pow(power)) {
            let y = y(millis.into());
            svg += &line("grid", (left, y), (left + width, y));
            let label = format!("{:?}", std::time::Duration::from_millis(millis.into()));
            svg += &text("note end", left - 6.0, y + 4.0, &label);
        }
        for rate in (FIRST_DECADE..=last as u32).map(|power| 10_u32.pow(power)) {
            let x = x(rate.into());
            svg += &line("grid", (x, TOP), (x, BOTTOM));
            svg += &text("note middle", x, BOTTOM + 16.0, &thousands(rate.into()));
        }
        for ((_, points), colour) in self.curves.iter().zip(COLOURS).rev() {
            let medians = points.iter().map(|it| (x(it.rate), y(it.median)));
            let tails = points.iter().map(|it| (x(it.rate), y(it.p99)));
            svg += &polyline(colour, "none", medians.clone());
            svg += &polyline(colour, "4 3", tails);
            svg.extend(medians.map(|at| dot(colour, at, 2.5)));
        }
        svg
    }
}

fn polyline(colour: &str, dashes: &str, points: impl Iterator<Item = (f64, f64)>) -> String {
    let points = Vec::from_iter(points.map(|(x, y)| format!("{x:.1},{y:.1}"))).join(" ");
    format!(
        "<polyline fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.6\" stroke-dasharray=\"{dashes}\" points=\"{points}\"/>\n"
    )
}

fn dot(colour: &str, (x, y): (f64, f64), radius: f64) -> String {
    format!("<circle fill=\"{colour}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"{radius}\"/>\n")
}
