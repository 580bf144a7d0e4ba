//! The ratios of saved comparisons as an SVG bar chart.
//!
//! The axis is logarithmic around the better peer, so a loss by some factor is as long as a win by that factor. Costs are inverted:
//! a bar to the right is always a win. The chart paints its own background, so it is readable on a page of any colour.

pub(super) mod curves;

use super::results::{Role, Row, Section};
use super::table::median;

const WIDTH: f64 = 880.0;
const MARGIN: f64 = 16.0;
/// The horizontal extent of the bars.
const LEFT: f64 = 350.0;
const RIGHT: f64 = 730.0;
const LINE: f64 = 19.0;
/// Where the first section begins.
const TOP: f64 = 88.0;
/// The axis ends at this power of two at the latest. Longer bars are clipped; their labels are exact.
const MAX_DOUBLINGS: f64 = 4.0;

const STYLE: &str = "\
svg{font:12px system-ui,-apple-system,'Segoe UI',Helvetica,Arial,sans-serif}\
.page{fill:#fff;stroke:#d1d9e0}text{fill:#1f2328}.note{fill:#59636e}.head{font-weight:600}.title{font-size:15px;font-weight:600}\
.end{text-anchor:end}.middle{text-anchor:middle}.grid{stroke:#d1d9e0}.axis,.range{stroke:#1f2328}\
.win{fill:#218bff}.loss{fill:#d4600a}.baseline{fill:#fff;stroke:#1f2328;stroke-width:1.3}\
@media(prefers-color-scheme:dark){.page{fill:#0d1117;stroke:#3d444d}text{fill:#f0f6fc}.note{fill:#9198a1}\
.grid{stroke:#3d444d}.axis,.range{stroke:#f0f6fc}.win{fill:#388bfd}.loss{fill:#f0883e}.baseline{fill:#0d1117;stroke:#f0f6fc}}";

/// By which factor a build beat the better peer. Below 1 it lost.
struct Advantage {
    median: f64,
    least: f64,
    greatest: f64,
}

impl Advantage {
    fn of(row: &Row, role: Role) -> Option<Advantage> {
        let ratios = row.ratios(role);
        let factor = |ratio: f64| {
            if row.metric.unit.is_rate() {
                ratio
            } else {
                ratio.recip()
            }
        };
        let factors = || ratios.iter().copied().map(factor);
        Some(Advantage {
            median: factor(median(&ratios)?),
            least: factors().fold(f64::INFINITY, f64::min),
            greatest: factors().fold(0.0, f64::max),
        })
    }
}

/// The ends of the axis, as powers of two.
struct Axis {
    low: f64,
    high: f64,
}

impl Axis {
    fn fitting(sections: &[Section]) -> Axis {
        let rows = sections.iter().flat_map(|section| &section.rows);
        let all = rows
            .flat_map(|row| [Role::Piccolo, Role::Baseline].map(|role| Advantage::of(row, role)));
        let powers = all.flatten().map(|advantage| advantage.median.log2());
        let (low, high) = powers.fold((-1.0_f64, 1.0_f64), |(low, high), power| {
            (low.min(power), high.max(power))
        });
        Axis {
            low: low.floor().max(-MAX_DOUBLINGS),
            high: high.ceil().min(MAX_DOUBLINGS),
        }
    }

    fn x(&self, factor: f64) -> f64 {
        let power = factor.log2().clamp(self.low, self.high);
        LEFT + (RIGHT - LEFT) * (power - self.low) / (self.high - self.low)
    }

    /// The grid lines and their labels.
    fn draw(&self, bottom: f64) -> String {
        let mut svg = String::new();
        for power in self.low as i32..=self.high as i32 {
            let x = self.x(2_f64.powi(power));
            let (class, label) = match power {
                0 => ("axis", "peer".to_owned()),
                1.. => ("grid", format!("{}×", 1 << power)),
                _ => ("grid", format!("1/{}", 1 << -power)),
            };
            svg += &line(class, (x, TOP), (x, bottom));
            svg += &text("note middle", x, TOP - 6.0, &label);
            svg += &text("note middle", x, bottom + 14.0, &label);
        }
        svg
    }
}

/// The whole document.
pub(super) fn draw(sections: &[Section]) -> String {
    let axis = Axis::fitting(sections);
    let mut body = String::new();
    let mut y = TOP;
    for section in sections {
        body += &text("head", MARGIN, y + 16.0, &section.title);
        y += LINE + 4.0;
        for row in &section.rows {
            body += &bar(&axis, row, y + LINE / 2.0);
            y += LINE;
        }
    }
    let grid = axis.draw(y + 4.0);
    y += 22.0;
    let mut origins: Vec<&str> = sections
        .iter()
        .map(|section| section.origin.as_str())
        .collect();
    origins.sort_unstable();
    origins.dedup();
    for origin in origins {
        y += 16.0;
        body += &text("note", MARGIN, y, origin);
    }
    let mut rows = sections.iter().flat_map(|section| &section.rows);
    let legend = if rows.any(|row| !row.ratios(Role::Baseline).is_empty()) {
        "Bars are medians, lines the range of the rounds, and circles the baseline build."
    } else {
        "Bars are medians, and lines the range of the rounds."
    };
    let title = "Piccolo relative to the better of Redis and Valkey";
    let reading = "Right of the line Piccolo is better, left of it worse. Latency, CPU and memory ratios are inverted.";
    let notes = text("note", MARGIN, 44.0, reading) + &text("note", MARGIN, 60.0, legend);
    document(title, y + MARGIN, &[notes, grid, body].concat())
}

/// A page with its background and title.
fn document(title: &str, height: f64, body: &str) -> String {
    [
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n\
             <title>{title}</title>\n<style>{STYLE}</style>\n\
             <rect class=\"page\" x=\"0.5\" y=\"0.5\" width=\"{}\" height=\"{}\" rx=\"6\"/>\n",
            WIDTH - 1.0,
            height - 1.0
        ),
        text("title", MARGIN, 26.0, title),
body.to_owned(),
        "</svg>\n".to_owned(),
    ]
    .concat()
}

/// One row, centred on `y`.
fn bar(axis: &Axis, row: &Row, y: f64) -> String {
    let (Some(ours), Some(peer)) = (Advantage::of(row, Role::Piccolo), row.peer()) else {
        return String::new();
    };
    let class = if ours.median >= 1.0 { "win" } else { "loss" };
    let (origin, end) = (axis.x(1.0), axis.x(ours.median));
    let mut svg = text("", MARGIN + 10.0, y + 4.0, &row.metric.load);
    svg += &format!(
        "<rect class=\"{class}\" x=\"{:.1}\" y=\"{:.1}\" width=\"{:.1}\" height=\"12\"/>\n",
        origin.min(end),
        y - 6.0,
        (end - origin).abs()
    );
    svg += &line("range", (axis.x(ours.least), y), (axis.x(ours.greatest), y));
    if let Some(baseline) = Advantage::of(row, Role::Baseline) {
        let x = axis.x(baseline.median);
        svg += &format!("<circle class=\"baseline\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.5\"/>\n");
    }
    let label = format!("{:.2}×", ours.median);
    svg += &text(&format!("head end {class}"), RIGHT + 54.0, y + 4.0, &label);
    svg + &text("note", RIGHT + 62.0, y + 4.0, &peer.name)
}

fn line(class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) -> String {
    format!(
        "<line class=\"{class}\" x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\"/>\n"
    )
}

fn text(class: &str, x: f64, y: f64, content: &str) -> String {
    let content = content
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('`', "");
    format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{content}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::section;
    use super::*;

    #[test]
    fn a_higher_rate_points_right_and_a_higher_cost_left() {
        // The axis runs from 1/4 to 2, so the peer is at two thirds of it.
        let svg = draw(&[section()]);
        for part in [
            r#"<line class="axis" x1="603.3""#,
            r#"<rect class="win" x="603.3" y="114.5" width="126.7""#,
            r#"<circle class="baseline" cx="476.7" cy="120.5""#,
            r#"<rect class="loss" x="402.6" y="133.5" width="200.8""#,
            ">2.00×<",
            ">0.33×<",
            ">A &amp; B<",
        ] {
            assert!(svg.contains(part), "{part} is not in {svg}");
        }
    }
}
