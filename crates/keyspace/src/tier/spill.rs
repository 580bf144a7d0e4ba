//! Moving values to the disk, and from one segment to another.
//!
//! A [`Spill`] has three phases. `plan` selects values while it holds the keyspace, `write` writes them without holding it, and `finish`
//! takes it again to replace them with *stubs*, which hold their locations on disk. Values that changed in between are skipped. Keys are
//! visited in the order in which snapshots write them, so reading all values later is mostly sequential.
//!
//! One *pass* over all keys takes many plans. A value is *hot* in memory and *cold* on disk. A read of a cold value leaves a *loaded
//! copy* in memory, which a plan can drop without writing. Lists and streams spill by *parts*, each a group of consecutive elements, and
//! a part's *rank* is its index.

use std::cmp::Reverse;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use base::{Db, Timestamp};

use crate::disk::copies::Copies;
use crate::disk::parts::{PLAN_BYTES, PartMoves};
use crate::disk::{Cursor, Extent, PartedValue, Spillable, Store, parts};
use crate::entry::{Entry, Item, Stub};
use crate::keyspace::Keyspace;
use crate::state::ShardState;
use crate::tables::buckets::Bucket;
use crate::tables::prefetch::LOOKAHEAD;
use crate::values::object::Object;

/// A plan visits at most this many keys.
const VISITS: usize = 2048;
/// A plan collects at most this many candidates for spilling, and then compares them by how recently they were used.
const CANDIDATES: usize = 512;
/// A plan that is not urgent selects only the least recently used of its candidates: one in this many.
const SAMPLE: usize = 3;
/// If `relieve` could not free enough, it does nothing until the memory in use has grown by the amount that was then in use, divided by
/// this.
const FLOOR_DIVISOR: usize = 32;
/// The first and last part of a list or stream stay in memory until the value is idle. It is idle after `IDLE_SECONDS` without an
/// access, or after `IDLE_WRITES` writes to other keys (`URGENT_IDLE_WRITES` in an urgent plan).
const IDLE_SECONDS: u64 = 2;
const IDLE_WRITES: u32 = 256;
const URGENT_IDLE_WRITES: u32 = 16;
/// A first or last part of this size may spill even if the value is not idle. Likewise, the loaded copies of a value's parts are
/// dropped once they exceed this size, however recently they were used.
const PROTECTED_BYTES: usize = 128 << 10;

impl Cursor {
    /// Visits a bounded number of keys while `visit` returns true. After the last key, returns true and resets the cursor to the start.
    pub fn walk<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        mut visit: impl FnMut(Db, Entry<'k>) -> bool,
    ) -> bool {
        let (hasher, mut left) = (keyspace.hasher, VISITS);
        for (db, database) in keyspace.databases.iter() {
            let number = usize::from(db.number());
            let (first_db, first_slot, hash) = (self.0, self.1, self.2).max((number, 0, 0));
            if number < first_db {
                continue;
            }
            for (slot, table) in database.slots_from(first_slot) {
                let low = if slot.index() == first_slot { hash } else { 0 };
                let items = || table.table.range(hasher, low, u64::MAX).map(|it| it.1);
                let mut ahead = items();
                ahead.by_ref().take(LOOKAHEAD).for_each(Bucket::prefetch);
                for item in items() {
                    ahead.next().inspect(|it| it.prefetch());
                    let entry = item.occupied();
                    if left == 0 {
                        *self = Cursor(number, slot.index(), hasher.hash(entry.key()), 0);
                        return false;
                    }
                    left = if visit(db, entry) { left - 1 } else { 0 };
                }
            }
        }
        *self = Cursor::default();
        true
    }

    /// Like [`Cursor::walk`], but also adds parts of lists and streams to `spill`: those within `ranks_of(value)` for which `wanted` is
    /// true. The walk may stop in the middle of such a value and resume there later. `visit` is called for the value only after its
    /// last part.
    fn walk_parts<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        spill: &mut Spill,
        ranks_of: impl Fn(&dyn PartedValue) -> Range<usize>,
        wanted: impl Fn(&dyn Spillable) -> bool,
        mut visit: impl FnMut(Db, Entry<'k>) -> bool,
    ) {
        let (start, mut within, mut bytes, mut visits) = (*self, None, 0, 0);
        let ends_pass = self.walk(keyspace, |db, entry| {
            if let Some(value) = entry.object().and_then(Object::parted) {
                let (place, mut ranks) = (keyspace.hasher.place(entry.key()), ranks_of(value));
                let at = |rank| Cursor(db.number().into(), place.slot.index(), place.hash, rank);
                if start == at(start.3) {
                    ranks.start = start.3.clamp(ranks.start, ranks.end);
                }
                visits += ranks.len();
                let moves = PartMoves::select(value, &mut ranks, &wanted);
                bytes += moves.bytes;
                spill.add_parts(db, entry, moves);
                within = ranks.next().map(at);
            }
            within.is_none() && visit(db, entry) && bytes < PLAN_BYTES && visits < parts::VISITS
        });
        *self = within.unwrap_or(*self);
        spill.ends_pass = ends_pass && within.is_none();
    }
}

/// A batch of values that is being written to a segment.
#[derive(Default)]
pub struct Spill {
    moves: Vec<Move>,
    parts: Vec<(Db, Box<[u8]>, PartMoves)>,
    /// Data removed from the keyspace, freed when the spill is dropped.
    garbage: Vec<Item>,
    copies: Vec<Copies>,
    /// The memory that the plan has freed, or will free.
    pub freed_bytes: usize,
    /// Whether the plan's walk has passed the last key.
    pub ends_pass: bool,
}

struct Move {
    db: Db,
    key: Box<[u8]>,
    source: Source,
    /// Set once the value is written.
    target: Option<Extent>,
}

enum Source {
    /// A copy of a hot entry, and the address of the original, by which `finish` checks that the key is unchanged. `write` may move the
    /// bytes out of the copy, so only its metadata is valid afterwards.
    Hot(Item, usize),
    Cold(Extent),
}

impl Move {
    fn new(db: Db, entry: Entry<'_>, source: Source) -> Move {
        Move {
            db,
            key: entry.key().into(),
            source,
            target: None,
        }
    }

    fn is_large(&self) -> bool {
        let bytes = match &self.source {
            Source::Hot(copy, _) => copy.occupied().data_bytes(),
            Source::Cold(extent) => extent.size_bytes(),
        };
        bytes > PLAN_BYTES
    }
}

/// The ranks of the first and the last part, if they are hot.
fn hot_ends(value: &dyn PartedValue) -> impl Iterator<Item = usize> {
    let len = value.parts_len();
    let ends = [0, len.saturating_sub(1)].into_iter().take(len);
    ends.filter(|rank| value.part(*rank).stub().is_none())
}

/// The ranks between the first and the last part; empty if all those parts are cold.
fn hot_middle(value: &dyn PartedValue) -> Range<usize> {
    match value.parts_len() {
        len if len > value.cold().sums().count + hot_ends(value).count() => 1..len - 1,
        _ => 0..0,
    }
}

impl Spill {
    /// Walks over the next keys, and selects the least recently used of their values, or all of them if `is_urgent`. If a selected
    /// value is on disk already, its loaded copy is dropped at once. The parts between the first and the last of a list or stream are
    /// always selected.
    pub fn plan(state: &mut ShardState, now: Timestamp, is_urgent: bool) -> Spill {
        let mut spill = Spill::default();
        let min_bytes = state.tier.store.as_ref().and_then(|it| it.min_bytes());
        let sample = if is_urgent { 1 } else { SAMPLE };
        let (mut spill_cursor, mut candidates, mut total) =
            (state.tier.spill_cursor, Vec::new(), 0);
        // Parts must not spill while the undo log is open, because a rollback needs them in memory.
        let part_bytes = min_bytes.filter(|_| !state.undo.is_open());
        let middle = |value: &dyn PartedValue| part_bytes.map_or(0..0, |_| hot_middle(value));
        let wanted = |part: &dyn Spillable| {
            parts::is_worth_spilling(part) || part_bytes == Some(0) && part.stub().is_none()
        };
        let ends = |entry: Entry<'_>, value: &dyn PartedValue| {
            let is_idle = entry.idle_seconds(now) >= IDLE_SECONDS
                || state.versions.next().wrapping_sub(entry.version())
                    > if is_urgent {
                        URGENT_IDLE_WRITES
                    } else {
                        IDLE_WRITES
                    };
            let least = part_bytes.map(|min| {
                if is_idle || min == 0 {
                    min
                } else {
                    PROTECTED_BYTES
                }
            });
            let mut moves = PartMoves::default();
            for rank in hot_ends(value) {
                if least.is_some_and(|least| value.part(rank).size_bytes() >= least) {
                    moves.push(rank, value.part(rank));
                }
            }
            moves
        };
        let mut loaded = Vec::new();
        spill_cursor.walk_parts(state, &mut spill, middle, wanted, |db, entry| {
            let parted = entry.object().and_then(Object::parted);
            let bytes = match entry.stub() {
                _ if parted.is_none() && state.is_kept(db, entry.key()) => None,
                None if parted.is_some() => parted.and_then(|value| {
                    let mut copies = value.cold().loaded_bytes();
                    if copies > PROTECTED_BYTES {
                        loaded.push((db, entry.key().to_vec()));
                        copies = 0;
                    }
                    Some(copies + ends(entry, value).bytes).filter(|it| *it > 0)
                }),
                Some(stub) => stub
                    .cold
                    .loaded()
                    .map(|_| entry.memory_bytes().saturating_sub(entry.key().len())),
                None => {
                    (entry.spillable_bytes()).filter(|it| min_bytes.is_some_and(|min| *it >= min))
                }
            };
            if let Some(bytes) = bytes {
                let later_writes = state.versions.next().wrapping_sub(entry.version());
                let uses = entry.stub().map_or(1, Stub::age);
                let warmth = (uses / 2, Reverse((entry.idle_seconds(now), later_writes)));
                candidates.push((warmth, candidates.len(), db, entry, bytes));
                total += bytes;
            }
            candidates.len() < sample
                || candidates.len() < CANDIDATES && total < sample * PLAN_BYTES
        });
        candidates.sort_unstable_by_key(|it| (it.0, it.1));
        candidates.truncate(candidates.len().div_ceil(sample));
        candidates.sort_unstable_by_key(|it| it.1);
        for (_, _, db, entry, bytes) in candidates {
            if let Some(value) = entry.object().and_then(Object::parted) {
                spill.add_parts(db, entry, ends(entry, value));
                loaded.push((db, entry.key().to_vec()));
                continue;
            }
            spill.freed_bytes += bytes.max(1);
            if entry.stub().is_some() {
                loaded.push((db, entry.key().to_vec()));
            } else {
                let copy = Source::Hot(Item::copy_of(entry, &entry.head()), entry.address());
                spill.moves.push(Move::new(db, entry, copy));
            }
        }
        spill.freed_bytes += spill.parts.iter().map(|it| it.2.bytes).sum::<usize>();
        for (db, key) in loaded {
            reshape(state, db, &key, |item| spill.unload(item));
        }
        // Track whether the bytes in memory that count as spillable (`hot`) can in fact spill. A plan that wrote nothing is no evidence
        // that they cannot if it was not urgent and had candidates, since it may have selected only loaded copies; or if spilling parts
        // was not allowed.
        let has_found = spill.has_writes() || !is_urgent && total > 0 || part_bytes.is_none();
        let (hot, may_find) = (state.tier_sums().hot, state.tier.kept.is_some());
        state
            .tier
            .unspillable
            .note(hot, has_found || may_find, spill.ends_pass);
        state.tier.spill_cursor = spill_cursor;
        spill
    }

    fn add_parts(&mut self, db: Db, entry: Entry<'_>, moves: PartMoves) {
        if !moves.is_empty() {
            self.parts.push((db, entry.key().into(), moves));
        }
    }

    /// Moves the loaded copies of a value into this spill, to be freed when the spill is dropped.
    fn unload(&mut self, item: &mut Item) -> Option<()> {
        if let Some(stub) = item.stub_mut() {
            self.garbage.push(stub.cold.unload()?);
        } else {
            let runs = item.object_mut()?.parted_mut()?.cold_mut();
            self.freed_bytes += runs.loaded_bytes();
            self.copies.push(runs.unload()?);
        }
        Some(())
    }

    /// Plans the compaction of segments: selects the next values in [retiring](crate::disk::Segment::set_retiring) segments, to be
    /// written to another one. A pass may miss some: a rename can move a key behind the cursor, and pops can do the same to the parts
    /// of a list.
    pub fn relocate(keyspace: &Keyspace, cursor: &mut Cursor) -> Spill {
        let (mut spill, mut bytes) = (Spill::default(), 0);
        let ranks =
            |value: &dyn PartedValue| 0..value.parts_len() * usize::from(value.cold().any());
        let wanted = |part: &dyn Spillable| {
            part.stub()
                .is_some_and(|it| it.extent.segment.is_retiring())
        };
        let mut moves = Vec::new();
        cursor.walk_parts(keyspace, &mut spill, ranks, wanted, |db, entry| {
            if let Some(extent) = entry.extent().filter(|it| it.segment.is_retiring()) {
                bytes += extent.size_bytes();
                moves.push(Move::new(db, entry, Source::Cold(extent.clone())));
            }
            bytes < PLAN_BYTES
        });
        Spill { moves, ..spill }
    }

    /// Whether there is anything to write.
    pub fn has_writes(&self) -> bool {
        !self.moves.is_empty() || !self.parts.is_empty()
    }

    /// Writes the values; call it once. Blocks. A damaged value stays where it is.
    pub fn write(&mut self, store: &dyn Store) -> io::Result<()> {
        self.write_with(|bytes| store.append(bytes))
    }

    /// Like [`Spill::write`], with a function instead of [`Store::append`].
    pub fn write_with(
        &mut self,
        append: impl FnOnce(&[u8]) -> io::Result<(Arc<crate::disk::Segment>, u32)>,
    ) -> io::Result<()> {
        let (mut bytes, mut ranges) = (Vec::new(), Vec::<Range<usize>>::new());
        // Put a large value first: the first value's allocation is reused as the write buffer, so it is not copied.
        if let Some(at) = self.moves.iter().position(Move::is_large) {
            self.moves[..=at].rotate_right(1);
        }
        let add = |bytes: &mut Vec<u8>, more: Vec<u8>| match bytes.is_empty() {
            true => *bytes = more,
            false => bytes.extend(more),
        };
        self.moves.retain_mut(|it| {
            let start = bytes.len();
            match &mut it.source {
                Source::Hot(copy, _) => match copy.object_mut() {
                    Some(Object::String(run) | Object::Packed(run)) => {
                        add(&mut bytes, std::mem::take(run));
                    }
                    _ => copy.occupied().write_cold(&mut bytes),
                },
                Source::Cold(extent) => match extent.read() {
                    Ok(read) => add(&mut bytes, read),
                    Err(error) => {
                        let key = it.key[..it.key.len().min(128)].escape_ascii();
                        *base::lock(&extent.segment.counters.last_damage) =
                            format!("key '{key}', {error}");
                        return false;
                    }
                },
            }
            ranges.push(start..bytes.len());
            true
        });
        self.parts.retain_mut(|(_, _, moves)| {
            moves.encode(&mut bytes);
            !moves.is_empty()
        });
        if self.has_writes() {
            let (segment, offset) = append(&bytes)?;
            for (_, _, moves) in &mut self.parts {
                moves.note_written(&segment, offset, &bytes);
            }
            for (it, range) in self.moves.iter_mut().zip(ranges) {
                it.target = Some(Extent::of(
                    &segment,
                    offset + range.start as u32,
                    &bytes[range],
                ));
            }
        }
        Ok(())
    }

    /// Replaces the written values with their stubs. `state` must still use the same `Store` as when the spill was planned. Drop the
    /// spill afterwards, without holding the keyspace, because that frees the values.
    pub fn finish(&mut self, state: &mut ShardState) {
        let (hasher, may_freeze) = (state.hasher, !state.undo.is_open());
        for (db, key, moves) in &mut self.parts {
            reshape(state, *db, key, |item| {
                moves.finish(item.object_mut()?.parted_mut()?, may_freeze)
            });
        }
        for it in &mut self.moves {
            let Some(target) = it.target.take() else {
                continue;
            };
            let old = reshape(state, it.db, &it.key, |item| match &it.source {
                Source::Hot(copy, address) => {
                    let entry = item.occupied();
                    let is_same = entry.address() == *address
                        && entry.version() == copy.occupied().version()
                        && entry.stub().is_none();
                    let stub = is_same.then(|| entry.stub_for(target, hasher))?;
                    Some(item.freeze(stub))
                }
                Source::Cold(extent) => {
                    let stub = item.stub_mut().filter(|it| it.cold.extent == *extent)?;
                    stub.cold.extent = target;
                    None
                }
            });
            self.garbage.extend(old);
        }
    }
}

/// Changes how a key is stored but not its content, so neither a snapshot nor the undo log need to know.
fn reshape<R>(
    keyspace: &mut Keyspace,
    db: Db,
    key: &[u8],
    change: impl FnOnce(&mut Item) -> Option<R>,
) -> Option<R> {
    let (hasher, place) = (keyspace.hasher, keyspace.hasher.place(key));
    let spot = keyspace.database(db).find(hasher, place, key).ok()?;
    keyspace
        .database_mut(db)
        .reshape(hasher, place, spot, change)
}

impl ShardState {
    /// Spills as much as the [store asks for](Store::excess_bytes), if possible. Blocks on the disk. It is meant for callers that hold
    /// the state for so long that the background spill task cannot run: loaders, replays and worker threads.
    #[inline]
    pub fn relieve(&mut self) -> io::Result<()> {
        match self.tier.store.clone() {
            Some(store) => self.relieve_to(&*store, 0),
            None => Ok(()),
        }
    }

    /// Call before a command on a worker thread or in a replay loads these keys. The first large value among them is kept from spilling
    /// until a later call keeps another or it is [released](ShardState::release_kept). Otherwise each of a series of small commands
    /// would load and spill it again.
    pub fn keep_in_memory<'a>(&mut self, db: Db, mut keys: impl Iterator<Item = &'a [u8]>) {
        let bytes = |key| self.entry(db, key).and_then(|it| it.spillable_bytes());
        if let Some(key) = keys.find(|key| bytes(key).is_some_and(|it| it >= PLAN_BYTES))
            && !self.is_kept(db, key)
        {
            let had_one = self.tier.kept.replace((db, key.into())).is_some();
            // The value that was kept before may spill now. A failure can be ignored here, because the store reports its own write
            // errors.
            had_one.then(|| self.relieve().ok());
        }
    }

    /// Lets the value of [`keep_in_memory`](ShardState::keep_in_memory) spill again.
    pub fn release_kept(&mut self) {
        if self.tier.kept.take().is_some() {
            self.relieve().ok();
        }
    }

    fn is_kept(&self, db: Db, key: &[u8]) -> bool {
        (self.tier.kept.as_ref()).is_some_and(|it| it.0 == db && *it.1 == *key)
    }

    /// The memory in use, without the value that `keep_in_memory` protects. A command needs that value in memory anyway, so other
    /// values should not spill to make up for it.
    fn relievable_bytes(&self) -> usize {
        let kept = (self.tier.kept.as_ref()).and_then(|(db, key)| self.entry(*db, key));
        let whole = kept.filter(|it| it.spillable_bytes().is_some());
        (self.memory_used()).saturating_sub(whole.map_or(0, |it| it.memory_bytes()))
    }

    /// Checks a state that is rebuilt by replaying a log outside a running node, as in a restore. Call it after each entry.
    ///
    /// # Errors
    /// If an entry needed a damaged value, or the state fits neither in memory nor on disk.
    pub fn check_replay(&self) -> io::Result<()> {
        if let Some(damage) = &self.tier.damage {
            return Err(io::Error::other(format!(
                "a write needs a damaged value: {}",
                damage.cause
            )));
        }
        (self.tier.store.as_ref()).map_or(Ok(()), |it| it.admit(self.memory_used()))
    }

    /// Like [`ShardState::relieve`], but also frees space for `more_bytes` that are not in the keyspace yet.
    pub(crate) fn relieve_to(&mut self, store: &dyn Store, more_bytes: usize) -> io::Result<()> {
        let used = self.relievable_bytes() + more_bytes;
        let (mut excess, mut passes) = (store.excess_bytes(used), 0);
        let floor = self.tier.floor_bytes.min(used);
        self.tier.floor_bytes = floor;
        if used < floor + floor / FLOOR_DIVISOR && store.min_bytes() != Some(0) {
            return Ok(());
        }
        while excess > 0 && passes < 2 {
            let mut spill = Spill::plan(self, self.stamp, true);
            spill.write(store)?;
            spill.finish(self);
            excess = excess.saturating_sub(spill.freed_bytes);
            passes += usize::from(spill.ends_pass);
        }
        self.tier.floor_bytes = if excess > 0 {
            self.relievable_bytes() + more_bytes
        } else {
            0
        };
        Ok(())
    }
}
