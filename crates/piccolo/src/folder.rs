//! The folder of a node, which its peer port names, and who the node is.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::bail;
use base::layout::Versioned;
use base::{Incarnation, Lineage, NodeId};
use runtime::{ClusterMap, SteeringError};
use tracing::{info, warn};
use wal::{DataDir, Holder, Identity, RunId};

use crate::config::Config;
use crate::node::draw;

/// Nodes of one machine that start together wait so long for each other: one that has its port locks its folder soon.
const STARTS: Duration = Duration::from_secs(2);
/// A process that is told to stop notes that within this.
const NOTES: Duration = Duration::from_millis(200);
/// So long is waited for a process that stops.
const STOPS: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What became of the wish for a folder.
pub(crate) enum Folder {
    Opened(DataDir, Identity),
    /// A process that is about to stop has that folder, and the port that is wanted. See [`outlast`].
    Held(PathBuf),
}

/// Opens the folder of the node that listens for others there, and writes down that it has started once more. `wanted` is the
/// port of its configuration.
///
/// Whoever is started again at once may meet the process that was before. That has its port and its folder until it is gone, and
/// is waited for.
///
/// # Errors
/// Also if a port from `wanted` on was passed over whose data no node serves: this one would come up without it.
/// Likewise if the peer port seems to have changed: see [`check_for_unused_data`].
pub(crate) fn open(config: &Config, wanted: u16, address: SocketAddr) -> anyhow::Result<Folder> {
    let passed_over = match wanted {
        0 => address.port()..address.port(),
        wanted => wanted..address.port(),
    };
    for port in passed_over {
        let path = config.node_dir(SocketAddr::new(address.ip(), port));
        if is_stopping(&path) {
            return Ok(Folder::Held(path));
        }
        if is_left_alone(&path) {
            // The previous process may have exited between the failed bind and the look at its lock.
            if TcpListener::bind((address.ip(), port)).is_ok() {
                return Ok(Folder::Held(path));
            }
            bail!(
                "port {port} is taken by another program, and {} holds the data of the node that used it: stop \
                 that program and start again; to start a different node, set discovery.bind_port or move the \
                 directory aside",
                path.display()
            );
        }
    }
    let path = config.node_dir(address);
    if matches!(DataDir::holder(&path), Holder::Stopping { .. }) {
        return Ok(Folder::Held(path));
    }
    let standalone = config.standalone();
    if standalone.is_some() && is_stopping(&path) {
        return Ok(Folder::Held(path));
    }
    if let Some(former) = (config.redis_start.as_ref()).and_then(|it| it.former_data_dir.as_ref()) {
        check_former_place(&former.join(path.file_name().unwrap_or_default()), &path)?;
    }
    if !path.exists() {
        let is_new_expected = standalone.map_or(wanted == 0, |it| it.instance.is_some());
        check_for_unused_data(&config.node.data_dir, &path, is_new_expected)?;
        report_standalone_data(&config.node.data_dir);
    }
    let folder = DataDir::open(&path)?;
    if standalone.is_some()
        && let Some(members @ 2..) = stored_map(&folder).map(|map| map.nodes.len())
    {
        bail!(
            "{} belongs to a cluster of {members} nodes, but with options of redis-server a node stands alone: set \
             discovery.hosts to rejoin the cluster, or choose another --dir",
            path.display()
        );
    }
    let identity = start_identity(&folder)?;
    Ok(Folder::Opened(folder, identity))
}

/// A node has a log from the moment it belongs to a cluster.
fn has_data(path: &Path) -> bool {
    path.join("identity").exists() && path.join("log").exists()
}

/// Keeps a node from starting empty in `own` while its data is where version 0.4.0 put it.
fn check_former_place(former: &Path, own: &Path) -> anyhow::Result<()> {
    let shown = |path| std::path::absolute(path).unwrap_or_else(|_| PathBuf::from(path));
    if !has_data(former) || fs::canonicalize(former).ok() == fs::canonicalize(own).ok() {
        return Ok(());
    }
    let (former, own) = (shown(former), shown(own));
    if own.exists() {
        warn!(unused = %former.display(), "each `dir` is relative to the one before it, so the data that version 0.4.0 kept in this directory is not used");
        return Ok(());
    }
    bail!(
        "{former} holds data, but each `dir` is relative to the one before it, so this node would start empty in {own}. To use the \
         data, move the first directory to the second, or give the last `dir` an absolute path. To start a new, empty node, \
         create the directory {own} first",
        former = former.display(),
        own = own.display()
    )
}

/// Keeps a node from starting empty in the new directory `own` beside data that is probably its own.
///
/// The data is never adopted: it may belong to another node that is merely down. Where a running node shows that
/// `data_dir` is shared, and where a new directory is expected, as with port 0, unused data only causes a warning.
fn check_for_unused_data(data_dir: &Path, own: &Path, is_new_expected: bool) -> anyhow::Result<()> {
    if has_data(data_dir) {
        bail!(
            "{} is the directory of a single node, whose data would not be used: set node.data_dir to the \
             directory above it, or move its files to {}",
            data_dir.display(),
            own.display()
        );
    }
    // If it cannot be listed, it is new, or creating `own` reports the reason.
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let mut others: Vec<(u16, PathBuf)> = entries
        .filter_map(|entry| {
            let name = entry.file_name();
            Some((
                name.to_str()?.strip_prefix("node-")?.parse().ok()?,
                entry.path(),
            ))
        })
        .filter(|(_, path)| has_data(path))
        .collect();
    others.sort_unstable();
    let Some((port, first)) = others.first() else {
        return Ok(());
    };
    let runs = |path: &Path| DataDir::holder(path) == Holder::Running && !is_stopping(path);
    for _ in 0..STARTS.as_millis() / LOOK_EVERY.as_millis() {
        if is_new_expected || others.iter().any(|(_, path)| runs(path)) {
            for (_, path) in &others {
                if DataDir::holder(path) == Holder::Nobody {
                    warn!(unused = %path.display(), "starting as a new node; the data directory also holds data that no running node uses");
                }
            }
            return Ok(());
        }
        thread::sleep(LOOK_EVERY);
    }
    let found: Vec<String> = others
        .iter()
        .map(|(port, _)| format!("node-{port}"))
        .collect();
    bail!(
        "{data_dir} holds data for another peer port ({found}), and this node would start empty beside it. To use the \
         data, set discovery.bind_port = {port}, or rename {first} to {own}. To start a new, empty node, create the \
         directory {own} first",
        data_dir = data_dir.display(),
        found = found.join(", "),
        first = first.display(),
        own = own.display()
    )
}

/// Warns of the directories of stopped standalone nodes, one of which may be this node's under its former name.
fn report_standalone_data(data_dir: &Path) {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let mut unused = entries
        .filter(|entry| {
            entry
                .file_name()
                .as_encoded_bytes()
                .starts_with(b"standalone-")
        })
        .map(|entry| entry.path())
        .filter(|path| DataDir::holder(path) == Holder::Nobody);
    if let Some(path) = unused.next() {
        warn!(
            unused = %path.display(),
            others = unused.count(),
            "starting as a new node; the data directory also holds the data of another port or dbfilename, which `piccolo import` can read"
        );
    }
}

/// Whether the process that has a folder stops. One that was told to a moment ago may not have noted it yet.
fn is_stopping(path: &Path) -> bool {
    for _ in 0..NOTES.as_millis() / LOOK_EVERY.as_millis() {
        match DataDir::holder(path) {
            Holder::Stopping { .. } => return true,
            Holder::Running => thread::sleep(LOOK_EVERY),
            Holder::Nobody => return false,
        }
    }
    false
}

/// Waits for the process that has a folder and stops.
///
/// # Errors
/// It does not end.
pub(crate) fn outlast(path: &Path) -> anyhow::Result<()> {
    let Holder::Stopping { pid } = DataDir::holder(path) else {
        return Ok(());
    };
    info!(pid, folder = %path.display(), "waiting for the previous process of this node to exit");
    for _ in 0..STOPS.as_millis() / LOOK_EVERY.as_millis() {
        thread::sleep(LOOK_EVERY);
        if !matches!(DataDir::holder(path), Holder::Stopping { .. }) {
            return Ok(());
        }
    }
    bail!(
        "process {pid} is shutting down and still locks {}: wait for it to exit, or kill it, and start again",
        path.display()
    )
}

/// Whether there is data of a node that does not run.
fn is_left_alone(path: &Path) -> bool {
    if !path.join("identity").exists() {
        return false;
    }
    for _ in 0..STARTS.as_millis() / LOOK_EVERY.as_millis() {
        if DataDir::holder(path) != Holder::Nobody {
            return false;
        }
        thread::sleep(LOOK_EVERY);
    }
    true
}

/// The identity for this start, on disk before it is returned: that of the folder with the next incarnation, or a new one in
/// an empty folder.
fn start_identity(folder: &DataDir) -> anyhow::Result<Identity> {
    let identity = match folder.load_identity()? {
        Some(last) => {
            let last = as_noted(last, folder);
            Identity {
                incarnation: Incarnation(last.incarnation.0 + 1),
                lineage: last.lineage.next(draw),
                ..last
            }
        }
        None => {
            let mut run = [0; 20];
            run.as_chunks_mut::<4>()
                .0
                .iter_mut()
                .for_each(|part| part.copy_from_slice(&draw().to_le_bytes()[..4]));
            Identity {
                node: NodeId(draw()),
                run: RunId(run),
                incarnation: Incarnation(1),
                cluster: None,
                lineage: Lineage::default().next(draw),
            }
        }
    };
    folder.store_identity(&identity)?;
    Ok(identity)
}

/// An identity that was restored from a copy does not know what the cluster has noted since of its folder, whose other files are no
/// copy: the map among them tells.
fn as_noted(mut identity: Identity, folder: &DataDir) -> Identity {
    let map = stored_map(folder);
    let noted = map.as_ref().and_then(|map| map.nodes.get(&identity.node));
    if let Some(noted) = noted
        && !identity.lineage.includes(noted.mark, noted.incarnation)
    {
        info!("updated the identity file, which was older than the rest of the data directory");
        identity.lineage = Lineage {
            mark: noted.mark,
            noted: noted.mark,
            noted_at: noted.incarnation,
        };
        identity.incarnation = identity.incarnation.max(noted.incarnation);
    }
    identity
}

fn stored_map(folder: &DataDir) -> Option<ClusterMap> {
    ClusterMap::decode(&folder.load_map().ok()??).ok()
}

/// Keeps a copy of a running node's directory from taking part. Its peers refuse it too, but copies of a majority would accept each
/// other, and replace any node that restarts.
///
/// # Errors
/// Another process with this node's id runs at the address that the cluster knows.
pub(crate) async fn refuse_copy(
    folder: &DataDir,
    config: &peer::Config,
    local: &peer::LocalNode,
    (listener, bound): (&std::net::TcpListener, SocketAddr),
) -> Result<(), SteeringError> {
    let entry = stored_map(folder).and_then(|mut map| map.nodes.remove(&local.node_id));
    let former = entry.and_then(|entry| entry.address.parse().ok());
    let is_original = async |former: &peer::HostAddr| {
        // An unchanged address usually leads to this listener, which accepts nobody yet.
        let is_own = async {
            (*former == local.advertised).then_some(())?;
            // Only a stream can wait for a connection without taking it.
            let socket = listener.as_fd().try_clone_to_owned().ok()?;
            let socket = tokio::net::TcpStream::from_std(socket.into()).ok()?;
            socket.readable().await.ok()
        };
        tokio::select! {
            runs = peer::runs_at(config, local, bound, former) => runs,
            Some(()) = is_own => false,
        }
    };
    match former {
        Some(former) if is_original(&former).await => Err(SteeringError::Refused(format!(
            "{} is a copy of the data directory of node {}, which runs at {former}. To move that node, stop it first. To \
             make a new cluster of copies, start nodes with empty data directories and give the copies to `piccolo import`",
            folder.path().display(),
            local.node_id
        ))),
        _ => Ok(()),
    }
}
