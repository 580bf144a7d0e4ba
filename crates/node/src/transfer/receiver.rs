//! The side that needs a snapshot.

mod incoming;
mod pace;
mod sink;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};
use keyspace::ShardState;
use keyspace::tier::Segments;
use shard::{Shard, SnapshotMeta};
use thiserror::Error;
use wal::{Disk, SnapshotError, SnapshotId, Snapshots};

use self::incoming::{Ended, Incoming};
use self::sink::Files;
use super::{Chunk, Letter, LoadError, MessageError, Settings};
use crate::tiering::Tiering;

/// After the disk was full, so long it is left alone: longer if much had come in vain.
const DISK_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];
const MUCH_BYTES: u64 = 16 << 20;
/// After a load has failed, the next transfer waits this many times as long as the load took, within [`LOAD_PAUSES`].
const LOAD_PAUSE_FACTOR: u32 = 10;
const LOAD_PAUSES: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(600)];
/// The segments of a failed transfer are kept this long for the next one.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// A replica is [crowded](Received::Crowded) after so many attempts in a row.
const CROWDED_ATTEMPTS: u32 = 3;

/// A snapshot that a replica here needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The replica here.
    pub replica: ReplicaId,
    /// Who has it.
    pub from: NodeId,
    /// Which one, by the name that it has there.
    pub id: SnapshotId,
}

impl Wanted {
    /// What that replica here needs.
    pub fn new(shard: &Shard, incoming: shard::Incoming) -> Wanted {
        Wanted {
            replica: shard.replica(),
            from: incoming.from,
            id: SnapshotId {
                shard: shard.id(),
                replica: incoming.from_replica,
                term: incoming.term,
                index: incoming.index,
            },
        }
    }

    /// Its name here.
    pub(super) fn local_id(&self) -> SnapshotId {
        SnapshotId {
            replica: self.replica,
            ..self.id
        }
    }
}

/// What became of a snapshot that was wanted.
pub enum Received {
    /// It is complete and intact, and waits for [`Receiver::load`].
    Verified {
        /// Its name here.
        id: SnapshotId,
        /// The number of this transfer.
        transfer: u64,
        /// Its head.
        meta: Box<SnapshotMeta>,
    },
    /// It is on disk and in memory.
    Loaded {
        /// Its name here.
        id: SnapshotId,
        /// Its head.
        meta: Box<SnapshotMeta>,
        /// Its content.
        keyspace: Box<ShardState>,
        /// Its size, with its segments.
        bytes: u64,
        /// Older snapshots of the replica could not be removed; the next start does it.
        left_behind: Option<SnapshotError>,
    },
    /// It will not come; nothing is left of it.
    Failed {
        /// What was wanted.
        wanted: Wanted,
        /// Why.
        error: TransferError,
    },
    /// The disk cannot hold both the snapshot's segments and the replica's own, so only an empty replica can catch up.
    Crowded(Wanted),
    /// The disk is full. It is tried again from the beginning in a while.
    NoRoom {
        /// What is wanted.
        wanted: Wanted,
        /// What the disk said.
        error: SnapshotError,
    },
}

/// Why a snapshot did not come.
#[derive(Debug, Error)]
pub enum TransferError {
    /// The sender has it no more.
    #[error("the sender no longer has the snapshot")]
    Gone,
    /// The sender fell silent.
    #[error("no data received for {0:?}")]
    Silence(Duration),
    /// The pieces together are not what the sender has.
    #[error("checksum mismatch")]
    Checksum,
    /// The list of its segments makes no sense.
    #[error("invalid list of segments")]
    Manifest,
    /// It is of another point of the log than it was offered as.
    #[error("the snapshot is at entry {found}, but was offered at entry {offered}")]
    OtherEntry {
        /// What its name says.
        offered: u64,
        /// What its head says.
        found: u64,
    },
    /// It could not be written.
    #[error(transparent)]
    Disk(#[from] SnapshotError),
    /// It could not be loaded.
    #[error("cannot load the snapshot: {0}")]
    Load(#[from] LoadError),
}

/// Receives the snapshots that the replicas of this node need. Whatever it is told, [`Receiver::poll`]
/// is to be called after it.
pub struct Receiver<D: Disk> {
    snapshots: Arc<Snapshots<D>>,
    tiering: Arc<Tiering<D>>,
    settings: Settings,
    /// One for each shard that wants one.
    incoming: BTreeMap<ShardId, Incoming<D>>,
    /// What was wanted and has come or failed, until something else is wanted.
    ended: BTreeMap<ShardId, Wanted>,
    attempts: BTreeMap<ShardId, Attempts>,
    /// Numbers what is wanted, so that the first is served first.
    next_number: u64,
}

/// What one transfer of a shard leaves to the next.
#[derive(Default)]
struct Attempts {
    /// See [`Files::pinned`].
    pinned: Segments,
    /// The end of the pause after a failed load.
    paused: Option<Duration>,
    /// How many in a row have failed for the space of the old segments.
    crowded: u32,
    /// When all this is forgotten, while no transfer runs.
    expires: Option<Duration>,
}

impl Attempts {
    /// Counts a failure, and returns whether the replica has to be rebuilt.
    fn note_crowded(&mut self, is_crowded: bool) -> bool {
        self.crowded = if is_crowded { self.crowded + 1 } else { 0 };
        self.crowded == CROWDED_ATTEMPTS
    }
}

impl<D: Disk> Receiver<D> {
    /// One that receives into that folder.
    pub fn new(
        snapshots: Arc<Snapshots<D>>,
        tiering: Arc<Tiering<D>>,
        settings: Settings,
    ) -> Receiver<D> {
        Receiver {
            snapshots,
            tiering,
            settings,
            incoming: BTreeMap::new(),
            ended: BTreeMap::new(),
            attempts: BTreeMap::new(),
            next_number: 0,
        }
    }

    /// What the shard's replica here needs now, or that it needs none. To be told as often as one likes.
    ///
    /// What is under way goes on as long as it is wanted. It goes on also when the same replica offers a
    /// newer one meanwhile, or else a snapshot that takes longer than the next one's making would
    /// never arrive; the newer one is fetched if the older fails. What has come or failed does not begin
    /// again until something else, or nothing, was wanted in between.
    pub fn want(&mut self, shard: ShardId, wanted: Option<Wanted>) {
        if self
            .ended
            .get(&shard)
            .is_some_and(|ended| wanted == Some(*ended))
        {
            return;
        }
        self.ended.remove(&shard);
        if let (Some(incoming), Some(wanted)) = (self.incoming.get_mut(&shard), wanted)
            && incoming.follow(wanted)
        {
            return;
        }
        if let Some(incoming) = self.incoming.remove(&shard) {
            incoming.abandon();
        }
        if let Some(wanted) = wanted {
            self.next_number += 1;
            let mut incoming = Incoming::new(wanted, self.next_number);
            if let Some(until) = self.attempts.get(&shard).and_then(|it| it.paused) {
                incoming.pause(until, self.next_number);
            }
            self.incoming.insert(shard, incoming);
        }
    }

    /// Begins to load a snapshot that is [verified](Received::Verified). False if that transfer has ended.
    pub fn load(&mut self, shard: ShardId, transfer: u64) -> bool {
        let incoming = self.incoming.get_mut(&shard);
        incoming.is_some_and(|it| it.number == transfer && it.begin_load())
    }

    /// Whether a verified snapshot of the shard is being loaded, or waits for that.
    pub(super) fn is_loading(&self, shard: ShardId) -> bool {
        self.incoming.get(&shard).is_some_and(Incoming::is_verified)
    }

    /// Takes a [`Chunk`]; [`Receiver::poll`] goes on.
    ///
    /// # Errors
    /// [`MessageError`], without any effect.
    pub fn chunk(&mut self, from: NodeId, body: &[u8]) -> Result<(), MessageError> {
        let chunk = Chunk::decode(body)?;
        if let Some(incoming) = self.incoming.get_mut(&chunk.id.shard)
            && (incoming.wanted.from, incoming.wanted.id) == (from, chunk.id)
        {
            incoming.take(&chunk);
        }
        Ok(())
    }

    /// There is a new connection to a node: what was asked on the one before and not answered is asked
    /// again at once, rather than after [`Settings::patience`].
    pub fn greeted(&mut self, node: NodeId) {
        for incoming in self.incoming.values_mut() {
            if incoming.wanted.from == node {
                incoming.connected();
            }
        }
    }

    /// What is being received, and how much of it is there.
    pub fn progress(&self) -> impl Iterator<Item = (Wanted, u64)> {
        self.incoming
            .values()
            .map(|incoming| (incoming.wanted, incoming.received()))
    }

    /// Goes on: asks for what is missing, writes what has come, loads what is complete. One call takes a
    /// few milliseconds at most, but for the syncs that the disk needs. Tells when it is to be called
    /// again, if nothing comes before; that may be now.
    pub fn poll(
        &mut self,
        now: Duration,
        letters: &mut Vec<Letter>,
        received: &mut Vec<Received>,
    ) -> Option<Duration> {
        // One whose pause has ended does not displace one that runs.
        let mut order: Vec<((bool, u64), ShardId)> = self
            .incoming
            .iter()
            .filter(|(_, incoming)| !incoming.is_paused(now))
            .map(|(shard, incoming)| ((!incoming.has_begun(), incoming.number), *shard))
            .collect();
        order.sort_unstable();
        let mut again = false;
        for &(_, shard) in order.iter().take(self.settings.receiving) {
            let Some(incoming) = self.incoming.get_mut(&shard) else {
                continue;
            };
            let received_before = incoming.received();
            let attempts = self.attempts.entry(shard).or_default();
            let mut files = Files {
                snapshots: &self.snapshots,
                tiering: &self.tiering,
                pinned: &mut attempts.pinned,
            };
            let outcome = incoming.run(now, &mut files, &self.settings, letters);
            let (wanted, latest) = (incoming.wanted, incoming.latest());
            let event = match outcome {
                Ok(None) => continue,
                Ok(Some(verified @ Received::Verified { .. })) => {
                    received.push(verified);
                    continue;
                }
                Ok(Some(loaded)) => {
                    self.attempts.remove(&shard);
                    loaded
                }
                Err(Ended::NoRoom { error, is_crowded }) => {
                    attempts.pinned.clear();
                    received.extend(
                        attempts
                            .note_crowded(is_crowded)
                            .then_some(Received::Crowded(wanted)),
                    );
                    self.next_number += 1;
                    let pause =
                        DISK_PAUSES[usize::from(is_crowded || received_before >= MUCH_BYTES)];
                    incoming.pause(now + pause, self.next_number);
                    received.push(Received::NoRoom { wanted, error });
                    continue;
                }
                Err(Ended::NotLoaded(error, took)) => {
                    let pause = (took * LOAD_PAUSE_FACTOR).clamp(LOAD_PAUSES[0], LOAD_PAUSES[1]);
                    attempts.paused = Some(now + pause);
                    let is_crowded = self.tiering.lacks_disk() && incoming.replaced_bytes > Some(0);
                    received.extend(
                        attempts
                            .note_crowded(is_crowded)
                            .then_some(Received::Crowded(wanted)),
                    );
                    Received::Failed { wanted, error }
                }
                Err(Ended::Failed(_)) if latest != wanted => {
                    incoming.switch();
                    again = true;
                    continue;
                }
                Err(Ended::Failed(error)) => Received::Failed { wanted, error },
            };
            received.push(event);
            self.incoming.remove(&shard);
            self.ended.insert(shard, latest);
        }
        // One that ended may have made room for one that waits.
        again |= order.len() > self.settings.receiving && !received.is_empty();
        let replaced = self.incoming.values().filter_map(|it| it.replaced_bytes);
        self.tiering.set_replaced_bytes(replaced.sum());
        self.attempts.retain(|shard, it| {
            let expires = it.expires.unwrap_or(now + KEPT_FOR);
            it.expires = (!self.incoming.contains_key(shard)).then_some(expires);
            it.expires.is_none_or(|at| now < at)
        });
        let next = self
            .incoming
            .values()
            .filter_map(|incoming| incoming.due(now, &self.settings))
            .chain(self.attempts.values().filter_map(|it| it.expires))
            .min();
        if again { Some(now) } else { next }
    }
}
