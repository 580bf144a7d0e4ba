//! Finds the points of an archive, replays shards up to them, and verifies all of them.
//!
//! A *point* is a restorable state of all shards. For each shard it names a snapshot (*base*), and the log entry up to which to replay.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::{Format, ShardId, Timestamp};
use engine::cross::mark::Mark;
use keyspace::tier::Store;
use keyspace::{ShardState, SnapshotError, StateDigest};
use node::snapshot::{LoadError, SnapshotDecoder};
use shard::Replay;

pub use super::format::Point;
use super::format::{self, Base, DATA, EntryId, LogName, POINTS, PointName, ShardPoint};
use super::prefetch::{PREFETCHED, Prefetch};
use super::{ArchiveError, Objects, Result, retention};

/// Points within this time of the closest one are equally good candidates in [`last_dated_before`].
const AS_CLOSE: Duration = Duration::from_secs(30);

/// Creates the on-disk store, if any, to which a replayed shard moves values that do not fit into memory. A failure of that store does not
/// count as damage to the archive.
pub type Scratch<'s> = &'s dyn Fn() -> Option<Arc<dyn Store>>;

/// A point found by listing the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedPoint {
    period: Timestamp,
    /// The parsed object name.
    pub name: PointName,
}

impl ListedPoint {
    fn path(&self) -> String {
        let directory = format::directory_of(POINTS, self.period);
        format!("{directory}/{}", self.name)
    }

    /// Fetches and decodes the point.
    ///
    /// # Errors
    /// The store fails, the object is damaged, or a later version wrote it.
    pub async fn fetch(&self, objects: &impl Objects) -> Result<Point> {
        let point: Point = format::fetch(objects, self.path()).await?;
        if point.format > Format::LATEST.number().into() {
            let reason = format!("it has format {}, so use a newer piccolo", point.format);
            return Err(ArchiveError::Unreadable(self.path(), reason));
        }
        Ok(point)
    }
}

pub(super) async fn points_in(
    objects: &impl Objects,
    period: Timestamp,
) -> Result<Vec<ListedPoint>> {
    let names = objects.list(format::directory_of(POINTS, period)).await?;
    let names = names.iter().filter_map(|name| PointName::parse(name));
    Ok(names.map(|name| ListedPoint { period, name }).collect())
}

/// All points, the oldest first.
///
/// # Errors
/// The store fails.
pub async fn points(objects: &impl Objects) -> Result<Vec<ListedPoint>> {
    let mut points = Vec::new();
    for period in format::periods(objects, POINTS).await? {
        points.extend(points_in(objects, period).await?);
    }
    Ok(points)
}

/// The last point before `time`, or the newest.
///
/// # Errors
/// The store fails.
pub async fn last_before(
    objects: &impl Objects,
    time: Option<Timestamp>,
) -> Result<Option<ListedPoint>> {
    let is_before = |at: Timestamp| time.is_none_or(|time| at < time);
    let periods = format::periods(objects, POINTS).await?;
    for period in periods.into_iter().rev().filter(|it| is_before(*it)) {
        let mut points = points_in(objects, period).await?.into_iter();
        if let Some(point) = points.rfind(|it| is_before(it.name.time)) {
            return Ok(Some(point));
        }
    }
    Ok(None)
}

/// The point that a restore uses: the last one with an earlier [date](PointName::date), or the newest.
///
/// # Errors
/// The store fails, or a better point is missing: the next point names a predecessor that is before `time`, but was not listed.
pub async fn select(
    objects: &impl Objects,
    time: Option<Timestamp>,
) -> Result<Option<ListedPoint>> {
    let newest = last_before(objects, None).await?;
    let (Some(last), Some(date)) = (newest, time) else {
        return Ok(newest);
    };
    let found = match last.name.ahead_ms {
        0 => last_before(objects, time).await?,
        _ => last_dated_before(&points(objects).await?, date),
    };
    let Some(point) = found else { return Ok(None) };
    let time = Timestamp::from_millis(date.millis().saturating_add(point.name.ahead_ms));
    let periods = format::periods(objects, POINTS).await?;
    for period in periods.into_iter().filter(|it| *it >= point.period) {
        let mut points = points_in(objects, period).await?.into_iter();
        if let Some(next) = points.find(|it| it.name.time > point.name.time) {
            // Damage to the next point does not affect this restore.
            let previous = next.fetch(objects).await.ok().map(|it| it.previous);
            let lost = previous.filter(|it| point.name.time < *it && *it < time);
            return lost.map_or(Ok(found), |it| Err(missing_point(it)));
        }
    }
    Ok(found)
}

/// Selects the point before `date`. Clocks that are set back repeat dates, so among points that are about equally close, the last one
/// written wins. The exact date of a flush always selects the point before the flush.
fn last_dated_before(points: &[ListedPoint], date: Timestamp) -> Option<ListedPoint> {
    if let Some(pair) = points
        .windows(2)
        .rfind(|it| it[1].name.flush.is_some_and(|flush| flush.0 == date))
    {
        return Some(pair[0]);
    }
    let mut earlier = points.iter().filter(|it| it.name.date() < date);
    let closest = earlier.clone().map(|it| it.name.date()).max()?;
    earlier
        .rfind(|it| closest.since(it.name.date()) <= AS_CLOSE)
        .copied()
}

fn missing_point(time: Timestamp) -> ArchiveError {
    ArchiveError::Missing(format!("{POINTS}/*/{}-*", format::digits(time)))
}

/// Rebuilds one shard of a point, whose name has this `time`. `progress` gets the size of each object that is read.
///
/// # Errors
/// An object is missing or damaged, or the result is not the state that the point describes.
pub async fn restore(
    objects: &impl Objects,
    point: &ShardPoint,
    time: Timestamp,
    scratch: Scratch<'_>,
    progress: &dyn Fn(usize),
) -> Result<ShardState> {
    let mut reader = ShardReader::new(objects, point.shard, scratch, progress).await?;
    let target = Target::of(point, time, Rc::new(point.base.clone()));
    // Checked before the base is loaded, which may take long.
    let path = reader.path(point.base.position.index, &target).await?;
    let mut replay = reader.load(&point.base).await?;
    reader
        .replay(&mut replay, &path, None, &target, &mut |_| {})
        .await?;
    Ok(replay.state)
}

/// The result of [`verify`].
#[derive(Debug, Default)]
pub struct Verified {
    /// The number of points.
    pub points: usize,
    /// The number of bases that were found equal, by their digest, to the result of replaying the log onto the previous base.
    pub digests: usize,
    /// The damage found, each with the time of the first point that it affects.
    pub faults: Vec<(Timestamp, ArchiveError)>,
    /// Objects that were not found, with the times of the points that need them.
    missing: Vec<(RangeInclusive<Timestamp>, ArchiveError)>,
}

/// Replays each shard through all points. After a fault it continues at the shard's next base. `visit` sees each state that differs
/// from the one before.
///
/// # Errors
/// The store is unavailable.
pub async fn verify(
    objects: &impl Objects,
    scratch: Scratch<'_>,
    progress: &dyn Fn(usize),
    visit: &mut dyn FnMut(ShardId, &Replay),
) -> Result<Verified> {
    let listed = points(objects).await?;
    let mut verified = Verified {
        points: listed.len(),
        ..Verified::default()
    };
    let mut shards: BTreeMap<ShardId, Vec<Target>> = BTreeMap::new();
    let times = BTreeSet::from_iter(listed.iter().map(|it| it.name.time));
    // A point that is named as a predecessor but not listed is lost, unless it is older than all listed ones: retention deletes those.
    let is_lost = |time: &Timestamp| times.first() < Some(time) && !times.contains(time);
    for chunk in listed.chunks(4 * PREFETCHED) {
        let fetches = chunk.iter().map(async |it| (it, it.fetch(objects).await));
        let mut fetched = crate::futures::join_all(fetches).await;
        fetched.sort_by_key(|(listed, _)| listed.name.time);
        for (listed, point) in fetched {
            let time = listed.name.time;
            let lost = point.as_ref().ok().map(|it| it.previous).filter(is_lost);
            verified
                .missing
                .extend(lost.map(|it| (it..=it, missing_point(it))));
            for shard in verified
                .note(time..=time, point)?
                .iter()
                .flat_map(|it| &it.shards)
            {
                let targets = shards.entry(shard.shard).or_default();
                let base = match targets.last_mut().filter(|it| *it.base == shard.base) {
                    Some(it) if (it.last, it.version) == (shard.last(), shard.version) => {
                        it.until = time;
                        continue;
                    }
                    Some(last) => Rc::clone(&last.base),
                    None => Rc::new(shard.base.clone()),
                };
                targets.push(Target::of(shard, time, base));
            }
        }
    }
    for (shard, targets) in shards {
        let mut reader = ShardReader::new(objects, shard, scratch, progress).await?;
        let mut runs = targets.chunk_by(|a, b| a.base == b.base).peekable();
        let mut expected = None;
        while let Some(run) = runs.next() {
            let next = runs.peek().map(|it| &it[0]);
            expected = (reader.verify(run, expected, next, &mut verified, visit)).await?;
        }
    }
    if !verified.missing.is_empty() {
        // Retention may have deleted the missing objects during the verification.
        let kept_from = retention::kept_from(objects).await?;
        let left = BTreeSet::from_iter(points(objects).await?.iter().map(|it| it.name.time));
        let needed = (verified.missing.drain(..)).filter(|(times, _)| {
            *times.end() >= kept_from
                || left
                    .range(*times.start()..)
                    .next()
                    .is_some_and(|it| it <= times.end())
        });
        verified
            .faults
            .extend(needed.map(|(times, fault)| (*times.start(), fault)));
    }
    verified.faults.sort_by_key(|(time, _)| *time);
    for (time, _) in &mut verified.faults {
        if let Some(point) = listed.iter().rfind(|it| it.name.time <= *time) {
            *time = PointName {
                time: *time,
                ..point.name
            }
            .date();
        }
    }
    Ok(verified)
}

impl Verified {
    /// Records damage to the archive. Only a failure of the store is returned as an error.
    fn note<T>(
        &mut self,
        times: RangeInclusive<Timestamp>,
        outcome: Result<T>,
    ) -> Result<Option<T>> {
        match outcome {
            Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
            Err(fault @ ArchiveError::Missing(_)) => self.missing.push((times, fault)),
            Err(fault) => self.faults.push((*times.start(), fault)),
            Ok(value) => return Ok(Some(value)),
        }
        Ok(None)
    }
}

/// The parts of a [`ShardPoint`] that a replay needs.
struct Target {
    base: Rc<Base>,
    time: Timestamp,
    /// The time of the last point with this state.
    until: Timestamp,
    last: EntryId,
    version: (u64, u64),
}

impl Target {
    fn of(point: &ShardPoint, time: Timestamp, base: Rc<Base>) -> Target {
        Target {
            base,
            time,
            until: time,
            last: point.last(),
            version: point.version,
        }
    }
}

/// A log object.
type Log = (String, LogName);

struct ShardReader<'r, O> {
    objects: &'r O,
    shard: ShardId,
    scratch: Scratch<'r>,
    progress: &'r dyn Fn(usize),
    periods: Vec<Timestamp>,
    listed: BTreeSet<Timestamp>,
    /// The log objects with their times, keyed by their last entry.
    logs: BTreeMap<EntryId, Vec<(Timestamp, Log)>>,
}

impl<'r, O: Objects> ShardReader<'r, O> {
    async fn new(
        objects: &'r O,
        shard: ShardId,
        scratch: Scratch<'r>,
        progress: &'r dyn Fn(usize),
    ) -> Result<Self> {
        Ok(ShardReader {
            objects,
            shard,
            scratch,
            progress,
            periods: format::periods(objects, DATA).await?,
            listed: BTreeSet::new(),
            logs: BTreeMap::new(),
        })
    }

    /// Lists the log objects that a target may need.
    async fn list(&mut self, target: &Target) -> Result<()> {
        let after = |time| self.periods.partition_point(|it| *it <= time);
        let first = after(target.base.time).saturating_sub(1);
        for period in self
            .periods
            .get(first..after(target.time))
            .unwrap_or_default()
        {
            if !self.listed.insert(*period) {
                continue;
            }
            let directory = format!("{}/{}", format::directory_of(DATA, *period), self.shard.0);
            for name in self.objects.list(directory.clone()).await? {
                let time = name.split('-').next().and_then(format::parse_time);
                if let Some((time, log)) = time.zip(LogName::parse(&name)) {
                    let ending = self.logs.entry(log.last).or_default();
                    ending.push((time, (format!("{directory}/{name}"), log)));
                }
            }
        }
        Ok(())
    }

    /// The objects with the entries after the index `from` up to the target, in order. Retries and failovers leave objects that no later
    /// one continues, so the search runs backwards from the target.
    async fn path(&mut self, from: u64, target: &Target) -> Result<Vec<Log>> {
        self.list(target).await?;
        let (mut open, mut next) = (BTreeSet::from([target.last]), BTreeMap::new());
        let mut lowest = target.last;
        while let Some(end) = open.pop_last() {
            if end.index <= from {
                let follow = |end: &EntryId| next.get(end).copied();
                let logs = std::iter::successors(follow(&end), |it: &&Log| follow(&it.1.last));
                return Ok(logs.cloned().collect());
            }
            lowest = end;
            // Ignore objects that are newer than the target. Format 3 has no history hashes, so an object that a copy of the cluster wrote
            // later for the same positions differs only by its time.
            let logs = self.logs.get(&end).into_iter().flatten();
            for (_, log) in logs.filter(|it| it.0 <= target.time) {
                open.insert(log.1.after);
                next.insert(log.1.after, log);
            }
        }
        let (shard, EntryId { index, term, .. }) = (self.shard.0, lowest);
        let name = format!("{DATA}/*/{shard}/*-log-*-{index}-{term}");
        Err(ArchiveError::Missing(name))
    }

    /// Passes the content of each named object to `take`, in order, with its index in `names`. `begun`, if given, is a prefetcher that may
    /// have requested them already.
    async fn fetch(
        &self,
        names: impl Iterator<Item = String> + Clone,
        mut begun: Option<&mut Prefetch<'r, O>>,
        mut take: impl FnMut(usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut own = Prefetch::new(self.objects, names.clone());
        for (at, name) in names.enumerate() {
            let content = match &mut begun {
                Some(begun) => begun.get(&name).await?,
                None => own.get(&name).await?,
            };
            take(at, &content)?;
            (self.progress)(content.len());
        }
        Ok(())
    }

    async fn load(&self, base: &Base) -> Result<Replay> {
        let mut decoder = SnapshotDecoder::with_store((self.scratch)());
        let parts = (0..base.parts).map(|number| base.part(number));
        let feed = |at: usize, part: &[u8]| {
            decoder.feed(part).map_err(|error| match error {
                LoadError::Content(SnapshotError::TooLarge(text) | SnapshotError::Tier(text)) => {
                    ArchiveError::Unavailable(text)
                }
                _ => ArchiveError::Unreadable(base.part(at as u32), error.to_string()),
            })
        };
        self.fetch(parts, None, feed).await?;
        let unreadable = |reason| ArchiveError::Unreadable(base.part(0), reason);
        let finished = decoder.finish();
        let (meta, state) = finished.map_err(|it: LoadError| unreadable(it.to_string()))?;
        let replay = Replay::new(&meta, state);
        match last_of(&replay) == base.last() {
            true => Ok(replay),
            false => Err(unreadable(
                "it is not the snapshot that the point names".into(),
            )),
        }
    }

    /// Applies the log objects in `path`, and checks that the result is the state of `target`. `visit` sees the state after each entry.
    async fn replay(
        &self,
        replay: &mut Replay,
        path: &[Log],
        begun: Option<&mut Prefetch<'r, O>>,
        target: &Target,
        visit: &mut dyn FnMut(&mut Replay),
    ) -> Result<()> {
        let apply = |at: usize, content: &[u8]| {
            let name = path[at].1;
            let unreadable =
                |reason: &str| ArchiveError::Unreadable(path[at].0.clone(), reason.into());
            let entries = format::decode_entries(name, content)
                .ok_or_else(|| unreadable("it is malformed"))?;
            let mut before = name.after.position();
            for (position, payload) in entries {
                if position.index > replay.position.index {
                    if before != replay.position {
                        return Err(unreadable("it does not continue the entries before it"));
                    }
                    replay.apply(position, payload);
                    replay
                        .state
                        .check_replay()
                        .map_err(super::upload::unavailable)?;
                    visit(replay);
                }
                before = position;
            }
            Ok(())
        };
        self.fetch(path.iter().map(|it| it.0.clone()), begun, apply)
            .await?;
        if (last_of(replay), Mark::version_of(&replay.state)) == (target.last, target.version) {
            return Ok(());
        }
        let name = path.last().map_or(target.base.part(0), |it| it.0.clone());
        let reason = "its replay does not lead to the state that the shard had";
        Err(ArchiveError::Unreadable(name, reason.into()))
    }

    /// Checks `run`, the consecutive targets that share one base. If `expected` is given, the base must have that digest. Returns the
    /// digest that the base of `next` must have, if the log reaches it.
    async fn verify(
        &mut self,
        run: &[Target],
        expected: Option<u64>,
        next: Option<&Target>,
        verified: &mut Verified,
        visit: &mut dyn FnMut(ShardId, &Replay),
    ) -> Result<Option<u64>> {
        let (base, time, until) = (&run[0].base, run[0].time, run[run.len() - 1].until);
        let Some(mut replay) = verified.note(time..=until, self.load(base).await)? else {
            return Ok(None);
        };
        match expected.map(|it| it == digest(&mut replay.state)) {
            Some(true) => verified.digests += 1,
            Some(false) => {
                let reason = "its digest differs from that of the snapshot and log before it";
                let fault = ArchiveError::Unreadable(base.part(0), reason.into());
                verified.faults.push((time, fault));
            }
            None => {}
        }
        let found = std::cell::Cell::new(None);
        let mut look = |replay: &mut Replay| {
            if next.is_some_and(|it| it.base.last() == last_of(replay)) {
                found.set(Some(digest(&mut replay.state)));
            }
        };
        look(&mut replay);
        let (mut paths, mut from) = (Vec::new(), base.position.index);
        for target in run {
            paths.push(match self.path(from, target).await {
                Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
                path => path.ok(),
            });
            from = target.last.index;
        }
        let names = Vec::from_iter(paths.iter().flatten().flatten().map(|it| it.0.clone()));
        let mut begun = Prefetch::new(self.objects, names.into_iter());
        for (target, path) in run.iter().zip(&paths) {
            let outcome = async {
                // First try to continue from the previous target. If that fails, start again from the base: a deposed archiver's point may
                // be behind the previous one, or follow entries that were later lost.
                if let Some(path) = path
                    && (self
                        .replay(&mut replay, path, Some(&mut begun), target, &mut look)
                        .await)
                        .is_ok()
                {
                    return Ok(());
                }
                let path = self.path(base.position.index, target).await?;
                replay.state = ShardState::new(0);
                replay = self.load(base).await?;
                self.replay(&mut replay, &path, None, target, &mut look)
                    .await
            };
            if verified.note(target.time..=until, outcome.await)?.is_none() {
                return Ok(found.get());
            }
            visit(self.shard, &replay);
        }
        // Replay up to the next base too, to learn its expected digest. No point needs these entries, so it is no fault if they are
        // missing.
        if let Some(next) = next.filter(|_| found.get().is_none())
            && let Ok(path) = self.path(replay.position.index, next).await
        {
            self.replay(&mut replay, &path, None, next, &mut look)
                .await
                .ok();
        }
        Ok(found.get())
    }
}

fn last_of(replay: &Replay) -> EntryId {
    EntryId::new(replay.position, replay.state.history)
}

fn digest(state: &mut ShardState) -> u64 {
    let mut digest = StateDigest::of_hashes(state);
    while !digest.is_complete() {
        digest.step(state, usize::MAX);
    }
    digest.value()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_of_a_wrong_clock_hides_no_other() {
        // The clock is ahead for the second point, and behind for the fifth.
        let dates = [1000, 2004, 1010, 2000, 7, 2010];
        let at = |seconds: u64| Timestamp::from_millis(1000 * seconds);
        let points = Vec::from_iter((5000..).zip(dates).map(|(time, date)| ListedPoint {
            period: Timestamp::ZERO,
            name: PointName {
                time: at(time),
                ahead_ms: 1000 * (time - date),
                oldest: at(1),
                flush: None,
                interval_seconds: None,
            },
        }));
        for (wanted, date) in [
            (1001, 1000),
            (1500, 1010),
            (2005, 2000),
            (9000, 2010),
            (8, 7),
        ] {
            assert_eq!(
                last_dated_before(&points, at(wanted)).unwrap().name.date(),
                at(date)
            );
        }
        assert_eq!(
            PointName::parse("0000005000000-0000000001000-ahead-4000000"),
            Some(points[0].name)
        );
    }
}
