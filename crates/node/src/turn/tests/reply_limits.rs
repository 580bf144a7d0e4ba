//! Replies on a node with little free memory.

use std::sync::Arc;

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
