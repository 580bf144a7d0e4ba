//! The limits and estimates of the array commands, which Redis cannot confirm.

use base::{Db, Timestamp};
use command_spec::estimate::cost;

use crate::in_process::InProcess;

fn call(session: &mut InProcess, line: &str) -> String {
    session.call(&Vec::from_iter(line.split(' '))).to_string()
}

fn with_elements(count: usize) -> InProcess {
    let mut session = InProcess::new(Timestamp::ZERO);
    call(&mut session, &format!("ARINSERT a{}", " 12".repeat(count)));
    session
}

#[test]
fn searches_have_limits() {
    let session = &mut with_elements(1);
    let nested = |depth| format!("RE {}1{}", "(2|1".repeat(depth), ")".repeat(depth));
    let long = |len| format!("RE 1|{}", "x".repeat(len));
    for (within, beyond, error) in [
        (nested(64), nested(65), "too complex"),
        (
            format!("RE 1{}", "{1,}".repeat(64)),
            format!("RE 1{}", "{1,}".repeat(65)),
            "too complex",
        ),
        (
            "RE 1|x{250}{200}".into(),
            ["RE x{250}{200}"; 2].join(" "),
            "too complex",
        ),
        (long(2046), long(2047), "too long"),
        (
            ["MATCH 1"; 250].join(" "),
            ["MATCH 1"; 251].join(" "),
            "too many",
        ),
    ] {
        assert_eq!(
            call(session, &format!("ARGREP a - + {within}")),
            "1) (integer) 0"
        );
        assert!(
            call(session, &format!("ARGREP a - + {beyond}")).contains(error),
            "{beyond}"
        );
    }
}

#[test]
fn estimates_follow_the_part_that_a_call_visits() {
    let session = with_elements(30_000);
    let cost = |line: String| {
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        cost::of(
            engine::by_name(args[0]).unwrap(),
            &args,
            &session.keyspace,
            Db::default(),
        )
    };
    for (line, cheap, costly) in [
        ("ARGETRANGE absent 0 _", "9", "30000"),
        ("ARSCAN a _ 0", "9", "30000"),
        ("ARSCAN a 0 30000 LIMIT _", "9", "30000"),
        ("ARLASTITEMS a _", "9", "30000"),
        ("AROP a 0 30000 _", "USED", "SUM"),
        ("ARGREP a - _ MATCH x", "9", "+"),
        ("ARGREP a 0 0 RE x{9}{_}", "1", "255"),
        ("ARDELRANGE a 0 _", "9", "30000"),
        ("ARRING a _ x", "30000", "29999"),
    ] {
        let is_slow = [cheap, costly].map(|arg| cost(line.replace('_', arg)) > 100_000);
        assert_eq!(is_slow, [false, true], "{line}");
    }
}

/// Scripts in format 4 logs replay differently if one of these numbers changes.
#[test]
fn the_steps_of_calls_are_fixed() {
    let session = &mut with_elements(100);
    let expected = [
        ("ARMGET a 1 2", 96),
        ("ARSCAN a 0 9", 176),
        ("AROP a 0 99 XOR", 1696),
        ("ARGREP a - + RE x{3}", 8696),
        ("ARINFO a", 288),
        ("ARMSET a 1 x 2 y", 288),
        ("ARRING a 50 x", 1345),
        ("ARDEL a 1 2", 432),
    ];
    let found = expected.map(|(line, _)| {
        let before = session.meter.steps();
        call(session, line);
        (line, session.meter.steps() - before)
    });
    assert_eq!(found, expected);
}
