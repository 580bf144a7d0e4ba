//! Hands any bytes to scripts, and runs any bytes as a script.
//!
//! Shared by the tests and by the fuzz targets `script_libraries` and `script_source`.

use script::{Failure, Interpreter, Limits, Run};

use crate::support::{Echo, shown};

const LIMITS: Limits = Limits {
    format: base::Format::LATEST,
    steps: 200_000,
    memory_bytes: 8 << 20,
};

/// Each gets two strings; what it raises is caught, so that only a limit may end it.
pub(crate) const SCRIPTS: &[&str] = &[
    "return pcall(cjson.decode, ARGV[1])",
    "local ok, value = pcall(cjson.decode, ARGV[1]) if ok then \
       local ok, text = pcall(cjson.encode, value) if ok then cjson.decode(text) end end",
    "return pcall(cmsgpack.unpack, ARGV[1])",
    "pcall(function() local all = {cmsgpack.unpack(ARGV[1])} return cmsgpack.pack(unpack(all)) end)",
    "return pcall(cmsgpack.unpack_limit, ARGV[1], 3, #ARGV[2])",
    "return pcall(struct.unpack, ARGV[2], ARGV[1])",
    "return pcall(struct.pack, ARGV[2], 1, 'text', -3.5, 2 ^ 63, '4')",
    "return pcall(struct.size, ARGV[2])",
    "return pcall(string.find, ARGV[1], ARGV[2])",
    "return pcall(string.gsub, ARGV[1], ARGV[2], '%0%1')",
    "return pcall(string.gsub, ARGV[1], '.', ARGV[2])",
    "pcall(function() for a, b in string.gmatch(ARGV[1], ARGV[2]) do pcall(string.match, b, a) end end)",
    "return pcall(string.format, ARGV[2], 1, 'text', -3.5, 2 ^ 63)",
    "return pcall(string.format, ARGV[2], ARGV[1], ARGV[1], ARGV[1])",
    "for _, f in pairs(bit) do pcall(f, ARGV[1], ARGV[2]) end return pcall(tonumber, ARGV[1], #ARGV[2])",
    "local f = loadstring(ARGV[1]) if f then pcall(f) end",
];

/// Runs one of [`SCRIPTS`] with two strings.
///
/// # Panics
/// When something else ends it than one of its limits.
pub(crate) fn check_libraries(interpreter: &mut Interpreter, text: &str, args: [&[u8]; 2]) {
    let result = interpreter.run(run(text.as_bytes(), &args), LIMITS, &mut Echo::default());
    assert!(
        matches!(result, Ok(_) | Err(Failure::Time | Failure::Memory)),
        "{text}: {result:?}"
    );
}

/// Runs a text as a script, where many have run before and where none has.
///
/// # Panics
/// When that makes a difference.
pub(crate) fn check_source(used: &mut Interpreter, text: &[u8]) {
    let args: [&[u8]; 2] = [b"one", b"2"];
    let mut results = [&mut Interpreter::new(), used].map(|interpreter| {
        let mut host = Echo::default();
        let result = interpreter.run(run(text, &args), LIMITS, &mut host);
        let heap = interpreter.heap();
        (result.map(|value| shown(heap, value)), host.logged)
    });
    let [new, used] = &mut results;
    assert_eq!(new, used);
}

fn run<'a>(text: &'a [u8], args: &'a [&'a [u8]]) -> Run<'a> {
    Run {
        digest: script::sha1(text),
        text,
        keys: &[],
        args,
        seed: 1,
    }
}
