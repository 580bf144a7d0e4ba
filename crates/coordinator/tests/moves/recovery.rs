//! Shards fall back to each step of a move, and the tasks of a recovery follow.

use base::SlotRange;
use coordinator::reconcile::{assign, survey};
use engine::cross::handover::numbers;
use engine::cross::protocol::{COMMIT, RELEASE, commit_argument, ids_argument};
use engine::reconcile::{SUSPEND, suspension};
use keyspace::SnapshotLoader;
use node::{ResizeTask, ResizeWork};

use super::*;

const FENCE: u64 = 1 << 32;
const LOAD: &str =
    "function load #!lua~name=l\nredis.register_function('f',function()~return~1~end)";

pub(super) fn snapshot(state: &mut ShardState) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.begin_snapshot();
    while !state.snapshot_step(usize::MAX / 2, &mut bytes) {}
    bytes
}

fn load(bytes: &[u8]) -> ShardState {
    let mut loader = SnapshotLoader::new();
    loader.feed(bytes).unwrap();
    loader.finish().unwrap()
}

fn node(cluster: &Cluster) -> Node<'_> {
    Node {
        cluster,
        slots: &cluster.truth,
        moves_per_mille: 0,
        batcher: Batcher::default(),
    }
}

fn run(state: &mut ShardState, command: &'static engine::Command, argument: &[u8]) {
    let meter = engine::Meter::default();
    let context = WriteContext::new(base::Db::default(), NOW, 1, &meter);
    assert!(
        !apply(state, command, &[b"name", argument], context)
            .reply
            .is_error()
    );
}

fn move_all(node: &Node<'_>, number: u64, [from, to]: [ShardId; 2], keys: &KeyFilter) -> bool {
    let order = Move {
        number,
        from,
        to,
        range: SlotRange::ALL,
    };
    finish(move_slots(node, order, keys, number, &mut Pace::new(100))).is_ok()
}

/// Suspends the `stale` shards, and runs both tasks.
fn recover(cluster: &Cluster, stale: &[usize], hint: &SlotMap, shards: u32) -> base::Reconciled {
    let node = node(cluster);
    for shard in stale {
        run(
            &mut cluster.shards.borrow_mut()[*shard],
            &SUSPEND,
            &numbers([FENCE]),
        );
    }
    let task = |step, work| ResizeTask {
        number: FENCE + step,
        shards,
        work,
    };
    let attempt = || finish(survey(&node, task(1, ResizeWork::Survey), hint));
    let found = attempt().unwrap_or_else(|| {
        // The timeout of a batch, whose source asks its target.
        let mut all = cluster.shards.borrow_mut();
        for source in 0..all.len() {
            let leaving = all[source].locks.leaving().map(|(_, id)| id);
            for id in Vec::from_iter(leaving.filter(|id| Some(*id) != suspension(&all[source]))) {
                match all[..shards as usize][id.home.0 as usize]
                    .locks
                    .decisions
                    .get(&id)
                    .map(|it| it.time)
                {
                    Some(time) => run(&mut all[source], &COMMIT, &commit_argument(id, time)),
                    None => run(&mut all[source], &RELEASE, &ids_argument([id])),
                }
            }
        }
        drop(all);
        attempt().unwrap()
    });
    finish(assign(
        &node,
        task(2, ResizeWork::Assign),
        &found.slots,
        &Settings::default(),
    ))
    .unwrap();
    node.adopt_slots(&found.slots);
    for state in &cluster.shards.borrow()[..shards as usize] {
        assert!(state.locks.is_empty() && state.staging.bytes() == 0);
        assert_eq!(*state.slots.map(), found.slots);
    }
    found
}

/// The keys `{k}a` and `{k}b` move from shard 0 to shard 1, where one is changed and the other deleted. Returns the states of both
/// shards before each request and at the end, and the last slot map.
fn history(keys: &KeyFilter) -> ([Vec<Vec<u8>>; 2], SlotMap) {
    let cluster = Cluster::of_any_kind(1);
    let node = node(&cluster);
    node.call(&format!("mset {{k}}a 1 {{k}}b {:0300}", 1));
    cluster
        .history
        .replace(Some(vec![Vec::new(); SHARDS as usize]));
    assert!(move_all(&node, 1, [0, 1].map(ShardId), keys));
    let mut all = cluster.history.take().unwrap();
    node.call("incr {k}a");
    node.call("del {k}b");
    let states = [0, 1].map(|shard| {
        all[shard].push(snapshot(&mut cluster.shards.borrow_mut()[shard]));
        all[shard].dedup();
        all[shard].clone()
    });
    (states, cluster.truth.take())
}

#[test]
fn the_newest_owner_wins_whichever_steps_of_a_move_are_lost() {
    for keys in [KeyFilter::ALL, KeyFilter::new(Prefix::start_of(b"k"), [])] {
        let (([sources, targets], last), mut outcomes) = (history(&keys), BTreeSet::new());
        let pairs = sources
            .iter()
            .flat_map(|source| targets.iter().map(move |target| (source, target)));
        for ((source, target), hint) in
            pairs.flat_map(|it| [(it, SlotMap::default()), (it, last.clone())])
        {
            let cluster = Cluster::of_any_kind(1);
            let (states, node) = ([load(source), load(target)], node(&cluster));
            let owns = states.each_ref().map(|it| it.slots.is_for(b"k"));
            let is_healthy = [
                sources.last() == Some(source),
                targets.last() == Some(target),
            ];
            cluster.shards.borrow_mut().splice(..2, states);
            // The node remembers moves that all logs may have lost.
            node.adopt_slots(&last);
            let found = recover(
                &cluster,
                &Vec::from_iter((0..2).filter(|it| !is_healthy[*it])),
                &hint,
                2,
            );
            let (value, count) = match owns {
                _ if is_healthy[1] => (Reply::Bulk(b"2".into()), 1),
                [false, false] => (Reply::Null, 0),
                _ => (Reply::Bulk(b"1".into()), 2),
            };
            assert!(count > 0 || !found.missing.is_empty());
            assert!(!is_healthy[1] || found.missing.is_empty() && found.outdated.is_empty());
            assert!(owns != [true, false] || hint != last || !found.outdated.is_empty());
            for _ in 0..2 {
                assert_eq!(node.call("get {k}a"), value);
                let stored: usize = cluster
                    .shards
                    .borrow()
                    .iter()
                    .map(|it| it.keys_in(SlotRange::ALL))
                    .sum();
                assert_eq!(count, stored);
                assert!(move_all(&node, FENCE + 3, [0, 1].map(ShardId), &keys));
            }
            assert!(
                !move_all(&node, 2, [1, 0].map(ShardId), &keys),
                "an earlier mover is refused"
            );
            outcomes.insert(owns);
        }
        assert_eq!(outcomes.len(), 4);
    }
}

#[test]
fn the_slots_and_locks_of_a_removed_shard_are_taken_over() {
    let ([sources, _], _) = history(&KeyFilter::ALL);
    for source in &sources {
        let cluster = Cluster::of_any_kind(1);
        cluster.shards.borrow_mut()[0] = load(source);
        let found = recover(&cluster, &[0], &SlotMap::default(), 1);
        assert_eq!(found.missing.is_empty(), load(source).slots.is_whole());
        assert_eq!(node(&cluster).call("set k 1"), Reply::Ok);
    }
}

#[test]
fn a_suspended_shard_takes_no_writes_and_no_slots() {
    let mut cluster = Cluster::of_any_kind(1);
    run(
        &mut cluster.shards.borrow_mut()[0],
        &SUSPEND,
        &numbers([FENCE]),
    );
    for args in [[&b"incr"[..], b"k"], [b"function", b"flush"]] {
        let command = engine::by_name(args[0]).unwrap();
        assert!(cross::blocked(&cluster.shards.borrow()[0], command, &args).is_some());
    }
    let mut cut = coordinator::Cut::new(&node(&cluster), 1, Duration::ZERO);
    assert_eq!(finish(cut.begin(&node(&cluster))), Err(Refusal::Busy));
    cluster.latency = Duration::from_secs(1);
    assert!(!move_all(
        &node(&cluster),
        1,
        [0, 1].map(ShardId),
        &KeyFilter::ALL
    ));
    assert_eq!(
        cluster.elapsed.get(),
        cluster.latency,
        "a mover gives up at once"
    );
    let cluster = Cluster::of_any_kind(1);
    run(
        &mut cluster.shards.borrow_mut()[1],
        &SUSPEND,
        &numbers([FENCE]),
    );
    assert!(!move_all(
        &node(&cluster),
        1,
        [0, 1].map(ShardId),
        &KeyFilter::ALL
    ));
}

#[test]
fn shard_0_takes_back_a_copy_of_its_libraries_but_no_direct_change() {
    for is_copy in [true, false] {
        let cluster = Cluster::of_any_kind(1);
        let node = node(&cluster);
        assert!(move_all(&node, 1, [0, 1].map(ShardId), &KeyFilter::ALL));
        let before = snapshot(&mut cluster.shards.borrow_mut()[0]);
        node.call(LOAD);
        let mut all = cluster.shards.borrow_mut();
        match is_copy {
            true => all[0] = load(&before),
            false => run(&mut all[1], engine::by_name(b"function").unwrap(), b"flush"),
        }
        drop(all);
        recover(&cluster, &[0], &SlotMap::default(), 2);
        assert_eq!(cluster.shards.borrow()[0].scripts.libraries().len(), 1);
    }
}
