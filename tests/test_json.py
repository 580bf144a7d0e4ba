"""JSON.MGET and JSON.MSET across shards, and numbers in every copy of a document."""

import json
import math
import random
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.importing import imports
from test_search_copies import export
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


@pytest.mark.parametrize("shards", [1, SHARDS])
def test_any_double_and_any_integer_survives_every_copy(make_node, tmp_path, shards):
    rng = random.Random(81)
    draws = [
        lambda: struct.unpack("d", rng.randbytes(8))[0],
        lambda: rng.uniform(0, 100),
        lambda: rng.randrange(-(2**63), 2**64),
    ]
    documents = {"issue": [98.66999999999999, 2**63], "ends": [-(2**63), 2**64 - 1, 5e-324, 1.7976931348623157e308]}
    for number in range(200):
        # Small and large documents, and arrays of floats alone, are stored in different ways.
        kinds, count = rng.sample(draws, rng.randint(1, 3)), rng.choice([1, 10, 300])
        documents[f"k{number}"] = [it for _ in range(count) if math.isfinite(it := rng.choice(kinds)())]

    def stored(node):
        with node.connect() as connection:
            return {key: json.loads(connection.call("JSON.GET", key)) for key in documents}

    source, target = make_node(cluster__shards=shards).start(), make_node().start()
    with source.connect() as connection:
        for key, numbers in documents.items():
            connection.call("JSON.SET", key, "$", json.dumps(numbers))
        assert stored(source) == documents
        for key in documents:
            connection.call("RESTORE", key, 0, connection.call("DUMP", key), "REPLACE")
        connection.call("SAVE")
        assert connection.call("JSON.NUMINCRBY", "issue", ".[1]", 1) == b"9223372036854775809"
        documents["issue"][1] += 1
    source.kill()
    assert stored(source.start()) == documents
    export(source, tmp_path / "dump.rdb")
    imports(tmp_path / "dump.rdb", target)
    assert stored(target) == documents
