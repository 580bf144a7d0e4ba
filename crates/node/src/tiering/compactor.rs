//! The background task that frees the space of overwritten and deleted values.
//!
//! A *pass* retires the sparsest segments of one replica, and walks its keys to move their values elsewhere. The segments go with
//! the last snapshot that names them. It also scrubs. It reads the disk, so it runs apart from the
//! [`Spiller`](super::Spiller).

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base::ShardId;
use keyspace::tier::{Cursor, Segment, Spill};
use tracing::warn;
use wal::{Disk, Snapshots};

use super::Tiering;
use super::scrubber::Scrubber;
use super::store::{ReplicaStore, belongs_to};
use crate::dispatch::Keyspaces;

/// The time between two searches for garbage.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The wait for a job that has the keyspace.
const SOON: Duration = Duration::from_millis(2);
/// The pause of a replica whose pass has freed no segment.
const PAUSE: Duration = Duration::from_secs(2);
/// Each snapshot seals a segment, however small. They are merged once a replica has more than this many below an eighth of the usual size.
const SMALL_SEGMENTS: usize = 16;
/// A step of a walk is worth this much garbage.
const STEP_BYTES: u64 = 16 << 10;

struct Pass<D: Disk> {
    store: Arc<ReplicaStore<D>>,
    retiring: Vec<Arc<Segment>>,
    cursor: Cursor,
    steps: u64,
    /// Written, and waiting for the keyspace.
    written: Option<Spill>,
    /// Whether a job had the keyspace at its last step.
    is_blocked: bool,
}

impl<D: Disk> Pass<D> {
    /// Returns whether it goes on; `None` while a job has the keyspace.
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

/// See the module.
pub struct Compactor<D: Disk> {
    tiering: Arc<Tiering<D>>,
    snapshots: Arc<Snapshots<D>>,
    /// Another one begins only while all of these are blocked.
    passes: VecDeque<Pass<D>>,
    /// When each shard may have its next pass, and the steps of its last.
    history: BTreeMap<ShardId, (Duration, u64)>,
    look_at: Duration,
    scrubber: Scrubber,
}

impl<D: Disk> Compactor<D> {
    /// For a node that has tiering on.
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

    /// The pass that frees the most.
    fn plan(&self, now: Duration) -> Option<Pass<D>> {
        let room_bytes = self.tiering.measure_disk();
        let plans = self.tiering.stores().into_iter().filter_map(|store| {
            let (due, steps) = self.history.get(&store.shard).copied().unwrap_or_default();
            let is_running = self.passes.iter().any(|it| it.store.shard == store.shard);
            (now >= due && !is_running).then(|| (self.choose(&store, steps, room_bytes), store))
        });
        let plans = plans.filter(|((_, retiring), _)| !retiring.is_empty());
        let ((_, retiring), store) = plans.max_by_key(|((freed, _), _)| *freed)?;
        // The spiller stops the node if this fails.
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
        // Only the smallest are merged, so that a value is not moved again with each few that follow it.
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
        // Spills go on meanwhile, and leave only this much.
        let reserved = tiering.pass_bytes();
        let (mut moved, mut freed, mut retiring) = (0, 0, Vec::new());
        // A transfer or export keeps its segments, so a copy would only take more space.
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
