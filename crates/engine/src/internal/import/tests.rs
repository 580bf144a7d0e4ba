use base::Rng;
use command_spec::apply::apply;
use keyspace::{SnapshotLoader, StateDigest};

use super::*;
use crate::table::by_name;

fn call(keyspace: &mut ShardState, command: &'static Command, args: &[&[u8]]) -> Reply<'static> {
    let meter = command_spec::Meter::default();
    let context = WriteContext::new(Db::default(), keyspace.stamp(), 1, &meter);
    apply(keyspace, command, args, context).reply
}

fn client(keyspace: &mut ShardState, line: &str) -> Reply<'static> {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    call(keyspace, by_name(args[0]).unwrap(), &args)
}

/// `head` is `token after sequence options`.
fn batch(head: &str, lines: &[&str]) -> Vec<Vec<u8>> {
    let head = format!("piccolo import i apply {head} position");
    let commands = lines.iter().map(|line| {
        let mut encoded = vec![0];
        for word in line.split(' ') {
            varint::put_bytes(&mut encoded, word.as_bytes());
        }
        encoded
    });
    head.split(' ').map(Vec::from).chain(commands).collect()
}

fn send(keyspace: &mut ShardState, head: &str, lines: &[&str]) -> Reply<'static> {
    let args = batch(head, lines);
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    call(keyspace, &IMPORT, &args)
}

fn claim(keyspace: &mut ShardState, token: &[u8]) {
    let args: [&[u8]; 5] = [b"piccolo", b"import", b"i", b"claim", token];
    assert!(!call(keyspace, &IMPORT, &args).is_error());
}

fn claimed() -> ShardState {
    let mut keyspace = ShardState::new(1);
    keyspace.set_stamp(Timestamp::from_millis(5_000));
    claim(&mut keyspace, b"a");
    keyspace
}

fn reloaded(keyspace: &mut ShardState) -> ShardState {
    let mut bytes = Vec::new();
    keyspace.begin_snapshot();
    while !keyspace.snapshot_step(usize::MAX, &mut bytes) {}
    let mut loader = SnapshotLoader::new();
    loader.feed(&bytes).unwrap();
    loader.finish().unwrap()
}

fn bulk(text: &'static str) -> Reply<'static> {
    Reply::Bulk(text.as_bytes().into())
}

#[test]
fn a_batch_applies_once_and_only_for_the_last_claimant() {
    let keyspace = &mut claimed();
    for _ in 0..2 {
        assert!(!send(keyspace, "a 0 1 -", &["incr n"]).is_error());
    }
    assert_eq!(send(keyspace, "a 2 3 -", &["incr n"]), GAP);
    claim(keyspace, b"b");
    assert_eq!(send(keyspace, "a 1 2 -", &["incr n"]), FENCED);
    send(keyspace, "b 1 2 -", &["incr n"]);
    assert_eq!(client(keyspace, "get n"), bulk("2"));
    client(keyspace, "flushall");
    assert_eq!(send(keyspace, "b 2 3 -", &["incr n"]), FENCED);
    assert_eq!(keyspace.imports.get(b"i", keyspace).position, b"");
}

#[test]
fn expired_keys_wait_for_the_source() {
    let keyspace = &mut claimed();
    send(
        keyspace,
        "a 0 1 -",
        &["set s 1 pxat 1000", "set t 1 pxat 1000", "setex old 1 v"],
    );
    assert_eq!(client(keyspace, "get s"), Reply::Null);
    assert_eq!(client(keyspace, "pttl old"), Reply::Integer(1000));
    assert_eq!(keyspace.sweep(10), 0);
    send(keyspace, "a 1 2 -", &["incr s", "pexpireat s 9000"]);
    assert_eq!(client(keyspace, "get s"), bulk("2"));
    assert!(!keyspace.imports.get(b"i", keyspace).is_stale);
    send(keyspace, "a 2 3 e", &[]);
    assert_eq!(keyspace.sweep(10), 1);
    assert!(keyspace.imports.get(b"i", keyspace).is_stale);
}

#[test]
fn keys_of_others_are_replaced_or_flushed_only_on_request() {
    let keyspace = &mut claimed();
    client(keyspace, "mset n 7 other 1");
    send(keyspace, "a 0 1 rm", &["incr n", "incr n"]);
    assert_eq!(client(keyspace, "get n"), bulk("2"));
    assert_eq!(send(keyspace, "a 1 2 -", &["del n", "flushdb"]), FOREIGN);
    assert_eq!(keyspace.len(Db::default()), 2);
    send(keyspace, "a 1 2 f", &["flushdb", "set a 1"]);
    assert!(!send(keyspace, "a 2 3 -", &["flushdb"]).is_error());
}

#[test]
fn keys_of_an_earlier_source_are_not_flushed_by_the_next() {
    let keyspace = &mut claimed();
    send(keyspace, "a 0 1 r", &["set first 1"]);
    assert_eq!(send(keyspace, "a 1 2 rm", &["flushall"]), FOREIGN);
    send(keyspace, "a 1 2 rm", &["set second 1"]);
    assert_eq!(send(keyspace, "a 2 3 m", &["flushall"]), FOREIGN);
    assert_eq!(client(keyspace, "get first"), bulk("1"));
}

#[test]
fn a_merge_keeps_older_keys_that_the_source_only_reads_or_deletes() {
    let keyspace = &mut claimed();
    client(keyspace, "set mine 1");
    client(keyspace, "sadd myset 1");
    let lines = ["set a 1", "del a mine", "sadd s 2", "sunionstore d s myset"];
    send(keyspace, "a 0 1 rm", &lines);
    assert_eq!(client(keyspace, "exists a"), Reply::Integer(0));
    assert_eq!(client(keyspace, "exists mine myset"), Reply::Integer(2));
    assert_eq!(client(keyspace, "scard d"), Reply::Integer(1));
}

#[test]
fn a_merge_replaces_older_keys_in_another_database() {
    let keyspace = &mut claimed();
    for line in ["mset k old c old", "move k 1", "copy c c db 1"] {
        client(keyspace, line);
    }
    let lines = ["set k new", "copy k c db 1", "move k 1"];
    send(keyspace, "a 0 1 rm", &lines);
    assert_eq!(client(keyspace, "exists k"), Reply::Integer(0));
    assert_eq!(client(keyspace, "get c"), bulk("old"));
    client(keyspace, "swapdb 0 1");
    let both = Reply::Array(vec![bulk("new"), bulk("new")]);
    assert_eq!(client(keyspace, "mget k c"), both);
}

#[test]
fn refusals_are_counted_and_survive_a_snapshot() {
    let keyspace = &mut claimed();
    let lines = [
        "ts.add d 1 1",
        "ts.add e 1 1",
        "set s x",
        "lpush s 1",
        "xadd x minid = 0-1 limit 9 1 limit 2",
    ];
    send(keyspace, "a 0 1 -", &lines);
    let refusals = keyspace.imports.get(b"i", keyspace).refusals;
    assert_eq!(refusals.len(), 2, "{refusals:?}");
    assert_eq!(
        refusals[&b"TS.ADD commands (not supported)"[..]],
        (2, b"d".to_vec())
    );
    let mut loaded = reloaded(keyspace);
    assert_eq!(
        loaded.imports.get(b"i", &loaded),
        keyspace.imports.get(b"i", keyspace)
    );
    claim(&mut loaded, b"b");
    assert_ne!(
        StateDigest::begin(&loaded).value(),
        StateDigest::begin(keyspace).value()
    );
}

#[test]
fn only_evictions_of_its_own_live_keys_are_losses() {
    let keyspace = &mut claimed();
    client(keyspace, "set before 1");
    send(
        keyspace,
        "a 0 1 rm",
        &["set expired 1 pxat 1000", "set a 1"],
    );
    client(keyspace, "set between 1");
    send(keyspace, "a 1 2 m", &[]);
    client(keyspace, "set idle 1");
    send(keyspace, "a 2 3 m", &["set b 1"]);
    client(keyspace, "set after 1");
    for key in ["before", "expired", "between", "idle", "after", "a", "b"] {
        *keyspace = reloaded(keyspace);
        assert_eq!(
            keyspace.evict(Db::default(), key.as_bytes()),
            key != "expired"
        );
    }
    let refusals = keyspace.imports.get(b"i", keyspace).refusals;
    assert_eq!(Vec::from_iter(refusals.into_values()), [(2, b"a".to_vec())]);
    assert_eq!(keyspace.imports.evictions.count, 6);
}

#[test]
fn settling_needs_format_4_and_forbids_resuming_without_the_swept_keys() {
    for (format, left) in [(base::Format::V3, 2), (base::Format::LATEST, 0)] {
        let keyspace = &mut claimed();
        keyspace.set_format(format);
        send(
            keyspace,
            "a 0 1 r",
            &["set old 1 pxat 1000", "set early 1 pxat 3000"],
        );
        send(keyspace, "a 1 2 -", &["settle 2000"]);
        let import = keyspace.imports.get(b"i", keyspace);
        let refused: u64 = import.refusals.values().map(|(count, _)| count).sum();
        assert_eq!((keyspace.len(Db::default()), refused), (left, 1));
        assert_eq!(import.is_stale, left == 0);
    }
}

#[test]
fn each_shard_applies_its_own_keys() {
    // `b` and `c` are in the first half of the slots, `a` and `d` in the second.
    let args = batch(
        "a 0 1 -",
        &["mset a 1 b 2 c 3 d 4", "del c d", "incr a", "rename a b"],
    );
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    for (part, (key, refusals)) in parts(&args, &SlotMap::even(2), Format::LATEST)
        .iter()
        .zip([("get b", 0), ("get a", 1)])
    {
        let keyspace = &mut claimed();
        keyspace.slots.set_initial(part.shard, 2);
        call(keyspace, &IMPORT, &part.args);
        assert_eq!(
            (client(keyspace, key), keyspace.len(Db::default())),
            (bulk("2"), 1)
        );
        assert_eq!(
            keyspace.imports.get(b"i", keyspace).refusals.len(),
            refusals
        );
    }
}

#[test]
fn damaged_batches_are_refused_or_applied() {
    let lines = [
        "mset a 1 b 2",
        "xadd x maxlen = 1 limit 1 1-1 f v",
        "flushslots x",
        "swapdb 0 1",
        "restore k 5 x",
    ];
    let mut rng = Rng::new(19);
    for _ in 0..3000 {
        let mut args = batch("a 0 1 m", &lines);
        let arg = &mut args[3 + rng.draw() as usize % 11];
        let at = rng.draw() as usize % arg.len();
        match rng.draw() % 2 {
            0 => arg.truncate(at),
            _ => arg[at] = rng.draw() as u8 % 128,
        }
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        for part in parts(&args, &SlotMap::even(2), Format::LATEST) {
            let keyspace = &mut claimed();
            keyspace.slots.set_initial(part.shard, 2);
            let is_refused = call(keyspace, &IMPORT, &part.args).is_error();
            assert_eq!(
                keyspace.imports.get(b"i", keyspace).sequence == 0,
                is_refused || args[6] == b"0"
            );
        }
    }
}

fn conflicts(keyspace: &ShardState) -> Vec<String> {
    let keys = Imports::conflicts(keyspace, b"i");
    Vec::from_iter(keys.map(|(_, key)| String::from_utf8_lossy(key).into_owned()))
}

#[test]
fn a_key_with_two_writers_is_a_conflict() {
    for (line, later, expected) in [
        ("set n 2", "set x 1", &["n"][..]),
        ("set n longer", "incr n", &["n"]),
        ("incr n", "set x 1", &["n"]),
        ("del n s", "set x 1", &["n", "s"]),
        ("sadd s c", "set x 1", &["s"]),
        ("expire n 100", "set x 1", &["n"]),
        ("rename n m", "set x 1", &["n"]),
        ("rename own n", "set x 1", &["n"]),
        ("move n 1", "set x 1", &["n"]),
        ("swapdb 0 1", "set x 1", &["SWAPDB 0 1"]),
        ("incr own", "incr own", &["own"]),
        ("sadd t a", "sunionstore u s t", &["t"]),
        ("incr own", "incr n", &[]),
        ("del own", "set own 1", &[]),
        ("copy n m", "del n", &[]),
        ("sadd s a", "sadd s c", &[]),
        ("set n 2 nx", "incr n", &[]),
        ("swapdb 1 2", "incr n", &[]),
    ] {
        let keyspace = &mut claimed();
        send(keyspace, "a 0 1 rg", &["set n 1", "sadd s a b"]);
        client(keyspace, "set own 1");
        send(keyspace, "a 1 2 g", &["set y 1"]);
        let keyspace = &mut reloaded(keyspace);
        client(keyspace, line);
        let keyspace = &mut reloaded(keyspace);
        assert!(!send(keyspace, "a 2 3 g", &[later]).is_error());
        assert_eq!(conflicts(keyspace), expected, "{line}; {later}");
        send(keyspace, "a 3 4 rg", &[]);
        assert!(conflicts(keyspace).is_empty());
    }
}

#[test]
fn rollbacks_evictions_and_older_formats_have_no_conflicts() {
    let keyspace = &mut claimed();
    send(keyspace, "a 0 1 rg", &["mset n 1 evicted 1"]);
    keyspace.begin_undo();
    client(keyspace, "incr n");
    assert_eq!(conflicts(keyspace), ["n"]);
    keyspace.roll_back();
    assert!(keyspace.evict(Db::default(), b"evicted"));
    send(keyspace, "a 1 2 g", &["incr n"]);
    assert!(conflicts(keyspace).is_empty());

    let keyspace = &mut claimed();
    keyspace.set_format(Format::V4);
    send(keyspace, "a 0 1 rg7", &["set n 1"]);
    client(keyspace, "incr n");
    assert_eq!((conflicts(keyspace).len(), keyspace.changes()), (0, 2));
    assert_eq!(keyspace.imports.unfinished(keyspace).count(), 0);
}

#[test]
fn an_import_shows_its_progress_until_it_ends_or_is_flushed() {
    let shown = |keyspace: &ShardState| {
        let all = keyspace.imports.unfinished(keyspace);
        Vec::from_iter(all.map(|(_, it, refused)| (it.at.millis(), it.lag_millis, refused)))
    };
    let keyspace = &mut claimed();
    send(keyspace, "a 0 1 rgs1500", &["set n 1", "unknown"]);
    client(keyspace, "del n");
    assert_eq!(shown(&reloaded(keyspace)), [(5_000, Some(1500), 2)]);
    send(keyspace, "a 1 2 e", &[]);
    assert_eq!(shown(keyspace), []);
    send(keyspace, "a 2 3 -", &["set n 1"]);
    assert_eq!(shown(&reloaded(keyspace)), [(5_000, None, 2)]);
    client(keyspace, "flushall");
    assert_eq!(shown(keyspace), [(0, None, 2)]);
}
