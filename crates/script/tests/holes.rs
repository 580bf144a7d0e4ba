//! Holes that were found in Redis's scripts, each with its number, and ways to keep an interpreter busy.

use std::time::Duration;

use script::{Failure, Interpreter};

use crate::support::{LIMITS, run_on};

fn run(text: &str) -> Result<String, Failure> {
    run_on(&mut Interpreter::new(), text, LIMITS)
}

#[track_caller]
fn raises(text: &str, expected: &str) {
    match run(text) {
        Err(Failure::Raised { text: told, .. }) if told.contains(expected) => {}
        other => panic!("{text} gave {other:?}, not {expected}"),
    }
}

/// Scripts could change what later ones, of other users, would call.
#[test]
fn cve_2022_24735_scripts_change_nothing_for_others() {
    let mut interpreter = Interpreter::new();
    for change in [
        "redis.call = function() return 'mine' end",
        "string.rep = nil",
        "rawset(_G, 'tostring', 1)",
        "rawset(redis, 'call', 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = nil",
        "_G._G = 1",
        "table.insert(KEYS, 1) table.insert(math, 1)",
    ] {
        let changed = run_on(&mut interpreter, change, LIMITS);
        assert!(
            matches!(changed, Err(Failure::Raised { .. })),
            "{change}: {changed:?}"
        );
    }
    let after = "return redis.call('echo', ('x'):rep(3)) .. #KEYS .. tostring(getmetatable(_G).__index ~= nil)";
    assert_eq!(
        run_on(&mut interpreter, after, LIMITS),
        Ok("xxx1true".into())
    );
}

/// `bit.tohex` wrote beyond its buffer.
#[test]
fn cve_2024_31449_tohex_has_eight_digits_at_the_most() {
    assert_eq!(
        run("return bit.tohex(65535, -2147483648)"),
        Ok("0000FFFF".into())
    );
    assert_eq!(
        run("return bit.tohex(65535, 2147483647)"),
        Ok("0000ffff".into())
    );
    assert_eq!(run("return bit.tohex(65535, 0)"), Ok(String::new()));
}

/// The collector freed what was still in use.
#[test]
fn cve_2024_46981_what_is_in_use_stays() {
    let script = "local kept, n = {}, 0 \
        for i = 1, 300 do \
          kept[i] = coroutine.wrap(function(a) local t = {a, tostring(a)} while true do a = coroutine.yield(t[2] .. #t) end end) \
          kept[i](i) \
          local waste = {} for j = 1, 500 do waste[j] = {j, 'x' .. j} end \
          collectgarbage() \
        end \
        for i = 1, 300 do if kept[i](0) == i .. '2' then n = n + 1 end end return n";
    assert_eq!(run(script), Ok("300".into()));
}

/// `unpack` computed the number of its results with an overflow.
#[test]
fn cve_2025_46817_unpack_knows_how_many_there_are() {
    for range in [
        "0, 2147483647",
        "-2147483648, 2147483647",
        "-9007199254740992, 9007199254740992",
        "1, 1e300",
        "-1e300, 1e300",
    ] {
        raises(
            &format!("return unpack({{1, 2, 3}}, {range})"),
            "too many results to unpack",
        );
    }
    assert_eq!(
        run("return {unpack({1, 2, 3}, 2147483647, 2147483646)}"),
        Ok("{}".into())
    );
}

/// The metatables of strings and other basic types could be changed for all scripts.
#[test]
fn cve_2025_46818_metatables_of_basic_types_are_protected() {
    raises(
        "getmetatable('').__index = function() return 'mine' end",
        "readonly",
    );
    raises("rawset(getmetatable(''), '__index', 1)", "readonly");
    raises("getmetatable('').__index.upper = 1", "readonly");
    assert_eq!(
        run(
            "return {getmetatable(1) == nil, getmetatable(nil) == nil, getmetatable(tostring) == nil}"
        ),
        Ok("{true,true,true}".into())
    );
}

/// The name of a text that was compiled could be freed while the parser used it.
#[test]
fn cve_2025_49844_texts_are_compiled_while_much_is_thrown_away() {
    let script = "local n = 0 \
        for i = 1, 200 do \
          local text = 'local ' .. ('a'):rep(100) .. i .. ' = ' .. i .. ' return ' .. ('a'):rep(100) .. i \
          local waste = {} for j = 1, 300 do waste[j] = 'w' .. j .. i end \
          n = n + loadstring(text, 'name' .. i)() \
          loadstring('return (', 'broken' .. i) \
        end return n";
    assert_eq!(run(script), Ok("20100".into()));
}

/// What this thread has taken of its processor: others may take more of that.
fn processor_time() -> Duration {
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(figures.split(' ').next().unwrap().parse().unwrap())
}

/// Each would run for a very long time, or take all memory, if only instructions counted.
#[test]
fn no_single_call_or_operator_takes_long() {
    for script in [
        "local a, b = ('x'):rep(8000000), 'y' while true do local c = a .. b end",
        "local a = ('x'):rep(8000000) local b = a .. '' while true do local c = a == b end",
        "local a = ('x'):rep(8000000) local b = a .. 'y' while true do local c = a < b end",
        "return ('a'):rep(30000):find(('a*'):rep(30) .. 'b')",
        "return ('a'):rep(100000):gsub('.-b', '')",
        "local s = ('a'):rep(1000000) while true do s:find('aaaaaaaaab', 1, true) end",
        "local s = ('ab'):rep(500000) while true do s:upper() s:reverse() s:byte(1) end",
        "local t = {} for i = 1, 1000000 do t[i] = i end while true do table.insert(t, 1, 0) table.remove(t, 1) end",
        "local t = {} for i = 1, 1000000 do t[i] = i end for i = 2, 1000000 do t[i] = nil end while true do next(t, 1) end",
        "local t = {} for i = 1, 300000 do t[i] = i % 1000 end while true do table.sort(t, function(a, b) return a > b end) end",
        "local t = {} for i = 1, 7000 do t[i] = i end while true do select('#', unpack(t)) end",
        "local t = {} for i = 1, 100000 do t[i] = 'x' end while true do table.concat(t) end",
        "local t = {} for i = 1, 100000 do t[i] = i end while true do cjson.encode(t) end",
        "local s = '[' .. ('1,'):rep(100000) .. '1]' while true do cjson.decode(s) end",
        "local t = {} for i = 1, 100000 do t[i] = i end while true do cmsgpack.unpack(cmsgpack.pack(t)) end",
        "while true do redis.sha1hex(('x'):rep(1000000)) end",
        "local s = 'return ' .. ('{'):rep(100) .. ('}'):rep(100) while true do loadstring(s) end",
        "while true do pcall(function() while true do end end) end",
        "while true do coroutine.wrap(function() while true do end end)() end",
        "local t = {} for i = 1, 1e9 do t[i * 1000] = i end",
        "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) while true do pcall(function() return t[1] end) end",
        "return string.format(('%99d'):rep(80000), unpack({}))",
        "local s = 'x' while true do s = s .. s end",
        "local s = 'x' while true do s = s:gsub('x', 'xxxxxxxxxx') end",
        "local t = {} while true do t = {t, t, t} end",
        // What a call did before it found an error counts too.
        "local s, t = ('x'):rep(1000000), {} for i = 1, 30 do t[i] = s end t[31] = true while true do pcall(table.concat, t) end",
        "local s, t = ('x'):rep(30000000), {} for i = 1, 200 do t[i] = 1 end return table.concat(t, s)",
        "local s = ('x'):rep(8000000) while true do pcall(string.format, '%s%s%d', s, s, 'x') end",
        "local s = ('x'):rep(8000000) while true do pcall(cmsgpack.pack, s, s, print) pcall(struct.pack, 'ssi', s, s, 'x') end",
        "local s = '\"' .. ('x'):rep(8000000) while true do pcall(cjson.decode, s) end",
        "local s = ('a'):rep(100000) while true do pcall(string.find, s, ('a*'):rep(3) .. '%') end",
        "local s = ('x'):rep(1000000) while true do pcall(string.gsub, 'aaaaaaaaaaaaaaaaaaaa', 'a', s .. '%9') end",
        // Long texts where short ones are usual.
        "local s, p = ('b'):rep(100000), '[' .. ('a'):rep(1000000) .. ']' return s:find(p)",
        "local s = (' '):rep(8000000) while true do tonumber(s) tonumber(s, 16) end",
        "local a, b = ('x'):rep(8000000), ('x'):rep(8000000) local t = {[a] = 1} while true do local x = t[b] end",
        "local a, b = ('x'):rep(8000000), ('x'):rep(8000000) while true do rawequal(a, b) end",
        "local function f(...) while true do local a = select('#', ...) end end local t = {} for i = 1, 7000 do t[i] = i end f(unpack(t))",
    ] {
        let begun = processor_time();
        let result = run(script);
        let taken = processor_time() - begun;
        assert!(result.is_err(), "{script}: {result:?}");
        assert!(taken < Duration::from_secs(3), "{script}: {taken:?}");
        println!("{taken:?} {script}");
    }
}

/// Nothing nests so deep that it leaves its thread's stack.
#[test]
fn nesting_has_limits() {
    for script in [
        "local t = {} for i = 1, 100000 do t = {t} end return cjson.encode(t)",
        "return cjson.decode(('['):rep(100000))",
        "return cmsgpack.unpack(('\\145'):rep(100000))",
        "return loadstring('return ' .. ('('):rep(100000))()",
        "return loadstring('return ' .. ('-'):rep(0) .. ('not '):rep(100000) .. '1')()",
        "return loadstring('return 1' .. (' + 1'):rep(100000))()",
        "return loadstring('return a' .. ('.b'):rep(100000))()",
        "return loadstring(('do '):rep(100000))()",
        "local function f() return pcall(f) end local ok, e = f() while ok do error('end') end error(e)",
        "local function f() return (table.foreach({1}, f)) end f()",
        "local function f(s) return (s:gsub('.', f)) end f('x')",
        "local function f() return coroutine.wrap(f)() end f()",
        "local t = setmetatable({}, {}) getmetatable(t).__index = t return t.x",
        "local t = setmetatable({}, {}) getmetatable(t).__add = function(a, b) return a + b end return t + t",
        "return ('x'):rep(100000):find(('x?'):rep(100000))",
    ] {
        let result = run(script);
        assert!(
            matches!(result, Err(Failure::Raised { .. })),
            "{script}: {result:?}"
        );
    }
    assert!(run("local t = {} for i = 1, 100000 do t = {t} end return #cmsgpack.pack(t)").is_ok());
}

/// What lies in each other and what follows each other make one tree together, and whoever goes through it needs the stack.
#[test]
fn no_tree_is_too_high_for_a_small_stack() {
    let shapes: [(&str, &str, &str); 8] = [
        ("(", "nil", " or nil"),
        ("(", "1", "+1"),
        ("(", "KEYS", ".a"),
        ("(", "KEYS", "()"),
        ("{", "1", "}..1"),
        ("-(", "1", "*1"),
        ("not (", "1", " == 1"),
        ("(function() return ", "nil", " or nil"),
    ];
    let script = |(open, inner, link): (&str, &str, &str), depth: usize, links: usize| {
        let close = match open {
            "{" => "",
            "(function() return " => " end)()",
            _ => ")",
        };
        let chain = link.repeat(links) + close;
        open.repeat(depth) + inner + &chain.repeat(depth)
    };
    let tries = move || {
        for shape in shapes {
            for (depth, links) in [
                (190, 190),
                (190, 4),
                (60, 15),
                (20, 45),
                (3, 300),
                (1, 980),
                (1, 100_000),
            ] {
                let expr = script(shape, depth, links);
                // Whatever comes of it.
                drop(run(&format!("return {expr}")));
                drop(run(&format!("if {expr} then return 1 end")));
                drop(run(&format!("local a = {expr} KEYS[{expr}] = 1")));
            }
        }
    };
    let thread = std::thread::Builder::new().stack_size(1 << 20);
    thread.spawn(tries).unwrap().join().unwrap();
}

#[test]
fn long_chains_are_no_depth() {
    let chain = |link: &str| format!("return 1{}", link.repeat(900));
    assert_eq!(run(&chain("+1")), Ok("901".into()));
    assert_eq!(run(&chain(" and 1")), Ok("1".into()));
    let statements = "local a = 1 + 2 * 3 ".repeat(100) + "return a";
    assert_eq!(run(&statements), Ok("7".into()));
    let many = "x = KEYS[1] .. 1 ".replace('x', "KEYS.a").repeat(3000) + "return #KEYS.a";
    assert_eq!(run(&many), Ok("4".into()));
}

/// The length of a table with keys that are powers of two was looked for without an end.
#[test]
fn the_length_of_any_table_is_found() {
    let script = "local t = {} for i = 1, 140 do t[i + 0.5] = 1 end \
        for k = 63, 0, -1 do t[2 ^ k] = 1 end t[0] = 1 return #t";
    assert_eq!(run(script), Ok("2".into()));
}

#[test]
fn what_takes_long_in_one_call_is_paid_for() {
    let locals: String = (0..190).map(|n| format!("local l{n} ")).collect();
    let nested = format!("{locals} return (function() ").repeat(150);
    let names = "b = b ".repeat(100_000);
    assert!(matches!(run(&(nested + &names)), Err(Failure::Syntax(_))));
    let numbers = "local t = {} for i = 1, 7000 do t[i] = 1.7e308 end \
        local f = ('%.99f'):rep(7000) for i = 1, 1e9 do pcall(string.format, f, unpack(t)) end";
    assert_eq!(run(numbers), Err(Failure::Time));
    let long = run("return _G[('x'):rep(50e6)]").unwrap_err();
    assert!(format!("{long:?}").len() < 2000);
}
