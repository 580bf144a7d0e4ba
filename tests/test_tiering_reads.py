"""Reads of values on a slow disk."""

import select

import pytest

from support.resp import command
from support.tiering import MIB, check, fill, tiered, value, wait_until_spilled
from support.waiting import wait_until

SIZE = 16 << 10
KEYS = range(512)
HOT = [f"hot:{number}" for number in range(8)]


def start(make_cluster, nodes, delay_ms, **settings):
    """A cluster with most of `KEYS` on disk. The values of `HOT` are too small to spill."""
    cluster = make_cluster(nodes, **tiered(4), **settings).without_syncs()
    for node in cluster.nodes:
        node.spawn(PICCOLO_TEST_READ_DELAY_MS=str(delay_ms))
    cluster.wait_until_ok()
    cluster.nodes[0].client().mset(dict.fromkeys(HOT, 1))
    fill(cluster.nodes[0], KEYS, SIZE)
    for node in cluster.nodes:
        wait_until_spilled(node, 4 * MIB)
    return cluster


def send(connection, calls):
    connection.send(b"".join(command(*call) for call in calls))


def pipeline(connection, calls):
    send(connection, calls)
    return [connection.reply() for _ in calls]


def names(numbers):
    return [f"key:{number}" for number in numbers]


def values(numbers):
    return [value(number, SIZE) for number in numbers]


@pytest.mark.parametrize("shards", [1, 4])
def test_a_disk_that_hangs_delays_no_other_client(make_cluster, shards):
    cluster = start(make_cluster, 3, 3_600_000, cluster__shards=shards)
    cold, stuck = names(KEYS[:32]), []
    for node in cluster.nodes:
        for mode, calls in [
            ("READWRITE", [("MGET", *cold)]),
            ("READWRITE", [("MGET", *cold), ("GET", HOT[0])]),
            ("READWRITE", [("EVAL_RO", "return redis.call('mget', unpack(KEYS))", len(cold), *cold)]),
            ("READONLY", [("MGET", *cold)]),
        ]:
            stuck.append(node.connect())
            stuck[-1].call(mode)
            send(stuck[-1], calls)
    for number, node in enumerate(cluster.nodes * 10):
        with node.connect() as connection:
            text = str(number).encode()
            assert pipeline(connection, [("SET", key, text) for key in HOT]) == ["OK"] * len(HOT)
            assert connection.call("GET", HOT[0]) == text
            assert connection.call("MGET", *HOT) == [text] * len(HOT)
            assert pipeline(connection, [("GET", key) for key in HOT]) == [text] * len(HOT)
    assert select.select([connection.socket for connection in stuck], [], [], 0)[0] == []


@pytest.mark.parametrize("shards", [1, 4])
def test_every_node_answers_in_order_without_an_election(make_cluster, shards):
    cluster = start(make_cluster, 3, 50, cluster__shards=shards)

    def newest_terms():
        # The balancer can begin one more transfer while the leaders already look even. A read of all shards waits for it.
        cluster.wait_until_balanced().nodes[0].client().dbsize()
        of_nodes = ([shard["term"] or 0 for shard in cluster.status(node)["shards"]] for node in cluster.nodes)
        return [max(seen) for seen in zip(*of_nodes, strict=True)]

    terms = newest_terms()
    for at, node in enumerate(cluster.nodes):
        for step, mode in enumerate(["READWRITE", "READONLY"]):
            first, second = (KEYS[4 * at + 2 * step + part :: 12] for part in range(2))
            with node.connect() as connection:
                connection.call(mode)
                assert pipeline(connection, [("GET", key) for key in names(first)]) == values(first)
                assert connection.call("MGET", *names(second)) == values(second)
    assert newest_terms() == terms


@pytest.mark.parametrize("shards", [1, 4])
def test_scripts_and_sorts_visit_more_than_fits(make_cluster, shards):
    node = start(make_cluster, 1, 0, cluster__shards=shards).nodes[0]
    script = "local sum = 0 for n = 0, 511 do sum = sum + redis.call('get', 'key:' .. n):byte(1) end return sum"
    with node.connect(timeout=60) as connection:
        assert connection.call("EVAL_RO", script, 0) == sum(it[0] for it in values(KEYS))
        connection.call("RPUSH", "ids", *KEYS)
        ids = connection.call("SORT_RO", "ids", "BY", "key:*", "ALPHA")
        assert [int(it) for it in ids] == sorted(KEYS, key=lambda it: value(it, SIZE))
    check(node, KEYS, SIZE)


def test_a_cold_read_counts_once_and_keeps_the_options_for_one_command(make_cluster):
    node = start(make_cluster, 1, 0).nodes[0]
    with node.connect() as connection:
        send(connection, [("CLIENT", "REPLY", "SKIP"), ("MGET", *names(KEYS[:32]))])
        assert connection.call("PING") == "PONG"
        connection.call("HELLO", 3)
        connection.call("CLIENT", "TRACKING", "ON", "OPTOUT")
        pipeline(connection, [("CLIENT", "CACHING", "NO"), ("MGET", *names(KEYS[32:64]))])
        connection.call("MGET", *names(KEYS[64:96]))
        fill(node, [32, 64], SIZE)
        assert connection.reply() == [b"invalidate", [b"key:64"]]
    assert node.client().info("stats")["keyspace_hits"] == 96


def test_followers_load_the_keys_that_the_leader_reads(make_cluster):
    cluster = start(make_cluster, 3, 0)
    leader = cluster.leader()

    def are_warm():
        check(leader, KEYS[:32], SIZE)
        return all(int(node.client().info("tiering")["tiering_loads"]) > 0 for node in cluster.others(leader))

    wait_until(are_warm, "the followers have loaded values")
