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
/// Each of `--rounds` becomes so many shorter ones, because the speed of a virtual machine drifts within seconds.
const ROUND_PARTS: u32 = 4;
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
const CLUSTER_CLIENTS: &str = "cluster";
const CLIENTS: [&str; 2] = ["ordinary", CLUSTER_CLIENTS];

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
    clients: Vec<&'static str>,
}

impl Default for Selection {
    fn default() -> Selection {
        Selection {
            layouts: vec![Layout(3, 2), Layout(6, 2), LARGEST],
            loads: LOADS.iter().map(|load| load.0).chain([SIXTEEN]).collect(),
            distributions: DISTRIBUTIONS.to_vec(),
            clients: CLIENTS.to_vec(),
        }
    }
}

impl Selection {
    /// Takes the value of `--layouts`, `--loads`, `--clients` or `--distributions`.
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
            "--clients" => self.clients = among(CLIENTS.to_vec())?,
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
    layout: Layout,
    /// Only the control has several, each with its share of the keys.
    clusters: Vec<Cluster>,
    /// Present for cluster clients.
    primaries: Option<Vec<Primary>>,
}

impl Side {
    fn new(layout: Layout, clusters: Vec<Cluster>) -> Side {
        Side {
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

/// [`LARGEST`] as so many independent clusters, which start with their shards.
fn divided(
    build: &Path,
    folder: &Path,
    workload: &Workload,
    clusters: usize,
    has_cluster_port: bool,
) -> Result<Side> {
    let Layout(nodes, shards) = LARGEST;
    let (mut side, keys) = (
        Side::new(LARGEST, Vec::new()),
        workload.keys / clusters as u64,
    );
    for _ in 0..clusters {
        let mut ports = Ports::free(nodes / clusters)?;
        for node in ports.iter_mut().filter(|_| has_cluster_port) {
            node.cluster = Some(free_port()?);
        }
        side.clusters
            .push(filled(build, folder, &ports, shards / clusters, keys)?.0);
        if let Some(port) = ports[0].cluster {
            let primaries = Primary::ask(port, (0..keys).map(key_name))?;
            // A cluster with one shard may show a second primary with a few slots.
            let own = primaries
                .into_iter()
                .filter(|it| it.keys.len() as u64 > keys / 10);
            side.primaries.get_or_insert_default().extend(own);
        }
    }
    Ok(side)
}

fn key_name(number: u64) -> String {
    format!("key:{number:012}")
}

/// Prints the tables. A row in which a request fails shows the error, and fails the subject after the other rows have run.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let (selection, keys) = (&bench.options.capacity, bench.keys(KEYS));
    let folder = bench.folder()?;
    let folder = folder.path();
    let start = |build, nodes, shards| filled(build, folder, &Ports::free(nodes)?, shards, keys);
    let (reference, digest) = start(&bench.piccolo, REFERENCE.0, 1)?;
    let workload = Workload { digest, keys };
    let mut sides = vec![Side::new(REFERENCE, vec![reference])];
    let mut failures = 0;
    let builds = [
        (Some(&bench.piccolo), "this build"),
        (bench.baseline.as_ref(), "the baseline"),
    ];
    let builds = builds
        .into_iter()
        .filter_map(|(build, name)| Some((build?, name)));
    // Idle nodes disturb the others, so only those of one table run at a time.
    for ((build, name), &clients) in
        builds.flat_map(|it| selection.clients.iter().map(move |clients| (it, clients)))
    {
        let (are_routed, has_largest) = (
            clients == CLUSTER_CLIENTS,
            selection.layouts.contains(&LARGEST),
        );
        let loads = Vec::from_iter(LOADS.into_iter().filter(|(load, _)| {
            selection.loads.contains(load)
                && (!are_routed
                    || has_largest && workload.request(load, "uniform", 1).is_routable())
        }));
        if loads.is_empty() {
            eprintln!(
                "SKIPPED capacity for {clients} clients: none of their loads or layouts is selected"
            );
            continue;
        }
        eprintln!("capacity: preparing {name} for {clients} clients");
        if are_routed {
            sides.push(divided(build, folder, &workload, 1, true)?);
        } else {
            for &layout in &selection.layouts {
                let (cluster, _) = start(build, layout.0, 1)?;
                resize(build, &cluster, layout.1, &workload).context(layout)?;
                sides.push(Side::new(layout, vec![cluster]));
            }
        }
        if has_largest {
            sides.push(divided(build, folder, &workload, LARGEST.1, are_routed)?);
        }
        println!(
            "Capacity of {name} for {clients} clients: requests per CPU second of the busiest node, relative to {REFERENCE} of this build \
             with ordinary clients; {} keys, {CLIENTS_PER_NODE} clients per node. A share has the 95 % confidence interval of its median.\n\n\
             | load | keys | nodes:shards | requests/s | per CPU second | CPU of each node, % of a core | capacity | share of the control | target | reached |\n\
             | --- | --- | --- | --: | --: | --- | --: | --: | --- | --- |",
            thousands(workload.keys)
        );
        for load in loads {
            for distribution in &selection.distributions {
                failures += rows(bench, &sides, &workload, load, distribution);
            }
        }
        sides.truncate(1);
        println!();
    }
    if selection.loads.contains(&SIXTEEN) {
        let (many, _) = start(&bench.piccolo, REFERENCE.0, 16)?;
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
    for index in order(ROUND_PARTS * bench.options.rounds, sides.len()) {
        let (servers, clients, request) = &mut sides[index];
        let Ok(rounds) = &mut results[index] else {
            continue;
        };
        let clients = Clients::start(*servers, *clients, request);
        match clients
            .and_then(|clients| clients.measure(bench.options.seconds / f64::from(ROUND_PARTS)))
        {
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
    let driven = sides.iter().map(|side| {
        let clients = CLIENTS_PER_NODE * side.layout.0;
        (side.servers(), clients, request(side))
    });
    let results = alternate(bench, &mut driven.collect::<Vec<_>>());
    let reference = results[0].as_deref().unwrap_or_default();
    let control = sides.iter().position(Side::is_control);
    let control = control.map_or(&[][..], |at| results[at].as_deref().unwrap_or_default());
    for (side, result) in sides.iter().zip(&results) {
        let name = match side.is_control() {
            true => format!("{} times {REFERENCE} (control)", side.clusters.len()),
            false => side.layout.to_string(),
        };
        print!("| {load} | {distribution} | {name} | ");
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
                true =>
                    Target::AtLeast(least).cells_beyond_noise(&ratios(rounds, control, capacity)),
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
