//! Three nodes against a Valkey primary with two replicas, and messages between nodes against a single server.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::Bench;
use super::comparison::Comparison;
use super::load::{CLIENTS, Load, VALUE_BYTES};
use super::results::{Metric, Role, Sample, Unit};
use super::sides::{Layout, Side, TIMEOUT, in_parallel};
use super::table::thousands;
use crate::servers::Fsync;

const KEYS: u64 = 100_000;

/// The node that the clients use: its name in the table, whether it is the one that leads the fewest shards, and their number.
type Entry = (&'static str, bool, u32);
const LEADER: Entry = ("1 shard, leader", false, CLIENTS);
const LONE: Entry = ("1 shard, leader, one client", false, 1);
const FOLLOWER: Entry = ("1 shard, follower", true, CLIENTS);
const ANY: Entry = ("16 shards", true, CLIENTS);

/// A command, its pipeline depth, its entry node and its target.
type Case = (&'static str, u32, Entry, Option<f64>);
const ONE_SHARD: &[Case] = &[
    ("get", 16, LEADER, None),
    ("get", 1, FOLLOWER, Some(1.0)),
    ("get", 16, FOLLOWER, Some(1.3)),
    ("set", 1, LONE, Some(1.0)),
    ("set", 1, LEADER, None),
    ("set", 16, LEADER, None),
];
const MANY_SHARDS: &[Case] = &[
    ("get", 16, ANY, Some(1.1)),
    ("set", 1, ANY, Some(0.9)),
    ("set", 16, ANY, None),
];

/// GET and SET.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "fsync always; {} keys with values of {VALUE_BYTES} bytes. All clients use one node; Valkey's use the primary.",
        thousands(keys)
    );
    for (shards, cases) in [(1, ONE_SHARD), (16, MANY_SHARDS)] {
        let sides = comparison.start(Layout::Replicated { shards })?;
        comparison.fill(&sides, keys, VALUE_BYTES)?;
        for &(op, pipeline, (entry, is_follower, clients), target) in cases {
            let load = Load {
                clients,
                ..Load::op(op, pipeline, keys)
            };
            let metric = Metric::new(format!("{load}, {entry}"), Unit::Commands).aiming_at(target);
            comparison.measure(metric, &sides, |side| {
                let node = if is_follower {
                    side.follower()
                } else {
                    side.leader()
                };
                load.run_on(bench, side, node?)
            })?;
        }
    }
    Ok(())
}

/// Pipelined PUBLISH with a subscriber on another node.
pub(super) fn publish(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    comparison.conditions = format!(
        "Messages of {VALUE_BYTES} bytes that reach one subscriber. Piccolo has three nodes, and the subscriber is on another one \
         than the publishers; each peer is a single server."
    );
    let sides = in_parallel(comparison.programs, |program| {
        let layout = match program.role {
            Role::Peer => Layout::Single(Fsync::Never),
            _ => Layout::Replicated { shards: 1 },
        };
        Side::start(bench, program, layout)
    })?;
    let metric = Metric::new("PUBLISH across nodes, pipeline 16", Unit::Messages).aiming_at(1.0);
    comparison.measure(metric, &sides, |side| deliver(bench, side))
}

fn deliver(bench: &Bench<'_>, side: &Side) -> Result<Sample> {
    const SUBSCRIBED: &[u8] = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
    let publisher = side.leader()?;
    let other = side.nodes.iter().find(|node| node.port != publisher.port);
    let mut subscriber = TcpStream::connect(other.unwrap_or(publisher).address())?;
    subscriber.set_read_timeout(Some(TIMEOUT))?;
    subscriber.write_all(b"SUBSCRIBE news\r\n")?;
    let mut reply = [0; SUBSCRIBED.len()];
    subscriber.read_exact(&mut reply).context("SUBSCRIBE")?;
    ensure!(
        reply == SUBSCRIBED,
        "SUBSCRIBE was answered with {}",
        reply.escape_ascii()
    );
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let receiver = scope.spawn(|| receive(subscriber, &is_over));
        let sent = Load::command("PUBLISH news {value}", 16, 1).run_on(bench, side, publisher);
        is_over.store(true, Ordering::Relaxed);
        let received = receiver.join().unwrap_or_else(|panic| resume_unwind(panic));
        Ok(Sample {
            generator_share: sent?.generator_share,
            ..received?.into()
        })
    })
}

/// Reads until the publishers have ended and nothing more arrives. Returns the messages per second, from the first to the last.
fn receive(mut subscriber: TcpStream, is_over: &AtomicBool) -> Result<f64> {
    const SILENCE: Duration = Duration::from_millis(100);
    let header = format!("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n${VALUE_BYTES}\r\n");
    let message_bytes = header.len() as u64 + VALUE_BYTES + 2;
    subscriber.set_read_timeout(Some(SILENCE))?;
    let mut buffer = vec![0; 1 << 20];
    let (mut bytes, mut first, mut elapsed) = (0, None, Duration::ZERO);
    loop {
        match subscriber.read(&mut buffer) {
            Ok(0) => bail!("the server disconnected the subscriber"),
            Ok(count) => {
                bytes += count as u64;
                elapsed = first.get_or_insert_with(Instant::now).elapsed();
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            Err(_) if is_over.load(Ordering::Relaxed) => break,
            Err(_) => {}
        }
    }
    ensure!(bytes > message_bytes, "the subscriber received no messages");
    Ok((bytes / message_bytes) as f64 / elapsed.as_secs_f64())
}
