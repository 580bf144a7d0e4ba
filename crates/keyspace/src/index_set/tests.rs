use search::Work;
use search::index::{Order, Selection, Statistics};
use search::query::QueryOptions;

use super::*;
use crate::indexes::{definitions, follow, follow_in_transaction, upkeep};
use crate::tier::testing::MemoryStore;
use crate::{Absent, Expiry, ShardState};

fn define(state: &mut ShardState, name: &str, arguments: &str) {
    let args = Vec::from_iter(arguments.split(' ').map(str::as_bytes));
    let (name, definition) = (
        definitions::setting_of_index(name),
        definitions::encode(&args),
    );
    state
        .change_settings(&[(&name, Some(&definition))])
        .unwrap();
}

/// Runs the upkeep until it is done, with its fetches.
fn settle(state: &mut ShardState) {
    for _ in 0..1000 {
        let upkeep = upkeep(state, || 7);
        upkeep.fetches.iter().for_each(crate::tier::Fetch::run);
        if !upkeep.has_more {
            return;
        }
    }
    panic!("the upkeep does not end");
}

type Change = fn(&mut ShardState);

fn indexed() -> ShardState {
    let mut state = ShardState::new(1);
    define(&mut state, "i", "PREFIX 2 d: d:sub: SCHEMA t TAG");
    settle(&mut state);
    state
}

fn tag(state: &mut ShardState, key: &str, tag: &str) {
    let set = |hash: &mut crate::HashMut<'_>| hash.set(b"t", tag.as_bytes());
    state
        .change_hash(DB, key.as_bytes(), Absent::Create, set)
        .unwrap();
}

/// The keys with that tag.
#[track_caller]
fn found(state: &ShardState, tag: &str) -> String {
    let it = state.indexes.get("i").unwrap();
    assert!(it.is_filled() && state.indexes.is_current(state));
    let query = QueryOptions::new(2).parse(format!("@t:{{{tag}}}").as_bytes(), &it.schema);
    let selection = Selection {
        query: &query.unwrap(),
        order: Order::Any,
        count: usize::MAX,
        with_scores: false,
        time: state.stamp(),
    };
    let work = &mut Work::within(u64::MAX);
    let found = (it.index).search(
        selection,
        &Statistics::default(),
        &mut |_, _, _| Ok(None),
        work,
    );
    let keys = found
        .unwrap()
        .hits
        .into_iter()
        .map(|it| String::from_utf8(it.key).unwrap());
    Vec::from_iter(keys).join(" ")
}

#[test]
fn an_index_follows_whatever_changes_a_key() {
    let mut state = indexed();
    let steps: [(Change, &str); 8] = [
        (|it| tag(it, "d:1", "a"), "d:1"),
        (|it| tag(it, "other", "a"), "d:1"),
        (
            |it| assert!(it.copy(DB, b"other", DB, b"d:sub:2")),
            "d:1 d:sub:2",
        ),
        (|it| assert!(it.rename(DB, b"d:1", b"d:z")), "d:sub:2 d:z"),
        (|it| assert!(it.rename(DB, b"d:z", b"outside")), "d:sub:2"),
        (|it| tag(it, "d:sub:2", "b"), ""),
        (|it| tag(it, "d:sub:2", "a"), "d:sub:2"),
        (|it| it.set(DB, b"d:sub:2", b"a", Expiry::Clear), ""),
    ];
    for (step, keys) in steps {
        step(&mut state);
        follow(&mut state, u64::MAX);
        assert_eq!(found(&state, "a"), keys);
    }
    assert_eq!(state.indexes.gaps(), 0);
}

#[test]
fn a_write_that_no_index_reads_costs_the_same_beside_any_number_of_tags() {
    let steps = [10, 3000].map(|count| {
        let mut state = indexed();
        tag_many(&mut state, 0, count);
        follow(&mut state, u64::MAX);
        let sequence = |state: &ShardState| state.indexes.get("i").unwrap().index.sequence();
        let before = sequence(&state);
        (state.change_hash(DB, b"d:0", Absent::Skip, |it| it.set(b"n", b"1"))).unwrap();
        state.set_expiry(DB, b"d:0", Some(Timestamp::from_millis(5)));
        let steps = follow(&mut state, u64::MAX);
        // A running search may have read the field.
        assert_eq!(sequence(&state), before + 1);
        assert_eq!(found(&state, "a"), "d:0");
        state.set_stamp(Timestamp::from_millis(5));
        assert_eq!(found(&state, "a"), "");
        // The same write to the expired key creates a hash without the tags.
        (state.change_hash(DB, b"d:0", Absent::Create, |it| it.set(b"n", b"1"))).unwrap();
        follow(&mut state, u64::MAX);
        assert_eq!(found(&state, "a"), "");
        steps
    });
    assert_eq!(steps[0], steps[1]);
}

#[test]
fn an_expired_key_is_hidden_before_it_is_swept() {
    let mut state = indexed();
    tag(&mut state, "d:1", "a");
    state.set_expiry(DB, b"d:1", Some(Timestamp::from_millis(5)));
    follow(&mut state, u64::MAX);
    assert_eq!(found(&state, "a"), "d:1");
    state.set_stamp(Timestamp::from_millis(5));
    assert_eq!((found(&state, "a"), state.len(DB)), (String::new(), 1));
    let index = &state.indexes.get("i").unwrap().index;
    let tags = |millis| index.tags(0, Timestamp::from_millis(millis), &mut Work::within(1000));
    assert_eq!([4, 5].map(|it| tags(it).unwrap().len()), [1, 0]);
}

#[test]
fn a_snapshot_has_the_graphs_also_before_they_are_adopted() {
    let mut state = ShardState::new(1);
    let field = "VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
    define(
        &mut state,
        "i",
        &format!("SCHEMA t TAG v {field} w {field}"),
    );
    define(&mut state, "j", &format!("SCHEMA w {field}"));
    let mut rng = base::Rng::new(1);
    for key in 0..2000 {
        let [v, w] = [(); 2].map(|()| [(); 2].map(|()| (rng.below(99_999) as f32).to_le_bytes()));
        let set = |hash: &mut crate::HashMut<'_>| {
            hash.set(b"v", v.as_flattened());
            hash.set(b"w", w.as_flattened());
        };
        (state.change_hash(DB, format!("{key}").as_bytes(), Absent::Create, set)).unwrap();
    }
    let steps = |state: &mut ShardState| {
        settle(state);
        let counts = ["i", "j"].map(|it| state.indexes.get(it).unwrap().index.counts());
        assert_eq!(counts.map(|it| (it.documents, it.unlinked)), [(2000, 0); 2]);
        state.indexes.unsaved_steps
    };
    let built = steps(&mut state);
    // Each restart comes a slice later, and its snapshot takes a slice for each step.
    for slices in 0..12 {
        let (mut loader, mut is_complete) = (crate::SnapshotLoader::new(), false);
        state.begin_snapshot();
        while !is_complete {
            let mut bytes = Vec::new();
            is_complete = state.snapshot_step(usize::MAX, &mut bytes);
            loader.feed(&bytes).unwrap();
            if slices % 3 == 0 {
                upkeep(&mut state, || 7);
            }
        }
        state = loader.finish().unwrap();
        for _ in 0..slices % 11 {
            upkeep(&mut state, || 7);
        }
    }
    let adopted = steps(&mut state);
    assert!(adopted > 0 && adopted < built / 20, "{adopted} of {built}");
}

#[test]
fn a_flush_or_a_swap_has_it_built_again() {
    let (mut state, other) = (indexed(), Db::new(1));
    tag(&mut state, "d:1", "a");
    for keys in ["", "d:1"] {
        state.swap_dbs(DB, other);
        follow(&mut state, u64::MAX);
        assert!(Indexes::is_due(&state) && state.indexes.get("i").is_none());
        settle(&mut state);
        assert_eq!(found(&state, "a"), keys);
        assert!(state.database(other).changed.is_none());
    }
    drop(state.flush_db(DB));
    settle(&mut state);
    assert_eq!(found(&state, "a"), "");
}

#[test]
fn an_index_outlasts_the_tables_of_an_emptied_database() {
    let mut state = indexed();
    tag(&mut state, "d:1", "a");
    settle(&mut state);
    assert!(state.remove(DB, b"d:1"));
    drop(state.take_leftovers());
    assert!(!state.has_leftovers());
    tag(&mut state, "d:2", "a");
    follow_in_transaction(&mut state);
    assert_eq!(found(&state, "a"), "d:2");
}

#[test]
fn keys_that_are_left_for_later_are_a_gap() {
    let mut state = indexed();
    (0..3).for_each(|it| tag(&mut state, &format!("d:{it}"), "a"));
    follow(&mut state, 1);
    assert!(Indexes::is_due(&state) && state.indexes.gaps() == 1);
    settle(&mut state);
    assert_eq!(found(&state, "a"), "d:0 d:1 d:2");
}

#[test]
fn cold_values_are_fetched_and_spilling_changes_nothing() {
    let mut state = ShardState::new(1);
    let store = MemoryStore::attach(&mut state);
    (0..600).for_each(|it| {
        tag(
            &mut state,
            &format!("d:{it}"),
            ["a", "b"][usize::from(it > 1)],
        );
    });
    state.relieve().unwrap();
    define(&mut state, "i", "SCHEMA t TAG");
    let before = state.memory_used();
    assert!(!upkeep(&mut state, || 7).fetches.is_empty());
    assert_eq!(store.reads(), 0, "a slice reads nothing itself");
    state
        .indexes
        .fetches
        .iter()
        .for_each(crate::tier::Fetch::run);
    settle(&mut state);
    state.relieve().unwrap();
    assert_eq!(found(&state, "a"), "d:0 d:1");
    assert!(state.memory_used() > before + 600 * 16);

    store.set_damaged(true);
    state.rename(DB, b"d:1", b"d:x");
    settle(&mut state);
    assert_eq!(
        state.indexes.get("i").unwrap().unreadable,
        [b"d:x".to_vec()].into()
    );
    state.remove(DB, b"d:x");
    follow(&mut state, u64::MAX);
    assert!(state.indexes.get("i").unwrap().unreadable.is_empty());
}

#[test]
fn a_huge_document_is_a_failure() {
    let mut state = indexed();
    for (bytes, keys, failures) in [(5 << 20, "d:1", 0), (16 << 20, "", 1)] {
        tag(&mut state, "d:1", &format!("a,{}", "b".repeat(bytes)));
        follow(&mut state, u64::MAX);
        assert_eq!(found(&state, "a"), keys);
        assert_eq!(state.indexes.get("i").unwrap().failures, failures);
    }
}

#[test]
fn no_index_is_filled_without_memory() {
    let mut state = ShardState::new(1);
    tag(&mut state, "d:1", "a");
    define(&mut state, "i", "SCHEMA t TAG");
    state.set_free_memory(1 << 20);
    settle(&mut state);
    assert_eq!(state.indexes.progress_permille("i"), 0);
    state.set_free_memory(1 << 30);
    settle(&mut state);
    assert_eq!(found(&state, "a"), "d:1");
}

/// Writes a hash with `count` tags that no other hash has.
fn tag_many(state: &mut ShardState, number: usize, count: usize) {
    let tags = String::from_iter((0..count).map(|at| format!(",{number}x{at}")));
    tag(state, &format!("d:{number}"), &format!("a{tags}"));
}

#[test]
fn changed_keys_wait_for_memory() {
    let mut state = indexed();
    state.set_free_memory(20 << 20);
    (0..1000).for_each(|number| tag_many(&mut state, number, 500));
    follow(&mut state, u64::MAX);
    settle(&mut state);
    let permille = state.indexes.progress_permille("i");
    assert!(state.indexes.memory_bytes() < 21 << 20);
    assert!((1..500).contains(&permille), "{permille}");
    assert!(state.indexes.lacks_memory(&state));
    state.set_free_memory(1 << 30);
    settle(&mut state);
    assert_eq!(found(&state, "a").split(' ').count(), 1000);
}

#[test]
fn a_large_document_waits_for_its_memory_and_keeps_no_other_index_waiting() {
    let mut state = indexed();
    state.set_free_memory(20 << 20);
    tag_many(&mut state, 0, 150_000);
    follow(&mut state, u64::MAX);
    define(&mut state, "j", "PREFIX 1 e: SCHEMA t TAG");
    settle(&mut state);
    let is_ready = |name| {
        state.indexes.get(name).unwrap().is_filled() && !state.indexes.is_paused(&state, name)
    };
    assert_eq!(["i", "j"].map(is_ready), [false, true]);
    assert!(state.indexes.is_paused(&state, "i") && state.indexes.memory_bytes() < 1 << 20);
    state.set_free_memory(40 << 20);
    settle(&mut state);
    assert_eq!(found(&state, "a"), "d:0");
}

#[test]
fn indexes_that_are_created_together_share_a_scan() {
    let slices = |indexes: usize| {
        let mut state = ShardState::new(1);
        (0..20_000).for_each(|number| tag(&mut state, &format!("other:{number}"), "a"));
        for number in 0..indexes {
            tag(&mut state, &format!("{number}:"), "a");
            define(
                &mut state,
                &number.to_string(),
                &format!("PREFIX 1 {number}: SCHEMA t TAG"),
            );
        }
        let slices = (1..1000).find(|_| !upkeep(&mut state, || 7).has_more);
        let mut all = state.indexes.all.starting_at("");
        assert!(all.all(|(_, it)| it.is_filled() && it.index.counts().documents == 1));
        slices.unwrap()
    };
    assert!(slices(200) <= slices(1) + 1);
}

/// Definitions change at any moment of a build, and several times between two slices.
#[test]
fn each_index_has_the_keys_of_its_prefixes() {
    let (mut state, mut rng) = (ShardState::new(1), base::Rng::new(81));
    let text = |rng: &mut base::Rng, most| {
        String::from_iter((0..rng.below(most)).map(|_| *rng.pick(&['a', 'b'])))
    };
    (0..3000).for_each(|number| tag(&mut state, &format!("{}{number}", text(&mut rng, 5)), "a"));
    for _ in 0..30 {
        for _ in 0..20 {
            let (name, key) = (rng.below(12).to_string(), text(&mut rng, 5));
            match rng.below(6) {
                0 => state
                    .change_settings(&[(&definitions::setting_of_index(&name), None)])
                    .unwrap(),
                1 => define(
                    &mut state,
                    &name,
                    &format!("PREFIX 2 {key} {} SCHEMA t TAG", text(&mut rng, 5)),
                ),
                2 => tag(&mut state, &key, "a"),
                3 => drop(state.remove(DB, key.as_bytes())),
                _ => drop(upkeep(&mut state, || 7)),
            }
        }
        settle(&mut state);
        let mut bytes = 0;
        for (name, definition) in definitions::indexes(state.settings()) {
            let (it, mut count) = (state.indexes.get(name).unwrap(), 0);
            state.for_each(DB, Timestamp::ZERO, &mut |entry| {
                count += u64::from(it.schema.covers(entry.key()));
            });
            assert!(it.definition == definition && it.is_filled());
            assert_eq!(it.index.counts().documents, count);
            bytes += it.lasting_bytes();
        }
        assert_eq!(state.indexes.memory_bytes(), bytes);
    }
}

#[test]
fn the_shards_of_a_node_divide_its_memory() {
    let mut state = indexed();
    state.set_free_memory(80 << 20);
    state.indexes.note_measurement(8);
    for number in 0..400 {
        tag_many(&mut state, number, 500);
        follow(&mut state, u64::MAX);
    }
    assert!((9..11).contains(&(state.indexes.memory_bytes() >> 20)));
}

#[test]
fn a_full_node_keeps_its_indexes_through_updates_and_gets_them_back_by_deletes() {
    let mut state = indexed();
    state.set_free_memory(0);
    for round in 0..400 {
        tag_many(&mut state, 0, 500 + round % 2);
        follow(&mut state, u64::MAX);
        assert_eq!(found(&state, "a"), "d:0");
    }
    for number in 1..600 {
        tag_many(&mut state, number, 500);
        follow(&mut state, u64::MAX);
    }
    assert!(!state.indexes.get("i").unwrap().is_filled());
    assert!(state.indexes.memory_bytes() < 17 << 20);
    for number in 1..600 {
        state.remove(DB, format!("d:{number}").as_bytes());
        follow(&mut state, u64::MAX);
    }
    assert_eq!(found(&state, "a"), "d:0");
}

#[test]
fn a_key_with_many_slow_indexes_is_finished_in_slices() {
    let mut state = ShardState::new(1);
    for number in 0..16 {
        define(&mut state, &format!("j{number}"), "SCHEMA t TAG");
    }
    settle(&mut state);
    tag_many(&mut state, 0, 20_000);
    assert!(follow(&mut state, 1) < 2 * OVERRUN_STEPS);
    let filled = |state: &ShardState| {
        state
            .indexes
            .all
            .starting_at("")
            .filter(|it| it.1.is_filled())
            .count()
    };
    assert!(filled(&state) < 16 && Indexes::is_due(&state));
    settle(&mut state);
    assert_eq!(filled(&state), 16);
}

#[test]
fn replaced_documents_do_not_count_as_memory_and_are_bounded() {
    let mut state = indexed();
    for name in ["j", "k", "l"] {
        define(&mut state, name, "SCHEMA t TAG");
    }
    settle(&mut state);
    for round in 0..40 {
        tag(&mut state, "d:1", &format!("{round}{}", "x".repeat(60_000)));
        follow(&mut state, u64::MAX);
        assert!(state.indexes.memory_bytes() < 4 * 80_000);
        let retired = state
            .indexes
            .all
            .starting_at("")
            .map(|it| it.1.index.retired_bytes());
        assert!(retired.sum::<usize>() <= RETIRED_BYTES_MAX);
    }
}

#[test]
fn a_cursor_repeats_a_page_only_for_the_same_request() {
    let (cursors, id, now) = (Cursors::default(), (9, "i"), Timestamp::from_millis(1000));
    let rows = |names: &[u8]| {
        let mut rows = search::aggregate::EncodedRows::default();
        for name in names.chunks(1) {
            rows.push(std::iter::once((name, &search::Value::Null)));
        }
        rows
    };
    let idle = std::time::Duration::from_secs(1);
    let open = |free| cursors.open(id, rows(b"abc"), (2, idle), (now, free));
    assert!(!open(10) && open(1 << 20));
    let read = |nonce| {
        cursors
            .read(id, None, nonce, now)
            .map(|it| (it.rows, it.is_last))
    };
    assert_eq!(cursors.read((9, "other"), None, 1, now), None);
    let (first, last) = (Some((rows(b"ab"), false)), Some((rows(b"c"), true)));
    assert_eq!(
        [1, 1, 2, 2, 3].map(read),
        [first.clone(), first, last.clone(), last, None]
    );
    assert!(open(1 << 20) && cursors.close(id, 4, now) && !cursors.close(id, 5, now));
    assert!(open(1 << 20));
    cursors.expire(Timestamp::from_millis(2001));
    assert_eq!(read(6), None);
    let open_other = |id| cursors.open((id, "i"), rows(b"a"), (2, idle), (now, usize::MAX));
    assert!((0..Cursors::COUNT_MAX as u64).all(open_other) && !open_other(u64::MAX));
    assert!(cursors.close(id, 7, now) && open_other(u64::MAX));
    let deleted = [id, (1, "other"), (1, "i"), (1, "i")].map(|it| cursors.delete(it));
    assert_eq!(deleted, [false, false, true, false]);
}
