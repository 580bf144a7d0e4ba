"""Consumer groups under real time: blocked readers, and the state that a followed primary replicates."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.importing import Follower, url
from support.waiting import wait_until


def blocking(client):
    info = client.info("clients")
    return info["blocked_clients"], info["total_blocking_keys"], info["total_blocking_keys_on_nokey"]


@pytest.mark.quick
def test_a_blocked_reader_claims_an_entry_once_it_is_idle(node):
    with node.connect() as connection:
        connection.call("XADD", "s", "1", "n", "1")
        connection.call("XGROUP", "CREATE", "s", "g", "0")
        connection.call("XREADGROUP", "GROUP", "g", "ada", "STREAMS", "s", ">")
        claim = ("XREADGROUP", "GROUP", "g", "bob", "CLAIM", "300", "BLOCK", "20000", "STREAMS", "s", ">")
        [[_, [[entry, _, idle_ms, deliveries]]]] = connection.call(*claim)
        assert (entry, deliveries) == (b"1-0", 1)
        assert 300 <= idle_ms < 10_000
        assert connection.call("XPENDING", "s", "g")[3] == [[b"bob", b"1"]]


@pytest.mark.quick
def test_a_blocked_reader_is_a_consumer_and_its_keys_are_counted(node):
    client = node.client()
    client.xgroup_create("s", "g", mkstream=True)
    with ThreadPoolExecutor() as pool:
        pops = pool.submit(node.client().blpop, ["{s}list", "{s}other", "{s}list"], 20)
        reads = pool.submit(node.client().xreadgroup, "g", "ada", {"s": ">"}, block=20_000)
        wait_until(lambda: blocking(client) == (2, 3, 1), "both clients are blocked")
        wait_until(lambda: client.xinfo_groups("s")[0]["consumers"] == 1, "the consumer exists")
        client.delete("s")
        with pytest.raises(redis.ResponseError, match="NOGROUP"):
            reads.result()
        assert blocking(client) == (1, 2, 0)
        client.rpush("{s}list", "x")
        pops.result()
    assert blocking(client) == (0, 0, 0)


CALLS = [
    "XADD s * n {n}",
    "XADD s * n {n}",
    "XADD s MAXLEN ~ 30 LIMIT 10 * n {n}",
    "XDEL s {id}",
    "XACK s {group} {id}",
    "XREADGROUP GROUP {group} {consumer} COUNT {n} STREAMS s >",
    "XREADGROUP GROUP {group} {consumer} COUNT 1 NOACK STREAMS s >",
    "XCLAIM s {group} {consumer} 0 {id} IDLE {n}000000 FORCE",
    "XAUTOCLAIM s {group} {consumer} 0 {id} COUNT {n}",
    "XGROUP SETID s {group} {id} ENTRIESREAD 1",
]
CALLS_OF_REDIS = [
    "XGROUP SETID s {group} $ ENTRIESREAD 5000",
    "XADD s IDMP {consumer} {n} * n 1",
    "XADD s {references} IDMPAUTO {consumer} MAXLEN 25 * n {id}",
    "XDELEX s {references} IDS 1 {id}",
    "XACKDEL s {group} {references} IDS 1 {id}",
    "XNACK s {group} SILENT IDS 1 {id} FORCE",
    "XREADGROUP GROUP {group} {consumer} COUNT {n} CLAIM 1500000 STREAMS s >",
]


def replicated(value, left_out):
    """A flat reply of `XINFO STREAM FULL` without the fields whose names start as in `left_out`."""
    if not isinstance(value, list):
        return value
    names = [at for at, part in enumerate(value) if isinstance(part, str) and part.startswith(left_out)]
    return [replicated(part, left_out) for at, part in enumerate(value) if at not in names and at - 1 not in names]


@pytest.mark.parametrize("version", ["redis-8.8", "valkey-9.1"])
def test_following_a_primary_reproduces_its_streams(version, make_redis, node, tmp_path):
    server = make_redis("--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0", version=version)
    source, target = server.client(decode_responses=True), node.client(decode_responses=True)
    # These differ on a replica of Redis too.
    rng, calls, left_out = random.Random(1), CALLS + CALLS_OF_REDIS, ("seen-time", "active-time", "radix-tree-nodes")
    if version == "valkey-9.1":
        calls, left_out = CALLS, (*left_out, "idmp-", "pids-", "iids-", "nacked-")
    follower = Follower(tmp_path / "follower.log", url(server), [node])
    try:
        follower.wait_for("caught up")
        source.xadd("s", {"n": 0}, id="99999999999999-0")
        for group in "gh":
            source.xgroup_create("s", group, "0")
            for consumer in "ab":
                source.xgroup_createconsumer("s", group, consumer)
        for mark in range(10):
            added = source.xinfo_stream("s")["entries-added"]
            for _ in range(100):
                call = rng.choice(calls).format(
                    n=rng.randint(1, 5),
                    id=f"99999999999999-{max(0, added + rng.randint(-20, 10))}",
                    group=rng.choice("gh"),
                    consumer=rng.choice("ab"),
                    references=rng.choice(["KEEPREF", "DELREF", "ACKED"]),
                )
                source.execute_command(*call.split())
            source.set("mark", mark)
            wait_until(lambda mark=mark: int(target.get("mark") or -1) == mark, "the writes arrive", 60)
            read = "return redis.call('XINFO', 'STREAM', 's', 'FULL', 'COUNT', 0)"
            theirs, ours = (replicated(client.eval(read, 1, "s"), left_out) for client in (source, target))
            assert ours == theirs
    finally:
        follower.kill()
