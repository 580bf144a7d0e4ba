//! The memory that one entry may take for values that spill whole.

use base::{Db, Format};
use engine::{Handler, Meter, ReadContext, by_name};
use keyspace::{Budget, Expiry, TierBudget};

use super::{Pair, estimates};
use crate::rollback::process;

/// Replicas within an entry that has 1 MiB of headroom. The keys `0` to `69` have strings of that size.
fn filled() -> Pair {
    let mut pair = Pair::new(process);
    for state in [&mut pair.hot.keyspace, &mut pair.cold.keyspace] {
        for key in (0..70).map(|it| it.to_string()) {
            state.set(
                Db::default(),
                key.as_bytes(),
                &vec![0; 1 << 20],
                Expiry::Clear,
            );
        }
        state.relieve().unwrap();
        let budget = Budget {
            hard_bytes: state.data_bytes() + (1 << 20),
            tier: Some(TierBudget {
                spillable_bytes: state.tier_sizes().spillable,
                ..TierBudget::UNLIMITED
            }),
            ..Budget::UNLIMITED
        };
        state.set_format(Format::LATEST);
        state.set_budget(budget);
    }
    pair.cold.keyspace.tier.may_block = true;
    pair
}

#[test]
fn a_script_pays_once_for_each_value_that_it_edits() {
    let mut pair = filled();
    let script = |call| format!("for i = 0, 69 do redis.call({call}) end");
    for (call, fails) in [
        ("'expire', i, 99", false),
        ("'setbit', 0, i, 1", false),
        ("'setbit', i, 0, 1", true),
    ] {
        let reply = pair.call(&["eval", &script(call), "0"]).0.to_string();
        assert_eq!(reply.contains("error"), fails, "{call}: {reply}");
    }
    let budget = Budget {
        tier: None,
        ..*pair.hot.keyspace.budget()
    };
    pair.hot.keyspace.set_budget(budget);
    let reply = pair.hot.call(&["eval", &script("'setbit', i, 0, 1"), "0"]);
    assert!(!reply.to_string().contains("error"), "{reply}");
}

#[test]
fn small_commands_load_their_large_value_once() {
    let mut pair = filled();
    let script = "for key = 0, 2 do for i = 0, 19 do
        redis.call('setbit', key, i, 1) redis.call('incr', 'n') redis.call('getbit', key, i) end end";
    let call = ["eval", script, "0"];
    assert_eq!(pair.cold.call(&call), pair.hot.call(&call));
    let reads_of_n = 59;
    assert_eq!(pair.store.reads() - reads_of_n, 3);
    let used_mib = |pair: &Pair| pair.cold.keyspace.memory_used() >> 20;
    assert_eq!(used_mib(&pair), 1);
    pair.call(&["bitop", "and", "n", "none", "5"]);
    assert!(
        pair.cold
            .keyspace
            .entry(Db::default(), b"2")
            .unwrap()
            .extent()
            .is_some()
    );
    pair.cold.keyspace.release_kept();
    assert_eq!(used_mib(&pair), 0);
}

#[test]
fn a_read_only_script_in_an_entry_keeps_few_copies() {
    let mut pair = filled();
    let script =
        "local n = 0 for i = 0, 69 do n = n + #redis.call('getrange', i, 0, 1) end return n";
    let call = ["eval_ro", script, "0"];
    assert_eq!(pair.cold.call(&call), pair.hot.call(&call));
    assert_eq!(pair.store.reads(), 70);
    assert!(pair.cold.keyspace.tier.loaded_bytes() < 20 << 20);
}

#[test]
fn too_many_sources_are_refused_without_a_read() {
    let mut pair = filled();
    let keys = Vec::from_iter((0..70).map(|it| it.to_string())).join(" ");
    let words = |call: &str| Vec::from_iter(call.split(' ').map(Vec::from));
    for name in [
        "bitop or d",
        "pfmerge d",
        "sunionstore d",
        "zinterstore d 70",
    ] {
        let call = words(&format!("{name} {keys}"));
        let args = Vec::from_iter(call.iter().map(Vec::as_slice));
        estimates(
            by_name(args[0]).unwrap(),
            &args,
            &pair.cold.keyspace,
            Db::default(),
        );
        for replica in [&mut pair.hot, &mut pair.cold] {
            assert!(replica.call(&call).to_string().contains("OOM"), "{name}");
        }
        assert_eq!(pair.store.reads(), 0, "{name}");
    }
    let calls = [
        words("del d"),
        words(&format!("pfcount {keys}")),
        words("del d"),
    ];
    for calls in [&calls[..2], &calls] {
        let replies = pair.cold.exec(calls);
        assert_eq!(replies, pair.hot.exec(calls));
        assert!(replies[1].to_string().contains("OOM"));
    }
    assert_eq!(pair.store.reads(), 0);
    let repeated = pair.say(&format!("pfmerge d 1{}", " 0".repeat(70))).0;
    assert!(repeated.to_string().contains("WRONGTYPE"), "{repeated}");
    assert_eq!(
        pair.say(&format!("del {keys}")).0.to_string(),
        "(integer) 70"
    );
}

#[test]
fn a_sort_by_more_text_than_fits_is_refused_on_all_replicas() {
    let mut pair = filled();
    let keys = Vec::from_iter((0..70).map(|it| it.to_string())).join(" ");
    let push = format!("rpush ids {keys}");
    for replica in [&mut pair.hot, &mut pair.cold] {
        replica.call(&Vec::from_iter(push.split(' ')));
        let reply = replica.call(&["sort", "ids", "by", "*", "alpha", "store", "d"]);
        assert!(reply.to_string().contains("OOM"), "{reply}");
    }
}

#[test]
fn a_sort_that_gets_fields_keeps_few_of_their_hashes() {
    let mut pair = filled();
    let long = "v".repeat(1 << 20);
    for replica in [&mut pair.hot, &mut pair.cold] {
        replica.keyspace.set_budget(Budget::UNLIMITED);
        for id in (0..70).map(|it| it.to_string()) {
            replica.call(&["hset", &format!("h{id}"), "name", &id, "long", &long]);
            replica.call(&["rpush", "ids", &id]);
        }
    }
    let (call, now) = (["sort_ro", "ids", "get", "h*->name"], pair.cold.now);
    let (args, db) = (call.map(str::as_bytes), Db::default());
    let Handler::Read(run) = by_name(args[0]).unwrap().handler else {
        panic!("it is a read");
    };
    let [hot, cold] = [&pair.hot, &pair.cold].map(|it| {
        run(
            &it.keyspace,
            &args,
            ReadContext::new(db, now, 1, &Meter::default()),
        )
    });
    assert_eq!(cold, hot);
    assert!(pair.store.reads() >= 70);
    assert!(pair.cold.keyspace.tier.loaded_bytes() < 20 << 20);
}
