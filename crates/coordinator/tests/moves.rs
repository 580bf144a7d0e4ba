//! A client of a node that learns of moves only from the shards gets the replies of a single keyspace, although slots move
//! between any two of its requests.

mod recovery;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::ready;
use std::pin::pin;
use std::rc::Rc;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::{Clock, Format, KeyFilter, Prefix, Rng, ShardId, Slot, SlotMap, Timestamp};
use coordinator::acl::{Catalog, Users};
use coordinator::moves::{Move, Pace, move_slots};
use coordinator::{
    Batcher, Freshness, Host, Pool, Replicas, Round, Session, Taken, Timers, TransactionHost, View,
};
use engine::cross::{self, Guard};
use engine::{Meter, Reply, WriteContext, apply};
use keyspace::{Budget, Settings, ShardState};
use shard::{Commands, Refusal, Response, Ticket};

use crate::support;

const NOW: Timestamp = Timestamp::from_millis(1_750_000_000_000);
const SHARDS: u32 = 4;

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(std::iter::empty()));
static USERS: LazyLock<Users> = LazyLock::new(|| Users::new(&CATALOG));

/// Shards of one replica each, without a log.
struct Cluster {
    shards: RefCell<Vec<ShardState>>,
    rng: RefCell<Rng>,
    moves: Cell<u64>,
    /// The slot map of the node that moves slots.
    truth: RefCell<SlotMap>,
    /// The prefixes that move apart from other keys.
    families: &'static [&'static str],
    /// The time of each request, and of all so far.
    latency: Duration,
    elapsed: Cell<Duration>,
    /// The memory of each shard but the first for its data and its staged pages.
    memory_bytes: Option<usize>,
    /// If wanted, a snapshot of each shard before each of its requests.
    history: RefCell<Option<Vec<Snapshots>>>,
}

type Snapshots = Vec<Vec<u8>>;

struct Node<'c> {
    cluster: &'c Cluster,
    slots: &'c RefCell<SlotMap>,
    /// The share of requests that are preceded by a move, in thousandths.
    moves_per_mille: u64,
    batcher: Batcher,
}

fn finish<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("shards answer at once"),
    }
}

impl Cluster {
    /// Shard 0 owns all slots.
    fn new(seed: u64) -> Cluster {
        let keyspace = |shard| {
            let mut keyspace = ShardState::new(1);
            keyspace.set_stamp(NOW);
            if shard > 0 {
                keyspace.slots.set_empty(ShardId(shard));
            }
            keyspace
        };
        Cluster {
            shards: RefCell::new((0..SHARDS).map(keyspace).collect()),
            rng: RefCell::new(Rng::new(seed)),
            moves: Cell::new(0),
            truth: RefCell::default(),
            families: &[],
            latency: Duration::ZERO,
            elapsed: Cell::default(),
            memory_bytes: None,
            history: RefCell::default(),
        }
    }

    /// Every other seed has nested families.
    fn of_any_kind(seed: u64) -> Cluster {
        let families: &[&str] = &["", "", "k", "k1", "k10", "k2", "l"];
        Cluster {
            families: if seed % 2 == 1 { families } else { &[] },
            ..Cluster::new(seed)
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// Tries to move a range, or its upper half. Half of all moves go to shard 0, so that it is the only one now and then.
    fn move_some(&self) {
        let slots = self.truth.borrow().clone();
        let slot = Slot::new(u16::try_from(self.below(16384)).unwrap());
        let family =
            (!self.families.is_empty()).then(|| *self.rng.borrow_mut().pick(self.families));
        let family = Prefix::new(family.unwrap_or("").as_bytes()).unwrap();
        let keys = KeyFilter::new(family, slots.families());
        let place = |slots: &SlotMap| {
            slots
                .ranges_in(&family)
                .find(|it| it.0.contains(slot))
                .unwrap()
        };
        let (mut range, from) = place(&slots);
        let to = ShardId(u32::try_from(self.below(2) * self.below(SHARDS.into())).unwrap());
        if to != ShardId(0) && self.below(2) == 0 {
            range.first = slot;
        }
        let number = self.moves.get() + 1;
        let mover = Node {
            cluster: self,
            slots: &self.truth,
            moves_per_mille: 0,
            batcher: Batcher::default(),
        };
        let order = Move {
            number,
            from,
            to,
            range,
        };
        // The move fails while the client holds locks.
        let pace = &mut Pace::new(100);
        let moved = from != to && finish(move_slots(&mover, order, &keys, number, pace)).is_ok();
        self.moves.set(number);
        assert!(!moved || place(&self.truth.borrow()).1 == to);
        let shards = self.shards.borrow();
        for keyspace in &*shards {
            mover.adopt_slots(keyspace.slots.map());
        }
    }
}

impl Timers for Node<'_> {
    fn monotonic(&self) -> Duration {
        self.cluster.elapsed.get()
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> {
        std::future::pending()
    }
}

impl Host for Node<'_> {
    fn submit(&self, shard: ShardId, commands: Commands) -> impl Future<Output = Response> {
        if self.cluster.below(1000) < self.moves_per_mille {
            self.cluster.move_some();
        }
        self.cluster.elapsed.update(|it| it + self.cluster.latency);
        let keyspace = &mut self.cluster.shards.borrow_mut()[shard.0 as usize];
        if let Some(history) = &mut *self.cluster.history.borrow_mut() {
            history[shard.0 as usize].push(recovery::snapshot(keyspace));
        }
        if let Some(bytes) = self.cluster.memory_bytes.filter(|_| shard != ShardId(0)) {
            let staged = keyspace.staging.bytes() + keyspace.staging.decoded_bytes();
            keyspace.set_budget(Budget {
                hard_bytes: bytes.saturating_sub(staged),
                ..Budget::UNLIMITED
            });
        }
        let (mut guard, mut replies) = (Guard::default(), Vec::new());
        commands.for_each(|command, db, args| {
            let (is_write, stamp) = (command.handler.is_write(), NOW);
            let halt = match is_write {
                true => guard.check(keyspace, command, args),
                false => cross::blocked(keyspace, command, args),
            };
            let meter = Meter::default();
            let context = WriteContext::new(db, stamp, 1, &meter);
            let reply = halt.unwrap_or_else(|| apply(keyspace, command, args, context).reply);
            if is_write {
                guard.note(command, args, &reply);
            }
            replies.push(reply);
        });
        ready(Response {
            ticket: Ticket(0),
            outcome: Ok::<_, Refusal>(replies),
            commands,
        })
    }

    fn wait(
        &self,
        shard: ShardId,
        commands: Commands,
        _: impl Future<Output = ()>,
    ) -> impl Future<Output = Response> {
        self.submit(shard, commands)
    }

    fn broadcast(&self, _: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> {
        ready(Vec::new())
    }

    fn adopt_settings(&self, _: Settings) {}

    fn routing(&self) -> Rc<SlotMap> {
        Rc::new(self.slots.borrow().clone())
    }

    fn adopt_slots(&self, slots: &SlotMap) {
        self.slots.replace_with(|known| known.merged(slots));
    }
}

impl TransactionHost for Node<'_> {
    fn batcher(&self) -> &Batcher {
        &self.batcher
    }
}

struct Stopped;

impl Clock for Stopped {
    fn now(&self) -> Timestamp {
        NOW
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

impl Replicas for Node<'_> {
    type Guard<'r>
        = &'r ShardState
    where
        Self: 'r;
    type Clock = Stopped;

    fn shards(&self) -> u32 {
        SHARDS
    }

    fn slot_map(&self) -> Rc<SlotMap> {
        self.routing()
    }

    fn unavailable(&self) -> String {
        String::new()
    }

    fn format(&self) -> Format {
        Format::LATEST
    }

    fn leads(&self, _: ShardId) -> bool {
        false
    }

    fn leader(&self, _: ShardId) -> Option<base::NodeId> {
        Some(base::NodeId(1))
    }

    fn read(&self, _: ShardId, _: Freshness) -> Option<View<'_, Self>> {
        None
    }

    fn random(&self) -> u64 {
        self.cluster.rng.borrow_mut().draw()
    }
}

impl Node<'_> {
    /// Sends a pipeline on a new connection. Arguments are separated by spaces, and `~` stands for a space within one.
    fn pipeline(&self, calls: &[String]) -> Vec<Reply<'static>> {
        let (pool, mut session) = (Pool::default(), Session::new(&USERS));
        let (mut replies, mut calls) = (Vec::new(), calls.iter().peekable());
        while calls.peek().is_some() {
            let mut round: Round<'_, _, ()> = Round::new(self, &pool, |_| true);
            while let Some(call) = calls.peek().filter(|_| !round.is_full()) {
                let words: Vec<String> = call.split(' ').map(|it| it.replace('~', " ")).collect();
                let args: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
                let taken = match args[0] {
                    b"multi" => round.multi(&mut session),
                    b"exec" => round.exec(&mut session, None).0,
                    b"watch" => round.watch(&mut session, &args),
                    name => round.execute(&mut session, engine::by_name(name).unwrap(), &args, ()),
                };
                match taken {
                    Taken::Reply(reply) => replies.push(reply.into_owned()),
                    Taken::Batched => {}
                    Taken::Later => break,
                }
                calls.next();
            }
            if let Some(mut batch) = round.finish(&mut session) {
                support::finish(self, batch.submit(self));
                let done = session.complete(batch);
                done.for_each(&pool, |reply| {
                    replies.push(reply.unwrap().clone().into_owned());
                });
            }
        }
        replies
    }

    fn call(&self, call: &str) -> Reply<'static> {
        self.pipeline(&[call.to_owned()]).remove(0)
    }
}

/// A few commands that belong together.
fn random_calls(rng: &mut Rng) -> Vec<String> {
    // The digest of `return 1`.
    const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let [a, b] = [(); 2].map(|()| format!("k{}", rng.below(12)));
    let version = rng.below(1000);
    let calls = match rng.below(27) {
        26 => format!(
            "eval redis.call('incr',ARGV[1])~local~c,r='0',{{}}~repeat~local~p=redis.call('scan',c,'count',2)~c=p[1]~\
            for~_,k~in~ipairs(p[2])~do~r[#r+1]=k~end~until~c=='0'~return~r 0 {a}"
        ),
        0..=5 => format!("incr {a}"),
        6..=8 => format!("get {a}"),
        9 => format!("mset {a} 1 {b} 2"),
        10 => format!("mget {a} {b}"),
        11 => format!("del {a} {b}"),
        12 => format!("copy {a} {b}x replace"),
        13 | 14 => "dbsize".to_owned(),
        15 => "keys *".to_owned(),
        16 => (*rng.pick(&["flushall", "flushdb", "swapdb 0 1"])).to_owned(),
        17 => format!("multi;incr {a};dbsize;get {b};exec"),
        18 => format!("multi;incr {a};incr {b};exec"),
        19 => format!("incr {a};watch {a};multi;incr {b};exec"),
        20 => format!("watch {a};incr {a};del {a};multi;incr {b};exec"),
        21 => {
            format!("eval return~redis.call('incr',ARGV[1])+redis.call('incr',KEYS[1]) 1 {a} {b}")
        }
        22 => format!("eval_ro return~redis.call('get',ARGV[1]) 0 {a}"),
        23 => format!("script load return~1;evalsha {SHA} 1 {a};script exists {SHA}"),
        24 => format!("rpush l{a} 1 2;lmove l{a} l{b} left right"),
        _ => format!(
            "function load replace #!lua~name=l\nredis.register_function('f',function()~return~{version}~end);fcall f 1 {a}"
        ),
    };
    calls.split(';').map(str::to_owned).collect()
}

#[test]
fn pipelines_get_the_replies_of_one_keyspace() {
    let mut counts = BTreeSet::new();
    for seed in 0..60 {
        let (cluster, single, mut rng) = (
            Cluster::of_any_kind(seed),
            Cluster::new(seed),
            Rng::new(seed),
        );
        let model = Node {
            cluster: &single,
            slots: &single.truth,
            moves_per_mille: 0,
            batcher: Batcher::default(),
        };
        let known = RefCell::default();
        let node = Node {
            cluster: &cluster,
            slots: &known,
            moves_per_mille: *rng.pick(&[30, 100, 300]),
            batcher: Batcher::default(),
        };
        for _ in 0..40 {
            let calls: Vec<String> = (0..=rng.below(6))
                .flat_map(|_| random_calls(&mut rng))
                .collect();
            if rng.per_mille(300) {
                // Another node, which has seen no move.
                known.take();
            }
            assert_eq!(
                node.pipeline(&calls)
                    .into_iter()
                    .map(sorted)
                    .collect::<Vec<_>>(),
                model
                    .pipeline(&calls)
                    .into_iter()
                    .map(sorted)
                    .collect::<Vec<_>>(),
                "seed {seed}: {calls:?}"
            );
            counts.insert(cluster.truth.borrow().shards());
        }
    }
    assert_eq!(counts, (1..=SHARDS).collect());
}

/// The order of `KEYS` depends on the shards.
fn sorted(mut reply: Reply<'static>) -> Reply<'static> {
    let is_key = |reply: &Reply<'_>| matches!(reply, Reply::Bulk(key) if key.contains(&b'k'));
    if let Reply::Array(keys) = &mut reply
        && keys.iter().all(is_key)
    {
        keys.sort_by_key(|key| format!("{key:?}"));
    }
    reply
}

#[test]
fn a_scan_returns_each_key_once() {
    for seed in 0..20 {
        let (cluster, known) = (Cluster::of_any_kind(seed), RefCell::default());
        let node = Node {
            cluster: &cluster,
            slots: &known,
            moves_per_mille: 200,
            batcher: Batcher::default(),
        };
        node.pipeline(
            &(0..60)
                .map(|key| format!("set k{key} 1"))
                .collect::<Vec<_>>(),
        );
        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        while keys.is_empty() || cursor != "0" {
            let Reply::Array(page) = node.call(&format!("scan {cursor} count 3")) else {
                panic!("seed {seed}: SCAN is refused");
            };
            let [Reply::Bulk(next), Reply::Array(found)] = &page[..] else {
                panic!("seed {seed}: {page:?}");
            };
            cursor = String::from_utf8(next.to_vec()).unwrap();
            keys.extend(found.iter().map(|key| format!("{key:?}")));
        }
        assert_eq!(
            (keys.len(), BTreeSet::from_iter(&keys).len()),
            (60, 60),
            "seed {seed}"
        );
    }
}

#[test]
fn an_emptied_shard_leaves_its_scripts_to_the_target() {
    let cluster = Cluster::new(1);
    let node = Node {
        cluster: &cluster,
        slots: &cluster.truth,
        moves_per_mille: 0,
        batcher: Batcher::default(),
    };
    let move_all = |number, from, to| {
        let (from, to, range) = (ShardId(from), ShardId(to), base::SlotRange::ALL);
        finish(move_slots(
            &node,
            Move {
                number,
                from,
                to,
                range,
            },
            &KeyFilter::ALL,
            1,
            &mut Pace::new(100),
        ))
    };
    move_all(1, 0, 1).unwrap();
    assert_eq!(node.call("eval return~1 1 key"), Reply::ONE);
    move_all(2, 1, 0).unwrap();
    assert_eq!(
        node.call("evalsha e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 key"),
        Reply::ONE
    );
    assert!(move_all(1, 0, 1).unwrap_err().contains("a later move"));
}

#[test]
fn a_move_waits_for_memory_and_leaves_its_slots_in_use() {
    let cluster = Cluster::new(1);
    let node = Node {
        cluster: &cluster,
        slots: &cluster.truth,
        moves_per_mille: 0,
        batcher: Batcher::default(),
    };
    let move_with = |hard_bytes| {
        cluster.shards.borrow_mut()[1].set_budget(Budget {
            hard_bytes,
            ..Budget::UNLIMITED
        });
        let order = Move {
            number: 1,
            from: ShardId(0),
            to: ShardId(1),
            range: base::SlotRange::ALL,
        };
        finish(move_slots(
            &node,
            order,
            &KeyFilter::ALL,
            1,
            &mut Pace::default(),
        ))
    };
    node.call("setrange key 99999 x");
    let reason = move_with(1 << 20).unwrap_err();
    assert!(reason.contains("is at its memory limit"), "{reason}");
    assert_eq!(node.call("append key x"), Reply::Integer(100_001));
    assert_eq!(move_with(2 << 20).unwrap().keys, 1);
}

/// Moves 8 MB in units of 32 KiB to a shard with that much memory, and returns the number of batches.
fn batches_of_a_move(latency: Duration, memory_bytes: Option<usize>) -> usize {
    let cluster = Cluster {
        latency,
        memory_bytes,
        ..Cluster::new(1)
    };
    let node = Node {
        cluster: &cluster,
        slots: &cluster.truth,
        moves_per_mille: 0,
        batcher: Batcher::default(),
    };
    let value = |key: u64| format!("{key:01000}");
    for key in 0..8000 {
        node.call(&format!("set k{key} {}", value(key)));
    }
    let order = Move {
        number: 1,
        from: ShardId(0),
        to: ShardId(1),
        range: base::SlotRange::ALL,
    };
    let pace = &mut Pace::new(32 << 10);
    let moved = finish(move_slots(&node, order, &KeyFilter::ALL, 1, pace));
    assert_eq!(moved.unwrap().keys, 8000);
    for key in 0..8000 {
        let expected = Reply::Bulk(value(key).into_bytes().into());
        assert_eq!(node.call(&format!("get k{key}")), expected);
    }
    cluster.shards.borrow()[1].locks.decisions.len()
}

#[test]
fn batches_grow_on_a_long_link_as_far_as_the_target_has_memory() {
    let far = Duration::from_millis(40);
    assert!(batches_of_a_move(Duration::ZERO, None) > 240);
    assert_eq!(batches_of_a_move(far, None), 3);
    let tight = batches_of_a_move(far, Some(11 << 20));
    assert!((4..40).contains(&tight), "{tight}");
}
