//! The samples of comparisons with the peers: their ratios, their Markdown tables, and the files that keep them.

use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::table::{Target, median, spread, thousands};

/// The part that a program plays in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Role {
    /// The build under test.
    Piccolo,
    /// The build of `--baseline`.
    Baseline,
    Peer,
    /// Shown, but not compared with.
    Reference,
}

/// What a row counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Unit {
    Commands,
    Messages,
    Jobs,
    CpuMicroseconds,
    Milliseconds,
    Seconds,
    Bytes,
    Megabytes,
    Mebibytes,
    /// Bytes per byte.
    Factor,
}

impl Unit {
    /// Whether more is better.
    pub(super) fn is_rate(self) -> bool {
        matches!(self, Unit::Commands | Unit::Messages | Unit::Jobs)
    }

    fn name(self) -> &'static str {
        match self {
            Unit::Commands => "ops/s",
            Unit::Messages => "messages/s",
            Unit::Jobs => "jobs/s",
            Unit::CpuMicroseconds => "CPU µs",
            Unit::Milliseconds => "ms",
            Unit::Seconds => "s",
            Unit::Bytes => "bytes",
            Unit::Megabytes => "MB",
            Unit::Mebibytes => "MiB",
            Unit::Factor => "times",
        }
    }

    fn cell(self, value: f64) -> String {
        match self {
            Unit::Milliseconds | Unit::Seconds | Unit::Mebibytes | Unit::Factor => {
                format!("{value:.2}")
            }
            Unit::Bytes => format!("{value:.1}"),
            _ => thousands(value.round() as u64),
        }
    }
}

/// The subject of a row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Metric {
    pub(super) load: String,
    pub(super) unit: Unit,
    /// For Piccolo's ratio to the better peer.
    pub(super) target: Option<Target>,
}

impl Metric {
    pub(super) fn new(load: impl Into<String>, unit: Unit) -> Metric {
        Metric {
            load: load.into(),
            unit,
            target: None,
        }
    }

    /// The same with a ratio to reach or to beat.
    pub(super) fn aiming_at(self, ratio: impl Into<Option<f64>>) -> Metric {
        let bound = if self.unit.is_rate() {
            Target::AtLeast
        } else {
            Target::AtMost
        };
        Metric {
            target: ratio.into().map(bound),
            ..self
        }
    }
}

/// One round on one side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) value: f64,
    /// The server's CPU time per command.
    pub(super) cpu_microseconds: Option<f64>,
    /// The load generator's share of a core.
    pub(super) generator_share: Option<f64>,
}

impl From<f64> for Sample {
    fn from(value: f64) -> Sample {
        Sample {
            value,
            ..Sample::default()
        }
    }
}

/// All rounds of one side.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Series<S = Sample> {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) samples: Vec<S>,
}

/// One value of rounds that measured several.
pub(super) fn select<const N: usize>(series: &[Series<[f64; N]>], index: usize) -> Vec<Series> {
    let one = |series: &Series<[f64; N]>| Series {
        name: series.name.clone(),
        role: series.role,
        samples: series.samples.iter().map(|all| all[index].into()).collect(),
    };
    series.iter().map(one).collect()
}

impl Series {
    fn median_of(&self, field: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        median(&self.samples.iter().filter_map(field).collect::<Vec<_>>())
    }

    fn median(&self) -> f64 {
        self.median_of(|sample| Some(sample.value))
            .unwrap_or(f64::NAN)
    }
}

/// One load on all sides.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) metric: Metric,
    pub(super) series: Vec<Series>,
}

impl Row {
    /// The peer with the better median.
    pub(super) fn peer(&self) -> Option<&Series> {
        let peers = self
            .series
            .iter()
            .filter(|series| series.role == Role::Peer);
        let sign = if self.metric.unit.is_rate() {
            1.0
        } else {
            -1.0
        };
        peers.max_by(|one, other| (sign * one.median()).total_cmp(&(sign * other.median())))
    }

    fn of(&self, role: Role) -> Option<&Series> {
        self.series.iter().find(|series| series.role == role)
    }

    /// A build's value divided by the better peer's, round by round. Empty if either was not measured.
    pub(super) fn ratios(&self, role: Role) -> Vec<f64> {
        let (Some(ours), Some(theirs)) = (self.of(role), self.peer()) else {
            return Vec::new();
        };
        let rounds = ours.samples.iter().zip(&theirs.samples);
        rounds
            .map(|(ours, theirs)| ours.value / theirs.value)
            .collect()
    }

    /// A line of progress.
    pub(super) fn summary(&self) -> String {
        let ratio = spread(&self.ratios(Role::Piccolo), 2).unwrap_or_default();
        format!("{}: {ratio}", self.metric.load)
    }

    /// A detail of Piccolo and of the better peer.
    fn pair(&self, field: fn(&Sample) -> Option<f64>) -> Option<(f64, f64)> {
        let ours = self.of(Role::Piccolo)?.median_of(field)?;
        Some((ours, self.peer()?.median_of(field)?))
    }
}

/// The result of one comparison. It displays as Markdown.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Section {
    pub(super) title: String,
    pub(super) conditions: String,
    /// The date, machine, commit and options of the run, in one line.
    pub(super) origin: String,
    pub(super) rows: Vec<Row>,
}

impl Section {
    /// Replaces the saved section of that name.
    pub(super) fn save(&self, directory: &Path, name: &str) -> Result<()> {
        let path = directory.join(format!("{name}.json"));
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&path, serde_json::to_vec_pretty(self)?))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// The saved section of that name, if there is one.
    pub(super) fn load(directory: &Path, name: &str) -> Result<Option<Section>> {
        let path = directory.join(format!("{name}.json"));
        let section = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        section.with_context(|| format!("cannot read {}", path.display()))
    }

    /// Each column's heading, alignment and cells. A column without any cell is left out.
    fn columns(&self) -> Vec<(String, &'static str, Vec<Option<String>>)> {
        let mut columns = Vec::new();
        let mut add = |heading: &str, alignment, cell: &dyn Fn(&Row) -> Option<String>| {
            let cells: Vec<_> = self.rows.iter().map(cell).collect();
            if cells.iter().any(Option::is_some) {
                columns.push((heading.to_owned(), alignment, cells));
            }
        };
        add("load", "---", &|row| Some(row.metric.load.clone()));
        add("unit", "---", &|row| {
            Some(row.metric.unit.name().to_owned())
        });
        let all = self.rows.iter().flat_map(|row| &row.series);
        let mut sides: Vec<_> = all.map(|series| (series.role, &series.name)).collect();
        sides.sort();
        sides.dedup();
        for (_, name) in sides {
            add(name, "--:", &|row| {
                let series = row.series.iter().find(|series| series.name == *name)?;
                Some(row.metric.unit.cell(series.median()))
            });
        }
        add("ratio", "--:", &|row| spread(&row.ratios(Role::Piccolo), 2));
        add("baseline's ratio", "--:", &|row| {
            spread(&row.ratios(Role::Baseline), 2)
        });
        add("target", "---", &|row| {
            let target = row.metric.target?;
            let is_met = target.is_met(median(&row.ratios(Role::Piccolo))?);
            Some(format!(
                "{target}, {}",
                if is_met { "met" } else { "**missed**" }
            ))
        });
        add("CPU, µs", "--:", &|row| {
            let (ours, theirs) = row.pair(|sample| sample.cpu_microseconds)?;
            Some(format!("{ours:.2}, {theirs:.2}"))
        });
        add("generator load", "--:", &|row| {
            let (ours, theirs) = row.pair(|sample| sample.generator_share)?;
            Some(format!("{:.0} %, {:.0} %", 100.0 * ours, 100.0 * theirs))
        });
        columns
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "## {}\n\n{}.\n{}\n",
            self.title, self.origin, self.conditions
        )?;
        let columns = self.columns();
        let mut line = |cells: Vec<&str>| writeln!(f, "| {} |", cells.join(" | "));
        line(
            columns
                .iter()
                .map(|(heading, ..)| heading.as_str())
                .collect(),
        )?;
        line(columns.iter().map(|(_, alignment, _)| *alignment).collect())?;
        for row in 0..self.rows.len() {
            let cells = columns.iter().map(|(.., cells)| cells[row].as_deref());
            line(cells.map(Option::unwrap_or_default).collect())?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The same samples as a rate, where Valkey is the better peer, and as a cost, where Redis is.
    pub(in crate::bench) fn section() -> Section {
        let series = |name: &str, role, values: [f64; 3]| Series {
            name: name.to_owned(),
            role,
            samples: values.map(Sample::from).to_vec(),
        };
        let series = vec![
            series("Piccolo", Role::Piccolo, [4000.0, 3000.0, 8000.0]),
            series("baseline", Role::Baseline, [1000.0, 1000.0, 1000.0]),
            series("Redis", Role::Peer, [1000.0, 1000.0, 4000.0]),
            series("Valkey", Role::Peer, [2000.0, 2000.0, 2000.0]),
            series("no-op", Role::Reference, [9000.0, 9000.0, 9000.0]),
        ];
        let row = |load, unit| Row {
            metric: Metric::new(load, unit).aiming_at(2.0),
            series: series.clone(),
        };
        Section {
            title: "A & B".to_owned(),
            conditions: "Warm.".to_owned(),
            origin: "Today".to_owned(),
            rows: vec![row("GET", Unit::Commands), row("peak", Unit::Megabytes)],
        }
    }

    #[test]
    fn each_row_is_compared_with_its_better_peer_round_by_round() {
        let expected = "## A & B\n\nToday.\nWarm.\n\n\
            | load | unit | Piccolo | baseline | Redis | Valkey | no-op | ratio | baseline's ratio | target |\n\
            | --- | --- | --: | --: | --: | --: | --: | --: | --: | --- |\n\
            | GET | ops/s | 4,000 | 1,000 | 1,000 | 2,000 | 9,000 | 2.00 (1.50 to 4.00) | 0.50 (0.50 to 0.50) | at least 2, met |\n\
            | peak | MB | 4,000 | 1,000 | 1,000 | 2,000 | 9,000 | 3.00 (2.00 to 4.00) | 1.00 (0.25 to 1.00) | at most 2, **missed** |\n";
        assert_eq!(section().to_string(), expected);
    }

    #[test]
    fn a_saved_section_is_read_back_and_a_damaged_one_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path().join("new");
        assert_eq!(Section::load(&directory, "speed").unwrap(), None);
        section().save(&directory, "speed").unwrap();
        assert_eq!(Section::load(&directory, "speed").unwrap(), Some(section()));
        fs::write(directory.join("speed.json"), "{").unwrap();
        assert!(Section::load(&directory, "speed").is_err());
    }
}
