//! The requests of several connections share a batch, and each gets the replies that it would get alone.

use std::future::poll_fn;
use std::task::Poll;

use engine::cross::commit::SEAL;
use engine::cross::protocol::{self, FORGET, LOCK, RELEASE};
use keyspace::{Claim, Mode, TransactionId};

use super::*;

const OTHER: TransactionId = TransactionId {
    nonce: 1,
    home: ShardId(0),
    epoch: 0,
};

impl Cluster {
    /// Each connection sends its pipeline at the same moment.
    fn send_all(&self, sessions: &mut [Session], pipelines: &[String]) -> Vec<String> {
        let talk = |(session, calls): (_, _)| (Box::pin(self.talk(session, calls)), None);
        let pipelines = pipelines.iter().map(String::as_str);
        let mut all: Vec<_> = sessions.iter_mut().zip(pipelines).map(talk).collect();
        let replies = poll_fn(|context| {
            for (talk, replies) in all.iter_mut().filter(|it| it.1.is_none()) {
                if let Poll::Ready(new) = talk.as_mut().poll(context) {
                    *replies = Some(new.join(" "));
                }
            }
            let replies: Option<Vec<_>> = all.iter().map(|it| it.1.clone()).collect();
            replies.map_or(Poll::Pending, Poll::Ready)
        });
        support::finish(self, replies)
    }

    /// The names of the requests since the last call.
    fn requests(&self) -> String {
        self.requests.take().join(" ")
    }

    fn step(&self, shard: u32, step: &engine::Command, argument: &[u8]) {
        let args = [step.spec.name.as_bytes(), argument];
        let commands = Commands::at_once(step, base::Db::default(), &args);
        self.run(ShardId(shard), &commands);
    }

    fn is_unlocked(&self) -> bool {
        self.shards.borrow().iter().all(|it| it.locks.is_empty())
    }
}

fn sessions(count: usize) -> Vec<Session> {
    (0..count).map(|_| Session::new(&USERS)).collect()
}

#[test]
fn all_connections_share_two_rounds_even_with_the_same_keys() {
    let cluster = Cluster::new();
    let pipelines = vec!["incr a;incr b;mset a 0 {b}x 1;multi;incr b;get a;exec".to_owned(); 20];
    let expected =
        (0..20).map(|at| format!("1 {} Ok Ok Queued Queued {} 0", 2 * at + 1, 2 * at + 2));
    let replies = cluster.send_all(&mut sessions(20), &pipelines);
    assert_eq!(replies, Vec::from_iter(expected));
    assert_eq!(cluster.requests(), "batch-stage batch-stage run run");
    assert!(cluster.is_unlocked());
}

#[test]
fn after_a_slow_round_a_batch_waits_for_the_members_of_the_last_unless_they_are_few() {
    for (clients, round_ms, waits) in [(16, 5, true), (16, 1, false), (4, 5, false)] {
        let mut cluster = Cluster::new();
        cluster.fault = Box::new(move |cluster, _, _, _| {
            (cluster.monotonic).update(|it| it + Duration::from_millis(round_ms) / 2);
            None
        });
        let (mut sessions, mut talks) = (sessions(2 * clients), Vec::new());
        let (mut sessions, mut batcher) = (sessions.iter_mut(), Box::pin(Batcher::run(&cluster)));
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        let mut commits_with = |count| {
            for session in sessions.by_ref().take(count) {
                let mut talk = Box::pin(cluster.talk(session, "mset a 1 b 1"));
                assert!(talk.as_mut().poll(context).is_pending());
                talks.push(talk);
            }
            if cluster.batcher.has_work() {
                let Poll::Pending = batcher.as_mut().poll(context);
            }
            cluster.requests() == "batch-stage batch-stage run run"
        };
        assert!(commits_with(clients));
        assert_eq!(commits_with(1), !waits);
        assert!(commits_with(clients - 1));
    }
}

#[test]
fn a_locked_key_holds_back_only_the_rest_of_its_own_pipeline() {
    let (mut cluster, mut claim) = (Cluster::new(), Claim::default());
    claim.add(Some(b"{b}locked"), Mode::Exclusive);
    cluster.step(0, &LOCK, &protocol::lock_argument(OTHER, 1500, &claim));
    let seen = Rc::new(RefCell::new(Vec::new()));
    let before_release = Rc::clone(&seen);
    cluster.fault = Box::new(move |cluster, _, name, _| {
        if name == "await" {
            let keys = ["{a}before", "{a}after", "{a}other"].map(str::as_bytes);
            let shard = &cluster.shards.borrow()[1];
            before_release.replace(
                keys.map(|key| shard.entry(base::Db::default(), key).is_some())
                    .into(),
            );
        }
        if name == "await" {
            cluster.step(0, &RELEASE, &protocol::ids_argument([OTHER]));
        }
        None
    });
    let pipelines = [
        "incr {a}before;incr {b}locked;incr {a}after;incr b",
        "incr {a}other;incr b;incr {a}other",
    ];
    let replies = cluster.send_all(&mut sessions(2), &pipelines.map(String::from));
    assert_eq!(replies, ["1 1 1 2", "1 1 2"]);
    assert_eq!(*seen.borrow(), [true, false, true]);
}

fn hold_hot_key(cluster: &Cluster) {
    let mut claim = Claim::default();
    claim.add(Some(b"{b}hot"), Mode::Exclusive);
    cluster.step(0, &LOCK, &protocol::lock_argument(OTHER, 1500, &claim));
}

/// Another transaction holds `{b}hot` until someone waits in its queue.
fn with_hot_key() -> Cluster {
    let mut cluster = Cluster::new();
    hold_hot_key(&cluster);
    cluster.fault = Box::new(|cluster, _, name, _| {
        if name == "await" && cluster.requests.borrow().contains(&"lock") {
            cluster.step(0, &RELEASE, &protocol::ids_argument([OTHER]));
        }
        None
    });
    cluster
}

#[test]
fn the_clients_of_a_hot_key_queue_for_it_as_one_transaction() {
    let cluster = with_hot_key();
    let pipelines = Vec::from_iter((0..20).map(|at| format!("mset {{b}}hot {at} a {at}")));
    assert_eq!(cluster.send_all(&mut sessions(20), &pipelines), ["Ok"; 20]);
    let requests = cluster.requests();
    let queued = "lock await lock prepare prepare run run";
    assert_eq!(&requests[requests.find("lock").unwrap()..], queued);
    assert_eq!(cluster.send("mget {b}hot a"), ["19 19"]);
    assert!(cluster.is_unlocked());
}

#[test]
fn a_key_that_stays_locked_fails_only_its_own_clients_in_a_shared_queue() {
    let (cluster, mut claim) = (with_hot_key(), Claim::default());
    claim.add(Some(b"{a}stuck"), Mode::Exclusive);
    cluster.step(1, &LOCK, &protocol::lock_argument(OTHER, 1500, &claim));
    let pipelines = ["mset {b}hot 1 a 1", "mset b 2 {a}stuck 2"].map(String::from);
    let replies = cluster.send_all(&mut sessions(2), &pipelines);
    assert_eq!(replies, ["Ok", "TRYAGAIN"]);
    assert_eq!(cluster.send("mget {b}hot a b"), ["1 1 Null"]);
}

#[test]
fn a_shared_queue_leaves_out_a_client_that_has_timed_out() {
    let (mut cluster, mut sessions) = (with_hot_key(), sessions(2));
    let (release, hang_up) = (cluster.fault, sessions[1].hang_up.clone());
    cluster.fault = Box::new(move |cluster, shard, name, commands| {
        if name == "await" {
            cluster.monotonic.update(|it| it + Duration::from_secs(1));
            hang_up.give_up();
            hang_up.set();
        }
        release(cluster, shard, name, commands)
    });
    let pipelines = ["mset {b}hot 1 a 1", "mset {b}hot 2 {a}late 2"].map(String::from);
    let replies = cluster.send_all(&mut sessions, &pipelines);
    assert_eq!(replies, ["Ok", "CLUSTERDOWN"]);
    assert_eq!(cluster.send("mget {b}hot {a}late"), ["1 Null"]);
}

#[test]
fn a_shared_queue_lets_its_clients_go_if_a_leader_does_not_answer() {
    let mut cluster = with_hot_key();
    let (release, has_frozen) = (cluster.fault, Cell::new(false));
    cluster.silent_step = "lock";
    cluster.fault = Box::new(move |cluster, shard, name, commands| {
        match (shard.0, name) {
            (1, "lock") if !has_frozen.replace(true) => cluster.silence.set(Some(true)),
            // Only a client that has left the queue sends these.
            (_, "batch-stage" | "done") => cluster.silence.set(None),
            _ => {}
        }
        release(cluster, shard, name, commands)
    });
    let pipelines = ["mset {b}hot 1 a 1", "mset {b}hot 1 {a}other 1"].map(String::from);
    assert_eq!(cluster.send_all(&mut sessions(2), &pipelines), ["Ok"; 2]);
    assert!(cluster.is_unlocked());
}

#[test]
fn a_transaction_queues_for_no_lock_while_one_of_its_shards_has_no_leader() {
    let mut cluster = with_hot_key();
    cluster.silence.set(Some(false));
    cluster.fault = Box::new(|_, shard, name, _| {
        (shard == ShardId(1) && !name.starts_with("batch")).then_some(Refusal::Unreachable)
    });
    cluster.requests();
    assert_eq!(cluster.send("mget {b}hot a"), ["CLUSTERDOWN"]);
    let requests = cluster.requests();
    assert!(!requests.contains("lock"), "{requests}");
}

#[test]
fn a_read_outwaits_a_lock_if_the_disk_is_too_full_to_queue() {
    for (read, expected) in [("get {b}hot", "Null"), ("mget {b}hot a", "Null Null")] {
        let mut cluster = with_hot_key();
        cluster.silence.set(Some(true));
        cluster.fault = Box::new(|cluster, _, name, commands| {
            if cluster.monotonic.get() > Duration::from_secs(1) {
                cluster.step(0, &RELEASE, &protocol::ids_argument([OTHER]));
            }
            // Each lock that it waits for is followed by another.
            if name == "await" {
                cluster.step(0, &RELEASE, &protocol::ids_argument([OTHER]));
            } else if cluster.monotonic.get() <= Duration::from_secs(1) {
                hold_hot_key(cluster);
            }
            commands.has_writes().then_some(Refusal::DiskFull)
        });
        assert_eq!(cluster.send(read), [expected]);
    }
}

#[test]
fn reads_begin_with_their_locks_for_a_while_after_a_slow_one_has_lost() {
    let mut cluster = Cluster::new();
    // The reads of this client join no batch.
    let mut session = Session::new(&USERS);
    session.no_touch = true;
    cluster.fault = Box::new(|cluster, _, name, _| {
        if name == "validate" && cluster.monotonic.get().is_zero() {
            cluster.monotonic.set(Duration::from_secs(1));
            let set = engine::by_name(b"set").unwrap();
            let set = Commands::at_once(set, base::Db::default(), &[b"set", b"b", b"1"]);
            cluster.run(ShardId(0), &set);
        }
        None
    });
    for (seconds, locks_first) in [(0, false), (4, true), (6, false)] {
        cluster.monotonic.set(Duration::from_secs(seconds));
        assert_eq!(cluster.send_as(&mut session, "mget a b"), ["Null 1"]);
        let requests = cluster.requests();
        assert_eq!(requests.starts_with("lock"), locks_first, "{requests}");
    }
}

#[test]
fn of_two_transactions_that_watch_and_write_one_key_one_fails() {
    let (cluster, mut sessions) = (Cluster::new(), sessions(3));
    for (session, key) in sessions.iter_mut().zip(["a", "a", "{a}own"]) {
        cluster.send_as(session, &format!("watch {key}"));
    }
    let replies = cluster.send_all(
        &mut sessions,
        &vec!["multi;incr a;incr b;exec".to_owned(); 3],
    );
    let replies = replies.iter().map(|it| &it["Ok Queued Queued ".len()..]);
    assert_eq!(Vec::from_iter(replies), ["1 1", "NullArray", "2 2"]);
}

#[test]
fn reads_take_one_round_and_no_entry() {
    let cluster = Cluster::new();
    cluster.send("mset a 1 b 2");
    cluster.send("mget a b");
    cluster.send("set {a}other 1");
    cluster.requests();
    let replies = cluster.send_all(
        &mut sessions(20),
        &vec!["get a;get b;mget b a {a}none".to_owned(); 20],
    );
    assert_eq!(replies, ["1 2 2 1 Null"; 20]);
    assert_eq!(cluster.requests(), "batch-read batch-read");
}

#[test]
fn a_write_between_the_reads_of_two_shards_is_seen_whole_or_not_at_all() {
    for (write, expected) in [("set", "2 2"), ("del", "Null Null")] {
        let (mut cluster, is_armed) = (Cluster::new(), Rc::new(Cell::new(false)));
        cluster.send("mset a 1 b 1");
        cluster.send("mget a b");
        is_armed.set(true);
        cluster.fault = Box::new(move |cluster, shard, _, _| {
            if shard == ShardId(1) && is_armed.replace(false) {
                for (shard, key) in [(0, b"b"), (1, b"a")] {
                    let command = engine::by_name(write.as_bytes()).unwrap();
                    let args = [write.as_bytes(), key, b"2"];
                    cluster.run(
                        ShardId(shard),
                        &Commands::at_once(command, base::Db::default(), &args),
                    );
                }
            }
            None
        });
        assert_eq!(cluster.send("mget a b"), [expected]);
    }
}

#[test]
fn no_key_is_locked_for_a_shard_that_is_known_to_be_silent() {
    let mut cluster = Cluster::new();
    cluster.fault =
        Box::new(|_, shard, _, _| (shard == ShardId(1)).then_some(Refusal::Unreachable));
    assert_eq!(cluster.send("mset a 1 b 1"), ["CLUSTERDOWN"]);
    assert!(cluster.is_unlocked());
    cluster.requests();
    for (calls, requests) in [
        ("mset a 1 b 1", "done"),
        ("incr {b}n;incr a;incr {b}n;incr a", "incr incr"),
        ("multi;incr a;append b x;strlen b;exec", "done"),
    ] {
        assert_eq!(cluster.send(calls).pop().unwrap(), "CLUSTERDOWN");
        assert_eq!(cluster.requests(), requests);
    }
    cluster.fault = Box::new(|_, _, _, _| None);
    assert_eq!(cluster.send("mset a 1 b 1;mget a b"), ["Ok", "1 1"]);
}

#[test]
fn an_arbiter_without_clients_notices_that_a_silent_shard_is_back() {
    let (mut cluster, mut mset) = (Cluster::new(), Vec::new());
    let id = engine::by_name(b"mset").unwrap().id;
    engine::log::encode(
        &mut mset,
        id,
        base::Db::default(),
        &[b"a", b"1", b"b", b"1"],
    );
    let forward = |cluster: &Cluster| {
        support::finish(cluster, Batcher::arbitrate(cluster, (1, 0), None, &mset));
        let mut turns = 0..2;
        let idle = poll_fn(|_| turns.next().map_or(Poll::Ready(()), |_| Poll::Pending));
        support::finish(cluster, idle);
        cluster.requests()
    };
    cluster.fault =
        Box::new(|_, shard, _, _| (shard == ShardId(1)).then_some(Refusal::Unreachable));
    assert_eq!(forward(&cluster), "batch-stage batch-stage release");
    cluster.fault = Box::new(|_, _, _, _| None);
    assert_eq!(forward(&cluster), "done");
    assert_eq!(forward(&cluster), "batch-stage batch-stage run run");
}

#[test]
fn a_transaction_that_queues_keeps_no_lock_while_another_shard_is_busy() {
    let mut cluster = with_hot_key();
    let (release, has_frozen) = (cluster.fault, Cell::new(false));
    cluster.silent_step = "lock";
    cluster.fault = Box::new(move |cluster, shard, name, commands| {
        match (shard.0, name) {
            (1, "lock") if !has_frozen.replace(true) => cluster.silence.set(Some(true)),
            (0, "release") => cluster.silence.set(None),
            _ => {}
        }
        release(cluster, shard, name, commands)
    });
    let replies = cluster.send("multi;incr {b}hot;incr a;exec");
    assert_eq!(replies.last().unwrap(), "1 1");
    assert!(cluster.is_unlocked());
}

#[test]
fn a_lost_decision_is_asked_for_again_and_repeated_only_if_it_was_never_made() {
    for calls in [
        "incr a;incr b;incr a",
        "multi;incr a;incr b;rename a {b}a;rename {b}a a;incr a;exec",
    ] {
        for (has_arrived, is_forgotten) in [(false, false), (true, false), (true, true)] {
            let (mut cluster, lost) = (Cluster::new(), Cell::new(0));
            cluster.fault = Box::new(move |cluster, shard, name, commands| {
                (name == "run" && lost.get() & 1 << shard.0 == 0).then(|| {
                    lost.set(lost.get() | 1 << shard.0);
                    if has_arrived {
                        cluster.run(shard, commands);
                    }
                    if is_forgotten {
                        let id = protocol::ids(commands.call().2[1]).next();
                        cluster.step(shard.0, &FORGET, &protocol::ids_argument(id));
                    }
                    Refusal::Uncertain
                })
            });
            let last = cluster.send(calls).pop().unwrap();
            assert_eq!(
                last.rsplit(' ').next(),
                Some(if is_forgotten { "UNCERTAIN" } else { "2" })
            );
            assert_eq!(cluster.send("mget a b"), ["2 1"], "{calls}");
            assert!(cluster.is_unlocked());
        }
    }
}

#[test]
fn a_transaction_in_doubt_holds_back_only_the_expiry_of_its_own_keys() {
    let mut cluster = Cluster::new();
    for (key, ms) in [("{b}early", 100), ("b", 200), ("{b}late", 300)] {
        cluster.send(&format!("set {key} 1 px {ms}"));
    }
    // Shard 0 is sealed, and shard 1 may have decided.
    cluster.fault = Box::new(|_, shard, name, _| match name {
        "run" => Some(Refusal::Uncertain),
        "seal" if shard == ShardId(1) => Some(Refusal::Unreachable),
        _ => None,
    });
    assert_eq!(
        cluster.send("multi;incr a;incr b;exec").pop().unwrap(),
        "UNCERTAIN"
    );
    let shard = &mut cluster.shards.borrow_mut()[0];
    shard.set_stamp(Timestamp::from_millis(NOW.millis() + 250));
    assert_eq!(shard.sweep(10), 1);
    let is_there = |state: &mut ShardState| state.entry(base::Db::default(), b"b").is_some();
    assert!(shard.at_time(NOW, is_there));
}

#[test]
fn a_batch_counts_what_its_own_writes_make_of_a_key() {
    let hgetex = format!("hgetex b fields 100 {};incr a;", ["f"; 100].join(" "));
    for (stored, calls) in [
        (
            "rpush b x",
            "del b;incr a;setrange b 100000000 x;incr a".to_owned(),
        ),
        (
            "del b",
            format!("hset b f {};incr a;{hgetex}", "x".repeat(200_000)),
        ),
        (
            "del b",
            format!("setrange b 8000000 x;{}", "incr a;get b;".repeat(3)),
        ),
        (
            &format!(
                "hset b f {} {}",
                "x".repeat(MIB),
                Vec::from_iter((0..2000).map(|it| it.to_string())).join(" ")
            ),
            "incr a;hget b f;".repeat(20),
        ),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(stored);
        cluster.fault = Box::new(|cluster, shard, name, commands| {
            let is_batch =
                cluster.requests.borrow().iter().rfind(|it| **it != "run") == Some(&"batch-stage");
            if name == "run" && is_batch {
                let replies = cluster.run(shard, commands);
                let stored = cluster.shards.borrow()[0].data_bytes();
                assert!(replies[0].size_bytes() <= 8 * MIB && stored <= 8 * MIB);
                return Some(Refusal::Uncertain);
            }
            None
        });
        cluster.send(&calls);
        assert!(cluster.requests().contains("batch-stage run"));
    }
}

#[test]
fn reads_are_batched_again_once_their_shard_answers() {
    let mut cluster = Cluster::new();
    cluster.fault =
        Box::new(|_, _, name, _| (name == "batch-read").then_some(Refusal::Unreachable));
    assert_eq!(cluster.send("mget a b"), ["Null Null"]);
    cluster.fault = Box::new(|_, _, _, _| None);
    cluster.requests();
    cluster.send("mget a b");
    assert!(cluster.requests().starts_with("batch-read"));
}

#[test]
fn a_read_that_has_queued_for_its_locks_ends_in_one_round_and_keeps_its_place_after_a_seal() {
    let (mut cluster, mut claim) = (Cluster::new(), Claim::default());
    cluster.send("mset a 1 b 2");
    claim.add(Some(b"b"), Mode::Exclusive);
    let mut lock = protocol::lock_argument(OTHER, 1500, &claim);
    lock.push(1);
    cluster.step(0, &LOCK, &lock);
    cluster.fault = Box::new(|cluster, _, name, _| {
        if name == "await" {
            (0..2).for_each(|shard| cluster.step(shard, &SEAL, &protocol::ids_argument([OTHER])));
        }
        None
    });
    cluster.requests();
    assert_eq!(cluster.send("mget a b"), ["1 2"]);
    let requests = cluster.requests();
    let queued = "batch-read lock await lock decide decide";
    assert!(requests.ends_with(queued), "{requests}");
    assert!(cluster.is_unlocked());
}
