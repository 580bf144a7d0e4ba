//! Any bytes in the functions that scripts call: cjson, cmsgpack, struct, bit, patterns, formats. They are taken or refused
//! within the limits. The first byte chooses the script; a zero byte stands between its two arguments.
#![no_main]

use std::cell::RefCell;

use libfuzzer_sys::fuzz_target;
use script::Interpreter;

#[allow(dead_code, reason = "another target uses the rest")]
#[path = "../../crates/script/tests/feed/mod.rs"]
mod feed;
#[allow(dead_code, reason = "others use more of it")]
#[path = "../../crates/script/tests/support/mod.rs"]
mod support;

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new());
}

fuzz_target!(|bytes: &[u8]| {
    let Some((choice, bytes)) = bytes.split_first() else {
        return;
    };
    let text = feed::SCRIPTS[usize::from(*choice) % feed::SCRIPTS.len()];
    let end = bytes
        .iter()
        .rposition(|byte| *byte == 0)
        .unwrap_or(bytes.len());
    let (one, other) = (&bytes[..end], bytes.get(end + 1..).unwrap_or_default());
    INTERPRETER.with_borrow_mut(|interpreter| {
        feed::check_libraries(interpreter, text, [one, other]);
    });
});
