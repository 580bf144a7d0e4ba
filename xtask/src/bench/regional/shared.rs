//! Latency at a moderate rate on one connection, relative to that of a lone request.

use std::time::Duration;

use anyhow::{Result, bail};

use super::{LINK, SYNC, Step, System};
use crate::bench::Bench;
use crate::bench::table::{Target, spread};

const RATE: u32 = 500;
/// The length of a sample for each of `--seconds`: five seconds by default.
const LENGTH: f64 = 5.0 / 3.0;
const WITHOUT_WAITAOF: &[System] = &[System::Piccolo, System::Valkey];

/// The name, the load of the script, the delay of a sync, and the systems.
type Row = (&'static str, &'static str, Duration, &'static [System]);

#[rustfmt::skip]
const ROWS: [Row; 3] = [
    ("`MULTI; SET; PUBLISH; EXEC`", "multi", SYNC, &System::ALL),
    ("`SET`, 12 ms per sync", "set", Duration::from_millis(12), &System::ALL),
    ("`GET` through a follower", "get", SYNC, WITHOUT_WAITAOF),
];

/// Prints the table of requests. Its targets do not involve Valkey, which therefore gets one sample.
pub(in crate::bench) fn run(bench: &Bench<'_>) -> Result<()> {
    table(bench, &ROWS, bench.options.seconds * LENGTH, 1)
}

/// Prints the table of the time until a message is delivered.
pub(super) fn publish(bench: &Bench<'_>, seconds: f64) -> Result<()> {
    let name = "`PUBLISH` to a subscriber on a follower";
    let samples = bench.options.rounds.div_ceil(2);
    table(
        bench,
        &[(name, "publish", SYNC, WITHOUT_WAITAOF)],
        seconds,
        samples,
    )
}

fn table(bench: &Bench<'_>, rows: &[Row], seconds: f64, peer_samples: u32) -> Result<()> {
    let samples = bench.options.rounds.div_ceil(2);
    println!(
        "{RATE} requests per second for {seconds:.1} s on one connection; {:?} between nodes and {SYNC:?} per sync. The median and \
         range of {samples} samples, and of {peer_samples} for Valkey. Overloaded samples end early, so they are lower bounds.\n",
        LINK.round_trip
    );
    println!(
        "| request | server | lone, ms | median, ms | p99, ms | median / lone | target | reached | p99 / lone | target | reached |"
    );
    println!("| --- | --- | --: | --: | --: | --: | --- | --- | --: | --- | --- |");
    for &(name, load, sync, systems) in rows {
        for &system in systems {
            let count = if system == System::Piccolo {
                samples
            } else {
                peer_samples
            };
            let sample = |_| match system.measure(bench, load, sync, Some(RATE), seconds)?[..] {
                [lone, loaded] => Ok((lone.median, loaded)),
                _ => bail!("expected two steps"),
            };
            let samples = (0..count).map(sample).collect::<Result<Vec<_>>>()?;
            println!("| {name} | {} |", cells(system, &samples));
        }
    }
    Ok(())
}

fn cells(system: System, samples: &[(f64, Step)]) -> String {
    let all = |field: fn(&(f64, Step)) -> f64| Vec::from_iter(samples.iter().map(field));
    let cell = |field| spread(&all(field), 2).unwrap_or_default();
    let ratio = |bound, field| match system {
        System::Piccolo => Target::AtMost(bound).cells(&all(field)),
        _ => format!("{} | |", cell(field)),
    };
    [
        match samples
            .iter()
            .filter(|(_, step)| step.is_overloaded)
            .count()
        {
            0 => system.name().to_owned(),
            count => format!("{} (**{count} overloaded**)", system.name()),
        },
        cell(|(lone, _)| *lone),
        cell(|(_, step)| step.median),
        cell(|(_, step)| step.p99),
        ratio(2.0, |(lone, step)| step.median / lone),
        ratio(4.0, |(lone, step)| step.p99 / lone),
    ]
    .join(" | ")
}
