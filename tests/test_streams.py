"""Consumer groups under real time: blocked readers that claim, and what INFO shows of them."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.waiting import wait_until


def blocking(client):
    info = client.info("clients")
    return info["blocked_clients"], info["total_blocking_keys"], info["total_blocking_keys_on_nokey"]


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
