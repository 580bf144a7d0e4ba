//! The programs that are compared, and their running servers.

use std::fs;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::results::Role;
use super::{Bench, machine};
use crate::ask::Connection;
use crate::run::{output, program};
use crate::servers::{Fsync, Recipe, Server};

/// The timeout of a single request, and of a wait for a cluster's state.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// How often Piccolo checks whether a snapshot is due.
pub(super) const SNAPSHOT_PERIOD: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);
const NODES: u32 = 3;
/// A peer's arguments for an AOF that is rewritten at the default thresholds. Compression is off, because the load generator
/// repeats one value, which would make a rewrite almost free.
const REWRITTEN_AOF: &str = "--auto-aof-rewrite-percentage 100 --rdbcompression no";

/// A server binary.
#[derive(Clone, Debug)]
pub(super) struct Program {
    /// Its column in the tables.
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) path: PathBuf,
}

impl Program {
    /// A build of Piccolo. It runs through a link named `piccolo` under `links`, because the load generator reports the CPU
    /// time only of processes with a server's name.
    pub(super) fn build(name: &str, role: Role, binary: &Path, links: &Path) -> Result<Program> {
        let binary = fs::canonicalize(binary)
            .with_context(|| format!("there is no binary {}", binary.display()))?;
        fs::create_dir(links.join(name))?;
        let path = links.join(name).join("piccolo");
        std::os::unix::fs::symlink(binary, &path)?;
        let name = name.to_owned();
        Ok(Program { name, role, path })
    }

    /// Redis or Valkey, named as it names itself.
    pub(super) fn peer(path: PathBuf) -> Result<Program> {
        let text = output(program(&path).arg("--version"))?;
        let mut words = text.split_whitespace();
        let (name, version) = words
            .next()
            .zip(words.find_map(|word| word.strip_prefix("v=")))
            .with_context(|| format!("{} reports no version", path.display()))?;
        Ok(Program {
            name: format!("{name} {version}"),
            role: Role::Peer,
            path,
        })
    }

    /// A single node.
    pub(super) fn recipe(&self, directory: &Path, fsync: Fsync) -> Result<Recipe> {
        let directory = directory.join("node");
        match self.role {
            Role::Peer => Ok(Recipe::redis(&self.path, directory, fsync)),
            _ => Recipe::piccolo(&self.path, directory, fsync),
        }
    }
}

impl AsRef<Program> for Program {
    fn as_ref(&self) -> &Program {
        self
    }
}

/// How a side is deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Single(Fsync),
    /// A single node that compacts its log, as Piccolo always does: a peer rewrites its AOF.
    Logged(Fsync),
    /// Three nodes that sync each write: Piccolo with so many shards, or a primary with two replicas.
    Replicated {
        shards: u32,
    },
}

/// The running servers of one program. They end with it.
pub(super) struct Side {
    pub(super) program: Program,
    /// A peer's primary is first.
    pub(super) nodes: Vec<Server>,
    layout: Layout,
    /// Declared last, so that it is removed after the servers have ended.
    pub(super) directory: TempDir,
}

impl AsRef<Program> for Side {
    fn as_ref(&self) -> &Program {
        &self.program
    }
}

impl Side {
    /// Starts empty servers, and waits until they are replicated and balanced.
    pub(super) fn start(bench: &Bench<'_>, program: &Program, layout: Layout) -> Result<Side> {
        let directory = bench.folder()?;
        let nodes = match (layout, program.role) {
            (Layout::Logged(fsync), Role::Peer) => {
                let recipe = program.recipe(directory.path(), fsync)?;
                vec![recipe.with_arguments(REWRITTEN_AOF).start(0)?]
            }
            (Layout::Single(fsync) | Layout::Logged(fsync), _) => {
                vec![program.recipe(directory.path(), fsync)?.start(0)?]
            }
            (Layout::Replicated { .. }, Role::Peer) => primary(&program.path, directory.path())?,
            (Layout::Replicated { shards }, _) => {
                cluster(&program.path, directory.path(), shards, "")?
            }
        };
        Ok(Side {
            program: program.clone(),
            nodes,
            layout,
            directory,
        })
    }

    /// A single node with more arguments, separated by spaces.
    pub(super) fn start_with(
        bench: &Bench<'_>,
        program: &Program,
        fsync: Fsync,
        arguments: &str,
    ) -> Result<Side> {
        let directory = bench.folder()?;
        let recipe = program.recipe(directory.path(), fsync)?;
        Ok(Side {
            program: program.clone(),
            nodes: vec![recipe.with_arguments(arguments).start(0)?],
            layout: Layout::Single(fsync),
            directory,
        })
    }

    /// Three nodes of Piccolo with more arguments.
    pub(super) fn cluster_with(bench: &Bench<'_>, shards: u32, arguments: &str) -> Result<Side> {
        let directory = bench.folder()?;
        Ok(Side {
            program: Program {
                name: arguments.to_owned(),
                role: Role::Piccolo,
                path: bench.piccolo.clone(),
            },
            nodes: cluster(&bench.piccolo, directory.path(), shards, arguments)?,
            layout: Layout::Replicated { shards },
            directory,
        })
    }

    /// The node that leads the most shards now, or the primary.
    pub(super) fn leader(&self) -> Result<&Server> {
        Ok(self.by_leadership()?[self.nodes.len() - 1])
    }

    /// The node that leads the fewest shards now. For a peer it is the primary, because its replicas serve stale data.
    pub(super) fn follower(&self) -> Result<&Server> {
        Ok(self.by_leadership()?[0])
    }

    fn by_leadership(&self) -> Result<Vec<&Server>> {
        if self.program.role == Role::Peer {
            return Ok(vec![&self.nodes[0]; self.nodes.len()]);
        }
        let mut nodes: Vec<_> = shards_led(&self.nodes)?
            .into_iter()
            .zip(&self.nodes)
            .collect();
        nodes.sort_by_key(|(led, _)| *led);
        Ok(nodes.into_iter().map(|(_, node)| node).collect())
    }

    /// Runs one round, and keeps its background work out of the other sides' rounds.
    ///
    /// A single node is suspended until its next round, which then pays for a snapshot that this one made due. A cluster would take
    /// that for a failure, so it is left to become idle.
    pub(super) fn round<T>(&self, measure: impl FnOnce() -> Result<T>) -> Result<T> {
        let [node] = &self.nodes[..] else {
            return measure().and_then(|result| self.settle().map(|()| result));
        };
        node.resume()?;
        let result = measure()?;
        node.suspend()?;
        if matches!(self.layout, Layout::Logged(_)) {
            // Otherwise the kernel writes this side's pages back during the next side's round.
            rustix::fs::sync();
        }
        Ok(result)
    }

    /// Waits until its background work, such as a snapshot or a forked rewrite, has ended.
    pub(super) fn settle(&self) -> Result<()> {
        const WINDOW: Duration = Duration::from_millis(60);
        /// A third of a core: CPU time advances in steps of 10 ms, and an idle cluster takes a step now and then.
        const BUSY_SECONDS: f64 = 0.02;
        const LONGEST: Duration = Duration::from_secs(10);
        let cpu = || -> Result<f64> {
            let nodes = self.nodes.iter();
            nodes.map(|node| machine::cpu_seconds(node.pid())).sum()
        };
        let start = Instant::now();
        let mut before = cpu()?;
        while start.elapsed() < LONGEST {
            thread::sleep(WINDOW);
            let now = cpu()?;
            let has_forked = |node: &Server| !node.children().is_empty();
            if now - before < BUSY_SECONDS - 1e-6 && !self.nodes.iter().any(has_forked) {
                return Ok(());
            }
            before = now;
        }
        eprintln!("{} is still busy after {LONGEST:?}", self.program.name);
        Ok(())
    }
}

fn primary(binary: &Path, directory: &Path) -> Result<Vec<Server>> {
    let recipe =
        |number: u32| Recipe::redis(binary, directory.join(number.to_string()), Fsync::Always);
    let primary = recipe(0).with_arguments("--repl-diskless-sync-delay 0");
    let mut nodes = vec![primary.start(0)?];
    let follow = format!("--replicaof 127.0.0.1 {}", nodes[0].port);
    for number in 1..NODES {
        nodes.push(recipe(number).with_arguments(&follow).start(0)?);
    }
    for replica in &nodes[1..] {
        let mut connection = Connection::open(replica.port, TIMEOUT)?;
        wait_until("the replicas are in sync", || is_in_sync(&mut connection))?;
    }
    Ok(nodes)
}

/// Whether a replica of Redis or Valkey has finished its first synchronization.
pub(super) fn is_in_sync(replica: &mut Connection) -> Result<bool> {
    Ok(replica.info("replication", "master_link_status")? == "up"
        && replica.info("persistence", "aof_rewrite_in_progress")? == "0")
}

/// Starts three nodes, and waits until they are healthy and their leaders are balanced.
pub(crate) fn cluster(
    binary: &Path,
    directory: &Path,
    shards: u32,
    arguments: &str,
) -> Result<Vec<Server>> {
    let setting = format!("--set cluster.shards={shards} {arguments}");
    let recipes = Recipe::piccolo_nodes(binary, directory, Fsync::Always, NODES)?;
    // No node serves before the others run.
    let nodes = in_parallel(&recipes, |recipe| {
        recipe.clone().with_arguments(&setting).start(0)
    })?;
    for node in &nodes {
        let mut connection = Connection::open(node.port, TIMEOUT)?;
        wait_until("the cluster is healthy", || {
            Ok(connection.info("piccolo", "cluster_state")? == "ok"
                && connection.info("piccolo", "nodes_alive")? == NODES.to_string())
        })?;
    }
    wait_until("the leaders are balanced", || {
        let led = shards_led(&nodes)?;
        let even = shards / NODES..=shards.div_ceil(NODES);
        Ok(led.iter().sum::<u32>() == shards && led.iter().all(|led| even.contains(led)))
    })?;
    Ok(nodes)
}

pub(super) fn shards_led(nodes: &[Server]) -> Result<Vec<u32>> {
    let led = |node: &Server| -> Result<u32> {
        let mut connection = Connection::open(node.port, TIMEOUT)?;
        Ok(connection.info("piccolo", "shards_led")?.parse()?)
    };
    nodes.iter().map(led).collect()
}

/// Polls a condition for at most [`TIMEOUT`].
pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !holds()? {
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::sleep(POLL);
    }
    Ok(())
}

/// Maps the items, each on its own thread.
pub(super) fn in_parallel<T: Sync, U: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<U> + Sync,
) -> Result<Vec<U>> {
    thread::scope(|scope| {
        let threads: Vec<_> = items
            .iter()
            .map(|item| scope.spawn(|| work(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}
