"""Where replicas go: zones, the replication factor, and balance by size."""

import json

import pytest

from support.cluster import is_balanced, voters
from support.node import run
from support.resp import ReplyError

# With six shards, each has some of these.
KEYS = [f"key:{number}" for number in range(60)]


def ask(node, *words):
    address = "{}:{}".format(*node.redis_address)
    return run(*map(str, words), "--address", address, cwd=node.folder, timeout=90)


def zoned(make_cluster, zones, **settings):
    cluster = make_cluster(len(zones), **settings)
    for node, zone in zip(cluster.nodes, zones, strict=True):
        node.settings["node.zone"] = zone
    return cluster


def zones_of(status):
    """The zones of each shard's replicas, as a string per shard."""
    zones = {node["id"]: node["zone"] or "-" for node in status["nodes"]}
    replicas = (shard["voters"] + shard["learners"] for shard in status["shards"])
    return {"".join(sorted(zones[replica["node"]] for replica in each)) for each in replicas}


def is_spread(status):
    has_learners = any(shard["learners"] for shard in status["shards"])
    return status["cluster"]["state"] == "ok" and zones_of(status) == {"abc"} and not has_learners


def write_all(node, value):
    client = node.client()
    for key in KEYS:
        assert client.set(key, value)


def assert_all(node, value):
    assert set(node.client().mget(KEYS)) == {value}


def test_losing_one_zone_of_three_keeps_every_shard_writable(make_cluster):
    cluster = zoned(make_cluster, "aabbcc", cluster__shards=6, cluster__down_after_ms=5000).start()
    status = cluster.wait_until_balanced().status()
    assert zones_of(status) == {"abc"} and status["warnings"] == []
    assert [shard["critical_zone"] for shard in status["shards"]] == [None] * 6
    leader = cluster.leader()
    zone = leader.settings["node.zone"]
    lost = [node for node in cluster.nodes if node.settings["node.zone"] == zone]
    survivor = cluster.others(*lost)[0]
    write_all(survivor, "before")

    for node in lost:
        node.kill()
    cluster.wait_until_led()
    assert_all(survivor, "before")
    write_all(survivor, "during")

    def is_rebuilt(status):
        return status["cluster"]["state"] == "ok" and zone not in "".join(zones_of(status))

    status = cluster.wait_for(is_rebuilt, "the other zones hold three voters", 60, survivor)
    assert all(shard["critical_zone"] for shard in status["shards"])
    assert "WARNING: losing zone" in ask(survivor, "status").stdout

    for node in lost:
        node.spawn()
    assert cluster.wait_for(is_spread, "the voters are back in their zone", 60, survivor)["warnings"] == []
    assert_all(survivor, "during")


def fill_two_shards(cluster):
    """Gives each of two shards 8 MiB, under a `maxmemory` that fits only one. Returns the status."""
    client = cluster.nodes[0].client()
    client.execute_command("CONFIG SET", "maxmemory", "12mb", "maxmemory-policy", "allkeys-lru")
    for tag in "bd":
        for number in range(32):
            client.set(f"{{{tag}}}{number}", "x" * (1 << 18))

    def has_sizes(status):
        return all((shard["data_bytes"] or 0) >= 8 << 20 for shard in status["shards"])

    for node in cluster.nodes:
        status = cluster.wait_for(has_sizes, "the sizes are reported", 30, node)
    return status


def test_a_lost_zone_is_rebuilt_only_within_maxmemory(make_cluster):
    cluster = zoned(make_cluster, "aabbcc", cluster__shards=2, cluster__down_after_ms=3000).start()
    fill_two_shards(cluster.wait_until_balanced())
    survivor = cluster.nodes[0]
    for node in cluster.nodes[4:]:
        node.kill()
    warning = "no node has the memory for another replica"
    cluster.wait_for(lambda status: warning in str(status["warnings"]), "the rebuild is held back", 30, survivor)
    assert survivor.client().dbsize() == 64
    survivor.client().config_set("maxmemory", "32mb")
    cluster.wait_for(lambda status: "c" not in "".join(zones_of(status)), "the voters are rebuilt", 60, survivor)
    assert survivor.client().dbsize() == 64


def test_a_replica_is_not_moved_to_a_node_that_lacks_the_memory(make_cluster):
    cluster = make_cluster(3, cluster__shards=2, cluster__replicas=1).start().wait_until_led()
    status = fill_two_shards(cluster)
    [source], [full] = (voters(shard, status) for shard in status["shards"])
    [empty] = {node["name"] for node in status["nodes"]} - {source, full}
    refused = ask(cluster.nodes[0], "shard", "move", 0, source, full)
    assert refused.returncode == 1 and "its memory limit allows 12 MiB" in refused.stderr, refused.stderr
    # A shard that exceeds the limit alone can still leave its node.
    cluster.nodes[0].client().execute_command("CONFIG SET", "maxmemory-policy", "noeviction", "maxmemory", "4mb")
    moved = ask(cluster.nodes[0], "shard", "move", 0, source, empty)
    assert moved.returncode == 0, moved.stderr
    assert cluster.nodes[0].client().dbsize() == 64


def test_voters_follow_a_node_that_changes_its_zone(make_cluster):
    cluster = zoned(make_cluster, "aabb", founders=3, cluster__shards=2).start()
    first, last = cluster.nodes[0], cluster.nodes[3]
    status = cluster.wait_until_balanced().status()
    assert status["warnings"] and all("without a majority" in warning for warning in status["warnings"])
    cluster.stop(last)
    del last.settings["node.zone"]
    last.start(PICCOLO_NODE_ZONE="c")
    assert cluster.wait_for(is_spread, "each shard has a voter in the new zone", 60, first)["warnings"] == []
    row = next(line.split() for line in ask(first, "status").stdout.splitlines() if line.startswith("n4 "))
    assert row[2] == "c"


def test_the_replication_factor_goes_up_and_down_and_outlasts_the_configuration(make_cluster, tmp_path):
    cluster = make_cluster(3, cluster__shards=2, cluster__replicas=3).start().wait_until_led()
    first = cluster.nodes[0]
    write_all(first, "kept")
    for words, text in [([5], "needs 5 nodes"), ([4], "odd number"), ([9], "odd number"), ([1], "--single-copy")]:
        refused = ask(first, "replicas", *words)
        assert refused.returncode == 1 and text in refused.stderr, refused.stderr
    with first.connect() as connection, pytest.raises(ReplyError, match="invalid replication factor"):
        connection.call("PICCOLO", "REPLICAS", "many")
    assert cluster.status()["cluster"]["replicas"] == 3

    for _ in range(2):
        cluster.add().spawn()
    cluster.wait_until_ok().wait_until_balanced()
    load = cluster.load(pause=0.02)
    raised = ask(first, "replicas", 5, "--json")
    assert json.loads(raised.stdout) == {"done": True, "replicas": 5, "voters": 5, "remaining_shards": 0}
    status = cluster.status(cluster.leader())
    assert [len(shard["voters"]) for shard in status["shards"]] == [5, 5]

    for node in cluster.nodes[1:3]:
        node.kill()
    cluster.wait_until_led()
    write_all(first, "with two nodes down")
    for node in cluster.nodes[1:3]:
        node.spawn()
    cluster.add().spawn()
    cluster.wait_until_ok()
    assert [cluster.status(node)["cluster"]["replicas"] for node in cluster.nodes] == [5] * 6

    lowered = ask(cluster.nodes[5], "replicas", 3)
    assert lowered.stdout == "the replication factor is 3\n", lowered.stderr
    cluster.wait_for(lambda status: is_balanced(status, voters=3), "three voters are left")
    assert_all(first, "with two nodes down")
    load.judge(tmp_path)


def test_large_shards_move_apart(make_cluster):
    cluster = make_cluster(2, cluster__shards=4, cluster__replicas=1).start().wait_until_led()
    client = cluster.nodes[0].client()
    # These tags are in shards 0 and 2, which begin on one node.
    status = cluster.status()
    assert voters(status["shards"][0], status) == voters(status["shards"][2], status)
    for tag in "bd":
        for number in range(8):
            client.set(f"{{{tag}}}{number}", "x" * (1 << 20))

    def is_even(status):
        return all(8 << 20 <= (node["data_bytes"] or 0) < 12 << 20 for node in status["nodes"])

    status = cluster.wait_for(is_even, "each node holds one large shard", 60)
    assert [shard["data_bytes"] >= 8 << 20 for shard in status["shards"]] == [True, False, True, False]
