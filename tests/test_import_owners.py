"""Rescues and imports of data directories in which some replicas have missed a move of keys."""

import re
import shutil
from binascii import crc_hqx

from support.cluster import shard_of, voters
from test_families import families, succeed
from test_recovery import address, restore

JOBS = [f"jobs:{number}" for number in range(400)]
OTHERS = {f"other:{number}": "old" for number in range(100)}
BEFORE, AFTER = dict.fromkeys(JOBS, "old") | OTHERS, dict.fromkeys(JOBS[:100], "new") | OTHERS


def move_and_change(node):
    """Returns the shard that has all jobs afterwards."""
    succeed(node, "family", "add", "jobs:")
    node.client().delete(*JOBS[100:])
    node.client().mset(dict.fromkeys(JOBS[:100], "new"))
    return families(node)["jobs:"]["shard"]


def slots_of(status, shard):
    return {slot for first, last in shard_of(status, shard)["slots"] for slot in range(first, last + 1)}


def content(node):
    keys = node.client().keys()
    return dict(zip(keys, node.client().mget(keys), strict=True))


def test_a_survivor_that_missed_a_move_brings_back_no_keys(make_cluster, make_node):
    cluster = make_cluster(4, cluster__shards=4).start().wait_until_balanced()
    cluster.nodes[0].client().mset(BEFORE)
    status, stale = cluster.wait_until_caught_up(), cluster.nodes[3]
    cluster.stop(stale)
    owner = move_and_change(cluster.nodes[0])
    # Each node lacks one shard, so one of the former owners comes from the stale node.
    fresh = cluster.leader(owner)
    (lost,) = (it for it in range(4) if cluster.name(fresh) not in voters(shard_of(status, it), status))
    # The move also levels the shards with the slots of other keys.
    gained = slots_of(cluster.status(cluster.nodes[0]), lost) - slots_of(status, lost)
    for node in cluster.others(stale, fresh):
        node.kill()
    stale.spawn()
    survivors = {cluster.name(stale), cluster.name(fresh)}
    cluster.wait_for(lambda now: {it["name"] for it in now["nodes"] if it["alive"]} == survivors, "two are left", node=fresh)
    target = make_node().start()
    restore(target, f"redis://{address(fresh)}", "--rescue", "--replace", code=3)
    missing = {key for key in OTHERS if crc_hqx(key.encode(), 0) % 16384 in gained}
    assert content(target) == {key: AFTER[key] for key in AFTER.keys() - missing}


def test_shards_from_before_and_after_a_move(make_node, tmp_path):
    source, target = make_node(cluster__shards=2).start(), make_node().start()
    source.client().mset(BEFORE)
    source.stop()
    before = shutil.copytree(source.data, tmp_path / "before")
    owner = move_and_change(source.start())
    source.stop()

    def without(shard):
        return shutil.copytree(source.data, tmp_path / f"no{shard}", ignore=shutil.ignore_patterns(f"snapshot-{shard}-*"))

    restore(target, before, without(1 - owner), "--replace")
    assert content(target) == AFTER

    target.client().flushall()
    output = restore(target, before, without(owner), code=3)
    assert f"jobs:* in slots {['8192-16383', '0-8191'][owner]} of shard {owner}" in output
    assert OTHERS.items() < content(target).items() < BEFORE.items()

    # A shard that is rewound on request keeps the keys that it had then.
    target.client().flushall()
    index = re.search(rf"shard {1 - owner}: log indexes \d+ to (\d+)", restore(target, before, "--verify", code=3))[1]
    restore(target, before, source.data, "--index", f"{1 - owner}:{index}")
    assert set(target.client().mget(JOBS[:100])) == {"old", "new"}
