//! The task of each node that has an archive. Most of it runs only at the leader of shard 0, in five loops:
//!
//! - *Cuts* are taken on time, and queue while the store is slow.
//! - *Points*: for each cut in turn, the logs are uploaded up to it, and then its point is stored.
//! - *Bases* are replaced when they are old.
//! - *Retention* deletes old objects.
//! - *Reports* tell all nodes how far the archive is. Each keeps the rest of its logs, and shows the state.
//!
//! Nothing is stored outside the archive: a new leader continues from the newest point. A deposed one may still add points.
//!
//! A copy of all nodes has the cluster's id. So after a start of all nodes, cuts wait until nobody else has added a point for a while.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::layout::{Layout, Plain};
use base::{ClusterId, DbSet, Feature, Format, NodeId, Rng, ShardId, Timestamp, lock};
use commands::cross::mark::Mark;
use node::ArchiveStatus;
use shard::Refusal;
use tracing::{info, warn};

use super::format::{
    self, Base, DATA, EntryId, OWNERS, Owner, POINTS, Point, PointName, ShardPoint,
};
use super::upload::{Answer, Call, unavailable};
use super::{Archive, ArchiveError, ArchiveHost, Objects, Result, Schedule, read, retention};
use crate::capture;
use crate::cross::CutSeries;
use crate::host::{InFlight, META, join, join_all, within};
use crate::message::Message;

/// How often a loop looks for work.
const POLL: Duration = Duration::from_millis(100);
/// The pause after a failure, and between two reports.
const SECOND: Duration = Duration::from_secs(1);
/// A report that is older than this has no archiver behind it.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// The bounds of the time for which a cut may pause writes.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = CutSeries::PAUSE_MAX;
/// While a node is slow, a point may be this late before its pause grows.
const SLOW_GRACE: Duration = Duration::from_secs(10);
/// The most cuts that wait for the store. Older ones get no point.
const CUTS_MAX: usize = 720;
/// The time that a sick node has for any upload.
const SICK_TIMEOUT: Duration = Duration::from_secs(5);
/// So many shards upload at once.
const WINDOW: usize = 16;
/// The pause after a failure to replace a base or to delete, in units of [`Schedule::pace`].
const UPKEEP_RETRY: u32 = 12;

/// All shards at one moment.
#[derive(Clone)]
struct Moment {
    /// When its first attempt began, and its last.
    due: Duration,
    began: Duration,
    marks: Vec<(ShardId, EntryId, Mark)>,
}

/// What the archive has, as far as this archiver builds on it.
struct Chain {
    id: u64,
    opened_at: Duration,
    /// The interval of the archiver whose point was the newest then.
    found_interval: Duration,
    /// The name and the shards of the newest point.
    newest: Option<(PointName, Vec<ShardPoint>)>,
    /// The time in the newest name.
    clock: Timestamp,
    /// See [`PointName::ahead_ms`].
    ahead_ms: u64,
    /// That of the newest point; 0 without one.
    format: u32,
    tracks: BTreeMap<ShardId, Track>,
}

/// A base, and the log after it without a gap.
struct Track {
    base: Base,
    /// The last archived entry.
    position: EntryId,
    log_bytes: u64,
    /// A cut that began after this cannot be before `position`, unless the shard has lost entries.
    since: Duration,
    /// The last position of each term, in order.
    ends: Vec<EntryId>,
    /// A newer base, whose entry the log has not been seen to reach.
    next: Option<Base>,
}

impl Track {
    fn new(base: Base, position: EntryId, log_bytes: u64, since: Duration) -> Track {
        Track {
            base,
            position,
            log_bytes,
            since,
            ends: vec![position],
            next: None,
        }
    }

    /// The log is archived up to there.
    fn advance(&mut self, position: EntryId, bytes: u64) {
        (self.position, self.log_bytes) = (position, self.log_bytes + bytes);
        self.ends.pop_if(|last| last.term == position.term);
        self.ends.push(position);
        let Some(next) = self.next.take_if(|it| it.position.index <= position.index) else {
            return;
        };
        // Otherwise its entry may have been lost since, as in a power cut without `fsync = always`.
        let EntryId { term, index, .. } = next.last();
        if (self.ends.iter()).any(|end| end.term == term && end.index >= index) {
            *self = Track::new(next, position, 0, self.since);
        }
    }
}

/// Never ends. It does nothing on a node without an archive.
pub async fn run<H: ArchiveHost>(host: &H, seed: u64) -> ! {
    let Some(archive) = host.archive() else {
        std::future::pending::<!>().await
    };
    let archiver = Archiver {
        host,
        archive,
        rng: RefCell::new(Rng::new(seed)),
        cuts: RefCell::default(),
        chain: RefCell::default(),
        errors: Default::default(),
        last_cut: Cell::default(),
        late_since: Cell::default(),
        failing: RefCell::default(),
        foreign: Cell::default(),
    };
    let writing = join(archiver.take_cuts(), archiver.store_points());
    let mut pruned_in = None;
    let upkeep = join(
        archiver.keep_up(Loop::Bases, async || archiver.replace_base().await),
        archiver.keep_up(Loop::Retention, async || {
            archiver.prune(&mut pruned_in).await
        }),
    );
    let (never, _) = join(writing, join(upkeep, archiver.report())).await;
    never.0
}

/// The loops, in the order of their errors' importance.
#[derive(Clone, Copy)]
enum Loop {
    Points,
    Cuts,
    Reports,
    Bases,
    Retention,
}

struct Archiver<'h, H: ArchiveHost> {
    host: &'h H,
    archive: &'h Archive<H::Objects>,
    rng: RefCell<Rng>,
    cuts: RefCell<VecDeque<Moment>>,
    /// Only the loop of points sets and clears it.
    chain: RefCell<Option<Chain>>,
    /// The last failure of each [`Loop`], until it succeeds.
    errors: [RefCell<Option<String>>; 5],
    /// When the interval to the next cut began; `None` if that is due at once.
    last_cut: Cell<Option<Duration>>,
    /// Since when a cut is due.
    late_since: Cell<Option<Duration>>,
    /// The nodes whose upload has failed in this period. They are asked last.
    failing: RefCell<BTreeSet<NodeId>>,
    /// How often it has found points that others had added meanwhile.
    foreign: Cell<u32>,
}

impl<H: ArchiveHost> Archiver<'_, H> {
    /// The cluster, while this node is its archiver.
    fn leads(&self) -> Option<ClusterId> {
        let (cluster, format) = self.host.cluster()?;
        let leads = self.host.leader_of(META) == Some(self.host.calls().node);
        (leads && format.has(Feature::Archive)).then_some(cluster)
    }

    fn note<T>(&self, of: Loop, outcome: Result<T>) -> Option<T> {
        let error = outcome.as_ref().err().map(ToString::to_string);
        if self.errors[of as usize].replace(error.clone()).is_none()
            && let Some(error) = error
        {
            warn!(%error, "the continuous backup has failed; trying again");
        }
        outcome.ok()
    }

    async fn take_cuts(&self) -> ! {
        let (host, interval) = (self.host, self.archive.schedule.interval);
        let (mut patience, mut series) = (PAUSE_MIN, CutSeries::default());
        loop {
            let began = host.monotonic();
            let is_due = self.last_cut.get().is_none_or(|at| began >= at + interval);
            if !is_due || self.leads().is_none() || self.chain.borrow().is_none() {
                self.late_since.set(None);
                host.sleep(POLL).await;
                continue;
            }
            // A slow shard must not hold up the writes of the others, unless that keeps all points from being taken.
            let due = self.late_since.get().unwrap_or(began);
            self.late_since.set(Some(due));
            let late = || host.monotonic().saturating_sub(due);
            // While the cut queues behind a slow node's locks, all writes queue behind the cut.
            let limit = move || {
                PAUSE_MAX.min(match host.calls().has_slow_node() {
                    true => (patience / 2).max(late().saturating_sub(SLOW_GRACE)),
                    false => patience.max(late()),
                })
            };
            let seed = self.rng.borrow_mut().draw();
            // An overdue cut must not be spoilt by a shard that was idle.
            if late() >= PAUSE_MAX {
                series.forget_versions();
            }
            let (known, granted) = ((host.routing().owners(), series.strategy()), limit());
            let queue = |marks, paused| {
                patience = PAUSE_MIN.max(2 * paused);
                self.queue_cut(due, began, marks)
            };
            let taken = series.take(host, seed, limit, queue).await;
            // Under load, single attempts fail.
            if taken.is_ok() || began >= due + self.archive.schedule.pace() {
                self.note(
                    Loop::Cuts,
                    taken.map_err(|why| unavailable(capture::refused(why))),
                );
            }
            if taken.is_err() {
                // Writes get as much time as the attempt had. They have had it, if it has waited for a slow shard.
                let took = host.monotonic().saturating_sub(began);
                let rest = match (host.routing().owners(), series.strategy()) == known {
                    true => (2 * granted).saturating_sub(took),
                    // A resize, or an idle or slow shard, has spoilt the attempt, which may have been quick.
                    false => took.min((2 * granted).saturating_sub(took)),
                };
                host.sleep(rest.min(granted).max(POLL)).await;
            }
        }
    }

    fn queue_cut(
        &self,
        due: Duration,
        began: Duration,
        marks: Vec<(ShardId, Mark)>,
    ) -> Result<(), Refusal> {
        let located = |(shard, mark): (_, Mark)| {
            Some((shard, EntryId::new(mark.position?, mark.history), mark))
        };
        let marks: Option<_> = marks.into_iter().map(located).collect();
        let marks = marks.ok_or(Refusal::Unreachable)?;
        // Slow shards get a whole interval for their writes.
        let now = self.host.monotonic();
        self.last_cut
            .set(Some(if now > began + PAUSE_MAX { now } else { began }));
        let mut cuts = self.cuts.borrow_mut();
        if cuts.len() == CUTS_MAX {
            cuts.pop_front();
        }
        cuts.push_back(Moment { due, began, marks });
        Ok(())
    }

    async fn store_points(&self) -> ! {
        loop {
            let Some(cluster) = self.leads() else {
                drop((self.chain.take(), self.cuts.take()));
                self.last_cut.set(None);
                self.errors.iter().for_each(|error| drop(error.take()));
                self.host.sleep(POLL).await;
                continue;
            };
            let cut = self.cuts.borrow().front().cloned();
            let is_open = self.chain.borrow().is_some();
            let outcome = match cut {
                _ if !is_open => self.open(cluster).await.inspect(|()| {
                    let url = &self.archive.url;
                    info!(url, "this node runs the continuous backup");
                }),
                _ if !self.is_sole_writer() => self.watch_for_writers(cluster).await,
                Some(cut) => self.store_point(cluster, &cut).await.map(|()| {
                    self.cuts.borrow_mut().retain(|it| it.began > cut.began);
                }),
                None => {
                    self.host.sleep(POLL).await;
                    continue;
                }
            };
            if self.note(Loop::Points, outcome).is_none() {
                self.host.sleep(SECOND).await;
            }
        }
    }

    /// Claims the archive, and continues from its newest point.
    async fn open(&self, cluster: ClusterId) -> Result<()> {
        let (objects, own) = (&self.archive.objects, cluster.to_string());
        let taken_by = |other: &str| {
            let url = &self.archive.url;
            unavailable(format_args!(
                "{url} is the archive of cluster {other}; give this cluster another backup.url"
            ))
        };
        let is_claimed = async || {
            let owners = objects.list(OWNERS.into()).await?;
            match owners.iter().find(|it| **it != own) {
                Some(other) => Err(taken_by(other)),
                None => Ok(!owners.is_empty()),
            }
        };
        let is_new = !is_claimed().await?;
        let last = read::last_before(objects, None).await?;
        let point = match &last {
            Some(last) => match last.fetch(objects).await {
                Ok(point) if point.cluster != cluster => {
                    return Err(taken_by(&point.cluster.to_string()));
                }
                // Without the owner's object, others may be gone too.
                Ok(point) => (!is_new).then_some(point),
                Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
                Err(_) => None,
            },
            None => None,
        };
        let name = format!("{OWNERS}/{own}");
        if is_new {
            let id = self.rng.borrow_mut().draw().max(1);
            (objects.put(name.clone(), Plain::encode(&Owner { id }))).await?;
            // Of two clusters that claim it at once, at least one sees the other.
            is_claimed().await?;
        }
        (self.archive.is_sole_writer).fetch_or(is_new, Ordering::Relaxed);
        let Owner { id } = format::fetch(objects, name).await?;
        let format = point.as_ref().map_or(0, |it| it.format);
        let found_interval = match point.as_ref().map(|it| it.schedule) {
            Some(Some((millis, _))) => Duration::from_millis(millis.into()),
            Some(None) => Schedule::DEFAULT_INTERVAL,
            None => self.archive.schedule.pace(),
        };
        let (shards, now) = (point.map(|it| it.shards), self.host.monotonic());
        let track = |it: &ShardPoint| {
            let track = Track::new(it.base.clone(), it.last(), it.log_bytes, now);
            (it.shard, track)
        };
        let clock = last.map_or(Timestamp::ZERO, |it| it.name.time);
        self.chain.replace(Some(Chain {
            id,
            opened_at: now,
            found_interval,
            format,
            tracks: shards.iter().flatten().map(track).collect(),
            newest: last.map(|it| it.name).zip(shards),
            ahead_ms: last.map_or(0, |it| it.name.ahead_ms),
            clock,
        }));
        Ok(())
    }

    fn is_sole_writer(&self) -> bool {
        self.archive.is_sole_writer.load(Ordering::Relaxed)
    }

    /// Looks once whether the archive has been quiet for long enough.
    async fn watch_for_writers(&self, cluster: ClusterId) -> Result<()> {
        let (schedule, url) = (&self.archive.schedule, &self.archive.url);
        self.host.sleep(schedule.pace() / 10).await;
        let (known, since) = self.with_chain(|chain| (chain.clock, chain.opened_at));
        let quiet = self.host.monotonic().saturating_sub(since);
        let interval = self.with_chain(|chain| chain.found_interval);
        let enough = interval + interval.min(Schedule::DEFAULT_INTERVAL);
        // Nobody can add a point while the store fails.
        let restart = |_: &_| self.with_chain(|chain| chain.opened_at = self.host.monotonic());
        let last = read::last_before(&self.archive.objects, None)
            .await
            .inspect_err(restart)?;
        // One may be the last of this cluster's previous archiver.
        let has_rival = || self.foreign.get() > 1;
        if last.is_some_and(|it| it.name.time > known) {
            self.open(cluster).await?;
            self.foreign.update(|it| it.saturating_add(1));
        } else if quiet >= if has_rival() { schedule.period } else { enough } {
            if has_rival() {
                // The newest point is of another history.
                self.with_chain(|chain| chain.tracks.clear());
            }
            self.archive.is_sole_writer.store(true, Ordering::Relaxed);
            return Ok(());
        }
        if !has_rival() {
            return Ok(());
        }
        self.cuts.take();
        Err(unavailable(format_args!(
            "another cluster with this one's id writes to {url}, so one is a copy; remove the copy's backup.url. \
             This one continues an hour after the other's last point, or at once with a new backup.url"
        )))
    }

    /// Runs `work` with the chain, which the loop of points has opened.
    fn with_chain<T>(&self, work: impl FnOnce(&mut Chain) -> T) -> T {
        work(self.chain.borrow_mut().as_mut().expect("the chain is open"))
    }

    /// Stores none if the cut is before the base of a shard, or needs one that is gone.
    async fn store_point(&self, cluster: ClusterId, cut: &Moment) -> Result<()> {
        let (objects, id) = (&self.archive.objects, self.with_chain(|it| it.id));
        match format::fetch(objects, format!("{OWNERS}/{cluster}")).await {
            Ok(Owner { id: found }) if found == id => {}
            Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
            _ => {
                self.chain.take();
                return Err(unavailable("the archive was emptied or replaced"));
            }
        }
        let time = self.with_chain(|chain| {
            let times = cut.marks.iter().map(|(_, _, mark)| mark.now);
            chain.advance(times.max().unwrap_or_default());
            // A resize may use the id of a removed shard again.
            let is_kept = |shard: &ShardId| cut.marks.iter().any(|it| it.0 == *shard);
            chain.tracks.retain(|shard, _| is_kept(shard));
            chain.clock
        });
        let mut uploads = (cut.marks.iter())
            .map(|(shard, position, _)| self.upload_shard(*shard, *position, cut.began, time));
        let mut in_flight: InFlight<_> = uploads.by_ref().take(WINDOW).collect();
        let mut outcomes = Vec::new();
        while !in_flight.is_empty() {
            let ended = in_flight.next().await;
            (uploads.by_ref().take(ended.len())).for_each(|it| in_flight.push(it));
            outcomes.extend(ended);
        }
        if !outcomes
            .into_iter()
            .try_fold(true, |all, it| Ok(all & it?))?
        {
            // The next cut is as late as this one.
            self.last_cut.set(None);
            self.late_since.set(Some(cut.due));
            return Ok(());
        }
        let schedule = &self.archive.schedule;
        let (name, shards) = self.with_chain(|chain| chain.point(cut, time, schedule));
        let format = (self.host.cluster()).map_or(0, |(_, format)| format.number().into());
        let previous = self.with_chain(|chain| chain.newest.as_ref().map(|it| it.0.time));
        let point = Point {
            cluster,
            format,
            previous: previous.unwrap_or_default(),
            schedule: Some((
                schedule.interval.as_millis() as u32,
                schedule.periods_kept as u32,
            )),
            shards,
        };
        let directory = format::directory_of(POINTS, self.period_of(time));
        (objects.put(format!("{directory}/{name}"), Plain::encode(&point))).await?;
        self.with_chain(|chain| {
            (chain.newest, chain.format) = (Some((name, point.shards)), format);
        });
        Ok(())
    }

    /// Has the archive reach `position`, with a new base if its log cannot. Returns false if the archive is past it already,
    /// or the shard is gone.
    async fn upload_shard(
        &self,
        shard: ShardId,
        position: EntryId,
        cut_began: Duration,
        time: Timestamp,
    ) -> Result<bool> {
        let id = self.with_chain(|chain| chain.id);
        let known = |chain: &mut Chain| chain.tracks.get(&shard).map(|it| (it.position, it.since));
        let known = self.with_chain(known);
        // A resize has removed it since the cut, with its log.
        if shard.0 >= self.host.shard_count() {
            return Ok(known.is_some_and(|(after, _)| after == position));
        }
        if let Some((mut after, since)) = known {
            if after != position && after.index >= position.index && cut_began <= since {
                return Ok(false);
            }
            while after.index < position.index {
                let (stem, history) = (self.stem(shard, time), Some(after.history));
                let call = Call::Log(shard, stem, after.position(), position.position(), history);
                let (last, bytes) = match self.ask_replicas(shard, id, &mut || call.clone()).await?
                {
                    Answer::Reached(last, bytes) => (last, bytes),
                    Answer::Done(bytes) => (EntryId::new(position.position(), 0), bytes),
                    _ => break,
                };
                self.with_chain(|chain| {
                    (chain.tracks.entry(shard)).and_modify(|it| it.advance(last, bytes));
                });
                after = last;
            }
            // The histories agree only if the shard has had all archived entries.
            if after == position {
                return Ok(true);
            }
            let cause = match after.index < position.index {
                true => "no replica has the log after the last archived entry",
                false => {
                    "the shard lacks archived entries, as after a start from a copy or a loss of unsynced writes"
                }
            };
            warn!(
                shard = shard.0,
                index = after.index,
                "{cause}; the backup continues from a new snapshot"
            );
            self.with_chain(|chain| chain.tracks.remove(&shard));
        }
        // The cut's index may be of a history that is lost, or of a shard that had this id before.
        let base = self.new_base(shard, id, time, 0).await?;
        let (at, now) = (base.last(), self.host.monotonic());
        self.with_chain(|chain| chain.tracks.insert(shard, Track::new(base, at, 0, now)));
        Ok(at == position)
    }

    async fn new_base(&self, shard: ShardId, id: u64, time: Timestamp, index: u64) -> Result<Base> {
        // The files of two replicas may differ, so each attempt has names of its own.
        let call = &mut || {
            let (stem, nonce) = (self.stem(shard, time), self.rng.borrow_mut().draw());
            Call::Base(shard, format!("{stem}-base-{nonce:016x}"), time, index)
        };
        let Answer::Base(base) = self.ask_replicas(shard, id, call).await? else {
            return Err(unavailable("unexpected reply"));
        };
        let (index, bytes) = (base.position.index, base.bytes);
        info!(shard = shard.0, index, bytes, "archived a snapshot");
        Ok(base)
    }

    /// Asks the leader, and then the other voters, until one has done it. [`Answer::Gone`] if all that can be reached say so.
    async fn ask_replicas(
        &self,
        shard: ShardId,
        id: u64,
        call: &mut dyn FnMut() -> Call,
    ) -> Result<Answer> {
        let leader = self.host.leader_of(shard);
        let others = self.host.voters(shard).into_iter();
        let nodes = leader
            .into_iter()
            .chain(others.filter(|it| Some(*it) != leader));
        let mut nodes = Vec::from_iter(nodes.filter(|it| self.host.calls().reaches(*it)));
        nodes.sort_by_key(|it| {
            (
                self.host.calls().is_sick(*it),
                self.failing.borrow().contains(it),
            )
        });
        let (mut failure, mut is_gone) = (None, false);
        for node in nodes {
            let call = call();
            let answer = crate::host::until(self.falls_sick(node), self.ask(node, id, &call));
            let late = || Err(unavailable(format_args!("node {node} uploads too slowly")));
            match answer.await.unwrap_or_else(late) {
                Ok(Answer::Gone) => is_gone = true,
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    self.failing.borrow_mut().insert(node);
                    failure = failure.or(Some(error));
                }
            }
        }
        let unreachable = || unavailable(format_args!("shard {} cannot be reached", shard.0));
        failure.map_or(is_gone.then_some(Answer::Gone).ok_or_else(unreachable), Err)
    }

    /// Resolves once the node has been sick for [`SICK_TIMEOUT`]. Its upload may never end.
    async fn falls_sick(&self, node: NodeId) {
        let mut well_at = self.host.monotonic();
        while self.host.monotonic() < well_at + SICK_TIMEOUT {
            self.host.sleep(SECOND).await;
            if !self.host.calls().is_sick(node) {
                well_at = self.host.monotonic();
            }
        }
    }

    async fn ask(&self, node: NodeId, id: u64, call: &Call) -> Result<Answer> {
        let message = Message::Archive(id, &Plain::encode(call)).encode();
        let answer = match self.host.calls().call_any(node, &message) {
            Some(call) => call.await.unwrap_or_default(),
            None => Vec::new(),
        };
        match Plain::decode(&answer, "answer") {
            Ok(Answer::Failed(reason)) => Err(unavailable(format_args!("node {node}: {reason}"))),
            Ok(answer) => Ok(answer),
            Err(_) => Err(unavailable(format_args!("node {node} does not answer"))),
        }
    }

    fn period_of(&self, time: Timestamp) -> Timestamp {
        let period = self.archive.schedule.period.as_millis() as u64;
        Timestamp::from_millis(time.millis() / period * period)
    }

    /// The start of the names of a shard's objects.
    fn stem(&self, shard: ShardId, time: Timestamp) -> String {
        let directory = format::directory_of(DATA, self.period_of(time));
        format!("{directory}/{}/{}", shard.0, format::digits(time))
    }

    async fn keep_up(&self, of: Loop, mut work: impl AsyncFnMut() -> Result<()>) -> ! {
        loop {
            let pause = match self.is_sole_writer() && self.note(of, work().await).is_none() {
                true => UPKEEP_RETRY * self.archive.schedule.pace(),
                false => SECOND,
            };
            self.host.sleep(pause).await;
        }
    }

    /// Once in each period.
    async fn prune(&self, pruned_in: &mut Option<Timestamp>) -> Result<()> {
        let due = self.chain.borrow().as_ref().and_then(|chain| {
            let (name, shards) = chain.newest.as_ref()?;
            let oldest = shards.iter().map(|it| it.base.time).min()?;
            Some((self.period_of(name.time), oldest))
        });
        if let Some((period, oldest)) = due.filter(|it| Some(it.0) != *pruned_in) {
            let (objects, schedule) = (&self.archive.objects, &self.archive.schedule);
            self.failing.take();
            let pruned = retention::prune(objects, schedule.periods_kept, oldest).await;
            pruned.map_err(|it| {
                unavailable(format_args!("cannot delete old restore points: {it}"))
            })?;
            *pruned_in = Some(period);
        }
        Ok(())
    }

    /// Uploads the base that is most overdue, if any is due. Points use the old one meanwhile.
    async fn replace_base(&self) -> Result<()> {
        let schedule = &self.archive.schedule;
        let due = self.chain.borrow().as_ref().and_then(|chain| {
            let due = chain.tracks.iter().filter(|(_, it)| {
                let is_long = it.log_bytes > it.base.bytes.max(schedule.base_log_bytes);
                let is_old = chain.clock.since(it.base.time) >= schedule.base_age;
                it.next.is_none() && (is_long || is_old)
            });
            let (shard, track) = due.min_by_key(|(_, it)| it.base.time)?;
            let (old, index) = (track.base.name.clone(), track.position.index);
            Some((*shard, chain.id, chain.clock, old, index))
        });
        let Some((shard, id, time, old, index)) = due else {
            return Ok(());
        };
        let base = self.new_base(shard, id, time, index).await?;
        if let Some(chain) = self.chain.borrow_mut().as_mut().filter(|it| it.id == id)
            && let Some(track) = chain
                .tracks
                .get_mut(&shard)
                .filter(|it| it.base.name == old)
        {
            track.next = Some(base);
        }
        Ok(())
    }

    async fn report(&self) -> ! {
        let host = self.host;
        loop {
            if self.leads().is_some() {
                let (id, call) = self.next_report();
                let asked = host.calls().reachable();
                let asked = asked.map(|node| within(host, SECOND, self.ask(node, id, &call)));
                let answers = join_all(asked).await;
                let is_known = answers.contains(&Some(Ok(Answer::Done(1))));
                (self.archive.is_sole_writer).fetch_or(is_known, Ordering::Relaxed);
                let mut answers = answers.into_iter().flatten();
                self.note(Loop::Reports, answers.try_for_each(|it| it.map(drop)));
            }
            self.follow_report();
            host.sleep(SECOND).await;
        }
    }

    fn next_report(&self) -> (u64, Call) {
        let (chain, heard) = (self.chain.borrow(), lock(&self.archive.heard));
        let mut report = heard.as_ref().map(|it| it.1.clone()).unwrap_or_default();
        report.error = self.errors.iter().find_map(|it| it.borrow().clone());
        report.is_sole_writer = self.is_sole_writer();
        if let Some(chain) = &*chain {
            // A successor continues from the newest point, whatever else has been uploaded.
            let shards = chain.newest.iter().flat_map(|(_, shards)| shards);
            report.archived = shards.map(|it| (it.shard, it.position.index)).collect();
            report.newest = chain.newest.as_ref().map(|(name, _)| name.date());
        }
        (chain.as_ref().map_or(0, |it| it.id), Call::Report(report))
    }

    fn follow_report(&self) {
        let (host, heard) = (self.host, lock(&self.archive.heard).clone());
        let is_recent = |(at, _): &(Duration, _)| host.monotonic() < *at + REPORT_AGE_MAX;
        let has_archiver = heard.as_ref().is_some_and(is_recent);
        let report = heard.map(|it| it.1).unwrap_or_default();
        let is_upgraded = host.cluster().is_none_or(|it| it.1.has(Feature::Archive));
        for shard in (0..host.shard_count()).map(ShardId).filter(|_| is_upgraded) {
            host.keep_log(shard, report.archived.get(&shard).copied().unwrap_or(0));
        }
        host.show_archive(ArchiveStatus {
            url: self.archive.url.clone(),
            newest: report.newest,
            error: match is_upgraded {
                true => report.error.filter(|_| has_archiver),
                false => Some("it begins once every node is upgraded".into()),
            },
            has_archiver,
            interval: self.archive.schedule.interval,
        });
    }
}

impl Chain {
    /// Whether the name of the next point may use that feature. An older restore skips names with an unknown suffix, so it must
    /// first meet a point that it refuses.
    fn may_name(&self, feature: Feature) -> bool {
        Format::from_number(self.format).is_some_and(|it| it.has(feature))
    }

    /// Sets the clock for a cut of that date. It keeps running after the nodes' clocks are set back, since periods and bases follow it.
    fn advance(&mut self, date: Timestamp) {
        let least = self.clock.millis() + 1;
        if self.may_name(Feature::TimeCorrections)
            && least > date.with_lead().millis() + self.ahead_ms
        {
            self.ahead_ms = least - date.millis();
        }
        self.clock = Timestamp::from_millis(least.max(date.millis() + self.ahead_ms));
    }

    /// The point of a cut that all tracks have reached.
    fn point(
        &self,
        cut: &Moment,
        time: Timestamp,
        schedule: &Schedule,
    ) -> (PointName, Vec<ShardPoint>) {
        let shards = cut.marks.iter().map(|(shard, position, mark)| ShardPoint {
            shard: *shard,
            base: self.tracks[shard].base.clone(),
            position: position.position(),
            history: position.history,
            log_bytes: self.tracks[shard].log_bytes,
            version: mark.version,
            flushed: mark.flushed.clone(),
        });
        let shards = Vec::from_iter(shards);
        let is_rare =
            schedule.interval > Schedule::DEFAULT_INTERVAL && self.may_name(Feature::HistoryHashes);
        let mut name = PointName {
            time,
            ahead_ms: self.ahead_ms,
            oldest: shards.iter().map(|it| it.base.time).fold(time, Ord::min),
            flush: None,
            interval_seconds: is_rare.then_some(schedule.interval.as_secs() as u32),
        };
        name.flush = self.flush(cut, name.date());
        (name, shards)
    }

    /// See [`PointName::flush`]. Its time is after that of the point before, so that a restore at this time takes that one.
    fn flush(&self, cut: &Moment, time: Timestamp) -> Option<(Timestamp, DbSet)> {
        let (before, shards) = self.newest.as_ref()?;
        let flushes = cut.marks.iter().filter_map(|(shard, _, mark)| {
            let known = shards.iter().find(|it| it.shard == *shard)?;
            let flushed = mark
                .flushed
                .dbs()
                .filter(|db| mark.flushed[*db] > known.flushed[*db]);
            let databases: DbSet = flushed.collect();
            (!databases.is_empty()).then_some((mark.flushed_at, databases))
        });
        let (at, databases) = flushes.reduce(|one, other| (one.0.min(other.0), one.1 | other.1))?;
        let earliest = Timestamp::from_millis(before.date().millis() + 1);
        Some((at.max(earliest).min(time), databases))
    }
}
