//! The receiving side of snapshot transfers.

mod incoming;
mod pace;
mod sink;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::{NodeId, ShardId};
use keyspace::ShardState;
use keyspace::tier::Segments;
use shard::SnapshotMeta;
use thiserror::Error;
use wal::{Disk, SnapshotError, SnapshotId, Snapshots};

use self::incoming::{Ended, Incoming};
use self::sink::Files;
use super::{Chunk, Letter, MessageError, Settings};
use crate::snapshot::{LoadError, Wanted};
use crate::tiering::Tiering;

/// The short and the long pause after the disk was full. The long one applies if the replica's old segments take the space, or if the
/// failed attempt had received at least `MUCH_BYTES`.
const DISK_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];
const MUCH_BYTES: u64 = 16 << 20;
/// After a load has failed, the next transfer waits this many times as long as the load took, within [`LOAD_PAUSES`].
const LOAD_PAUSE_FACTOR: u32 = 10;
const LOAD_PAUSES: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(600)];
/// The segments of a failed transfer are kept this long for the next one.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// The number of consecutive attempts that must fail for lack of space before [`Received::Crowded`] is reported.
const CROWDED_ATTEMPTS: u32 = 3;

/// An outcome of a snapshot transfer.
pub enum Received {
    /// The snapshot is complete and intact, and waits for [`Receiver::load`].
    Verified {
        /// The snapshot's id on this node.
        id: SnapshotId,
        /// The number of this transfer.
        transfer: u64,
        /// The snapshot's header.
        meta: Box<SnapshotMeta>,
    },
    /// The snapshot is durable and loaded into memory.
    Loaded {
        /// The snapshot's id on this node.
        id: SnapshotId,
        /// The snapshot's header.
        meta: Box<SnapshotMeta>,
        /// The loaded state.
        keyspace: Box<ShardState>,
        /// The snapshot's size, including its segments.
        bytes: u64,
        /// The error if older snapshots of the replica could not be removed. The next start removes them.
        left_behind: Option<SnapshotError>,
    },
    /// The transfer has failed, and its unfinished file is removed.
    Failed {
        /// The snapshot that was requested.
        wanted: Wanted,
        /// The cause of the failure.
        error: TransferError,
    },
    /// The disk cannot hold both the snapshot's segments and the replica's own, so only an empty replica can catch up.
    Crowded(Wanted),
    /// The disk is full. The transfer restarts after a pause.
    NoSpace {
        /// The snapshot that is requested.
        wanted: Wanted,
        /// The disk's error.
        error: SnapshotError,
    },
}

/// Why a snapshot transfer has failed.
#[derive(Debug, Error)]
pub enum TransferError {
    /// The sender no longer has the snapshot.
    #[error("the sender no longer has the snapshot")]
    Gone,
    /// The sender has not answered for this long.
    #[error("no data received for {0:?}")]
    Silence(Duration),
    /// The received bytes do not match the sender's checksum.
    #[error("checksum mismatch")]
    Checksum,
    /// The list of the snapshot's segments is invalid.
    #[error("invalid list of segments")]
    Manifest,
    /// The snapshot is at a different log position than the one offered.
    #[error("the snapshot is at entry {found}, but was offered at entry {offered}")]
    OtherEntry {
        /// The log index in the snapshot's id.
        offered: u64,
        /// The log index in the snapshot's header.
        found: u64,
    },
    /// The snapshot could not be written.
    #[error(transparent)]
    Disk(#[from] SnapshotError),
    /// The snapshot could not be loaded.
    #[error("cannot load the snapshot: {0}")]
    Load(#[from] LoadError),
}

/// Receives the snapshots that the replicas of this node need. Call [`Receiver::poll`] after every input.
pub struct Receiver<D: Disk> {
    snapshots: Arc<Snapshots<D>>,
    tiering: Arc<Tiering<D>>,
    settings: Settings,
    /// The transfer of each shard that needs a snapshot.
    incoming: BTreeMap<ShardId, Incoming<D>>,
    /// Each shard's request that has completed or failed, until the shard requests something else.
    ended: BTreeMap<ShardId, Wanted>,
    attempts: BTreeMap<ShardId, Attempts>,
    /// Numbers the transfers, so that they are served in order of arrival.
    next_number: u64,
}

/// The state that one transfer of a shard passes on to the next.
#[derive(Default)]
struct Attempts {
    /// Handles that keep the local copies of the snapshot's value segments from being deleted, so that the next transfer need not fetch
    /// them again.
    pinned: Segments,
    /// The end of the pause after a failed load.
    paused: Option<Duration>,
    /// The number of consecutive transfers that have failed because the old segments take the space.
    crowded: u32,
    /// When this record is dropped; `None` while a transfer runs.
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
    /// Creates a receiver that stores into `snapshots`.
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

    /// Sets the snapshot that the shard's replica needs now, if any. The call is idempotent.
    ///
    /// A transfer continues while its snapshot is wanted. It also continues when the same replica offers a newer snapshot, or else a
    /// transfer that takes longer than the interval between snapshots would never finish; the newer one is fetched if the older fails. A
    /// completed or failed transfer does not restart until something else, or nothing, has been wanted in between.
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

    /// Begins to load a [verified](Received::Verified) snapshot. Returns `false` if that transfer has ended.
    pub fn load(&mut self, shard: ShardId, transfer: u64) -> bool {
        let incoming = self.incoming.get_mut(&shard);
        incoming.is_some_and(|it| it.number == transfer && it.begin_load())
    }

    /// Whether a verified snapshot of the shard is being loaded, or waits for that.
    pub(super) fn is_loading(&self, shard: ShardId) -> bool {
        self.incoming.get(&shard).is_some_and(Incoming::is_verified)
    }

    /// Accepts a [`Chunk`], which the next [`Receiver::poll`] processes.
    ///
    /// # Errors
    /// The message is malformed, and has no effect.
    pub fn chunk(&mut self, from: NodeId, body: &[u8]) -> Result<(), MessageError> {
        let chunk = Chunk::decode(body)?;
        if let Some(incoming) = self.incoming.get_mut(&chunk.id.shard)
            && (incoming.wanted.from, incoming.wanted.id) == (from, chunk.id)
        {
            incoming.take(&chunk);
        }
        Ok(())
    }

    /// Handles a new connection to a node: the unanswered requests to it are repeated at once, rather than after [`Settings::patience`].
    pub fn greeted(&mut self, node: NodeId) {
        for incoming in self.incoming.values_mut() {
            if incoming.wanted.from == node {
                incoming.connected();
            }
        }
    }

    /// The running transfers, each with the number of bytes received.
    pub fn progress(&self) -> impl Iterator<Item = (Wanted, u64)> {
        self.incoming
            .values()
            .map(|incoming| (incoming.wanted, incoming.received()))
    }

    /// Requests missing pieces, writes those that have arrived, and loads complete snapshots. A call takes at most a few milliseconds,
    /// plus any disk syncs. Returns when to poll again if no input arrives earlier, which may be `now`.
    pub fn poll(
        &mut self,
        now: Duration,
        letters: &mut Vec<Letter>,
        received: &mut Vec<Received>,
    ) -> Option<Duration> {
        // Running transfers come first, so that one whose pause has ended does not displace them.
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
                Err(Ended::NoSpace { error, is_crowded }) => {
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
                    received.push(Received::NoSpace { wanted, error });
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
        // A finished transfer may let a waiting one start.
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
