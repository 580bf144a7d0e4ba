//! Medians, and how figures stand in the cells of a Markdown table.

use serde::{Deserialize, Serialize};

/// The middle value, or the mean of the two middle ones; none of nothing.
pub(super) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = *sorted.get(sorted.len() / 2)?;
    Some(match sorted.len() % 2 {
        0 => (sorted[sorted.len() / 2 - 1] + upper) / 2.0,
        _ => upper,
    })
}

/// The median, and the range if there is more than one value; none of nothing.
pub(super) fn spread(values: &[f64], decimals: usize) -> Option<String> {
    let middle = median(values)?;
    let least = values.iter().copied().fold(f64::INFINITY, f64::min);
    let greatest = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    Some(match values.len() {
        1 => format!("{middle:.decimals$}"),
        _ => format!("{middle:.decimals$} ({least:.decimals$} to {greatest:.decimals$})"),
    })
}

/// Bounds for the true median with a confidence of at least 95 %, by the sign test. Fewer than six values give none.
pub(super) fn median_interval(values: &[f64]) -> Option<[f64; 2]> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len();
    // The probabilities that exactly, and at most, `below` values are under the true median.
    let (mut exactly, mut at_most) = (0.5_f64.powf(count as f64), 0.0);
    let unlikely = (0..count / 2).take_while(|below| {
        at_most += exactly;
        exactly *= (count - below) as f64 / (below + 1) as f64;
        at_most <= 0.025
    });
    unlikely
        .last()
        .map(|at| [sorted[at], sorted[count - 1 - at]])
}

/// What a ratio is held to.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Target {
    AtLeast(f64),
    AtMost(f64),
    Below(f64),
}

impl Target {
    /// Three cells: the ratio, the target, and whether it is reached. The ratio is the median of `ratios`, with the
    /// least and the greatest of them where there is more than one.
    pub(super) fn cells(self, ratios: &[f64]) -> String {
        self.cells_of(ratios, 2)
    }

    /// The same with so many decimals.
    pub(super) fn cells_of(self, ratios: &[f64], decimals: usize) -> String {
        let Some((ratio, spread)) = median(ratios).zip(spread(ratios, decimals)) else {
            return format!("? | {self} | not measured");
        };
        let reached = if self.is_met(ratio) { "yes" } else { "**no**" };
        format!("{spread} | {self} | {reached}")
    }

    /// As [`Target::cells`], but with the [`median_interval`], all of which must be on one side of the target for a verdict.
    pub(super) fn cells_beyond_noise(self, ratios: &[f64]) -> String {
        let Some((ratio, [low, high])) = median(ratios).zip(median_interval(ratios)) else {
            return format!(
                "{} | {self} | too few rounds",
                spread(ratios, 2).unwrap_or_default()
            );
        };
        let reached = match (self.is_met(low), self.is_met(high)) {
            (true, true) => "yes",
            (false, false) => "**no**",
            _ => "within noise",
        };
        format!("{ratio:.2} ({low:.2} to {high:.2}) | {self} | {reached}")
    }

    pub(super) fn is_met(self, ratio: f64) -> bool {
        match self {
            Target::AtLeast(bound) => ratio >= bound,
            Target::AtMost(bound) => ratio <= bound,
            Target::Below(bound) => ratio < bound,
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::AtLeast(bound) => write!(f, "at least {bound}"),
            Target::AtMost(bound) => write!(f, "at most {bound}"),
            Target::Below(bound) => write!(f, "below {bound}"),
        }
    }
}

/// A whole number with its thousands apart.
pub(super) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }

    #[test]
    fn a_target_is_reached_or_not() {
        let cells = Target::AtLeast(1.2).cells(&[1.3, 1.1, 1.25]);
        assert_eq!(cells, "1.25 (1.10 to 1.30) | at least 1.2 | yes");
        assert_eq!(
            Target::AtMost(0.5).cells(&[0.51]),
            "0.51 | at most 0.5 | **no**"
        );
        assert_eq!(Target::Below(1.0).cells(&[1.0]), "1.00 | below 1 | **no**");
        assert_eq!(Target::Below(1.0).cells(&[]), "? | below 1 | not measured");
    }

    #[test]
    fn a_verdict_needs_the_whole_interval_of_the_median() {
        let ranks = |count| Vec::from_iter((1..=count).rev().map(f64::from));
        let intervals = [5, 7, 9, 15].map(|count| median_interval(&ranks(count)));
        assert_eq!(
            intervals,
            [None, Some([1.0, 7.0]), Some([2.0, 8.0]), Some([4.0, 12.0])]
        );
        for (bound, verdict) in [(2.0, "yes"), (4.0, "within noise"), (9.0, "**no**")] {
            let cells = Target::AtLeast(bound).cells_beyond_noise(&ranks(9));
            assert_eq!(
                cells,
                format!("5.00 (2.00 to 8.00) | at least {bound} | {verdict}")
            );
        }
    }

    #[test]
    fn thousands_are_apart() {
        for (number, text) in [
            (0, "0"),
            (999, "999"),
            (1_000, "1,000"),
            (1_234_567, "1,234,567"),
        ] {
            assert_eq!(thousands(number), text);
        }
    }
}
