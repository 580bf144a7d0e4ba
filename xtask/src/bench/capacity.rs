//! What a cluster gains by growing. On one machine the total throughput cannot rise, so this measures *capacity*: requests per
//! CPU second of the busiest node, relative to three nodes with one shard. It is a model of separate machines.
//!
//! The model penalizes many processes on few cores. Its *control* shows by how much: three independent clusters, which scale perfectly.

mod clients;
mod routes;

use std::fmt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use self::clients::{Clients, Request, Round, Servers};
use self::routes::Primary;
use super::Bench;
use super::cluster::{Cluster, Ports};
use super::comparison::order;
use super::load::VALUE_BYTES;
use super::sides::TIMEOUT;
use super::table::{Target, median, spread, thousands};
use crate::ask::{Answer, Connection};
use crate::run::{output, program};
use crate::servers::free_port;

const KEYS: u64 = 200_000;
const CLIENTS_PER_NODE: usize = 48;
/// How long the job load runs before a resize.
const OBSERVED_SECONDS: f64 = 2.0;
/// The layout that all others are compared with.
const REFERENCE: Layout = Layout(3, 1);
/// The layout that has a control, and targets.
const LARGEST: Layout = Layout(9, 3);
/// The life of a job in one script. Like BullMQ's, it does not declare the job's own key.
const JOB: &str = "\
    local id = redis.call('INCR', KEYS[1]) \
    redis.call('HSET', ARGV[1] .. id, 'data', ARGV[2]) \
    redis.call('LPUSH', KEYS[2], id) \
    redis.call('RPOPLPUSH', KEYS[2], KEYS[3]) \
    redis.call('LREM', KEYS[3], 1, id) \
    return redis.call('DEL', ARGV[1] .. id)";

/// The names for `--loads`, with the least share of the control at [`LARGEST`], for ordinary clients and uniform keys.
const LOADS: [(&str, f64); 5] = [
    ("set", 0.7),
    ("set-pipeline", 0.5),
    ("get-pipeline", 0.55),
    ("mset", 0.51),
    ("jobs", 1.0),
];
/// The same for cluster clients and all loads.
const CLUSTER_CLIENTS_LEAST: f64 = 0.9;
/// The share of these targets that holds for Zipf keys.
const ZIPF_SHARE: f64 = 0.8;
/// The name for `--loads` of the comparisons on three nodes with 16 shards.
const SIXTEEN: &str = "16-shards";
const DISTRIBUTIONS: [&str; 2] = ["uniform", "zipf"];

/// Numbers of nodes and of shards.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Layout(usize, usize);

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0, self.1)
    }
}

/// The cells to measure.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Selection {
    layouts: Vec<Layout>,
    loads: Vec<&'static str>,
    distributions: Vec<&'static str>,
}

impl Default for Selection {
    fn default() -> Selection {
        Selection {
            layouts: vec![Layout(3, 2), Layout(6, 2), LARGEST],
            loads: LOADS.iter().map(|load| load.0).chain([SIXTEEN]).collect(),
            distributions: DISTRIBUTIONS.to_vec(),
        }
    }
}

impl Selection {
    /// Takes the value of `--layouts`, `--loads` or `--distributions`.
    pub(super) fn set(&mut self, option: &str, list: &str) -> std::result::Result<(), String> {
        let among = |known: Vec<&'static str>| {
            let find = |name| known.iter().copied().find(|each| *each == name);
            let names: Option<_> = list.split(',').map(find).collect();
            names.ok_or_else(|| format!("{option} takes {}; not `{list}`", known.join(", ")))
        };
        let layout = |text: &str| {
            let (nodes, shards) = text.split_once(':')?;
            let layout = Layout(nodes.parse().ok()?, shards.parse().ok()?);
            (layout.0 > 0 && layout.1 > 0).then_some(layout)
        };
        match option {
            "--loads" => self.loads = among(Selection::default().loads)?,
            "--distributions" => self.distributions = among(DISTRIBUTIONS.to_vec())?,
            _ => {
                let layouts: Option<_> = list.split(',').map(layout).collect();
                self.layouts =
                    layouts.ok_or_else(|| format!("{option} takes NODES:SHARDS; not `{list}`"))?;
            }
        }
        Ok(())
    }
}

/// What a row of the table measures.
struct Side {
    name: String,
    layout: Layout,
    /// Only the control has several, each with its share of the keys.
    clusters: Vec<Cluster>,
    /// Present for cluster clients.
    primaries: Option<Vec<Primary>>,
}

impl Side {
    fn new(name: String, layout: Layout, clusters: Vec<Cluster>) -> Side {
        Side {
            name,
            layout,
            clusters,
            primaries: None,
        }
    }

    fn is_control(&self) -> bool {
        self.clusters.len() > 1
    }

    fn servers(&self) -> Servers<'_> {
        Servers {
            clusters: &self.clusters,
            primaries: self.primaries.as_deref(),
        }
    }
}

/// The control of [`LARGEST`]; and that layout and a control with cluster clients.
fn companions(bench: &Bench<'_>, folder: &Path, workload: &Workload) -> Result<[Side; 3]> {
    let Layout(nodes, shards) = LARGEST;
    eprintln!("capacity: preparing the controls, and {LARGEST} for cluster clients");
    let side = |name: String, clusters: usize, has_cluster_port: bool| {
        let (mut side, keys) = (
            Side::new(name, LARGEST, Vec::new()),
            workload.keys / clusters as u64,
        );
        for _ in 0..clusters {
            let mut ports = Ports::free(nodes / clusters)?;
            for node in ports.iter_mut().filter(|_| has_cluster_port) {
                node.cluster = Some(free_port()?);
            }
            side.clusters
                .push(filled(&bench.piccolo, folder, &ports, shards / clusters, keys)?.0);
            if let Some(port) = ports[0].cluster {
                let primaries = Primary::ask(port, (0..keys).map(key_name))?;
                // A cluster with one shard may show a second primary with a few slots.
                let own = primaries
                    .into_iter()
                    .filter(|it| it.keys.len() as u64 > keys / 10);
                side.primaries.get_or_insert_default().extend(own);
            }
        }
        anyhow::Ok(side)
    };
    let control = format!("{shards} times {REFERENCE} (control)");
    Ok([
        side(control.clone(), shards, false)?,
        side(format!("{LARGEST}, cluster clients"), 1, true)?,
        side(format!("{control}, cluster clients"), shards, true)?,
    ])
}

fn key_name(number: u64) -> String {
    format!("key:{number:012}")
}

/// Prints the tables. A row in which a request fails shows the error, and fails the subject after the other rows have run.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let builds: Vec<&Path> = [&bench.piccolo]
        .into_iter()
        .chain(&bench.baseline)
        .map(|path| path.as_path())
        .collect();
    let selection = &bench.options.capacity;
    let folder = bench.folder()?;
    let keys = bench.keys(KEYS);
    let start =
        |build, nodes, shards| filled(build, folder.path(), &Ports::free(nodes)?, shards, keys);
    let (reference, digest) = start(builds[0], REFERENCE.0, 1)?;
    let workload = Workload { digest, keys };
    let mut sides = vec![Side::new(REFERENCE.to_string(), REFERENCE, vec![reference])];
    let mut failures = 0;
    if selection.loads.iter().any(|load| *load != SIXTEEN) {
        for (number, build) in builds.iter().enumerate() {
            for &layout in &selection.layouts {
                let name = format!("{layout}{}", if number > 0 { ", baseline" } else { "" });
                eprintln!("capacity: preparing {name}");
                let (cluster, _) = start(build, layout.0, 1)?;
                resize(build, &cluster, layout.1, &workload).with_context(|| name.clone())?;
                sides.push(Side::new(name, layout, vec![cluster]));
            }
        }
        if selection.layouts.contains(&LARGEST) {
            sides.extend(companions(bench, folder.path(), &workload)?);
        }
        println!(
            "Capacity: requests per CPU second of the busiest node, relative to {REFERENCE}; {} keys, {CLIENTS_PER_NODE} clients per node.\n\n\
             | load | keys | nodes:shards | requests/s | per CPU second | CPU of each node, % of a core | capacity | share of the control | target | reached |\n\
             | --- | --- | --- | --: | --: | --- | --: | --: | --- | --- |",
            thousands(workload.keys)
        );
        for load in LOADS.iter().filter(|it| selection.loads.contains(&it.0)) {
            for distribution in &selection.distributions {
                failures += rows(bench, &sides, &workload, *load, distribution);
            }
        }
        sides.truncate(1);
        println!();
    }
    if selection.loads.contains(&SIXTEEN) {
        let (many, _) = start(builds[0], REFERENCE.0, 16)?;
        sixteen_shards(bench, &many, &sides[0].clusters[0], &workload)?;
    }
    ensure!(failures == 0, "requests failed in {failures} rows");
    Ok(())
}

struct Workload {
    /// Of [`JOB`].
    digest: String,
    keys: u64,
}

impl Workload {
    /// `clusters` share the keys.
    fn request(&self, load: &str, distribution: &str, clusters: usize) -> Request {
        let (key, value) = ("key:############", "v".repeat(VALUE_BYTES as usize));
        let multi = |key: &str| {
            let set = format!("SET {key} {value}");
            vec!["MULTI".to_owned(), set.clone(), set, "EXEC".to_owned()]
        };
        let commands = match load {
            "set" => vec![format!("SET {key} {value}")],
            "set-pipeline" => vec![format!("SET {key} {value}"); 16],
            "get-pipeline" => vec![format!("GET {key}"); 16],
            "mset" => vec![format!("MSET{}", format!(" {key} {value}").repeat(4))],
            "jobs" => vec![format!(
                "EVALSHA {} 3 jobs:q?:id jobs:q?:wait jobs:q?:active jobs:q?: {value}",
                self.digest
            )],
            "multi" => multi(key),
            "tagged-multi" => multi(&format!("{{?}}{key}")),
            other => unreachable!("there is no load {other}"),
        };
        Request::new(
            &commands,
            self.keys / clusters as u64,
            distribution == "zipf",
        )
    }
}

/// A new cluster that has so many keys and the script, and the script's digest.
fn filled(
    build: &Path,
    folder: &Path,
    ports: &[Ports],
    shards: usize,
    keys: u64,
) -> Result<(Cluster, String)> {
    let setting = format!("cluster.shards={shards}");
    let cluster = Cluster::piccolo_at(build, folder, ports, &[&setting], &[])?;
    wait_until_balanced(&cluster, shards)?;
    let mut connection = Connection::open(cluster.nodes[0].port, TIMEOUT)?;
    let value = "v".repeat(VALUE_BYTES as usize);
    for first in (0..keys).step_by(1000) {
        let numbers = first..keys.min(first + 1000);
        let sets = numbers.map(|number| format!("SET {} {value}", key_name(number)));
        connection.ask_all(&sets.collect::<Vec<_>>())?;
    }
    match connection.call(&[b"SCRIPT", b"LOAD", JOB.as_bytes()])? {
        Answer::Bulk(digest) => Ok((cluster, digest)),
        other => bail!("SCRIPT LOAD was answered with {other:?}"),
    }
}

/// Runs the job load, and resizes while one client per node keeps it up.
fn resize(build: &Path, cluster: &Cluster, shards: usize, workload: &Workload) -> Result<()> {
    let (nodes, mut jobs) = (cluster.nodes.len(), workload.request("jobs", "uniform", 1));
    let servers = Servers::of(cluster);
    Clients::start(servers, CLIENTS_PER_NODE * nodes, &mut jobs)?.measure(OBSERVED_SECONDS)?;
    let mut command = program(build);
    command.args(["shard", "resize", &shards.to_string()]);
    command.args(["--address", &cluster.nodes[0].address]);
    let printed = thread::scope(|scope| {
        let mut clients = Clients::start(servers, nodes, &mut jobs)?;
        let resize = scope.spawn(|| output(&mut command));
        clients.run_while(|_| !resize.is_finished())?;
        clients.finish()?;
        resize.join().expect("running a program does not panic")
    })?;
    eprint!("{printed}");
    wait_until_balanced(cluster, shards)
}

/// Waits until the cluster has so many shards, and their replicas and leaders are even over the nodes, within one.
fn wait_until_balanced(cluster: &Cluster, shards: usize) -> Result<()> {
    cluster.wait(|node| {
        let Answer::Bulk(text) = Connection::open(node.port, TIMEOUT)?.ask("PICCOLO STATUS")?
        else {
            return Ok(false);
        };
        let status: Value = serde_json::from_str(&text)?;
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let (nodes, all) = (list(&status["nodes"]), list(&status["shards"]));
        let is_even = |names: Vec<Value>, per_shard: usize| {
            let count = |node: &Value| names.iter().filter(|name| **name == node["name"]).count();
            let (total, counts) = (shards * per_shard, nodes.iter().map(count));
            let fair = total / nodes.len()..=total.div_ceil(nodes.len());
            counts.clone().sum::<usize>() == total && counts.clone().all(|it| fair.contains(&it))
        };
        let leaders = all.iter().map(|shard| shard["leader_name"].clone());
        let voters = all.iter().flat_map(|shard| list(&shard["voters"]));
        Ok(status["resize"].is_null()
            && all.iter().all(|shard| list(&shard["learners"]).is_empty())
            && is_even(leaders.collect(), 1)
            && is_even(
                voters.map(|voter| voter["name"].clone()).collect(),
                nodes.len().min(3),
            ))
    })
}

/// Measures each cluster with its number of clients and its request, in alternating rounds. One that fails takes no further part.
fn alternate(
    bench: &Bench<'_>,
    sides: &mut [(Servers<'_>, usize, Request)],
) -> Vec<Result<Vec<Round>>> {
    let mut results: Vec<Result<Vec<Round>>> = sides.iter().map(|_| Ok(Vec::new())).collect();
    for index in order(bench.options.rounds, sides.len()) {
        let (servers, clients, request) = &mut sides[index];
        let Ok(rounds) = &mut results[index] else {
            continue;
        };
        let clients = Clients::start(*servers, *clients, request);
        match clients.and_then(|clients| clients.measure(bench.options.seconds)) {
            Ok(round) => rounds.push(round),
            Err(error) => results[index] = Err(error),
        }
        // The followers' last work must not slow the next round.
        thread::sleep(Duration::from_millis(100));
    }
    results
}

fn middle(rounds: &[Round], figure: impl Fn(&Round) -> f64) -> f64 {
    median(&rounds.iter().map(figure).collect::<Vec<_>>()).expect("there is a round")
}

fn ratios(ours: &[Round], theirs: &[Round], figure: impl Fn(&Round) -> f64) -> Vec<f64> {
    let pairs = ours.iter().zip(theirs);
    pairs.map(|(a, b)| figure(a) / figure(b)).collect()
}

fn rate(round: &Round) -> f64 {
    round.requests / round.seconds
}

fn capacity(round: &Round) -> f64 {
    round.requests / round.cpu_seconds.iter().copied().fold(0.0, f64::max)
}

/// Prints a row for each side, and returns how many of them failed.
fn rows(
    bench: &Bench<'_>,
    sides: &[Side],
    workload: &Workload,
    (load, least): (&str, f64),
    distribution: &str,
) -> usize {
    let request = |side: &Side| workload.request(load, distribution, side.clusters.len());
    let takes_part = |side: &&Side| side.primaries.is_none() || request(side).is_routable();
    let sides: Vec<&Side> = sides.iter().filter(takes_part).collect();
    let driven = sides.iter().map(|side| {
        let clients = CLIENTS_PER_NODE * side.layout.0;
        (side.servers(), clients, request(side))
    });
    let results = alternate(bench, &mut driven.collect::<Vec<_>>());
    let reference = results[0].as_deref().unwrap_or_default();
    for (side, result) in sides.iter().zip(&results) {
        let is_own =
            |it: &&Side| it.is_control() && it.primaries.is_some() == side.primaries.is_some();
        let control = sides.iter().position(is_own);
        let control = control.map_or(&[][..], |at| results[at].as_deref().unwrap_or_default());
        print!("| {load} | {distribution} | {} | ", side.name);
        let rounds = match result {
            Ok(rounds) => rounds,
            Err(error) => {
                println!("| | | **failed**: {error:#} | | | |");
                continue;
            }
        };
        let share = |node| middle(rounds, |it| 100.0 * it.cpu_seconds[node] / it.seconds);
        let shares: Vec<String> = (0..side.layout.0)
            .map(|node| format!("{:.0}", share(node)))
            .collect();
        let mut least = side
            .primaries
            .as_ref()
            .map_or(least, |_| CLUSTER_CLIENTS_LEAST);
        if distribution == "zipf" {
            least = (100.0 * ZIPF_SHARE * least).round() / 100.0;
        }
        println!(
            "{} | {} | {} | {} | {} |",
            thousands(middle(rounds, rate) as u64),
            thousands(middle(rounds, capacity) as u64),
            shares.join(" "),
            spread(&ratios(rounds, reference, capacity), 2).unwrap_or_default(),
            match side.layout == LARGEST && !side.is_control() {
                true => Target::AtLeast(least).cells(&ratios(rounds, control, capacity)),
                false => "| |".to_owned(),
            }
        );
    }
    results.iter().filter(|result| result.is_err()).count()
}

/// Prints what pipelines and transactions cost where nearly all of them span shards.
fn sixteen_shards(
    bench: &Bench<'_>,
    many: &Cluster,
    one: &Cluster,
    workload: &Workload,
) -> Result<()> {
    let row = |name, sides: [(&Cluster, &str); 2], clients, figure: fn(&Round) -> f64, target| {
        let mut sides = sides.map(|(it, load)| {
            (
                Servers::of(it),
                clients,
                workload.request(load, "uniform", 1),
            )
        });
        let results = alternate(bench, &mut sides).into_iter();
        let results = results.collect::<Result<Vec<_>>>().context(name)?;
        println!(
            "| {name} | {clients} | {} | {} | {} |",
            thousands(middle(&results[0], figure) as u64),
            thousands(middle(&results[1], figure) as u64),
            Target::cells(target, &ratios(&results[0], &results[1], figure))
        );
        Ok(())
    };
    println!(
        "Three nodes with 16 shards.\n\n| load | clients | result | compared with | ratio | target | reached |\n\
         | --- | --: | --: | --: | --: | --- | --- |"
    );
    row(
        "pipelined SETs per second, against one shard",
        [(many, "set-pipeline"), (one, "set-pipeline")],
        CLIENTS_PER_NODE * REFERENCE.0,
        rate,
        Target::AtLeast(0.5),
    )?;
    row(
        "MULTI of two SETs, median µs, against one hash tag",
        [(many, "multi"), (many, "tagged-multi")],
        1,
        |round| round.latency * 1e6,
        Target::AtMost(2.0),
    )
}
