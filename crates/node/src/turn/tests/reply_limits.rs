//! Replies on a node with little free memory.

use std::sync::Arc;

use engine::cross::Halt;

use super::world::{At, World, commands_of, node_id};
use crate::NodeMemory;

const MIB: usize = 1 << 20;
/// Its guard is 151 MiB, and its hard limit 168.
const PROCESS: usize = 256 * MIB;

/// A single node with that process limit.
fn limited() -> (World, At) {
    let (mut world, at) = World::led(1, 1);
    let memory = Arc::new(NodeMemory::new(1));
    memory.note_limit(node_id(at), PROCESS);
    world.nodes[at].turn.config.forward_limit_bytes = usize::MAX / 4;
    world.nodes[at].turn.share_memory(memory);
    world.tick();
    world.tick();
    (world, at)
}

/// Runs a request without a tick.
fn call(world: &mut World, at: At, calls: &[&[&str]]) -> u64 {
    let ticket = world.ask(at, calls);
    for _ in 0..10 {
        world.settle();
        world.run_jobs(at);
    }
    ticket
}

fn add(world: &mut World, at: At, key: &str, mib: usize) {
    let last = (mib * MIB - 1).to_string();
    let ticket = call(world, at, &[&["setrange", key, &last, "x"]]);
    assert!(!world.replies(ticket)[0].is_error());
}

#[test]
fn free_memory_falls_with_each_write_between_two_ticks() {
    let (mut world, at) = limited();
    let free_mib = |world: &World| world.nodes[at].env.keyspace().free_memory() / MIB;
    assert_eq!(free_mib(&world), 167);
    add(&mut world, at, "a", 20);
    assert_eq!(free_mib(&world), 147);
}

/// Runs calls that end with `;` as a session sends them. Returns the position of the first that has halted, and its halt.
fn first_halt(world: &mut World, at: At, calls: &str) -> Option<(usize, Halt)> {
    let words =
        Vec::from_iter((calls.split_terminator(';')).map(|it| Vec::from_iter(it.split(' '))));
    let mut commands = commands_of(&Vec::from_iter(words.iter().map(Vec::as_slice)));
    commands.log_reads();
    let ticket = world.submit(at, commands);
    for _ in 0..10 {
        world.settle();
        (0..world.nodes.len()).for_each(|at| world.run_jobs(at));
    }
    let replies = world.replies(ticket);
    assert!(!replies.iter().any(|it| it.is_error()), "{calls:.40}");
    (replies.iter().enumerate()).find_map(|(position, reply)| Some((position, Halt::of(reply)?)))
}

#[test]
fn a_read_that_exceeds_its_allowance_halts_with_the_writes_behind_it() {
    // The replies of an entry may take 4 MiB.
    let (mut world, at) = limited();
    add(&mut world, at, "a", 3);
    let field = format!("hset h f {};", "x".repeat(MIB));
    let fill = format!("{field}sadd s 1;rpush l{};", " 1".repeat(100_000));
    assert_eq!(first_halt(&mut world, at, &fill), None);
    let alone = |position| Some((position, Halt::Divide(1)));
    for (calls, halt) in [
        ("mget a a;del a;".to_owned(), alone(0)),
        (
            format!("incr n;hmget h{};del h;", " f".repeat(400)),
            alone(1),
        ),
        ("rename l m;lrange m 0 -1;del m;".to_owned(), alone(1)),
        ("srandmember s -4000000;del s;".to_owned(), alone(0)),
        ("get a;expire a 99;".repeat(8), Some((3, Halt::Again))),
        ("strlen a;getrange a 0 9;incr n;".repeat(100), None),
        ("hlen h;lindex m 0;lrange m 0 9;lpop m;".repeat(300), None),
        ("srandmember s 4000000;incr n;".to_owned(), None),
    ] {
        assert_eq!(first_halt(&mut world, at, &calls), halt, "{calls:.40}");
    }
    let state = world.nodes[at].env.keyspace();
    assert_eq!(state.len(base::Db::default()), 5, "nothing was deleted");
}

#[test]
fn all_replicas_halt_the_write_behind_a_read_that_is_too_large() {
    let (mut world, leader) = World::led(3, 3);
    for (at, total) in [(leader, 1), (world.follower(), 2)] {
        let calls = "sadd s 1;incr n;srandmember s -2000000;incr n;";
        assert_eq!(
            first_halt(&mut world, at, calls),
            Some((2, Halt::Divide(1)))
        );
        world.tick();
        assert_eq!([0, 1, 2].map(|at| world.number(at, "n")), [total; 3]);
    }
}
