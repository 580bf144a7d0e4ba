//! Data larger than memory, beside Kvrocks. Each server has its own memory cap, and syncs each write.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::cgroup::Cgroup;
use super::comparison::order;
use super::disk::allocated_bytes;
use super::load::Load;
use super::machine::cpu_seconds;
use super::sides::{TIMEOUT, in_parallel, shards_led, wait_until};
use super::table::{Target, median, thousands};
use super::{Bench, given};
use crate::ask::{Answer, Connection};
use crate::servers::{Fsync, Recipe, Server};
use crate::tools::Tools;
use crate::workspace::Workspace;

const CAP_BYTES: u64 = 512 << 20;
const KEYS: u64 = 1_000_000;
const KEY_BYTES: u64 = 16;
const VALUE_BYTES: u64 = 2048;
/// Just large enough to spill.
const SMALL_BYTES: u64 = 300;
/// It is far above the data, so that it forces no compaction.
const TIERING: &str = "--set tiering.disk_limit=1000GiB";
/// Its caches fit the cap, and a cold read fetches a small block.
const KVROCKS: &str = "--rocksdb.write_options.sync yes --rocksdb.block_cache_size 192 --rocksdb.write_buffer_size 32 \
    --rocksdb.max_write_buffer_number 3 --rocksdb.block_size 4096 --rocksdb.compression no";

type Part = fn(&Run<'_>, &Path) -> Result<()>;

/// The names for `--parts`.
const PARTS: [(&str, Part); 5] = [
    ("reads", reads),
    ("hot", hot),
    ("memory", memory),
    ("disk", disk),
    ("failover", failover),
];

/// Reads the value of `--parts`.
pub(super) fn parts(list: &str) -> Result<Vec<&'static str>, String> {
    let names = PARTS.map(|(name, _)| name);
    let known = list
        .split(',')
        .map(|name| names.into_iter().find(|it| *it == name));
    known
        .collect::<Option<_>>()
        .ok_or_else(|| format!("--parts takes {}; not `{list}`", names.join(", ")))
}

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let random = RandomState::new();
    let run = Run {
        bench,
        keys: bench.keys(KEYS),
        noise: (0..1 << 19)
            .flat_map(|it| random.hash_one(it).to_le_bytes())
            .collect(),
        seed: Cell::new(0),
    };
    ensure!(run.keys >= 20_000, "tiering needs --keys of at least 20000");
    println!(
        "{} keys with {VALUE_BYTES} random bytes; each server is capped at {} MiB and syncs each write.\n",
        thousands(run.keys),
        CAP_BYTES >> 20
    );
    println!("| tiering | Piccolo | compared with | result | target | reached |");
    println!("| --- | --: | --: | --: | --- | --- |");
    let (selected, mut failed) = (&bench.options.parts, Vec::new());
    for (name, part) in PARTS {
        if selected.is_empty() || selected.contains(&name) {
            eprintln!("tiering: {name}");
            failed.extend(
                part(&run, bench.folder()?.path())
                    .err()
                    .map(|it| format!("{name}: {it:#}")),
            );
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

struct Run<'r> {
    bench: &'r Bench<'r>,
    keys: u64,
    /// Values are slices of this, which is longer than the window of a fast compressor.
    noise: Vec<u8>,
    /// A round that repeated the keys of the last would find them in memory.
    seed: Cell<u64>,
}

impl Run<'_> {
    fn piccolo(&self, directory: &Path, name: &str) -> Result<Recipe> {
        Recipe::piccolo(&self.bench.piccolo, directory.join(name), Fsync::Always)
    }

    /// Sets each key once. Kvrocks would sync each command of a pipeline, hence `MSET`.
    fn fill(&self, server: &Server, keys: u64, value_bytes: u64) -> Result<()> {
        const BATCH: u64 = 200;
        const CLIENTS: [u64; 4] = [0, 1, 2, 3];
        let (port, noise) = (server.port, &self.noise);
        in_parallel(&CLIENTS, |client| {
            let mut connection = Connection::open(port, TIMEOUT)?;
            let mut values = noise[*client as usize..]
                .chunks_exact(value_bytes as usize)
                .cycle();
            for first in (client * BATCH..keys).step_by(CLIENTS.len() * BATCH as usize) {
                let names: Vec<_> = (first..keys.min(first + BATCH))
                    .map(|it| format!("key:{it:012}"))
                    .collect();
                let mut words = vec![&b"MSET"[..]];
                for (name, value) in names.iter().zip(&mut values) {
                    words.extend([name.as_bytes(), value]);
                }
                let reply = connection.call(&words)?;
                ensure!(
                    reply == Answer::Simple("OK".into()),
                    "MSET returned {reply:?}"
                );
            }
            Ok(())
        })
        .map(drop)
    }

    /// Fills Piccolo, and checks that most values spill. Few keys need a `maxmemory` for that.
    fn fill_beyond_memory(&self, server: &Server, keys: u64) -> Result<()> {
        if keys * VALUE_BYTES < CAP_BYTES / 2 * 3 {
            eprintln!(
                "tiering: the data is too small for the cap, so Piccolo alone gets a maxmemory"
            );
            set_maxmemory(server, keys * VALUE_BYTES / 3)?;
        }
        self.fill(server, keys, VALUE_BYTES)?;
        wait_until_cold(server, keys / 2)
    }

    /// GETs per second.
    fn gets(&self, server: &Server, gets: Gets, seconds: f64) -> Result<f64> {
        let seed = self.seed.replace(self.seed.get() + 1).to_string();
        let mut options = vec!["--seed", &seed];
        options.extend(gets.is_zipf.then_some("--zipf"));
        let load = Load::op("get", gets.pipeline, gets.keys);
        Ok(load
            .run_with(self.bench, &server.address(), seconds, &options)?
            .value)
    }

    /// Warms both servers up, and alternates their rounds, each divided into that many. The other server is suspended meanwhile.
    fn compare(
        &self,
        servers: [&Server; 2],
        gets: Gets,
        slices: u32,
        warm_up: f64,
    ) -> Result<[Vec<f64>; 2]> {
        let options = self.bench.options;
        let round = |side: usize, length: f64| -> Result<f64> {
            servers[1 - side].suspend()?;
            let rate = self.gets(servers[side], gets, (length * options.seconds).max(0.01))?;
            servers[1 - side].resume()?;
            Ok(rate)
        };
        round(0, warm_up)?;
        round(1, warm_up)?;
        let mut rates = [Vec::new(), Vec::new()];
        for side in order(options.rounds * slices, 2) {
            rates[side].push(round(side, 0.6 / f64::from(slices))?);
        }
        Ok(rates)
    }
}

#[derive(Clone, Copy)]
struct Gets {
    keys: u64,
    pipeline: u32,
    is_zipf: bool,
}

fn reads(run: &Run<'_>, directory: &Path) -> Result<()> {
    let program =
        given("PICCOLO_KVROCKS")?.map_or_else(|| Tools::kvrocks(&Workspace::load()?), Ok)?;
    let (keys, caps) = (run.keys, [Cgroup::new(CAP_BYTES)?, Cgroup::new(CAP_BYTES)?]);
    let kvrocks = Recipe::kvrocks(&program, directory.join("kvrocks")).with_arguments(KVROCKS);
    let kvrocks = caps[0].confine(kvrocks).start(0)?;
    run.fill(&kvrocks, keys, VALUE_BYTES)
        .context("filling Kvrocks")?;
    let piccolo = caps[1]
        .confine(run.piccolo(directory, "on")?.with_arguments(TIERING))
        .start(0)?;
    run.fill_beyond_memory(&piccolo, keys)?;
    settle(&kvrocks)?;
    settle(&piccolo)?;
    for (name, is_zipf, pipeline, aim) in [
        ("uniform", false, 1, 1.0),
        ("Zipf", true, 1, 2.0),
        ("Zipf", true, 16, 2.0),
    ] {
        let rates = run.compare(
            [&piccolo, &kvrocks],
            Gets {
                keys,
                pipeline,
                is_zipf,
            },
            2,
            2.0,
        )?;
        let cells = Target::AtLeast(aim).cells_beyond_noise(&ratios(&rates));
        print_rates(
            &format!("GET/s of {name} keys, pipeline {pipeline}"),
            "Kvrocks",
            &rates,
            &cells,
        );
    }
    Ok(())
}

fn hot(run: &Run<'_>, directory: &Path) -> Result<()> {
    let keys = run.keys.min(100_000);
    let on = run
        .piccolo(directory, "on")?
        .with_arguments(TIERING)
        .start(0)?;
    let off = run.piccolo(directory, "off")?.start(0)?;
    run.fill(&on, keys, SMALL_BYTES)?;
    run.fill(&off, keys, SMALL_BYTES)?;
    let measure = |name: &str| -> Result<()> {
        let loads = number(&on, "tiering_loads")?;
        let rates = run.compare(
            [&on, &off],
            Gets {
                keys,
                pipeline: 16,
                is_zipf: false,
            },
            6,
            0.2,
        )?;
        ensure!(
            number(&on, "tiering_loads")? == loads,
            "hot keys were read from disk"
        );
        let cells = Target::AtLeast(0.9).cells_beyond_noise(&ratios(&rates));
        print_rates(
            &format!("GET/s of hot keys, {name}"),
            "tiering off",
            &rates,
            &cells,
        );
        Ok(())
    };
    measure("never spilled")?;
    set_maxmemory(&on, keys * SMALL_BYTES / 3)?;
    wait_until_cold(&on, keys / 10 * 9)?;
    set_maxmemory(&on, 0)?;
    settle(&on)?;
    super::load::send(&on, (0..keys).map(|it| format!("GET key:{it:012}")))?;
    measure("loaded from disk")
}

fn memory(run: &Run<'_>, directory: &Path) -> Result<()> {
    let node = run.piccolo(directory, "cold")?.all_cold().start(0)?;
    let sizes = || -> Result<[u64; 2]> {
        settle(&node)?;
        Connection::open(node.port, TIMEOUT)?.ask_all(&["MEMORY PURGE".into()])?;
        Ok([
            number(&node, "used_memory")?,
            number(&node, "used_memory_rss")?,
        ])
    };
    let before = sizes()?;
    run.fill(&node, run.keys, SMALL_BYTES)?;
    wait_until_cold(&node, run.keys)?;
    let after = sizes()?;
    for (at, name) in ["`used_memory`", "resident memory"].into_iter().enumerate() {
        let bytes = after[at].saturating_sub(before[at]);
        let cells = Target::AtMost(96.0).cells_of(&[bytes as f64 / run.keys as f64], 1);
        println!(
            "| {name}, bytes per cold key | {} MiB | | {cells} |",
            bytes >> 20
        );
    }
    Ok(())
}

fn disk(run: &Run<'_>, directory: &Path) -> Result<()> {
    let (keys, cap) = (run.keys / 2, Cgroup::new(CAP_BYTES)?);
    let node = cap
        .confine(run.piccolo(directory, "on")?.with_arguments(TIERING))
        .start(0)?;
    run.fill_beyond_memory(&node, keys)?;
    for _ in 0..5 {
        run.fill(&node, keys, VALUE_BYTES)?;
    }
    let (data, at_once) = (
        keys * (KEY_BYTES + VALUE_BYTES),
        allocated_bytes(directory)?,
    );
    settle(&node)?;
    for (name, bytes) in [
        ("at once", at_once),
        ("at rest", allocated_bytes(directory)?),
    ] {
        let cells = Target::AtMost(2.0).cells(&[bytes as f64 / data as f64]);
        println!(
            "| disk use after five overwrites, {name} | {} MiB | data: {} MiB | {cells} |",
            bytes >> 20,
            data >> 20
        );
    }
    Ok(())
}

fn failover(run: &Run<'_>, directory: &Path) -> Result<()> {
    const AFTER_SECONDS: f64 = 5.0;
    /// The generator adds a fifth to a short round, to warm up.
    const WARM_UP: f64 = 0.2;
    let (keys, options) = (run.keys / 2, run.bench.options);
    let gets = Gets {
        keys,
        pipeline: 1,
        is_zipf: true,
    };
    let caps = [
        Cgroup::new(CAP_BYTES)?,
        Cgroup::new(CAP_BYTES)?,
        Cgroup::new(CAP_BYTES)?,
    ];
    let recipes = Recipe::piccolo_nodes(&run.bench.piccolo, directory, Fsync::Always, 3)?;
    let mut recipes: Vec<_> = (caps.iter().zip(recipes))
        .map(|(cap, it)| cap.confine(it.with_arguments(TIERING)))
        .collect();
    let mut nodes = in_parallel(&recipes, |it| it.start(0))?;
    run.fill_beyond_memory(&nodes[leader(&nodes)?], keys)?;
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..options.rounds.div_ceil(2) {
        in_parallel(&nodes, settle)?;
        let old = leader(&nodes)?;
        run.gets(&nodes[old], gets, 4.0 * options.seconds)?;
        rates[1].push(run.gets(&nodes[old], gets, 1.0)?);
        let killed = Instant::now();
        drop(nodes.remove(old));
        let new = &nodes[leader(&nodes)?];
        let left = || (AFTER_SECONDS - WARM_UP - killed.elapsed().as_secs_f64()) / (1.0 + WARM_UP);
        ensure!(left() > 0.0, "the election took {:?}", killed.elapsed());
        while left() > 0.2 {
            run.gets(new, gets, left().min(2.5))?;
        }
        rates[0].push(run.gets(new, gets, 1.0)?);
        recipes[old..].rotate_left(1);
        nodes.push(recipes[2].start(keys)?);
    }
    let cells = Target::AtLeast(0.8).cells(&ratios(&rates));
    print_rates(
        "GET/s of Zipf keys, 5 s after the leader is killed",
        "before",
        &rates,
        &cells,
    );
    Ok(())
}

fn leader(nodes: &[Server]) -> Result<usize> {
    let mut leader = None;
    wait_until("a node leads", || {
        leader = shards_led(nodes)?.iter().position(|it| *it > 0);
        Ok(leader.is_some())
    })?;
    leader.context("no node leads")
}

/// Waits for compactions and snapshots.
fn settle(server: &Server) -> Result<()> {
    wait_until("the server is idle", || {
        let before = cpu_seconds(server.pid())?;
        thread::sleep(Duration::from_secs(2));
        Ok(cpu_seconds(server.pid())? - before < 0.15)
    })
}

fn number(server: &Server, field: &str) -> Result<u64> {
    Ok(Connection::open(server.port, TIMEOUT)?
        .info("memory tiering", field)?
        .parse()?)
}

fn wait_until_cold(server: &Server, keys: u64) -> Result<()> {
    wait_until("the values are on disk", || {
        Ok(number(server, "tiering_cold_keys")? >= keys)
    })
}

fn set_maxmemory(server: &Server, bytes: u64) -> Result<()> {
    Connection::open(server.port, TIMEOUT)?.ask_all(&[format!("CONFIG SET maxmemory {bytes}")])
}

fn ratios([own, other]: &[Vec<f64>; 2]) -> Vec<f64> {
    own.iter()
        .zip(other)
        .map(|(own, other)| own / other)
        .collect()
}

fn print_rates(name: &str, peer: &str, rates: &[Vec<f64>; 2], cells: &str) {
    let [own, other] = rates
        .each_ref()
        .map(|it| thousands(median(it).unwrap_or(0.0) as u64));
    println!("| {name} | {own} | {peer}: {other} | {cells} |");
}
