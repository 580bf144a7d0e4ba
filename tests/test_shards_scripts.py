"""Scripts, the script cache and memory limits behave across shards as they do on one."""

import hashlib
import itertools
import random

import pytest
import redis

from test_memory_limits import OFFSET, PROCESS_LIMIT, cap, guard, peak

# Runs the calls in its JSON argument. With 16 shards, "a", "b" and "c" are in three.
RUN = """
local replies = {}
for at, call in ipairs(cjson.decode(ARGV[1])) do replies[at] = cjson.encode(redis.pcall(unpack(call))) end
return replies"""
CHEAP = """setbit a N 1, setbit a N 0, getbit a N, append a xyz, setrange a N xyz, strlen a, lpush b N x, rpush b N, lpop b,
    rpop b, llen b, expire a 5000, persist a, expire b 5000 nx, exists a b, set a x nx, incr c"""
OTHER = "getrange a -300 -1, bitcount a, lrange b 0 3, lindex b -1, del a, set b x, setbit a N 2, llen a, rename a c, dbsize"


@pytest.fixture
def client(make_node):
    return make_node(cluster__shards=16).start().client()


def digest(script):
    return hashlib.sha1(script.encode()).hexdigest()


def test_changes_to_large_values_give_the_replies_of_one_shard(make_node, client):
    clients, rng = [client, make_node().start().client()], random.Random(1)
    for _ in range(30):
        calls = [rng.choice((OTHER if rng.random() < 0.1 else CHEAP).split(",")) for _ in range(25)]
        numbers = [0, 7, 255, 2047, 2048, 39_999, 40_001, 319_999, 320_000, 330_000]
        calls = [call.replace("N", str(rng.choice(numbers))).split() for call in calls]
        results = []
        for each in clients:
            each.flushall()
            each.set("a", "v" * 40_000)
            each.rpush("b", *(f"{number:0400}" for number in range(100)))
            replies = each.eval(RUN, 3, "a", "b", "c", str(calls).replace("'", '"'))
            results.append((replies, [each.dump(key) for key in "abc"], [each.ttl(key) > 0 for key in "abc"]))
        assert results[0] == results[1], calls


def test_a_script_gets_the_idle_time_unless_replicas_run_it(client):
    client.set("a", 1)
    client.restore("b", 0, client.dump("a"), idletime=1000)
    script = "for at = 2, #KEYS do redis.call('incr', KEYS[at]) end return redis.call('object', 'idletime', KEYS[1])"
    with pytest.raises(redis.ResponseError, match="only a read-only script can use OBJECT IDLETIME"):
        client.eval(script, 1, "b")
    assert 1000 <= client.eval_ro(script, 1, "b") <= client.eval(script, 2, "b", "a") <= client.object("idletime", "b")


def test_speculation_neither_copies_a_large_string_nor_exhausts_the_memory(make_node):
    node = cap(make_node(cluster__shards=16)).start("--threads", "2")
    client = node.client(socket_timeout=100)
    guard(node)
    client.setbit("a", 8 * OFFSET, 1)
    before = peak(node)
    script = "for i = 1, 7 do redis.call('setbit', 'a', i, 1) end redis.call('expire', 'a', 99) return redis.call('incr', 'b')"
    assert client.eval(script, 2, "a", "b") == 1
    assert client.bitcount("a") == 8
    assert peak(node) < before + OFFSET // 2
    client.flushall()

    transaction = client.pipeline().eval("return redis.call('incr', 'b')", 0)
    for number in range(200):
        transaction.setbit(f"{{a}}{number}", OFFSET, 1)
    with pytest.raises(redis.ResponseError, match="for copies between shards; nothing was written"):
        transaction.execute()
    transaction = client.pipeline().incr("b").setbit("a", OFFSET, 1)
    for number in range(200):
        transaction.copy("a", f"{{a}}{number}")
    with pytest.raises(redis.ResponseError, match="OOM"):
        transaction.execute()
    assert client.dbsize() == 0
    assert peak(node) < PROCESS_LIMIT


@pytest.mark.parametrize("shards", [1, 16])
def test_a_full_node_runs_what_adds_nothing_or_allows_it(make_node, shards):
    client = make_node(cluster__shards=shards).start().client()
    client.set("a", "value")
    client.sadd("s", "member")
    client.config_set("maxmemory", 1)
    write = "redis.call('set', KEYS[1], 1) redis.call('set', KEYS[2], 1)"
    for refused in ("COPY", "a", "b"), ("EVAL", write, 2, "b", "c"), ("EVAL", f"#!lua\n{write}", 2, "b", "c"):
        with pytest.raises(redis.OutOfMemoryError):
            client.execute_command(*refused)
    assert client.rename("a", "b")
    assert client.smove("s", "c", "member")
    assert client.pipeline().rename("b", "a").delete("c").execute() == [True, 1]
    client.eval(f"#!lua flags=allow-oom\n{write}", 2, "b", "c")
    client.eval(f"redis.call('del', 'b') {write}", 2, "d", "e")
    assert client.mget(*"abcde") == ["value", None, "1", "1", "1"]


def test_the_script_cache_is_one_cache(client):
    one, two = "return 1", "return 2"
    client.eval(one, 1, "a")
    assert client.script_exists(digest(one), digest(two)) == [True, False]
    assert client.execute_command("SCRIPT", "SHOW", digest(one)) == one

    transaction = client.pipeline().eval(two, 1, "b").script_exists(digest(two)).script_flush()
    transaction.evalsha(digest(one), 1, "a").evalsha(digest(two), 1, "b").eval(one, 1, "a").evalsha(digest(one), 1, "c")
    replies = transaction.execute(raise_on_error=False)
    missing = [isinstance(reply, redis.exceptions.NoScriptError) for reply in replies[3:5]]
    assert (replies[:3], missing, replies[5:]) == ([2, [True], True], [True, True], [1, 1])
    assert client.script_exists(digest(one), digest(two)) == [True, False]
    assert client.pipeline().script_flush().eval(one, 1, "a").script_exists(digest(one)).execute() == [True, 1, [True]]


@pytest.mark.parametrize(
    "options", ["STORE {g}a STORE b", "STORE a STOREDIST c ASC STORE b", "STOREDIST {g}a STOREDIST b"]
)
def test_the_last_destination_of_georadius_counts(client, options):
    client.geoadd("g", (1, 1, "member"))
    for call in f"GEORADIUS g 1 1 10 km {options}".split(), f"GEORADIUSBYMEMBER g member 10 km {options}".split():
        assert client.execute_command(*call, store="b", store_dist=None) == 1
        assert (client.zcard("b"), client.dbsize(), client.delete("b")) == (1, 2, 1)
        assert client.eval("return redis.call(unpack(ARGV))", 1, "g", *call) == 1
        assert (client.zcard("b"), client.dbsize(), client.delete("b")) == (1, 2, 1)


CHASE = "local at, n = '0', 0 while at do at, n = redis.call('getdel', 'key:' .. at), n + 1 end return n"


@pytest.mark.parametrize(
    "body", [CHASE, f"return coroutine.wrap(function() {CHASE} end)()"], ids=["plain", "coroutine"]
)
@pytest.mark.parametrize("kind", ["eval", "fcall"])
def test_a_monitor_sees_each_call_of_a_suspended_script_once(client, kind, body):
    order = [0, *random.Random(1).sample(range(1, 300), 299)]
    client.mset({f"key:{at}": after for at, after in itertools.pairwise(order)})
    client.function_load(f"#!lua name=chain\nredis.register_function('chase', function() {body} end)")
    with client.monitor() as monitor:
        assert (client.eval(body, 0) if kind == "eval" else client.fcall("chase", 0)) == len(order)
        assert client.dbsize() == 0
        seen = itertools.takewhile(lambda call: call["command"] != "DBSIZE", monitor.listen())
        assert [call["command"] for call in seen if call["client_type"] == "lua"] == [
            f"getdel key:{at}" for at in order
        ]
    assert client.info("commandstats")["cmdstat_getdel"]["calls"] == len(order)


def test_the_scripts_of_a_transaction_draw_different_random_numbers(make_node):
    client = make_node(cluster__shards=4).start().client()
    # At least one of these keys is not in the shard where a script without keys begins.
    for key in ["{a}jobs", "{b}jobs"]:
        transaction = client.pipeline()
        for job in range(3):
            transaction.eval(f"return redis.call('HSET', '{key}', math.random(1e9), ARGV[1])", 0, job)
        assert transaction.execute() == [1, 1, 1]
