//! `--follow`: attaches to each primary of the source as a replica, and applies its writes until a signal arrives.
//!
//! A thread per primary receives ([`Replica`]); this one decodes, and commits one batch at a time. A batch holds whole
//! transactions of one stream. After a lost connection, a stream continues from its committed offset, or from a new snapshot.
//! `docs/adr/0030-following-redis.md` has the reasons.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base::DbSet;
use rdb::auxiliary::Pairs;

use super::batches::Batches;
use super::extras::Extras;
use super::index_commands::Change;
use super::memory::Evictions;
use super::position::{Offset, Position, Redo};
use super::redis_cluster::{self, Primary};
use super::replay::{Replay, scope_of};
use super::replica::{Event, Replica};
use super::verify;
use super::writes::Decoder;
use super::{ImportArgs, Report, Side, databases, indexes, unreplicated, users};
use crate::admin::interrupt;
use crate::bench::thousands;
use crate::control::{Control, Target};
use crate::progress::{self, Progress, Status};
use crate::tally::{Tally, size};

/// An empty batch keeps expired keys held, and shows whether another importer took over.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// How often the source is asked for its offset, and how soon a lost connection is made again.
const INTERVAL: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_millis(50);
/// After a signal, an unreachable source is waited for this long.
const GRACE: Duration = Duration::from_secs(3);
/// A greater lag is shown as this many intervals.
const SAMPLES_MAX: usize = 100_000;
/// The importer keeps up with constant writes once this many rounds in a row have each taken at most [`ROUND_BATCHES`] per stream.
const SHORT_ROUNDS: usize = 8;
const ROUND_BATCHES: usize = 2;
const CHANGED_SINCE: &str = "not imported, or written to at the target, since the comparison";
const BUFFER_BYTES: usize = 256 << 10;
const RESHARDING: &str =
    "the source cluster is moving slots: run the command again when the resharding has finished";

/// The name under which the target stores the position.
pub(super) fn import_name(db: Option<u64>) -> String {
    db.map_or("follow".to_owned(), |db| format!("follow/{db}"))
}

/// The writes of one primary.
struct Stream {
    primary: Primary,
    replica: Option<Replica>,
    /// From the end of the handshake on.
    decoder: Option<Decoder>,
    /// Since when it has been without a working connection.
    lost_at: Option<Instant>,
    retry_at: Instant,
    last_error: String,
    /// For asking the source.
    control: Option<Control>,
    /// Offsets of the source that the target has not reached, each with the time when it was seen.
    samples: VecDeque<(u64, Instant)>,
    /// Since when it has been without a decoder, and so has applied no writes.
    detached_at: Instant,
    /// Those of its last snapshot, until a write changes the search indexes.
    extras: Arc<Extras>,
}

/// Applies the streams of all primaries.
pub(super) struct Follower<'s> {
    pub(super) replay: Replay<'s>,
    streams: Vec<Stream>,
    /// Nodes through which the primaries of a Redis Cluster can be found again.
    seeds: Vec<Target>,
    redo: Option<Redo>,
    /// The stored position belongs to this source, so its keys may be deleted for a new snapshot.
    is_own: bool,
    has_attached: bool,
    is_signalled: Arc<AtomicBool>,
    /// How many batches of writes it has committed.
    batch_count: usize,
    committed_at: Instant,
    sampled_at: Instant,
    status: Status,
    buffer: Vec<u8>,
}

/// Follows until SIGINT or SIGTERM. With `--verify`, also compares both sides once it has caught up.
pub(super) fn follow(
    seed: &Target,
    db: Option<u64>,
    target: &Target,
    args: &ImportArgs,
) -> Result<Report> {
    let primaries = Side::Source.of(redis_cluster::primaries(seed))?;
    let stop = AtomicBool::new(false);
    let batches = Batches::open(target, import_name(db), &stop)?;
    ensure!(
        db.unwrap_or(0) < batches.db_count,
        databases::advice(batches.db_count)
    );
    if batches.shards.len() > 1 {
        eprintln!(
            "warning: the target has several shards: until the cut-over, its readers may see a transaction in part"
        );
    }
    let mut evictions = Side::Target.of(Evictions::watch(target, &stop))?;
    let replay = Replay::new(batches, db, scope_of(db), args, &evictions);
    let mut follower = Follower::start(replay, &primaries)?;
    let mut comparison = None;
    let mut is_whole = follower.catch_up()?;
    let mut warnings = Vec::new();
    if is_whole {
        // Readers may move before the cut-over. Only the second pass is reported.
        let mut text = Vec::new();
        let mut tally = follower.copy_indexes(db, &mut warnings)?;
        follower.users(args, &mut tally)?;
        tally.write_refused(&mut text)?;
        for line in String::from_utf8_lossy(&text).lines() {
            progress::note(&format!("warning: not imported: {}", line.trim_start()));
        }
        is_whole = follower.clear_backlog()?;
    }
    if is_whole && !follower.is_signalled.load(Ordering::Relaxed) {
        progress::note("caught up; to cut over, stop the source's writers, then press Ctrl-C");
    }
    if is_whole && args.verify {
        unreplicated::repair(&mut follower, db)?;
        let known = Vec::from_iter(follower.replay.batches.refusals_by_shard().cloned());
        let mut reach = |stream, offset| follower.reach(stream, offset);
        let mut compared = verify::servers(&primaries, db, target, Some(&mut reach))?;
        compared.add_indexes(Side::Source.of(follower.list_indexes(db)?)?, target)?;
        progress::note(compared.to_string().trim_end());
        comparison = Some((compared, known));
    }
    while !follower.is_signalled.load(Ordering::Relaxed) {
        follower.step(None)?;
    }
    is_whole = is_whole && follower.catch_up()?;
    let mut users = Pairs::new();
    if is_whole {
        let mut tally = follower.copy_indexes(db, &mut warnings)?;
        tally.join(unreplicated::repair(&mut follower, db)?);
        users = follower.users(args, &mut tally)?;
        follower.replay.tally.join(tally);
    } else if follower.replay.has_indexes {
        let reason = "any search indexes that were not read before the source was lost";
        (follower.replay.tally).refuse(reason, seed.to_string().as_bytes());
    }
    let Follower {
        mut replay, redo, ..
    } = follower;
    let mut changed_libraries = Vec::new();
    if redo.is_none() && !replay.position.streams.is_empty() {
        replay.await_losses(&mut evictions)?;
        replay.commit(true)?;
        changed_libraries = replay.check_libraries()?;
    }
    if !is_whole {
        let reason = "any writes since the source became unreachable or lost its master";
        replay.tally.refuse(reason, seed.to_string().as_bytes());
    }
    replay.batches.report(&mut replay.tally);
    let comparison = comparison.map(|(mut compared, known)| {
        let refusals = replay.batches.refusals_by_shard();
        for (_, _, key) in refusals.filter(|it| !known.contains(it)) {
            compared.add(CHANGED_SINCE, key);
        }
        for name in changed_libraries {
            compared.add(CHANGED_SINCE, name.as_bytes());
        }
        compared
    });
    let mut report = Report {
        source: seed.to_string(),
        tally: Some(replay.tally),
        comparison,
        warnings,
        ..Report::default()
    };
    report.warn_of(&mut evictions)?;
    report.configure(target, users, &Pairs::new())?;
    Ok(report)
}

impl<'s> Follower<'s> {
    fn start(mut replay: Replay<'s>, primaries: &[Primary]) -> Result<Follower<'s>> {
        let resume = |batches: &Batches<'_>| {
            let shards = batches
                .shards
                .iter()
                .map(|shard| (shard.sequence, shard.position.clone()));
            Position::resume(&shards.collect::<Vec<_>>())
        };
        let is_own = |position: &Position| {
            primaries
                .iter()
                .any(|primary| position.servers.contains(&primary.target.to_string()))
        };
        // Refused before it costs the source a snapshot, or another importer its claim.
        let (position, _) = resume(&replay.batches);
        // The source may be reached at another address.
        let mut stored = replay.batches.shards.iter().flat_map(|it| &it.position);
        let was_followed = is_own(&position) || stored.any(Position::has_offsets);
        // A flush removes the position only from the shards that had imported keys.
        let may_be_flushed = replay.batches.shards.iter().any(|it| it.position.is_none());
        let occupied = replay.batches.occupied()? & replay.scope;
        if was_followed && !(may_be_flushed && occupied.is_empty()) {
            replay.check_no_cut_over()?;
        } else {
            replay.must_merge(occupied, true)?;
        }
        replay.batches.claim()?;
        let (mut position, mut redo) = resume(&replay.batches);
        let is_known = |name: &String| primaries.iter().any(|primary| primary.name == *name);
        let has_new_databases = position.db_count < replay.batches.db_count
            && replay.batches.refusals().contains_key(databases::MISSING);
        if has_new_databases {
            progress::note("the target now has more databases: loading a new snapshot");
        }
        let has_new_types = replay.batches.has_new_types();
        if has_new_types {
            progress::note("the target now has more value types: loading a new snapshot");
        }
        if has_new_databases || has_new_types || !position.streams.keys().all(is_known) {
            position.streams.clear();
            redo = None;
        }
        if position.streams.is_empty() {
            position.db_count = replay.batches.db_count;
        }
        let now = Instant::now();
        let stream = |primary: &Primary| Stream {
            primary: primary.clone(),
            replica: None,
            decoder: None,
            lost_at: None,
            retry_at: now,
            last_error: String::new(),
            control: None,
            samples: VecDeque::new(),
            detached_at: now,
            extras: Arc::default(),
        };
        let is_own = is_own(&position);
        replay.position = position;
        Ok(Follower {
            replay,
            streams: primaries.iter().map(stream).collect(),
            seeds: primaries
                .iter()
                .flat_map(|primary| primary.nodes.clone())
                .collect(),
            redo,
            is_own,
            has_attached: false,
            is_signalled: interrupt::on_first_signal(
                "applying the source's remaining writes; a second signal exits at once",
            )?,
            batch_count: 0,
            committed_at: now,
            sampled_at: now,
            status: Status::every(progress::PLAIN_INTERVAL),
            buffer: vec![0; BUFFER_BYTES],
        })
    }

    /// As they are after any failovers.
    pub(super) fn primaries(&self) -> Vec<Primary> {
        self.streams.iter().map(|it| it.primary.clone()).collect()
    }

    /// See [`users::select`].
    fn users(&self, args: &ImportArgs, tally: &mut Tally) -> Result<Pairs> {
        let servers = self.streams.iter().map(|it| &it.primary.target);
        users::select(servers, self.replay.batches.target, args, tally)
    }

    /// That may take a snapshot of the source, so writes are applied meanwhile. The outer error is that of a [step](Self::step).
    fn list_indexes(&mut self, db: Option<u64>) -> Result<Result<Vec<indexes::Listing>>> {
        let server = |it: &Stream| (it.primary.target.clone(), Arc::clone(&it.extras));
        let (servers, own) = (
            Vec::from_iter(self.streams.iter().map(server)),
            thread::current(),
        );
        let reader = thread::spawn(move || {
            let listings = indexes::read_all(servers.iter().map(|it| (&it.0, &*it.1)), db);
            own.unpark();
            listings
        });
        while !reader.is_finished() {
            self.step(None)?;
        }
        reader.join().map_err(|_| anyhow!("a thread has panicked"))
    }

    /// Creates the source's search indexes that the target lacks. Equal ones count as imported.
    fn copy_indexes(&mut self, db: Option<u64>, warnings: &mut Vec<String>) -> Result<Tally> {
        let (mut tally, mut listings) = (Tally::default(), Vec::new());
        match self.list_indexes(db)? {
            Ok(read) => listings = read,
            Err(error) if self.replay.has_indexes => {
                tally.refuse(&format!("search indexes: {error:#}"), b"all");
            }
            Err(error) => {
                progress::note(&format!("warning: cannot list search indexes: {error:#}"));
            }
        }
        for listing in listings {
            if listing.is_denied && self.replay.has_indexes {
                tally.refuse(indexes::DENIED, b"all");
            }
            listing.warn(warnings);
            Side::Target.of(listing.create(self.replay.batches.target, true, &mut tally))?;
        }
        Ok(tally)
    }

    fn offset(&self, index: usize) -> Option<&Offset> {
        self.replay
            .position
            .streams
            .get(&self.streams[index].primary.name)?
            .as_ref()
    }

    /// Whether a signal has arrived and the stream has been unreachable for too long to wait.
    fn gives_up(&self, index: usize) -> bool {
        let lost_at = self.streams[index].lost_at;
        self.is_signalled.load(Ordering::Relaxed) && lost_at.is_some_and(|at| at.elapsed() > GRACE)
    }

    /// Applies all that the source has written until now. False if it [gives up](Self::gives_up).
    fn catch_up(&mut self) -> Result<bool> {
        let mut is_whole = true;
        for index in 0..self.streams.len() {
            let mut goal = None;
            loop {
                let stream = &mut self.streams[index];
                // A new connection may belong to another history.
                goal = match stream.decoder.is_some() {
                    true => goal.or_else(|| stream.source_offset()),
                    false => None,
                };
                let reached = self.offset(index).zip(goal);
                if self.redo.is_none() && reached.is_some_and(|(at, goal)| at.offset >= goal) {
                    break;
                } else if self.gives_up(index) {
                    is_whole = false;
                    break;
                }
                self.step(None)?;
            }
        }
        Ok(is_whole)
    }

    /// Catches up in rounds until the source has no further write, or a signal arrives. False if it [gives up](Self::gives_up).
    ///
    /// Writers that never pause always leave some. Then it ends when they have left no more than in any of the last [`SHORT_ROUNDS`], which
    /// a burst would exceed.
    fn clear_backlog(&mut self) -> Result<bool> {
        let mut short_rounds = VecDeque::new();
        while !self.is_signalled.load(Ordering::Relaxed) {
            let (backlog, before) = (self.backlog_bytes(), self.batch_count);
            let is_steady = |bytes| {
                short_rounds.len() == SHORT_ROUNDS && short_rounds.iter().all(|it| bytes <= *it)
            };
            if backlog.is_some_and(|bytes| bytes == 0 || is_steady(bytes)) {
                break;
            } else if !self.catch_up()? {
                return Ok(false);
            }
            match backlog {
                Some(bytes) if self.batch_count - before <= ROUND_BATCHES * self.streams.len() => {
                    short_rounds.truncate(SHORT_ROUNDS - 1);
                    short_rounds.push_front(bytes);
                }
                _ => short_rounds.clear(),
            }
        }
        Ok(true)
    }

    /// What the source has written and the target lacks. `None` if a primary is not attached or does not answer.
    fn backlog_bytes(&mut self) -> Option<u64> {
        let count = self.streams.len();
        let of_stream = |index: usize| {
            let at = self.offset(index)?.offset;
            let stream = &mut self.streams[index];
            stream.decoder.as_ref()?;
            Some(stream.source_offset()?.saturating_sub(at))
        };
        (0..count).map(of_stream).sum()
    }

    /// Applies a stream up to this offset and no further. False if it got elsewhere, through a new connection.
    pub(super) fn reach(&mut self, index: usize, offset: u64) -> Result<bool> {
        let is_behind =
            |follower: &Self| follower.offset(index).is_none_or(|at| at.offset < offset);
        while is_behind(self) {
            if self.gives_up(index) {
                return Side::Source
                    .of(Err(anyhow!("it became unreachable during the comparison")));
            }
            self.step(Some((index, offset)))?;
            if self.streams[index].decoder.is_none() {
                return Ok(false);
            }
        }
        if self.committed_at.elapsed() > HEARTBEAT {
            self.step(Some((index, offset)))?;
        }
        Ok(self.offset(index).is_some_and(|at| at.offset == offset))
    }

    /// Commits at most one batch of each stream, or waits a moment for one.
    fn step(&mut self, limit: Option<(usize, u64)>) -> Result<()> {
        let is_stale = self
            .replay
            .batches
            .shards
            .iter()
            .any(|shard| shard.is_stale);
        if is_stale && self.replay.position.has_offsets() {
            progress::note(
                "keys may have expired on the target while no importer ran, or it was resized: loading a new snapshot",
            );
            self.start_over();
        }
        let mut is_busy = false;
        for index in 0..self.streams.len() {
            let limit = match &self.redo {
                Some((name, to)) if *name == self.streams[index].primary.name => to.offset,
                Some(_) => continue,
                None => limit
                    .filter(|(of, _)| *of == index)
                    .map_or(u64::MAX, |(_, offset)| offset),
            };
            is_busy |= self.apply(index, limit)? || self.connect(index)?;
        }
        self.keep_alive()?;
        if self.sampled_at.elapsed() > INTERVAL {
            self.sample()?;
        }
        if !is_busy {
            thread::park_timeout(IDLE);
        }
        Ok(())
    }

    /// Commits an empty batch if one is due.
    pub(super) fn keep_alive(&mut self) -> Result<()> {
        if self.committed_at.elapsed() > HEARTBEAT
            && self.is_own
            && self.redo.is_none()
            && self.replay.position.has_offsets()
        {
            self.commit()?;
        }
        Ok(())
    }

    /// The time up to which the target has all writes of the source, once the batch is committed.
    fn behind_since(&self) -> Instant {
        let of_stream = |(index, stream): (usize, &Stream)| {
            let at = self.offset(index).map_or(0, |at| at.offset);
            let unapplied = stream.samples.iter().find(|(offset, _)| *offset > at);
            let detached_at = stream.decoder.is_none().then_some(stream.detached_at);
            [unapplied.map(|it| it.1), detached_at, stream.lost_at]
        };
        let all = self.streams.iter().enumerate().flat_map(of_stream);
        all.flatten().min().unwrap_or_else(Instant::now)
    }

    /// Gives up all offsets.
    fn start_over(&mut self) {
        self.replay.position.streams.clear();
        self.redo = None;
        for stream in &mut self.streams {
            stream.detach();
        }
    }

    fn commit(&mut self) -> Result<()> {
        self.replay.batches.behind_since = Some(self.behind_since());
        self.replay.commit(false)?;
        self.committed_at = Instant::now();
        for index in 0..self.streams.len() {
            if let (Some(at), Some(replica)) = (self.offset(index), &self.streams[index].replica)
                && self.streams[index].decoder.is_some()
            {
                replica.shared.committed.store(at.offset, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Commits the next batch of a stream, which ends at `limit` at the latest. False if nothing has arrived.
    fn apply(&mut self, index: usize, limit: u64) -> Result<bool> {
        let Stream {
            primary,
            replica: Some(replica),
            decoder: Some(decoder),
            extras,
            ..
        } = &mut self.streams[index]
        else {
            return Ok(false);
        };
        let (start, is_redo) = (decoder.position().0, self.redo.is_some());
        // A redo must be the same batch as before, so it waits for its end.
        let deadline = Instant::now() + GRACE * 20;
        while decoder.position().0 < limit && (is_redo || !self.replay.batches.is_full()) {
            let unit = decoder
                .next_unit()
                .context("its replication stream is malformed");
            let Some(unit) = Side::Source.of(unit)? else {
                let read = replica.shared.spool.read(&mut self.buffer);
                match read.context("cannot read a temporary file")? {
                    0 if is_redo && Instant::now() < deadline => thread::park_timeout(IDLE),
                    0 if is_redo => return Side::Source.of(Err(anyhow!("its stream stalled"))),
                    0 => break,
                    length => decoder.feed(&self.buffer[..length]),
                }
                continue;
            };
            for write in &unit {
                // The old owner deletes the key in its own stream, and the two are not ordered.
                if primary.slots.is_some() && write.1[0].eq_ignore_ascii_case(b"restore-asking") {
                    return self.stop_for_resharding();
                }
                if Change::of(&write.1).is_some() {
                    *extras = Arc::default();
                }
                self.replay.write(write, primary.slots.as_deref())?;
            }
        }
        let (offset, db) = decoder.position();
        if offset == start {
            return Ok(false);
        }
        if let Some(Some(at)) = self.replay.position.streams.get_mut(&primary.name) {
            (at.offset, at.db) = (offset, db);
        }
        self.replay.batches.is_redo = self.redo.take().is_some();
        self.batch_count += 1;
        self.commit()?;
        Ok(true)
    }

    fn stop_for_resharding<T>(&mut self) -> Result<T> {
        self.start_over();
        self.replay.commit(true)?;
        Side::Source.of(Err(anyhow!(RESHARDING)))
    }

    /// Attaches a stream that has nothing to apply, and handles what becomes of its connection.
    fn connect(&mut self, index: usize) -> Result<bool> {
        let from = self.offset(index).cloned();
        let stream = &mut self.streams[index];
        let source = stream.primary.target.clone();
        let Some(replica) = &stream.replica else {
            if Instant::now() >= stream.retry_at {
                stream.replica = Some(Replica::attach(source, from));
            }
            return Ok(false);
        };
        let Ok(event) = replica.events.try_recv() else {
            return Ok(false);
        };
        let at = match event {
            Event::Refused(error) => return Side::Source.of(Err(error)),
            Event::Lost(error)
                if !self.has_attached && !error.to_string().starts_with("it replied") =>
            {
                return Side::Source.of(Err(error.context(format!("cannot attach to {source}"))));
            }
            Event::Lost(error) => {
                // What arrived just before the end is applied first: the source may never return.
                while self.redo.is_none() && self.apply(index, u64::MAX)? {}
                self.lose(index, &error);
                return Ok(true);
            }
            // After a failover, the shards that are ahead may have writes which the new primary lacks.
            Event::Continued(id) if self.redo.as_ref().is_some_and(|(_, to)| to.id != id) => {
                self.start_over();
                return Ok(true);
            }
            Event::Continued(id) => {
                let Some(from) = from else {
                    stream.replica = None;
                    return Ok(true);
                };
                progress::note(&format!("resuming {source} at offset {}", from.offset));
                Offset { id, ..from }
            }
            Event::Snapshot(file, at) => {
                self.load(index, file)?;
                at
            }
        };
        (self.is_own, self.has_attached) = (true, true);
        self.replay.position.servers = self.servers();
        let stream = &mut self.streams[index];
        stream.decoder = Some(Decoder::new(at.offset, at.db));
        // The source may have written since the stream was detached, which counts as lag until that is applied.
        stream.lost_at = None;
        let backlog = stream.source_offset().map(|it| (it, stream.detached_at));
        stream.samples.extend(backlog);
        stream.last_error.clear();
        self.replay
            .position
            .streams
            .insert(stream.primary.name.clone(), Some(at));
        if self.redo.is_none() {
            self.commit()?;
        }
        Ok(true)
    }

    fn servers(&self) -> BTreeSet<String> {
        self.streams
            .iter()
            .map(|stream| stream.primary.target.to_string())
            .collect()
    }

    fn lose(&mut self, index: usize, error: &anyhow::Error) {
        let stream = &mut self.streams[index];
        let text = format!(
            "lost the source {}, retrying: {error:#}",
            stream.primary.target
        );
        if text != stream.last_error {
            progress::note(&text);
        }
        stream.detach();
        (stream.control, stream.last_error) = (None, text);
        stream.retry_at = Instant::now() + stream.lost_at.map_or(Duration::ZERO, |_| INTERVAL);
        stream.lost_at.get_or_insert_with(Instant::now);
        let successor = |seed| redis_cluster::owner(seed, &stream.primary).ok().flatten();
        if let Some(target) = self.seeds.iter().find_map(successor) {
            stream.primary.target = target;
        }
    }

    /// Replaces the keys of a primary with its snapshot.
    fn load(&mut self, index: usize, file: File) -> Result<()> {
        let primary = self.streams[index].primary.clone();
        self.redo = None;
        let was_loaded = self.replay.position.streams.remove(&primary.name).is_some();
        let foreign = match self.is_own {
            true => self
                .replay
                .batches
                .refresh()
                .map(|()| self.replay.batches.foreign())?,
            false => self.replay.batches.occupied()?,
        };
        if !self.is_own || !self.replay.position.has_offsets() {
            let merges = self.replay.must_merge(foreign, !self.is_own)?;
            if !self.is_own {
                self.replay.position.libraries.clear();
            }
            self.replay.restart(merges);
        } else if was_loaded {
            self.replay.must_merge(foreign, false)?;
            self.replay.flush(DbSet::ALL, primary.slots.as_deref());
        }
        self.replay.position.servers = self.servers();
        self.replay.position.streams.insert(primary.name, None);
        let bytes = file.metadata()?.len();
        progress::note(&format!(
            "loading a snapshot of {} from {}",
            size(bytes),
            primary.target
        ));
        self.status.clear();
        let mut progress = Progress::new(bytes);
        self.replay.batches.behind_since = Some(self.behind_since());
        let indexes = self.replay.load(
            BufReader::with_capacity(BUFFER_BYTES, file),
            &mut progress,
            0,
        )?;
        progress.clear();
        self.streams[index].extras = Arc::new(Extras::of_indexes(indexes));
        Ok(())
    }

    /// Asks each primary for its offset and slots, and shows the lag.
    fn sample(&mut self) -> Result<()> {
        let (mut bytes, mut age, mut waiting) = (0, Duration::ZERO, None);
        for index in 0..self.streams.len() {
            let at = self.offset(index).map(|at| at.offset);
            let stream = &mut self.streams[index];
            let (Some(at), Some(_)) = (at, &stream.decoder) else {
                waiting = Some(stream.primary.target.to_string());
                continue;
            };
            if let Some(offset) = stream.source_offset() {
                stream.samples.truncate(SAMPLES_MAX);
                stream.samples.push_back((offset, Instant::now()));
                bytes += offset.saturating_sub(at);
            }
            while stream
                .samples
                .pop_front_if(|(offset, _)| *offset <= at)
                .is_some()
            {}
            age = age.max(
                stream
                    .samples
                    .front()
                    .map_or(Duration::ZERO, |(_, seen)| seen.elapsed()),
            );
            if let Some(control) = &mut stream.control
                && redis_cluster::has_moved(control, &stream.primary).unwrap_or(false)
            {
                return self.stop_for_resharding();
            }
        }
        self.sampled_at = Instant::now();
        let refused: u64 = self
            .replay
            .batches
            .refusals()
            .values()
            .map(|(count, _)| count)
            .sum();
        let mut text = match waiting {
            Some(source) => format!("waiting for {source}"),
            None => format!("following: lag {}, {:.0} s", size(bytes), age.as_secs_f64()),
        };
        text += &format!(
            "; {} commands applied",
            thousands(self.replay.tally.commands)
        );
        if refused > 0 {
            text += &format!(", {} not imported", thousands(refused));
        }
        self.status.show(&text);
        Ok(())
    }
}

impl Stream {
    /// Ends its connection. The next may belong to another history, so the samples go too.
    fn detach(&mut self) {
        if self.decoder.take().is_some() {
            self.detached_at = (self.samples.front()).map_or_else(Instant::now, |it| it.1);
        }
        self.replica = None;
        self.samples.clear();
    }

    /// The source's current offset, if it answers and is not a replica that has lost its master.
    fn source_offset(&mut self) -> Option<u64> {
        let mut ask = || -> Result<u64> {
            let control = match &mut self.control {
                Some(control) => control,
                none => none.insert(Control::connect(&self.primary.target)?),
            };
            let mut replication = control.info("replication")?;
            if (replication.get("master_link_status")).is_some_and(|link| link != "up") {
                bail!("the source is a replica that has lost its master");
            }
            let Some(offset) = replication.remove("master_repl_offset") else {
                bail!("INFO has no offset");
            };
            Ok(offset.parse()?)
        };
        let offset = ask().ok();
        match offset {
            Some(_) => self.lost_at = None,
            None => {
                self.control = None;
                self.lost_at.get_or_insert_with(Instant::now);
            }
        }
        offset
    }
}
