//! Entries that a worker applies.

use std::time::Duration;

use engine::Reply;
use engine::cross::Halt;
use keyspace::Classes;

use super::world::{At, ELECTION, REQUEST_TIMEOUT, World};
use crate::turn::{BusyThreshold, Order};

const SLOW: &[&str] = &[
    "eval",
    "redis.call('incr', 'n') for i = 1, 9999 do end return redis.call('incr', 'n')",
    "0",
];

/// Three nodes on which [`SLOW`] needs a worker; the leader and a follower.
fn world() -> (World, At, At) {
    let (mut world, leader) = World::led(3, 3);
    for node in &mut world.nodes {
        node.turn.config.apply_allowance = 10_000;
    }
    world.pass(ELECTION);
    let follower = world.follower();
    (world, leader, follower)
}

/// Finishes one job.
fn finish(world: &mut World, at: At) {
    let node = &mut world.nodes[at];
    let job = node.out.job.take().expect("a job is outstanding");
    node.inputs.job = Some(job.run(&mut node.env.keyspace));
    world.settle();
}

#[test]
fn clients_wait_and_the_leader_stays() {
    let (mut world, leader, follower) = world();
    let term = world.nodes[leader].turn.shard().unwrap().term();
    let blocked = world.ask(follower, &[&["blmove", "q", "to", "left", "left", "0"]]);
    world.settle();
    let slow = world.ask(follower, &[&["rpush", "q", "x"], SLOW]);
    world.pass(ELECTION);
    assert!(world.nodes.iter().all(|node| node.turn.is_applying()));
    let reads = [leader, follower].map(|at| world.ask(at, &[&["get", "n"]]));
    let writes = [leader, follower].map(|at| world.ask(at, &[&["set", "k", "1"]]));
    world.pass(10 * REQUEST_TIMEOUT);
    assert!(world.nodes.iter().all(|node| node.answers.is_empty()));
    // The followers are still applying, and append all the same.
    finish(&mut world, leader);
    world.pass(ELECTION);
    assert_eq!(world.replies(slow), [Reply::ONE, Reply::Integer(2)]);
    assert_eq!(world.replies(blocked), [Reply::Bulk(b"x".into())]);
    for (read, write) in reads.into_iter().zip(writes) {
        assert_eq!(world.replies(read), [Reply::Bulk(b"2".into())]);
        assert_eq!(world.replies(write), [Reply::Ok]);
    }
    assert_eq!(world.nodes[leader].turn.shard().unwrap().term(), term);
}

#[test]
fn a_leader_reads_nothing_older_than_its_followers_have() {
    let (mut world, leader, follower) = world();
    world.ask(leader, &[SLOW]);
    world.turn(leader);
    world.ask(leader, &[&["set", "k", &"v".repeat(200)], &["incr", "n"]]);
    world.pass(ELECTION);
    assert_eq!(world.nodes[follower].env.keyspace.position, None);
    finish(&mut world, follower);
    assert_eq!(world.number(follower, "n"), 3);
    // A snapshot keeps the leader between the two entries.
    world.nodes[leader].env.is_keyspace_wanted = true;
    finish(&mut world, leader);
    let read = world.ask(leader, &[&["get", "n"]]);
    world.settle();
    assert_eq!((world.number(leader, "n"), world.answer(read)), (2, None));
    world.nodes[leader].env.is_keyspace_wanted = false;
    world.settle();
    assert_eq!(world.replies(read), [Reply::Bulk(b"3".into())]);
}

#[test]
fn a_short_script_needs_no_worker() {
    let (mut world, leader, _) = world();
    let short = world.ask(leader, &[&["eval", "return redis.call('incr', 'n')", "0"]]);
    world.settle();
    assert_eq!(world.replies(short), [Reply::ONE]);
}

#[test]
fn snapshots_and_reads_go_between_two_jobs() {
    let (mut world, leader, _) = world();
    world.ask(leader, &[SLOW]);
    world.settle();
    world.ask(leader, &[SLOW]);
    let read = world.ask(leader, &[&["get", "n"]]);
    world.nodes[leader].env.is_keyspace_wanted = true;
    finish(&mut world, leader);
    assert_eq!(world.replies(read), [Reply::Bulk(b"2".into())]);
    assert!(!world.nodes[leader].turn.is_applying());
    world.nodes[leader].env.is_keyspace_wanted = false;
    world.settle();
    assert!(world.nodes[leader].turn.is_applying());
}

#[test]
fn a_failover_during_a_job_loses_no_reply() {
    let (mut world, leader, follower) = world();
    let slow = world.ask(follower, &[SLOW, &["get", "n"]]);
    world.pass(ELECTION);
    world.isolate(leader);
    world.pass(10 * REQUEST_TIMEOUT);
    assert!(matches!(world.leaders()[..], [new] if new != leader));
    finish(&mut world, follower);
    assert_eq!(
        world.replies(slow),
        [Reply::Integer(2), Reply::Bulk(b"2".into())]
    );
}

#[test]
fn results_do_not_depend_on_where_an_entry_is_suspended() {
    let body = "local seen = {} for i = 1, 4 do
        redis.call('sadd', 's', i, 'a' .. i, math.random(99)) redis.call('publish', 'c', i)
        seen[#seen + 1] = {redis.call('spop', 's'), redis.pcall('incr', 's').err, redis.call('hgetall', 'h')}
        pcall(coroutine.wrap(function() redis.call('sunionstore', 'u', 's') redis.call('hincrby', 'h', 'f', 1) end))
        string.gsub('ab', '.', function(c) redis.call('append', 't', c .. os.clock()) end)
        redis.call('select', i % 2) redis.setresp(3)
        end return seen";
    let library = format!("#!lua name=l\nredis.register_function('f', function() {body} end)");
    let run = |allowance| {
        let (mut world, at) = World::led(1, 1);
        world.ask(at, &[&["function", "load", &library]]);
        world.settle();
        world.run_jobs(at);
        world.nodes[at].turn.config.apply_allowance = allowance;
        world.want_notices(at, Classes::of_bits(u32::MAX));
        let tickets = [
            world.ask(at, &[&["incr", "n"], &["get", "n"], &["fcall", "f", "0"]]),
            world.ask(at, &[&["eval", body, "0"], &["get", "t"], &["incr", "n"]]),
        ];
        world.settle();
        let was_suspended = world.nodes[at].turn.is_applying();
        world.run_jobs(at);
        let replies = tickets.map(|ticket| world.replies(ticket).to_vec());
        assert!(
            !replies.iter().flatten().any(Reply::is_error),
            "{replies:?}"
        );
        let (node, mut state) = (&mut world.nodes[at], Vec::new());
        node.env.keyspace.begin_snapshot();
        while !node.env.keyspace.snapshot_step(usize::MAX, &mut state) {}
        (
            was_suspended,
            (replies, state, format!("{:?}", node.out.notices)),
        )
    };
    let (_, expected) = run(usize::MAX);
    for allowance in (0..).step_by(173) {
        let (was_suspended, found) = run(allowance);
        assert_eq!(found, expected, "allowance {allowance}");
        if !was_suspended {
            assert!(allowance > 10_000);
            break;
        }
    }
}

#[test]
fn a_low_threshold_shortens_the_slice_and_waits_for_no_tick() {
    let (mut world, leader, _) = world();
    let script = ["eval", "for i = 1, 2e6 do end", "0"];
    for (millis, is_low) in [(5000, false), (10, true)] {
        let (time, refuses) = (Duration::from_millis(millis), true);
        world.order(
            leader,
            Order::BusyThreshold(BusyThreshold { time, refuses }),
        );
        let ticket = world.ask(leader, &[&script]);
        world.settle();
        let next_turn = world.nodes[leader].out.next_turn;
        assert_eq!(next_turn, is_low.then_some(world.now + time));
        finish(&mut world, leader);
        let halt = Halt::split_off(&mut world.replies(ticket).to_vec());
        assert_eq!(halt.is_some(), is_low);
        world.pass(ELECTION);
    }
}
