//! The progress of imports that replay another server's writes (format 2).
//!
//! It is replicated state beside the keys, so it changes in the same log entry as they do, and no `FLUSHALL` or `DBSIZE`
//! of the source sees it. While an import runs, expired keys are invisible to clients but are not swept: the source may
//! have extended them in writes that have not arrived yet.

mod guards;

use std::collections::{BTreeMap, VecDeque};

use base::varint::{self, VarintError};
use base::{Db, DbSet, Feature, PerDb, Timestamp};

pub(crate) use self::guards::Guards;
use crate::ShardState;
use crate::keyspace::Keyspace;

/// A shard remembers this many imports, and forgets the least recently active one.
const IMPORTS_MAX: usize = 16;
/// Further reasons are counted under the last one.
const REASONS_MAX: usize = 32;
/// Reasons and example keys are truncated to this.
const TEXT_BYTES_MAX: usize = 200;
/// An import remembers this many [`Gaps`]. The keys of earlier ones count as its own.
const GAPS_MAX: usize = 1 << 16;
/// Precedes the state of format 4, and again that of format 5, in place of the length of a name. No name is that long.
const EXTENSION: u8 = 0x7f;

/// Takes the place of a key in a report.
const ERASED: &[u8] = b"(erased)";
const EVICTED: &[u8] = b"keys that the target evicted (see maxmemory)";
const CONFLICTS: &[u8] =
    b"keys that clients also wrote to at the target, so that they may differ (16 per shard are counted)";
const EARLY_KEYS: &str =
    "keys that expired early because the target's clock is ahead of this machine's";
const EARLY_FIELDS: &str =
    "hash fields that expired early because the target's clock is ahead of this machine's";

/// One import on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Import {
    /// Identifies the only process whose batches are accepted; empty if there is none.
    pub token: Vec<u8>,
    /// The number of the last applied batch.
    pub sequence: u64,
    /// Where the source continues after that batch, in the importer's own encoding; empty if it cannot.
    pub position: Vec<u8>,
    /// Expired keys are not swept before this time.
    pub held_until: Timestamp,
    /// Something may have expired while it was not held, or slots have moved, so the source's later writes may not apply.
    pub is_stale: bool,
    /// The databases that may hold keys which others wrote.
    pub foreign: DbSet,
    /// By reason: how many commands were not applied, and the first one's key.
    pub refusals: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    /// Of its last batch, unless that has ended it; format 5.
    pub progress: Option<ImportProgress>,
    /// The databases that it wrote to.
    written: DbSet,
    /// The shard's change counter at its start, and after its last batch.
    began: u64,
    seen: u64,
    /// The flush marks of the databases, and the earliest expiry, after its last batch.
    flushed: PerDb<u64>,
    next_expiry: Option<Timestamp>,
}

/// What the last batch of an unfinished import has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportProgress {
    /// When it was applied.
    pub at: Timestamp,
    /// The age of the source's oldest write that was still to come, if the importer has reported it.
    pub lag_millis: Option<u64>,
}

impl Import {
    /// Whether a client has flushed a database that it wrote to.
    fn is_flushed(&self, keyspace: &Keyspace) -> bool {
        (self.written.iter()).any(|db| keyspace.versions.marks(db).1 != self.flushed[db])
    }

    /// Counts a command that was not applied.
    pub fn refuse(&mut self, reason: &[u8], key: &[u8]) {
        let short = |text: &[u8]| text[..text.len().min(TEXT_BYTES_MAX)].to_vec();
        let mut reason = short(reason);
        if self.refusals.len() >= REASONS_MAX && !self.refusals.contains_key(&reason) {
            reason = b"other writes".to_vec();
        }
        let (count, _) = self.refusals.entry(reason).or_insert((0, short(key)));
        *count += 1;
    }

    /// Forgets what went wrong so far; all present keys count as older than the import.
    ///
    /// If it `merges`, they also count as written by others: they may come from another source.
    pub fn restart(&mut self, keyspace: &Keyspace, merges: bool) {
        self.foreign
            .extend(keyspace.dbs().filter(|&db| merges && keyspace.len(db) > 0));
        self.refusals.clear();
        self.is_stale = false;
        self.began = keyspace.versions.changes();
    }

    /// Before a batch: keeps, renews or drops the guard of this import. The conflicts of a dropped one become refusals.
    pub fn guard(&mut self, keyspace: &mut Keyspace, name: &[u8], is_wanted: bool, restarts: bool) {
        let (since, guards) = (keyspace.changes(), &mut keyspace.versions.guards);
        if restarts {
            guards.remove(name);
        }
        if is_wanted {
            guards.arm(name, since);
        } else {
            (guards.conflicts(name).iter()).for_each(|key| self.refuse(CONFLICTS, key));
            guards.remove(name);
        }
    }

    /// The databases that others have written to since the last batch.
    pub fn written_since_end(&self, keyspace: &Keyspace) -> DbSet {
        let is_written = |db: &Db| keyspace.versions.marks(*db).0 > self.seen;
        keyspace.versions.dbs().filter(is_written).collect()
    }

    /// Whether the version is from one of its completed batches since [`Import::restart`].
    fn has_drawn(&self, version: u64, gaps: Option<&Gaps>) -> bool {
        let next_gap = gaps.and_then(|it| it.get(it.partition_point(|gap| gap.1 < version)));
        self.began < version && version <= self.seen && next_gap.is_none_or(|gap| version <= gap.0)
    }

    /// Whether the key exists and was last changed before [`Import::restart`].
    pub fn predates(&self, keyspace: &Keyspace, db: Db, key: &[u8]) -> bool {
        let entry = keyspace.live(db, key, Timestamp::ZERO);
        entry.is_some_and(|entry| keyspace.versions.whole(entry.version()) <= self.began)
    }
}

/// Counters that an importer compares before and after its work (format 4). All replicas agree on them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Evictions {
    /// The number of evicted keys.
    pub count: u64,
    /// The highest version among them.
    pub newest: u64,
    /// How often slots have moved. They keep their versions, and leave their count behind.
    pub moves: u64,
}

/// The versions that others drew between the batches of an import, as ascending ranges `(after, last)`.
type Gaps = VecDeque<(u64, u64)>;

/// The imports of a shard.
#[derive(Default)]
pub struct Imports {
    by_name: BTreeMap<Vec<u8>, Import>,
    /// Not part of [`Import`], which each batch copies.
    gaps: BTreeMap<Vec<u8>, Gaps>,
    /// Of all keys, whether an import runs or not.
    pub evictions: Evictions,
}

impl Imports {
    /// The import of that name, updated with what others did since it was stored; a new one if there is none.
    pub fn get(&self, name: &[u8], keyspace: &Keyspace) -> Import {
        let mut import = self.by_name.get(name).cloned().unwrap_or_default();
        if import.is_flushed(keyspace) {
            import.token.clear();
            import.position.clear();
            import.progress = None;
        }
        for db in keyspace.versions.dbs() {
            let (written, _) = keyspace.versions.marks(db);
            if keyspace.len(db) == 0 {
                import.foreign.remove(db);
            } else if written > import.seen {
                import.foreign.insert(db);
            }
        }
        import.is_stale |= import.held_until <= keyspace.stamp
            && import.next_expiry.is_some_and(|at| at <= keyspace.stamp);
        import
    }

    /// Stores an import. The writes after `before` changes count as its own.
    pub(crate) fn store(
        &mut self,
        name: &[u8],
        mut import: Import,
        keyspace: &mut Keyspace,
        before: u64,
    ) {
        for db in keyspace.versions.dbs() {
            let (written, flushed) = keyspace.versions.marks(db);
            import.written.extend((written > before).then_some(db));
            import.flushed[db] = flushed;
        }
        if keyspace.logged_format.has(Feature::ImportEvictions) {
            let gaps = self.gaps.entry(name.to_vec()).or_default();
            match gaps.back_mut() {
                _ if import.began >= before => gaps.clear(),
                Some((_, last)) if *last == import.seen => *last = before,
                _ => gaps.extend((import.seen < before).then_some((import.seen, before))),
            }
            gaps.drain(..gaps.len().saturating_sub(GAPS_MAX));
        }
        (import.seen, import.next_expiry) = (keyspace.changes(), keyspace.next_expiry());
        if self.by_name.len() >= IMPORTS_MAX && !self.by_name.contains_key(name) {
            let oldest = self
                .by_name
                .iter()
                .min_by_key(|(_, import)| import.held_until);
            let oldest = oldest.map(|(name, _)| name.clone()).unwrap_or_default();
            self.by_name.remove(&oldest);
            self.gaps.remove(&oldest);
        }
        self.by_name.insert(name.to_vec(), import);
        (keyspace.versions.guards).follow(|name| Some(self.by_name.get(name)?.written));
    }

    /// A command of that import is about to use a key, which is a conflict if another client wrote it last.
    pub fn note_use(keyspace: &mut Keyspace, name: &[u8], db: Db, key: &[u8]) {
        if keyspace.versions.guards.is_armed()
            && let Some(entry) = keyspace.live(db, key, Timestamp::ZERO)
        {
            let version = keyspace.versions.whole(entry.version());
            keyspace.versions.guards.note_use(name, key, version);
        }
    }

    /// The keys that both an import and another client wrote to, each after the reason under which it is listed.
    pub fn conflicts<'k>(
        keyspace: &'k Keyspace,
        name: &[u8],
    ) -> impl Iterator<Item = (&'static [u8], &'k [u8])> + use<'k> {
        let keys = keyspace.versions.guards.conflicts(name).iter();
        keys.map(|key| (CONFLICTS, &key[..]))
    }

    /// The name and progress of each unfinished import, and the number of its refusals and conflicts.
    ///
    /// One whose keys were flushed has the time zero. It is still listed, because a shard that had none of its keys cannot know that.
    pub fn unfinished<'i>(
        &'i self,
        keyspace: &'i Keyspace,
    ) -> impl Iterator<Item = (&'i [u8], ImportProgress, u64)> {
        self.by_name.iter().filter_map(|(name, import)| {
            let mut progress = import.progress?;
            if import.is_flushed(keyspace) {
                progress.at = Timestamp::ZERO;
            }
            let conflicts = keyspace.versions.guards.conflicts(name).len() as u64;
            let counts = import.refusals.values().map(|(count, _)| *count);
            Some((
                &name[..],
                progress,
                counts.fold(conflicts, u64::saturating_add),
            ))
        })
    }

    /// Counts a live key that is about to be evicted; as a loss for a running import that was the last to write it.
    pub(crate) fn note_eviction(&mut self, keyspace: &Keyspace, db: Db, key: &[u8]) {
        let Some(entry) = keyspace.entry(db, key) else {
            return;
        };
        let version = keyspace.versions.whole(entry.version());
        self.evictions.count += 1;
        self.evictions.newest = self.evictions.newest.max(version);
        for (name, import) in &mut self.by_name {
            if import.held_until > keyspace.stamp
                && import.written.contains(db)
                && import.has_drawn(version, self.gaps.get(name))
            {
                import.refuse(EVICTED, key);
            }
        }
    }

    /// Drops the names of the keys that imports would report, and keeps their numbers.
    pub fn erase_keys(state: &mut ShardState) {
        state.keyspace.versions.guards.erase_keys();
        let refusals = (state.imports.by_name.values_mut()).flat_map(|it| it.refusals.values_mut());
        refusals.for_each(|(_, key)| *key = ERASED.to_vec());
    }

    /// No sweep removes anything before this time.
    pub fn expiry_held_until(&self) -> Timestamp {
        let holds = self.by_name.values().map(|import| import.held_until);
        holds.max().unwrap_or(Timestamp::ZERO)
    }

    /// The shard's time is about to be set back to `now`. Keys that have expired by the wrong time still exist at the source.
    pub(crate) fn end_holds(&mut self, keyspace: &Keyspace, now: Timestamp) {
        for import in self.by_name.values_mut() {
            import.is_stale |= import.next_expiry.is_some_and(|at| at <= keyspace.stamp);
            import.held_until = import.held_until.min(now);
        }
    }

    /// No importer can go on where it was. The position names the source, so newer formats keep it and mark it stale.
    pub(crate) fn invalidate(&mut self, keyspace: &mut Keyspace) {
        let format = keyspace.logged_format;
        // Keys arrive with the versions of another shard.
        keyspace.versions.guards = Guards::default();
        self.evictions.moves += u64::from(format.has(Feature::ImportEvictions));
        for import in self.by_name.values_mut() {
            import.token.clear();
            match format.has(Feature::KeptImportSource) {
                true => import.is_stale = true,
                false => import.position.clear(),
            }
        }
    }

    /// Empty if there is nothing to keep. Numbers and lengths are varints.
    pub(crate) fn encode(&self, guards: &Guards) -> Vec<u8> {
        let mut encoded = Vec::new();
        let out = &mut encoded;
        for (name, import) in &self.by_name {
            for bytes in [name, &import.token, &import.position] {
                varint::put_bytes(out, bytes);
            }
            for number in [
                import.sequence,
                import.held_until.millis(),
                import.is_stale.into(),
            ] {
                varint::put(out, number);
            }
            put_dbs(out, import.foreign);
            put_dbs(out, import.written);
            let numbers = [
                import.began,
                import.seen,
                import.next_expiry.map_or(0, Timestamp::millis),
                import.refusals.len() as u64,
            ];
            for number in numbers.into_iter().chain(import.flushed.numbers()) {
                varint::put(out, number);
            }
            for (reason, (count, key)) in &import.refusals {
                varint::put_bytes(out, reason);
                varint::put(out, *count);
                varint::put_bytes(out, key);
            }
        }
        let gaps = Vec::from_iter(self.gaps.iter().filter(|(_, gaps)| !gaps.is_empty()));
        let unfinished = (self.by_name.iter()).filter_map(|(name, it)| Some((name, it.progress?)));
        let unfinished = Vec::from_iter(unfinished);
        let has_format5 = !guards.is_empty() || !unfinished.is_empty();
        if self.evictions != Evictions::default() || !gaps.is_empty() || has_format5 {
            out.push(EXTENSION);
            for number in [
                self.evictions.count,
                self.evictions.newest,
                self.evictions.moves,
            ] {
                varint::put(out, number);
            }
        }
        for (name, gaps) in gaps {
            varint::put_bytes(out, name);
            varint::put(out, gaps.len() as u64);
            for &(after, last) in gaps {
                varint::put(out, after);
                varint::put(out, last);
            }
        }
        if has_format5 {
            out.push(EXTENSION);
            guards.encode(out);
        }
        for (name, ImportProgress { at, lag_millis }) in unfinished {
            varint::put_bytes(out, name);
            varint::put(out, at.millis());
            varint::put(out, lag_millis.map_or(0, |it| it.saturating_add(1)));
        }
        encoded
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<(Imports, Guards), VarintError> {
        let (bytes, mut imports) = (&mut bytes, Imports::default());
        let text = |bytes: &mut &[u8]| varint::take_bytes(bytes).map(<[u8]>::to_vec);
        while bytes.first().is_some_and(|byte| *byte != EXTENSION) {
            let name = text(bytes)?;
            let mut import = Import {
                token: text(bytes)?,
                position: text(bytes)?,
                sequence: varint::take(bytes)?,
                held_until: Timestamp::from_millis(varint::take(bytes)?),
                is_stale: varint::take(bytes)? != 0,
                foreign: take_dbs(bytes)?,
                written: take_dbs(bytes)?,
                began: varint::take(bytes)?,
                seen: varint::take(bytes)?,
                next_expiry: Some(Timestamp::from_millis(varint::take(bytes)?))
                    .filter(|&at| at > Timestamp::ZERO),
                ..Import::default()
            };
            let reasons = varint::take(bytes)?;
            import.flushed =
                PerDb::from_numbers(|| varint::take(bytes).ok()).ok_or(VarintError::Truncated)?;
            for _ in 0..reasons {
                let (reason, count) = (text(bytes)?, varint::take(bytes)?);
                import.refusals.insert(reason, (count, text(bytes)?));
            }
            imports.by_name.insert(name, import);
        }
        if bytes.split_off_first().is_some() {
            imports.evictions = Evictions {
                count: varint::take(bytes)?,
                newest: varint::take(bytes)?,
                moves: varint::take(bytes)?,
            };
        }
        while bytes.first().is_some_and(|byte| *byte != EXTENSION) {
            let gaps = imports.gaps.entry(text(bytes)?).or_default();
            for _ in 0..varint::take(bytes)? {
                gaps.push_back((varint::take(bytes)?, varint::take(bytes)?));
            }
        }
        let guards = bytes.split_off_first().map(|_| Guards::decode(bytes));
        let guards = guards.transpose()?.unwrap_or_default();
        while !bytes.is_empty() {
            let import = imports.by_name.entry(text(bytes)?).or_default();
            import.progress = Some(ImportProgress {
                at: Timestamp::from_millis(varint::take(bytes)?),
                lag_millis: varint::take(bytes)?.checked_sub(1),
            });
        }
        Ok((imports, guards))
    }
}

impl Import {
    /// Within [`ShardState::change_import`]: removes the expired keys that only this import holds. Its own keys and fields that
    /// expire after `importer_time` count as lost.
    pub fn settle(&mut self, state: &mut ShardState, name: &[u8], importer_time: Timestamp) {
        let mut lost = BTreeMap::<&str, (u64, Vec<u8>)>::new();
        for db in state.dbs().filter(|_| importer_time < state.stamp) {
            let mut cursor = 0;
            loop {
                cursor = state.scan(db, cursor, 1000, importer_time, &mut |entry| {
                    let (key, version) = (entry.key(), state.versions.whole(entry.version()));
                    let fields = |at| Some(state.hash(db, key, at).ok()??.len());
                    let reason = if !entry.is_live(state.stamp) {
                        EARLY_KEYS
                    } else if entry.may_have_field_expiry()
                        && fields(state.stamp) < fields(importer_time)
                    {
                        EARLY_FIELDS
                    } else {
                        return;
                    };
                    if self.has_drawn(version, state.imports.gaps.get(name)) {
                        let (count, least) = lost.entry(reason).or_insert((0, key.to_vec()));
                        (*count, *least) = (*count + 1, key.min(least).to_vec());
                    }
                });
                if cursor == 0 {
                    break;
                }
            }
        }
        for (reason, (count, key)) in lost {
            (0..count).for_each(|_| self.refuse(reason.as_bytes(), &key));
        }
        // The end of the batch renews the hold.
        if let Some(stored) = state.imports.by_name.get_mut(name) {
            stored.held_until = Timestamp::ZERO;
        }
        self.is_stale |= state.sweep(usize::MAX) > 0;
    }
}

/// Above the bits of the standard databases: the set has extra ones.
const HAS_EXTRA: u64 = 1 << Db::COUNT_MIN;

/// The bits of the standard databases, or [`HAS_EXTRA`] and a byte string of all numbers.
fn put_dbs(out: &mut Vec<u8>, dbs: DbSet) {
    if dbs.has_extra() {
        varint::put(out, HAS_EXTRA);
        varint::put_bytes(out, &Vec::from_iter(dbs.iter().map(Db::number)));
    } else {
        varint::put(out, dbs.standard_bits().into());
    }
}

fn take_dbs(bytes: &mut &[u8]) -> Result<DbSet, VarintError> {
    Ok(match varint::take(bytes)? {
        HAS_EXTRA => varint::take_bytes(bytes)?
            .iter()
            .copied()
            .map(Db::new)
            .collect(),
        bits => DbSet::of_standard_bits(bits as u16),
    })
}
