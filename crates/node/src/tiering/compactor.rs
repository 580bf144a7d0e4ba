//! The background task that frees the space of overwritten and deleted values.
//!
//! A *pass* chooses (*retires*) the segments of one replica that have the least live data, and walks the replica's keys to move the
//! values in those segments elsewhere. The segments are deleted with the last snapshot that refers to them. The task also runs the
//! scrubber. It is separate from the [`Spiller`](super::Spiller), which must not wait for disk reads.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base::ShardId;
use keyspace::tier::{Cursor, Segment, Spill};
use tracing::warn;
use wal::{Disk, Snapshots};

use super::Keyspaces;
use super::Tiering;
use super::scrubber::Scrubber;
use super::store::{ReplicaStore, belongs_to};

/// The time between two searches for garbage.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The retry interval while a job (a slow command on the shard's worker thread) holds the keyspace.
const SOON: Duration = Duration::from_millis(2);
/// The pause of a replica after a pass that freed no segment.
const PAUSE: Duration = Duration::from_secs(2);
/// Each snapshot seals a segment, however small. A replica's small segments (below an eighth of the usual size) are merged once it has
/// more than this many.
const SMALL_SEGMENTS: usize = 16;
/// The garbage that a pass must free per step of its walk to be worthwhile.
const STEP_BYTES: u64 = 16 << 10;

struct Pass<D: Disk> {
    store: Arc<ReplicaStore<D>>,
    retiring: Vec<Arc<Segment>>,
    cursor: Cursor,
    steps: u64,
    /// Values that are written to their new segment, but not yet updated in the keyspace.
    written: Option<Spill>,
    /// Whether a job held the keyspace at the last step.
    is_blocked: bool,
}

impl<D: Disk> Pass<D> {
    /// Returns whether the pass continues, or `None` while a job holds the keyspace.
    fn step(&mut self, tiering: &Tiering<D>, driver: &mut impl Keyspaces) -> Option<bool> {
        let (store, shard, room_bytes) = (&*self.store, self.store.shard, tiering.measure_disk());
        if let Some(spill) = &mut self.written {
            let finished = driver.try_keyspace(shard, |state| {
                belongs_to(store, state).then(|| spill.finish(state))
            })?;
            return Some(self.written.take().is_some_and(|it| !it.ends_pass) && finished.is_some());
        }
        let _moving = tiering.moving.read();
        let planned = driver.try_keyspace(shard, |state| {
            belongs_to(store, state).then(|| Spill::relocate(state, &mut self.cursor))
        });
        let Some(mut spill) = planned? else {
            return Some(false);
        };
        self.steps += 1;
        if !spill.has_writes() {
            return Some(!spill.ends_pass);
        }
        let written = spill.write_with(|bytes| match bytes.len() as u64 <= room_bytes {
            true => store.append_moved(bytes),
            false => Err(std::io::ErrorKind::StorageFull.into()),
        });
        match written {
            Ok(()) => self.written = Some(spill),
            Err(error) => {
                warn!(shard = shard.0, %error, "cannot compact the values on disk; trying again later");
            }
        }
        Some(self.written.is_some())
    }
}

/// The compaction task of a node: its running passes, and its scrubber.
pub struct Compactor<D: Disk> {
    tiering: Arc<Tiering<D>>,
    snapshots: Arc<Snapshots<D>>,
    /// The running passes. A new one begins only while all of these are blocked.
    passes: VecDeque<Pass<D>>,
    /// When each shard may have its next pass, and the number of steps of its last pass.
    history: BTreeMap<ShardId, (Duration, u64)>,
    look_at: Duration,
    scrubber: Scrubber,
}

impl<D: Disk> Compactor<D> {
    /// Creates the task, for a node that has tiering on.
    pub fn new(tiering: Arc<Tiering<D>>, snapshots: Arc<Snapshots<D>>) -> Compactor<D> {
        Compactor {
            tiering,
            snapshots,
            passes: VecDeque::new(),
            history: BTreeMap::new(),
            look_at: Duration::ZERO,
            scrubber: Scrubber::default(),
        }
    }

    /// Does a bounded amount of work, and returns the time until the next step is due.
    pub fn step(&mut self, now: Duration, driver: &mut impl Keyspaces) -> Duration {
        if now >= self.look_at {
            self.look_at = now + LOOK_EVERY;
            self.tiering.collect(&self.snapshots);
            if self.passes.iter().all(|it| it.is_blocked) {
                let pass = self.plan(now);
                self.passes.extend(pass);
            }
        }
        let scrub_after = self.scrubber.step(now, driver);
        let Some(mut pass) = self.passes.pop_front() else {
            return scrub_after.min(self.look_at - now);
        };
        match pass.step(&self.tiering, driver) {
            Some(false) => self.end(pass, now, driver),
            goes_on => {
                pass.is_blocked = goes_on.is_none();
                self.passes.push_back(pass);
            }
        }
        match self.passes.iter().all(|it| it.is_blocked) {
            true => SOON,
            false => Duration::ZERO,
        }
    }

    fn end(&mut self, pass: Pass<D>, now: Duration, driver: &mut impl Keyspaces) {
        let (shard, mut pause) = (pass.store.shard, PAUSE + SOON * pass.steps as u32);
        for segment in pass.retiring {
            segment.set_retiring(false);
            if segment.live_bytes() == 0 {
                pause = Duration::ZERO;
            }
        }
        self.history.insert(shard, (now + pause, pass.steps));
        self.look_at = now;
        let garbage = self.tiering.collect(&self.snapshots);
        if garbage.get(&shard).is_some_and(|it| it.is_urgent) {
            driver.ask_for_snapshot(shard);
        }
    }

    /// Starts the pass that frees the most space.
    fn plan(&self, now: Duration) -> Option<Pass<D>> {
        let room_bytes = self.tiering.measure_disk();
        let plans = self.tiering.stores().into_iter().filter_map(|store| {
            let (due, steps) = self.history.get(&store.shard).copied().unwrap_or_default();
            let is_running = self.passes.iter().any(|it| it.store.shard == store.shard);
            (now >= due && !is_running).then(|| (self.choose(&store, steps, room_bytes), store))
        });
        let plans = plans.filter(|((_, retiring), _)| !retiring.is_empty());
        let ((_, retiring), store) = plans.max_by_key(|((freed, _), _)| *freed)?;
        // If the sync fails, the spiller stops the node.
        retiring
            .iter()
            .try_for_each(|it| self.tiering.file(it.id())?.close())
            .ok()?;
        retiring.iter().for_each(|it| it.set_retiring(true));
        Some(Pass {
            store,
            retiring,
            cursor: Cursor::default(),
            steps: 0,
            written: None,
            is_blocked: false,
        })
    }

    /// The segments that a replica should retire now, and the garbage in them.
    fn choose(
        &self,
        store: &ReplicaStore<D>,
        steps: u64,
        room_bytes: u64,
    ) -> (u64, Vec<Arc<Segment>>) {
        let (tiering, mut all) = (&self.tiering, Vec::new());
        let (usual, is_short) = (tiering.segment_bytes(), tiering.is_short_of_space());
        let (mut live_sum, mut garbage, mut small) = (0, 0, Vec::new());
        for segment in store.segments() {
            if let (live @ 1.., Ok(file)) = (segment.live_bytes(), tiering.file(segment.id())) {
                let bytes = file.bytes().max(1);
                live_sum += live;
                garbage += bytes.saturating_sub(live);
                small.extend(Some(bytes).filter(|it| *it < usual / 8));
                all.push((file.is_damaged.load(Relaxed), live, bytes, segment));
            }
        }
        // Leave the largest few of the small segments out of the merge. Otherwise the result of one merge would be copied again by each
        // later one.
        small.sort_unstable_by_key(|it| Reverse(*it));
        let merged_bytes = small
            .get(SMALL_SEGMENTS)
            .map_or(0, |_| small[SMALL_SEGMENTS / 4]);
        // The share of live values, in sixteenths, below which a segment is worth moving.
        let sparse = match is_short {
            true if garbage > live_sum / 32 => 15,
            _ if garbage
                > (live_sum / 2)
                    .max(usual / 64)
                    .max(steps.saturating_sub(1) * STEP_BYTES) =>
            {
                11
            }
            _ => 0,
        };
        all.sort_by_key(|(is_damaged, live, bytes, _)| (!is_damaged, live * 1024 / bytes));
        // Spills continue during the pass, so only this much space is certain to remain for its copies.
        let reserved = tiering.pass_bytes();
        let (mut moved, mut freed, mut retiring) = (0, 0, Vec::new());
        // Skip segments that a transfer or export is reading. They cannot be deleted yet, so moving their values would only take more
        // space.
        let in_use = self.snapshots.segments_in_use();
        all.retain(|(is_damaged, .., segment)| *is_damaged || !in_use.contains(&segment.id()));
        for (is_damaged, live, bytes, segment) in all {
            let is_sparse = live * 16 < bytes * sparse && moved <= live_sum / 4;
            let fits = moved + live <= room_bytes && (moved == 0 || moved + live <= reserved);
            let is_condemned =
                (tiering.file(segment.id())).is_ok_and(|it| it.is_condemned.load(Relaxed));
            if fits && (is_damaged || is_condemned || is_sparse || bytes <= merged_bytes) {
                moved += live;
                freed += bytes.saturating_sub(live);
                retiring.push(segment);
            }
        }
        (freed, retiring)
    }
}
