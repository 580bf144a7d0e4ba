//! Any text as a script: it is none, or ends by itself or by its limits, and what ran before makes no difference.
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
    static USED: RefCell<Interpreter> = RefCell::new(Interpreter::new());
}

fuzz_target!(|text: &[u8]| USED.with_borrow_mut(|used| feed::check_source(used, text)));
