//! One table of Piccolo against its peers: it starts the sides, alternates their rounds and collects the rows.

use std::thread;

use anyhow::{Context, Result};

use super::Bench;
use super::load::{self, Load};
use super::results::{Metric, Role, Row, Sample, Series};
use super::sides::{Layout, Program, SNAPSHOT_PERIOD, Side, in_parallel};

/// A comparison in progress.
pub(super) struct Comparison<'a> {
    pub(super) bench: &'a Bench<'a>,
    /// Piccolo, the baseline if there is one, Redis and Valkey.
    pub(super) programs: &'a [Program],
    /// The conditions of all rows, as a paragraph above the table.
    pub(super) conditions: String,
    pub(super) rows: Vec<Row>,
}

impl Comparison<'_> {
    /// The programs that take part with this layout. The only replicated peer is Valkey.
    pub(super) fn programs_for(&self, layout: Layout) -> Vec<Program> {
        let takes_part = |program: &&Program| {
            !matches!(layout, Layout::Replicated { .. })
                || program.role != Role::Peer
                || program.name.starts_with("Valkey")
        };
        self.programs.iter().filter(takes_part).cloned().collect()
    }

    /// Starts a side for each program.
    pub(super) fn start(&self, layout: Layout) -> Result<Vec<Side>> {
        in_parallel(&self.programs_for(layout), |program| {
            Side::start(self.bench, program, layout).with_context(|| program.name.clone())
        })
    }

    /// Sets each key once on all sides, and waits for the snapshots that this causes.
    pub(super) fn fill(&self, sides: &[Side], keys: u64, value_bytes: u64) -> Result<()> {
        eprintln!("filling with {keys} keys");
        in_parallel(sides, |side| {
            load::fill(self.bench, side.leader()?, keys, value_bytes)
                .with_context(|| format!("filling {}", side.program.name))
        })?;
        thread::sleep(SNAPSHOT_PERIOD);
        sides.iter().try_for_each(Side::settle)
    }

    /// Measures each subject once per round, in an order that reverses every round. Returns the samples by subject.
    pub(super) fn rounds<T: AsRef<Program>, S>(
        &self,
        subjects: &[T],
        mut measure: impl FnMut(&T) -> Result<S>,
    ) -> Result<Vec<Series<S>>> {
        let mut series: Vec<Series<S>> = subjects
            .iter()
            .map(|subject| Series {
                name: subject.as_ref().name.clone(),
                role: subject.as_ref().role,
                samples: Vec::new(),
            })
            .collect();
        for index in order(self.bench.options.rounds, subjects.len()) {
            let series = &mut series[index];
            let sample = measure(&subjects[index]).with_context(|| series.name.clone())?;
            series.samples.push(sample);
        }
        Ok(series)
    }

    /// Adds a row.
    pub(super) fn add(&mut self, metric: Metric, series: Vec<Series>) {
        let row = Row { metric, series };
        eprintln!("{}", row.summary());
        self.rows.push(row);
    }

    /// Measures a row on running sides.
    pub(super) fn measure(
        &mut self,
        metric: Metric,
        sides: &[Side],
        mut measure: impl FnMut(&Side) -> Result<Sample>,
    ) -> Result<()> {
        let series = self.rounds(sides, |side| side.round(|| measure(side)));
        let series = series.with_context(|| metric.load.clone())?;
        self.add(metric, series);
        Ok(())
    }

    /// Measures a row of commands per second, sent to each side's leader.
    pub(super) fn throughput(
        &mut self,
        metric: Metric,
        sides: &[Side],
        load: Load<'_>,
    ) -> Result<()> {
        let bench = self.bench;
        self.measure(metric, sides, |side| {
            load.run_on(bench, side, side.leader()?)
        })
    }
}

/// The subjects of all rounds: A B C, C B A, A B C...
pub(super) fn order(rounds: u32, subjects: usize) -> impl Iterator<Item = usize> {
    (0..rounds).flat_map(move |round| {
        (0..subjects).map(move |at| {
            if round.is_multiple_of(2) {
                at
            } else {
                subjects - 1 - at
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_reverses_every_round() {
        assert_eq!(order(3, 3).collect::<Vec<_>>(), [0, 1, 2, 2, 1, 0, 0, 1, 2]);
    }
}
