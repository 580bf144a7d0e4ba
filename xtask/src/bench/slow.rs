//! Three nodes of Piccolo or etcd, of which one becomes slow. Each sample has a new cluster, with clients on the other two nodes.

mod clients;

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use self::clients::{CLIENTS, Load, Request};
use super::Bench;
use super::cluster::{Cluster, Ports};
use super::relays::{Link, Relays};
use super::syncs::{self, Tracer};
use super::table::{Target, spread};
use crate::ask::Connection;
use crate::run::{output, program};

const NODES: usize = 3;
const WARM_UP: Duration = Duration::from_millis(500);
/// Throughput is measured for this long before the fault, and at its end.
const WINDOW: Duration = Duration::from_millis(1500);
const FAULT_TIME: Duration = Duration::from_secs(10);
const SLOW: Duration = Duration::from_millis(200);
const HUNG: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Fault {
    Syncs(Duration),
    Links(Duration),
    /// After the syncs of the other nodes have become this slow.
    Kill(Duration),
}

#[derive(Clone, Copy, PartialEq)]
enum Victim {
    Leader,
    /// A follower with a subscriber. The clients publish to another channel.
    Subscriber,
}

#[derive(Clone, Copy)]
enum Figure {
    /// With its target in seconds.
    FirstWrite(f64),
    Throughput,
}

type Row = (&'static str, Victim, Fault, Figure);

#[rustfmt::skip]
const ROWS: [Row; 6] = [
    ("the leader's sync hangs", Victim::Leader, Fault::Syncs(HUNG), Figure::FirstWrite(3.0)),
    ("the leader's sync takes 200 ms", Victim::Leader, Fault::Syncs(SLOW), Figure::Throughput),
    ("the leader's round trips take 200 ms", Victim::Leader, Fault::Links(SLOW), Figure::Throughput),
    ("PUBLISH, a follower with a subscriber is 200 ms away", Victim::Subscriber, Fault::Links(SLOW), Figure::Throughput),
    ("PUBLISH, that follower's sync hangs", Victim::Subscriber, Fault::Syncs(HUNG), Figure::Throughput),
    ("every sync takes 300 ms, and the leader is killed", Victim::Leader, Fault::Kill(Duration::from_millis(300)), Figure::FirstWrite(10.0)),
];

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let [has_etcd, has_strace] = ["etcd", "strace"].map(|name| {
        let version = output(program(name).arg("--version")).ok();
        let line = version.as_deref().and_then(|it| it.lines().next());
        println!("- {name}: {}", line.unwrap_or("not in the path"));
        version.is_some()
    });
    let samples = bench.options.rounds.div_ceil(2);
    println!(
        "- {CLIENTS} clients on the two other nodes; the median and range of {samples} samples. The throughput ratio compares \
         the last {WINDOW:?} of a fault of {FAULT_TIME:?} with the time before it.\n"
    );
    println!("| fault | figure | Piccolo | target | reached | etcd |");
    println!("| --- | --- | --: | --- | --- | --: |");
    for row @ (name, victim, fault, figure) in ROWS {
        eprintln!("slow: {name}");
        let (mut piccolo, mut etcd) = (Vec::new(), Vec::new());
        for _ in 0..samples {
            piccolo.push(sample(bench, row, false)?);
            if has_etcd
                && victim == Victim::Leader
                && (has_strace || matches!(fault, Fault::Links(_)))
            {
                etcd.push(sample(bench, row, true)?);
            }
        }
        let (unit, target) = match figure {
            Figure::FirstWrite(seconds) => ("first write, s", Target::AtMost(seconds)),
            Figure::Throughput => ("throughput ratio", Target::AtLeast(0.8)),
        };
        let cells = [target.cells(&piccolo), spread(&etcd, 2).unwrap_or_default()];
        let cells = cells
            .join(" | ")
            .replace("inf", &format!("over {}", FAULT_TIME.as_secs()));
        println!("| {name} | {unit} | {cells} |");
    }
    Ok(())
}

fn sample(bench: &Bench<'_>, (_, role, fault, figure): Row, is_etcd: bool) -> Result<f64> {
    let directory = bench.folder()?;
    let mut ports = Ports::free(NODES)?;
    let relays = matches!(fault, Fault::Links(_))
        .then(|| Relays::start(&mut ports, Link::default()))
        .transpose()?;
    let homes: Vec<_> = ports.iter().map(|it| it.home(directory.path())).collect();
    let cluster = if is_etcd {
        Cluster::etcd_at(directory.path(), &ports)?
    } else {
        let environment = syncs::preload(directory.path(), &homes)?;
        Cluster::piccolo_at(&bench.piccolo, directory.path(), &ports, &[], &environment)?
    };
    let leader = cluster.leader()?;
    let (victim, request) = match role {
        Victim::Leader if is_etcd => (leader, Request::EtcdPut),
        Victim::Leader => (leader, Request::Resp("SET key value")),
        Victim::Subscriber => ((leader + 1) % NODES, Request::Resp("PUBLISH near message")),
    };
    let mut subscriber = None;
    if role == Victim::Subscriber {
        let connection = subscriber.insert(Connection::open(ports[victim].client, FAULT_TIME)?);
        connection.ask_all(&["SUBSCRIBE far".to_owned()])?;
    }
    let others = [1, 2].map(|offset| (victim + offset) % NODES);
    let healthy = others.map(|node| ports[node].client);
    let load = Load::start(request, &healthy);
    thread::sleep(WARM_UP);
    let before = load.rate(WINDOW);
    ensure!(before > 0.0, "no request succeeds before the fault");
    ensure!(
        cluster.leader()? == leader,
        "the leader changed before the fault"
    );

    let mut tracers = Vec::new();
    let mut delay_syncs = |node: usize, delay| match is_etcd {
        true => Tracer::attach(cluster.nodes[node].pid(), delay).map(|it| tracers.push(it)),
        false => syncs::delay_preloaded(&homes[node], delay),
    };
    match fault {
        Fault::Syncs(delay) => delay_syncs(victim, delay)?,
        Fault::Links(round_trip) => relays.iter().for_each(|it| it.delay(victim, round_trip)),
        Fault::Kill(delay) => {
            others
                .iter()
                .try_for_each(|&node| delay_syncs(node, delay))?;
            cluster.nodes[victim].signal(Signal::KILL)?;
        }
    }
    Ok(match figure {
        Figure::FirstWrite(_) => {
            let time = request.first_success(&healthy, FAULT_TIME);
            time.map_or(f64::INFINITY, |it| it.as_secs_f64())
        }
        Figure::Throughput => {
            thread::sleep(FAULT_TIME - WINDOW);
            load.rate(WINDOW) / before
        }
    })
}
