//! Reads the state of a cluster from the data directories of its stopped nodes.
//!
//! Each shard is read from the replica that would win an election, including all of that replica's log. Open transactions are resolved as
//! after a restart. If a key is in the states of several shards, because one of them has missed a slot migration, it is taken from the
//! shard that owned it last.

mod owners;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::ShardId;
use cluster_map::{ClusterMap, Role};
use keyspace::ShardState;
use node::startup::{Dirs, OpenError, StoppedNode, StoredReplica, read_snapshot};
use thiserror::Error;
use wal::{DataDir, Holder, ReadOnlyDisk, SnapshotId};

pub use self::owners::Owners;
use crate::Scratch;

/// Why the directories cannot be read.
#[derive(Debug, Error)]
pub enum StoppedError {
    /// A running process holds the directory's lock.
    #[error("the node of {} is running: stop it, or give its address as the source", .0.display())]
    Running(PathBuf),
    /// A file is missing or damaged.
    #[error("cannot read {}; leave it out if other directories have its shards: {}", .0.display(), .1)]
    Unreadable(PathBuf, Box<OpenError>),
    /// A snapshot file is damaged.
    #[error("cannot read {}: {}", .0.display(), .1)]
    SetAside(PathBuf, Box<OpenError>),
    /// Two directories have the maps of different clusters.
    #[error("{} and {} belong to different clusters", .0.display(), .1.display())]
    Clusters(PathBuf, PathBuf),
    /// No directory has a cluster map.
    #[error("none of the directories belongs to a cluster")]
    NoCluster,
    /// No replica can supply the state at the requested index.
    #[error("no directory has shard {} at log index {index}; they have {}", shard.0, listed(ranges))]
    Index {
        /// The requested shard.
        shard: ShardId,
        /// The requested log index.
        index: u64,
        /// The first and last index of each replica.
        ranges: Vec<(u64, u64)>,
    },
    /// The callback that receives a state has failed, a temporary file cannot be written, or a value is damaged.
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// Converts an error in reading `path`. A lack of temporary space is reported without blaming that path.
fn failure(
    error: OpenError,
    path: &Path,
    of_path: fn(PathBuf, Box<OpenError>) -> StoppedError,
) -> StoppedError {
    match error {
        OpenError::TooLarge(text) => io::Error::other(text).into(),
        OpenError::Replay(error) if error.kind() == io::ErrorKind::StorageFull => error.into(),
        error => of_path(path.into(), error.into()),
    }
}

fn listed(ranges: &[(u64, u64)]) -> String {
    let ranges = ranges
        .iter()
        .map(|(first, last)| format!("{first} to {last}"));
    ranges
        .reduce(|all, next| format!("{all}, {next}"))
        .unwrap_or("no replica of it".into())
}

/// Reads a snapshot that a *forked* replica has [saved for the operator](wal::SET_ASIDE). Such a replica stopped following because its
/// leader lost committed entries, which the snapshot preserves. Returns the shard, log index and state, or `None` if the path does not name
/// such a file.
///
/// # Errors
/// [`StoppedError::SetAside`] if the file cannot be read.
pub fn read_set_aside(path: &Path) -> Result<Option<(ShardId, u64, ShardState)>, StoppedError> {
    let name = path.file_name().and_then(|it| it.to_str());
    let Some(id) = name.and_then(SnapshotId::parse_file_name) else {
        return Ok(None);
    };
    let dir = Path::new(".").join(path).with_file_name("");
    let store = Scratch::reading(&path.with_extension(wal::VALUES), 1)?;
    let state = read_snapshot(Arc::new(ReadOnlyDisk), &dir, id, store(id.shard));
    let state = state.map_err(|error| failure(error, path, StoppedError::SetAside))?;
    Ok(Some((id.shard, id.index, state)))
}

/// The replica from which a shard's state is read.
#[derive(Clone, Copy, Debug)]
pub struct Choice {
    /// The index of the replica's directory in the list of paths.
    pub directory: usize,
    /// The log index of the oldest state that the replica can supply.
    pub first: u64,
    /// The log index of the state that is read.
    pub index: u64,
    /// Whether the directories have a majority of the shard's voters, and therefore every write that the shard has acknowledged.
    pub has_majority: bool,
}

/// The data directories of a stopped cluster, with the replica that was chosen for each shard.
pub struct StoppedCluster {
    nodes: Vec<(PathBuf, StoppedNode<ReadOnlyDisk>)>,
    map: ClusterMap,
    /// The shards that are read only up to an index.
    rewound: BTreeSet<ShardId>,
    /// The chosen replica of each shard; `None` if no directory has one.
    pub shards: BTreeMap<ShardId, Option<Choice>>,
}

impl StoppedCluster {
    /// Chooses the replicas. A shard in `indexes` is read only up to that entry. Nothing is written to the directories.
    ///
    /// # Errors
    /// [`StoppedError`] if a directory is in use or unreadable, the directories do not form one cluster, or a requested index is missing.
    pub fn open(
        paths: &[PathBuf],
        indexes: &BTreeMap<ShardId, u64>,
    ) -> Result<StoppedCluster, StoppedError> {
        let mut nodes = Vec::new();
        for path in paths.iter().cloned() {
            if DataDir::holder(&path) != Holder::Nobody {
                return Err(StoppedError::Running(path));
            }
            match StoppedNode::open(Arc::new(ReadOnlyDisk), &path) {
                Ok(node) => nodes.push((path, node)),
                Err(error) => return Err(StoppedError::Unreadable(path, error.into())),
            }
        }
        let maps = || {
            nodes
                .iter()
                .filter_map(|(path, node)| Some((path, node.map.as_ref()?)))
        };
        let (newest, map) = maps()
            .max_by_key(|(_, map)| map.epoch)
            .ok_or(StoppedError::NoCluster)?;
        if let Some((other, _)) = maps().find(|(_, other)| other.cluster != map.cluster) {
            return Err(StoppedError::Clusters(newest.clone(), other.clone()));
        }
        let (map, shards) = (map.clone(), BTreeMap::new());
        let rewound = indexes.keys().copied().collect();
        let mut cluster = StoppedCluster {
            nodes,
            map,
            rewound,
            shards,
        };
        for shard in cluster
            .map
            .shard_ids()
            .chain(indexes.keys().copied())
            .collect::<Vec<_>>()
        {
            let choice = cluster.choose(shard, indexes.get(&shard).copied())?;
            if choice.is_some() || cluster.map.serving_shards().any(|it| it == shard) {
                cluster.shards.insert(shard, choice);
            }
        }
        Ok(cluster)
    }

    fn choose(&self, shard: ShardId, index: Option<u64>) -> Result<Option<Choice>, StoppedError> {
        let stored = self.nodes.iter().enumerate();
        let stored = stored.filter_map(|(at, (_, node))| Some((at, *node.replicas.get(&shard)?)));
        let stored: Vec<_> = stored
            .filter(|(_, it)| self.map.is_current(shard, it.snapshot.replica))
            .collect();
        let range = |it: &StoredReplica| (it.snapshot.index, it.last.1);
        let fits = |it: &StoredReplica| {
            index.is_none_or(|index| (it.snapshot.index..=it.last.1).contains(&index))
        };
        let best = stored
            .iter()
            .filter(|(_, it)| fits(it))
            .max_by_key(|(_, it)| (!it.is_quarantined, it.last));
        if let (None, Some(index)) = (best, index) {
            let ranges = stored.iter().map(|(_, it)| range(it)).collect();
            return Err(StoppedError::Index {
                shard,
                index,
                ranges,
            });
        }
        let voters = self
            .map
            .placements_of(shard)
            .filter(|(_, it)| it.role == Role::Voter);
        let (present, missing): (Vec<_>, Vec<_>) = voters.partition(|(replica, _)| {
            stored
                .iter()
                .any(|(_, it)| it.snapshot.replica == *replica && !it.is_quarantined)
        });
        Ok(best.map(|(directory, best)| Choice {
            directory: *directory,
            first: best.snapshot.index,
            index: index.unwrap_or(best.last.1),
            has_majority: present.len() > missing.len(),
        }))
    }

    /// Calls `visit` with the log index and state of each shard. Only the shards of one directory, and those with open transactions, are in
    /// memory at once. Returns a description of each set of keys that is missing: the shard that owned them last has no replica in the
    /// directories, or its state is from before it received them.
    ///
    /// # Errors
    /// [`StoppedError::Unreadable`], and those of `visit`.
    pub fn read(
        &self,
        visit: &mut dyn FnMut(ShardId, u64, ShardState) -> io::Result<()>,
    ) -> Result<Vec<String>, StoppedError> {
        let mut owners = Owners::default();
        owners.rewound.extend(&self.rewound);
        // A first pass finds the owners: only a replay shows which slots a shard owns, and the states may not fit into memory together.
        if self.shards.len() > 1 {
            self.replay(&mut |shard, _, state| {
                owners.add(shard, &state);
                Ok(())
            })?;
        }
        self.replay(&mut |shard, index, mut state| {
            owners.add(shard, &state);
            owners.trim(shard, &mut state);
            visit(shard, index, state)
        })?;
        Ok(owners.gaps(&self.map.slots))
    }

    fn replay(
        &self,
        visit: &mut dyn FnMut(ShardId, u64, ShardState) -> io::Result<()>,
    ) -> Result<(), StoppedError> {
        let (mut decisions, mut open) = (BTreeMap::new(), Vec::new());
        for (directory, (path, node)) in self.nodes.iter().enumerate() {
            let chosen = self.shards.iter().filter_map(|(shard, choice)| {
                Some((*shard, choice.filter(|it| it.directory == directory)?.index))
            });
            let indexes: BTreeMap<_, _> = chosen.collect();
            if indexes.is_empty() {
                continue;
            }
            let unreadable = |error| failure(error, path, StoppedError::Unreadable);
            let store = Scratch::reading(&Dirs::of(path).values, self.shards.len())
                .map_err(|it| unreadable(OpenError::Replay(it)))?;
            for (shard, state) in node.states_at(&indexes, &store).map_err(unreadable)? {
                decisions.extend(
                    state
                        .locks
                        .decisions
                        .iter()
                        .map(|(id, it)| (*id, it.clone())),
                );
                match state.locks.is_empty() {
                    true => visit(shard, indexes[&shard], state)?,
                    false => open.push((shard, indexes[&shard], state)),
                }
            }
        }
        for (shard, index, mut state) in open {
            state.tier.may_block = true;
            coordinator::settle_stopped(&mut state, self.map.format(), &decisions);
            state.release_kept();
            state.tier.note_damage();
            state.check_replay()?;
            visit(shard, index, state)?;
        }
        Ok(())
    }
}
