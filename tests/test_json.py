"""JSON.MGET and JSON.MSET across shards."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from test_shards import SHARDS, shard_of

KEYS = list({shard_of(f"key:{number}"): f"key:{number}" for number in range(200)}.values())
"""A key of each shard."""


@pytest.fixture
def node(make_node):
    return make_node(cluster__shards=SHARDS).start()


def mset(path, value):
    return ["JSON.MSET", *(word for key in KEYS for word in (key, path, value))]


@pytest.mark.quick
def test_a_failed_mset_writes_nothing_and_a_good_one_has_an_event_per_triple(node):
    with node.connect() as writer, node.connect() as subscriber:
        assert writer.call(*mset("$", '{"n":0}')) == "OK"
        writer.call("CONFIG", "SET", "notify-keyspace-events", "Ed")
        subscriber.call("PSUBSCRIBE", "__keyevent@0__:*")
        for first, second in [KEYS[:2], KEYS[1::-1]]:
            with pytest.raises(redis.ResponseError, match="static path"):
                node.client().execute_command(*mset("$.n", 1), first, "$..x", 1, second, "$", "malformed")
        assert writer.call(*mset("$.m", 2), KEYS[0], "$.o", 3) == "OK"
        others = [b"[0,2]"] * (SHARDS - 1)
        assert writer.call("JSON.MGET", "absent", *KEYS, "$.*") == [None, b"[0,2,3]", *others]
        events = sorted(subscriber.reply()[2:] for _ in range(SHARDS + 1))
        assert events == [[b"__keyevent@0__:json.mset", key.encode()] for key in sorted([*KEYS, KEYS[0]])]


def test_mget_sees_only_whole_msets(node):
    def work(first):
        with node.connect() as connection:
            for value in range(first, first + 50):
                assert connection.call(*mset("$.n", value)) == "OK"
                (seen,) = set(connection.call("JSON.MGET", *KEYS, "n"))
                assert int(seen) > 0

    node.client().execute_command(*mset("$", '{"n":0}'))
    with ThreadPoolExecutor() as pool:
        list(pool.map(work, [100, 200, 300]))
