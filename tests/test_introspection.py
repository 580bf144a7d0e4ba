"""The commands, script globals and statistics of a node, compared with those of Redis 8.8 and Valkey 9.1."""

import re
from pathlib import Path

import pytest
import redis

from support.resp import Connection, ReplyError
from support.waiting import wait_until

REFERENCES = ["redis-8.8", "valkey-9.1"]
COMPATIBILITY = Path(__file__).parent.parent / "docs" / "compatibility.md"


@pytest.fixture
def reference(make_redis):
    """Connects to a new reference server, in RESP3."""

    def connect(version="redis-8.8"):
        connection = Connection(("127.0.0.1", make_redis(version=version).port))
        connection.call("HELLO", 3)
        return connection

    return connect


def tokens(arguments):
    for argument in arguments:
        if token := argument.get("token", b"").strip(b'"'):
            yield token.decode().upper()
        yield from tokens(argument.get("arguments", []))


def features(docs):
    """Each (command, None) and (command, option) in a reply to COMMAND DOCS, except commands that only return an error."""
    for name, doc in docs.items():
        if not doc.get("summary", b"").startswith(b"Not supported"):
            command = name.upper().replace("|", " ")
            yield command, None
            yield from ((command, token) for token in tokens(doc.get("arguments", [])))
            yield from features(doc.get("subcommands", {}))


def documented_as_unsupported():
    section = COMPATIBILITY.read_text().split("\n## Not supported\n")[1].split("\n## ")[0]
    listed = set()
    for commands, options, reason in re.findall(r"^\| (`.*?) \|(.*?)\| (.*) \|$", section, re.MULTILINE):
        assert reason.strip(), commands
        for command in re.findall("`(.*?)`", commands):
            listed.update((command, option) for option in re.findall("`(.*?)`", options) or [None])
    return listed


def test_every_command_and_option_is_supported_or_listed_with_a_reason(node, reference):
    with node.connect() as connection:
        connection.call("HELLO", 3)
        ours = set(features(connection.call("COMMAND", "DOCS")))
    theirs = set()
    for version in REFERENCES:
        with reference(version) as connection:
            theirs.update(features(connection.call("COMMAND", "DOCS")))
    listed = documented_as_unsupported()
    missing = {
        (command, option)
        for command, option in theirs - ours
        if not {(command, option), (command, None), (command.split()[0], None)} & listed
    }
    assert len(theirs) > 500
    assert not missing, sorted(missing, key=str)
    assert not listed & ours, "these are supported"


@pytest.mark.parametrize("version", REFERENCES)
def test_scripts_find_every_global_and_library_function(node, reference, version):
    names = """
        local names = {}
        for name, value in pairs(_G) do
            if not name:find('err__handler') then table.insert(names, name) end
            if type(value) == 'table' and name ~= '_G' then
                for field, inner in pairs(value) do table.insert(names, name .. '.' .. field .. ':' .. type(inner)) end
            end
        end
        return names"""
    with node.connect() as ours, reference(version) as theirs:
        assert set(theirs.call("EVAL", names, 0)) - set(ours.call("EVAL", names, 0)) == set()


def reply(connection, *words):
    try:
        return connection.call(*words)
    except ReplyError as error:
        return str(error)


def test_keys_of_calls_and_marked_json_arrays_equal_those_of_redis(node, reference):
    migrate = ["MIGRATE", "host", 1]
    calls = [
        ["COMMAND", subcommand, *call]
        for subcommand in ["GETKEYS", "GETKEYSANDFLAGS"]
        for call in [
            [*migrate, "k", 0, 10],
            [*migrate, "", 0, 10, "COPY", "KEYS", "a", "b"],
            [*migrate, "", 0, 10, "AUTH", "keys", "KEYS", "keys", "b"],
            [*migrate, "", 0, 10, "AUTH2", "keys", "keys", "KEYS", "a"],
            [*migrate, "k", 0, 10, "KEYS", "a"],
            ["ZINTERSTORE", "to", 3, "a"],
            ["ZINTERSTORE", "to", 1, "a"],
            ["MSETEX", 2, "a", 1, "b", 2],
            ["EVAL", "return 1", 0],
            ["PING"],
        ]
    ]
    marking = "cjson.decode_array_with_array_mt(true) local t = cjson.decode('[[], {}, [1]]') "
    calls += [
        ["EVAL", marking + rest, 0] for rest in ["return cjson.encode(t)", "t[3][1] = nil return cjson.encode(t)"]
    ]
    with node.connect() as ours, reference() as theirs:
        for call in calls:
            assert reply(ours, *call) == reply(theirs, *call), call


@pytest.mark.parametrize("shards", [1, 4])
def test_key_sizes_equal_those_of_redis(make_node, reference, shards):
    with make_node(cluster__shards=shards).start().connect() as ours, reference() as theirs:
        for connection in [ours, theirs]:
            for db, length in enumerate([1, 3, 4, 600, 1024, 5000] * 2):
                connection.call("SELECT", db % 3 * 6)
                members = [f"m{number}" for number in range(length)]
                pairs = [word for member in members for word in (1, member)]
                connection.call("SET", f"string{db}", "x" * (length - 1))
                connection.call("RPUSH", f"list{db}", *members)
                connection.call("SADD", f"set{db}", *members)
                connection.call("ZADD", f"zset{db}", *pairs)
                connection.call("HSET", f"hash{db}", *reversed(pairs))
        sizes = ours.call("INFO", "keysizes")
        assert b"db12_distrib_sets_items:4=2,4K=2" in sizes
        assert sizes == theirs.call("INFO", "keysizes")


def test_memory_usage_in_a_script_is_equal_on_all_replicas_and_after_a_snapshot(make_cluster):
    cluster = make_cluster(3).start()
    client = cluster.nodes[0].client()
    keys = ["string", "hash", "list", "set", "zset", "stream"]
    fill = """
        for i = 1, 3000 do
            redis.call('append', 'string', i) redis.call('hset', 'hash', i, i) redis.call('rpush', 'list', i)
            redis.call('sadd', 'set', 'm' .. i) redis.call('zadd', 'zset', i, i) redis.call('xadd', 'stream', i, 'f', i)
        end
        for i = 1, 3000, 2 do
            redis.call('hdel', 'hash', i) redis.call('lpop', 'list') redis.call('srem', 'set', 'm' .. i)
            redis.call('zrem', 'zset', i) redis.call('xdel', 'stream', i)
        end"""
    client.eval(fill, 0)
    client.save()
    cluster.stop(cluster.nodes[2])
    cluster.restart(cluster.nodes[2])
    store = "for _, key in ipairs(KEYS) do redis.call('hset', 'usage', key, redis.call('memory', 'usage', key)) end"
    client.eval(store, len(keys), *keys)
    cluster.wait_until_ok()
    wait_until(lambda: all(node.read_local("EXISTS", "usage") == 1 for node in cluster.nodes), "all ran the script")
    usage = client.hgetall("usage")
    for key in keys:
        assert 0.3 < int(usage[key]) / client.memory_usage(key) <= 1, key
        assert {node.read_local("HGET", "usage", key) for node in cluster.nodes} == {usage[key].encode()}


def test_calls_of_scripts_are_counted(node):
    client = node.client()
    client.config_resetstat()
    client.eval("redis.call('set', 'a', 'x') redis.pcall('incr', 'a')", 0)
    with pytest.raises(redis.ResponseError):
        client.eval_ro("redis.call('get', 'a') redis.call('set', 'a', 'y')", 0)
    stats = client.info("commandstats")
    counts = [
        [stats[f"cmdstat_{name}"][field] for field in ["calls", "failed_calls", "rejected_calls"]]
        for name in ["set", "incr", "get"]
    ]
    assert counts == [[1, 0, 1], [1, 1, 0], [1, 0, 0]]
    assert client.info("errorstats")["errorstat_ERR"] == {"count": 2}
    client.config_resetstat()
    assert "cmdstat_set" not in client.info("commandstats")


def test_administration_commands_of_valkey_work_or_give_a_reason(node):
    with node.connect() as connection:
        assert (
            connection.call("HELLO", 3)["version"].decode() == node.client().info("server")["redis_version"] == "8.8.0"
        )
        digest = connection.call("SCRIPT", "LOAD", "return 7")
        assert connection.call("SCRIPT", "SHOW", digest) == b"return 7"
        connection.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        connection.call("ECHO", "logged")
        assert connection.call("COMMANDLOG", "GET", 1, "slow")[0][3] == [b"ECHO", b"logged"]
        connection.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
        assert connection.call("COMMANDLOG", "LEN", "slow") == connection.call("SLOWLOG", "LEN") > 0
        connection.call("COMMANDLOG", "RESET", "slow")
        assert connection.call("SLOWLOG", "LEN") == 0
        assert connection.call("ACL", "SETUSER", "app", "alldbs") == "OK"
        for call, error in [
            ("SCRIPT SHOW 00", "NOSCRIPT"),
            ("COMMANDLOG LEN large-reply", "only the type slow"),
            ("HOTKEYS START METRICS 1 CPU", "not supported"),
            ("CLUSTERSCAN 0", "cluster support disabled"),
            ("BGSAVE CANCEL", "not in progress"),
            ("SHUTDOWN SAFE", "keeps running"),
            ("ACL SETUSER app db=1", "databases are not supported"),
            ("MODULE UNLOAD json", "does not support Redis modules"),
        ]:
            assert error in reply(connection, *call.split()), call


def test_restore_sets_the_access_counter_and_exists_does_not_raise_it(node):
    with node.connect() as connection:
        connection.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
        connection.call("SET", "old", "v")
        payload = connection.call("DUMP", "old")
        connection.call("RESTORE", "hot", 0, payload, "FREQ", 100)
        # The counter loses one at the start of each minute.
        assert connection.call("OBJECT", "FREQ", "hot") in (99, 100)
        connection.call("RESTORE", "cold", 0, payload, "FREQ", 0)
        assert connection.call("EXISTS", "cold") == 1
        assert connection.call("OBJECT", "FREQ", "cold") == 0


def test_a_transaction_cannot_queue_a_write_above_maxmemory(node):
    with node.connect() as connection:
        connection.call("CONFIG", "SET", "maxmemory", 1)
        connection.call("MULTI")
        assert connection.call("DEL", "a") == "QUEUED"
        assert reply(connection, "SET", "a", 1).startswith("OOM")
        assert reply(connection, "EXEC").startswith("EXECABORT")
