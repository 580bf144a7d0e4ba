//! Latency against the offered rate, and the highest rate that each system sustains.

use std::fs;

use anyhow::{Context, Result};

use super::{LINK, SYNC, Step, System, shared};
use crate::bench::Bench;
use crate::bench::chart::curves::{self, Panel, Point};
use crate::bench::table::{Target, median, spread, thousands};

/// The length of a step for each of `--seconds`: 0.75 s by default.
const LENGTH: f64 = 0.25;
/// The names, and the loads of the script.
const LOADS: [(&str, &str); 3] = [
    ("`SET`, one connection", "set"),
    ("`SET`, a pool of 50", "pool"),
    ("BullMQ jobs", "jobs"),
];

/// The steps of each round of one system.
type Rounds = Vec<Vec<Step>>;

/// Prints the tables, and saves the chart.
pub(in crate::bench) fn run(bench: &Bench<'_>) -> Result<()> {
    let (seconds, samples) = (
        bench.options.seconds * LENGTH,
        bench.options.rounds.div_ceil(2),
    );
    let conditions = format!(
        "Three nodes, {:?} between them and {SYNC:?} per sync; open loop, {seconds:.2} s per rate; medians of {samples} samples.",
        LINK.round_trip
    );
    println!(
        "{conditions} The ratio divides Piccolo's highest rate at no higher p99 by the row's rate.\n"
    );
    println!(
        "| load | server | highest sustained rate | its p99, ms | generator load, % | ratio | aim | reached |"
    );
    println!("| --- | --- | --: | --: | --: | --: | --- | --- |");
    let mut panels = Vec::new();
    for (title, load) in LOADS {
        let mut systems = System::ALL.map(|system| (system, Rounds::new()));
        for round in 0..samples as usize {
            for turn in round..round + systems.len() {
                let (system, rounds) = &mut systems[turn % System::ALL.len()];
                rounds.push(system.measure(bench, load, SYNC, None, seconds)?);
            }
        }
        for (system, rounds) in &systems {
            println!("| {title} | {} |", cells(*system, rounds, &systems[0].1));
        }
        let curves = systems.map(|(system, rounds)| (system.name(), curve(&rounds)));
        panels.push(Panel { title, curves });
    }
    print_points(&panels);
    let path = bench.results.join("regional.svg");
    fs::create_dir_all(&bench.results)
        .and_then(|()| fs::write(&path, curves::draw(&panels, &conditions)))
        .with_context(|| format!("cannot write {}", path.display()))?;
    eprintln!("regional: the chart is {}", path.display());
    shared::publish(bench, 2.0 * seconds)
}

/// The highest sustained step whose p99 is within a limit.
fn highest(steps: &[Step], p99: f64) -> Option<&Step> {
    let sustained = steps.iter().filter(|it| it.is_sustained && it.p99 <= p99);
    sustained.max_by(|a, b| a.rate.total_cmp(&b.rate))
}

/// Our highest rate at no higher p99 than that of their highest rate, divided by theirs.
fn ratio(ours: &[Step], theirs: &[Step]) -> Option<f64> {
    let theirs = highest(theirs, f64::INFINITY)?;
    Some(highest(ours, theirs.p99).map_or(0.0, |it| it.rate / theirs.rate))
}

fn cells(system: System, rounds: &Rounds, piccolo: &Rounds) -> String {
    let best = || rounds.iter().map(|steps| highest(steps, f64::INFINITY));
    let cell = |values: Vec<f64>, decimals| spread(&values, decimals).unwrap_or_default();
    let ratios = Vec::from_iter(piccolo.iter().zip(rounds).filter_map(|(a, b)| ratio(a, b)));
    [
        system.name().to_owned(),
        cell(best().map(|it| it.map_or(0.0, |it| it.rate)).collect(), 0),
        cell(best().flatten().map(|it| it.p99).collect(), 1),
        cell(
            best()
                .flatten()
                .map(|it| 100.0 * it.generator_share)
                .collect(),
            0,
        ),
        match system {
            System::Piccolo => "| |".to_owned(),
            System::Valkey => format!("{} | |", cell(ratios, 2)),
            System::ValkeyMajority => Target::AtLeast(2.0).cells(&ratios),
        },
    ]
    .join(" | ")
}

/// The median latencies at each rate that most rounds have tried.
fn curve(rounds: &Rounds) -> Vec<Point> {
    let mut steps = rounds.concat();
    steps.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    let point = |steps: &[Step]| {
        let middle = |field: fn(&Step) -> f64| median(&Vec::from_iter(steps.iter().map(field)));
        Some(Point {
            rate: steps[0].rate,
            median: middle(|it| it.median)?,
            p99: middle(|it| it.p99)?,
        })
    };
    let by_rate = steps.chunk_by(|a, b| a.rate == b.rate);
    by_rate
        .filter(|steps| 2 * steps.len() > rounds.len())
        .filter_map(point)
        .collect()
}

fn print_points(panels: &[Panel]) {
    println!("\n| load | server | offered rate | median, ms | p99, ms |");
    println!("| --- | --- | --: | --: | --: |");
    for Panel { title, curves } in panels {
        for (name, points) in curves {
            for Point { rate, median, p99 } in points {
                let rate = thousands(*rate as u64);
                println!("| {title} | {name} | {rate} | {median:.1} | {p99:.1} |");
            }
        }
    }
    println!();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_with_different_rates_are_combined() {
        let step = |rate, p99| Step {
            rate,
            median: 1.0,
            p99,
            is_overloaded: false,
            is_sustained: p99 <= 100.0,
            generator_share: 0.0,
        };
        let rounds = vec![
            vec![step(100.0, 5.0), step(400.0, 300.0), step(200.0, 9.0)],
            vec![step(100.0, 7.0), step(400.0, 20.0)],
            vec![step(100.0, 200.0)],
        ];
        let ratios = Vec::from_iter(rounds.iter().map(|theirs| ratio(&rounds[1], theirs)));
        assert_eq!(ratios, [Some(0.5), Some(1.0), None]);
        let tails = Vec::from_iter(curve(&rounds).iter().map(|it| (it.rate, it.p99)));
        assert_eq!(tails, [(100.0, 7.0), (400.0, 160.0)]);
    }
}
