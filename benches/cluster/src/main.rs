//! Drives a cluster with load: N clients, each with one operation under way, on keys at random.
//!
//! The same loop serves Piccolo over RESP and etcd over gRPC, so that what the generator costs is much the same
//! for both; it tells its own CPU time. A run is: connect, fill if asked to, warm up, measure, print one JSON object.
//! The CPU time of the servers is read from `/proc` at the very ends of the measured time.
//!
//! With `--rate`, operations are due on a fixed schedule, and their latency counts from then. A stall therefore shows in every
//! operation that it delayed, not only in those that were in flight: there is no coordinated omission.
//!
//! - [`args`]: the command line. [`keys`]: keys and values. [`tally`]: counts and figures.
//! - [`resp`], [`etcd`]: one connection of each kind, with `put` and `get`.

mod args;
mod etcd;
mod keys;
mod process;
mod resp;
mod tally;

use std::cell::{Cell, RefCell};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};

use crate::args::{Args, Op, PIPELINE, Protocol};
use crate::keys::{Keys, Random};
use crate::tally::Tally;

/// How many operations are under way during the fill, which is not measured.
const FILL_CLIENTS: usize = 256;
/// How long a round runs before it counts.
const WARM_UP: Duration = Duration::from_millis(500);
/// An operation that takes longer ends the run: the cluster hangs, and its figures would say nothing.
const PATIENCE: Duration = Duration::from_secs(30);
/// How many operations may be overdue on one client. Beyond that the schedule waits, but keeps its times.
const MAX_OVERDUE: usize = 1 << 16;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let args = match Args::parse(&words) {
        Ok(args) => args,
        Err(problem) => {
            eprintln!("cluster-bench: {problem}\n\n{}", args::USAGE);
            return ExitCode::from(2);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let outcome = runtime
        .context("cannot start the runtime")
        .and_then(|runtime| LocalSet::new().block_on(&runtime, run(&args)));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cluster-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// A client of either kind.
enum Client {
    Resp(resp::Client),
    Etcd(etcd::Client),
}

/// What became of an operation that the server answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Done,
    /// The key of a `get` is not there.
    Missing,
    /// The server refused, in its own words.
    Refused(String),
}

impl Client {
    async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Answer> {
        match self {
            Client::Resp(client) => client.put(key, value).await,
            Client::Etcd(client) => client.put(key, value).await,
        }
    }

    async fn run(
        &mut self,
        op: Op,
        keys: &[Vec<u8>],
        value: &[u8],
        random: &mut Random,
    ) -> Result<Answer> {
        match (self, op) {
            (client, Op::Put) => client.put(&keys[0], value).await,
            (Client::Resp(client), Op::Get) => client.get(&keys[0]).await,
            (Client::Etcd(client), Op::Get) => client.get(&keys[0]).await,
            (Client::Resp(client), Op::Pipeline) => client.pipeline(keys, value).await,
            (Client::Resp(client), Op::Mix) => {
                client.mix(keys, value, || random.below(10) == 0).await
            }
            (Client::Etcd(_), Op::Pipeline | Op::Mix) => bail!("etcd has no pipelines"),
            (Client::Resp(client), _) => client.transaction(keys, value).await,
            (Client::Etcd(client), _) => client.transaction(keys, value).await,
        }
    }
}

/// Clients, spread evenly over the addresses. With etcd, `--connections` of them are shared by all clients of one
/// address; with RESP, each client has its own.
async fn connect(args: &Args, clients: usize) -> Result<Vec<Client>> {
    let mut connected = Vec::with_capacity(clients);
    match args.protocol {
        Protocol::Resp => {
            for number in 0..clients {
                let address = &args.addresses[number % args.addresses.len()];
                let client = resp::Client::connect(address).await;
                connected.push(Client::Resp(
                    client.with_context(|| format!("connecting to {address}"))?,
                ));
            }
        }
        Protocol::Etcd => {
            let mut connections = Vec::new();
            for number in 0..(args.connections * args.addresses.len()).min(clients) {
                let address = &args.addresses[number % args.addresses.len()];
                let client = etcd::Client::connect(address).await;
                connections.push(client.with_context(|| format!("connecting to {address}"))?);
            }
            for number in 0..clients {
                connected.push(Client::Etcd(
                    connections[number % connections.len()].clone(),
                ));
            }
        }
    }
    Ok(connected)
}

async fn run(args: &Args) -> Result<()> {
    let keys = Keys::new(args.keys, args.key_size);
    let value: Rc<[u8]> = keys::value(args.value_size).into();
    if args.fill {
        fill(args, keys, &value).await.context("the fill")?;
    }
    let clients = connect(args, args.clients).await?;
    let workers = clients.into_iter().enumerate().map(|(number, client)| {
        let random = Random::new(args.seed.wrapping_add(number as u64));
        Worker::new(client, args.op, keys, random, Rc::clone(&value))
    });
    let warm_up = WARM_UP.min(Duration::from_secs_f64(args.seconds / 4.0));
    let result = match args.rate {
        Some(rate) => at_rate(args, workers.collect(), warm_up, rate).await?,
        None => at_full_speed(args, workers.collect(), warm_up).await?,
    };
    println!("{result}");
    Ok(())
}

/// Each client sends its next operation as soon as the last one is answered.
async fn at_full_speed(args: &Args, workers: Vec<Worker>, warm_up: Duration) -> Result<Value> {
    let tally = Rc::new(RefCell::new(Tally::new()));
    let stop = Rc::new(Cell::new(false));
    let mut tasks = JoinSet::new();
    for mut worker in workers {
        let (tally, stop) = (Rc::clone(&tally), Rc::clone(&stop));
        tasks.spawn_local(async move {
            while !stop.get() {
                let start = Instant::now();
                let answer = worker.operate().await?;
                tally.borrow_mut().add(answer, start.elapsed());
            }
            Ok(())
        });
    }
    unless_one_fails(&mut tasks, warm_up).await?;
    tally.replace(Tally::new());
    let before = process::cpu(&args.pids)?;
    let own_before = process::own_cpu();
    let start = Instant::now();
    unless_one_fails(&mut tasks, Duration::from_secs_f64(args.seconds)).await?;
    let elapsed = start.elapsed();
    let server_cpu = process::cpu(&args.pids)?.saturating_sub(before);
    let own_cpu = process::own_cpu().saturating_sub(own_before);
    let measured = tally.replace(Tally::new());
    stop.set(true);
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(measured.json(elapsed, server_cpu, own_cpu))
}

/// The clients take turns on a fixed schedule. Every operation that is due after the warm-up counts, however late it ends.
async fn at_rate(args: &Args, workers: Vec<Worker>, warm_up: Duration, rate: u32) -> Result<Value> {
    let tally = Rc::new(RefCell::new(Tally::new()));
    let first = Instant::now();
    let start = first + warm_up;
    let end = start + Duration::from_secs_f64(args.seconds);
    let (mut tasks, mut queues) = (JoinSet::new(), Vec::new());
    for mut worker in workers {
        let (queue, mut schedule) = mpsc::channel::<Instant>(MAX_OVERDUE);
        queues.push(queue);
        let tally = Rc::clone(&tally);
        tasks.spawn_local(async move {
            while let Some(due) = schedule.recv().await {
                let answer = worker.operate().await?;
                if due >= start {
                    tally.borrow_mut().add(answer, due.elapsed());
                }
            }
            anyhow::Ok(())
        });
    }
    // A thread keeps the schedule, because tokio's timers would add up to a millisecond to each latency.
    std::thread::spawn(move || {
        let times = (0_u64..)
            .map(|number| first + Duration::from_secs_f64(number as f64 / f64::from(rate)));
        for (due, queue) in times
            .take_while(|due| *due < end)
            .zip(queues.iter().cycle())
        {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if queue.blocking_send(due).is_err() {
                // That client has failed, and reports why.
                break;
            }
        }
    });
    tokio::time::sleep_until(start.into()).await;
    let (before, own_before) = (process::cpu(&args.pids)?, process::own_cpu());
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    let server_cpu = process::cpu(&args.pids)?.saturating_sub(before);
    let own_cpu = process::own_cpu().saturating_sub(own_before);
    let measured = tally.replace(Tally::new());
    Ok(measured.json(start.elapsed(), server_cpu, own_cpu))
}

/// Waits so long, while nothing fails.
async fn unless_one_fails(tasks: &mut JoinSet<Result<()>>, time: Duration) -> Result<()> {
    match tokio::time::timeout(time, tasks.join_next()).await {
        Err(_elapsed) => Ok(()),
        Ok(Some(ended)) => {
            ended??;
            bail!("a client ended before it was told to")
        }
        Ok(None) => bail!("there are no clients"),
    }
}

/// A client and its workload.
struct Worker {
    client: Client,
    op: Op,
    keys: Keys,
    random: Random,
    value: Rc<[u8]>,
    /// The keys of the current operation.
    chosen: Vec<Vec<u8>>,
}

impl Worker {
    fn new(client: Client, op: Op, keys: Keys, random: Random, value: Rc<[u8]>) -> Worker {
        let count = match op {
            Op::Put | Op::Get => 1,
            Op::Transaction | Op::TaggedTransaction => 2,
            Op::Pipeline | Op::Mix => PIPELINE,
        };
        let chosen = vec![keys.first(); count];
        Worker {
            client,
            op,
            keys,
            random,
            value,
            chosen,
        }
    }

    /// One operation on new keys.
    async fn operate(&mut self) -> Result<Answer> {
        for key in &mut self.chosen {
            let number = match self.op {
                Op::Mix => self.random.skewed_below(self.keys.count()),
                _ => self.random.below(self.keys.count()),
            };
            self.keys.write(number, key);
        }
        if let [one, other] = &mut self.chosen[..] {
            // etcd refuses a transaction that names a key twice.
            other[0] = b'l';
            if self.op == Op::TaggedTransaction {
                keys::share_tag(one, other);
            }
        }
        let operation = self
            .client
            .run(self.op, &self.chosen, &self.value, &mut self.random);
        tokio::time::timeout(PATIENCE, operation)
            .await
            .with_context(|| format!("no answer within {} s", PATIENCE.as_secs()))?
    }
}

/// Writes each key once.
async fn fill(args: &Args, keys: Keys, value: &Rc<[u8]>) -> Result<()> {
    let next = Rc::new(Cell::new(0));
    let mut tasks = JoinSet::new();
    for mut client in connect(args, FILL_CLIENTS).await? {
        let (next, value) = (Rc::clone(&next), Rc::clone(value));
        tasks.spawn_local(async move {
            let mut key = keys.first();
            loop {
                let number = next.get();
                if number == keys.count() {
                    return Ok(());
                }
                next.set(number + 1);
                keys.write(number, &mut key);
                let put = tokio::time::timeout(PATIENCE, client.put(&key, &value));
                match put
                    .await
                    .with_context(|| format!("no answer within {} s", PATIENCE.as_secs()))??
                {
                    Answer::Done => {}
                    other => bail!("key {number}: {other:?}"),
                }
            }
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    /// A closed loop would report one slow operation among fast ones, and so a low median.
    #[test]
    fn a_stall_counts_for_every_operation_that_was_due_meanwhile() {
        const STALL: Duration = Duration::from_millis(300);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let line = format!(
            "--address {} --op get --clients 1 --seconds 0.1",
            listener.local_addr().unwrap()
        );
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut stalled_until = None;
            while stream.read(&mut [0; 1024]).is_ok_and(|count| count > 0) {
                let until = *stalled_until.get_or_insert_with(|| Instant::now() + STALL);
                std::thread::sleep(until.saturating_duration_since(Instant::now()));
                stream.write_all(b"+OK\r\n").unwrap();
            }
        });
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let args = Args::parse(&words).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let result = LocalSet::new().block_on(&runtime, async {
            let client = connect(&args, 1).await.unwrap().remove(0);
            let worker = Worker::new(
                client,
                args.op,
                Keys::new(1, 16),
                Random::new(1),
                Rc::from([]),
            );
            at_rate(&args, vec![worker], Duration::ZERO, 1000)
                .await
                .unwrap()
        });
        assert_eq!(result["operations"], 100);
        assert!(
            result["latency_us"]["p50"].as_u64().unwrap() >= 200_000,
            "{result}"
        );
    }
}
