"""Hash field expiry on real nodes: its events, WATCH and tracking, and its way through snapshots and failovers."""

import pytest

from support.errors import call_when_led
from support.node import run
from support.waiting import wait_until

LATER = 9_999_990_000_000

CALLS = """
HSET h a 1 b 2 c 3 d 4 e 5 a 6
HSETNX h f 6
HINCRBY h a 1
HINCRBYFLOAT h a 1.5
HEXPIRE h 1000 FIELDS 3 a none b
HEXPIRE h 1000 NX FIELDS 1 a
HEXPIRE h 1000 FIELDS 2 a a
HPERSIST h FIELDS 3 a c a
HPERSIST h FIELDS 1 c
HGETEX h EX 1000 FIELDS 2 c none
HGETEX h PERSIST FIELDS 2 c d
HGETEX h FIELDS 1 c
HGETEX h PXAT 1 FIELDS 2 c none
HSETEX h FNX FIELDS 1 a 1
HSETEX h EX 1000 FIELDS 3 x 1 y 2 x 3
HSETEX h KEEPTTL FIELDS 1 x 2
HSETEX h PXAT 1 FIELDS 2 x 1 z 1
HGETDEL h FIELDS 3 y none y
HDEL h d none e
HEXPIREAT h 1 FIELDS 3 a b f
HSETEX h PXAT 1 FIELDS 1 a 1
HSET "line\\nbreak" a 1
""".strip().splitlines()


def events(client, encoding_limit):
    """The channels and messages that `CALLS` cause, and then two expiries that no client triggers."""
    client.config_set("hash-max-listpack-entries", encoding_limit, "notify-keyspace-events", "KEASTIV")
    subscriber = client.pubsub()
    subscriber.psubscribe("__*")
    assert subscriber.get_message(timeout=15)["type"] == "psubscribe"
    received = []

    def receive_until(channel, data):
        while received[-1:] != [(channel, data)]:
            message = subscriber.get_message(timeout=15)
            assert message, f"no {data} on {channel}"
            received.append((message["channel"], message["data"]))

    for call in CALLS:
        client.execute_command(*(word.strip('"').replace("\\n", "\n") for word in call.split()))
    client.execute_command("HSET", "t", "a", 1, "b", 2)
    client.execute_command("HPEXPIRE", "t", 20, "FIELDS", 1, "a")
    receive_until("__keyevent@0__:hexpired", "t")
    client.execute_command("HPEXPIRE", "t", 20, "FIELDS", 1, "b")
    receive_until("__keyevent@0__:del", "t")
    subscriber.close()
    return received


@pytest.mark.parametrize("encoding_limit", [512, 0])
def test_events_are_those_of_redis(node, make_redis, encoding_limit):
    reference = make_redis(version="redis-8.8").client(decode_responses=True)
    assert events(node.client(), encoding_limit) == events(reference, encoding_limit)


def test_an_expired_field_aborts_a_transaction_and_invalidates_a_cache(node):
    with node.connect() as watcher, node.connect() as cache:
        cache.call("HELLO", 3)
        cache.call("CLIENT", "TRACKING", "ON", "BCAST")
        watcher.call("HSET", "h", "stays", 1)
        assert cache.reply() == [b"invalidate", [b"h"]]
        watcher.call("HSETEX", "h", "PX", 1000, "FIELDS", 1, "goes", 1)
        watcher.call("WATCH", "h")
        was_there = watcher.call("HEXISTS", "h", "goes")
        assert [cache.reply(), cache.reply()] == [[b"invalidate", [b"h"]]] * 2
        watcher.call("MULTI")
        watcher.call("HLEN", "h")
        # On a stalled machine, the field may have expired before WATCH.
        assert watcher.call("EXEC") is None or not was_there
    assert node.client().info("stats")["expired_subkeys"] == 1


@pytest.mark.quick
def test_expiries_survive_a_snapshot_a_restart_and_a_failover(make_cluster):
    cluster = make_cluster(3, cluster__verify_interval_ms=0).start()
    leader = cluster.leader()
    restarted, other = cluster.others(leader)
    sizes = {"small": 10, "large": 3000}
    fields = {key: [f"f{number}" for number in range(size)] for key, size in sizes.items()}
    for key, names in fields.items():
        pairs = [word for name in names for word in (name, "v")]
        call_when_led(leader, "HSETEX", key, "PXAT", LATER, "FIELDS", len(names), *pairs)
        call_when_led(leader, "HSET", key, "stays", "v")
    wait_until(lambda: restarted.read_local("HEXISTS", "large", "stays") == 1, "the replica has all writes")
    call_when_led(restarted, "SAVE")
    restarted.kill()
    restarted.start()
    cluster.wait_until_caught_up()
    assert restarted.read_local("HPEXPIRETIME", "large", "FIELDS", 2, "f7", "stays") == [LATER, -1]

    # The leader that sets the times is gone before they come.
    for key, names in fields.items():
        call_when_led(leader, "HPEXPIRE", key, 1000, "FIELDS", len(names) - 1, *names[1:])
    leader.kill()
    leader.start()

    def has_swept(node):
        return node.client().info("stats")["expired_subkeys"] == sum(sizes.values()) - 2

    wait_until(lambda: all(map(has_swept, cluster.nodes)), "every replica has swept the fields", 60)
    for node in cluster.nodes:
        assert node.client().info("keyspace")["db0"]["subexpiry"] == 2
        for key in sizes:
            assert node.read_local("HPEXPIRETIME", key, "FIELDS", 3, "f0", "f1", "stays") == [LATER, -2, -1]
    cluster.wait_until_ok()
    verified = run("verify", "--address", "{}:{}".format(*other.redis_address), cwd=other.folder, timeout=90)
    assert verified.returncode == 0, verified
