//! The properties of Bloom filters that golden scripts cannot test: memory limits, estimates and events.

use base::{Db, Timestamp};
use engine::{SHORT_BYTES, by_name, cost, growth};
use keyspace::{Budget, Classes};

use crate::in_process::InProcess;

fn words(call: &str) -> Vec<&[u8]> {
    call.split(' ').map(str::as_bytes).collect()
}

#[test]
fn a_layer_beyond_the_memory_ceiling_is_refused_without_a_change() {
    let mut process = InProcess::new(Timestamp::ZERO);
    process.keyspace.set_budget(Budget {
        hard_bytes: 10 << 20,
        ..Budget::UNLIMITED
    });
    let mut call = |call: &str| process.call(&words(call)).to_string();
    // The second layer takes 70 MB.
    call("bf.insert k error 1e-300 capacity 12 expansion 32768 items 1 2 3 4 5 6 7 8 9 10 11");
    let before = call("dump k");
    for refused in [
        "bf.madd k a b",
        "bf.reserve new 0.01 60000000",
        "bf.insert new capacity 60000000 items a",
    ] {
        assert!(call(refused).starts_with("(error) OOM"), "{refused}");
    }
    assert_eq!(call("dump k"), before);
    assert_eq!(call("exists new"), "(integer) 0");
    assert_eq!(call("bf.madd k 1 a"), "1) (integer) 0\n2) (integer) 1");
}

#[test]
fn estimates_follow_the_allocation_and_only_changes_raise_events() {
    let (mut process, db) = (InProcess::new(Timestamp::ZERO), Db::default());
    process.keyspace.events.want(Classes::ALL);
    for (call, is_long, events) in [
        ("bf.reserve big 0.01 5000000", true, "bf.reserve"),
        ("bf.reserve big 0.01 5000000", true, ""),
        ("bf.add big a", false, "bf.add"),
        ("bf.insert big capacity 5000000 items a", false, ""),
        ("bf.loadchunk big 2 x", false, "bf.loadchunk"),
        (
            "bf.insert small capacity 9000 items a b c d",
            false,
            "bf.add",
        ),
        (
            "bf.insert k error 1e-300 capacity 1 expansion 32768 items a",
            false,
            "bf.add",
        ),
        ("bf.insert small capacity 5000000 items a", true, ""),
        ("bf.add k b", true, "bf.add"),
    ] {
        let args = words(call);
        let (command, state) = (by_name(args[0]).unwrap(), &process.keyspace);
        assert_eq!(
            cost::of(command, &args, state, db) > SHORT_BYTES,
            is_long,
            "{call}"
        );
        let predicted = state.data_bytes() + growth::predict(state, command, db, &args);
        process.call(&args);
        let error = process.keyspace.data_bytes().abs_diff(predicted);
        assert!(
            !growth::is_predicted(command, &args) || error < 150,
            "{call}: {error}"
        );
        let raised = process.keyspace.events.take();
        assert_eq!(
            raised.iter().map(|it| it.event).collect::<String>(),
            events,
            "{call}"
        );
    }
}

/// As in the commit of a transaction across shards, nothing but the handler checks the budget here.
#[test]
fn many_layers_cannot_add_up_far_beyond_the_ceiling() {
    let mut process = InProcess::new(Timestamp::ZERO);
    process.keyspace.set_budget(Budget {
        hard_bytes: 0,
        ..Budget::UNLIMITED
    });
    for key in 0..20 {
        let insert = format!("bf.insert {key} error 1e-300 capacity 1 expansion 32768 items a");
        assert_eq!(process.call(&words(&insert)).to_string(), "1) (integer) 1");
        // The second layer takes 5.9 MB.
        let reply = process.call(&words(&format!("bf.add {key} b"))).to_string();
        assert_eq!(reply.starts_with("(error) OOM"), key >= 12, "{key}");
    }
    let scaling = words("bf.insert k error 1e-300 capacity 1 expansion 32768 items a b");
    assert!(growth::is_predicted(by_name(scaling[0]).unwrap(), &scaling));
}

#[test]
fn the_probes_of_a_lookup_are_limited() {
    let mut process = InProcess::new(Timestamp::ZERO);
    for (call, items, is_refused) in [
        ("bf.insert precise error 1e-300 items", 1, false),
        ("bf.mexists precise", 100, false),
        ("bf.mexists precise", 5000, true),
    ] {
        let reply = process.call(&words(&format!("{call}{}", " a".repeat(items))));
        assert_eq!(
            reply.to_string().contains("too many items"),
            is_refused,
            "{call} {items}"
        );
    }
}
