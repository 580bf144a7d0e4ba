"""Client-side caching, keyspace events and the calls of scripts on nodes that lack a replica of some shards."""

from contextlib import ExitStack

import pytest
from redis.cache import CacheConfig

from support.cluster import shard_of as shard_status
from support.cluster import voters
from support.resp import command
from support.waiting import wait_until
from test_shards import SHARDS, shard_of

FLUSH = [b"invalidate", None]
KEYS = {shard_of(f"key:{number}"): f"key:{number}" for number in range(200)}
"""A key of each shard."""


@pytest.fixture
def cluster(make_cluster):
    assert len(KEYS) == SHARDS
    cluster = make_cluster(5, **{"cluster.shards": SHARDS, "cluster.election_ms": 1500, "cluster.patience_ms": 15_000})
    return cluster.start().wait_until_balanced()


@pytest.fixture
def connect():
    """Opens RESP3 connections that end with the test, and sends them commands."""
    with ExitStack() as stack:

        def open_one(node, *calls):
            connection = stack.enter_context(node.connect(timeout=60))
            for call in ["HELLO 3", *calls]:
                connection.call(*call.split())
            return connection

        yield open_one


def foreign_shards(cluster, node):
    """The shards of which the node has no replica."""
    status = cluster.status(node)
    shards = [shard for shard in KEYS if cluster.name(node) not in voters(shard_status(status, shard), status)]
    assert len(shards) > 1
    return shards


def invalidation(key):
    return [b"invalidate", [key.encode()]]


def test_every_shards_events_reach_a_node(cluster, connect):
    node = cluster.nodes[0]
    writer, neighbour = connect(cluster.nodes[1]), connect(node)
    far, other = (KEYS[shard] for shard in foreign_shards(cluster, node)[:2])

    reader = connect(node, "CLIENT TRACKING ON")
    for key in KEYS.values():
        assert reader.call("GET", key) is None
        writer.call("SET", key, 1)
        assert reader.reply() == invalidation(key)

    # A write through the same node is invalidated before it is acknowledged.
    reader.call("GET", far)
    neighbour.call("SET", far, 2)
    assert reader.call("PING") == invalidation(far)
    assert reader.reply() == "PONG"

    # The reply to a blocked command precedes the invalidation that it causes.
    source, target = f"{{{far}}}source", f"{{{far}}}target"
    reader.call("LLEN", target)
    reader.send(command("BLMOVE", source, target, "LEFT", "LEFT", 0))
    wait_until(lambda: node.client().info("clients")["blocked_clients"] == 1, "the client is blocked")
    writer.call("RPUSH", source, "job")
    assert [reader.reply(), reader.reply()] == [b"job", invalidation(target)]

    # A script's reads count, not its declared keys.
    for name in ["EVAL", "EVAL_RO"]:
        reader.call(name, "return redis.call('GET', ARGV[1])", 1, other, far)
        writer.call("SET", other, 3)
        writer.call("SET", far, 3)
        assert reader.reply() == invalidation(far)

    reader.call("GET", far)
    neighbour.call("FLUSHALL")
    assert reader.reply() == FLUSH
    assert reader.call("PING") == "PONG"

    broadcast = connect(node, "CLIENT TRACKING ON BCAST NOLOOP PREFIX key:")
    assert broadcast.call("MSET", far, 4, other, 4) == "OK"
    writer.call("DEL", other)
    assert broadcast.reply() == invalidation(other)

    # Each shard reports its part of a command, and the writer's node joins them.
    neighbour.call("MSET", *[word for key in KEYS.values() for word in (key, 4)])
    assert broadcast.reply() == [b"invalidate", sorted(key.encode() for key in KEYS.values())]
    neighbour.call("FLUSHALL")
    assert [broadcast.reply(), broadcast.call("PING")] == [FLUSH, "PONG"]
    writer.call("SET", far, 4)

    cached = node.client(protocol=3, cache_config=CacheConfig())
    assert cached.get(far) == "4"
    writer.call("SET", far, 5)
    wait_until(lambda: cached.get(far) == "5", "redis-py drops its copy")

    writer.call("FLUSHALL")
    subscribers = [connect(each, "PSUBSCRIBE __*keyspace@0__:*") for each in cluster.nodes]
    writer.call("CONFIG", "SET", "notify-keyspace-events", "KSA")
    for key in KEYS.values():
        writer.call("HSET", key, "f", 1)
        writer.call("DEL", key)
    for subscriber in subscribers:
        events = {}
        for _ in range(3 * SHARDS):
            _, _, channel, text = subscriber.reply()
            events.setdefault(channel.decode().split(":", 1)[1], []).append(text)
        assert events == {key: [b"hset", b"hset|1:f", b"del"] for key in KEYS.values()}
        assert subscriber.call("PING") == "PONG"


def test_the_calls_of_scripts_are_shown_and_counted_once(cluster, connect):
    node = cluster.nodes[0]
    far, other = (KEYS[shard] for shard in foreign_shards(cluster, node)[:2])
    monitors, client = [connect(each) for each in cluster.nodes], connect(node)
    assert all(monitor.call("MONITOR") == "OK" for monitor in monitors)
    script = "for _, key in ipairs(ARGV) do redis.call('incr', key); redis.pcall('lpop', key) end"
    for keys in [[far], [far, other, far]]:
        client.call("EVAL", script, 1, far, *keys)
        expected = [f'"{name}" "{key}"' for key in keys for name in ["incr", "lpop"]]
        for monitor in monitors:
            lines = [monitor.reply() for _ in range(1 + len(expected))]
            assert [line.split(" lua] ")[1] for line in lines if " lua] " in line] == expected
    client.call("ECHO", "end")
    assert all(monitor.reply().endswith('"ECHO" "end"') for monitor in monitors)

    def total(section, name, field):
        own, *others = (each.client().info(section).get(name, {}).get(field, 0) for each in cluster.nodes)
        assert not any(others)
        return own

    assert [total("commandstats", "cmdstat_incr", field) for field in ["calls", "rejected_calls"]] == [4, 0]
    assert total("commandstats", "cmdstat_lpop", "failed_calls") == 4
    assert total("errorstats", "errorstat_WRONGTYPE", "count") == 4


def test_no_cache_stays_stale_when_a_leader_is_killed(cluster, connect):
    node = cluster.nodes[0]
    shard = foreign_shards(cluster, node)[0]
    key, leader = KEYS[shard], cluster.leader(shard)
    writer = connect(cluster.others(node, leader)[0], "CONFIG SET notify-keyspace-events K$")
    subscriber = connect(node, f"SUBSCRIBE __keyspace@0__:{key}")
    reader = connect(node, "CLIENT TRACKING ON", f"GET {key}")
    cached = node.client(protocol=3, cache_config=CacheConfig(), socket_timeout=60)
    assert cached.get(key) is None

    leader.kill()
    assert reader.reply() == FLUSH
    cluster.wait_until_led()
    for value in ["1", "2"]:
        writer.call("SET", key, value)
        assert subscriber.reply()[2] == b"set"
        wait_until(lambda value=value: cached.get(key) == value, "redis-py drops its copy")
    assert subscriber.call("PING") == "PONG"
