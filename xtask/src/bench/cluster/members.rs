//! Clusters that were started here, and that end with their handle.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use super::super::sides::is_in_sync;
use super::super::{Bench, machine};
use crate::ask::Connection;
use crate::run::program;
use crate::servers::{Fsync, NO_HTTP, Recipe, end_of, free_port};

const NODES: usize = 3;
/// How long a cluster may take until all its nodes serve.
const FORMING: Duration = Duration::from_secs(60);
const BETWEEN_LOOKS: Duration = Duration::from_millis(50);
/// How long an answer to a question may take.
const ANSWER: Duration = Duration::from_secs(2);

/// Nodes that form one cluster.
pub(in crate::bench) struct Cluster {
    pub(super) name: &'static str,
    /// What the load generator is to speak.
    pub(super) protocol: &'static str,
    pub(in crate::bench) nodes: Vec<Node>,
}

/// A process; it is killed when its handle is dropped.
pub(in crate::bench) struct Node {
    /// Where clients connect to.
    pub(in crate::bench) address: String,
    pub(in crate::bench) port: u16,
    command: Command,
    child: Child,
    log: PathBuf,
}

impl Cluster {
    /// Three nodes of Piccolo with its defaults but for ports, folders and these settings.
    ///
    /// # Errors
    /// It does not form a cluster in time; with the ends of its logs.
    pub(in crate::bench) fn piccolo(
        bench: &Bench<'_>,
        folder: &Path,
        settings: &[&str],
    ) -> Result<Cluster> {
        Cluster::of_size(&bench.piccolo, folder, NODES, settings)
    }

    /// The same with any binary and number of nodes.
    pub(in crate::bench) fn of_size(
        binary: &Path,
        folder: &Path,
        nodes: usize,
        settings: &[&str],
    ) -> Result<Cluster> {
        Cluster::piccolo_at(binary, folder, &Ports::free(nodes)?, settings, &[])
    }

    /// The same on given ports, with more environment variables.
    pub(in crate::bench) fn piccolo_at(
        binary: &Path,
        folder: &Path,
        ports: &[Ports],
        settings: &[&str],
        environment: &[(&str, PathBuf)],
    ) -> Result<Cluster> {
        let hosts: Vec<String> = ports
            .iter()
            .map(|it| format!("\"127.0.0.1:{}\"", it.advertised))
            .collect();
        let start = |ports: &Ports| {
            let (port, peer, home) = (ports.client, ports.peer, ports.home(folder));
            let mut command = program(binary);
            command.arg("start").envs(NO_HTTP);
            command.envs(environment.iter().cloned());
            for setting in [
                format!("discovery.hosts=[{}]", hosts.join(",")),
                "discovery.bind_host=127.0.0.1".to_owned(),
                format!("discovery.bind_port={peer}"),
                format!("discovery.advertise=127.0.0.1:{}", ports.advertised),
                "redis.bind_host=127.0.0.1".to_owned(),
                format!("redis.bind_port={port}"),
                "node.data_dir=data".to_owned(),
                "storage.fsync=always".to_owned(),
            ] {
                command.args(["--set", &setting]);
            }
            if let Some(port) = ports.cluster {
                command.args(["--set", &format!("redis.cluster_port={port}")]);
            }
            for setting in settings {
                command.args(["--set", setting]);
            }
            Node::start(command, &home, port)
        };
        let cluster = Cluster {
            name: "piccolo",
            protocol: "resp",
            nodes: ports.iter().map(start).collect::<Result<_>>()?,
        };
        cluster.wait_until_ok()?;
        Ok(cluster)
    }

    /// A Valkey primary, which is the first node, and replicas that dial its advertised port. All sync each write.
    pub(in crate::bench) fn valkey_at(
        binary: &Path,
        folder: &Path,
        ports: &[Ports],
        environment: &[(&str, PathBuf)],
    ) -> Result<Cluster> {
        let primary = ports[0];
        let start = |ports: &Ports| {
            let role = match ports.client == primary.client {
                true => "--repl-diskless-sync-delay 0".to_owned(),
                false => format!("--replicaof 127.0.0.1 {}", primary.advertised),
            };
            let recipe =
                Recipe::redis(binary, ports.home(folder), Fsync::Always).with_arguments(&role);
            let mut command = recipe.command(ports.client);
            command.envs(environment.iter().cloned());
            Node::start(command, &recipe.folder, ports.client)
        };
        let mut cluster = Cluster {
            name: "valkey",
            protocol: "resp",
            nodes: Vec::new(),
        };
        for ports in ports {
            cluster.nodes.push(start(ports)?);
            cluster.wait(|node| {
                let mut connection = Connection::open(node.port, ANSWER)?;
                Ok(node.port == primary.client || is_in_sync(&mut connection)?)
            })?;
        }
        // A replica receives no writes before its first acknowledgement, which can take a second.
        let wait = format!("WAITAOF 1 {} 0", ports.len() - 1);
        Connection::open(primary.client, FORMING)?.ask_all(&["FLUSHALL".to_owned(), wait])?;
        Ok(cluster)
    }

    /// etcd with its defaults but for names, ports and folders.
    ///
    /// # Errors
    /// It does not form a cluster in time; with the ends of its logs.
    pub(in crate::bench) fn etcd(folder: &Path) -> Result<Cluster> {
        Cluster::etcd_at(folder, &Ports::free(NODES)?)
    }

    /// The same on given ports.
    pub(in crate::bench) fn etcd_at(folder: &Path, ports: &[Ports]) -> Result<Cluster> {
        let members: Vec<String> = ports
            .iter()
            .map(|it| format!("n{}=http://127.0.0.1:{}", it.peer, it.advertised))
            .collect();
        let start = |ports: &Ports| {
            let (port, peer, home) = (ports.client, ports.peer, ports.home(folder));
            let mut command = program("etcd");
            let (client_url, peer_url) = (
                format!("http://127.0.0.1:{port}"),
                format!("http://127.0.0.1:{peer}"),
            );
            command
                .args(["--name", &format!("n{peer}"), "--data-dir", "data"])
                .args([
                    "--listen-client-urls",
                    &client_url,
                    "--advertise-client-urls",
                    &client_url,
                ])
                .args([
                    "--listen-peer-urls",
                    &peer_url,
                    "--initial-advertise-peer-urls",
                    &format!("http://127.0.0.1:{}", ports.advertised),
                ])
                .args([
                    "--initial-cluster",
                    &members.join(","),
                    "--initial-cluster-state",
                    "new",
                ]);
            Node::start(command, &home, port)
        };
        let cluster = Cluster {
            name: "etcd",
            protocol: "etcd",
            nodes: ports.iter().map(start).collect::<Result<_>>()?,
        };
        cluster.wait(|node| Ok(http_get(node.port, "/health")?.contains("\"health\":\"true\"")))?;
        Ok(cluster)
    }

    /// Waits until every Piccolo node reports a healthy and complete cluster.
    pub(in crate::bench) fn wait_until_ok(&self) -> Result<()> {
        self.wait(|node| {
            let mut connection = Connection::open(node.port, ANSWER)?;
            Ok(connection.info("piccolo", "cluster_state")? == "ok"
                && connection.info("piccolo", "nodes_alive")? == self.nodes.len().to_string())
        })
    }

    /// Waits until it holds for each node. What a node that starts cannot answer yet is no error.
    pub(in crate::bench) fn wait(&self, holds: impl Fn(&Node) -> Result<bool>) -> Result<()> {
        let start = Instant::now();
        for node in &self.nodes {
            loop {
                let look = holds(node);
                if matches!(look, Ok(true)) {
                    break;
                }
                if start.elapsed() > FORMING {
                    let last = look
                        .err()
                        .map_or(String::new(), |error| format!(": {error:#}"));
                    bail!(
                        "{} does not form a cluster in {} s{last}\n{}",
                        self.name,
                        FORMING.as_secs(),
                        self.logs()
                    );
                }
                thread::sleep(BETWEEN_LOOKS);
            }
        }
        Ok(())
    }

    /// The index of the node that leads the only Raft group, or of the primary.
    pub(in crate::bench) fn leader(&self) -> Result<usize> {
        for (index, node) in self.nodes.iter().enumerate() {
            let leads = match self.name {
                "valkey" => index == 0,
                "etcd" => http_get(node.port, "/metrics")?.contains("\netcd_server_is_leader 1"),
                _ => Connection::open(node.port, FORMING)?.info("piccolo", "shards_led")? == "1",
            };
            if leads {
                return Ok(index);
            }
        }
        bail!("{} has no leader", self.name)
    }

    /// CPU time of each node so far.
    pub(in crate::bench) fn cpu_seconds(&self) -> Result<Vec<f64>> {
        let nodes = self.nodes.iter();
        nodes
            .map(|node| machine::thread_seconds(node.pid()))
            .collect()
    }

    /// How many lines of its logs have these words.
    ///
    /// # Errors
    /// A log cannot be read.
    pub(in crate::bench) fn count_in_logs(&self, words: &str) -> Result<usize> {
        let logs = self.nodes.iter().map(|node| fs::read_to_string(&node.log));
        let logs = logs.collect::<std::io::Result<Vec<String>>>()?;
        let lines = logs.iter().flat_map(|log| log.lines());
        Ok(lines.filter(|line| line.contains(words)).count())
    }

    /// How the logs end.
    pub(super) fn logs(&self) -> String {
        let ends: Vec<String> = self
            .nodes
            .iter()
            .map(|node| {
                format!(
                    "--- the log of {} ends so:\n{}",
                    node.address,
                    end_of(&node.log)
                )
            })
            .collect();
        ends.join("\n")
    }
}

impl Node {
    fn start(mut command: Command, home: &Path, port: u16) -> Result<Node> {
        fs::create_dir_all(home).with_context(|| format!("cannot make {}", home.display()))?;
        let log = home.join("server.log");
        let file = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        command
            .current_dir(home)
            .stdout(file.try_clone()?)
            .stderr(file);
        let child = command
            .spawn()
            .with_context(|| format!("cannot run {}", command.get_program().to_string_lossy()))?;
        Ok(Node {
            address: format!("127.0.0.1:{port}"),
            port,
            command,
            child,
            log,
        })
    }

    pub(in crate::bench) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Sends the signal and waits for the process to exit.
    pub(in crate::bench) fn stop(&mut self, signal: Signal) -> Result<()> {
        self.signal(signal)?;
        let start = Instant::now();
        while self.child.try_wait()?.is_none() {
            if start.elapsed() > FORMING {
                bail!("{} does not stop:\n{}", self.address, end_of(&self.log));
            }
            thread::sleep(BETWEEN_LOOKS);
        }
        Ok(())
    }

    /// Starts a stopped node again on its data.
    pub(in crate::bench) fn restart(&mut self) -> Result<()> {
        self.child = self.command.spawn()?;
        Ok(())
    }

    pub(in crate::bench) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Both are fine on a child that has ended already.
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("process {} cannot be ended: {error}", self.child.id());
        }
    }
}

/// The ports of one node.
#[derive(Clone, Copy)]
pub(in crate::bench) struct Ports {
    pub(in crate::bench) client: u16,
    pub(in crate::bench) peer: u16,
    /// The port that other nodes dial: `peer`, or that of a relay.
    pub(in crate::bench) advertised: u16,
    /// For Redis Cluster clients.
    pub(in crate::bench) cluster: Option<u16>,
}

impl Ports {
    pub(in crate::bench) fn free(nodes: usize) -> Result<Vec<Ports>> {
        let of_node = |_| {
            let (client, peer) = (free_port()?, free_port()?);
            Ok(Ports {
                client,
                peer,
                advertised: peer,
                cluster: None,
            })
        };
        (0..nodes).map(of_node).collect()
    }

    /// One port for clients and peers.
    pub(in crate::bench) fn single(port: u16) -> Ports {
        Ports {
            client: port,
            peer: port,
            advertised: port,
            cluster: None,
        }
    }

    /// The node's working directory.
    pub(in crate::bench) fn home(self, folder: &Path) -> PathBuf {
        folder.join(self.peer.to_string())
    }
}

/// The answer to a GET over HTTP/1.0, head and all.
fn http_get(port: u16, path: &str) -> Result<String> {
    use std::io::{Read, Write};
    let address = (std::net::Ipv4Addr::LOCALHOST, port).into();
    let mut stream = std::net::TcpStream::connect_timeout(&address, ANSWER)?;
    stream.set_read_timeout(Some(ANSWER))?;
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(1 << 20).read_to_string(&mut answer)?;
    Ok(answer)
}
