//! Turns snapshots and writes of a source into batches for the target; shared by `--follow` and AOFs.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use base::{Db, DbSet, fnv1a};
use rdb::{File, Overflow, Part, SearchIndexes};

use super::batches::Batches;
use super::clocks::{self, EARLY_FIELDS, EARLY_KEYS};
use super::index_commands::{self, Change};
use super::memory::{Evictions, UNSETTLED};
use super::position::Position;
use super::source::{MEMBER_TTLS, libraries, library_name};
use super::split::{is_large, split};
use super::unreplicated::Gap;
use super::writes::Write;
use super::{ImportArgs, Side, indexes};
use crate::link::Link;
use crate::progress::Progress;
use crate::tally::Tally;

/// Held keys cannot be evicted once they have expired, so they are removed this often during the wait for evictions.
const SETTLE_INTERVAL: Duration = Duration::from_secs(2);
const CHANGED_LIBRARIES: &str = "function libraries that are missing or changed at the target";

/// See the module.
pub(super) struct Replay<'s> {
    pub(super) batches: Batches<'s>,
    /// As of the commands pushed so far.
    pub(super) position: Position,
    pub(super) tally: Tally,
    /// A snapshot or a command has shown that the source has search indexes.
    pub(super) has_indexes: bool,
    /// The only database to import.
    db: Option<u64>,
    /// The databases that the import fills and may flush.
    pub(super) scope: DbSet,
    args: &'s ImportArgs,
    /// The next batch starts the import over.
    restarts: bool,
    /// The target counts early expiries at the end. Otherwise each counts when it is sent, although a later write may lift it.
    can_settle: bool,
}

/// The scope of an import of all databases, or of one.
pub(super) fn scope_of(db: Option<u64>) -> DbSet {
    db.map_or(DbSet::ALL, |db| {
        DbSet::from_iter(Db::among(Db::COUNT_MAX, db))
    })
}

impl<'s> Replay<'s> {
    pub(super) fn new(
        batches: Batches<'s>,
        db: Option<u64>,
        scope: DbSet,
        args: &'s ImportArgs,
        evictions: &Evictions<'_>,
    ) -> Replay<'s> {
        if batches.clocks.is_target_ahead() {
            eprintln!(
                "warning: the target's clock is ahead of this machine's, so keys may expire early"
            );
        }
        let scope = scope & Db::first(batches.db_count as usize).collect();
        Replay {
            batches,
            position: Position::default(),
            tally: Tally::default(),
            has_indexes: false,
            db,
            scope,
            args,
            restarts: false,
            can_settle: evictions.are_counted(),
        }
    }

    /// Decides whether an import that starts over keeps the keys in the `foreign` databases.
    ///
    /// # Errors
    /// There are such keys, and no flag says what becomes of them.
    pub(super) fn must_merge(&self, foreign: DbSet, may_merge: bool) -> Result<bool> {
        let first = (foreign & self.scope).first().map(Db::number);
        let Some(db) = first.filter(|_| !self.args.flush) else {
            return Ok(false);
        };
        if !may_merge {
            bail!(
                "the source must be loaded again, but database {db} of the target has keys that this import did not \
                 write. If the applications have moved, the import is complete. Otherwise --flush --force deletes those keys"
            );
        } else if !self.args.replace {
            bail!(
                "database {db} of the target has keys that this import did not write, and replaying commands on them \
                 would corrupt them; nothing was imported. --replace overwrites those that the source has too, and \
                 --flush deletes all of them"
            );
        }
        Ok(true)
    }

    /// For a source that was followed before.
    ///
    /// # Errors
    /// Clients have written to the target since. `--flush` does not override that, because the command may have had it all along.
    pub(super) fn check_no_cut_over(&self) -> Result<()> {
        let shards = self.batches.shards.iter();
        let written =
            shards.fold(DbSet::default(), |all, it| all | it.written_since_end) & self.scope;
        if let Some(db) = written.first()
            && !self.args.force
        {
            bail!(
                "clients have written to database {} of the target since this import ended, or it was resized, and following the source \
                 again would overwrite or delete their data; nothing was imported. If its last run ended with a cut-over, \
                 the import is complete. Otherwise import into an empty cluster, or add --force",
                db.number()
            );
        }
        Ok(())
    }

    /// Starts the import over: removes what an earlier attempt left, or with `merges` keeps all keys until they are replaced.
    pub(super) fn restart(&mut self, merges: bool) {
        if !merges {
            self.flush(self.scope, None);
            self.flush_libraries();
        }
        self.position.streams.clear();
        (self.position.merges, self.position.is_complete) = (merges, false);
        self.position.unused = Gap::ALL.iter().map(|it| it.name().to_owned()).collect();
        self.restarts = true;
    }

    /// Deletes the keys of these databases that are in the scope; with a bitmap of `slots`, only those in them.
    pub(super) fn flush(&mut self, databases: DbSet, slots: Option<&[u8]>) {
        for db in (databases & self.scope).iter().map(Db::number) {
            match slots {
                Some(slots) => self.batches.push(db, &[b"FLUSHSLOTS", slots]),
                None => self.batches.push(db, &["FLUSHDB"]),
            }
        }
    }

    /// After the source's last write: has the target remove the expired keys, and count those that expired early.
    pub(super) fn settle(&mut self) -> Result<()> {
        if self.can_settle {
            let time = self.batches.clocks.early_after().to_string();
            self.batches.push(0, &["SETTLE", &time]);
        }
        self.commit(false)
    }

    /// Shards count losses only until the last batch, so this must precede it.
    pub(super) fn await_losses(&mut self, evictions: &mut Evictions<'_>) -> Result<()> {
        if self.batches.clocks.is_target_ahead() || Side::Target.of(evictions.are_possible())? {
            self.settle()?;
        }
        let mut settled_at = Instant::now();
        let waited = evictions.wait(|| {
            if settled_at.elapsed() > SETTLE_INTERVAL {
                self.settle()?;
                settled_at = Instant::now();
            }
            Ok(())
        });
        let target = self.batches.target.to_string();
        if !Side::Target.of(waited)? {
            self.batches.refuse(UNSETTLED, target.as_bytes());
        } else if !self.can_settle && Side::Target.of(evictions.are_seen_by_node())? {
            let reason = "any keys that the target evicted (it could not count them)";
            self.batches.refuse(reason, target.as_bytes());
        }
        Ok(())
    }

    /// Commits the batch. After the last one, the target removes expired keys again.
    pub(super) fn commit(&mut self, is_last: bool) -> Result<()> {
        let options = [
            ('r', std::mem::take(&mut self.restarts)),
            ('m', self.position.merges),
            ('f', self.args.flush),
            ('e', is_last),
            // A followed source can be resumed after its last batch.
            ('g', self.args.follow || !is_last),
        ];
        let options = options.iter().filter(|(_, is_set)| *is_set);
        let options: String = options.map(|(letter, _)| letter).collect();
        let position = &mut self.position;
        (position.library_hashes).retain(|name, _| position.libraries.contains(name));
        self.batches.commit(position, &options)
    }

    /// Loads an RDB file and commits all of it, except the search indexes that it returns. `before` is what the progress display has counted so far.
    pub(super) fn load(
        &mut self,
        input: impl Read,
        progress: &mut Progress,
        before: u64,
    ) -> Result<SearchIndexes> {
        let mut indexes = SearchIndexes::default();
        let mut file = Side::Source.of(File::open(input).context("cannot read the snapshot"))?;
        super::source::keep_long_values(&mut file);
        file.keep_only_tags(super::types::is_known);
        while let Some(part) =
            Side::Source.of(file.next_part().context("cannot read the snapshot"))?
        {
            match part {
                Part::Functions(code) => self.load_library(&code),
                Part::SearchIndexes(more) => {
                    self.has_indexes = true;
                    indexes.join(more);
                }
                Part::Module(name) => self
                    .batches
                    .refuse("what modules keep beside the keys", name.as_bytes()),
                Part::MemberTtls(db, _) if self.db.is_some_and(|only| only != db) => {}
                Part::MemberTtls(_, key) => self.batches.refuse(MEMBER_TTLS, &key),
                Part::Entry(entry) if self.db.is_some_and(|db| db != entry.db) => {}
                Part::Entry(entry) if entry.db >= self.batches.db_count => {
                    self.batches.refuse_database(&entry.key);
                }
                Part::Entry(entry) => match entry.value.and_then(super::types::storable) {
                    Err(foreign) => self.batches.refuse(&foreign.to_string(), &entry.key),
                    Ok(value) => {
                        let (key, overflow) = (&entry.key, &entry.overflow);
                        self.note_gap(Gap::of_value(&value));
                        if self.put(entry.db as u8, key, (&value, overflow), entry.expires_at)? {
                            self.count(key, &value, overflow, entry.expires_at);
                        }
                    }
                },
            }
            if self.batches.is_full_of_keys() {
                self.commit(false)?;
                progress.read(before + file.offset());
                progress.show(&self.tally);
            }
        }
        self.commit(false)?;
        Ok(indexes)
    }

    /// Notes that the cut-over must check this gap.
    fn note_gap(&mut self, gap: Option<Gap>) {
        if let Some(gap) = gap {
            self.position.unused.remove(gap.name());
        }
    }

    /// Counts a key of a snapshot as stored, expired or lost.
    fn count(&mut self, key: &[u8], value: &[u8], overflow: &Overflow, expires_at: Option<u64>) {
        let (clocks, ends_at) = (self.batches.clocks, clocks::end_of(expires_at, value));
        if ends_at <= clocks.now() {
            self.tally.expired += 1;
        } else if !self.can_settle && clocks.is_early(ends_at) {
            self.batches.refuse(EARLY_KEYS, key);
        } else {
            self.tally
                .add_key(value.len() + overflow.size_bytes() + rdb::FOOTER_BYTES);
            if !self.can_settle && clocks.has_early_fields(value) {
                self.batches.refuse(EARLY_FIELDS, key);
            }
        }
    }

    /// Replaces a key. False if the value is damaged.
    ///
    /// A large value needs no temporary key: batches apply once, and an interrupted snapshot starts over.
    pub(super) fn put(
        &mut self,
        db: u8,
        key: &[u8],
        (value, overflow): (&[u8], &Overflow),
        expires_at: Option<u64>,
    ) -> Result<bool> {
        // Keys that have expired come along: a later write may extend them. 0 would mean no expiry.
        let expires_at = expires_at.map(|at| at.max(1).to_string());
        if !is_large(value, overflow) {
            let mut payload = Vec::with_capacity(value.len() + rdb::FOOTER_BYTES);
            payload.extend_from_slice(value);
            rdb::seal(&mut payload, rdb::VERSION_READ);
            let expires_at = expires_at.as_deref().unwrap_or("0").as_bytes();
            let words: [&[u8]; 6] = [b"RESTORE", key, expires_at, &payload, b"REPLACE", b"ABSTTL"];
            self.batches.push(db, &words);
            return Ok(true);
        }
        self.batches.push(db, &[b"UNLINK", key]);
        let split = split(key, value, overflow, &mut |words| {
            self.batches.push(db, words);
            match self.batches.is_full_of_keys() {
                true => self.commit(false),
                false => Ok(()),
            }
        })?;
        if let Err(corrupt) = split {
            self.batches.push(db, &[b"UNLINK", key]);
            self.batches
                .refuse(&format!("damaged values ({corrupt})"), key);
            return Ok(false);
        }
        if let Some(at) = expires_at {
            self.batches.push(db, &[b"PEXPIREAT", key, at.as_bytes()]);
        }
        Ok(true)
    }

    /// Adds a write of the primary that has these `slots`, or all.
    ///
    /// # Errors
    /// It depends on a database that is not imported.
    pub(super) fn write(&mut self, (db, words): &Write, slots: Option<&[u8]>) -> Result<()> {
        let word = |at: usize| words.get(at).map_or(&[][..], Vec::as_slice);
        let number = |at: usize| str::from_utf8(word(at)).ok()?.parse::<u64>().ok();
        let name = word(0).to_ascii_lowercase();
        // The databases that it reads from and writes to.
        let (from, to) = match &name[..] {
            b"ping" | b"replconf" => return Ok(()),
            // Sentinels find each other on this channel.
            b"publish" if word(1) == b"__sentinel__:hello" => return Ok(()),
            b"publish" | b"spublish" => {
                self.batches.publish(words);
                return Ok(());
            }
            b"move" => (*db, number(2).unwrap_or(*db)),
            b"copy" => {
                let option = (3..words.len()).find(|&at| word(at).eq_ignore_ascii_case(b"db"));
                (*db, option.and_then(|at| number(at + 1)).unwrap_or(*db))
            }
            b"swapdb" => number(1).zip(number(2)).unwrap_or((*db, *db)),
            _ => (*db, *db),
        };
        let is_imported = |db: u64| self.db.is_none_or(|only| only == db);
        match (&name[..], is_imported(from), is_imported(to)) {
            (b"flushall", ..) => self.flush(DbSet::ALL, slots),
            (b"function", ..) => self.function(words),
            (b"script", ..) => self.batches.push(0, words),
            (_, false, false) | (b"copy", true, false) => return Ok(()),
            // A batch holds only commands of shards. Indexes are created later, and `--follow` never changes one.
            _ if index_commands::verb(&name).is_some() => {
                match Change::of(words) {
                    Some(Change::Create(..)) => self.has_indexes = true,
                    Some(_) if !self.args.follow => {}
                    _ => {
                        let call = [word(0), b" ", word(1)].concat();
                        self.batches.refuse(indexes::COMMANDS, &call);
                    }
                }
                return Ok(());
            }
            (b"move", true, false) => self.batches.push(from as u8, &[b"DEL", word(1)]),
            (_, true, false) | (_, false, true) => bail!(
                "the source ran {} between the databases {from} and {to}, of which the URL selects only one: remove \
                 the database from the URL, and run again with --flush",
                String::from_utf8_lossy(word(0))
            ),
            (b"flushdb", ..) => self.flush(scope_of(Some(*db)), slots),
            _ if from.max(to) >= self.batches.db_count => self.batches.refuse_database(word(1)),
            (b"swapdb", ..) => self.batches.push(0, words),
            _ => self.batches.push(from as u8, words),
        }
        self.note_gap(Gap::of_command(&name, words));
        if !self.can_settle && self.batches.clocks.sets_early_expiry(&name, words) {
            let reason = if name.starts_with(b"h") {
                EARLY_FIELDS
            } else {
                EARLY_KEYS
            };
            self.batches
                .refuse(reason, word(1 + usize::from(name == b"msetex")));
        }
        self.tally.commands += 1;
        Ok(())
    }

    /// `FUNCTION`, limited to the libraries of the source: the target may have others.
    fn function(&mut self, words: &[Vec<u8>]) {
        let is = |at: usize, name: &str| {
            words
                .get(at)
                .is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
        };
        let (Some(last), argument) = (words.last(), words.get(2)) else {
            return;
        };
        if is(1, "load") {
            self.load_library(last);
        } else if is(1, "flush") {
            self.flush_libraries();
        } else if is(1, "delete") {
            // Each primary of a Redis Cluster sends it.
            if self
                .position
                .libraries
                .remove(&*String::from_utf8_lossy(last))
            {
                self.batches.push(0, words);
            }
        } else if is(1, "restore")
            && let Some(Ok(value)) = argument.map(|payload| rdb::open(payload))
            && let Ok(libraries) = rdb::read_libraries(value)
        {
            if is(3, "flush") {
                self.flush_libraries();
            }
            libraries.iter().for_each(|code| self.load_library(code));
        } else {
            self.batches.push(0, words);
        }
    }

    fn load_library(&mut self, code: &[u8]) {
        self.batches
            .push(0, &[b"FUNCTION", &b"LOAD"[..], b"REPLACE", code]);
        let name = String::from_utf8_lossy(library_name(code)).into_owned();
        (self.position.library_hashes).insert(name.clone(), fnv1a(code.iter().copied()));
        self.tally.libraries += u64::from(self.position.libraries.insert(name));
    }

    /// After the last batch: lists the imported libraries that the target lacks or has with other code, and returns their names.
    pub(super) fn check_libraries(&mut self) -> Result<Vec<String>> {
        let mut changed = self.position.library_hashes.clone();
        if !changed.is_empty() {
            let stop = AtomicBool::new(false);
            let link = Link::new(self.batches.target, &stop);
            let codes = Side::Target.of(link.and_then(|mut it| libraries(&mut it)))?;
            let present = BTreeSet::from_iter(codes.into_iter().map(fnv1a));
            changed.retain(|_, hash| !present.contains(hash));
        }
        for name in changed.keys() {
            self.tally.refuse(CHANGED_LIBRARIES, name.as_bytes());
        }
        Ok(changed.into_keys().collect())
    }

    fn flush_libraries(&mut self) {
        for name in std::mem::take(&mut self.position.libraries) {
            self.batches.push(0, &["FUNCTION", "DELETE", &name]);
        }
    }
}
