"""When a node with tiering evicts or refuses: at its disk limit, on a full disk, and for data that cannot spill."""

import random
import shutil

import pytest

from support.cluster import voters
from support.node import run
from support.resp import ReplyError, command
from support.sizes import FULL
from support.waiting import wait_until
from test_memory_limits import MIB, local_keys, used

VALUE = 16 << 10
MAXMEMORY = 6 * MIB
# Three quarters of it and of maxmemory make 52.5 MiB.
TIERING = {"tiering.disk_limit": "64MiB"}


def value(number):
    return random.Random(number).randbytes(VALUE)


def sets(prefix):
    return lambda number: ("SET", f"{prefix}:{number}", value(number))


def fill(node, mib, call):
    """Writes up to the first error. Returns the MiB that were accepted, and that error."""
    count, step = 0, 16
    with node.connect(timeout=60) as connection:
        for first in range(0, mib * MIB // VALUE, step):
            connection.send(b"".join(command(*call(it)) for it in range(first, first + step)))
            errors = [it for _ in range(step) if isinstance(it := connection.reply(), ReplyError)]
            count += step - len(errors)
            if errors:
                return count * VALUE / MIB, str(errors[0])
    return mib, None


def limit(node, policy="noeviction"):
    client = node.client(decode_responses=False)
    client.config_set("maxmemory", MAXMEMORY, "maxmemory-policy", policy)
    return client


@pytest.mark.parametrize("shards", [1, 4])
def test_the_disk_limit_refuses_growth_until_deletes_and_pops_make_room(make_node, shards):
    node = make_node(cluster__shards=shards, **TIERING).start()
    client = limit(node)
    assert fill(node, 16, lambda it: ("RPUSH", "queue", value(it))) == (16, None)
    accepted, error = fill(node, 64, sets("key"))
    assert 32 < accepted < 38 and error.startswith("OOM") and "tiering.disk_limit" in error
    wait_until(lambda: used(node) <= MAXMEMORY, "the values have spilled")
    assert client.lpop("queue", 640) == [value(it) for it in range(640)]
    assert client.delete(*(f"key:{it}" for it in range(0, 1920, 2))) == 960
    assert fill(node, 22, sets("more")) == (22, None)
    assert client.get("key:1") == value(1)


@pytest.mark.parametrize("shards", [1, 4] if FULL else [1])
def test_eviction_begins_at_the_disk_limit(make_cluster, shards):
    cluster = make_cluster(3, cluster__shards=shards, **TIERING).start()
    node = cluster.nodes[0]
    client = limit(node, "allkeys-lru")
    assert fill(node, 44, sets("old")) == (44, None)
    assert client.dbsize() * VALUE == 44 * MIB
    assert fill(node, 40, sets("new")) == (40, None)
    wait_until(lambda: 47 * MIB < client.dbsize() * VALUE < 53 * MIB, "the data is at the limit")
    wait_until(lambda: len({tuple(local_keys(it)) for it in cluster.nodes}) == 1, "replicas have the same keys")
    assert len(client.keys("new:*")) > 2 * len(client.keys("old:*"))


def test_data_that_cannot_spill_is_refused_at_maxmemory(make_node):
    node = make_node(**TIERING).start()
    client = limit(node)
    assert fill(node, 12, sets("key")) == (12, None)
    client.hset("table", mapping=dict.fromkeys(range(1000), 1))
    accepted, error = fill(node, 12, lambda it: ("HSET", "table", it, value(it)))
    assert 3.5 < accepted < 6 and "'maxmemory'" in error
    assert client.delete("table") == 1
    assert fill(node, 12, sets("more")) == (12, None)


def test_a_full_disk_refuses_growth_and_allows_deletes(small_disk, make_node):
    disk = small_disk(96)
    node = make_node(node__data_dir=str(disk.folder / "data"), storage__segment_size="4MiB", tiering__disk_limit="1GiB")
    client = limit(node.start())
    accepted, error = fill(node, 128, sets("key"))
    assert accepted > 32 and "disk" in error
    assert used(node) < MAXMEMORY + MIB
    assert client.get("key:0") == value(0)
    assert client.delete(*(f"key:{it}" for it in range(2048))) == 2048
    wait_until(lambda: fill(node, 8, sets("more")) == (8, None), "there is room again", 60, 0.2)


def test_a_leader_whose_values_fill_its_disk_hands_over(small_disk, make_cluster):
    cluster = make_cluster(3, cluster__shards=3, storage__segment_size="1MiB", tiering__disk_limit="1GiB")
    full, disk = cluster.nodes[0], small_disk(8)
    cluster.start().wait_until_balanced()
    cluster.stop(full)
    shutil.rmtree(full.data / "values", ignore_errors=True)
    (full.data / "values").symlink_to(disk.folder)
    full.start()
    cluster.wait_for(lambda it: full in [cluster.leader_of(it, shard) for shard in range(3)], "it leads a shard")
    limit(cluster.nodes[1])
    fill(cluster.nodes[1], 24, sets("key"))

    def has_handed_over(status):
        leaders = [cluster.leader_of(status, shard) for shard in range(3)]
        return status["cluster"]["state"] == "degraded" and None not in leaders and full not in leaders

    cluster.wait_for(has_handed_over, "the full node leads nothing")
    wait_until(lambda: fill(cluster.nodes[1], 2, sets("more")) == (2, None), "all shards take writes", 30, 0.2)


def test_nodes_without_tiering_bound_the_cluster_during_a_rolling_change(make_cluster):
    cluster = make_cluster(3).start()
    limit(cluster.nodes[0])
    while plain := [it for it in cluster.nodes if "tiering.disk_limit" not in it.settings]:
        accepted, error = fill(cluster.leader(), 8, sets("key"))
        assert 3.5 < accepted < 6 and "'maxmemory'" in error
        node = plain[0]
        node.client().flushall()
        cluster.stop(node)
        if len(plain) == 1:
            accepted, error = fill(cluster.leader(), 8, sets("key"))
            assert 3.5 < accepted < 6 and "'maxmemory'" in error
        node.settings |= TIERING
        node.start()
        cluster.wait_until_ok().wait_until_caught_up()
    wait_until(lambda: fill(cluster.leader(), 20, sets("key")) == (20, None), "the leader knows of all disks", 60, 0.2)


def test_moves_and_resizes_count_the_disk_of_a_node(make_cluster):
    cluster = make_cluster(3, cluster__shards=1, cluster__replicas=1, **TIERING).start().wait_until_led()
    source = cluster.leader()
    plain, tiered = cluster.others(source)
    cluster.stop(plain)
    del plain.settings["tiering.disk_limit"]
    plain.start()
    limit(source)
    assert fill(source, 30, sets("key")) == (30, None)
    cluster.wait_for(
        lambda it: cluster.is_ok(it) and it["shards"][0]["data_bytes"] > 30 * MIB, "the size is known", node=source
    )

    def shard(*words):
        return run("shard", *words, "--address", "{}:{}".format(*source.redis_address), cwd="/", timeout=120)

    assert "its memory limit allows 6 MiB" in shard("move", 0, cluster.name(source), cluster.name(plain)).stderr
    assert f"node {cluster.name(plain)} would hold 1" in shard("resize", 3).stderr
    moved = shard("move", 0, cluster.name(source), cluster.name(tiered))
    assert moved.returncode == 0, moved.stderr
    cluster.wait_for(lambda it: voters(it["shards"][0], it) == [cluster.name(tiered)], "the shard has moved")


def test_a_lost_replica_is_not_rebuilt_beyond_a_disk_limit(make_cluster):
    cluster = make_cluster(4, cluster__shards=4, cluster__down_after_ms=2000, tiering__disk_limit="32MiB").start()
    node, lost = cluster.nodes[0], cluster.nodes[3]
    limit(node)
    cluster.wait_until_balanced()
    assert fill(node, 34, sets("key")) == (34, None)
    cluster.wait_for(lambda it: sum(shard["data_bytes"] for shard in it["shards"]) > 34 * MIB, "the size is known")
    lost.kill()
    cluster.wait_for(
        lambda it: "add nodes or memory, or raise tiering.disk_limit" in str(it["warnings"]),
        "a replica fits nowhere",
        node=node,
    )
    assert node.client().set("small", 1)
