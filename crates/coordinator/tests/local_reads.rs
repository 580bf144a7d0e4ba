//! A node with replicas of two shards serves reads that are as fresh as the leaders', and in order.

use std::cell::{Cell, Ref, RefCell};
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::{Clock, Db, Format, NodeId, ShardId, SlotMap, Timestamp};
use coordinator::acl::{Catalog, Users};
use coordinator::idle_time;
use coordinator::message::Message;
use coordinator::read_index::{self, ReadHost, ReadIndexes};
use coordinator::{
    Batch, Batcher, EarlyReads, Freshness, Host, Pool, Preview, Replicas, Round, Session, Taken,
    Timers, TransactionHost, Unconfirmed, View,
};
use engine::{Meter, Reply, WriteContext, apply};
use keyspace::tier::{self, testing::MemoryStore};
use keyspace::{LogPosition, Settings, ShardState};
use node::Lease;
use shard::{Commands, Refusal, Response, TermReport, Ticket};

const START: u64 = 1_750_000_000_000;

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(std::iter::empty()));
static USERS: LazyLock<Users> = LazyLock::new(|| Users::new(&CATALOG));

struct At(u64);

impl Clock for At {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.0)
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

/// Shard 0 has the key `b`, and shard 1 has `a` and `d`. Their leaders are on nodes 1 and 2, unless the reader's node 0 leads.
struct Cluster {
    leaders: [RefCell<ShardState>; 2],
    followers: [RefCell<ShardState>; 2],
    logs: [RefCell<Vec<&'static str>>; 2],
    shards: u32,
    batcher: Batcher,
    /// The outcome of each request to a leader.
    outcome: RefCell<Result<Vec<Reply<'static>>, Refusal>>,
    /// The lease and term report of each node, for both shards.
    nodes: Vec<Lease>,
    leads: bool,
    /// These nodes do not answer.
    hanging: RefCell<Vec<u64>>,
    indexes: ReadIndexes,
    /// The clock of the followers' node.
    now: Cell<u64>,
    /// The followers apply nothing.
    is_stuck: Cell<bool>,
    questions: Cell<u32>,
    /// Writes that reach all replicas after the next answer.
    after_answer: RefCell<Vec<&'static str>>,
}

fn words(call: &str) -> Vec<&[u8]> {
    call.split(' ').map(str::as_bytes).collect()
}

fn run(keyspace: &RefCell<ShardState>, call: &str) {
    let (keyspace, args) = (&mut *keyspace.borrow_mut(), words(call));
    let (db, stamp) = (Db::default(), Timestamp::from_millis(START));
    keyspace.set_stamp(stamp);
    let command = engine::by_name(args[0]).unwrap();
    apply(
        keyspace,
        command,
        &args,
        WriteContext::new(db, stamp, 1, &Meter::default()),
    );
    let index = keyspace.position.map_or(0, |it| it.index) + 1;
    keyspace.position = Some(LogPosition { term: 1, index });
}

fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn show(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
        Reply::Integer(number) => number.to_string(),
        Reply::Array(all) => all.iter().map(show).collect::<Vec<_>>().join(","),
        other => format!("{other:?}"),
    }
}

fn finish<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let ready = |_| match poll(future.as_mut()) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    };
    (0..100).find_map(ready).unwrap()
}

/// A future that stays pending for this many polls.
async fn polls(mut left: u32) {
    poll_fn(|_| match left.checked_sub(1) {
        Some(fewer) => {
            left = fewer;
            Poll::Pending
        }
        None => Poll::Ready(()),
    })
    .await;
}

impl Cluster {
    fn new() -> Cluster {
        Cluster::of(3, false)
    }

    fn of(voters: u64, leads: bool) -> Cluster {
        let cluster = Cluster {
            leaders: [0, 1].map(|seed| ShardState::new(seed).into()),
            followers: [0, 1].map(|seed| ShardState::new(seed).into()),
            logs: Default::default(),
            batcher: Batcher::default(),
            shards: 2,
            outcome: Err(Refusal::Unreachable).into(),
            nodes: (0..voters).map(|_| Lease::default()).collect(),
            leads,
            hanging: RefCell::default(),
            indexes: ReadIndexes::default(),
            now: Cell::new(START),
            is_stuck: Cell::new(false),
            questions: Cell::new(0),
            after_answer: RefCell::default(),
        };
        for node in 0..voters {
            let is_leader = if leads {
                node == 0
            } else {
                matches!(node, 1 | 2)
            };
            cluster.publish(node, 1, is_leader);
        }
        for call in ["set a 1", "set b 1"] {
            cluster.catch_up(cluster.write(call));
        }
        cluster
    }

    fn publish(&self, node: u64, term: u64, leads: bool) {
        let voters = (0..self.nodes.len() as u64).map(NodeId).collect();
        self.nodes[node as usize].set_report(TermReport {
            term,
            leads,
            voters,
        });
    }

    /// Acknowledges a write that the follower has not applied.
    fn write(&self, call: &'static str) -> usize {
        let shard = self.slot_map().owner_of_key(words(call)[1]).0 as usize;
        run(&self.leaders[shard], call);
        self.logs[shard].borrow_mut().push(call);
        shard
    }

    fn catch_up(&self, shard: usize) {
        for call in self.logs[shard].take() {
            run(&self.followers[shard], call);
        }
    }

    fn batch(&self, calls: &[&str], pool: &Pool) -> Box<Batch> {
        let mut session = Session::new(&USERS);
        let mut round: Round<'_, _, ()> = Round::new(self, pool, |_| true);
        for args in calls.iter().map(|call| words(call)) {
            let taken = round.execute(&mut session, engine::by_name(args[0]).unwrap(), &args, ());
            assert!(matches!(taken, Taken::Batched));
        }
        round.finish(&mut session).unwrap()
    }

    /// The replies of the local replicas, up to the first command that needs a leader.
    async fn serve(&self, calls: &[&str]) -> String {
        let (mut batch, mut shown) = (self.batch(calls, &Pool::default()), Vec::new());
        while batch.read_locally(self, &self.indexes) {
            batch.await_read_indexes(self, &self.indexes).await;
        }
        let replies = Session::new(&USERS).complete(batch);
        replies.for_each(&Pool::default(), |reply| {
            shown.extend(reply.as_deref().map(show));
        });
        shown.join(" ")
    }

    /// The replies of one round that may read early, and their pending confirmation.
    fn read_early(&self, calls: &[&str]) -> (String, Option<Unconfirmed>) {
        let calls = Vec::from_iter(calls.iter().map(|call| words(call)));
        let command = |args: &[&[u8]]| engine::by_name(args[0]).unwrap();
        let preview: Preview<'_> = &|test| calls.iter().all(|args| test(command(args), args));
        let (pool, session, mut shown) = (Pool::default(), &mut Session::new(&USERS), Vec::new());
        let early = EarlyReads::new(&self.indexes, preview);
        let mut round: Round<'_, _, ()> = Round::new(self, &pool, |_| true);
        round.allow_early_reads(&early);
        for args in &calls {
            shown.push(match round.execute(session, command(args), args, ()) {
                Taken::Reply(reply) => show(&reply),
                other => format!("{other:?}"),
            });
        }
        assert!(round.rewind().is_none());
        let awaits = round.awaits_confirmation();
        drop(round);
        (shown.join(" "), awaits.then(|| early.into_unconfirmed()))
    }

    fn confirms(&self, reads: Option<Unconfirmed>) -> bool {
        finish(reads.unwrap().confirm(self, &self.indexes, 0))
    }

    fn read_all(&self, calls: &[&str]) -> String {
        finish(self.serve(calls))
    }
}

impl Replicas for Cluster {
    type Guard<'r> = Ref<'r, ShardState>;
    type Clock = At;

    fn shards(&self) -> u32 {
        self.shards
    }

    fn slot_map(&self) -> Rc<SlotMap> {
        Rc::new(SlotMap::even(self.shards))
    }

    fn unavailable(&self) -> String {
        String::new()
    }

    fn format(&self) -> Format {
        Format::LATEST
    }

    fn leads(&self, _: ShardId) -> bool {
        self.leads
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        Some(NodeId(u64::from(shard.0) + 1))
    }

    fn read(&self, shard: ShardId, freshness: Freshness) -> Option<View<'_, Self>> {
        let keyspace = self.followers[shard.0 as usize].borrow();
        let view = self.nodes[0].read_stale(keyspace, At(self.now.get()));
        (freshness != Freshness::Linearizable).then_some(view)
    }

    fn random(&self) -> u64 {
        1
    }
}

impl Timers for Cluster {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> {
        polls(10)
    }
}

impl Host for Cluster {
    async fn submit(&self, shard: ShardId, commands: Commands) -> Response {
        if commands.is_empty() {
            let state = self.followers[shard.0 as usize].borrow();
            let warm_all = || state.for_each(Db::default(), state.stamp(), &mut |it| _ = it.warm());
            let fetches = tier::attempt(warm_all).err().unwrap_or_default();
            (fetches.iter().filter(|it| it.is_shared())).for_each(tier::Fetch::run);
        }
        Response {
            ticket: Ticket(0),
            outcome: self.outcome.borrow().clone(),
            commands,
        }
    }

    async fn wait(&self, _: ShardId, _: Commands, _: impl Future<Output = ()>) -> Response {
        pending().await
    }

    async fn broadcast(&self, _: &[u8]) -> Vec<Vec<u8>> {
        let leader = self.leaders[0].borrow();
        vec![idle_time::answer(
            &leader,
            Db::default(),
            b"b",
            At(START + 60_000).now(),
        )]
    }

    fn adopt_settings(&self, _: Settings) {}

    fn routing(&self) -> Rc<SlotMap> {
        self.slot_map()
    }

    fn adopt_slots(&self, _: &SlotMap) {}
}

impl TransactionHost for Cluster {
    fn batcher(&self) -> &Batcher {
        &self.batcher
    }
}

impl ReadHost for Cluster {
    fn node(&self) -> NodeId {
        NodeId(0)
    }

    fn yield_now(&self) -> impl Future<Output = ()> {
        polls(1)
    }

    fn heartbeat(&self) -> Duration {
        Duration::from_millis(100)
    }

    async fn ask(&self, node: NodeId, question: Vec<u8>) -> Option<Vec<u8>> {
        self.questions.set(self.questions.get() + 1);
        let Some(Message::Terms(shards)) = Message::decode(&question) else {
            panic!("not a question for read indexes");
        };
        if self.hanging.borrow().contains(&node.0) {
            pending::<()>().await;
        }
        let answer = read_index::answer(&shards, |shard, freshness| {
            let (lease, state) = (
                &self.nodes[node.0 as usize],
                self.leaders[shard.0 as usize].borrow(),
            );
            match freshness {
                Freshness::Linearizable => lease.read(state, At(START)),
                _ => Some(lease.read_stale(state, At(START))),
            }
        });
        polls(1).await;
        // The follower of shard 0 lags, as it may.
        for call in self.after_answer.take() {
            self.write(call);
            self.catch_up(1);
        }
        Some(answer)
    }

    async fn applied(&self, shard: ShardId, _: u64) {
        if self.is_stuck.get() {
            pending::<()>().await;
        }
        self.catch_up(shard.0 as usize);
    }
}

#[test]
fn acknowledged_writes_are_seen() {
    let cluster = Cluster::new();
    cluster.write("set a 2");
    assert_eq!(cluster.read_all(&["get a", "exists d"]), "2 0");
    cluster.write("set b 3");
    cluster.write("del a");
    assert_eq!(cluster.read_all(&["get b", "mget a b"]), "3 Null,3");
}

#[test]
fn the_cold_values_of_all_shards_are_fetched_in_one_round_and_count_once() {
    let cluster = Cluster::new();
    cluster.catch_up(cluster.write("set d 2"));
    for follower in &cluster.followers {
        MemoryStore::attach(&mut follower.borrow_mut());
        follower.borrow_mut().relieve().unwrap();
    }
    assert_eq!(
        cluster.read_all(&["exists a", "mget b a", "get d"]),
        "1 1,1 2"
    );
    assert_eq!(cluster.questions.get(), 4, "two for each leader");
    let hits = cluster
        .followers
        .iter()
        .map(|it| it.borrow().metrics.lookups().hits);
    assert_eq!(hits.sum::<u64>(), 4);
}

#[test]
fn the_leader_gets_only_the_reads_from_a_damaged_value_on() {
    let mut cluster = Cluster::new();
    (cluster.shards, cluster.outcome) = (1, Ok(vec![Reply::Ok]).into());
    MemoryStore::attach(cluster.followers[0].get_mut()).set_damaged(true);
    cluster.followers[0].get_mut().relieve().unwrap();
    let mut served = pin!(async {
        let (pool, mut shown) = (Pool::default(), Vec::new());
        let mut batch = cluster.batch(&["exists b", "get b"], &pool);
        while batch.read_locally(&cluster, &cluster.indexes) {
            batch.await_read_indexes(&cluster, &cluster.indexes).await;
        }
        batch.submit(&cluster).await;
        let replies = Session::new(&USERS).complete(batch);
        replies.for_each(&pool, |reply| shown.extend(reply.cloned()));
        assert_eq!(shown, [Reply::ONE, Reply::Ok]);
    });
    assert!((0..100).any(|_| poll(served.as_mut()).is_ready()));
}

#[test]
fn a_later_read_of_another_shard_sees_no_earlier_moment() {
    for (write, calls, replies) in [
        ("set a 2", &["get a", "get b"][..], "2 2"),
        ("del a", &["get a", "get b"], "Null 2"),
        ("set d 2", &["get d", "get a", "get b"], "2 1 2"),
        ("set a 2", &["mget b a"], "2,2"),
        ("set a 2", &["get b", "get a", "get b"], "1 2 2"),
        // No clock shows that time has passed.
        ("set d 2", &["get a", "get b"], "1 1"),
    ] {
        let mut cluster = Cluster::new();
        cluster.indexes = ReadIndexes::for_at_least(1);
        cluster.after_answer.replace(vec!["set b 2", write]);
        assert_eq!(cluster.read_all(calls), replies, "{write}, {calls:?}");
    }
}

#[test]
fn a_follower_that_lags_leaves_reads_to_the_leader_for_a_while() {
    let cluster = Cluster::new();
    cluster.write("set a 2");
    cluster.is_stuck.set(true);
    assert_eq!(cluster.read_all(&["get b", "get a", "get b"]), "1");
    cluster.is_stuck.set(false);
    assert_eq!(cluster.read_all(&["get a", "get a"]), "");
    assert_eq!(cluster.read_all(&["get b", "get b"]), "1 1");
    cluster.now.set(START + 100);
    assert_eq!(cluster.read_all(&["get a", "get a"]), "2 2");
}

#[test]
fn a_follower_of_three_asks_only_the_leader_and_must_be_in_its_term() {
    let cluster = Cluster::new();
    cluster.hanging.replace(vec![1]);
    assert_eq!(cluster.read_all(&["get a", "get a"]), "1 1");
    assert_eq!(cluster.questions.get(), 1);
    let changes: [fn(&Cluster); 3] = [
        // The reader's replica has voted in a later term, which the old leader does not know.
        |it| it.publish(0, 2, false),
        |it| it.publish(2, 1, false),
        |it| {
            it.publish(2, 2, true);
            it.leaders[1].borrow_mut().position = Some(LogPosition { term: 2, index: 1 });
        },
    ];
    for change in changes {
        let cluster = Cluster::new();
        change(&cluster);
        assert_eq!(cluster.read_all(&["get a", "get a"]), "");
    }
}

#[test]
fn reads_need_a_majority_in_the_leaders_term() {
    // The voters, whether the reader's node leads, the nodes that hang, and those in a later term.
    for (voters, leads, hanging, later, replies) in [
        (3, true, &[1][..], &[][..], "1 1"),
        (3, true, &[], &[1], "1 1"),
        (3, true, &[1], &[2], ""),
        (3, true, &[], &[1, 2], ""),
        (5, true, &[1], &[2], "1 1"),
        (5, true, &[1], &[2, 3], ""),
        (5, false, &[1], &[3], "1 1"),
        (5, false, &[1], &[3, 4], ""),
        (5, false, &[2], &[], ""),
    ] {
        let cluster = Cluster::of(voters, leads);
        cluster.hanging.replace(hanging.to_vec());
        (later.iter()).for_each(|node| cluster.publish(*node, 2, false));
        let case = (voters, leads, hanging, later);
        assert_eq!(cluster.read_all(&["get a", "get a"]), replies, "{case:?}");
    }
}

#[test]
fn a_leader_asks_only_the_fastest_voter_until_that_hangs() {
    let cluster = Cluster::of(3, true);
    let questions = || {
        assert_eq!(cluster.read_all(&["get a"]), "1");
        cluster.questions.take()
    };
    assert_eq!([(); 3].map(|()| questions()), [2, 1, 1]);
    cluster.hanging.replace(vec![1]);
    assert_eq!([(); 3].map(|()| questions()), [2, 1, 1]);
    assert_eq!(
        (0..32).map(|_| questions()).sum::<u32>(),
        32 + 1,
        "one probe"
    );
}

#[test]
fn a_leader_reads_first_and_asks_one_question_afterwards() {
    let cluster = Cluster::of(3, true);
    let (replies, reads) = cluster.read_early(&["get a", "get b", "exists a d"]);
    assert_eq!((&replies[..], cluster.questions.get()), ("1 1 1", 0));
    assert!(cluster.confirms(reads));
    assert_eq!(cluster.questions.get(), 2, "one for each follower");
}

#[test]
fn early_replies_are_dropped_once_a_majority_has_left_the_term() {
    for (later, is_confirmed) in [(&[1][..], true), (&[1, 2], false)] {
        let cluster = Cluster::of(3, true);
        let (_, reads) = cluster.read_early(&["get a"]);
        (later.iter()).for_each(|node| cluster.publish(*node, 2, false));
        assert_eq!(cluster.confirms(reads), is_confirmed);
        let (replies, _) = cluster.read_early(&["get a"]);
        assert_eq!(replies, if is_confirmed { "1" } else { "Batched" });
    }
}

#[test]
fn only_a_leader_reads_early_and_only_if_nothing_else_follows() {
    let unready = Cluster::of(3, true);
    unready.publish(0, 1, false);
    for (cluster, calls) in [
        (Cluster::of(3, true), ["get a", "set a 2"]),
        (Cluster::of(3, true), ["get a", "mget a b"]),
        (Cluster::of(3, false), ["get a", "get a"]),
        (unready, ["get a", "get a"]),
    ] {
        let (replies, reads) = cluster.read_early(&calls);
        assert_eq!((&replies[..], reads.is_some()), ("Batched Batched", false));
    }
}

#[test]
fn a_read_that_needs_the_shard_waits_for_the_confirmation_of_those_before_it() {
    let cluster = Cluster::of(3, true);
    cluster.catch_up(cluster.write("set d 2 px 10"));
    cluster.now.set(START + 20);
    let (replies, reads) = cluster.read_early(&["get a", "get d"]);
    assert_eq!(replies, "1 Later");
    assert!(cluster.confirms(reads));
    let (replies, reads) = cluster.read_early(&["get d", "get a"]);
    assert_eq!((&replies[..], reads.is_some()), ("Batched Batched", false));
}

#[test]
fn reads_wait_for_their_confirmation_while_large_replies_do() {
    let cluster = Cluster::of(3, true);
    let reads = cluster.read_early(&["get a"]).1.unwrap();
    let mut large = Box::pin(reads.confirm(&cluster, &cluster.indexes, 4 << 20));
    assert!(poll(large.as_mut()).is_pending());
    assert_eq!(cluster.read_early(&["get a"]).0, "Batched");
    assert!(finish(large));
    assert_eq!(cluster.read_early(&["get a"]).0, "1");
}

#[test]
fn a_leaders_lease_replaces_the_majority() {
    let cluster = Cluster::of(5, false);
    cluster.hanging.replace(vec![1, 3, 4]);
    cluster.nodes[2].set(Duration::from_secs(1));
    assert_eq!(cluster.read_all(&["get a", "get a"]), "1 1");
}

#[test]
fn the_leaders_clock_judges_expiry() {
    let cluster = Cluster::new();
    cluster.write("pexpire a 5000");
    cluster.now.set(START + 3_600_000);
    assert_eq!(cluster.read_all(&["pttl a", "get a"]), "5000 1");
}

#[test]
fn single_reads_and_those_that_eviction_counts_go_to_the_leader() {
    let cluster = Cluster::new();
    assert_eq!(cluster.read_all(&["get a"]), "");
    assert_eq!(cluster.read_all(&["get a", "incr a"]), "");
    let policy = [("maxmemory-policy", Some(&b"allkeys-lru"[..]))];
    cluster.followers[1]
        .borrow_mut()
        .change_settings(&policy)
        .unwrap();
    assert_eq!(cluster.read_all(&["get a", "get a"]), "");
    assert_eq!(cluster.questions.get(), 0);
}

#[test]
fn single_reads_are_served_locally_while_several_are_in_flight() {
    let (cluster, pool) = (Cluster::new(), Pool::default());
    let [first, _second, _third] = [(); 3].map(|()| {
        let mut batch = cluster.batch(&["get a"], &pool);
        assert!(!batch.read_locally(&cluster, &cluster.indexes));
        batch
    });
    cluster.write("set a 2");
    assert_eq!(cluster.read_all(&["get a"]), "2");
    Session::new(&USERS).complete(first).for_each(&pool, |_| {});
    assert_eq!(cluster.read_all(&["get a"]), "");
}

#[test]
fn connections_share_a_question_only_until_it_is_sent() {
    let cluster = Cluster::new();
    let [mut first, mut second, mut late] =
        [(); 3].map(|()| Box::pin(cluster.serve(&["get a", "get a"])));
    assert!(poll(first.as_mut()).is_pending() && poll(second.as_mut()).is_pending());
    assert!(poll(first.as_mut()).is_pending());
    assert_eq!(cluster.questions.get(), 1);
    cluster.write("set a 2");
    assert!(poll(late.as_mut()).is_pending());
    assert_eq!(poll(first.as_mut()), Poll::Ready("1 1".into()));
    assert_eq!(poll(second.as_mut()), Poll::Ready("1 1".into()));
    assert!(poll(late.as_mut()).is_pending());
    assert_eq!(poll(late.as_mut()), Poll::Ready("2 2".into()));
    assert_eq!(cluster.questions.get(), 2);
}

#[test]
fn nobody_waits_for_a_connection_that_was_closed() {
    let cluster = Cluster::new();
    let [mut closed, mut other] = [(); 2].map(|()| Box::pin(cluster.serve(&["get a", "get a"])));
    assert!(poll(closed.as_mut()).is_pending() && poll(other.as_mut()).is_pending());
    drop(closed);
    assert_eq!(poll(other.as_mut()), Poll::Ready(String::new()));
}

#[test]
fn idle_time_is_the_least_among_the_replicas_that_have_the_same_value() {
    let (mut cluster, pool) = (Cluster::new(), Pool::default());
    cluster.shards = 1;
    let call = |call: &str, outcome: Result<i64, Refusal>| {
        cluster
            .outcome
            .replace(outcome.map(|it| vec![Reply::Integer(it)]))
            .ok();
        let (mut batch, mut reply) = (cluster.batch(&[call], &pool), None);
        assert!(poll(pin!(batch.submit(&cluster))).is_ready());
        let replies = Session::new(&USERS).complete(batch);
        replies.for_each(&pool, |it| reply = it.cloned().map(Reply::into_owned));
        reply.unwrap()
    };
    cluster.now.set(START + 5000);
    assert_eq!(call("object idletime b", Ok(60)), Reply::Integer(5));
    let refused = call("object idletime b", Err(Refusal::Busy));
    assert!(matches!(refused, Reply::Error(_)));
    assert_eq!(
        call("incr b", Ok(60)),
        Reply::Integer(60),
        "it reuses the batch"
    );
    cluster.write("set b 2");
    assert_eq!(call("object idletime b", Ok(60)), Reply::Integer(60));
}

#[test]
fn many_keys_of_several_shards_are_read_in_parts_unless_one_command_has_them() {
    let cluster = Cluster::new();
    let calls = ["get a", "get b"].repeat(10_000);
    assert!(cluster.read_all(&calls) == ["1"; 20_000].join(" "));
    assert_eq!(cluster.questions.get(), 2 * 5);
    let exists = |pairs| format!("exists{}", " a b".repeat(pairs));
    assert_eq!(cluster.read_all(&[&exists(2048)]), "4096");
    assert_eq!(cluster.read_all(&[&exists(2049)]), "");
    cluster.write("setrange a 5000000 x");
    assert_eq!(cluster.read_all(&["get b", "get a"]), "1");
}
