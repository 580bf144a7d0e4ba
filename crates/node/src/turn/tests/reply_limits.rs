//! Replies on a node with little free memory.

use std::sync::Arc;

use commands::cross::Halt;

use super::world::{At, World, node_id};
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
    let free_mib = |world: &World| world.nodes[at].outside.keyspace().free_memory() / MIB;
    assert_eq!(free_mib(&world), 167);
    add(&mut world, at, "a", 20);
    assert_eq!(free_mib(&world), 147);
}

/// How many of the calls, which end with `;`, the leader wants first; `None` if it has run them all without an error.
fn divided(world: &mut World, at: At, calls: &str) -> Option<usize> {
    let words = Vec::from_iter(
        calls
            .split_terminator(';')
            .map(|it| Vec::from_iter(it.split(' '))),
    );
    let stamp = |world: &World| world.nodes[at].outside.keyspace().history;
    let before = stamp(world);
    let ticket = call(world, at, &Vec::from_iter(words.iter().map(Vec::as_slice)));
    let replies = world.replies(ticket);
    assert!(!replies.iter().any(|it| it.is_error()), "{calls:.40}");
    let Halt::Divide(count) = Halt::of(&replies[0])? else {
        panic!("{calls:.40} has halted");
    };
    assert_eq!(stamp(world), before, "it has no entry");
    Some(count)
}

#[test]
fn a_request_is_divided_before_a_write_whose_reads_may_not_fit() {
    let (mut world, at) = limited();
    add(&mut world, at, "a", 20);
    // One read gets 64 MiB more than half of the free memory.
    let mget = |count| format!("mget{};incr n;", " a".repeat(count));
    assert_eq!(divided(&mut world, at, &mget(6)), None);
    assert_eq!(divided(&mut world, at, &mget(7)), Some(1));
    let expiring = "get a;expire a 99;".repeat(20);
    assert_eq!(divided(&mut world, at, &expiring), Some(22));
    for key in ["b", "c", "d", "e", "f", "g"] {
        add(&mut world, at, key, 20);
    }
    // 64 MiB and the free memory, which is 28 MiB, suffice for five replies.
    for (calls, first) in [
        ("get a;".repeat(5) + "incr n;", None),
        ("get a;".repeat(8) + "del a;", Some(8)),
        ("get a;expire a 99;".repeat(8), Some(10)),
        ("sort_ro l get *;get a;del a;".to_owned(), Some(2)),
        (
            "incr n;".to_owned() + &"get a;".repeat(6) + "del a;",
            Some(1),
        ),
        (
            "strlen a;getbit a 1;getrange a 0 9;incr n;".repeat(20),
            None,
        ),
        (
            "eval return 7 a b c d e f g;getbit a 1;incr n;".repeat(20),
            None,
        ),
    ] {
        assert_eq!(divided(&mut world, at, &calls), first, "{calls:.40}");
    }
}

#[test]
fn only_the_reads_of_most_of_a_large_list_divide_a_request() {
    let (mut world, at) = limited();
    let push = [&["rpush", "l"], &["1"; 100_000][..]].concat();
    for _ in 0..30 {
        call(&mut world, at, &[&push]);
    }
    let push = [&["rpush", "q"], &push[2..]].concat();
    for _ in 0..8 {
        call(&mut world, at, &[&push]);
    }
    call(&mut world, at, &[&["sadd", "s", "1"]]);
    call(&mut world, at, &[&["bf.reserve", "f", "0.01", "9000000"]]);
    for (calls, first) in [
        ("lrange l 0 -1;del l;".to_owned(), Some(1)),
        ("rename l m;lrange m 0 -1;del m;".to_owned(), Some(1)),
        ("copy l m;lrange m 0 -1;del m;".to_owned(), Some(1)),
        (
            "rename l m;rename m o;lrange o 0 2999999;del o;".to_owned(),
            Some(2),
        ),
        ("move l 1;lrange l 0 -1;del l;".to_owned(), Some(1)),
        ("swapdb 0 1;lrange m 0 9;del m;".to_owned(), Some(1)),
        ("sort_ro l limit 0 10;del l;".to_owned(), Some(1)),
        ("eval return 2 l m;lrange m 0 -1;del m;".to_owned(), Some(1)),
        (
            "sort s get * store m;lrange m 0 -1;del m;".to_owned(),
            Some(1),
        ),
        (
            "sort_ro q by nosort get # get # get #;del q;".to_owned(),
            Some(1),
        ),
        ("sort_ro s get # get *;incr n;".repeat(100), None),
        ("eval return 2 q j;hgetall j;incr n;".repeat(100), None),
        (
            "eval return 1 l;ttl l;lmove l p left left;lrange p 0 -1;lpop p;".repeat(100),
            None,
        ),
        ("sunionstore t s s;smembers t;del t;".repeat(100), None),
        (
            "eval return 2 l m;lrange m 0 9;hgetall h;del m;".repeat(100),
            None,
        ),
        ("srandmember s -4000000;del s;".to_owned(), Some(1)),
        ("bf.exists f a;bf.add f a;".repeat(100), None),
        ("srandmember s 4000000;incr n;".to_owned(), None),
        ("lrange l 0 1500000;incr n;".to_owned(), None),
        ("lindex l 0;llen l;lrange l 0 9;lpop l;".repeat(300), None),
    ] {
        assert_eq!(divided(&mut world, at, &calls), first, "{calls:.40}");
    }
}
