//! The archiver task, which runs on each node that has an archive. Most of its five loops work only at the leader of shard 0:
//!
//! - *Cuts* (consistent log positions of all shards) are taken periodically, and queue while the store is slow.
//! - *Points*: for each cut in turn, the logs are uploaded up to it, and then its restore point is stored.
//! - *Bases* (snapshots) are replaced when they are old.
//! - *Retention* deletes old objects.
//! - *Reports* send the archived positions to all nodes, which keep their logs from there on and show the status.
//!
//! All state is in the archive: a new leader continues from the newest point. A deposed leader may still add points.
//!
//! A copy of the whole cluster has the same cluster id, and could write to the same archive. So after all nodes have restarted, the
//! archiver first watches the archive, and stores points only once no other writer has added one for a while.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::layout::{Layout, Plain};
use base::{ClusterId, DbSet, Feature, Format, NodeId, Rng, ShardId, Timestamp, lock};
use engine::cross::mark::Mark;
use node::ArchiveStatus;
use shard::Refusal;
use tracing::{info, warn};

use super::format::{
    self, Base, DATA, EntryId, OWNERS, Owner, POINTS, Point, PointName, ShardPoint,
};
use super::upload::{Answer, Call, unavailable};
use super::{Archive, ArchiveError, ArchiveHost, Objects, Result, Schedule, read, retention};
use crate::cross::CutSeries;
use crate::durability::capture;
use crate::futures::{InFlight, join, join_all, within};
use crate::host::META;
use crate::message::Message;

/// How often a loop looks for work.
const POLL: Duration = Duration::from_millis(100);
/// The pause after a failure, and between two reports.
const SECOND: Duration = Duration::from_secs(1);
/// If the last report is older than this, no archiver counts as running.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// The bounds of the time for which a cut may pause writes.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = CutSeries::PAUSE_MAX;
/// While a node is slow, a cut may be this late before it is allowed a longer write pause.
const SLOW_GRACE: Duration = Duration::from_secs(10);
/// The most cuts that wait for the store. Older ones are dropped.
const CUTS_MAX: usize = 720;
/// An upload is abandoned once its node has been [sick](crate::calls::Endpoint::is_sick) for this long.
const SICK_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of shards that upload concurrently.
const WINDOW: usize = 16;
/// The pause after a failure to replace a base or to delete, in units of [`Schedule::pace`].
const UPKEEP_RETRY: u32 = 12;

/// A consistent cut: the position of each shard at one moment.
#[derive(Clone)]
struct Moment {
    /// When the first attempt at this cut started. `began` is when the successful attempt started.
    due: Duration,
    began: Duration,
    marks: Vec<(ShardId, EntryId, Mark)>,
}

/// This archiver's knowledge of the archive: its newest point, and how far each shard is archived. `id` is the archive's `Owner::id`.
struct Chain {
    id: u64,
    opened_at: Duration,
    /// The interval recorded in the point that was newest at `opened_at`.
    found_interval: Duration,
    /// The name and the shards of the newest point.
    newest: Option<(PointName, Vec<ShardPoint>)>,
    /// The time in the newest point's name.
    clock: Timestamp,
    /// How far `clock` is ahead of the nodes' clocks, after those were set back.
    ahead_ms: u64,
    /// The format of the newest point, or 0 if there is none.
    format: u32,
    tracks: BTreeMap<ShardId, Track>,
}

/// The archived state of one shard: a base, and the log after it without a gap.
struct Track {
    base: Base,
    /// The last archived entry.
    position: EntryId,
    log_bytes: u64,
    /// When this track was created or loaded. A cut that began later cannot be at an index before `position`, unless the shard has lost
    /// entries.
    since: Duration,
    /// The last archived entry of each Raft term, in order.
    ends: Vec<EntryId>,
    /// A newer base that is already uploaded. It replaces `base` once the archived log reaches its last entry.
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

    /// Records that the log is archived up to `position`.
    fn advance(&mut self, position: EntryId, bytes: u64) {
        (self.position, self.log_bytes) = (position, self.log_bytes + bytes);
        self.ends.pop_if(|last| last.term == position.term);
        self.ends.push(position);
        let Some(next) = self.next.take_if(|it| it.position.index <= position.index) else {
            return;
        };
        // Switch to the new base only if the archived log has its last entry, in the same term. Otherwise the shard has lost that entry
        // since, as in a power failure without `fsync = always`, and the base is dropped.
        let EntryId { term, index, .. } = next.last();
        if (self.ends.iter()).any(|end| end.term == term && end.index >= index) {
            *self = Track::new(next, position, 0, self.since);
        }
    }
}

/// Runs the archiver forever. It idles on a node without an archive.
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
    /// Only the points loop sets and clears this.
    chain: RefCell<Option<Chain>>,
    /// The last failure of each [`Loop`], until it succeeds.
    errors: [RefCell<Option<String>>; 5],
    /// The time from which the interval to the next cut is counted; `None` if that cut is due immediately.
    last_cut: Cell<Option<Duration>>,
    /// The time at which the pending cut became due.
    late_since: Cell<Option<Duration>>,
    /// The nodes whose upload has failed in this period. They are asked last.
    failing: RefCell<BTreeSet<NodeId>>,
    /// How often this archiver has found new points from another writer.
    foreign: Cell<u32>,
}

impl<H: ArchiveHost> Archiver<'_, H> {
    /// The cluster, while this node is its archiver.
    fn leads(&self) -> Option<ClusterId> {
        let (cluster, _) = self.host.cluster()?;
        let leads = self.host.leader_of(META) == Some(self.host.calls().node);
        leads.then_some(cluster)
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
        let (mut pause_limit, mut series) = (PAUSE_MIN, CutSeries::default());
        loop {
            let began = host.monotonic();
            let is_due = self.last_cut.get().is_none_or(|at| began >= at + interval);
            if !is_due || self.leads().is_none() || self.chain.borrow().is_none() {
                self.late_since.set(None);
                host.sleep(POLL).await;
                continue;
            }
            // The write pause that a cut may cause grows with its lateness. So a slow shard holds up the writes of the others only if no
            // point could be taken otherwise.
            let due = self.late_since.get().unwrap_or(began);
            self.late_since.set(Some(due));
            let late = || host.monotonic().saturating_sub(due);
            // While a node is slow, the limit is lower: the cut may queue behind that node's locks, and all writes then queue behind the
            // cut.
            let limit = move || {
                PAUSE_MAX.min(match host.calls().has_slow_node() {
                    true => (pause_limit / 2).max(late().saturating_sub(SLOW_GRACE)),
                    false => pause_limit.max(late()),
                })
            };
            let seed = self.rng.borrow_mut().draw();
            // A cut normally takes no locks at idle shards. An overdue one locks them too, so that a new write there cannot invalidate it.
            if late() >= PAUSE_MAX {
                series.forget_versions();
            }
            let (known, granted) = ((host.routing().owners(), series.strategy()), limit());
            let queue = |marks, paused| {
                pause_limit = PAUSE_MIN.max(2 * paused);
                self.queue_cut(due, began, marks)
            };
            let taken = series.take(host, seed, limit, queue).await;
            // Single attempts often fail under load, so a failure is reported only once the cut is late by a whole `pace`.
            if taken.is_ok() || began >= due + self.archive.schedule.pace() {
                self.note(
                    Loop::Cuts,
                    taken.map_err(|why| unavailable(capture::refused(why))),
                );
            }
            if taken.is_err() {
                // Before the next attempt, let writes run for as long as this one was allowed to pause them (`granted`). Any time that the
                // attempt took beyond that, waiting for a slow shard, counts towards this rest.
                let took = host.monotonic().saturating_sub(began);
                let rest = match (host.routing().owners(), series.strategy()) == known {
                    true => (2 * granted).saturating_sub(took),
                    // The attempt failed because of a resize, or of a shard that it wrongly took for idle or fast. It may have been short,
                    // so rest no longer than it took.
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
        // After a cut that took long, count the next interval from its end, so that slow shards get a whole interval for their writes.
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
                // If the `owners/` object was missing, other objects may be gone too, so do not build on this point.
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
            // Check again after writing: of two clusters that claim the archive at once, at least one sees the other.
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

    /// Checks once whether the archive has gone long enough without a point from another writer.
    async fn watch_for_writers(&self, cluster: ClusterId) -> Result<()> {
        let (schedule, url) = (&self.archive.schedule, &self.archive.url);
        self.host.sleep(schedule.pace() / 10).await;
        let (known, since) = self.with_chain(|chain| (chain.clock, chain.opened_at));
        let quiet = self.host.monotonic().saturating_sub(since);
        let interval = self.with_chain(|chain| chain.found_interval);
        let enough = interval + interval.min(Schedule::DEFAULT_INTERVAL);
        // While the store is failing, another writer could not add points either, so the silence proves nothing. Restart the quiet period.
        let restart = |_: &_| self.with_chain(|chain| chain.opened_at = self.host.monotonic());
        let last = read::last_before(&self.archive.objects, None)
            .await
            .inspect_err(restart)?;
        // A single point from another writer may be the last one of this cluster's previous archiver. Only a second one proves a rival.
        let has_rival = || self.foreign.get() > 1;
        if last.is_some_and(|it| it.name.time > known) {
            self.open(cluster).await?;
            self.foreign.update(|it| it.saturating_add(1));
        } else if quiet >= if has_rival() { schedule.period } else { enough } {
            if has_rival() {
                // The newest point is the rival's, so this cluster's logs do not continue it. Start from new bases.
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

    /// Runs `work` with the chain, which the points loop has opened.
    fn with_chain<T>(&self, work: impl FnOnce(&mut Chain) -> T) -> T {
        work(self.chain.borrow_mut().as_mut().expect("the chain is open"))
    }

    /// Uploads the logs up to a cut and stores its point. Skips the point if the cut precedes a shard's base, or needs a removed shard.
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
            // Forget the shards that are not in the cut, because a later resize may reuse their ids.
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
            // This cut cannot become a point. Take another at once, and count it as late from when this one was due.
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

    /// Archives a shard's log up to `position`. If no replica has the log from the last archived entry on, uploads a new base instead.
    /// Returns whether the archive now ends exactly at `position`, which it does not if it is past that position or the shard is gone.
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
        // A resize has removed the shard and its log since the cut.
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
            // This also compares the history hashes, which agree only if the shard's log has had exactly the archived entries.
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
        // Accept a snapshot at any index (0). The shard may never reach the cut's index again, if it has lost entries or was removed and
        // recreated.
        let base = self.new_base(shard, id, time, 0).await?;
        let (at, now) = (base.last(), self.host.monotonic());
        self.with_chain(|chain| chain.tracks.insert(shard, Track::new(base, at, 0, now)));
        Ok(at == position)
    }

    async fn new_base(&self, shard: ShardId, id: u64, time: Timestamp, index: u64) -> Result<Base> {
        // The snapshot files of two replicas may differ, so each attempt uploads under a name of its own.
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

    /// Asks the leader, and then the other voters, until one completes the upload. Returns [`Answer::Gone`] if all reachable ones answer
    /// that.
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
            let answer = crate::futures::until(self.falls_sick(node), self.ask(node, id, &call));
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

    /// Resolves once the node has been too slow to serve for [`SICK_TIMEOUT`]. Its upload may never end.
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

    /// The name prefix of a shard's objects.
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

    /// Applies the retention policy, once per period.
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
        let (chain, last_report) = (self.chain.borrow(), lock(&self.archive.last_report));
        let mut report = last_report
            .as_ref()
            .map(|it| it.1.clone())
            .unwrap_or_default();
        report.error = self.errors.iter().find_map(|it| it.borrow().clone());
        report.is_sole_writer = self.is_sole_writer();
        if let Some(chain) = &*chain {
            // Report the positions of the newest point, even if later entries are uploaded: the next archiver would continue from that
            // point, so nodes must keep their logs from there.
            let shards = chain.newest.iter().flat_map(|(_, shards)| shards);
            report.archived = shards.map(|it| (it.shard, it.position.index)).collect();
            report.newest = chain.newest.as_ref().map(|(name, _)| name.date());
        }
        (chain.as_ref().map_or(0, |it| it.id), Call::Report(report))
    }

    fn follow_report(&self) {
        let (host, last_report) = (self.host, lock(&self.archive.last_report).clone());
        let is_recent = |(at, _): &(Duration, _)| host.monotonic() < *at + REPORT_AGE_MAX;
        let has_archiver = last_report.as_ref().is_some_and(is_recent);
        let report = last_report.map(|it| it.1).unwrap_or_default();
        for shard in (0..host.shard_count()).map(ShardId) {
            host.keep_log(shard, report.archived.get(&shard).copied().unwrap_or(0));
        }
        host.show_archive(ArchiveStatus {
            url: self.archive.url.clone(),
            newest: report.newest,
            error: report.error.filter(|_| has_archiver),
            has_archiver,
            interval: self.archive.schedule.interval,
        });
    }
}

impl Chain {
    /// Whether the name of the next point may have the suffix that `feature` adds. An older `piccolo restore` silently skips names with an
    /// unknown suffix. So there must first be a point in the new format without one, which it finds, and rejects with an error.
    fn may_name(&self, feature: Feature) -> bool {
        Format::from_number(self.format).is_some_and(|it| it.has(feature))
    }

    /// Advances the archive's `clock` for a cut with this wall-clock `date`. If the nodes' clocks are set back, `clock` must keep
    /// advancing, since periods and the age of bases depend on it. `ahead_ms` then records by how much it is ahead of them.
    fn advance(&mut self, date: Timestamp) {
        let least = self.clock.millis() + 1;
        if self.may_name(Feature::TimeCorrections)
            && least > date.with_lead().millis() + self.ahead_ms
        {
            self.ahead_ms = least - date.millis();
        }
        self.clock = Timestamp::from_millis(least.max(date.millis() + self.ahead_ms));
    }

    /// The name and the shards of the point for a cut. The logs of all shards must be archived up to the cut.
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

    /// The time and the databases of any flush since the previous point, for [`PointName::flush`]. The flush's time is made later than the
    /// previous point's, so that a restore to that time selects the previous point, which still has the data.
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
