//! Regression tests for vulnerabilities of Redis's commands, each with its CVE number, and for calls that would exhaust memory. A replica
//! that crashed on one would crash again whenever it replays its log.

use base::Timestamp;
use golden::{Value, split_words};

use crate::in_process::InProcess;

fn process() -> InProcess {
    InProcess::new(Timestamp::from_millis(1_750_000_000_000))
}

/// Runs a call as `redis-cli` takes it, and shows the reply.
fn run(process: &mut InProcess, call: &str) -> String {
    process.call(&split_words(call).unwrap()).to_string()
}

#[track_caller]
fn all_answer(calls: &[(&str, &str)]) {
    let mut process = process();
    for (call, reply) in calls {
        assert_eq!(run(&mut process, call), *reply, "{call}");
    }
}

const TOO_LONG: &str = "(error) ERR the reply would take more than 1 GiB: ask for less at once";

/// A script's charge for a call is computed from the numbers in its arguments, so those must not overflow it.
#[test]
fn no_number_in_a_call_of_a_script_is_too_large_to_be_paid_for() {
    let mut process = process();
    run(&mut process, "RPUSH l a b");
    run(&mut process, "SET s abc");
    run(&mut process, "ZADD z 1 a");
    for (command, key) in [
        ("lrange", "l"),
        ("getrange", "s"),
        ("zrange", "z"),
        ("bitcount", "s"),
    ] {
        for (first, last) in [("9223372036854775807", "0"), ("-1", "-9223372036854775808")] {
            let call = format!(
                "EVAL \"redis.call('{command}', KEYS[1], '{first}', '{last}') return 1\" 1 {key}"
            );
            assert_eq!(run(&mut process, &call), "(integer) 1", "{call}");
        }
    }
    for index in ["9223372036854775807", "-9223372036854775808"] {
        let call = format!("EVAL \"redis.call('lindex', KEYS[1], '{index}') return 1\" 1 l");
        run(&mut process, &call);
    }
}

/// Each of these calls computes a number with thousands of digits. Short numbers may be added any number of times.
#[test]
fn a_script_pays_for_the_digits_of_a_number() {
    let mut process = process();
    let budget = ("script-max-steps", Some(&b"5000000"[..]));
    process.keyspace.change_settings(&[budget]).unwrap();
    let add = |amount: &str| {
        format!(
            "EVAL \"for i = 1, 2000 do redis.call('incrbyfloat', KEYS[1], '{amount}') \
             redis.call('hincrbyfloat', KEYS[2], 'f', '{amount}') end return 1\" 2 s{{1}} h{{1}}"
        )
    };
    for amount in ["0.00001", "1e-5", "-1E-05"] {
        assert_eq!(run(&mut process, &add(amount)), "(integer) 1", "{amount}");
    }
    let ended = run(&mut process, &add("1e4900"));
    assert!(ended.contains("the script was ended"), "{ended}");
    run(&mut process, "INCRBYFLOAT s{1} 1e4900");
    run(&mut process, "HINCRBYFLOAT h{1} f 1e4900");
    let ended = run(&mut process, &add("1"));
    assert!(ended.contains("the script was ended"), "{ended}");
}

/// SETRANGE and SORT asked for memory by numbers that overflow.
#[test]
fn cve_2022_35977_offsets_and_limits_do_not_overflow() {
    const TOO_FAR: &str = "(error) ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    all_answer(&[
        ("SETRANGE s 9223372036854775807 x", TOO_FAR),
        ("SETRANGE s 9223372036854775800 0123456789", TOO_FAR),
        ("SETRANGE s 536870912 x", TOO_FAR),
        (
            "SETRANGE s -9223372036854775808 x",
            "(error) ERR offset is out of range",
        ),
        ("RPUSH l 2 1", "(integer) 2"),
        ("SORT l LIMIT 1 9223372036854775807", "1) \"2\""),
        (
            "SORT l LIMIT 9223372036854775807 9223372036854775807",
            "(empty array)",
        ),
        (
            "SORT l BY w* LIMIT -9223372036854775808 9223372036854775807",
            "1) \"1\"\n2) \"2\"",
        ),
    ]);
}

/// XAUTOCLAIM multiplied its COUNT.
#[test]
fn cve_2022_35951_counts_of_streams_do_not_overflow() {
    const NO_COUNT: &str = "(error) ERR COUNT must be > 0";
    all_answer(&[
        ("XADD s 1 f v", "\"1-0\""),
        ("XGROUP CREATE s g 0", "OK"),
        (
            "XREADGROUP GROUP g c COUNT 9223372036854775807 STREAMS none >",
            "(error) NOGROUP No such key 'none' or consumer group 'g' in XREADGROUP with GROUP option",
        ),
        ("XAUTOCLAIM s g c 0 0 COUNT 9223372036854775807", NO_COUNT),
        ("XAUTOCLAIM s g c 0 0 COUNT 4611686018427387904", NO_COUNT),
        (
            "XRANGE s - + COUNT 9223372036854775807",
            "1) 1) \"1-0\"\n   2) 1) \"f\"\n      2) \"v\"",
        ),
        (
            "XTRIM s MAXLEN ~ 0 LIMIT 9223372036854775807",
            "(integer) 1",
        ),
    ]);
}

/// HRANDFIELD, SRANDMEMBER and ZRANDMEMBER negated and doubled their counts.
#[test]
fn cve_2023_22458_and_25155_picks_are_counted() {
    let mut process = process();
    for call in ["HSET h f v", "SADD s m", "ZADD z 1 m"] {
        assert_eq!(run(&mut process, call), "(integer) 1");
    }
    for pick in ["HRANDFIELD h", "SRANDMEMBER s", "ZRANDMEMBER z"] {
        for count in [
            "-9223372036854775808",
            "-9223372036854775807",
            "-4611686018427387904",
        ] {
            let reply = run(&mut process, &format!("{pick} {count}"));
            assert!(
                reply.starts_with("(error) ERR value is out of range"),
                "{reply}"
            );
        }
        let all = run(&mut process, &format!("{pick} 9223372036854775807"));
        assert!(all.starts_with("1) "), "{all}");
    }
}

/// In Redis, the lengths of zero runs were summed until they overflowed, which caused writes before the start of the registers.
#[test]
fn cve_2025_32023_runs_of_a_hyperloglog_end_at_its_last_register() {
    const ZEROS: &[u8] = b"\x7f\xff";
    const CORRUPT: &str = "(error) INVALIDOBJ Corrupted HLL object detected";
    let runs: &[(&str, Vec<u8>)] = &[
        (
            "overflow",
            [ZEROS.repeat(200_000), b"\xff".to_vec()].concat(),
        ),
        ("one run too many", ZEROS.repeat(2)),
        ("one register too many", [ZEROS, b"\x80"].concat()),
        ("a register too few", b"\x7f\xfe".to_vec()),
        ("half a run", b"\x7f".to_vec()),
        ("nothing", Vec::new()),
    ];
    let mut process = process();
    for (what, runs) in runs {
        let string = [&b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80"[..], runs].concat();
        for call in [
            &["PFCOUNT", "bad"][..],
            &["PFCOUNT", "bad", "bad"],
            &["PFMERGE", "to", "bad"],
            &["PFADD", "bad", "a"],
        ] {
            process.call(&[&b"SET"[..], b"bad", &string]);
            assert_eq!(process.call(call).to_string(), CORRUPT, "{what}: {call:?}");
        }
    }
}

/// A reply can repeat a small value until it exceeds all memory.
#[test]
fn replies_that_repeat_their_data_have_a_limit() {
    let mut process = process();
    let large = vec![b'x'; 8 << 20];
    let call = |words: &str| {
        words
            .split(' ')
            .map(|word| word.as_bytes().to_vec())
            .collect::<Vec<_>>()
    };
    process.call(&[&b"SADD"[..], b"set", &large]);
    process.call(&[&b"SET"[..], b"string:a", &large]);
    process.call(&[&b"XADD"[..], b"stream", b"1", b"field", &large]);
    run(&mut process, &format!("RPUSH list{}", " a".repeat(200)));
    let mget = format!("MGET{}", " string:a".repeat(200));
    for read in ["SRANDMEMBER set -4194304", &mget] {
        let reply = process.exec_whole(&[call(read)]).to_string();
        assert!(
            reply.contains("EXECABORT") && reply.contains("OOM"),
            "{reply}"
        );
    }
    for sort in [
        "SORT list ALPHA GET string:*",
        "SORT list ALPHA GET string:* STORE to",
    ] {
        assert_eq!(run(&mut process, sort), TOO_LONG);
    }
    // Ten billion of them.
    let numbers: Vec<String> = (0..100_000).map(|number| number.to_string()).collect();
    process.call(&[&["SADD".to_owned(), "numbers".to_owned()][..], &numbers].concat());
    let sort = format!("SORT numbers{}", " GET #".repeat(100_000));
    assert_eq!(process.call(&call(&sort)).to_string(), TOO_LONG);

    run(&mut process, "XGROUP CREATE stream group 0");
    let claim = format!("XCLAIM stream group me 0{} FORCE", " 1".repeat(200));
    let Value::Array(claimed) = process.call(&call(&claim)) else {
        panic!("it is claimed")
    };
    assert_eq!(claimed.len(), 128);
    // A stream that is named once is always returned, however large the reply is by then.
    process.call(&[&b"XADD"[..], b"last", b"1", b"field", b"value"]);
    let read = |times| {
        let (streams, ids) = (" stream".repeat(times), " 0".repeat(times));
        format!("XREAD STREAMS{streams} last{ids} 0")
    };
    let whole = process.call(&call(&read(33)));
    assert!(matches!(whole, Value::Array(streams) if streams.len() == 34));
    assert!(run(&mut process, &read(40)).contains("OOM"));
    let read = format!(
        "XREADGROUP GROUP group me STREAMS{}{}",
        " stream".repeat(200),
        " 0".repeat(200)
    );
    let Value::Array(streams) = process.call(&call(&read)) else {
        panic!("it is pending")
    };
    assert_eq!(streams.len(), 128);
}

/// Each call would keep all replicas busy for many minutes if a key were read as often as it is named.
#[test]
fn a_key_that_is_named_again_and_again_is_looked_at_once() {
    let mut process = process();
    let members: Vec<String> = (0..50_000).map(|number| format!("m{number}")).collect();
    run(&mut process, &format!("SADD s {}", members.join(" ")));
    run(&mut process, "SADD one m1");
    run(&mut process, "SETBIT b 99999999 1");
    let [sets, bits] = ["s ", "b absent "].map(|keys| keys.repeat(200_000));
    for (call, count) in [
        (format!("SUNIONSTORE to {sets}"), 50_000),
        (format!("SINTERSTORE to {sets}"), 50_000),
        (format!("SDIFFSTORE to {sets}"), 0),
        (format!("SDIFFSTORE to s {}", "one ".repeat(9)), 49_999),
    ] {
        assert_eq!(run(&mut process, &call), format!("(integer) {count}"));
    }
    for (operation, count) in [("OR to", 1), ("AND to", 0), ("XOR to", 0), ("XOR to b", 1)] {
        let stored = run(&mut process, &format!("BITOP {operation} {bits}"));
        assert_eq!(stored, "(integer) 12500000");
        let counted = run(&mut process, "BITCOUNT to");
        assert_eq!(counted, format!("(integer) {count}"), "{operation}");
    }
}
