//! A script that is suspended at each call ends like one that never was.

use script::{Failure, Interpreter, Run};

use crate::support::{Echo, LIMITS, shown};

/// The result, the steps that are left, and the number of suspensions.
fn run(text: &str, suspends: bool) -> (Result<String, Failure>, u64, usize) {
    let (mut interpreter, mut host) = (Interpreter::new(), Echo::default());
    host.has_suspended = suspends.then_some(false);
    let run = Run {
        digest: script::sha1(text.as_bytes()),
        text: text.as_bytes(),
        keys: &[b"key"],
        args: &[b"echo", b"argument"],
        seed: 7,
    };
    let (mut result, mut suspensions) = (interpreter.run(run, LIMITS, &mut host), 0);
    while interpreter.is_suspended() {
        interpreter.rest();
        (result, suspensions) = (interpreter.resume(&mut host), suspensions + 1);
    }
    let result = result.map(|value| shown(interpreter.heap(), value));
    (result, interpreter.steps_left(), suspensions)
}

#[test]
fn suspension_changes_no_result_and_no_count() {
    for text in [
        "local s = '' for i = 1, 3000 do s = redis.call('echo', i) .. ('x'):rep(999) end return {#s, os.clock() * 1e8}",
        "return redis.call(unpack(ARGV))",
        "local function f(n, ...) if n == 0 then return redis.pcall(...) end return f(n - 1, ...) .. n end return f(5, 'echo', 1.5)",
        "return {pcall(redis.call, unpack(ARGV))}",
        "return {pcall(pcall, redis.call, 'unknown')}",
        "return {pcall(function(a, b) a = b .. redis.call(a, b) return a, redis.call(unpack({'echo', a})) end, unpack(ARGV))}",
        "return {xpcall(function() local _, a = pcall(redis.call, 'echo', KEYS[1]) error(a .. redis.call('echo', 2)) end, unpack({tostring}))}",
        "for ok, v in pcall, function(a) a = 'kept' return redis.call('echo', 1) .. a end do return v end",
        "return {coroutine.resume(coroutine.create(function(...) return pcall(redis.call, ...) end), unpack(ARGV))}",
        "local s = '' for v in coroutine.wrap(function() for i = 1, 3000 do coroutine.yield(redis.call('echo', i) .. ('x'):rep(999)) end end) do s = v .. redis.call('echo', #s) end return s",
        "local inner = coroutine.create(function(a) error(coroutine.yield(redis.call('echo', a)) .. redis.call('echo', 2)) end) \
         return {pcall(coroutine.wrap(function() local _, a = coroutine.resume(inner, 1) return coroutine.status(inner), coroutine.resume(inner, a) end))}",
        "return setmetatable({}, {__call = coroutine.wrap(function(_, a) return redis.call('echo', a) end)})(7)",
        "redis.call('echo', 1) \n redis.call('unknown')",
    ] {
        let (result, steps_left, suspensions) = run(text, true);
        assert!(suspensions > 0, "{text}");
        assert_eq!((result, steps_left, 0), run(text, false), "{text}");
    }
}

#[test]
fn a_call_from_another_library_function_ends_the_script() {
    for text in [
        "pcall(string.gsub, 'a', 'a', function() return redis.call('echo', 1) end)",
        "coroutine.wrap(function() string.gsub('a', 'a', function() return redis.call('echo', 1) end) end)()",
        "return setmetatable({}, {__index = function() return redis.call('echo', 1) end}).x",
    ] {
        let (result, _, suspensions) = run(text, true);
        assert_eq!((result, suspensions), (Err(Failure::Time), 0), "{text}");
    }
}
