"""maxmemory per command, the guard that keeps a process alive, and the return of freed memory."""

import json
import os
import random
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from support.resp import ReplyError
from support.resp import command as encode
from support.sizes import full_only
from support.waiting import wait_until

MIB = 1 << 20
OFFSET = 50_000_000
BITMAP = 6 * MIB
ADDRESS_SPACE = 1000 * MIB
PROCESS_LIMIT = 480 * MIB
# Shards take turns at large writes, for half of this timeout at most. A busy machine can need more than the default.
BURSTS = {"cluster__patience_ms": 12_000}
SCRIPT_ENDED = "the script was ended: it needs more memory than the nodes have free"
FULL = os.environ.get("PICCOLO_FULL") == "1"


def accepted(client, commands, refusal="command not allowed when"):
    """Pipelines the commands and counts those that ran. All others must have been answered with OOM."""
    with client.pipeline(transaction=False) as pipeline:
        for command in commands:
            pipeline.execute_command(*command)
        replies = pipeline.execute(raise_on_error=False)
    errors = [reply for reply in replies if isinstance(reply, Exception)]
    assert [error for error in errors if refusal not in str(error)] == []
    return len(replies) - len(errors)


def bitmaps(count, prefix="day"):
    return [("SETBIT", f"{prefix}:{number}", OFFSET, 1) for number in range(count)]


def used(node):
    return node.client().info("memory")["used_memory"]


def peak(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) * 1024


def cap(node):
    if shutil.which("prlimit") is None:
        pytest.skip("prlimit is not installed")
    node.enter = ["prlimit", f"--as={ADDRESS_SPACE}"]
    return node


def guard(node):
    """Waits until the node knows of the capped replica."""
    client = node.client()
    wait_until(lambda: 0 < client.info("memory")["memory_guard"] < PROCESS_LIMIT, "the guard is known")
    return client.info("memory")["memory_guard"]


def local_keys(node):
    client = node.client()
    client.execute_command("READONLY")
    return sorted(client.keys())


@pytest.mark.parametrize("shards", [1, 16])
def test_a_pipeline_stops_at_maxmemory(make_node, shards):
    node = make_node(cluster__shards=shards, **BURSTS).start()
    client = node.client()
    client.config_set("maxmemory", "100mb")
    assert accepted(client, bitmaps(100)) == 17
    assert 100 * MIB < used(node) < 103 * MIB
    keys = local_keys(node)
    node.kill()
    client = node.start().client()
    assert sorted(client.keys()) == keys
    assert accepted(client, [("SET", keys[0], 1)]) == 0
    assert accepted(client, [("DEL", keys[0]), ("SET", keys[0], 1)]) == 2


def test_every_kind_of_growth_stops_at_maxmemory(make_node):
    node = make_node().start()
    client = node.client()
    client.set("string", "x" * MIB)
    members = [f"{number:04}" * 1000 for number in range(256)]
    client.sadd("set", *members)
    client.zadd("zset", dict.fromkeys(members, 1))
    limit = used(node) + 9 * MIB // 2
    client.config_set("maxmemory", limit)
    keys = [f"new:{number}" for number in range(12)]
    for command in [
        ("SETRANGE", None, MIB, "x"),
        ("BITFIELD", None, "SET", "u8", f"#{MIB}", 1),
        ("APPEND", None, "x" * MIB),
        ("COPY", "string", None),
        ("BITOP", "NOT", None, "string"),
        ("SUNIONSTORE", None, "set"),
        ("ZINTERSTORE", None, 2, "set", "zset"),
        ("ZRANGESTORE", None, "zset", 0, -1),
        ("SORT", "set", "ALPHA", "STORE", None),
        ("RESTORE", None, 0, client.dump("string")),
        ("EVAL", f"return redis.call('setrange', KEYS[1], {MIB}, 'x')", 1, None),
    ]:
        calls = [[key if word is None else word for word in command] for key in keys]
        assert accepted(client, calls) == 5, command[0]
        assert limit < used(node) < limit + MIB, command[0]
        assert client.delete(*keys) == 5


def test_a_transaction_or_script_that_crosses_maxmemory_finishes(make_node):
    client = make_node().start().client()
    client.config_set("maxmemory", "8mb")
    first, second = ([("MULTI",), *bitmaps(3, prefix), ("EXEC",)] for prefix in "ab")
    assert accepted(client, first + second) == 9
    assert sorted(client.keys()) == ["a:0", "a:1", "a:2"]
    client.flushall()
    script = f"for i = 0, 2 do redis.call('setbit', ARGV[1] .. i, {OFFSET}, 1) end"
    assert accepted(client, [("EVAL", script, 0, "a"), ("EVAL", script, 0, "b")]) == 1
    assert sorted(client.keys()) == ["a0", "a1", "a2"]


@pytest.mark.parametrize("shards", [1, 8])
def test_many_clients_share_one_limit_and_a_cache_keeps_evicting(make_cluster, shards):
    cluster = make_cluster(3, cluster__shards=shards, **BURSTS).start()
    clients = [node.client() for node in cluster.nodes * 3]

    def load(prefix):
        def run(number):
            calls = [("SETRANGE", f"{prefix}:{number}:{key}", MIB, "x") for key in range(30)]
            return accepted(clients[number], calls)

        with ThreadPoolExecutor(len(clients)) as pool:
            return sum(pool.map(run, range(len(clients))))

    clients[0].config_set("maxmemory", "20mb")
    # At worst, each of the three nodes hands out the free memory before it has applied the writes of the others.
    assert load("store") in ([20] if shards == 1 else range(15, 3 * 20 + shards + 1))
    clients[0].config_set("maxmemory-policy", "allkeys-lru")
    assert load("cache") == 270
    wait_until(lambda: all(used(node) <= 20 * MIB for node in cluster.nodes), "the data fits")
    wait_until(lambda: len({tuple(local_keys(node)) for node in cluster.nodes}) == 1, "replicas have the same keys")
    assert clients[0].dbsize() > 0
    assert max(peak(node) for node in cluster.nodes) < 200 * MIB


def test_the_smallest_replica_survives_and_restarts_without_maxmemory(make_cluster):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    small = cap(cluster.others(leader)[0])
    small.kill()
    info = small.start("--threads", "2").client().info("memory")
    assert (info["process_memory_limit"], info["process_memory_limit_source"]) == (PROCESS_LIMIT, "rlimit")
    assert {guard(node) // MIB for node in cluster.nodes} == {216}
    client = leader.client()
    assert accepted(client, bitmaps(200)) == 37
    with pytest.raises(redis.OutOfMemoryError, match="memory_guard"):
        client.set("more", 1)
    wait_until(lambda: len(local_keys(small)) == 37, "the small replica has the data")
    small.kill()
    small.start("--threads", "2")
    assert client.delete("day:0") == 1
    assert client.set("more", 1)
    wait_until(lambda: local_keys(small) == local_keys(leader), "the small replica follows")


@pytest.mark.parametrize("maxmemory", ["0", "8gb"])
def test_the_guard_refuses_writes_and_never_evicts(make_node, maxmemory):
    node = cap(make_node()).start("--threads", "2")
    client = node.client()
    client.config_set("maxmemory", maxmemory, "maxmemory-policy", "allkeys-lru")
    assert guard(node) // MIB == 283
    assert accepted(client, bitmaps(60)) == 48
    assert accepted(client, bitmaps(1, "more")) == 0
    assert client.dbsize() == 48


def test_a_refill_at_the_guard_waits_for_the_snapshot_that_holds_the_flushed_data(make_node):
    node = cap(make_node(**BURSTS)).start()
    client = node.client()
    calls = [("SETRANGE", f"key:{number}", 8000, "x") for number in range(guard(node) // 8192 * 8 // 10)]

    def fill():
        return sum(accepted(client, calls[start : start + 500]) for start in range(0, len(calls), 500))

    assert fill() == len(calls)
    client.bgsave()
    client.flushall()
    assert fill() == len(calls)
    assert peak(node) < PROCESS_LIMIT


def test_a_refill_with_large_values_waits_until_the_flushed_data_is_no_longer_reported_resident(make_node):
    node = cap(make_node(**BURSTS)).start("--threads", "2")
    client = node.client()
    calls = [("SETRANGE", f"key:{number}", MIB - 192, "x") for number in range(guard(node) // MIB * 9 // 10)]

    def reported_bytes():
        return json.loads(client.execute_command("PICCOLO", "STATUS"))["nodes"][0]["memory_bytes"]

    assert accepted(client, calls) == len(calls)
    wait_until(lambda: reported_bytes() > len(calls) * MIB, "the node has reported its resident memory")
    client.bgsave()
    client.flushall()
    assert accepted(client, calls) == len(calls)
    assert peak(node) < PROCESS_LIMIT


def test_a_large_prediction_evicts_nothing(make_node):
    client = cap(make_node()).start("--threads", "2").client()
    client.config_set("maxmemory", "100mb", "maxmemory-policy", "allkeys-lru")
    assert accepted(client, bitmaps(10)) == 10
    with pytest.raises(redis.ResponseError):
        client.sunionstore("union", ["day:0"] * 48)
    assert client.dbsize() == 10


def test_no_single_request_exhausts_the_memory(make_node):
    node = cap(make_node()).start("--threads", "2")
    client = node.client()
    assert guard(node) // MIB == 283
    assert accepted(client, [("SETBIT", "huge", 2**32 - 1, 1)]) == 0
    with pytest.raises(redis.exceptions.ExecAbortError, match="OOM"), client.pipeline() as transaction:
        for command in bitmaps(200):
            transaction.execute_command(*command)
        transaction.execute()
    assert client.dbsize() == 0
    assert accepted(client, bitmaps(48)) == 48
    assert accepted(client, [("FLUSHALL",), *bitmaps(40)] * 2) == 82
    with pytest.raises(redis.OutOfMemoryError):
        client.eval(f"redis.call('flushall') for i = 1, 200 do redis.call('setbit', i, {OFFSET}, 1) end", 0)
    assert client.dbsize() == 40
    assert peak(node) < PROCESS_LIMIT


def test_a_restart_needs_no_more_memory_than_the_run(make_node):
    """Shard `a` has a large old snapshot and was emptied since; then shard `b` took the memory."""
    node = make_node(cluster__shards=2).start()
    client = node.client()
    assert accepted(client, bitmaps(20, "{a}")) == 20
    assert client.save()
    assert client.delete(*client.keys()) == 20
    assert accepted(client, bitmaps(20, "{b}")) == 20
    assert client.set("{b}:last", 1)
    node.kill()
    assert node.start().client().dbsize() == 21
    assert peak(node) < 34 * BITMAP


@pytest.mark.parametrize("purges", [False, True])
def test_freed_memory_returns_to_the_system(make_node, purges):
    node = make_node().start()
    client = node.client()
    before = node.memory
    for batch in range(30 if FULL else 12):
        client.eval("for i = 1, 2500 do redis.call('setrange', ARGV[1] .. ':' .. i, 4000, 'x') end", 0, batch)
    assert node.memory > before + 100 * MIB
    # A snapshot in progress would keep the flushed data.
    assert client.save()
    client.flushall()
    if purges:
        assert client.memory_purge()
        assert node.memory < before + 30 * MIB
    else:
        wait_until(lambda: node.memory < before + 30 * MIB, "the memory is returned")


def test_every_node_refuses_to_queue_a_write_if_even_an_empty_node_is_full(make_cluster):
    cluster = make_cluster(3, cluster__shards=4).start()
    for node in cluster.nodes:
        with node.connect() as connection:
            connection.call("CONFIG", "SET", "maxmemory", 1)
            connection.call("MULTI")
            with pytest.raises(ReplyError, match=r"^OOM"):
                connection.call("SET", "key", 1)


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs /proc")
def test_a_large_write_is_in_memory_about_twice(make_cluster):
    # After an election or a lost connection, the write would be forwarded or read back from disk: a third copy.
    cluster = make_cluster(3).without_syncs().start()
    cluster.wait_until_caught_up()
    value = random.randbytes(MIB // 2 + 1).hex() * 96
    before = [peak(node) for node in cluster.nodes]
    leader = cluster.leader()
    # The second command keeps the input buffer from being empty after the first.
    assert leader.client().pipeline(transaction=False).set("large", value).strlen("large").execute()[0]
    wait_until(lambda: all(used(node) > len(value) for node in cluster.nodes), "every node has the value")
    copies = [(peak(node) - base) / len(value) for node, base in zip(cluster.nodes, before)]
    assert max(copies) < 2.8, copies
    assert leader.client().get("large") == value


def store_feed(client, tag=""):
    """1.5 MB of data, of which SORT can make 1 GB."""
    client.mset({f"{tag}doc:{number}": "x" * 10_000 for number in range(100)})
    client.rpush(f"{tag}feed", *[number % 100 for number in range(100_000)])
    return ("SORT", f"{tag}feed", "BY", "nosort", "GET", f"{tag}doc:*", "STORE", f"{tag}page")


def test_a_sort_that_outgrows_the_memory_is_refused_and_replayed_so(make_cluster):
    cluster = make_cluster(3)
    for node in cluster.nodes:
        cap(node).spawn("--threads", "2")
    cluster.wait_until_ok()
    client = cluster.nodes[0].client()
    for node in cluster.nodes:
        guard(node)
    sort = store_feed(client)
    for call in [sort, sort[:-2]]:
        assert accepted(client, [call]) == 0
    assert accepted(client, [("EVAL", "return redis.call(unpack(ARGV))", 0, *sort)], SCRIPT_ENDED) == 0
    assert client.execute_command(*sort, "LIMIT", 0, 1000) == 1000
    for node in cluster.nodes:
        assert peak(node) < PROCESS_LIMIT / 2
        node.kill()
    for node in cluster.nodes:
        node.spawn("--threads", "2")
    cluster.wait_until_ok()
    assert cluster.nodes[0].client().llen("page") == 1000


@full_only
def test_a_node_that_dies_twice_in_one_entry_names_it_and_the_way_out(make_node, released):
    """Only an entry of an older format can still do that."""
    node = make_node()
    node.program = released(2)
    client = cap(node).start("--threads", "2").client()
    sort = store_feed(client)
    with pytest.raises(redis.ConnectionError):
        client.execute_command(*sort)
    assert node.wait(60) != 0
    node.program = None
    for is_named in False, False, True:
        cap(node).spawn("--threads", "2")
        assert node.wait(60) != 0
        assert ("ended 2 times while applying log entry" in node.log_text()) == is_named
    assert re.search(r"commands.{1,3}SORT", node.log_text())
    assert "start it with a higher limit and run SAVE" in node.log_text()

    node.enter = []
    # It replays the gigabyte that the starts before it had a minute for.
    node.spawn().wait_until_ready(60)
    assert node.client().llen("page") == 100_000
    assert node.client().delete("page") == 1
    assert node.client().save()
    node.kill()
    assert cap(node).start("--threads", "2").client().llen("feed") == 100_000


@pytest.mark.parametrize("tag", ["", "{b}"])
def test_such_a_sort_is_refused_across_shards(make_node, tag):
    node = cap(make_node(cluster__shards=2)).start("--threads", "2")
    client = node.client()
    guard(node)
    sort = store_feed(client, tag)
    script = "redis.call('incr', '{a}runs') redis.call('incr', '{b}runs') return redis.call(unpack(ARGV))"
    for calls in [sort], [("INCR", "{a}n"), ("INCR", "{b}n"), sort], [("EVAL", script, 0, *sort)]:
        with client.pipeline(transaction=False) as pipeline:
            for call in calls:
                pipeline.execute_command(*call)
            assert isinstance(pipeline.execute(raise_on_error=False)[-1], redis.OutOfMemoryError), calls[0][0]
    assert client.exists(f"{tag}page") == 0
    assert peak(node) < PROCESS_LIMIT / 2


@pytest.mark.parametrize("call", [("MGET", *["{a}big"] * 500), ("HGETEX", "{a}hash", "FIELDS", 500, *["big"] * 500)])
def test_repeated_values_are_refused_across_shards(make_node, call):
    node = cap(make_node(cluster__shards=2)).start("--threads", "2")
    client = node.client()
    guard(node)
    client.set("{a}big", "x" * MIB)
    client.hset("{a}hash", "big", "x" * MIB)
    with client.pipeline() as transaction:
        transaction.execute_command(*call).incr("{b}n")
        with pytest.raises(redis.exceptions.ExecAbortError, match="OOM"):
            transaction.execute()
    assert client.exists("{b}n") == 0
    with pytest.raises(redis.OutOfMemoryError):
        client.eval("redis.call('incr', '{a}n') redis.call('incr', '{b}n') redis.call(unpack(ARGV))", 0, *call)
    assert peak(node) < PROCESS_LIMIT / 2


def test_reads_cannot_exhaust_the_memory(make_node):
    node = cap(make_node()).start("--threads", "2")
    client = node.client()
    guard(node)
    client.set("big", "x" * MIB)
    repeated = ("MGET", *["big"] * 900)
    with node.connect() as connection:
        connection.send(encode("INCR", "n") + encode(*repeated) + encode("INCR", "n"))
        assert [str(connection.reply())[:3] for _ in range(3)] == ["1", "OOM", "TRY"]
    assert accepted(client, [("EVAL_RO", "return #redis.call(unpack(ARGV))", 0, *repeated)], SCRIPT_ENDED) == 0
    for value in "i", "{}", "string.rep('x', 1000) .. i":
        with pytest.raises(redis.OutOfMemoryError):
            client.eval_ro(f"local t = {{}} for i = 1, 2^28 do t[i] = {value} end", 0)
    assert peak(node) < PROCESS_LIMIT


def test_large_replies_are_copied_once(make_node):
    """A buffer that doubled up to their size would not fit the address space."""
    node = cap(make_node()).start("--threads", "2")
    with node.connect() as connection:
        connection.call("SET", "big", "x" * MIB)
        calls = [("INCR", "n"), *[("GET", "big")] * 257, ("INCR", "n")]
        connection.send(b"".join(encode(*call) for call in calls))
        assert [connection.reply() for _ in calls][-2:] == [b"x" * MIB, 2]
