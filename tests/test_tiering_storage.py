"""The files of cold values: restarts, saves, compaction, and turning tiering on and off."""

import random
from pathlib import Path

import pytest

from support.tiering import MIB, check, disk_bytes, fill, pipelined, segments, tiered, value, wait_until_spilled
from support.waiting import wait_until

SIZE = 16 << 10
SHORT_LOG = {"storage.segment_size": "1MiB"}


def io_bytes(node, name):
    lines = Path(f"/proc/{node.process.pid}/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)[name])


@pytest.mark.parametrize("shards", [1, 4])
def test_a_restart_reads_and_a_save_writes_a_fifth_of_the_data(make_node, shards):
    node, keys = make_node(**tiered(4), **SHORT_LOG, cluster__shards=shards).start(), range(64 * MIB // SIZE)
    fill(node, keys, SIZE)
    wait_until_spilled(node, 60 * MIB)
    before = io_bytes(node, "wchar")
    node.client().save()
    assert io_bytes(node, "wchar") - before < 64 * MIB / 5
    fill(node, keys[:100], SIZE, version=1)
    node.kill()
    node.start()
    assert io_bytes(node, "rchar") < 64 * MIB / 5
    check(node, keys[:100], SIZE, version=1)
    check(node, keys[100:], SIZE)


def test_overwrites_and_kills_keep_the_values_and_bound_the_disk(make_node):
    node, keys = make_node(**tiered(2), **SHORT_LOG).start(), range(12 * MIB // SIZE)
    fill(node, keys, SIZE)
    versions, rng = dict.fromkeys(keys, 0), random.Random(1)
    for version in range(1, 11):
        chosen = rng.sample(keys, len(keys) // 2)
        fill(node, chosen, SIZE, version)
        versions |= dict.fromkeys(chosen, version)
        if version % 3 == 0:
            node.kill()
            node.start()
    wait_until(lambda: disk_bytes(node) <= 24 * MIB, "the segments take at most twice the data")
    replies = pipelined(node, (("GET", f"key:{key}") for key in keys))
    assert all(reply == value(key, SIZE, versions[key]) for key, reply in zip(keys, replies, strict=True))
    node.client().save()
    node.client().flushall()
    wait_until(lambda: not segments(node), "all segments are deleted")


def test_rolling_restarts_turn_tiering_on_and_off(make_cluster):
    cluster, keys = make_cluster(3), range(12 * MIB // SIZE)
    cluster.start()
    first = cluster.nodes[0]

    def roll(change):
        for node in cluster.nodes:
            cluster.stop(node)
            change(node.settings)
            cluster.restart(node)
            cluster.wait_until_ok()
        check(first, keys, SIZE)

    fill(first, keys, SIZE)
    roll(lambda settings: settings.update({"tiering.disk_limit": "1GiB"}))
    first.client().config_set("maxmemory", "4mb")
    for node in cluster.nodes:
        wait_until_spilled(node, 8 * MIB)
    first.client().save()
    first.client().config_set("maxmemory", "0")
    cluster.wait_until_caught_up()
    roll(lambda settings: settings.pop("tiering.disk_limit"))
    wait_until(lambda: not any(map(segments, cluster.nodes)), "all segments are deleted")


@pytest.mark.parametrize("saves", [False, True])
def test_a_node_that_cannot_hold_its_data_refuses_to_start(make_node, saves):
    node, keys = make_node(**tiered(2)).start(), range(12 * MIB // SIZE)
    fill(node, keys, SIZE)
    wait_until_spilled(node, 10 * MIB)
    if saves:
        node.client().save()
    node.kill()
    del node.settings["tiering.disk_limit"]
    for limit, cause in [("", "tiering is off"), ("4MiB", "tiering.disk_limit is 4 MiB"), ("", "tiering is off")]:
        assert node.spawn(PICCOLO_TIERING_DISK_LIMIT=limit).wait() == 1
        assert "cannot hold its data" in node.log_text()
        assert cause in node.log_text()
    check(node.start(PICCOLO_TIERING_DISK_LIMIT="32MiB"), keys, SIZE)
