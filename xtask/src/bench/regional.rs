//! Three nodes with the links and disks of a cloud region, under the open-loop loads of `tests/programs/open_loop.js`.
//!
//! - [`shared`] compares requests on a shared connection with a lone request.
//! - [`sweep`] raises the rate until it is no longer sustained.

pub(super) mod shared;
pub(super) mod sweep;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;

use super::cluster::{Cluster, Ports};
use super::relays::{Link, Relays};
use super::{Bench, node_script, syncs};
use crate::run::output;

const NODES: usize = 3;
const LINK: Link = Link {
    round_trip: Duration::from_millis(1),
    bits_per_second: None,
};
const SYNC: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq)]
enum System {
    Piccolo,
    Valkey,
    /// Each write waits until the primary and one replica have synced it.
    ValkeyMajority,
}

/// The result of one offered rate. Latencies are in milliseconds, from the time at which a request was due.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    /// Per second; 0 for lone requests.
    rate: f64,
    median: f64,
    p99: f64,
    /// The backlog ended it early, so its latencies are lower bounds.
    is_overloaded: bool,
    is_sustained: bool,
    /// The share of the time in which the client's event loop was busy.
    generator_share: f64,
}

impl System {
    const ALL: [System; 3] = [System::Piccolo, System::Valkey, System::ValkeyMajority];

    fn name(self) -> &'static str {
        match self {
            System::Piccolo => "Piccolo",
            System::Valkey => "Valkey",
            System::ValkeyMajority => "Valkey, `WAITAOF`",
        }
    }

    /// Runs a load on new servers. With a rate, the steps are lone requests and that rate; without one, they are a sweep.
    fn measure(
        self,
        bench: &Bench<'_>,
        load: &str,
        sync: Duration,
        rate: Option<u32>,
        seconds: f64,
    ) -> Result<Vec<Step>> {
        eprintln!("regional: {load}, {}", self.name());
        let directory = bench.folder()?;
        let directory = directory.path();
        let mut ports = Ports::free(NODES)?;
        if self != System::Piccolo {
            ports = ports.iter().map(|it| Ports::single(it.client)).collect();
        }
        let _relays = Relays::start(&mut ports, LINK)?;
        let homes: Vec<_> = ports.iter().map(|it| it.home(directory)).collect();
        let environment = syncs::preload(directory, &homes)?;
        for home in &homes {
            syncs::delay_preloaded(home, sync)?;
        }
        let cluster = match self {
            System::Piccolo => {
                Cluster::piccolo_at(&bench.piccolo, directory, &ports, &[], &environment)?
            }
            _ => Cluster::valkey_at(bench.valkey()?, directory, &ports, &environment)?,
        };
        let leader = cluster.leader()?;
        let plan = json!({
            "load": load,
            "leader": ports[leader].client,
            "follower": ports[(leader + 1) % NODES].client,
            "waits": self == System::ValkeyMajority,
            "rate": rate,
            "seconds": seconds,
        });
        let steps = output(node_script("open_loop.js")?.arg(plan.to_string()))?;
        ensure!(
            cluster.leader()? == leader,
            "the leader changed under the load"
        );
        serde_json::from_str(&steps).context("open_loop.js printed no steps")
    }
}
