//! Selective searches on four shards: what they cost the writers, and how their cost grows with the index.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::comparison::order;
use super::load::{self, Load};
use super::results::Role;
use super::sides::{Layout, Program, SNAPSHOT_PERIOD, Side, TIMEOUT, in_parallel};
use super::table::{Target, median, thousands};
use super::{Bench, machine};
use crate::ask::{Answer, Connection};
use crate::servers::{Fsync, Server};

const SHARDS: u32 = 4;
/// Of the large index. The small one has a tenth.
const DOCUMENTS: u64 = 1_000_000;
/// The documents of a group, which are the matches of each query.
const MATCHES: u64 = 10;
const SEARCHES_PER_SECOND: u32 = 100;
/// Enough connections to keep that rate while a search takes 250 ms.
const SEARCHERS: u32 = 25;
const WRITERS: Target = Target::AtLeast(0.7);
const GROWTH: Target = Target::AtMost(3.0);

/// Makes the query for a group.
type Query = fn(u64) -> String;

/// Each has a selective clause, and one that all documents match.
const QUERIES: [(&str, Query); 3] = [
    ("tag", |group| format!("@group:{{g{group}}} @stock:[0 inf]")),
    ("range", |group| {
        format!("@price:[{group} ({}] @state:{{listed}}", group + 1)
    }),
    ("text", |group| format!("bottle model{group}")),
];

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let small = bench.keys(DOCUMENTS) / 10 / MATCHES;
    ensure!(small > 0, "--keys must be at least {}", 10 * MATCHES);
    let program = Program {
        name: "Piccolo".to_owned(),
        role: Role::Piccolo,
        path: bench.piccolo.clone(),
    };
    let setting = format!("--set cluster.shards={SHARDS}");
    let single = |groups| {
        let side = Side::start_with(bench, &program, Fsync::EverySecond, &setting)?;
        filled(side, groups)
    };
    println!("| search on {SHARDS} shards | measured | reference | ratio | target | reached |");
    println!("| --- | --: | --: | --: | --- | --- |");
    growth(bench, &[single(10 * small)?, single(small)?])?;
    writers(bench, "one node", &single(small)?)?;
    let cluster = Side::start(bench, &program, Layout::Replicated { shards: SHARDS })?;
    writers(bench, "three nodes", &filled(cluster, small)?)
}

/// Servers with an index of so many groups of documents.
struct Indexed {
    side: Side,
    groups: u64,
}

fn filled(side: Side, groups: u64) -> Result<Indexed> {
    eprintln!("search: indexing {} documents", groups * MATCHES);
    let create = "FT.CREATE items PREFIX 1 key: SCHEMA title TEXT group TAG state TAG price NUMERIC stock NUMERIC";
    let documents = (0..groups * MATCHES).map(|number| {
        let (group, cents) = (number % groups, number / groups);
        format!(
            "HSET key:{number:012} title 'steel bottle model{group} size{cents}' group g{group} state listed \
             price {group}.{cents:02} stock {}",
            number % 1000
        )
    });
    load::send(
        side.leader()?,
        [create.to_owned()].into_iter().chain(documents),
    )?;
    thread::sleep(SNAPSHOT_PERIOD);
    side.settle()?;
    Ok(Indexed { side, groups })
}

/// Runs the query of a scattered group. Anything but all its documents is an error.
fn search(connection: &mut Connection, query: Query, groups: u64, step: u64) -> Result<()> {
    let query = query(step * 104_729 % groups);
    match connection.call(&[b"FT.SEARCH", b"items", query.as_bytes()])? {
        Answer::Array(parts) if parts.first() == Some(&Answer::Integer(MATCHES)) => Ok(()),
        other => bail!("the search for {query} returned {other:?}"),
    }
}

fn growth(bench: &Bench<'_>, indexes: &[Indexed; 2]) -> Result<()> {
    let [large, small] = indexes.each_ref().map(|it| thousands(it.groups * MATCHES));
    let mut step = 0;
    for (name, query) in QUERIES {
        let mut micros = [Vec::new(), Vec::new()];
        for at in order(bench.options.rounds, 2) {
            let Indexed { side, groups } = &indexes[at];
            let node = &side.nodes[0];
            micros[at].push(side.round(|| {
                let mut connection = Connection::open(node.port, TIMEOUT)?;
                let (first, before) = (step, machine::thread_seconds(node.pid())?);
                let start = Instant::now();
                while start.elapsed().as_secs_f64() < bench.options.seconds {
                    search(&mut connection, query, *groups, step)?;
                    step += 1;
                }
                Ok((machine::thread_seconds(node.pid())? - before) * 1e6 / (step - first) as f64)
            })?);
        }
        let title = format!("CPU µs per {name} query, {large} documents against {small}");
        print_row(&title, &micros, GROWTH);
    }
    Ok(())
}

fn writers(bench: &Bench<'_>, layout: &str, Indexed { side, groups }: &Indexed) -> Result<()> {
    // Unlike an `HSET` of the generator's fixed value, this changes an indexed field each time.
    let load = Load::command("HINCRBY {key} stock 1", 1, groups * MATCHES);
    let (mut writes, mut searches) = ([Vec::new(), Vec::new()], Vec::new());
    for at in order(bench.options.rounds, 2) {
        let node = side.leader()?;
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| -> Result<()> {
            let searchers = (at == 0).then(|| scope.spawn(|| paced(node, *groups, &is_done)));
            let sample = load.run(bench, &node.address());
            is_done.store(true, Ordering::Relaxed);
            writes[at].push(sample?.value);
            if let Some(searchers) = searchers {
                searches.push(searchers.join().expect("the searchers do not panic")?);
            }
            Ok(())
        })?;
        side.settle()?;
    }
    let rate = median(&searches).unwrap_or(f64::NAN);
    let title = format!("writes per second on {layout}, with {rate:.0} searches a second and none");
    print_row(&title, &writes, WRITERS);
    ensure!(
        rate >= 0.95 * f64::from(SEARCHES_PER_SECOND),
        "the searches fell behind their rate, so the last ratio is too high"
    );
    Ok(())
}

/// Searches on an even schedule until `is_done`, and returns the searches per second.
fn paced(node: &Server, groups: u64, is_done: &AtomicBool) -> Result<f64> {
    let start = Instant::now();
    let counts = in_parallel(&Vec::from_iter(0..SEARCHERS), |first| {
        let mut connection = Connection::open(node.port, TIMEOUT)?;
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            let step = first + count * SEARCHERS;
            let due = start + Duration::from_secs(step.into()) / SEARCHES_PER_SECOND;
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let (_, query) = QUERIES[step as usize % QUERIES.len()];
            search(&mut connection, query, groups, step.into())?;
            count += 1;
        }
        Ok(count)
    })?;
    Ok(f64::from(counts.iter().sum::<u32>()) / start.elapsed().as_secs_f64())
}

fn print_row(title: &str, samples: &[Vec<f64>; 2], target: Target) {
    let [measured, reference] = samples;
    let ratios: Vec<f64> = measured.iter().zip(reference).map(|(a, b)| a / b).collect();
    let [measured, reference] = [measured, reference].map(|it| median(it).unwrap_or(f64::NAN));
    let cells = target.cells(&ratios);
    println!("| {title} | {measured:.0} | {reference:.0} | {cells} |");
}
