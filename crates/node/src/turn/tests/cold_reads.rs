//! Reads of values that are on disk.

use std::sync::Arc;

use base::Db;
use engine::Reply;
use keyspace::tier::testing::MemoryStore;
use keyspace::{Expiry, Lookups, ShardState};

use super::world::{At, ELECTION, REQUEST_TIMEOUT, World, commands_of, replica_id};
use crate::Order;

type Stores = Vec<Arc<MemoryStore>>;

/// Gives all replicas the cold keys `0`, `1` and so on, each with its number padded to `bytes`, and then the key `hot`.
fn fill(world: &mut World, keys: usize, bytes: usize) -> Stores {
    world.pass(ELECTION);
    let stores = world.nodes.iter_mut().map(|node| {
        let state = &mut node.env.keyspace;
        let store = MemoryStore::attach(state);
        for key in (0..keys).map(|it| it.to_string()) {
            let value = "0".repeat(bytes.saturating_sub(key.len())) + &key;
            state.set(
                Db::default(),
                key.as_bytes(),
                value.as_bytes(),
                Expiry::Clear,
            );
        }
        state.relieve().unwrap();
        state.set(Db::default(), b"hot", b"h", Expiry::Clear);
        store
    });
    stores.collect()
}

fn cold_world(nodes: usize, keys: usize, bytes: usize) -> (World, At, Stores) {
    let (mut world, leader) = World::led(nodes, nodes);
    let stores = fill(&mut world, keys, bytes);
    (world, leader, stores)
}

fn state(world: &mut World, at: At) -> &mut ShardState {
    &mut world.nodes[at].env.keyspace
}

fn bulk(text: &str) -> Reply<'_> {
    Reply::bulk(text.as_bytes())
}

fn ask_stale(world: &mut World, at: At, call: &[&str]) -> u64 {
    let mut commands = commands_of(&[call]);
    commands.allow_stale();
    world.submit(at, commands)
}

/// Runs jobs, fetches and spills until a request is answered. Returns the most memory of loaded copies.
fn serve(world: &mut World, at: At, ticket: u64) -> usize {
    let mut peak = 0;
    for _ in 0..100 {
        world.settle();
        world.run_jobs(at);
        world.run_fetches(at);
        peak = peak.max(state(world, at).tier.loaded_bytes());
        state(world, at).relieve().unwrap();
        if world.answer(ticket).is_some() {
            return peak;
        }
    }
    panic!("no answer");
}

#[test]
fn a_slow_disk_delays_only_its_request_whose_keys_are_fetched_together() {
    let (mut world, leader, stores) = cold_world(3, 3, 1);
    let follower = world.follower();
    let cold = world.ask(
        follower,
        &[&["get", "hot"], &["get", "0"], &["mget", "1", "none", "2"]],
    );
    let hot = world.ask(follower, &[&["get", "hot"]]);
    let write = world.ask(follower, &[&["set", "1", "new"]]);
    world.pass(3 * REQUEST_TIMEOUT);
    assert_eq!(world.replies(hot), [bulk("h")]);
    assert_eq!(world.replies(write), [Reply::Ok]);
    assert_eq!((world.answer(cold), stores[leader].reads()), (None, 0));
    assert_eq!(world.run_fetches(leader), 3);
    let values = Reply::Array(vec![bulk("new"), Reply::Null, bulk("2")]);
    assert_eq!(world.replies(cold), [bulk("h"), bulk("0"), values]);
    assert_eq!(
        state(&mut world, leader).metrics.lookups(),
        Lookups { hits: 5, misses: 1 }
    );
}

#[test]
fn a_read_that_stops_at_its_first_miss_gets_all_its_keys_in_one_round() {
    let (mut world, at, _) = cold_world(1, 0, 0);
    for key in ["a", "b", "c", "d", "e"] {
        world.ask(at, &[&["pfadd", key, key]]);
    }
    world.pass(REQUEST_TIMEOUT);
    state(&mut world, at).relieve().unwrap();
    let read = world.ask(
        at,
        &[&["pfcount", "a", "b", "a", "c"], &["pfcount", "d", "e"]],
    );
    world.settle();
    assert_eq!(world.run_fetches(at), 5);
    assert_eq!(world.replies(read), [3, 2].map(Reply::Integer));
}

#[test]
fn the_lease_is_checked_again_after_the_fetch() {
    let (mut world, leader, _) = cold_world(3, 1, 1);
    let read = world.ask(leader, &[&["get", "0"]]);
    world.settle();
    world.isolate(leader);
    world.now += ELECTION;
    assert_eq!(world.run_fetches(leader), 1);
    assert_eq!(world.answer(read), None);
}

#[test]
fn a_follower_fetches_for_a_stale_read_without_a_job() {
    let (mut world, _, _) = cold_world(3, 1, 1);
    let follower = world.follower();
    let read = ask_stale(&mut world, follower, &["get", "0"]);
    world.settle();
    assert_eq!(world.run_fetches(follower), 1);
    assert_eq!(world.replies(read), [bulk("0")]);
}

#[test]
fn a_script_ends_at_a_miss_and_counts_once() {
    let (mut world, at, stores) = cold_world(1, 3, 1);
    let script = "while redis.pcall('get', KEYS[1]) ~= '0' do end return redis.call('get', KEYS[2]) .. redis.call('get', '2')";
    let read = world.ask(at, &[&["eval_ro", script, "2", "0", "1"]]);
    world.settle();
    for (before, after) in [(0, 2), (2, 3), (3, 3)] {
        world.run_jobs(at);
        assert_eq!(stores[at].reads(), before, "a job has waited for the disk");
        world.run_fetches(at);
        assert_eq!(stores[at].reads(), after);
    }
    assert_eq!(world.replies(read), [bulk("12")]);
    let calls = base::lock(&state(&mut world, at).metrics.script_calls);
    assert_eq!((calls.commands["get"].calls, calls.errors.len()), (3, 0));
}

#[test]
fn reads_wait_for_spills_and_a_long_pipeline_is_answered_in_parts() {
    let (mut world, at, _) = cold_world(1, 6, 1 << 20);
    let calls = ["0", "1", "2", "3", "4"].map(|key| ["getrange", key, "-1", "-1"]);
    let pipeline = world.ask(at, &calls.each_ref().map(|it| &it[..]));
    world.settle();
    assert_eq!(world.run_fetches(at), 3);
    assert_eq!(world.replies(pipeline), ["0", "1", "2"].map(bulk));
    let read = world.ask(at, &[&["getrange", "5", "-1", "-1"]]);
    world.settle();
    assert_eq!(world.run_fetches(at), 0);
    state(&mut world, at).relieve().unwrap();
    world.settle();
    assert_eq!(world.run_fetches(at), 1);
    assert_eq!(world.replies(read), [bulk("5")]);
}

#[test]
fn a_flood_holds_one_window_of_fetches() {
    let (mut world, at, _) = cold_world(1, 1, 1 << 20);
    let reads = Vec::from_iter((0..100).map(|_| world.ask(at, &[&["getbit", "0", "2"]])));
    world.settle();
    assert_eq!(world.nodes[at].out.read_fetches.len(), 63);
    for read in reads {
        serve(&mut world, at, read);
        assert_eq!(world.replies(read), [Reply::ONE]);
    }
}

#[test]
fn a_script_or_a_sort_keeps_a_part_of_what_it_visits() {
    let (mut world, at, _) = cold_world(1, 40, 1 << 20);
    let keys = Vec::from_iter((0..40).map(|it| it.to_string()));
    let push = ["rpush", "list"]
        .into_iter()
        .chain(keys.iter().map(String::as_str));
    world.ask(at, &[&Vec::from_iter(push)]);
    world.settle();
    let script = "local sum = 0 for key = 0, 39 do sum = sum + redis.call('getrange', key, -2, -1) end return sum";
    for (call, reply) in [
        (&["eval_ro", script, "0"][..], Reply::Integer(780)),
        (
            &["sort_ro", "list", "by", "*", "alpha", "limit", "30", "1"],
            Reply::Array(vec![bulk("30")]),
        ),
    ] {
        state(&mut world, at).set_free_memory(64 << 20);
        let read = world.ask(at, &[call]);
        let peak = serve(&mut world, at, read);
        assert_eq!(world.replies(read), [reply]);
        assert!(peak < 20 << 20, "{call:?} has kept {peak} bytes");
    }
}

#[test]
fn the_next_page_of_a_list_or_stream_is_read_ahead() {
    let element = "x".repeat(5000);
    for [first, next] in [
        [
            &["lrange", "l", "10", "12"][..],
            &["lrange", "l", "13", "15"],
        ],
        [
            &["xrange", "s", "(10-0", "+", "count", "3"],
            &["xrange", "s", "(13-0", "+", "count", "3"],
        ],
        [
            &["xread", "count", "3", "streams", "s", "10"],
            &["xread", "count", "3", "streams", "s", "13"],
        ],
    ] {
        let (mut world, at, _) = cold_world(1, 0, 0);
        for id in 1..30 {
            world.ask(
                at,
                &[
                    &["rpush", "l", &element],
                    &["xadd", "s", &id.to_string(), "f", &element],
                ],
            );
            world.settle();
        }
        state(&mut world, at).relieve().unwrap();
        let read = world.ask(at, &[first]);
        serve(&mut world, at, read);
        assert_ne!(world.run_fetches(at), 0, "{first:?}");
        let read = world.ask(at, &[next]);
        world.settle();
        assert!(
            world.replies(read)[0].size_bytes() > 3 * element.len(),
            "{next:?}"
        );
    }
}

#[test]
fn a_script_pages_through_a_list_without_keeping_it() {
    let (mut world, at, _) = cold_world(1, 0, 0);
    let element = "x".repeat(1 << 20);
    for _ in 0..30 {
        world.ask(at, &[&["rpush", "l", &element]]);
        world.settle();
    }
    state(&mut world, at).relieve().unwrap();
    state(&mut world, at).set_free_memory(64 << 20);
    let script =
        "local sum = 0 for at = 0, 29 do sum = sum + #redis.call('lindex', 'l', at) end return sum";
    let read = world.ask(at, &[&["eval_ro", script, "0"]]);
    let peak = serve(&mut world, at, read);
    assert_eq!(world.replies(read), [Reply::Integer(30 << 20)]);
    assert!((1..22 << 20).contains(&peak), "{peak}");
}

#[test]
fn a_sole_copy_names_the_damaged_key() {
    let (mut world, at, stores) = cold_world(1, 1, 1);
    stores[at].set_damaged(true);
    let script = "redis.pcall('get', '0') return 1";
    let read = world.ask(
        at,
        &[
            &["get", "0"],
            &["mget", "none", "0"],
            &["eval_ro", script, "0"],
            &["exists", "0"],
        ],
    );
    serve(&mut world, at, read);
    let names_key =
        |it: &Reply<'_>| matches!(it, Reply::Error(text) if text.contains("'0' is damaged"));
    let named = Vec::from_iter(world.replies(read).iter().map(names_key));
    assert_eq!(named, [true, true, true, false]);
}

#[test]
fn a_read_of_a_damaged_value_ends_at_another_replica() {
    for is_stale in [false, true] {
        let (mut world, leader, stores) = cold_world(3, 1, 1);
        let at = if is_stale { world.follower() } else { leader };
        stores[at].set_damaged(true);
        let read = match is_stale {
            true => ask_stale(&mut world, at, &["get", "0"]),
            false => world.ask(at, &[&["get", "0"]]),
        };
        world.settle();
        assert_eq!(world.run_fetches(at), 1);
        if !is_stale {
            world.order(at, Order::Quarantine(replica_id(at)));
        }
        let fetching = |world: &World| {
            world
                .nodes
                .iter()
                .position(|it| !it.out.read_fetches.is_empty())
        };
        world.until("another replica reads it", |world| {
            fetching(world).is_some()
        });
        world.run_fetches(fetching(&world).unwrap());
        assert_eq!(world.replies(read), [bulk("0")]);
    }
}

#[test]
fn a_damaged_leader_that_stays_asks_for_retries_and_later_names_the_key() {
    let (mut world, leader, stores) = cold_world(3, 1, 1);
    stores[leader].set_damaged(true);
    let [first, second] = [(); 2].map(|()| {
        let read = world.ask(leader, &[&["get", "0"]]);
        world.settle();
        world.run_fetches(leader);
        world.pass(5 * REQUEST_TIMEOUT);
        read
    });
    assert_eq!(world.refusal(first), shard::Refusal::Busy);
    assert!(
        matches!(world.replies(second), [Reply::Error(text)] if text.contains("'0' is damaged"))
    );
}

#[test]
fn followers_load_what_the_leader_reads_again() {
    let mut world = World::new(3, 3);
    let (leader, follower) = (world.elect(), world.follower());
    fill(&mut world, 3, 1);
    world.tick();
    for call in [["get", "0"], ["get", "0"], ["get", "1"], ["type", "2"]] {
        world.ask(leader, &[&call]);
        world.settle();
        world.run_fetches(leader);
    }
    (0..2).for_each(|_| world.tick());
    assert_eq!(world.run_fetches(follower), 1);
    world.tick();
    let read = ask_stale(&mut world, follower, &["get", "0"]);
    world.settle();
    assert!(world.answer(read).is_some());
}
