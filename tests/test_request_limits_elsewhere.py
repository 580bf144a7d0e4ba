"""Requests are refused without effect over HTTP too, and while snapshots or a resize run."""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from support.resizing import check_keys, fill
from support.waiting import wait_until
from support.web import fetch, result
from test_memory_limits import MIB, peak
from test_request_limits import DEEP, codes, small

KEYS = 20_000
DELETE_AND_READ = "redis.call('DEL', KEYS[1]) return redis.call('SRANDMEMBER', KEYS[2], -400)"
# Each request, with the code of its refusal.
REFUSED = [
    ("OOM", ("ZRANDMEMBER", "{a}zset", -400)),
    ("OOM", ("HGETDEL", "{b}hash", "FIELDS", 400, *["field"] * 400)),
    ("OOM", ("EVAL", DELETE_AND_READ, 2, "{a}zset", "{b}set")),
    ("ERR", ("JSON.DEL", "{b}deep", "$..*..*..*..x")),
    ("ERR", ("BF.MADD", "{a}filter", *range(3000))),
    ("ERR", ("EVAL", "redis.call('DEL', KEYS[1], KEYS[2]) while true do end", 2, "{a}zset", "{b}set")),
]


def prepare(node):
    with node.connect(timeout=60) as connection:
        connection.call("ZADD", "{a}zset", 1, "x" * MIB)
        connection.call("SADD", "{b}set", "x" * MIB)
        connection.call("HSET", "{b}hash", "field", "x" * MIB)
        connection.call("JSON.SET", "{b}deep", "$", DEEP)
        connection.call("BF.RESERVE", "{a}filter", "1e-300", 3000)
        connection.call("CONFIG", "SET", "request-max-steps", 1_000_000, "script-max-steps", 1_000_000)
    return node


def counters(client):
    """Two keys that lie on different shards, if there are two."""
    return [f"{{a}}n{client}", f"{{b}}n{client}"]


def check(node, counts):
    """The values are as prepared, and each client's counters have only the acknowledged increments."""
    with node.connect(timeout=60) as connection:
        assert connection.call("EXISTS", "{a}zset", "{b}set", "{b}hash") == 3
        assert codes(connection, [("BF.CARD", "{a}filter"), ("JSON.GET", "{b}deep")]) == [0, DEEP.encode()]
        for client, count in enumerate(counts):
            assert connection.call("MGET", *counters(client)) == [b"%d" % count] * 2


def keep_asking(node, client, stopping):
    """Sends each request at least once, in a pipeline and in a transaction. Returns the value of the counters."""
    increments, count = [("INCR", key) for key in counters(client)], 0
    with node.connect(timeout=60) as connection:
        while not (count and stopping.is_set()):
            for code, call in REFUSED:
                count += 1
                assert codes(connection, increments) == [count] * 2
                # A request that does not fit together with those of other clients gets TRYAGAIN.
                refusal, *later = codes(connection, [call, *increments])
                assert refusal in (code, "TRYAGAIN") and later == ["TRYAGAIN"] * 2, call[:2]
                *_, refusal, later = codes(connection, [("MULTI",), *increments, call, ("EXEC",), increments[0]])
                assert refusal in ("EXECABORT", "TRYAGAIN") and later == "TRYAGAIN", call[:2]
    return count


def refuse_during(node, job):
    """Two clients are refused until the job ends. Checks the data before and after a crash."""
    fill(prepare(node), KEYS)
    stopping = Event()
    with ThreadPoolExecutor(2) as pool, node.connect(timeout=60) as connection:
        clients = [pool.submit(keep_asking, node, client, stopping) for client in range(2)]
        try:
            job(connection)
        finally:
            stopping.set()
    counts = [client.result() for client in clients]
    check(node, counts)
    node.kill()
    node.spawn("--threads", "2").wait_until_ready(60)
    check(node, counts)
    check_keys(node, KEYS)


def code_of(reply):
    return reply["error"].split()[0] if "error" in reply else reply["result"]


@pytest.mark.parametrize("shards", [1, 2])
def test_a_refusal_over_http_has_no_effect_and_stops_the_later_writes(make_node, shards):
    node = prepare(small(make_node(cluster__shards=shards)).start("--threads", "2"))
    increments = [("INCR", key) for key in counters(0)]
    for count, (code, call) in enumerate(REFUSED, 1):
        alone = fetch(node, "/", list(call))
        assert (alone.status, code_of(alone.json)) == (400, code), call[:2]
        pipeline = fetch(node, "/pipeline", [*increments, call, *increments])
        assert pipeline.status == 200
        assert list(map(code_of, pipeline.json)) == [count, count, code, "TRYAGAIN", "TRYAGAIN"], call[:2]
        transaction = fetch(node, "/multi-exec", [increments[0], call, increments[1]])
        assert (transaction.status, code_of(transaction.json)) == (400, "EXECABORT"), call[:2]
        assert result(node, "/", ["MGET", *counters(0)]) == [str(count)] * 2
    check(node, [len(REFUSED)])


@pytest.mark.parametrize("shards", [1, 2])
def test_refusals_during_snapshots_leave_nothing_in_them(make_node, shards):
    node = small(make_node(cluster__shards=shards)).start("--threads", "2")

    def save(connection):
        for number in range(40):
            connection.call("SETBIT", f"ballast:{number}", 8 * MIB, 1)
        for _ in range(5):
            connection.call("BGSAVE")
            wait_until(lambda: b"rdb_bgsave_in_progress:0" in connection.call("INFO"), "the save has ended", 60)
            assert b"rdb_last_bgsave_status:ok" in connection.call("INFO")

    refuse_during(node, save)


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 1)])
def test_refusals_during_a_resize_have_no_effect_and_do_not_stop_it(make_node, before, after):
    node = small(make_node(cluster__shards=before)).start("--threads", "2")

    def resize(connection):
        def is_done():
            return json.loads(connection.call("PICCOLO", "SHARD", "RESIZE", after))["done"]

        wait_until(is_done, "the resize is done", 90, 0.1)
        assert len(json.loads(connection.call("PICCOLO", "STATUS"))["shards"]) == after

    refuse_during(node, resize)


@pytest.mark.parametrize("call", [["LRANGE", "list", 0, -1], ["LPOP", "list", 36]], ids=["read", "write"])
def test_a_response_that_is_six_times_its_reply_ends_no_node(make_node, call):
    node, element = small(make_node()).start("--threads", "2"), "\0" * MIB
    with node.connect(timeout=60) as connection:
        for _ in range(36):
            connection.call("RPUSH", "list", element)
    assert result(node, "/", call) == [element] * 36
    assert peak(node) < node.client().info("memory")["process_memory_limit"]
