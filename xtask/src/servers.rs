//! A server that was started here, and that ends with its handle.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::ask::{Answer, Connection};
use crate::run::program;

/// How long one attempt to talk to a server that starts may take.
const ATTEMPT: Duration = Duration::from_millis(200);
/// How long to wait between two attempts: what a start is measured to.
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(2);
/// How long a server may take until it serves; five million keys take seconds.
const START: Duration = Duration::from_secs(300);
/// How long a server may take to stop in order.
const STOP: Duration = Duration::from_secs(60);

/// Keeps a node off the default HTTP port. It is a variable because format 1 rejects the setting.
pub(crate) const NO_HTTP: [(&str, &str); 1] = [("PICCOLO_HTTP_ENABLED", "false")];

/// When a write is forced to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fsync {
    Never,
    EverySecond,
    Always,
}

impl Fsync {
    /// Piccolo's word for it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Fsync::Never => "never",
            Fsync::EverySecond => "everysec",
            Fsync::Always => "always",
        }
    }
}

/// How a server is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// SIGTERM: in order.
    Term,
    /// SIGKILL.
    Kill,
}

/// How to start a server, as often as wanted, on the same folder.
#[derive(Clone, Debug)]
pub(crate) struct Recipe {
    name: &'static str,
    program: PathBuf,
    pub(crate) folder: PathBuf,
    arguments: Vec<String>,
    /// What the port for clients is appended to.
    port_arguments: Vec<String>,
}

impl Recipe {
    /// Redis without snapshots and without rewrites of its AOF.
    pub(crate) fn redis(program: &Path, folder: PathBuf, fsync: Fsync) -> Recipe {
        let mut arguments = words(&["--save", "", "--bind", "127.0.0.1", "--daemonize", "no"]);
        arguments.extend(words(&["--auto-aof-rewrite-percentage", "0"]));
        let fsync = match fsync {
            Fsync::Never => "no",
            _ => fsync.name(),
        };
        arguments.extend(words(&["--appendonly", "yes", "--appendfsync", fsync]));
        Recipe {
            name: "redis",
            program: program.to_owned(),
            folder,
            arguments,
            port_arguments: words(&["--port", ""]),
        }
    }

    /// Kvrocks with its defaults.
    pub(crate) fn kvrocks(program: &Path, folder: PathBuf) -> Recipe {
        Recipe {
            name: "kvrocks",
            program: program.to_owned(),
            folder,
            arguments: words(&["--bind", "127.0.0.1", "--dir", ".", "--log-dir", "stdout"]),
            port_arguments: words(&["--port", ""]),
        }
    }

    /// Piccolo with its defaults but for ports, folder and fsync.
    pub(crate) fn piccolo(program: &Path, folder: PathBuf, fsync: Fsync) -> Result<Recipe> {
        // It names the folder of the node, so it stays the same through restarts.
        let peer_port = free_port()?;
        Ok(Recipe::node(
            program,
            folder,
            fsync,
            peer_port,
            &[peer_port],
        ))
    }

    /// The nodes of a Piccolo cluster, each in a directory under `folder`.
    pub(crate) fn piccolo_nodes(
        program: &Path,
        folder: &Path,
        fsync: Fsync,
        nodes: u32,
    ) -> Result<Vec<Recipe>> {
        let peers = (0..nodes)
            .map(|_| free_port())
            .collect::<Result<Vec<_>>>()?;
        let node =
            |port: &u16| Recipe::node(program, folder.join(port.to_string()), fsync, *port, &peers);
        Ok(peers.iter().map(node).collect())
    }

    fn node(
        program: &Path,
        folder: PathBuf,
        fsync: Fsync,
        peer_port: u16,
        peers: &[u16],
    ) -> Recipe {
        let hosts: Vec<String> = peers
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let settings = [
            "discovery.bind_host=127.0.0.1".to_owned(),
            format!("discovery.bind_port={peer_port}"),
            format!("discovery.hosts={hosts:?}"),
            "redis.bind_host=127.0.0.1".to_owned(),
            "node.data_dir=data".to_owned(),
            format!("storage.fsync={}", fsync.name()),
        ];
        let mut arguments = words(&["start"]);
        for setting in settings {
            arguments.extend(["--set".to_owned(), setting]);
        }
        Recipe {
            name: "piccolo",
            program: program.to_owned(),
            folder,
            arguments,
            port_arguments: words(&["--set", "redis.bind_port="]),
        }
    }

    /// The same with more arguments, separated by spaces.
    pub(crate) fn with_arguments(mut self, arguments: &str) -> Recipe {
        self.arguments
            .extend(arguments.split_whitespace().map(str::to_owned));
        self
    }

    /// The same, started by a program that executes the rest of its arguments.
    pub(crate) fn through(mut self, wrapper: &str, arguments: &[&str]) -> Recipe {
        let program = std::mem::replace(&mut self.program, wrapper.into());
        self.arguments = [
            words(arguments),
            vec![program.display().to_string()],
            self.arguments,
        ]
        .concat();
        self
    }

    /// Piccolo with tiering that moves every value to disk as soon as it can.
    pub(crate) fn all_cold(self) -> Recipe {
        self.through("env", &["PICCOLO_TEST_TIERING=cold"])
    }

    /// The same with its files elsewhere.
    pub(crate) fn with_folder(&self, folder: PathBuf) -> Recipe {
        let mut recipe = self.clone();
        recipe.folder = folder;
        recipe
    }

    /// The command that starts it on this port.
    pub(crate) fn command(&self, port: u16) -> Command {
        let mut command = program(&self.program);
        let (last, before) = self
            .port_arguments
            .split_last()
            .expect("a recipe says where the port goes");
        command
            .current_dir(&self.folder)
            .envs(NO_HTTP)
            .args(&self.arguments)
            .args(before)
            .arg(format!("{last}{port}"));
        command
    }

    /// Starts it, makes its folder if there is none, and waits until it serves exactly so many keys.
    ///
    /// # Errors
    /// It does not run, ends, serves another number of keys, or takes too long; with the end of its log.
    pub(crate) fn start(&self, keys: u64) -> Result<Server> {
        fs::create_dir_all(&self.folder)
            .with_context(|| format!("cannot make {}", self.folder.display()))?;
        let port = free_port()?;
        let log_path = self.folder.join("server.log");
        let log = File::create(&log_path)
            .with_context(|| format!("cannot write {}", log_path.display()))?;
        let mut command = self.command(port);
        command.stdout(log.try_clone()?).stderr(log);
        let start = Instant::now();
        let child = command
            .spawn()
            .with_context(|| format!("cannot run {}", self.program.display()))?;
        let mut server = Server {
            name: self.name,
            port,
            started_in: Duration::ZERO,
            child,
            log: log_path.clone(),
        };
        let served = server.wait_until_it_serves(keys, start);
        served.with_context(|| {
            let name = self.name;
            format!(
                "starting {name}, whose log ends so:\n{}\n",
                end_of(&log_path)
            )
        })?;
        server.started_in = start.elapsed();
        server.is_the_one()?;
        Ok(server)
    }
}

/// A server that runs. It is killed when it is dropped.
pub(crate) struct Server {
    name: &'static str,
    pub(crate) port: u16,
    /// From its start until it served what it was to serve.
    pub(crate) started_in: Duration,
    child: Child,
    log: PathBuf,
}

impl Server {
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// The processes that it has forked, such as for the rewrite of an AOF. Empty on a system without `/proc`.
    pub(crate) fn children(&self) -> Vec<Pid> {
        let child = |entry: fs::DirEntry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
            // proc(5): the parent follows the name and the state.
            let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
            (parent.parse() == Ok(self.pid())).then_some(pid)
        };
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        processes.filter_map(child).collect()
    }

    /// A process group would be simpler, but would keep Ctrl-C from reaching the server.
    fn signal_children(&self, signal: Signal) -> Result<()> {
        for child in self.children() {
            match kill_process(child, signal) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Suspends it and its children.
    pub(crate) fn suspend(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        // Until it has stopped, it can still fork.
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.child)), stopped)?;
        self.signal_children(Signal::STOP)
    }

    /// Resumes it and its children.
    pub(crate) fn resume(&self) -> Result<()> {
        self.signal_children(Signal::CONT)?;
        self.signal(Signal::CONT)
    }

    /// Kills it and its children, unless it has ended already.
    fn kill(&mut self) -> Result<()> {
        if self.child.try_wait()?.is_some() {
            return Ok(());
        }
        let children = self
            .suspend()
            .and_then(|()| self.signal_children(Signal::KILL));
        self.child.kill()?;
        self.child.wait()?;
        children
    }

    /// All that it has logged so far.
    pub(crate) fn log(&self) -> Result<String> {
        fs::read_to_string(&self.log).with_context(|| format!("cannot read {}", self.log.display()))
    }

    /// Ends it and waits until it is gone.
    ///
    /// # Errors
    /// It does not stop in order when asked to.
    pub(crate) fn stop(mut self, how: Stop) -> Result<()> {
        if how == Stop::Kill {
            self.child.kill()?;
            self.child.wait()?;
            return Ok(());
        }
        self.signal(Signal::TERM)?;
        let deadline = Instant::now() + STOP;
        while Instant::now() < deadline {
            match self.child.try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => bail!("{} was asked to stop and ended with {status}", self.name),
                None => thread::sleep(BETWEEN_ATTEMPTS),
            }
        }
        bail!("{} does not stop in {} s", self.name, STOP.as_secs())
    }

    fn wait_until_it_serves(&mut self, keys: u64, start: Instant) -> Result<()> {
        let mut last = None;
        while start.elapsed() < START {
            if let Some(status) = self.child.try_wait()? {
                bail!("it ended with {status}");
            }
            match self.count_keys() {
                Ok(Some(count)) if count == keys => return Ok(()),
                Ok(Some(count)) => bail!("it serves {count} keys instead of {keys}"),
                Ok(None) => {}
                Err(error) => last = Some(error),
            }
            thread::sleep(BETWEEN_ATTEMPTS);
        }
        let last = last.map_or(String::new(), |error| format!(": {error:#}"));
        bail!("it does not serve after {} s{last}", START.as_secs())
    }

    /// PING and DBSIZE; none while it says that it is not ready.
    fn count_keys(&self) -> Result<Option<u64>> {
        let mut connection = Connection::open(self.port, ATTEMPT)?;
        if let Answer::Error(_) = connection.ask("PING")? {
            return Ok(None);
        }
        Ok(match connection.ask("DBSIZE")? {
            Answer::Integer(count) => Some(count),
            _ => None,
        })
    }

    /// Whoever answers at the port must be the process that was started.
    fn is_the_one(&self) -> Result<()> {
        let mut connection = Connection::open(self.port, STOP)?;
        let pid = connection.info("server", "process_id")?;
        let own = self.child.id();
        if pid != own.to_string() {
            bail!(
                "port {} is answered by process {pid} instead of {own}",
                self.port
            );
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            let (name, pid) = (self.name, self.child.id());
            eprintln!("{name} (process {pid}) cannot be ended: {error}");
        }
    }
}

/// A port of the loopback that nobody listens on, each time another one. It is below the ports that the system
/// gives to outgoing connections, so that none of those takes it before its server does.
pub(crate) fn free_port() -> Result<u16> {
    const FIRST: u16 = 21_000;
    const COUNT: u16 = 8_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Two runs at the same time begin at different places.
    let offset = (std::process::id() % 797) as u16 * 10;
    for _ in 0..COUNT {
        let number = NEXT.fetch_add(1, Ordering::Relaxed).wrapping_add(offset);
        let port = FIRST + number % COUNT;
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return Ok(port);
        }
    }
    bail!("no port of the loopback from {FIRST} on is free")
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

/// The last lines of a log.
pub(crate) fn end_of(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap_or_else(|error| error.to_string());
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(10)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    #[cfg(target_os = "linux")]
    use crate::bench::sides::wait_until;

    #[test]
    fn ports_differ() {
        let (one, two) = (free_port().unwrap(), free_port().unwrap());
        assert_ne!(one, two);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn children_are_suspended_resumed_and_killed_with_their_server() {
        let wait_for = |what: &str, holds: &dyn Fn() -> bool| {
            wait_until(what, || Ok(holds())).unwrap();
        };
        // `cat` runs until the writer is dropped.
        let (reader, _writer) = std::io::pipe().unwrap();
        let server = Server {
            name: "forking",
            port: 0,
            started_in: Duration::ZERO,
            child: program("sh")
                .args(["-c", "cat; exit"])
                .stdin(reader)
                .spawn()
                .unwrap(),
            log: PathBuf::new(),
        };
        wait_for("it has forked", &|| server.children().len() == 1);
        let path = format!("/proc/{}/stat", server.children()[0].as_raw_nonzero());
        let is_in = |state| {
            fs::read_to_string(&path).is_ok_and(|stat| stat.contains(&format!("(cat) {state}")))
        };
        wait_for("the child runs", &|| is_in('S'));
        server.suspend().unwrap();
        wait_for("the child is suspended", &|| is_in('T'));
        server.resume().unwrap();
        wait_for("the child is resumed", &|| is_in('S'));
        drop(server);
        wait_for("the child has ended", &|| {
            is_in('Z') || !Path::new(&path).exists()
        });
    }

    #[test]
    fn a_server_that_ends_at_once_is_told_with_its_log() {
        let folder = tempfile::tempdir().unwrap();
        let recipe = Recipe {
            name: "broken",
            program: "sh".into(),
            folder: folder.path().join("new"),
            arguments: words(&["-c", "echo no such luck; exit 3"]),
            port_arguments: words(&["--port", ""]),
        };
        let error = recipe.start(0).err().expect("it is no server");
        let text = format!("{error:#}");
        assert!(
            text.contains("no such luck") && text.contains("3"),
            "{text}"
        );
    }
}
