use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

use base::{Db, SlotMap};
use engine::cross::protocol::RESOLVE;
use engine::{Handler, Meter, ReadContext, WriteContext};
use keyspace::{Expiry, Holder, Settings, ShardState};
use shard::{Commands, Response, Ticket};

use super::*;
use crate::Timers;
use crate::cross::ask;

const SHARDS: u32 = 40;
const OTHER: TransactionId = TransactionId {
    nonce: 1,
    home: ShardId(SHARDS - 1),
    epoch: 0,
};

/// Shards without logs, which answer at once.
struct Cluster {
    shards: RefCell<Vec<ShardState>>,
    routing: RefCell<SlotMap>,
    /// The shard that refuses writes.
    full: Cell<Option<ShardId>>,
    entries: Cell<usize>,
    /// Whether [`OTHER`] ends as soon as someone waits for it.
    other_ends: Cell<bool>,
    /// While set, shard 0 answers no release. Timers expire meanwhile.
    release_is_slow: Cell<bool>,
    waker: Cell<Option<Waker>>,
    /// This shard takes a second for each request.
    slow: Cell<Option<ShardId>>,
    time: Cell<Duration>,
}

impl Cluster {
    fn new() -> Cluster {
        let shards = (0..SHARDS).map(|shard| {
            let mut keyspace = ShardState::new(1);
            keyspace.slots.set_initial(ShardId(shard), SHARDS);
            keyspace
        });
        Cluster {
            shards: RefCell::new(shards.collect()),
            routing: RefCell::new(SlotMap::even(SHARDS)),
            full: Cell::new(None),
            entries: Cell::new(0),
            other_ends: Cell::new(true),
            release_is_slow: Cell::new(false),
            waker: Cell::new(None),
            slow: Cell::new(None),
            time: Cell::default(),
        }
    }

    fn set(&self, shard: usize) {
        self.shards.borrow_mut()[shard].set(Db::default(), b"key", b"", Expiry::Clear);
    }

    fn prepare(&self, shard: usize) {
        let mut claim = Claim::default();
        claim.add(Some(b"key"), Mode::Exclusive);
        self.shards.borrow_mut()[shard].lock(Holder {
            id: OTHER,
            since: Timestamp::ZERO,
            timeout_ms: 1,
            renewals: 0,
            claim,
            staged: b"staged"[..].into(),
            reserved_bytes: 0,
            vote: None,
        });
    }

    /// The shards on which a cut holds or awaits a lock.
    fn locked(&self) -> Vec<usize> {
        let shards = self.shards.borrow();
        let is_locked = |at: &usize| shards[*at].locks.holders().any(|it| it.id != OTHER);
        (0..shards.len()).filter(is_locked).collect()
    }

    fn run(&self, shard: ShardId, commands: &Commands) -> Result<Reply<'static>, Refusal> {
        let ((command, db, args), at) = (commands.call(), shard.0 as usize);
        if self.slow.get() == Some(shard) {
            assert!(
                self.locked().iter().all(|it| *it == at),
                "others wait for it"
            );
            self.time.update(|it| it + Duration::from_secs(1));
        }
        if command.id == AWAIT.id {
            assert_eq!(self.locked().last(), Some(&at), "this could deadlock");
            if self.other_ends.get() {
                self.shards.borrow_mut()[at].unlock(OTHER);
            }
        }
        let keyspace = &mut self.shards.borrow_mut()[at];
        let stamp = keyspace.stamp();
        if let Handler::Read(read) = command.handler {
            let (now, random) = (stamp, 0);
            return Ok(read(
                keyspace,
                &args,
                ReadContext::new(db, now, random, &Meter::default()),
            )
            .into_owned());
        }
        if self.full.get() == Some(shard) {
            return Err(Refusal::DiskFull);
        }
        self.entries.set(self.entries.get() + 1);
        let meter = Meter::default();
        let context = WriteContext::new(db, stamp, 0, &meter);
        Ok(engine::apply(keyspace, command, &args, context).reply)
    }

    /// Runs an attempt whose read is `meanwhile`.
    fn attempt(&self, cut: &mut Cut, meanwhile: impl FnOnce()) -> Result<bool, Refusal> {
        let outcome = now(cut.begin(self)).and_then(|_| {
            meanwhile();
            now(cut.end(self))
        });
        assert!(self.locked().is_empty());
        outcome
    }

    async fn take(
        &self,
        series: &mut CutSeries,
        limit: Duration,
    ) -> Result<Vec<(ShardId, Mark)>, Refusal> {
        let mut taken = Vec::new();
        let keep = |marks, _| {
            taken = marks;
            Ok(())
        };
        series.take(self, 7, || limit, keep).await?;
        Ok(taken)
    }

    fn cut(&self) -> Cut {
        Cut::new(self, 7, 2 * TIMEOUT)
    }

    /// A cut whose first attempt has failed.
    fn disturbed_cut(&self) -> Cut {
        let mut cut = self.cut();
        assert_eq!(self.attempt(&mut cut, || self.set(0)), Ok(false));
        cut
    }
}

impl Timers for Cluster {
    fn monotonic(&self) -> Duration {
        self.time.get()
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> {
        std::future::ready(())
    }
}

impl Host for Cluster {
    async fn submit(&self, shard: ShardId, commands: Commands) -> Response {
        let is_release = shard == META && commands.call().0.id == RELEASE.id;
        std::future::poll_fn(|context| {
            if is_release && self.release_is_slow.get() {
                self.waker.set(Some(context.waker().clone()));
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
        Response {
            ticket: Ticket(0),
            outcome: self.run(shard, &commands).map(|reply| vec![reply]),
            commands,
        }
    }

    async fn wait(&self, _: ShardId, _: Commands, _: impl Future<Output = ()>) -> Response {
        unreachable!("a cut has no blocking command")
    }

    async fn broadcast(&self, _: &[u8]) -> Vec<Vec<u8>> {
        unreachable!("a cut sends no message")
    }

    fn adopt_settings(&self, _: Settings) {}

    fn routing(&self) -> Rc<SlotMap> {
        Rc::new(self.routing.borrow().clone())
    }

    /// No slot has moved, so the maps have equal epochs and could not be merged.
    fn adopt_slots(&self, slots: &SlotMap) {
        self.routing.replace(slots.clone());
    }
}

fn now<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the shards answer at once"),
    }
}

#[test]
fn an_idle_store_is_read_without_a_log_entry() {
    let cluster = Cluster::new();
    assert_eq!(cluster.attempt(&mut cluster.cut(), || ()), Ok(true));
    assert_eq!(cluster.entries.get(), 0);
}

#[test]
fn every_kind_of_change_fails_an_attempt_without_locks() {
    let changes: [fn(&Cluster); 4] = [
        |cluster| cluster.set(3),
        |cluster| assert!(cluster.shards.borrow_mut()[3].remove(Db::default(), b"key")),
        |cluster| drop(cluster.shards.borrow_mut()[3].flush_all()),
        |cluster| cluster.prepare(3),
    ];
    for change in changes {
        let cluster = Cluster::new();
        let mut cut = cluster.cut();
        cluster.set(3);
        assert_eq!(cluster.attempt(&mut cut, || change(&cluster)), Ok(false));
        let all_are_locked = || assert_eq!(cluster.locked().len(), SHARDS as usize);
        assert_eq!(cluster.attempt(&mut cut, all_are_locked), Ok(true));
    }
}

#[test]
fn the_read_waits_for_prepared_transactions() {
    let cluster = Cluster::new();
    for shard in [0, 5, 6, 35] {
        cluster.prepare(shard);
    }
    let only_the_cut_is_left = || {
        let shards = cluster.shards.borrow();
        assert!(shards.iter().all(|it| it.locks.holders().len() == 1));
    };
    assert_eq!(
        cluster.attempt(&mut cluster.cut(), only_the_cut_is_left),
        Ok(true)
    );

    cluster.prepare(5);
    cluster.other_ends.set(false);
    let outcome = cluster.attempt(&mut cluster.cut(), || {
        unreachable!("the transaction is not over")
    });
    assert_eq!(outcome, Err(Refusal::Busy));
}

#[test]
fn a_write_after_a_lost_lock_fails_the_attempt() {
    let cluster = Cluster::new();
    let mut cut = cluster.disturbed_cut();
    let recover = || {
        let id = cluster.shards.borrow()[0]
            .locks
            .holders()
            .next()
            .unwrap()
            .id;
        now(ask(&cluster, META, &RESOLVE, &protocol::ids_argument([id]))).unwrap();
        cluster.set(0);
    };
    for _ in 0..2 {
        assert_eq!(cluster.attempt(&mut cut, recover), Ok(false));
        assert_eq!(cut.timeout, 2 * TIMEOUT);
    }
    assert_eq!(cluster.attempt(&mut cut, || ()), Ok(true));
}

#[test]
fn a_shard_with_a_full_disk_needs_no_lock_unless_it_changes() {
    let cluster = Cluster::new();
    cluster.full.set(Some(ShardId(9)));
    assert_eq!(
        cluster.attempt(&mut cluster.disturbed_cut(), || ()),
        Ok(true)
    );
    let mut cut = cluster.cut();
    for _ in 0..ATTEMPTS_MAX {
        assert_eq!(cluster.attempt(&mut cut, || cluster.set(9)), Ok(false));
    }
    assert_eq!(cluster.attempt(&mut cut, || ()), Err(Refusal::DiskFull));
}

#[test]
fn shards_that_the_node_did_not_know_are_read_too() {
    let cluster = Cluster::new();
    cluster.routing.replace(SlotMap::default());
    let mut cut = cluster.cut();
    assert_eq!(cut.shards(), [META]);
    assert_eq!(cluster.attempt(&mut cut, || ()), Ok(true));
    assert_eq!(cut.shards().len(), SHARDS as usize);
}

#[test]
fn a_slow_release_does_not_fail_the_attempt() {
    let cluster = Cluster::new();
    cluster.prepare(3);
    cluster.release_is_slow.set(true);
    let series = &mut CutSeries::default();
    let mut taken = pin!(cluster.take(series, TIMEOUT));
    let context = &mut task::Context::from_waker(Waker::noop());
    assert!(taken.as_mut().poll(context).is_pending());
    cluster.release_is_slow.set(false);
    cluster.waker.take().unwrap().wake();
    assert_eq!(now(taken).map(|it| it.len()), Ok(SHARDS as usize));
    assert!(cluster.locked().is_empty());
}

#[test]
fn only_the_shards_that_have_changed_are_locked() {
    let cluster = Cluster::new();
    let series = &mut CutSeries::default();
    now(cluster.take(series, TIMEOUT / 2)).unwrap();
    cluster.set(2);
    cluster.prepare(3);
    let marks = now(cluster.take(series, TIMEOUT / 2)).unwrap();
    let locked = marks.iter().filter(|it| it.1.is_locked).map(|it| it.0.0);
    assert_eq!(
        (Vec::from_iter(locked), cluster.entries.get()),
        (vec![2, 3], 4)
    );
}

#[test]
fn an_overdue_cut_holds_no_other_shard_while_it_waits_for_a_slow_one() {
    let cluster = Cluster::new();
    cluster.slow.set(Some(ShardId(5)));
    cluster.prepare(5);
    let marks = now(cluster.take(&mut CutSeries::default(), TIMEOUT)).unwrap();
    let locked = marks.iter().filter(|it| it.1.is_locked).map(|it| it.0.0);
    assert!(locked.eq(0..SHARDS) && cluster.locked().is_empty());
}
