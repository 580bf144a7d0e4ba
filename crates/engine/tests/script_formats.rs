//! The behaviour of scripts in each format.

use base::{Format, Timestamp};

use crate::in_process::InProcess;

fn session(format: Format) -> InProcess {
    let mut session = InProcess::new(Timestamp::from_millis(1_750_000_000_000));
    session.keyspace.set_format(format);
    session
}

fn eval(session: &mut InProcess, script: &str) -> String {
    session.call(&["EVAL", script, "0"]).to_string()
}

/// The expected values were recorded before format 2 had libraries of its own.
#[test]
fn format_1_keeps_its_globals_with_their_order_and_numbers() {
    let all = "local o = {} for k, v in pairs(_G) do o[#o + 1] = k if type(v) == 'table' and k ~= 'KEYS' and k ~= \
        'ARGV' then for f, x in pairs(v) do o[#o + 1] = f .. (type(x) == 'function' and tostring(x) or '') end end \
        end return redis.sha1hex(table.concat(o))";
    // The same thread has run format 2 before.
    eval(&mut session(Format::V2), all);
    let old = &mut session(Format::V1);
    assert_eq!(
        eval(old, all),
        "\"e8a3b8850cda4428cff0e2fa89ba92c839bb694a\""
    );
    assert_eq!(eval(old, "return tostring({})"), "\"table: 0x00000011\"");
}

#[test]
fn format_2_adds_names_and_commands() {
    let marked = "cjson.encode(setmetatable({}, {__is_cjson_array = true}))";
    let (mut old, mut new) = (session(Format::V1), session(Format::V2));
    for (expression, in_format_1, in_format_2) in [
        ("redis.REDIS_VERSION", "7.2.5", "8.8.0"),
        ("redis.REDIS_VERSION_NUM", "459269", "526336"),
        (
            "server.call('echo', server.SERVER_NAME)",
            "nonexistent global",
            "piccolo",
        ),
        ("redis.VALKEY_VERSION_NUM", "(nil)", "590080"),
        ("string.gfind('x found', '%a%a+')()", "was renamed", "found"),
        (marked, "{}", "[]"),
        (
            "redis.call('memory', 'usage', 'absent')",
            "Unknown Redis command",
            "(nil)",
        ),
        (
            "redis.call('memory', 'stats')",
            "Unknown Redis command",
            "MEMORY STATS is not allowed from scripts",
        ),
        (
            "redis.call('info', 'server')",
            "not allowed from script",
            "redis_version:8.8.0",
        ),
        (
            "redis.call('info', 'memory')",
            "not allowed from script",
            "INFO MEMORY is not allowed",
        ),
        (
            "redis.call('command', 'getkeys', 'get', 'k9')",
            "not allowed from script",
            "k9",
        ),
        (
            "redis.call('cluster', 'info')",
            "not allowed from script",
            "cluster support disabled",
        ),
        (
            "redis.call('wait', 1, 0)",
            "not allowed from script",
            "(integer) 0",
        ),
        (
            "redis.call('xread', 'block', 0, 'streams', 's', 0)",
            "with BLOCK option",
            "(nil)",
        ),
        (
            "redis.call('script', 'show', 'a')",
            "Unknown Redis command",
            "not allowed from script",
        ),
        (
            "redis.acl_check_cmd('script', 'show', 'a')",
            "Invalid command",
            "(integer) 1",
        ),
        (
            "redis.acl_check_cmd('get')",
            "(integer) 1",
            "Wrong number of args",
        ),
        (
            "#redis.call('script', 'help')",
            "(integer) 13",
            "(integer) 15",
        ),
    ] {
        for (session, expected) in [(&mut old, in_format_1), (&mut new, in_format_2)] {
            let reply = eval(session, &format!("return {expression}"));
            assert!(reply.contains(expected), "{expression}: {reply}");
        }
    }
}

#[test]
fn libraries_load_with_the_globals_of_the_current_format() {
    let valkey = "#!lua name=v\nserver.register_function('v', function() return server.call('echo', 'hi') end)";
    let by_version = "#!lua name=b\nredis.register_function('f' .. redis.REDIS_VERSION_NUM, function() return 1 end)";
    let mut session = session(Format::V1);
    let mut call = |format, args: &[&str]| {
        session.keyspace.set_format(format);
        session.call(args).to_string()
    };
    assert!(call(Format::V1, &["FUNCTION", "LOAD", valkey]).contains("nonexistent global"));
    assert_eq!(call(Format::V1, &["FUNCTION", "LOAD", by_version]), "\"b\"");
    assert_eq!(call(Format::V1, &["FCALL", "F459269", "0"]), "(integer) 1");
    assert_eq!(call(Format::V2, &["FCALL", "f526336", "0"]), "(integer) 1");
    assert!(call(Format::V2, &["FCALL", "f459269", "0"]).contains("Function not found"));
    assert_eq!(call(Format::V2, &["FUNCTION", "LOAD", valkey]), "\"v\"");
    assert_eq!(call(Format::V2, &["FCALL", "v", "0"]), "\"hi\"");
    let rival = valkey.replace("name=v", "name=rival");
    assert!(call(Format::V2, &["FUNCTION", "LOAD", &rival]).contains("Function v already exists"));
}

#[test]
fn format_4_returns_tables_as_deep_as_a_document() {
    for (format, limit) in [(Format::V3, 30), (Format::V4, 150)] {
        for depth in [limit, limit + 1] {
            let script = format!("local t = 1 for i = 1, {depth} do t = {{t}} end return t");
            let reply = eval(&mut session(format), &script);
            assert_eq!(
                reply.contains("stack limit"),
                depth > limit,
                "{format} {depth}"
            );
        }
    }
}
