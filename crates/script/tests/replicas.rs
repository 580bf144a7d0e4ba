//! Replicas run the same scripts after different histories, and must agree about every byte and every step.

use script::{Failure, Interpreter, Limits};

use crate::support::{LIMITS, run_on};

/// What may leave something behind: in memory, in settings, in what is shared.
const HISTORIES: &[&str] = &[
    "local t = {} for i = 1, 50000 do t[i] = {i} end return #t",
    "local s = {} for i = 1, 20000 do s['k' .. i] = ('x'):rep(i % 100) end return 1",
    "cjson.encode_max_depth(2) cjson.encode_sparse_array(true) cjson.encode_number_precision(3) return 1",
    "math.randomseed(99) return math.random()",
    "redis.setresp(3) return 1",
    "local f = function(n, f) if n == 0 then error('deep') end return f(n - 1, f) + 1 end return f(5000, f)",
    "local t = setmetatable({}, {__index = function(t, k) return k end}) return t.x",
    "pcall(function() string.x = 1 end) pcall(function() getmetatable('').__index = nil end) return 1",
    "local c = coroutine.wrap(function() coroutine.yield(1) end) return c()",
    "return loadstring('return {1, 2, 3}')()",
    "while true do end",
    "local t = {} while true do t[#t + 1] = {} end",
    "this is no script",
];

/// What looks for it.
const PROBES: &[&str] = &[
    "return tostring({}) .. tostring(function() end)",
    "return tostring(coroutine.create(function() end)) .. tostring(tostring)",
    "local t, o = {}, {} for i = 1, 50 do t[{}] = i t[function() end] = -i end for _, v in pairs(t) do o[#o + 1] = v end return o",
    "return {collectgarbage('count'), gcinfo(), collectgarbage()}",
    "local w = setmetatable({}, {__mode = 'k'}) w[{}] = 1 collectgarbage() local n = 0 for _ in pairs(w) do n = n + 1 end return n",
    "return {math.random(), math.random(1000), math.random(5, 9)}",
    "return cjson.encode({1/3, {{{{}}}}})",
    "return {os.clock() < 1, os.time == nil, os.getenv == nil, os.execute == nil}",
    "return {pcall(function() return undefined_global end)}",
    "local o = {} for k, v in pairs(_G) do o[#o + 1] = tostring(k) .. tostring(v) end return o",
    "local o = {} for k, v in pairs(string) do o[#o + 1] = tostring(k) .. tostring(v) end return o",
    "return ('x').foo == nil",
    // Near the limits the verdict is the same as well.
    "local t = {} for i = 1, 200000 do t[i] = 'entry ' .. i end return #t",
    "local s = 'x' for i = 1, 19 do s = s .. s end return #s",
    "local n = 0 for i = 1, 100000 do n = n + 1 end return n",
    "return string.rep('x', 4000000):len()",
];

#[test]
fn what_ran_before_changes_nothing() {
    let mut experienced = Interpreter::new();
    for round in 0..2 {
        for history in HISTORIES {
            let _any = run_on(&mut experienced, history, LIMITS);
            for probe in PROBES {
                let fresh = run_on(&mut Interpreter::new(), probe, LIMITS);
                assert!(fresh.is_ok(), "{probe}: {fresh:?}");
                assert_eq!(
                    run_on(&mut experienced, probe, LIMITS),
                    fresh,
                    "{round}: {history}: {probe}"
                );
            }
        }
    }
}

/// The least limit within which a script comes to its end.
fn least(interpreter: &mut Interpreter, text: &str, limits: impl Fn(usize) -> Limits) -> usize {
    let (mut too_small, mut enough) = (0, 1 << 26);
    while enough - too_small > 1 {
        let middle = too_small + (enough - too_small) / 2;
        match run_on(interpreter, text, limits(middle)) {
            Ok(_) => enough = middle,
            Err(Failure::Time | Failure::Memory) => too_small = middle,
            Err(other) => panic!("{text}: {other:?}"),
        }
    }
    enough
}

#[test]
fn limits_are_exact_whatever_ran_before() {
    let script = "local t = {} for i = 1, 3000 do t['k' .. i % 700] = {('x'):rep(i % 50)} end \
                  table.sort({5, 3, 1}) return #cjson.encode(t) + #(('a'):rep(100):gsub('a', 'bb'))";
    let steps = |steps| Limits {
        steps: steps as u64,
        ..LIMITS
    };
    let memory = |memory_bytes| Limits {
        memory_bytes,
        ..LIMITS
    };
    let mut fresh = Interpreter::new();
    let least_steps = least(&mut fresh, script, steps);
    let least_memory = least(&mut Interpreter::new(), script, memory);
    let mut experienced = Interpreter::new();
    for history in HISTORIES {
        let _any = run_on(&mut experienced, history, LIMITS);
        for (limits, works) in [
            (steps(least_steps), true),
            (steps(least_steps - 1), false),
            (memory(least_memory), true),
            (memory(least_memory - 1), false),
        ] {
            let result = run_on(&mut experienced, script, limits);
            assert_eq!(result.is_ok(), works, "{history}: {limits:?}");
        }
    }
}

/// The constants of all that was compiled stay, and sweeps pass them by.
#[test]
fn sweeps_take_the_same_steps_whatever_was_compiled() {
    let script = "for i = 1, 60000 do local t = {i} end return 1";
    let steps = |steps| Limits {
        steps: steps as u64,
        ..LIMITS
    };
    let least_steps = least(&mut Interpreter::new(), script, steps);
    let mut experienced = Interpreter::new();
    for text in 0..100 {
        let constants: Vec<String> = (0..50).map(|nth| format!("'{text} {nth}'")).collect();
        let history = format!("return {{{}}}", constants.join(","));
        assert!(run_on(&mut experienced, &history, LIMITS).is_ok());
    }
    assert_eq!(least(&mut experienced, script, steps), least_steps);
}
