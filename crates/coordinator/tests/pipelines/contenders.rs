//! Blocked clients with the same keys are served together, and a pipeline gets past their locks.

use std::pin::{Pin, pin};
use std::task::{Context, Waker};

use engine::cross::protocol::{self, LOCK, RELEASE};
use keyspace::{Claim, Mode, TransactionId};

use super::*;

type Worker = Pin<Box<dyn Future<Output = Vec<String>>>>;
/// A client that has its reply or has disconnected is `None`.
type Workers = Rc<RefCell<Vec<Option<Worker>>>>;

fn numbers(range: std::ops::Range<usize>) -> String {
    Vec::from_iter(range.map(|it| it.to_string())).join(" ")
}

/// Sends each call on its own connection, all before the first request. Returns the replies that arrive.
fn serve(cluster: &Rc<Cluster>, workers: &Workers, calls: &[&'static str]) -> Vec<Option<String>> {
    for call in calls.iter().copied() {
        let cluster = Rc::clone(cluster);
        let worker = async move { cluster.talk(&mut Session::new(&USERS), call).await };
        workers.borrow_mut().push(Some(Box::pin(worker)));
    }
    let (mut batcher, mut replies) = (pin!(Batcher::run(&**cluster)), vec![None; calls.len()]);
    let context = &mut Context::from_waker(Waker::noop());
    for _ in 0..4 {
        for (at, reply) in replies.iter_mut().enumerate() {
            let Some(mut worker) = workers.borrow_mut()[at].take() else {
                continue;
            };
            match worker.as_mut().poll(context) {
                Poll::Ready(mut own) => *reply = own.pop(),
                Poll::Pending => workers.borrow_mut()[at] = Some(worker),
            }
        }
        let Poll::Pending = batcher.as_mut().poll(context);
    }
    workers.take();
    replies
}

#[test]
fn workers_share_a_transaction_and_keep_their_order() {
    let cluster = Cluster::new();
    cluster.send(&format!("rpush {{a}}high {}", numbers(0..30)));
    cluster.send(&format!("rpush {{b}}low {}", numbers(30..80)));
    cluster.requests.take();
    let mut calls = vec!["blpop {a}high {b}low 0"; 100];
    calls[1] = "brpop {b}low {a}high 0";
    let cluster = Rc::new(cluster);
    let replies = serve(&cluster, &Workers::default(), &calls);
    let mut expected = Vec::from_iter((0..79).map(|job| match job {
        ..30 => Some(format!("{{a}}high {job}")),
        _ => Some(format!("{{b}}low {job}")),
    }));
    expected.insert(1, Some("{b}low 79".into()));
    expected.resize(100, None);
    assert_eq!(replies, expected);
    assert_eq!(cluster.transactions.get(), 1);
    let requests = cluster.requests.take();
    let steps = requests.iter().filter(|name| **name == "step").count();
    assert!(steps < 12, "{steps}");
}

#[test]
fn nothing_is_taken_for_a_worker_that_hangs_up_before_the_decision() {
    for (moment, gone) in [("step", 0), ("step", 2), ("prepare", 0), ("prepare", 2)] {
        let (mut cluster, workers) = (Cluster::new(), Workers::default());
        cluster.send("rpush {a}high 0;rpush {b}low 1 2");
        let connections = Rc::clone(&workers);
        cluster.fault = Box::new(move |_, _, name, _| {
            if name == moment {
                connections.borrow_mut()[gone] = None;
            }
            None
        });
        let cluster = Rc::new(cluster);
        let replies = serve(&cluster, &workers, &["blpop {a}high {b}low 0"; 3]);
        let mut expected = vec![Some("{a}high 0".into()), Some("{b}low 1".into())];
        expected.insert(gone, None);
        assert_eq!(replies, expected, "{moment}");
        assert_eq!(cluster.send("lrange {b}low 0 -1"), ["2"]);
        assert!((cluster.shards.borrow().iter()).all(|it| it.locks.is_empty()));
    }
}

#[test]
fn a_refusal_reaches_all_who_have_waited_for_it() {
    let mut cluster = Cluster::new();
    cluster.fault = Box::new(|_, _, _, _| Some(Refusal::Busy));
    let cluster = Rc::new(cluster);
    let replies = serve(
        &cluster,
        &Workers::default(),
        &["blpop {a}high {b}low 0"; 300],
    );
    assert_eq!(replies, vec![Some("TRYAGAIN".to_owned()); 300]);
    assert_eq!(cluster.requests.borrow().len(), 2);
}

#[test]
fn a_shard_that_is_down_fails_only_the_workers_who_need_it() {
    // The shard is down from the start, or from its first vote on.
    for is_down in [true, false] {
        let (mut cluster, is_down) = (Cluster::new(), Cell::new(is_down));
        cluster.send("rpush {a}high 0 1 2");
        cluster.fault = Box::new(move |_, shard, name, _| match shard.0 {
            0 if is_down.get() => Some(Refusal::Unreachable),
            0 if name == "prepare" && !is_down.replace(true) => Some(Refusal::Uncertain),
            _ => None,
        });
        let mut calls = vec!["blpop {a}high {b}low 0"; 50];
        calls[0] = "blpop {b}low {a}high 0";
        let replies = serve(&Rc::new(cluster), &Workers::default(), &calls);
        let mut expected = vec![Some("CLUSTERDOWN".to_owned()); 50];
        (0..3).for_each(|job| expected[1 + job] = Some(format!("{{a}}high {job}")));
        assert_eq!(replies, expected);
    }
}

#[test]
fn workers_with_shuffled_queues_wait_once_for_a_shard_without_a_leader() {
    let (mut cluster, waits) = (Cluster::new(), Rc::new(Cell::new(0)));
    cluster.send("rpush {b}z job");
    cluster.silence.set(Some(false));
    let counted = Rc::clone(&waits);
    cluster.fault = Box::new(move |_, shard, _, commands| {
        counted.update(|it| it + u32::from(shard.0 == 1 && !commands.is_abandoned()));
        (shard.0 == 1).then_some(Refusal::Unreachable)
    });
    let calls = [
        "blpop {a}down {b}x {b}y {b}z 0",
        "blpop {b}x {a}down {b}z {b}y 0",
        "blpop {b}y {b}x {a}down {b}z 0",
        "blpop {b}y {a}down {b}x {b}z 0",
        "blpop {b}z {a}down {b}x {b}y 0",
    ];
    let replies = serve(&Rc::new(cluster), &Workers::default(), &calls);
    let mut expected = vec![Some("CLUSTERDOWN".to_owned()); 4];
    expected.push(Some("{b}z job".to_owned()));
    assert_eq!(replies, expected);
    // With all of them, and then with the first one alone.
    assert_eq!(waits.get(), 2);
}

#[test]
fn a_worker_whose_wait_ends_during_a_failed_attempt_takes_nothing_later() {
    let mut cluster = Cluster::new();
    let (workers, has_failed) = (Workers::default(), Cell::new(false));
    let connections = Rc::clone(&workers);
    // The first attempt finds nothing. In the second one, the client times out and a vote is lost.
    cluster.fault = Box::new(move |cluster, _, name, _| {
        if name != "prepare" || has_failed.replace(true) {
            return None;
        }
        cluster.has_timed_out.set(true);
        let mut worker = connections.borrow_mut()[0].take().unwrap();
        let context = &mut Context::from_waker(Waker::noop());
        assert!(worker.as_mut().poll(context).is_pending());
        connections.borrow_mut()[0] = Some(worker);
        Some(Refusal::Uncertain)
    });
    cluster.pushed_in_wait = Cell::new(Some("rpush {b}low 1"));
    let cluster = Rc::new(cluster);
    let replies = serve(&cluster, &workers, &["blpop {a}high {b}low 0"]);
    assert_eq!(replies, [Some("timeout".to_owned())]);
    assert_eq!(cluster.send("llen {b}low"), ["1"]);
}

#[test]
fn workers_get_elements_that_are_too_large_for_one_transaction() {
    let cluster = Rc::new(Cluster::with_uploads(200));
    let replies = serve(
        &cluster,
        &Workers::default(),
        &["blpop {b}uploads {a}low 0"; 200],
    );
    assert_eq!(replies, vec![Some("{b}uploads 1MiB".to_owned()); 200]);
}

#[test]
fn a_pipeline_queues_once_for_a_key_that_is_always_locked() {
    let mut cluster = Cluster::new();
    // Another transaction has the lock whenever it is needed, and ends when it is awaited.
    cluster.fault = Box::new(|cluster, shard, name, _| {
        let (id, mut claim) = (
            TransactionId {
                nonce: 1,
                home: shard,
                epoch: 0,
            },
            Claim::default(),
        );
        claim.add(Some(b"{b}queue"), Mode::Exclusive);
        let is_free = cluster.shards.borrow()[0].locks.is_empty();
        let (step, argument) = match name {
            _ if shard != ShardId(0) => return None,
            "await" | "lock" => (&RELEASE, protocol::ids_argument([id])),
            _ if is_free => (&LOCK, protocol::lock_argument(id, 1500, &claim)),
            _ => return None,
        };
        let args = [step.spec.name.as_bytes(), &argument];
        cluster.run(shard, &Commands::at_once(step, base::Db::default(), &args));
        None
    });
    let replies = cluster.send(&"rpush {b}queue x;incr {a}pushed;".repeat(500));
    let expected = (1..=500).flat_map(|number| [number.to_string(), number.to_string()]);
    assert_eq!(replies, Vec::from_iter(expected));
    assert_eq!(cluster.transactions.get(), 1);
}
