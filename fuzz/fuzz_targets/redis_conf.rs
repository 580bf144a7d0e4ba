//! A line of a `redis.conf` survives quoting, and a command line keeps its program.

#![no_main]

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/piccolo/src/config/directives/syntax.rs"]
mod syntax;

use syntax::{Directive, RedisArguments};

fuzz_target!(|input: &[u8]| {
    if let Ok(Some(directive)) = Directive::parse(input) {
        let words = [&directive.name].into_iter().chain(&directive.values);
        let escaped = |word: &str| String::from_iter(word.bytes().map(|it| format!("\\x{it:02x}")));
        let line = String::from_iter(words.map(|word| format!("\"{}\" ", escaped(word))));
        assert!(Directive::parse(line.as_bytes()) == Ok(Some(directive)));
    }
    let words = input.split(|byte| *byte == 0);
    let mut words = Vec::from_iter(words.map(|word| OsString::from_vec(word.to_vec())));
    let program = words[0].clone();
    drop(RedisArguments::take(&mut words, |name| {
        (name == "set").then_some(1)
    }));
    assert_eq!(words[0], program);
});
