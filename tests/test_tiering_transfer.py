"""Replicas catch up by snapshot with values on disk, between nodes with and without tiering."""

from support.tiering import MIB, check, fill, pipelined, segments, tiered, value, wait_until_spilled
from support.waiting import wait_until

SIZE = 32 << 10
KEYS = range(256)
SECONDS = 60
# The leader keeps a quarter of this in memory.
SETTINGS = {"cluster.shards": 1, "transfer.catch_up_log": "1MiB", **tiered(memory_mib=2, disk_mib=64)}


def filled(make_cluster):
    """A cluster whose leader has a snapshot with segments, that leader, and a follower."""
    cluster = make_cluster(3, **SETTINGS).start()
    leader = cluster.leader()
    fill(leader, KEYS, SIZE)
    for node in cluster.nodes:
        wait_until_spilled(node, 5 * MIB)
    leader.client().save()
    return cluster, leader, cluster.others(leader)[0]


def outrun(leader, keys, version=0):
    """Writes the keys, and purges the log. After one SAVE, a leader keeps it for a node that forwarded a write lately."""
    for part in (keys[:1], keys[1:]):
        fill(leader, part, SIZE, version)
        leader.client().save()


def names(node):
    return {path.name for path in segments(node)}


def expect_catch_up(cluster, node, keys=KEYS, version=0):
    node.wait_for_text("received a snapshot", SECONDS)
    node.wait_until_ready(SECONDS)
    cluster.wait_until_caught_up(SECONDS)

    def has_all():
        _, *replies = pipelined(node, [("READONLY",), *(("GET", f"key:{number}") for number in keys)])
        return replies == [value(number, SIZE, version) for number in keys]

    wait_until(has_all, "the replica has all values", SECONDS)


def wipe(node, is_tiered):
    node.kill()
    node.wipe()
    node.settings |= SETTINGS
    if not is_tiered:
        del node.settings["tiering.disk_limit"]
    node.spawn()


def test_a_wiped_node_gets_the_segments_and_later_only_new_and_damaged_ones(make_cluster):
    cluster, leader, follower = filled(make_cluster)
    wipe(follower, is_tiered=True)
    expect_catch_up(cluster, follower)
    follower.kill()
    damaged, *intact = (path for path in segments(follower) if path.name in names(leader))
    assert len(intact) >= 2
    content, written = damaged.read_bytes(), [path.stat().st_mtime_ns for path in intact]
    damaged.write_bytes(content[::-1])

    outrun(leader, range(256, 384))
    expect_catch_up(cluster, follower.spawn(), range(384))
    assert damaged.read_bytes() == content
    assert [path.stat().st_mtime_ns for path in intact] == written


def test_a_lagging_node_restores_the_quorum_and_deletes_its_old_segments(make_cluster):
    cluster, leader, follower = filled(make_cluster)
    follower.kill()
    old = names(follower)
    outrun(leader, KEYS, version=1)
    follower.spawn().wait_for_text("received a snapshot", SECONDS)
    leader.kill()
    cluster.leader(among=cluster.others(leader))
    fill(follower, [256], SIZE, version=1)
    check(follower, range(257), SIZE, version=1)
    wait_until(lambda: not old & names(follower), "the old segments are deleted")


def test_from_tiered_nodes_to_untiered_ones_and_back(make_cluster):
    cluster, leader, follower = filled(make_cluster)
    wipe(follower, is_tiered=False)
    event = follower.wait_for_event(lambda event: "cannot catch up" in event["message"], "a warning", SECONDS)
    assert "set tiering.disk_limit" in event["error"]

    leader.client().config_set("maxmemory", "64mb")
    expect_catch_up(cluster, follower)
    for node in cluster.others(follower):
        wipe(node, is_tiered=False)
        expect_catch_up(cluster, node)
    leader.client().config_set("maxmemory", "2mb")
    leader.client().save()
    wait_until(lambda: not any(map(segments, cluster.nodes)), "no segment is left")

    wipe(follower, is_tiered=True)
    expect_catch_up(cluster, follower)
    wait_until_spilled(follower, 5 * MIB)
