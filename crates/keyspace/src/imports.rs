//! The progress of imports that replay another server's writes (format 2).
//!
//! The progress is replicated state outside the keys. It changes in the same log entry as the keys, but is not a key itself, so a
//! `FLUSHALL` from the source does not erase it and `DBSIZE` does not count it. While an import runs, it *holds* expiry: expired keys
//! are invisible to clients but are not removed, because the source may have extended their TTL in writes that have not arrived yet.
//!
//! The *importer* is the client process that reads the source server and sends its writes here in numbered batches.

use std::collections::{BTreeMap, VecDeque};

use base::varint::VarintError;
use base::{Db, DbSet, Feature, PerDb, Timestamp, varint};

use crate::import_guards::{Guards, TEXT_BYTES_MAX, put_dbs, take_dbs};
use crate::keyspace::Keyspace;

/// A shard remembers this many imports, and forgets the least recently active one.
const IMPORTS_MAX: usize = 16;
/// An import records this many distinct refusal reasons. Further reasons are counted together.
const REASONS_MAX: usize = 32;
/// An import remembers this many [`Gaps`], which are ranges of versions written by other clients. Keys with a version in a forgotten
/// gap count as written by the import.
const GAPS_MAX: usize = 1 << 16;
/// In the encoding, this byte introduces the fields that format 4 added, and a second one those that format 5 added. It stands where
/// the length of an import's name would, and no name is that long.
const EXTENSION: u8 = 0x7f;

const EVICTED: &[u8] = b"keys that the target evicted (see maxmemory)";
const CONFLICTS: &[u8] =
    b"keys that clients also wrote to at the target, so that they may differ (16 per shard are counted)";

/// One import on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Import {
    /// Identifies the importer process whose batches are accepted; empty if no importer is accepted.
    pub token: Vec<u8>,
    /// The number of the last applied batch.
    pub sequence: u64,
    /// The source position at which to resume after that batch, in the importer's encoding; empty if it cannot resume.
    pub position: Vec<u8>,
    /// Expired keys are not swept before this time.
    pub held_until: Timestamp,
    /// Set if expired keys may have been removed while the import did not hold expiry, or if slots have moved. The source's later
    /// writes may then have a different effect here than at the source.
    pub is_stale: bool,
    /// The databases that may hold keys written by other clients.
    pub foreign: DbSet,
    /// For each refusal reason: the number of commands that were not applied, and the key of the first.
    pub refusals: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    /// The progress of the last batch; `None` once the import has finished. Needs format 5.
    pub progress: Option<ImportProgress>,
    /// The databases that the import wrote to.
    written: DbSet,
    /// `began` is the shard's change counter at the start of the import, and `seen` is the counter after its last batch.
    began: u64,
    seen: u64,
    /// For each database, the change counter at its last flush, as of the last batch. `next_expiry` is the shard's earliest expiry after
    /// that batch.
    flushed: PerDb<u64>,
    next_expiry: Option<Timestamp>,
}

/// The progress reported by the last batch of an unfinished import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportProgress {
    /// When the batch was applied.
    pub at: Timestamp,
    /// The age of the oldest source write not yet imported, if the importer reported it.
    pub lag_millis: Option<u64>,
}

impl Import {
    /// Whether a client has flushed a database that the import wrote to.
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

    /// Starts the import over: clears `refusals` and `is_stale`. All existing keys then count as older than the import.
    ///
    /// If `merges` is set, the import adds to existing data. Those keys also count as written by other clients, because they may come
    /// from another source.
    pub fn restart(&mut self, keyspace: &Keyspace, merges: bool) {
        self.foreign
            .extend(keyspace.dbs().filter(|&db| merges && keyspace.len(db) > 0));
        self.refusals.clear();
        self.is_stale = false;
        self.began = keyspace.versions.changes();
    }

    /// Call before a batch. Ensures that this import has a guard, which detects other clients' writes to its keys, if `is_wanted`; with
    /// `restarts`, a fresh one. Otherwise drops the guard, and adds the conflicts that it recorded to `refusals`.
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

    /// The databases that other clients have written to since the last batch.
    pub fn written_since_end(&self, keyspace: &Keyspace) -> DbSet {
        let is_written = |db: &Db| keyspace.versions.marks(*db).0 > self.seen;
        keyspace.versions.dbs().filter(is_written).collect()
    }

    /// Whether `version` was assigned by a completed batch of this import since [`Import::restart`].
    pub(crate) fn owns_version(&self, version: u64, gaps: Option<&Gaps>) -> bool {
        let next_gap = gaps.and_then(|it| it.get(it.partition_point(|gap| gap.1 < version)));
        self.began < version && version <= self.seen && next_gap.is_none_or(|gap| version <= gap.0)
    }

    /// Whether the key exists and was last changed before [`Import::restart`].
    pub fn predates(&self, keyspace: &Keyspace, db: Db, key: &[u8]) -> bool {
        let entry = keyspace.live(db, key, Timestamp::ZERO);
        entry.is_some_and(|entry| keyspace.versions.expand(entry.version()) <= self.began)
    }
}

/// Counters that an importer reads before and after an import, to learn whether keys were evicted meanwhile (format 4). All replicas
/// agree on them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Evictions {
    /// The number of evicted keys.
    pub count: u64,
    /// The highest version of an evicted key.
    pub newest: u64,
    /// The number of slot moves to or from this shard. A move makes the other two fields unreliable: keys take their versions along,
    /// but the record of evictions stays on the source shard.
    pub moves: u64,
}

/// The versions assigned to other clients' writes between the batches of an import, as ascending ranges `(after, last)`.
type Gaps = VecDeque<(u64, u64)>;

/// The imports of a shard.
#[derive(Default)]
pub struct Imports {
    pub(crate) by_name: BTreeMap<Vec<u8>, Import>,
    /// The gaps of each import. They are not a field of [`Import`], because every batch clones its `Import`.
    pub(crate) gaps: BTreeMap<Vec<u8>, Gaps>,
    /// Covers all keys, whether or not an import is running.
    pub evictions: Evictions,
}

impl Imports {
    /// Returns the import `name`, updated with other clients' changes since it was stored, or a new import if there is none.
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

    /// Stores an import. Writes after the change count `before` are attributed to it.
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

    /// Call before a command of the import `name` uses a key. Records a conflict if another client wrote the key last.
    pub fn note_use(keyspace: &mut Keyspace, name: &[u8], db: Db, key: &[u8]) {
        if keyspace.versions.guards.is_armed()
            && let Some(entry) = keyspace.live(db, key, Timestamp::ZERO)
        {
            let version = keyspace.versions.expand(entry.version());
            keyspace.versions.guards.note_use(name, key, version);
        }
    }

    /// The keys that both an import and another client wrote to, as pairs of a reason and a key.
    pub fn conflicts<'k>(
        keyspace: &'k Keyspace,
        name: &[u8],
    ) -> impl Iterator<Item = (&'static [u8], &'k [u8])> + use<'k> {
        let keys = keyspace.versions.guards.conflicts(name).iter();
        keys.map(|key| (CONFLICTS, &key[..]))
    }

    /// The name and progress of each unfinished import, and the number of its refusals and conflicts.
    ///
    /// If a client has flushed the import's keys, its `ImportProgress::at` is zero. Such an import is reported this way and not left
    /// out, because shards that held none of its keys cannot detect the flush, and still list it as running.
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

    /// Counts a live key that is about to be evicted. If a running import wrote the key last, the key is also counted in that import's
    /// `refusals`.
    pub(crate) fn note_eviction(&mut self, keyspace: &Keyspace, db: Db, key: &[u8]) {
        let Some(entry) = keyspace.entry(db, key) else {
            return;
        };
        let version = keyspace.versions.expand(entry.version());
        self.evictions.count += 1;
        self.evictions.newest = self.evictions.newest.max(version);
        for (name, import) in &mut self.by_name {
            if import.held_until > keyspace.stamp
                && import.written.contains(db)
                && import.owns_version(version, self.gaps.get(name))
            {
                import.refuse(EVICTED, key);
            }
        }
    }

    /// The end of the latest hold on expiry among all imports. The sweep of expired keys removes nothing before this time.
    pub fn expiry_held_until(&self) -> Timestamp {
        let holds = self.by_name.values().map(|import| import.held_until);
        holds.max().unwrap_or(Timestamp::ZERO)
    }

    /// Call before the shard's time is set back to `now`, after a wrong clock. Ends the expiry holds at `now`. Marks an import as stale
    /// if keys may have expired under the wrong time, because those keys still exist at the source.
    pub(crate) fn end_holds(&mut self, keyspace: &Keyspace, now: Timestamp) {
        for import in self.by_name.values_mut() {
            import.is_stale |= import.next_expiry.is_some_and(|at| at <= keyspace.stamp);
            import.held_until = import.held_until.min(now);
        }
    }

    /// Call when slots move. Prevents all importers from resuming. Older formats clear each import's `position`. Newer ones keep it,
    /// because it also identifies the source server, and set `is_stale` instead.
    pub(crate) fn invalidate(&mut self, keyspace: &mut Keyspace) {
        let format = keyspace.logged_format;
        // Drop the guards: they infer a key's last writer from its version, and arriving keys carry the versions of another shard.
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

    /// Encodes the imports and guards; empty if there is nothing to store. Numbers and lengths are varints.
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
