//! The limits, estimates and deliberate differences of the JSON commands, which Redis cannot confirm.

use base::{Db, Timestamp};
use command_spec::estimate::{cost, growth};
use engine::cross::batch;
use golden::Value;

use crate::in_process::InProcess;

fn call(session: &mut InProcess, line: &str) -> String {
    match session.call(&words(line)) {
        Value::Bulk(text) => String::from_utf8_lossy(&text).into(),
        other => other.to_string(),
    }
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn with_document(text: &str) -> InProcess {
    let mut session = InProcess::new(Timestamp::ZERO);
    assert_eq!(call(&mut session, &format!("JSON.SET k $ {text}")), "OK");
    session
}

fn array(element: &str, len: usize) -> String {
    format!("[{}]", vec![element; len].join(","))
}

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

#[test]
fn a_refused_call_changes_nothing() {
    let long = format!("\"{}\"", "x".repeat(1 << 20));
    let document = format!(
        r#"{{"n":[1,9223372036854775807],"e":[],"deep":{},"wide":{},"s":{long}}}"#,
        nested(126),
        array("0", 300)
    );
    let session = &mut with_document(&document);
    let version = |it: &InProcess| it.keyspace.version(Db::default(), b"k", Timestamp::ZERO);
    let before = version(session);
    for (line, error) in [
        ("NUMINCRBY k $.n[*] 1".into(), "overflow"),
        ("ARRINSERT k $.* 1 0".into(), "out of bounds"),
        ("MSET k $.n 1 k $.e x".into(), "expected value"),
        ("ARRPOP k e".into(), "(nil)"),
        (format!("SET k $ {}", nested(128)), "recursion limit"),
        (format!("SET k $.new {}", nested(127)), "recursion limit"),
        (format!("MSET k $.e {}", nested(127)), "recursion limit"),
        ("ARRAPPEND k $..* []".into(), "recursion limit"),
        (format!("SET k $.wide[*] {long}"), "200 MiB"),
        (format!("DEL k ${}", ".a".repeat(32 << 10)), "length"),
        (
            format!("DEL k $[?{}@{}]", "(".repeat(32), ")".repeat(32)),
            "nesting",
        ),
        (
            format!(
                "DEL k {}@{}",
                format!("$.deep{}[?", "[0]".repeat(100)).repeat(4),
                "]".repeat(4)
            ),
            "nesting",
        ),
        (format!("DEL k $.deep{}", "[0,0]".repeat(100)), "matches"),
        (format!("DEL k $[?{}]", ["$.s<1"; 2000].join("||")), "work"),
        ("DEL k $[?@=~'x{200}y']".into(), "work"),
        (format!("MGET{} $[?$.s<1]", " k".repeat(100)), "work"),
        (
            format!("DEL k $[?'a'=~'(?i){}']", r"\\p{Any}".repeat(99)),
            "work",
        ),
        ("DEL k $[?@=~'x{999}{999}']".into(), "regular expression"),
    ] {
        let reply = call(session, &format!("JSON.{line}"));
        assert!(reply.contains(error), "{line:.50}: {reply}");
    }
    session.keyspace.set_budget(keyspace::Budget {
        hard_bytes: 8 << 20,
        ..keyspace::Budget::UNLIMITED
    });
    for line in [
        format!("JSON.SET k $.wide[:99] {long}"),
        format!("JSON.GET k INDENT {long}"),
        format!("JSON.GET k FORMAT STRING INDENT {long}"),
    ] {
        assert!(call(session, &line).contains("OOM"));
    }
    assert!(version(session) == before && call(session, "JSON.GET k") == document);
}

#[test]
fn the_differences_from_redis_are_as_documented() {
    for (document, line, after) in [
        ("[100.125,1.5]", "NUMINCRBY k $[1] 0.1", "[100.125,1.6]"),
        ("[1,2]", "CLEAR k $[0]", "[0,2]"),
        ("[1,2]", "MERGE k $[0] {}", "[{},2]"),
        ("[[[1]]]", "CLEAR k $..*", "[[]]"),
        ("[1,2]", "DEL k $[0,0]", "[2]"),
        ("[1]", "SET k $[0] {}", "[{}]"),
        ("[0,1,2,3]", "DEL k $[0,2:]", "[1]"),
        (r#"{"é":[10,1]}"#, "DEL k $.é[?@==1e1]", r#"{"é":[1]}"#),
        (r#"["1","d"]"#, r"DEL k $[?@=~'\\d']", r#"["d"]"#),
        ("[1,2]", "ARRPOP k FORMAT EXPAND $", "[1]"),
    ] {
        let session = &mut with_document(document);
        call(session, &format!("JSON.{line}"));
        assert_eq!(call(session, "JSON.GET k"), after, "{line}");
    }
}

#[test]
fn a_dump_is_text_unless_that_loses_something() {
    for (document, version) in [
        ("[0.1]", 3),
        ("[0.5] FPHA FP16", 3),
        ("[0.1] FPHA FP16", 4),
        ("[5700357409661599242e-49]", 4),
    ] {
        let dump = with_document(document).call(&["DUMP", "k"]);
        assert!(
            matches!(dump, Value::Bulk(payload) if payload[9] == version),
            "{document}"
        );
    }
}

#[test]
fn estimates_follow_the_part_that_a_call_visits() {
    let mut session = with_document(&format!(
        r#"{{"small":[1],"large":{},"floats":{}}}"#,
        array("1", 20_000),
        array("0.1", 20_000)
    ));
    call(
        &mut session,
        &format!("JSON.SET typed $ {} FPHA FP16", array("0.1", 2000)),
    );
    let is_slow = |line: String| {
        let args = words(&line);
        cost::of(
            engine::by_name(args[0]).unwrap(),
            &args,
            &session.keyspace,
            Db::default(),
        ) > 100_000
    };
    for (line, cheap, costly) in [
        ("GET k _", "small", "large"),
        ("GET k small _", "large[5]", "..x"),
        ("MGET k k _", "small", "$"),
        ("ARRLEN k _", "large", "large[*]"),
        ("ARRINDEX k _ 2", "small", "large"),
        ("SET k _ 1", "large[5]", "large"),
        ("SET k floats[5] _", "0.2", "null"),
        ("MSET k _ 1", "large[5]", "$"),
        ("MERGE k $ {\"_\":null}", "small", "large"),
        ("ARRAPPEND k _ 1", "large", "floats"),
        ("ARRTRIM k large _ -1", "1", "10000"),
        ("DEL absent _", "$..a", "$..a..b"),
        ("NUMINCRBY typed [0] _", "1", "1e10"),
        ("DEL k _", "large[5]", "large[5:]"),
    ] {
        assert_eq!(
            [cheap, costly].map(|arg| is_slow(format!("JSON.{}", line.replace('_', arg)))),
            [false, true],
            "{line}"
        );
    }
}

#[test]
fn only_a_write_that_can_multiply_its_value_is_predicted_and_unbatched() {
    let session = with_document(&array("[]", 100));
    for (line, bytes) in [
        ("JSON.SET k $[0] 12", 0),
        ("JSON.SET k $[:10] 12", 500),
        ("JSON.ARRAPPEND k $.* 12 34", 10_000),
        ("JSON.MSET k $[0] 12 k $[1,2] 12", 150),
    ] {
        let args = words(line);
        let command = engine::by_name(args[0]).unwrap();
        let predicted = growth::predict(&session.keyspace, command, Db::default(), &args);
        assert_eq!(
            (predicted, batch::admits(command, &args)),
            (bytes, bytes == 0)
        );
    }
}

#[test]
fn a_write_with_a_filter_needs_the_permission_to_read() {
    for line in [
        "JSON.SET k _ \"?\"",
        "JSON.DEL k _",
        "JSON.MSET k $ 1 k _ 1",
    ] {
        let reads = ["$.a", "$[?@>1]"].map(|path| {
            let line = line.replace('_', path);
            let args = words(&line);
            let mut keys = engine::by_name(args[0]).unwrap().spec.keys_of(&args);
            keys.any(|(_, flags)| flags.contains(command_spec::KeyFlags::ACCESS))
        });
        assert_eq!(reads, [false, true], "{line}");
    }
}

#[test]
fn a_transaction_reserves_for_the_matches_that_it_creates() {
    let (session, mut staged) = (&mut with_document("1"), Vec::new());
    let lines = [
        format!("JSON.SET k $ {}", array("\"\"", 100)),
        format!("JSON.STRAPPEND k $[*] \"{}\"", "x".repeat(1000)),
    ];
    for args in lines.iter().map(|it| words(it)) {
        engine::log::encode(
            &mut staged,
            engine::by_name(args[0]).unwrap().id,
            Db::default(),
            &args[1..],
        );
    }
    let reserved = growth::of_staged(&session.keyspace, &staged, engine::cross::decode);
    lines.iter().for_each(|it| drop(call(session, it)));
    assert!((100_000..reserved).contains(&session.keyspace.data_bytes()));
    call(session, "JSON.SET k $ [[[[[[[[]]]]]]]]");
    assert!(
        call(
            session,
            &format!("JSON.ARRAPPEND k ${} 1", "[0,0]".repeat(7))
        )
        .contains("matches")
    );
}

/// Scripts in the log replay differently if one of these numbers changes.
#[test]
fn the_steps_of_calls_are_fixed() {
    for (format, matching) in [(base::Format::V4, 18082), (base::Format::V5, 23582)] {
        let expected = [908, 13491, matching, 5774, 3144, 173, 352, 18452, 9, 203];
        assert_eq!(steps_of_calls(format), expected);
    }
}

fn steps_of_calls(format: base::Format) -> [u64; 10] {
    let session = &mut with_document(&array(r#"{"n":1,"s":"text","a":[1,2]}"#, 100));
    session.keyspace.set_format(format);
    [
        "GET k",
        "GET k $..n",
        "TYPE k $[?@.s=~'^t']",
        "RESP k",
        "ARRINDEX k $ {}",
        "SET k $[5].n 2",
        "MERGE k $[5] {\"n\":3}",
        "ARRPOP k $[*].a",
        "SET k $ [0.1,0.2] FPHA FP16",
        "ARRAPPEND k $ 1",
    ]
    .map(|line| {
        let before = session.meter.steps();
        call(session, &format!("JSON.{line}"));
        session.meter.steps() - before
    })
}

#[test]
fn numbers_are_exact_unless_the_entry_is_of_format_4() {
    // What Redis writes since it prints an exponent's sign is not canonical here.
    let mut payload = rdb::Writer::tagged(extension_types::json::TYPE.rdb_tag, 3);
    (payload.field(rdb::Field::String)).string(b"[98.66999999999999,1e+30]");
    payload.field(rdb::Field::End);
    let payload = payload.seal();
    for (format, float, sum, left) in [
        (base::Format::V4, "98.67", "9.223372036854776e18", "(nil)"),
        (
            base::Format::V5,
            "98.66999999999999",
            "9223372036854775809",
            "[9223372036854775808]",
        ),
    ] {
        let session = &mut InProcess::new(Timestamp::ZERO);
        session.keyspace.set_format(format);
        session.call(&[&b"RESTORE"[..], b"k", b"0", &payload]);
        assert_eq!(call(session, "JSON.GET k [0]"), float);
        for write in [
            "SET k $[0]",
            "MERGE k $[0]",
            "MSET k $[0]",
            "ARRINSERT k $ 0",
            "NUMINCRBY k $[0]",
        ] {
            call(session, "JSON.SET k $ [0]");
            call(session, &format!("JSON.{write} 98.66999999999999"));
            assert_eq!(call(session, "JSON.GET k [0]"), float, "{write}");
        }
        call(session, "JSON.SET k $ [9223372036854775808]");
        assert_eq!(call(session, "JSON.NUMINCRBY k .[0] 1"), sum);
        call(
            session,
            "JSON.SET k $ [9223372036854775808,9223372036854775809]",
        );
        call(session, "JSON.DEL k $[?(@==9223372036854775809)]");
        assert_eq!(call(session, "JSON.GET k"), left);
    }
}
