//! Imports, catch-up by snapshot and slot moves over a long link, relative to the time that the link needs for their data.

use std::fs::{self, File};
use std::io::{BufWriter, Read, Write};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::Bench;
use super::cluster::{Cluster, Ports};
use super::load::figure;
use super::relays::{Link, Relays};
use super::sides::{TIMEOUT, wait_until};
use super::table::{Target, spread, thousands};
use crate::ask::{Answer, Connection};
use crate::run::{output, program};

const LINK: Link = Link {
    round_trip: Duration::from_millis(30),
    bits_per_second: Some(400e6),
};
const NODES: usize = 3;
const KEYS: u64 = 200_000;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 1000;
const SLOTS: f64 = 16_384.0;
/// For one command of `piccolo`, as an argument of `timeout`.
const COMMAND_TIMEOUT: &str = "300s";
const ROWS: [&str; 5] = [
    "import, with the link before the client port",
    "import, with the links between the nodes",
    "catch-up of a wiped follower",
    "slot moves from one shard to a second",
    "the whole resize, with its plan and the new shard's election",
];

#[derive(Clone, Copy)]
struct Transfer {
    seconds: f64,
    /// The keys and values that had to cross a link.
    data_bytes: usize,
    /// The traffic of the busiest direction of any link.
    carried_bytes: usize,
}

impl Transfer {
    /// `work` returns the number of keys that it has transferred.
    fn measure(relays: &Relays, work: impl FnOnce() -> Result<u64>) -> Result<Transfer> {
        relays.take_busiest_bytes();
        let start = Instant::now();
        let data_bytes = work()? as usize * (KEY_BYTES + VALUE_BYTES);
        let (seconds, carried_bytes) = (start.elapsed().as_secs_f64(), relays.take_busiest_bytes());
        // The names of the keys compress, and the keys of a resize are an estimate.
        ensure!(
            carried_bytes > data_bytes / 10 * 9,
            "only {carried_bytes} of {data_bytes} bytes crossed a link"
        );
        Ok(Transfer {
            seconds,
            data_bytes,
            carried_bytes,
        })
    }

    fn link_seconds(&self) -> f64 {
        LINK.time_for(self.data_bytes).as_secs_f64()
    }
}

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let (directory, keys) = (bench.folder()?, bench.keys(KEYS));
    let dump = directory.path().join("dump.rdb");
    write_dump(&dump, keys)?;
    let import = ["import", &dump.to_string_lossy()];
    let mut rounds = Vec::new();
    for round in 1..=bench.options.rounds.div_ceil(2) {
        eprintln!("transfers: round {round}");
        let mut transfers = vec![with_distant_client(bench, &import, keys)?];
        transfers.extend(with_distant_nodes(bench, &import, keys)?);
        rounds.push(transfers);
    }
    println!(
        "{} keys with {VALUE_BYTES} random bytes each; links of {} Mbit/s with a round trip of {:?}; the median and range of {} \
         samples. The link's time is the size of the transferred keys and values, divided by the bandwidth.\n",
        thousands(keys),
        LINK.bits_per_second.unwrap_or(f64::INFINITY) / 1e6,
        LINK.round_trip,
        rounds.len()
    );
    println!(
        "| transfer | data, MB | on the busiest link, MB | the link's time, s | time, s | ratio | target | reached |"
    );
    println!("| --- | --: | --: | --: | --: | --: | --- | --- |");
    for (row, name) in ROWS.iter().enumerate() {
        let all =
            |field: fn(&Transfer) -> f64| Vec::from_iter(rounds.iter().map(|it| field(&it[row])));
        println!(
            "| {name} | {:.0} | {} | {:.2} | {} | {} |",
            rounds[0][row].data_bytes as f64 / 1e6,
            spread(&all(|it| it.carried_bytes as f64 / 1e6), 0).unwrap_or_default(),
            rounds[0][row].link_seconds(),
            spread(&all(|it| it.seconds), 2).unwrap_or_default(),
            Target::AtMost(2.0).cells(&all(|it| it.seconds / it.link_seconds()))
        );
    }
    Ok(())
}

fn with_distant_client(bench: &Bench<'_>, import: &[&str], keys: u64) -> Result<Transfer> {
    let directory = bench.folder()?;
    let cluster = Cluster::piccolo(bench, directory.path(), &[])?;
    let mut leader = [Ports::single(cluster.nodes[cluster.leader()?].port)];
    let relays = Relays::start(&mut leader, LINK)?;
    let imported = Transfer::measure(&relays, || {
        piccolo(bench, leader[0].advertised, import).map(|_| keys)
    })?;
    verify(bench, &cluster, keys)?;
    Ok(imported)
}

fn with_distant_nodes(bench: &Bench<'_>, import: &[&str], keys: u64) -> Result<[Transfer; 4]> {
    let directory = bench.folder()?;
    let mut ports = Ports::free(NODES)?;
    let relays = Relays::start(&mut ports, LINK)?;
    let mut cluster = Cluster::piccolo_at(&bench.piccolo, directory.path(), &ports, &[], &[])?;
    let leader = ports[cluster.leader()?].client;
    let imported = Transfer::measure(&relays, || piccolo(bench, leader, import).map(|_| keys))?;
    verify(bench, &cluster, keys)?;

    let wiped = (cluster.leader()? + 1) % NODES;
    cluster.nodes[wiped].stop(Signal::KILL)?;
    fs::remove_dir_all(ports[wiped].home(directory.path()).join("data"))?;
    let caught_up = Transfer::measure(&relays, || {
        cluster.nodes[wiped].restart()?;
        let health = || Connection::open(ports[wiped].client, TIMEOUT)?.ask("PICCOLO HEALTH");
        wait_until("the wiped node is ready", || {
            Ok(matches!(health(), Ok(Answer::Simple(_))))
        })?;
        Ok(keys)
    })?;
    verify(bench, &cluster, keys)?;

    let mut seconds = 0.0;
    let resized = Transfer::measure(&relays, || {
        let plan = thread::scope(|scope| {
            let moving = scope.spawn(|| time_of_moves(leader));
            let plan = piccolo(bench, leader, &["shard", "resize", "2", "--json"])?;
            seconds = moving.join().expect("it does not panic")?;
            anyhow::Ok(plan)
        })?;
        let slots = figure(&serde_json::from_str(&plan)?, "/slots")?;
        Ok((keys as f64 * slots / SLOTS) as u64)
    })?;
    verify(bench, &cluster, keys)?;
    Ok([
        imported,
        caught_up,
        Transfer { seconds, ..resized },
        resized,
    ])
}

/// For how many seconds the status shows that slots move.
fn time_of_moves(port: u16) -> Result<f64> {
    let mut connection = Connection::open(port, TIMEOUT)?;
    let mut is_moving = || {
        anyhow::Ok(
            matches!(connection.ask("PICCOLO STATUS")?, Answer::Bulk(it) if it.contains("\"moving slots\"")),
        )
    };
    wait_until("slots move", &mut is_moving)?;
    let start = Instant::now();
    wait_until("the slots have moved", || Ok(!is_moving()?))?;
    Ok(start.elapsed().as_secs_f64())
}

/// Checks that every node counts all keys, and that the replicas are equal.
fn verify(bench: &Bench<'_>, cluster: &Cluster, keys: u64) -> Result<()> {
    cluster.wait_until_ok()?;
    for node in &cluster.nodes {
        let count = Connection::open(node.port, TIMEOUT)?.ask("DBSIZE")?;
        ensure!(
            count == Answer::Integer(keys),
            "DBSIZE is {count:?} instead of {keys}"
        );
    }
    piccolo(bench, cluster.nodes[0].port, &["verify"]).map(drop)
}

fn piccolo(bench: &Bench<'_>, port: u16, arguments: &[&str]) -> Result<String> {
    output(
        program("timeout")
            .args(["--foreground", COMMAND_TIMEOUT])
            .arg(&bench.piccolo)
            .args(arguments)
            .args(["--address", &format!("127.0.0.1:{port}")]),
    )
}

/// Writes an RDB file of strings that do not compress.
fn write_dump(path: &Path, keys: u64) -> Result<()> {
    const HEADER: &[u8] = b"REDIS0009\xfe\0";
    const STRING_TYPE: u8 = 0;
    const LENGTH_OF_14_BITS: u16 = 0x4000;
    const END_WITHOUT_CHECKSUM: &[u8] = b"\xff\0\0\0\0\0\0\0\0";
    let (mut random, mut value) = (File::open("/dev/urandom")?, [0; VALUE_BYTES]);
    let mut file = BufWriter::new(File::create(path)?);
    file.write_all(HEADER)?;
    for key in 0..keys {
        random.read_exact(&mut value)?;
        file.write_all(&[STRING_TYPE])?;
        for string in [format!("{key:0KEY_BYTES$}").as_bytes(), &value] {
            file.write_all(&(LENGTH_OF_14_BITS | string.len() as u16).to_be_bytes())?;
            file.write_all(string)?;
        }
    }
    file.write_all(END_WITHOUT_CHECKSUM)?;
    Ok(file.into_inner()?.sync_all()?)
}
