//! Lua as scripts know it: each line of a table is a script and what it gives.

use script::{Failure, Interpreter};

use crate::support::{LIMITS, run_on};

fn run(text: &str) -> String {
    match run_on(&mut Interpreter::new(), text, LIMITS) {
        Ok(value) => value,
        Err(Failure::Syntax(why)) => why,
        Err(Failure::Raised { text, place }) => match place {
            Some((source, line)) => format!("{text} on {source}:{line}"),
            None => text,
        },
        Err(other) => format!("{other:?}"),
    }
}

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let mut wrong = Vec::new();
    for (text, expected) in cases {
        let value = run(text);
        if value != *expected {
            wrong.push(format!("{text}\n  gave {value}\n  not  {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn expressions() {
    check(&[
        ("return 1 + 2 * 3 ^ 2 / 2 - -1", "11"),
        ("return 7 % 3 .. -7 % 3 .. 7 % -3", "12-2"),
        ("return 'a' .. 1 .. 2.5", "a12.5"),
        ("return '10' + 5", "15"),
        ("local a, b = 2, 3 a = b * b + a return a", "11"),
        // What is called reads and changes the same local.
        (
            "local n = 0 local function f() n = n + 10 return 1 end n = n + f() return n",
            "11",
        ),
        (
            "local n = 0 local function f() n = n + 1 return 1 end return n == f()",
            "true",
        ),
        (
            "local n, t = 0, {} local function f() n = n + 1 return 'v' end t[n] = f() return t[1]",
            "v",
        ),
        (
            "local t, i = {}, 1 local function f() i = 2 return 'v' end local x t[i], x = f(), 1 return t[2]",
            "v",
        ),
        (
            "local t, i = {}, 1 local function f() i = 2 return 'v' end t[i], i = f(), 5 return t[1] .. i",
            "v5",
        ),
        (
            "local i, t = 1, {} i, t[i] = i + 1, 20 return t[1] .. i",
            "202",
        ),
        (
            "local i = 1 local function f() i = 2 return 'v' end local t = {[i] = f()} return t[2]",
            "v",
        ),
        (
            "local t = {a = {b = 3}} local function f() t = {a = {b = 50}} return 'a' end return t[f()].b",
            "50",
        ),
        ("local a, b = 2, 3 a = a * b - a + b * a return a", "10"),
        (
            "local a = {b = {c = {d = 'b'}}} a = a.b.c[a.b.c.d == 'b' and 'd'] return a",
            "b",
        ),
        (
            "local a = {{{1, 2}}, 1} a = a[1][1][a[2]] + a[1][1][2] return a",
            "3",
        ),
        (
            "return 1 < 2 and 2 <= 2 and 'a' < 'b' and not (1 > 2) and 1 ~= 2",
            "true",
        ),
        ("return nil == false", "false"),
        ("return nil or false or 3", "3"),
        ("return false and 1", "false"),
        ("local a = 1 a = a and 2 or 3 return a", "2"),
        ("local s, t = 1, 2 s, t = t, s return {s, t}", "{2,1}"),
        ("return #'abc' + #{1, 2, 3, nil, 5}", "8"),
        ("return 0x10 + 1e2 + .5", "116.5"),
        ("return 2 ^ 3 ^ 2", "512"),
        ("return -2 ^ 2", "-4"),
        ("return ('x'):rep(3)", "xxx"),
        (
            "return {1, 2, n = 3, [4] = 4, 5, select(2, 7, 8, 9)}",
            "{1,2,5,8,9}",
        ),
        ("return (select(2, 'a', 'b', 'c'))", "b"),
        (
            "local t = {f = function(self, x) return self.n + x end, n = 1} return t:f(2)",
            "3",
        ),
        ("return KEYS[1] .. ARGV[1] .. #ARGV", "keyone2"),
        (
            "return 1e15 .. '|' .. 1/0 .. '|' .. -1/0 .. '|' .. 0.1 .. '|' .. 123456789012",
            "1e+15|inf|-inf|0.1|123456789012",
        ),
    ]);
}

#[test]
fn statements() {
    check(&[
        ("local s = 0 for i = 1, 10 do s = s + i end return s", "55"),
        (
            "local s = 0 for i = 10, 1, -3 do s = s + i end return s",
            "22",
        ),
        (
            "local s = '' for k, v in pairs({10, 20, x = 1}) do s = s .. k .. v end return s",
            "110220x1",
        ),
        (
            "local s = 0 for _, v in ipairs({1, 2, nil, 4}) do s = s + v end return s",
            "3",
        ),
        (
            "local i = 0 while true do i = i + 1 if i > 5 then break end end return i",
            "6",
        ),
        (
            "local i = 0 repeat local j = i i = i + 1 until j == 3 return i",
            "4",
        ),
        (
            "if nil then return 1 elseif 0 then return 2 else return 3 end",
            "2",
        ),
        (
            "local function f(n) if n == 0 then return 0 end return f(n - 1) end return f(100000)",
            "0",
        ),
        (
            "local function f(n) if n < 2 then return n end return f(n-1) + f(n-2) end return f(15)",
            "610",
        ),
        (
            "local f = {} for i = 1, 3 do f[i] = function() i = i + 1 return i end end return {f[1](), f[1](), f[2]()}",
            "{2,3,3}",
        ),
        (
            "local a = 1 local f = function() a = a + 1 return a end f() return a",
            "2",
        ),
        (
            "local function f(...) local a, b = ... return select('#', ...), b, ... end return {f(1, 2, 3)}",
            "{3,2,1,2,3}",
        ),
        (
            "local function f(...) return arg.n + arg[1] end return f(5, 6)",
            "7",
        ),
        (
            "local t = {} t.a, t.b = (function() return 1, 2 end)() return t.a + t.b",
            "3",
        ),
        (
            "local t = {1, 2, 3} local i = 1 i, t[i] = i + 1, 20 return {i, t[1]}",
            "{2,20}",
        ),
        ("do local x = 1 end local y return y == nil", "true"),
    ]);
}

#[test]
fn metatables() {
    check(&[
        (
            "local t = setmetatable({}, {__index = function(_, k) return k .. '!' end}) return t.a",
            "a!",
        ),
        (
            "local t = setmetatable({}, {__index = {x = 5}}) return t.x",
            "5",
        ),
        (
            "local log = {} local t = setmetatable({}, {__newindex = function(_, k, v) log[1] = k .. v end}) t.a = 1 return {log[1], t.a == nil}",
            "{a1,true}",
        ),
        (
            "local m = {__add = function(a, b) return 'sum' end, __concat = function() return 'cat' end, __unm = function() return 'neg' end} local t = setmetatable({}, m) return {t + 1, 1 + t, t .. 'x', 'x' .. t, -t}",
            "{sum,sum,cat,cat,neg}",
        ),
        (
            "local m = {__eq = function() return true end, __lt = function() return true end, __le = function() return false end} local a, b = setmetatable({}, m), setmetatable({}, m) return {a == b, a < b, a <= b, a ~= b}",
            "{true,true,false,false}",
        ),
        (
            "local t = setmetatable({}, {__call = function(self, a, b) return a + b end}) return t(1, 2)",
            "3",
        ),
        (
            "return tostring(setmetatable({}, {__tostring = function() return 'me' end}))",
            "me",
        ),
        (
            "return getmetatable(setmetatable({}, {__metatable = 'locked'}))",
            "locked",
        ),
    ]);
}

#[test]
fn libraries() {
    check(&[
        (
            "return {string.find('hello world', 'o w'), (string.find('a.b', '.', 1, true))}",
            "{5,2}",
        ),
        (
            "return {('key = value'):match('^(%w+)%s*=%s*(%w+)$')}",
            "{key,value}",
        ),
        ("return (('abc'):gsub('%w', '%0%0'))", "aabbcc"),
        (
            "return {('abc abc'):gsub('b', {b = 'X'}, 1)}",
            "{aXc abc,1}",
        ),
        ("return (('hello'):gsub('', '-'))", "-h-e-l-l-o-"),
        (
            "local s = '' for k, v in ('a=1,b=2'):gmatch('(%w+)=(%w+)') do s = s .. k .. v end return s",
            "a1b2",
        ),
        (
            "return string.format('%5.2f|%-5d|%05d|%s|%q|%x|%g', 3.14159, 42, 42, 'x', 'a\"b', 255, 1e20)",
            " 3.14|42   |00042|x|\"a\\\"b\"|ff|1e+20",
        ),
        ("return {('abc'):byte(1, -1)}", "{97,98,99}"),
        (
            "return string.char(72, 105) .. ('abc'):upper() .. ('abc'):reverse() .. ('abcdef'):sub(-3, -2)",
            "HiABCcbade",
        ),
        ("local t = {3, 1, 2} table.sort(t) return t", "{1,2,3}"),
        (
            "local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t",
            "{3,2,1}",
        ),
        (
            "local t = {1, 2} table.insert(t, 3) table.insert(t, 1, 0) return {table.remove(t), table.remove(t, 1), table.concat(t, '-')}",
            "{3,0,1-2}",
        ),
        ("return {unpack({1, 2, 3}, 2)}", "{2,3}"),
        (
            "return {math.floor(2.7), math.max(1, 5, 3), math.fmod(7, 3), math.huge > 1, math.abs(-1)}",
            "{2,5,1,true,1}",
        ),
        (
            "return {tonumber('0x1f'), tonumber('z', 36), tonumber('12', 3), tonumber('x') == nil}",
            "{31,35,5,true}",
        ),
        ("return {pcall(error, {1})}", "{false,{1}}"),
        ("return {pcall(error, 'x')}", "{false,x}"),
        (
            "return {pcall(function() error('x') end)}",
            "{false,user_script:1: x}",
        ),
        (
            "return {xpcall(function() error('x', 0) end, function(e) return e .. '!' end)}",
            "{false,x!}",
        ),
        ("return loadstring('return ...')(5)", "5"),
        ("return {loadstring('x x')}", "{}"),
        (
            "return select(2, loadstring('x x', '@c'))",
            "c:1: '=' expected near 'x'",
        ),
        (
            "return {bit.band(255, 15), bit.bor(1, 2), bit.bxor(3, 1), bit.lshift(1, 31), bit.tohex(255, 4), bit.bnot(0)}",
            "{15,3,2,-2147483648,00ff,-1}",
        ),
        (
            "return {struct.unpack('>I2i4s', struct.pack('>I2i4s', 65535, -2, 'ab'))}",
            "{65535,-2,ab,10}",
        ),
        (
            "return {cmsgpack.unpack(cmsgpack.pack({1, 2, {3}}, 'x', -200, 1.5, true))}",
            "{{1,2,{3}},x,-200,1.5,true}",
        ),
        (
            "return cjson.encode({1, 'a', {b = true}, cjson.null})",
            "[1,\"a\",{\"b\":true},null]",
        ),
        (
            "local t = cjson.decode('{\"a\":[1,2,{\"b\":null}],\"c\":\"\\\\u00e9\"}') return {t.a[2], t.a[3].b == cjson.null, t.c}",
            "{2,true,é}",
        ),
        ("return redis.call('echo', 'hi')", "hi"),
        ("return redis.call('echo', 1.1)", "1.1"),
        (
            "return redis.sha1hex('')",
            "da39a3ee5e6b4b0d3255bfef95601890afd80709",
        ),
        ("return redis.pcall('nope').err", "ERR unknown command"),
    ]);
}

#[test]
fn coroutines() {
    check(&[
        (
            "local c = coroutine.create(function(a) local b = coroutine.yield(a + 1) return b * 2 end) local _, x = coroutine.resume(c, 1) local _, y = coroutine.resume(c, 10) return {x, y, coroutine.status(c), coroutine.resume(c)}",
            "{2,20,dead,false,cannot resume dead coroutine}",
        ),
        (
            "local s = 0 for v in coroutine.wrap(function() for i = 1, 4 do coroutine.yield(i) end end) do s = s + v end return s",
            "10",
        ),
        (
            "local f = coroutine.wrap(function() return coroutine.yield(1) end) f() return f(5)",
            "5",
        ),
        (
            "return {pcall(coroutine.yield, 1)}",
            "{false,attempt to yield across metamethod/C-call boundary}",
        ),
        (
            "local c = coroutine.create(function() error('x') end) return {coroutine.resume(c)}",
            "{false,user_script:1: x}",
        ),
    ]);
}

#[test]
fn errors_name_what_is_wrong() {
    check(&[
        (
            "return a.b",
            "ERR user_script:1: Script attempted to access nonexistent global variable 'a' on @user_script:1",
        ),
        (
            "local t = {} return t.x.y",
            "ERR user_script:1: attempt to index field 'x' (a nil value) on @user_script:1",
        ),
        (
            "local t\nreturn t.x",
            "ERR user_script:2: attempt to index local 't' (a nil value) on @user_script:2",
        ),
        (
            "local t = {} t.f()",
            "ERR user_script:1: attempt to call field 'f' (a nil value) on @user_script:1",
        ),
        (
            "local t = {} t:f()",
            "ERR user_script:1: attempt to call method 'f' (a nil value) on @user_script:1",
        ),
        (
            "local a = {} return a + 1",
            "ERR user_script:1: attempt to perform arithmetic on local 'a' (a table value) on @user_script:1",
        ),
        (
            "local a return 'x' .. a",
            "ERR user_script:1: attempt to concatenate local 'a' (a nil value) on @user_script:1",
        ),
        ("local a return function() return a.b end, 1", "function"),
        (
            "local a return (function() return a.b end)()",
            "ERR user_script:1: attempt to index upvalue 'a' (a nil value) on @user_script:1",
        ),
        (
            "return {} < {}",
            "ERR user_script:1: attempt to compare two table values on @user_script:1",
        ),
        (
            "return 1 < 'x'",
            "ERR user_script:1: attempt to compare number with string on @user_script:1",
        ),
        (
            "x = 1",
            "ERR user_script:1: Attempt to modify a readonly table on @user_script:1",
        ),
        (
            "return ('x'):rep({})",
            "ERR user_script:1: bad argument #1 to 'rep' (number expected, got table) on @user_script:1",
        ),
        (
            "return string.rep()",
            "ERR user_script:1: bad argument #1 to 'rep' (string expected, got no value) on @user_script:1",
        ),
        (
            "return redis.call('nope')",
            "ERR unknown command on @user_script:1",
        ),
        ("error({err = 'MY own'})", "MY own on @user_script:1"),
        (
            "return 1 +",
            "user_script:1: unexpected symbol near '<eof>'",
        ),
        (
            "if x then\n\nreturn 1",
            "user_script:3: 'end' expected (to close 'if' at line 1) near '<eof>'",
        ),
        (
            "local function f() return f() + 1 end return f()",
            "ERR user_script:1: stack overflow on @user_script:1",
        ),
        ("while true do end", "Time"),
        (
            "local t = {} while true do t[#t + 1] = ('x'):rep(1000) .. #t end",
            "Memory",
        ),
        ("return #string.rep('x', 1e9)", "Memory"),
        ("return pcall(function() while true do end end)", "Time"),
    ]);
}
