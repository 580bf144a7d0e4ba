//! ARGREP and AROP with any pattern and values, one in a line: nothing panics, and both directions find the same elements.
#![no_main]

use golden::Value;
use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "others use more of it")]
#[path = "../../crates/engine/tests/in_process/mod.rs"]
mod in_process;

fuzz_target!(|input: &[u8]| {
    let lines = Vec::from_iter(input.split(|byte| *byte == b'\n'));
    let mut session = in_process::InProcess::new(base::Timestamp::ZERO);
    let mut call = |words: &str, more: &[&[u8]]| {
        let words = words.split(' ').map(str::as_bytes);
        session.call(&Vec::from_iter(words.chain(more.iter().copied())))
    };
    call("ARINSERT a", &lines);
    for operation in [b"SUM", b"MAX", b"XOR"] {
        assert!(!matches!(call("AROP a 0 9", &[operation]), Value::Error(_)));
    }
    let found = ["ARGREP a - + RE", "ARGREP a + - RE"].map(|words| call(words, &lines[..1]));
    if let [Value::Array(forwards), Value::Array(backwards)] = found {
        assert!(forwards.iter().eq(backwards.iter().rev()));
    }
});
