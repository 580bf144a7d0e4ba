//! The store of the continuous backup, which is slow and fails while there are faults, and the checks of what it holds.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::layout::{Layout, Plain};
use base::{Rng, ShardId};
use coordinator::archive::format::{Point, PointName};
use coordinator::archive::{ArchiveError, Objects, Result, Schedule, read};
use keyspace::ShardState;

use crate::invariants::{Invariant, Violation, Witness, state_digest, violated};

/// Small enough that a run replaces bases and deletes old objects.
pub(crate) const SCHEDULE: Schedule = Schedule {
    interval: Duration::from_millis(700),
    period: Duration::from_secs(3),
    periods_kept: 3,
    base_age: Duration::from_secs(8),
    base_log_bytes: 8 << 10,
    object_bytes: 1 << 10,
};

/// A change of the store.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Put(String, Vec<u8>),
    DeleteAll(String),
}

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Succeeds,
    Fails,
    /// It fails, and takes effect after this time.
    FailsLate(Duration),
}

/// See the module.
pub struct ObjectStore {
    pub(crate) content: Content,
    /// The content before points were last deleted.
    unpruned: Content,
    rng: Rng,
    /// No request succeeds before this time.
    down_until: Duration,
    late: Vec<(Duration, Change)>,
    /// When the last point was stored.
    pub(crate) last_point: Option<Duration>,
    /// In a disaster: the digests of the states that each point restored at first, by its name.
    pinned: Option<BTreeMap<String, Vec<u64>>>,
    /// The states of the last point that was pinned.
    pub(crate) newest: Vec<ShardState>,
    /// The numbers of restored states and of compared bases, over all checks.
    pub(crate) checked: (u64, u64),
}

/// The objects by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Content(BTreeMap<String, Vec<u8>>);

impl ObjectStore {
    pub(crate) fn new(seed: u64) -> ObjectStore {
        ObjectStore {
            content: Content::default(),
            unpruned: Content::default(),
            rng: Rng::of(seed, 140),
            down_until: Duration::ZERO,
            late: Vec::new(),
            last_point: None,
            pinned: None,
            newest: Vec::new(),
            checked: (0, 0),
        }
    }

    /// How long the next request takes, and how it ends.
    pub(crate) fn draw(&mut self, now: Duration, faults_end: Duration) -> (Duration, Fate) {
        let rng = &mut self.rng;
        if now >= faults_end {
            return (rng.millis(1, 20), Fate::Succeeds);
        }
        if rng.per_mille(4) {
            self.down_until = now + rng.millis(500, 6_000);
        }
        let most = if rng.per_mille(20) { 2_000 } else { 20 };
        let fate = match rng.below(60) {
            _ if now < self.down_until => Fate::Fails,
            0 => Fate::Fails,
            1 => Fate::FailsLate(Duration::ZERO),
            2 => Fate::FailsLate(rng.millis(0, 2_000)),
            _ => Fate::Succeeds,
        };
        (rng.millis(1, most), fate)
    }

    /// Makes a change at that time, and the earlier ones that are due.
    pub(crate) fn change(
        &mut self,
        change: Option<(Duration, Change)>,
        now: Duration,
        witness: &mut Witness,
    ) -> Result<(), Violation> {
        self.late.extend(change);
        for (_, change) in Vec::from_iter(self.late.extract_if(.., |(at, _)| *at <= now)) {
            match change {
                Change::Put(name, content) => {
                    if name.starts_with("points/") {
                        let point: Point = Plain::decode(&content, "point").expect("it is one");
                        let shards = point.shards.iter();
                        let indexes = shards.map(|it| (it.shard, it.position.index)).collect();
                        witness.calls.archived(indexes);
                        self.last_point = Some(now);
                    }
                    self.content.0.insert(name.clone(), content);
                    self.check_pin(&name, witness)?;
                }
                Change::DeleteAll(directory) => {
                    // The points that go are checked for the last time, and those that stay for the first without the data.
                    if directory.starts_with("points/") {
                        self.check(witness)?;
                        self.unpruned = self.content.clone();
                    }
                    let prefix = format!("{directory}/");
                    self.content.0.retain(|name, _| !name.starts_with(&prefix));
                    if directory.starts_with("data/") {
                        self.check(witness)?;
                        self.verify_beside_retention(now)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// From now on, each point must keep restoring the same states.
    pub(crate) fn pin_points(&mut self, witness: &Witness) -> Result<(), Violation> {
        self.pinned = Some(BTreeMap::new());
        self.check(witness)
    }

    /// A new point must restore the states of the running cluster, and a known one those that it did before.
    fn check_pin(&mut self, name: &str, witness: &Witness) -> Result<(), Violation> {
        let file = name
            .strip_prefix("points/")
            .and_then(|it| it.rsplit('/').next());
        let (Some(pinned), Some(PointName { time, .. })) =
            (&mut self.pinned, file.and_then(PointName::parse))
        else {
            return Ok(());
        };
        let point: Point = Plain::decode(&self.content.0[name], "point").expect("it is one");
        let view = View::of(&self.content);
        let states = (point.shards.iter())
            .map(|it| at_once(read::restore(&view, it, time, &|| None, &|_| {})));
        let states: Vec<_> = (states.collect::<Result<_>>())
            .or_else(|it| violated(Invariant::Archive, format!("{name}: {it}")))?;
        let digests = Vec::from_iter(states.iter().map(state_digest));
        let expected = pinned.entry(name.into()).or_insert_with(|| {
            self.newest = states;
            let shards = point.shards.iter().zip(&digests);
            shards
                .map(|(it, own)| {
                    witness
                        .digest_in_timeline(it.shard, it.position)
                        .unwrap_or(*own)
                })
                .collect()
        });
        match *expected == digests {
            true => Ok(()),
            false => violated(
                Invariant::Archive,
                format!("{name} restores a state that the cluster did not have then"),
            ),
        }
    }

    /// A verification that began before the deletions finds no fault.
    fn verify_beside_retention(&self, now: Duration) -> Result<(), Violation> {
        let requests = Rng::new(now.as_nanos() as u64).index(self.unpruned.0.len() + 1);
        let view = View {
            earlier: &self.unpruned,
            requests: Cell::new(requests),
            content: &self.content.kept(),
        };
        let verified = at_once(read::verify(&view, &|| None, &|_| {}, &mut |_, _| {}));
        match verified.expect("the content is available").faults.first() {
            Some((_, fault)) => violated(Invariant::Archive, format!("beside retention, {fault}")),
            None => Ok(()),
        }
    }

    /// Each point of the periods that are kept restores the states that the replicas had.
    pub(crate) fn check(&mut self, witness: &Witness) -> Result<(), Violation> {
        let kept = self.content.kept();
        kept.0
            .keys()
            .try_for_each(|it| self.check_pin(it, witness))?;
        let kept = View::of(&kept);
        let mut differing: Option<(ShardId, u64)> = None;
        let mut visit = |shard, replay: &shard::Replay| {
            let index = replay.position.index;
            let is_equal = witness.had_state(shard, index, &replay.state);
            self.checked.0 += u64::from(is_equal.is_some());
            differing = differing.or((is_equal == Some(false)).then_some((shard, index)));
        };
        let verified = at_once(read::verify(&kept, &|| None, &|_| {}, &mut visit));
        let verified = verified.expect("the content is available");
        self.checked.1 += verified.digests as u64;
        if let Some((time, fault)) = verified.faults.first() {
            let text = format!("the point {time:?} cannot be restored: {fault}");
            return violated(Invariant::Archive, text);
        }
        if let Some((shard, index)) = differing {
            let text = format!("shard {} has another state at entry {index}", shard.0);
            return violated(Invariant::Archive, text);
        }
        // A restore goes another way than the verification.
        let restored = async {
            let Some(newest) = read::last_before(&kept, None).await? else {
                return Ok(());
            };
            for shard in &newest.fetch(&kept).await?.shards {
                read::restore(&kept, shard, newest.name.time, &|| None, &|_| {}).await?;
            }
            Ok(())
        };
        at_once(restored).or_else(|it: ArchiveError| violated(Invariant::Archive, it.to_string()))
    }
}

impl Content {
    /// Without the points beyond the retention, which a deposed archiver may store after their data is gone.
    fn kept(&self) -> Content {
        let mut kept = self.clone();
        for period in (kept.names("points").into_iter().rev()).skip(SCHEDULE.periods_kept + 1) {
            let prefix = format!("points/{period}/");
            kept.0.retain(|name, _| !name.starts_with(&prefix));
        }
        kept
    }

    pub(crate) fn object(&self, name: &str) -> Result<Vec<u8>> {
        (self.0.get(name).cloned()).ok_or_else(|| ArchiveError::Missing(name.into()))
    }

    pub(crate) fn names(&self, directory: &str) -> Vec<String> {
        let prefix = format!("{directory}/");
        let inside = self.0.range(prefix.clone()..);
        let inside = inside.map_while(|(name, _)| name.strip_prefix(&prefix)?.split('/').next());
        let mut names = Vec::from_iter(inside.map(String::from));
        names.sort_unstable();
        names.dedup();
        names
    }
}

/// Answers a reader at once: so many `requests` from the `earlier` content, and then from the present one.
struct View<'c> {
    earlier: &'c Content,
    requests: Cell<usize>,
    content: &'c Content,
}

impl View<'_> {
    fn of(content: &Content) -> View<'_> {
        View {
            earlier: content,
            requests: Cell::new(0),
            content,
        }
    }

    fn next(&self) -> &Content {
        match self.requests.replace(self.requests.get().saturating_sub(1)) {
            0 => self.content,
            _ => self.earlier,
        }
    }
}

impl Objects for View<'_> {
    async fn get(&self, name: String) -> Result<Vec<u8>> {
        self.next().object(&name)
    }

    async fn list(&self, directory: String) -> Result<Vec<String>> {
        Ok(self.next().names(&directory))
    }

    async fn put(&self, name: String, _: Vec<u8>) -> Result<()> {
        panic!("a reader stores {name}")
    }

    async fn delete_all(&self, directory: String) -> Result<()> {
        panic!("a reader deletes {directory}")
    }
}

fn at_once<F: Future>(future: F) -> F::Output {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the content answers at once"),
    }
}
