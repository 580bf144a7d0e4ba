//! Replicas that cannot read a value from their disk.

use cluster_map::ReplicaStatus;
use engine::Reply;
use shard::Refusal;

use super::cold_writes::{Tiered, all_types, request};
use super::world::{At, ELECTION, replica_id};
use crate::Order;

/// Writes that read a value which cannot be fetched before they are proposed.
const UNDECLARED: [&str; 2] = [
    "eval redis.call('hset','h','b',2) 0",
    "sort o get w_* store n",
];

fn status(it: &Tiered, at: At) -> ReplicaStatus {
    it.world.nodes[at].turn.status().unwrap()
}

fn elect(it: &mut Tiered) {
    for _ in 0..100 {
        it.world.tick();
        it.settle();
    }
    it.leader = it.world.leaders()[0];
}

#[test]
fn on_a_sole_copy_commands_name_the_key_and_change_nothing() {
    let dump = "keys *;get n;hgetall h;lrange l 0 -1;lrange q 0 -1;xrange x - +;xinfo groups x";
    let before = Tiered::hot(1, &(all_types() + "rpush o 1")).run(dump);
    for (calls, key) in [
        ("incr n", "n"),
        ("getdel n", "n"),
        ("multi;get n;del none", "n"),
        ("eval redis.call('hset','h','b',2) 1 h", "h"),
        ("eval redis.call('hset','h','b',2) 0", "h"),
        ("sunionstore n s", "s"),
        ("blmove l o left left 0", "l"),
        ("sort o get w_* store n", "w_1"),
    ] {
        let mut it = Tiered::cold(1, &all_types());
        it.stores[0].damage_existing();
        it.run("rpush o 1");
        if UNDECLARED.contains(&calls) {
            it.run("get m");
        }
        let replies = format!("{:?}", it.run(calls));
        assert!(
            replies.contains(&format!("key '{key}' is damaged")),
            "{calls}: {replies:.300}"
        );
        it.stores[0].set_damaged(false);
        it.world.pass(10 * ELECTION);
        assert!(it.run(dump) == before, "{calls}");
    }
    let mut it = Tiered::cold(1, &all_types());
    it.stores[0].damage_existing();
    // The session then sends each half, so that only the read fails.
    assert_eq!(
        it.run("get n;del none"),
        [engine::cross::Halt::Divide(1).reply()]
    );
    assert_eq!(
        it.run("del h q;set n 5;incr n"),
        [Reply::Integer(2), Reply::Ok, Reply::Integer(6)]
    );
}

#[test]
fn a_sole_voter_stops_without_a_reply_if_a_logged_write_meets_damage() {
    for calls in UNDECLARED {
        let mut it = Tiered::cold(1, &all_types());
        it.stores[0].damage_existing();
        it.run("rpush o 1");
        let ticket = it.ask(calls);
        assert_eq!(it.world.nodes[0].env.failures, 1, "{calls}");
        assert!(it.world.answer(ticket).is_none(), "{calls}");
    }
}

#[test]
fn a_leader_that_meets_damage_is_quarantined_before_its_keyspace_returns() {
    let mut it = Tiered::cold(3, "set n 1");
    let old = it.leader;
    it.stores[old].damage_existing();
    let ticket = it.world.submit(old, request("incr n"));
    it.world.settle();
    it.world.run_fetches(old);
    let node = &mut it.world.nodes[old];
    let done = node.out.job.take().unwrap().run(&mut node.env.keyspace);
    assert!(done.is_open());
    node.inputs.job = Some(done);
    it.world.turn(old);
    assert!(status(&it, old).quarantined && it.world.nodes[old].turn.is_applying());
    elect(&mut it);
    assert_eq!(it.world.refusal(ticket), Refusal::Uncertain);
    assert!(
        it.world.nodes[old]
            .turn
            .shard()
            .unwrap()
            .snapshot_meta()
            .is_none()
    );
    let index = status(&it, old).damage.unwrap().sound_index;
    it.world.order(old, Order::Held(replica_id(old), index));
    assert_eq!(it.run("incr n"), [Reply::Integer(3)]);
    assert!(
        it.world.nodes[old]
            .turn
            .shard()
            .unwrap()
            .snapshot_meta()
            .is_some()
    );
}

#[test]
fn damage_that_no_write_has_met_never_retires_a_leader() {
    let mut it = Tiered::cold(3, "set n 1");
    for at in 0..3 {
        it.stores[at].damage_existing();
        let state = &it.world.nodes[at].env.keyspace;
        let extent = state.entry(base::Db::default(), b"n").unwrap().extent();
        let cause = extent.unwrap().read().unwrap_err().to_string();
        it.world.tick();
        assert_eq!(status(&it, at).damage.unwrap().cause, cause);
        it.world.order(at, Order::Retire);
        it.settle();
        assert_eq!(status(&it, at).quarantined, at != it.leader);
    }
    assert_eq!(it.run("incr other"), [Reply::ONE]);
}

#[test]
fn a_replica_serves_again_only_if_it_outranks_all_voters() {
    let mut it = Tiered::cold(3, "set n 1");
    it.run("set kept 1");
    it.stores.iter().for_each(|store| store.damage_existing());
    it.ask("incr n");
    for _ in 0..100 {
        it.world.tick();
        it.settle();
    }
    it.world.order(0, Order::Reinstate(vec![replica_id(1)]));
    it.settle();
    assert!((0..3).all(|at| status(&it, at).quarantined));
    it.world
        .order(0, Order::Reinstate(vec![replica_id(1), replica_id(2)]));
    elect(&mut it);
    assert_eq!(it.run("incr kept;del n"), [Reply::Integer(2), Reply::ONE]);
    assert!(it.world.nodes[0].out.wants_snapshot);
}

#[test]
fn a_command_that_meets_a_damaged_part_late_is_taken_back() {
    let fill = format!(
        "eval for~i=1,600~do~redis.call('rpush','q',i..string.rep('x',8000))~end 0;{}",
        "rpush q a;".repeat(2)
    );
    let mut it = Tiered::cold(1, &fill);
    // Only the last part is in memory.
    it.run("lindex q -1");
    it.stores[0].damage_existing();
    it.run("lindex q 0");
    let replies = it.run("lrem q -9 a");
    assert!(
        format!("{:?}", replies[0]).contains("key 'q' is damaged"),
        "{replies:?}"
    );
    assert_eq!(it.run("llen q"), [Reply::Integer(602)]);
}

#[test]
fn a_read_between_writes_blames_no_key_that_other_replicas_have() {
    let mut it = Tiered::cold(3, "set n 1");
    it.stores[it.leader].damage_existing();
    let ticket = it.world.submit(it.leader, request("set a 1;get n;set b 1"));
    elect(&mut it);
    assert_eq!(it.world.refusal(ticket), Refusal::Uncertain);
    assert_eq!(it.run("incr n"), [Reply::Integer(2)]);
}
