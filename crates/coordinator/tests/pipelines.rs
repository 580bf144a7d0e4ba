//! A pipeline across shards gets the replies that its commands would get one by one, although it is tried as one transaction.
//!
//! Of the two shards, the first has the tag `b` and the second the tag `a`.

mod arbiter;
mod batches;
mod contenders;
mod databases;
mod speculation;

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn, ready};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use base::{Clock, Format, NodeId, Rng, ShardId, SlotMap, SlotRange, Timestamp};
use coordinator::acl::{Catalog, Users};
use coordinator::calls::Endpoint;
use coordinator::{
    Batcher, Contenders, Event, Freshness, Host, Pool, Replicas, Round, Session, Taken, Timers,
    TransactionHost, View,
};
use engine::cross::{self, Guard};
use engine::messages::Published;
use engine::{Meter, Reply, WriteContext, apply, eviction};
use keyspace::{Budget, LogPosition, Settings, ShardState};
use shard::{Commands, Refusal, Response, Ticket};

use crate::support;

const NOW: Timestamp = Timestamp::from_millis(1_750_000_000_000);
const MIB: usize = 1 << 20;

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(std::iter::empty()));
static USERS: LazyLock<Users> = LazyLock::new(|| Users::new(&CATALOG));

/// Sees each request with its shard and the name of its first command, and may refuse it.
type Fault = Box<dyn Fn(&Cluster, ShardId, &str, &Commands) -> Option<Refusal>>;

/// Shards of one replica each, without a log.
struct Cluster {
    shards: RefCell<[ShardState; 2]>,
    rng: RefCell<Rng>,
    fault: Fault,
    batcher: Batcher,
    contenders: Contenders,
    monotonic: Cell<Duration>,
    /// Ends the waits of blocked clients.
    has_timed_out: Cell<bool>,
    /// A command for shard 0 that runs when a probe first waits, and wakes it.
    pushed_in_wait: Cell<Option<&'static str>>,
    /// While this is set, shard 1 does not vote and sleeps pass at once. The value tells whether that shard has a leader.
    silence: Cell<Option<bool>>,
    /// The step that shard 1 does not answer meanwhile.
    silent_step: &'static str,
    /// Shard 1 answers a kill as it does while it runs a script that has written.
    objects_to_kill: Cell<bool>,
    last_error: RefCell<String>,
    routing: RefCell<Rc<SlotMap>>,
    transactions: Cell<usize>,
    /// The name of the first command of each request.
    requests: RefCell<Vec<&'static str>>,
    /// The size of the most replies that a batch has held at once.
    held_bytes: Cell<usize>,
    /// The calls to the leaders' node. If they are present, sleeps end when the test advances `monotonic`.
    calls: Option<Arc<Endpoint>>,
}

impl Cluster {
    fn new() -> Cluster {
        let keyspace = |shard| {
            let mut keyspace = ShardState::new(1);
            keyspace.set_stamp(NOW);
            keyspace.slots.set_initial(ShardId(shard), 2);
            keyspace
        };
        Cluster {
            shards: RefCell::new([0, 1].map(keyspace)),
            rng: RefCell::new(Rng::new(1)),
            fault: Box::new(|_, _, _, _| None),
            batcher: Batcher::default(),
            contenders: Contenders::default(),
            monotonic: Cell::default(),
            has_timed_out: Cell::new(false),
            pushed_in_wait: Cell::new(None),
            silence: Cell::new(None),
            silent_step: "prepare",
            objects_to_kill: Cell::new(false),
            last_error: RefCell::default(),
            routing: RefCell::new(Rc::new(SlotMap::even(2))),
            transactions: Cell::new(0),
            requests: RefCell::default(),
            held_bytes: Cell::new(0),
            calls: None,
        }
    }

    /// The list `{b}uploads` has that many elements of 1 MiB.
    fn with_uploads(count: usize) -> Cluster {
        let (cluster, push) = (
            Cluster::new(),
            format!("rpush {{b}}uploads {}", "x".repeat(MIB)),
        );
        (0..count).for_each(|_| drop(cluster.send(&push)));
        cluster
    }

    fn run(&self, shard: ShardId, commands: &Commands) -> Vec<Reply<'static>> {
        let keyspace = &mut self.shards.borrow_mut()[shard.0 as usize];
        let index = keyspace.position.map_or(0, |it| it.index) + u64::from(commands.has_writes());
        keyspace.position = Some(LogPosition { term: 1, index });
        let (mut guard, mut replies, mut is_halted) = (Guard::default(), Vec::new(), false);
        commands.for_each(|command, db, args| {
            let (is_write, stamp) = (command.handler.is_write(), keyspace.stamp());
            let seed = if is_write {
                1
            } else {
                self.rng.borrow_mut().draw()
            };
            let meter = Meter::default();
            let context = WriteContext::new(db, stamp, seed, &meter);
            let halt = match is_write {
                true if is_halted && cross::is_batched(command, args) => {
                    Some(cross::Halt::Again.reply())
                }
                true => guard.check(keyspace, command, args),
                false => cross::blocked(keyspace, command, args),
            };
            eviction::admit(keyspace, command, args, context);
            let reply = halt.unwrap_or_else(|| apply(keyspace, command, args, context).reply);
            if is_write {
                guard.note(command, args, &reply);
                is_halted |= engine::transient::halts_entry(Format::LATEST, command, args, &reply);
            }
            replies.push(reply);
        });
        replies
    }

    fn send(&self, calls: &str) -> Vec<String> {
        self.send_as(&mut Session::new(&USERS), calls)
    }

    fn send_as(&self, session: &mut Session, calls: &str) -> Vec<String> {
        support::finish(self, self.talk(session, calls))
    }

    /// Sends a pipeline. Each call ends with `;`, and `~` stands for a space within an argument.
    async fn talk(&self, session: &mut Session, calls: &str) -> Vec<String> {
        let (pool, mut replies) = (Pool::default(), Vec::new());
        let mut calls = calls.split_terminator(';').peekable();
        while calls.peek().is_some() {
            let mut round: Round<'_, _, ()> = Round::new(self, &pool, |_| true);
            while let Some(call) = calls.peek().filter(|_| !round.is_full()) {
                let words: Vec<String> = call.split(' ').map(|it| it.replace('~', " ")).collect();
                let args: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
                let taken = match args[0] {
                    b"multi" => round.multi(session),
                    b"exec" => round.exec(session, None).0,
                    b"publish" => {
                        round.publish(&Published::new(false, args[1], args[2]).alone(), None);
                        Taken::Batched
                    }
                    b"watch" => round.watch(session, &args),
                    b"ping" => round.reply(Reply::Simple("PONG")),
                    name => round.execute(session, engine::by_name(name).unwrap(), &args, ()),
                };
                match taken {
                    Taken::Reply(reply) => replies.push(brief(&reply)),
                    Taken::Batched => {}
                    Taken::Later => break,
                }
                calls.next();
            }
            let mut rest = round.finish(session);
            while let Some(mut batch) = rest {
                match batch.blocks() {
                    Some(_) => {
                        let timeout = poll_fn(|_| match self.has_timed_out.get() {
                            true => Poll::Ready(Reply::Simple("timeout")),
                            false => Poll::Pending,
                        });
                        batch.wait(self, timeout).await;
                    }
                    None => batch.submit(self).await,
                }
                let mut bytes = 0;
                rest = session.complete(batch).for_each(&pool, |reply| {
                    let reply = reply.unwrap();
                    bytes += reply.size_bytes();
                    if let Reply::Error(text) = reply {
                        self.last_error.replace(text.to_string());
                    }
                    replies.push(brief(reply));
                });
                self.held_bytes.set(bytes.max(self.held_bytes.get()));
            }
        }
        replies
    }
}

/// An error's code, a long string's size, or the reply itself.
fn brief(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Error(text) => text.split(' ').next().unwrap().to_owned(),
        Reply::Bulk(bytes) if bytes.len() >= MIB => format!("{}MiB", bytes.len() / MIB),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Simple(text) => (*text).to_owned(),
        Reply::Array(replies) => replies.iter().map(brief).collect::<Vec<_>>().join(" "),
        other => format!("{other:?}"),
    }
}

impl Timers for Cluster {
    fn monotonic(&self) -> Duration {
        self.monotonic.get()
    }

    async fn sleep(&self, time: Duration) {
        match self.silence.get() {
            Some(_) => self.monotonic.update(|it| it + time),
            // This is the duration of a pipeline's yield. No timeout is as short.
            None if time <= Duration::from_millis(1) => {}
            None if self.calls.is_some() => {
                let end = self.monotonic.get() + time;
                poll_fn(|_| match self.monotonic.get() < end {
                    true => Poll::Pending,
                    false => Poll::Ready(()),
                })
                .await;
            }
            None => pending().await,
        }
    }
}

impl Host for Cluster {
    fn submit(&self, shard: ShardId, commands: Commands) -> impl Future<Output = Response> {
        let name = commands.call().0.spec.name;
        self.requests.borrow_mut().push(name);
        let refusal = (self.fault)(self, shard, name, &commands);
        let mut response = Some(Response {
            ticket: Ticket(0),
            outcome: match refusal {
                Some(refusal) => Err(refusal),
                None if shard.0 == 1 && self.objects_to_kill.take() => {
                    Ok(vec![Reply::error("UNKILLABLE it has written")])
                }
                None => Ok(self.run(shard, &commands)),
            },
            commands,
        });
        // A shard that comes back answers a probe after the requests before it.
        let mut is_behind = name == "done";
        poll_fn(move |_| match self.silence.get() {
            _ if std::mem::take(&mut is_behind) => Poll::Pending,
            Some(_) if (shard.0, name) == (1, self.silent_step) => Poll::Pending,
            _ => Poll::Ready(response.take().unwrap()),
        })
    }

    fn leader_link(&self, _: ShardId) -> Option<(&Arc<Endpoint>, NodeId)> {
        Some((self.calls.as_ref()?, NodeId(1)))
    }

    fn is_led(&self, shard: ShardId) -> bool {
        shard.0 == 0 || self.silence.get() != Some(false)
    }

    async fn wait(&self, _: ShardId, commands: Commands, _: impl Future<Output = ()>) -> Response {
        let Some(call) = self.pushed_in_wait.take() else {
            return pending().await;
        };
        let args = Vec::from_iter(call.split(' ').map(str::as_bytes));
        let command = engine::by_name(args[0]).unwrap();
        self.run(
            ShardId(0),
            &Commands::at_once(command, base::Db::default(), &args),
        );
        Response {
            ticket: Ticket(0),
            outcome: Ok(vec![Reply::Ok]),
            commands,
        }
    }

    fn broadcast(&self, _: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> {
        ready(Vec::new())
    }

    fn adopt_settings(&self, _: Settings) {}

    fn db_count(&self) -> usize {
        self.shards.borrow()[0].db_count()
    }

    fn routing(&self) -> Rc<SlotMap> {
        self.routing.borrow().clone()
    }

    fn adopt_slots(&self, _: &SlotMap) {}

    fn note(&self, event: Event) {
        let is_completed = matches!(event, Event::Completed { .. });
        self.transactions
            .set(self.transactions.get() + usize::from(is_completed));
    }
}

impl TransactionHost for Cluster {
    fn batcher(&self) -> &Batcher {
        &self.batcher
    }

    fn contenders(&self) -> Option<&Contenders> {
        Some(&self.contenders)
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

impl Replicas for Cluster {
    type Guard<'r> = &'r ShardState;
    type Clock = Stopped;

    fn shards(&self) -> u32 {
        2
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

    fn leader(&self, _: ShardId) -> Option<NodeId> {
        Some(NodeId(1))
    }

    fn read(&self, _: ShardId, _: Freshness) -> Option<View<'_, Self>> {
        None
    }

    fn random(&self) -> u64 {
        self.rng.borrow_mut().draw()
    }
}

/// The replies to `count` pairs of a call that returns 1 MiB and an INCR.
fn counted(count: usize) -> Vec<String> {
    (1..=count)
        .flat_map(|number| ["1MiB".to_owned(), number.to_string()])
        .collect()
}

#[test]
fn all_popped_elements_arrive() {
    let cluster = Cluster::with_uploads(150);
    assert_eq!(
        cluster.send(&"lpop {b}uploads;incr {a}taken;".repeat(150)),
        counted(150)
    );
}

#[test]
fn large_replies_arrive_in_parts() {
    let cluster = Cluster::with_uploads(1);
    for (counter, call) in [
        "lindex {b}uploads 0",
        "lmove {b}uploads {b}uploads left right",
    ]
    .iter()
    .enumerate()
    {
        let replies = cluster.send(&format!("{call};ping;incr {{a}}{counter};ping;").repeat(200));
        let expected: Vec<_> = counted(200)
            .into_iter()
            .flat_map(|it| [it, "PONG".into()])
            .collect();
        assert_eq!(replies, expected, "{call}");
    }
    let reads = cluster.send(&"lindex {b}uploads 0;get {a}0;".repeat(200));
    assert_eq!(reads, ["1MiB", "200"].repeat(200));
    assert_eq!(cluster.held_bytes.get() / MIB, 64);
}

#[test]
fn the_replies_of_a_slow_pipeline_arrive_in_parts() {
    let mut cluster = Cluster::with_uploads(1);
    cluster.fault = Box::new(|cluster, _, _, _| {
        cluster.monotonic.update(|it| it + Duration::from_secs(1));
        None
    });
    // Such a connection's reads and writes form no transaction, so each command is a request.
    let mut session = Session::new(&USERS);
    session.no_touch = true;
    let replies = cluster.send_as(&mut session, &"lindex {b}uploads 0;incr {a}n;".repeat(20));
    assert_eq!(replies, counted(20));
    assert_eq!(cluster.held_bytes.get() / MIB, 2);
}

#[test]
fn small_replies_from_a_large_key_take_one_transaction() {
    let cluster = Cluster::with_uploads(2);
    cluster.send(&format!("lpush {{b}}uploads {}", ["x"; 200].join(" ")));
    let replies = cluster.send(&"lpop {b}uploads;set {a}last 1;".repeat(200));
    assert_eq!(replies, ["x", "Ok"].repeat(200));
    assert_eq!(cluster.transactions.get(), 1);
}

#[test]
fn a_transaction_delivers_all_replies_or_has_no_effect() {
    let cluster = Cluster::with_uploads(200);
    let exec = |count| {
        cluster
            .send(&format!(
                "multi;{}exec",
                "lpop {b}uploads;incr {a}taken;".repeat(count)
            ))
            .pop()
            .unwrap()
    };
    assert_eq!(exec(200), "EXECABORT");
    assert_eq!(
        cluster.send("llen {b}uploads;exists {a}taken"),
        ["200", "0"]
    );
    assert_eq!(exec(150), counted(150).join(" "));
}

#[test]
fn the_replies_of_speculated_commands_are_limited_too() {
    let cluster = Cluster::with_uploads(1);
    let peek = "eval redis.call('incr','{a}n')~return~redis.call('lindex',KEYS[1],0) 1 {b}uploads;";
    let replies = cluster.send(&format!("multi;{}exec", peek.repeat(200)));
    assert_eq!(replies.last().unwrap(), "EXECABORT");
    assert_eq!(cluster.send("exists {a}n"), ["0"]);
}

#[test]
fn a_stream_keeps_its_claim_order_on_the_way_to_another_shard() {
    let claimed = |calls: &str, key: &str| {
        let cluster = Cluster::new();
        for id in 1..=6 {
            cluster.send(&format!("xadd {{a}}s {id} f v"));
        }
        // All deliveries have one time. Released entries come first.
        for (group, order) in [("g", "3 1 4 2"), ("h", "2 4 3 1")] {
            cluster.send(&format!(
                "xgroup create {{a}}s {group} 0;xreadgroup group {group} c streams {{a}}s >;\
                 xclaim {{a}}s {group} d 0 {order};xnack {{a}}s {group} fail ids 2 6 5"
            ));
        }
        cluster.send(calls);
        ["g", "h"].map(|group| {
            let claim = format!("xreadgroup group {group} e claim 0 streams {key} >");
            let script = "local~ids={}~for~i,entry~in~ipairs(redis.call(unpack(ARGV))[1][2])~do~\
                          ids[i]=entry[1]:sub(1,1)~end~return~table.concat(ids)";
            let replies = cluster.send(&format!("eval {script} 1 {key} {claim}"));
            replies.concat()
        })
    };
    for (calls, key) in [
        ("ping", "{a}s"),
        ("rename {a}s {b}s", "{b}s"),
        ("renamenx {a}s {b}s", "{b}s"),
        ("copy {a}s {b}s", "{b}s"),
        ("multi;rename {a}s {b}s;copy {b}s {a}t;exec", "{a}t"),
    ] {
        let order = claimed(calls, key);
        assert_eq!(order, ["653142", "652431"], "{calls}");
    }
}

#[test]
fn maxmemory_applies_to_each_command() {
    let value = "x".repeat(1000);
    let calls =
        |key| format!("set {{b}}{key} {value};set {{a}}{key} 1;exists {{b}}{key};del {{a}}{key};");
    let calls: String = (0..10).map(calls).collect();
    let [together, apart] = [(); 2].map(|()| {
        let cluster = Cluster::new();
        cluster.shards.borrow_mut()[0].set_budget(Budget {
            refuse_bytes: 3000,
            ..Budget::UNLIMITED
        });
        cluster
    });
    // The second time, the shard is full from the start.
    for refused in [7, 10] {
        let expected: Vec<_> = calls
            .split_terminator(';')
            .flat_map(|call| apart.send(call))
            .collect();
        assert_eq!(
            expected.iter().filter(|reply| *reply == "OOM").count(),
            refused
        );
        assert_eq!(together.send(&calls), expected);
    }
}

#[test]
fn the_commands_before_an_unreachable_shard_run_and_wait_only_once() {
    let (mut cluster, waits) = (Cluster::new(), Rc::new(Cell::new(0)));
    let counter = Rc::clone(&waits);
    cluster.fault = Box::new(move |_, shard, _, commands| {
        (shard == ShardId(1)).then(|| {
            counter.set(counter.get() + usize::from(!commands.is_abandoned()));
            Refusal::Unreachable
        })
    });
    let calls = "incr b;incr a;incr b;incr a";
    assert_eq!(
        cluster.send(calls),
        ["1", "CLUSTERDOWN", "CLUSTERDOWN", "CLUSTERDOWN"]
    );
    assert_eq!(waits.get(), 1);
}

#[test]
fn a_full_disk_refuses_only_writes() {
    let mut cluster = Cluster::new();
    cluster.fault = Box::new(|_, shard, _, commands| {
        (shard == ShardId(1) && commands.has_writes()).then_some(Refusal::DiskFull)
    });
    let replies = cluster.send("incr b;exists a;incr a;get b;incr b;exists a");
    assert_eq!(replies, ["1", "0", "MISCONF", "1", "MISCONF", "0"]);
}

#[test]
fn a_full_disk_of_a_former_owner_refuses_nothing() {
    let mut cluster = Cluster::new();
    let moved = Rc::new(SlotMap::even(2).with_owner(SlotRange::ALL, ShardId(0)));
    let routing = cluster.routing();
    cluster.shards.get_mut()[0] = ShardState::new(1);
    cluster.shards.get_mut()[0].set_stamp(NOW);
    // The node learns of the move while the request is in flight.
    cluster.fault = Box::new(move |cluster, shard, _, _| {
        (shard == ShardId(1)).then(|| {
            cluster.routing.replace(Rc::clone(&moved));
            Refusal::DiskFull
        })
    });
    assert_eq!(routing.owner_of_key(b"a"), ShardId(1));
    assert_eq!(cluster.send("incr a;incr b"), ["1", "1"]);
}

#[test]
fn a_lost_vote_is_repeated_only_for_a_client_that_still_waits() {
    for (has_hung_up, reply, values) in [(false, "Ok", "1 1"), (true, "CLUSTERDOWN", "Null Null")] {
        let (mut cluster, is_first) = (Cluster::new(), Cell::new(true));
        cluster.fault = Box::new(move |_, _, name, _| {
            (name == "batch-stage" && is_first.replace(false)).then_some(Refusal::Uncertain)
        });
        let mut session = Session::new(&USERS);
        if has_hung_up {
            session.hang_up.set();
        }
        assert_eq!(cluster.send_as(&mut session, "mset a 1 b 1"), [reply]);
        assert_eq!(cluster.send("mget a b"), [values]);
    }
}

#[test]
fn randomkey_of_an_empty_database_writes_to_no_log() {
    let mut cluster = Cluster::new();
    cluster.fault = Box::new(|_, _, name, commands| {
        assert!(!commands.has_writes(), "{name}");
        None
    });
    assert_eq!(cluster.send("randomkey"), ["Null"]);
}

#[test]
fn a_home_decides_while_the_leaders_still_write_format_2() {
    let mut cluster = Cluster::new();
    (cluster.shards.get_mut().iter_mut()).for_each(|it| it.set_format(Format::V2));
    cluster.send("rpush a x y z");
    assert_eq!(cluster.send("lmove a b left left"), ["x"]);
    let requests = cluster.requests.take().join(" ");
    assert!(requests.ends_with("decide commit"), "{requests}");
    cluster.fault = Box::new(|cluster, shard, name, commands| {
        (name == "commit").then(|| {
            cluster.run(shard, commands);
            Refusal::Uncertain
        })
    });
    assert_eq!(cluster.send("multi;lpop a;lpop b;exec")[3], "UNCERTAIN");
    assert_eq!(cluster.send("llen a;llen b"), ["1", "0"]);
}

#[test]
fn reads_without_touch_stay_out_of_the_log() {
    let mut cluster = Cluster::new();
    cluster.fault = Box::new(|_, shard, _, commands| {
        assert!(shard == ShardId(1) || !commands.has_writes());
        None
    });
    let mut session = Session::new(&USERS);
    session.no_touch = true;
    let replies = cluster.send_as(&mut session, "get b;incr a;get b;incr a");
    assert_eq!(replies, ["Null", "1", "Null", "2"]);
}

#[test]
fn function_commands_wait_for_a_transaction_that_changes_libraries() {
    let load = |version| {
        format!(
            "function load replace #!lua~name=l\nredis.register_function('f',function()~return~{version}~end)"
        )
    };
    let (delete, dump) = (
        "function delete l".to_owned(),
        "multi;function dump;exec".to_owned(),
    );
    for (call, expected) in [(load(2), ["2"; 2]), (delete, ["ERR"; 2]), (dump, ["1"; 2])] {
        // The commit reaches shard 0 only once another command waits for it.
        let (mut cluster, delayed) = (Cluster::new(), Rc::new(RefCell::new(None)));
        let commit = Rc::clone(&delayed);
        cluster.fault = Box::new(move |cluster, shard, name, commands| {
            if name == "run" && shard == ShardId(0) && cluster.transactions.get() == 0 {
                commit.replace(Some(commands.copy_of_call()));
                return Some(Refusal::Busy);
            }
            if let Some(commit) = commit.borrow_mut().take_if(|_| name == "await") {
                cluster.run(shard, &commit);
            }
            None
        });
        cluster.send(&format!("multi;{};incr a;exec", load(1)));
        assert_eq!(cluster.send("get a"), ["1"]);
        let reply = cluster.send(&call).pop().unwrap();
        assert!(delayed.borrow().is_none(), "{call} did not wait: {reply}");
        let shards = if call.starts_with("multi") {
            ["b"; 2]
        } else {
            ["b", "a"]
        };
        assert_eq!(
            shards.map(|key| cluster.send(&format!("fcall f 1 {key}")).remove(0)),
            expected
        );
    }
}

#[test]
fn a_message_that_a_full_disk_refuses_leaves_the_deletes_before_it_and_all_reads_alone() {
    for shards in [1, 2] {
        let mut cluster = Cluster::new();
        cluster.routing.replace(Rc::new(SlotMap::even(shards)));
        cluster.shards.borrow_mut()[0]
            .slots
            .set_initial(ShardId(0), shards);
        assert_eq!(cluster.send("mset {b}1 x {b}2 y;publish c m"), ["Ok", "0"]);
        cluster.fault = Box::new(|_, _, _, commands| {
            let mut publishes = false;
            commands.for_each(|command, _, _| publishes |= command.spec.name == "queued-messages");
            publishes.then_some(Refusal::DiskFull)
        });
        let replies = cluster.send("del {b}1;ping;publish c m;get {b}2;del {b}2");
        assert_eq!(replies, ["1", "PONG", "MISCONF", "y", "MISCONF"]);
    }
}
