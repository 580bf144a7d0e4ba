//! JSON documents: speed and memory against RedisJSON, and the cost of a change against the size of the document.

use std::thread;

use anyhow::{Result, ensure};

use super::comparison::Comparison;
use super::load::{self, Load};
use super::results::{Metric, Role, Unit};
use super::sides::{Layout, Program, Side, TIMEOUT};
use super::table::{Target, median, thousands};
use super::{Bench, given};
use crate::ask::{Answer, Connection};
use crate::servers::{Fsync, Recipe};

const KEYS: u64 = 50_000;
const CHANGES: usize = 50_000;
const SCRIPT: &str = "return redis.call('JSON.SET', KEYS[1], ARGV[1], ARGV[2])";

/// A document of 1 KB without spaces. About half of its strings contain the `id`, and all documents share the others.
fn order(id: &str) -> String {
    let item = |at| {
        format!(
            r#"{{"sku":"{id}-{at}","name":"Stainless-steel-bottle","price":1{at}.95,"quantity":{at},"gift":false}}"#
        )
    };
    let items = (1..=8).map(item).collect::<Vec<_>>().join(",");
    format!(
        r#"{{"id":"{id}","created":1798761600000,"customer":{{"name":"Customer-{id}","email":"{id}@example.com","city":"Lisbon"}},"tags":["web","priority"],"coupon":null,"items":[{items}]}}"#
    )
}

/// Against the server that `PICCOLO_ORACLE_MODULES` names.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let Some(peer) = given("PICCOLO_ORACLE_MODULES")? else {
        eprintln!("SKIPPED json: PICCOLO_ORACLE_MODULES names no server with RedisJSON");
        return Ok(());
    };
    let (bench, mut programs) = (comparison.bench, comparison.programs.to_vec());
    programs.retain(|it| it.role != Role::Peer);
    programs.push(Program::peer(peer)?);
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "{} documents of 1 KB; each write is synced, and both logs are compacted.",
        thousands(keys)
    );
    let start = |program| Side::start(bench, program, Layout::Logged(Fsync::Always));
    let sides: Vec<Side> = programs.iter().map(start).collect::<Result<_>>()?;
    let memory = Metric::new("`used_memory` per document", Unit::Bytes).aiming_at(1.0);
    comparison.measure(memory, &sides, |side| {
        let mut connection = Connection::open(side.leader()?.port, TIMEOUT)?;
        connection.ask("FLUSHALL SYNC")?;
        let mut used = || -> Result<f64> {
            side.settle()?;
            Ok(connection.info("memory", "used_memory")?.parse()?)
        };
        let before = used()?;
        let ids = (0..keys).map(|number| format!("{number:012}"));
        let fill = ids.map(|id| format!("JSON.SET key:{id} $ '{}'", order(&id)));
        load::send(side.leader()?, fill)?;
        Ok(((used()? - before) / keys as f64).into())
    })?;
    let set = format!("JSON.SET {{key}} $ {}", order("{digits}"));
    for (name, command, aim) in [
        ("JSON.GET", "JSON.GET {key} $", Some(1.5)),
        ("JSON.SET", &set, Some(1.5)),
        (
            "JSON.GET of a member",
            "JSON.GET {key} $.items[3].price",
            None,
        ),
        (
            "JSON.NUMINCRBY",
            "JSON.NUMINCRBY {key} $.items[3].quantity 1",
            None,
        ),
    ] {
        let metric = Metric::new(format!("{name}, pipeline 16"), Unit::Commands).aiming_at(aim);
        comparison.throughput(metric, &sides, Load::command(command, 16, keys))?;
    }
    Ok(())
}

/// A document of that many records of about 50 bytes.
fn records(is_array: bool, count: usize) -> String {
    let record = |at| match is_array {
        true => format!(r#"{{"name":"record {at:06}","count":0,"active":true}}"#),
        false => format!(r#""r{at:06}":{{"name":"record {at:06}","count":0}}"#),
    };
    let all = (0..count).map(record).collect::<Vec<_>>().join(",");
    match is_array {
        true => format!("[{all}]"),
        false => format!("{{{all}}}"),
    }
}

/// Prints the CPU time of a change to a random member of a 10 MB document, over that in a 10 KB one on the same node.
pub(super) fn changes(bench: &Bench<'_>) -> Result<()> {
    const COUNTS: [usize; 2] = [220_000, 220];
    println!("| JSON.SET of a member, µs | 10 MB | 10 KB | ratio | target | reached |");
    println!("| --- | --: | --: | --: | --- | --- |");
    for (mode, is_script, has_snapshots) in [
        ("plain", false, false),
        ("in a script", true, false),
        ("during snapshots", false, true),
    ] {
        let directory = bench.folder()?;
        let recipe = Recipe::piccolo(&bench.piccolo, directory.path().join("node"), Fsync::Never)?;
        let node = recipe.start(0)?;
        let call = match is_script {
            true => format!("EVALSHA {} 1", load::script(&node, SCRIPT)?),
            false => "JSON.SET".to_owned(),
        };
        for (shape, is_array) in [("object", false), ("array", true)] {
            for count in COUNTS {
                let (key, text) = (count.to_string(), records(is_array, count));
                let words = ["JSON.SET", &key, "$", &text].map(str::as_bytes);
                let reply = Connection::open(node.port, TIMEOUT)?.call(&words)?;
                ensure!(
                    reply == Answer::Simple("OK".into()),
                    "JSON.SET returned {reply:?}"
                );
            }
            let mut times = [Vec::new(), Vec::new()];
            for (run, side) in super::comparison::order(bench.options.rounds, 2).enumerate() {
                let count = COUNTS[side];
                let change = |step: usize| match (is_array, step * 104_729 % count) {
                    (true, at) => format!("{call} {count} $[{at}].count {step}"),
                    (false, at) => format!("{call} {count} $.r{at:06}.count {step}"),
                };
                let calls: Vec<String> = (run * CHANGES..).take(CHANGES).map(change).collect();
                let before = super::machine::thread_seconds(node.pid())?;
                thread::scope(|scope| {
                    let writer = scope.spawn(|| load::send(&node, calls.into_iter()));
                    while has_snapshots && !writer.is_finished() {
                        load::send(&node, ["SAVE".to_owned()].into_iter())?;
                    }
                    writer.join().expect("the writer does not panic")
                })?;
                let seconds = super::machine::thread_seconds(node.pid())? - before;
                times[side].push(seconds * 1e6 / CHANGES as f64);
            }
            let ratios: Vec<f64> = times[0].iter().zip(&times[1]).map(|(a, b)| a / b).collect();
            let [large, small] = times.map(|it| median(&it).unwrap_or(f64::NAN));
            let cells = Target::AtMost(3.0).cells_beyond_noise(&ratios);
            println!("| {shape}, {mode} | {large:.1} | {small:.1} | {cells} |");
        }
        if has_snapshots {
            let made = node.log()?.matches("made a snapshot").count();
            ensure!(made > 0, "the node made no snapshot");
            println!("\n{made} snapshots were made meanwhile.");
        }
    }
    Ok(())
}
