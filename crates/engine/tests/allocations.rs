//! No command allocates more than its entry's budget allows, whatever its arguments repeat.
//!
//! The allocator counts for the whole process, so this binary has one test.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

use std::collections::BTreeSet;

use base::{Db, Format, Rng, Timestamp};
use engine::transaction::EXEC;
use engine::{
    Argument, ArgumentKind, COMMANDS, Command, Meter, Reply, WriteContext, apply, by_name,
    eviction, log,
};
use keyspace::{Budget, ShardState};
use peak_alloc::PeakAlloc;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const MIB: usize = 1 << 20;
const FREE_BYTES: usize = 128 * MIB;
/// Each key has an element of 1 MiB, so naming it this often makes several times the free memory, and less than the limit of any reply.
const REPEATS: usize = 600;

/// Each key has the name of its type's group of commands. `1` is a field, a member and a stream ID.
const FILL: &str = "
    local big = string.rep('x', 2^20)
    redis.call('set', 'string', big) redis.call('set', 'doc:1', big) redis.call('hset', 'hash', 1, big)
    redis.call('sadd', 'set', big) redis.call('zadd', 'sorted-set', 1, big) redis.call('geoadd', 'geo', 1, 1, big, 1, 1, 1)
    redis.pcall('arset', 'array', 1, big) -- Earlier formats lack it.
    for i = 1, 600 do redis.call('rpush', 'list', 1) end
    redis.call('rpush', 'generic', big) redis.call('xadd', 'stream', 1, 1, big)
    redis.call('xgroup', 'create', 'stream', 1, 0) redis.call('xreadgroup', 'group', 1, 1, 'streams', 'stream', '>')";

fn run(keyspace: &mut ShardState, command: &'static Command, args: &[&[u8]]) -> Reply<'static> {
    let meter = Meter::default();
    let context = WriteContext::new(Db::default(), Timestamp::ZERO, 1, &meter);
    eviction::admit(keyspace, command, args, context);
    apply(keyspace, command, args, context).reply
}

fn eval(keyspace: &mut ShardState, script: &str, args: &[&[u8]]) -> Reply<'static> {
    let call = [&[b"eval", script.as_bytes(), b"0"], args].concat();
    run(keyspace, by_name(b"eval").unwrap(), &call)
}

fn filled(format: Format, more: &str) -> ShardState {
    let mut keyspace = ShardState::new(1);
    keyspace.set_format(format);
    assert_eq!(
        eval(&mut keyspace, &[FILL, more].join(" "), &[]),
        Reply::Null
    );
    keyspace.set_free_memory(FREE_BYTES);
    let hard_bytes = keyspace.data_bytes() + FREE_BYTES;
    keyspace.set_budget(Budget {
        hard_bytes,
        ..Budget::UNLIMITED
    });
    keyspace
}

/// Runs a call in a transaction or in a script, within the free memory. Returns whether it was refused for memory, without effect.
fn is_refused(keyspace: &mut ShardState, call: &[String], in_script: bool) -> bool {
    let args: Vec<&[u8]> = call.iter().map(String::as_bytes).collect();
    let (data, before) = (keyspace.data_bytes(), ALLOCATOR.current_usage());
    ALLOCATOR.reset_peak_usage();
    let reply = if in_script {
        eval(keyspace, "redis.call(unpack(ARGV))", &args)
    } else {
        let (mut queued, id) = (Vec::new(), by_name(args[0]).unwrap().id);
        log::encode(&mut queued, id, Db::default(), &args[1..]);
        match run(keyspace, &EXEC, &[b"exec", b"", &queued]) {
            Reply::Array(mut replies) => replies.remove(0),
            reply => reply,
        }
    };
    let peak = ALLOCATOR.peak_usage() - before;
    let shown = &call[..call.len().min(12)];
    assert!(
        peak <= FREE_BYTES + 16 * MIB,
        "{} MiB: {shown:?}",
        peak / MIB
    );
    let is_refused = matches!(&reply, Reply::Error(text) if text.contains("OOM "));
    assert!(!is_refused || keyspace.data_bytes() == data, "{shown:?}");
    is_refused
}

/// Appends words that fit an argument, and repeats all that may be repeated.
fn generate(argument: &Argument, key: &str, rng: &mut Rng, call: &mut Vec<String>) {
    if argument.optional && rng.below(2) == 0 {
        return;
    }
    for repeat in 0..if argument.multiple { REPEATS } else { 1 } {
        if repeat == 0 || argument.multiple_token {
            call.extend(argument.token.map(str::to_owned));
        }
        match &argument.kind {
            ArgumentKind::PureToken => {}
            ArgumentKind::Key(_) => call.push(key.to_owned()),
            ArgumentKind::Pattern | ArgumentKind::KeyPattern(_) => call.push("#".into()),
            ArgumentKind::OneOf(all) => {
                let choice = &all[rng.index(all.len())];
                generate(choice, key, rng, call);
            }
            ArgumentKind::Block(all) => all.iter().for_each(|it| generate(it, key, rng, call)),
            _ if argument.name.starts_with("num") => call.push(REPEATS.to_string()),
            _ if argument.name == "count" => call.push((*rng.pick(&["600", "-600"])).into()),
            _ if argument.multiple => call.push("1".into()),
            _ => call.push((*rng.pick(&["0", "1", "1", "-1"])).into()),
        }
    }
}

/// `word**` stands for [`REPEATS`] of it.
fn words(call: &str) -> Vec<String> {
    let repeated = |word: &str| match word.strip_suffix("**") {
        Some(word) => vec![word.to_owned(); REPEATS],
        None => vec![word.to_owned()],
    };
    call.split(' ').flat_map(repeated).collect()
}

/// Payloads of a few MiB for a string and a stream of 300 MiB.
fn inflating_payloads() -> [Vec<u8>; 2] {
    // One literal byte, and then copies of 264 bytes from just before.
    let copies = 300 * MIB / 264;
    let packed = [vec![0, b'x'], [0xe0, 255, 0].repeat(copies)].concat();
    let length = |len: usize| [&[0x80], &u32::try_from(len).unwrap().to_be_bytes()[..]].concat();
    let mut string = [
        vec![0, 0xc3],
        length(packed.len()),
        length(1 + 264 * copies),
        packed,
    ]
    .concat();
    rdb::seal_oldest(&mut string);

    let (name, id) = (vec![b'x'; MIB], |ms| rdb::Id { ms, seq: 0 });
    let fields = [&name[..], b"1"].map(rdb::Element::of);
    let mut node = rdb::NodeWriter::new(id(1), &fields);
    (1..=300).for_each(|ms| node.push(id(ms), &fields));
    let kind = rdb::StreamState::default().oldest_type();
    let mut stream = rdb::Writer::stream(kind, 1);
    stream.node(kind, node);
    [string, stream.seal()]
}

#[test]
fn commands_stay_within_the_budget() {
    let mut refused = BTreeSet::new();
    for command in COMMANDS.iter().filter(|it| it.spec.group != "scripting") {
        let own = std::slice::from_ref(&command.spec);
        let specs = Some(command.spec.subcommands).filter(|it| !it.is_empty());
        for spec in specs.unwrap_or(own).iter().filter(|it| !it.keys.is_empty()) {
            let mut keyspace = filled(Format::LATEST, "");
            let key = spec.group.replace("bitmap", "string");
            // Each has its own RNG, so that a new command leaves the calls of the others as they are.
            let mut rng = Rng::of(1, command.id.0.into());
            for round in 0..8 {
                let mut call: Vec<String> = spec.name.split('|').map(str::to_owned).collect();
                for argument in spec.arguments() {
                    generate(&argument, &key, &mut rng, &mut call);
                }
                if spec.arity_matches(call.len())
                    && is_refused(&mut keyspace, &call, round % 2 == 0)
                {
                    refused.insert(spec.name);
                }
            }
        }
    }
    for name in [
        "mget",
        "armget",
        "hmget",
        "hgetex",
        "hrandfield",
        "srandmember",
        "sort_ro",
    ] {
        assert!(refused.contains(name), "{name} is not among {refused:?}");
    }

    let many = "for i = 1, 70 do redis.call('zadd', 'z', 1, i .. big) redis.call('sadd', 's', i .. big) end";
    let mut keyspace = filled(Format::LATEST, many);
    for (call, expected) in [
        ("sort list by nosort get doc:* store page", true),
        ("sort list get doc:*", true),
        ("sort list by nosort limit 0 10 get doc:* store page", false),
        ("zrangestore copy z 0 -1", true),
        ("zunionstore copy 1 z", true),
        ("sunionstore copy s", true),
        (
            "geosearchstore copy z fromlonlat 0 0 byradius 30000 km",
            true,
        ),
        ("hexpire hash 9 fields 600 1**", false),
        ("hgetdel hash fields 600 1**", true),
        ("xclaim stream 1 1 0 1**", false),
        ("xreadgroup group 1 1 streams stream** 0**", false),
        ("xread streams stream** 0**", true),
    ] {
        assert_eq!(
            is_refused(&mut keyspace, &words(call), false),
            expected,
            "{call}"
        );
        is_refused(&mut keyspace, &words(call), true);
    }

    let filter = "redis.call('bf.reserve', 'f', '1e-300', 30, 'expansion', 32768) for i = 1, 30 do redis.call('bf.add', 'f', i) end";
    let mut keyspace = filled(Format::LATEST, filter);
    for call in [
        "bf.add f a",
        "bf.madd f a b",
        "bf.insert f items a",
        "bf.reserve g 0.01 200000000",
    ] {
        for in_script in [false, true] {
            assert!(is_refused(&mut keyspace, &words(call), in_script), "{call}");
        }
    }

    let documents =
        r#"redis.call('json.set', 'j', '$', '["' .. big .. '"' .. string.rep(',""', 600) .. ']')"#;
    let mut keyspace = filled(Format::LATEST, documents);
    let (long, repeated) = ("x".repeat(MIB), format!("$[0{}]", ",0".repeat(REPEATS)));
    for call in [
        "json.mget j** $".into(),
        format!("json.get j {repeated}"),
        format!("json.resp j {repeated}"),
        format!("json.get j indent {long}"),
        format!("json.strappend j $[*] \"{long}\""),
    ] {
        assert!(
            is_refused(&mut keyspace, &words(&call), false),
            "{call:.30}"
        );
    }

    let mut keyspace = filled(Format::LATEST, "");
    let before = ALLOCATOR.current_usage();
    ALLOCATOR.reset_peak_usage();
    let set = by_name(b"set").unwrap();
    let reply = run(&mut keyspace, set, &[b"set", b"string", b"x", b"get"]);
    assert!(matches!(reply, Reply::Bulk(old) if old.len() == MIB));
    assert!(ALLOCATOR.peak_usage() - before < 2 * MIB, "one copy");

    for payload in inflating_payloads() {
        let (mut keyspace, restore) = (filled(Format::LATEST, ""), by_name(b"restore").unwrap());
        let before = ALLOCATOR.current_usage();
        ALLOCATOR.reset_peak_usage();
        let reply = run(
            &mut keyspace,
            restore,
            &[b"restore", b"new", b"0", &payload],
        );
        assert!(
            matches!(&reply, Reply::Error(text) if text.starts_with("OOM")),
            "{reply:?}"
        );
        assert!(ALLOCATOR.peak_usage() - before <= FREE_BYTES);
    }

    // A released log must have the same effect as it had.
    let call = words("sort list by nosort limit 0 66 get doc:* store page");
    let args: Vec<&[u8]> = call.iter().map(String::as_bytes).collect();
    for (format, is_stored) in [(Format::V2, true), (Format::V3, false)] {
        let reply = run(&mut filled(format, ""), by_name(b"sort").unwrap(), &args);
        assert_eq!(reply == Reply::Integer(66), is_stored, "{reply:?}");
    }
}
