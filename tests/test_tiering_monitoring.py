"""Tiering in INFO, the metrics and the status."""

import re

import pytest
import redis

from support.node import run
from support.tiering import COLD, MIB, check, disk_bytes, fill, segments, tiered, value
from support.waiting import wait_until
from support.web import metrics


def info(node):
    return {name.removeprefix("tiering_"): it for name, it in node.client().info("tiering").items()}


def status_text(node):
    return run("status", "--address", "{}:{}".format(*node.redis_address), cwd="/").stdout


def test_a_node_without_tiering_reports_none(node):
    assert {name for name, it in info(node).items() if it} == {"hit_rate"}
    assert metrics(node)["piccolo_tiering_enabled"] == 0
    assert "disk free" in (text := status_text(node)) and "tiering" not in text


@pytest.mark.quick
def test_sizes_hit_rate_and_latency_are_those_of_the_data(make_node):
    node = make_node(**tiered()).start(**COLD, PICCOLO_TEST_READ_DELAY_MS="5")
    fill(node, range(100))
    wait_until(lambda: info(node)["cold_bytes"] == 100 * 2048, "all values are cold")
    check(node, range(20))
    assert node.client().exists(*(f"key:{it}" for it in range(60))) == 60
    now, scraped = info(node), metrics(node)
    assert (now["cold_keys"], now["loads"], now["hit_rate"], now["disk_limit"]) == (100, 20, 0.75, 256 * MIB)
    assert now["disk_bytes"] == scraped["piccolo_tiering_disk_bytes"] == disk_bytes(node)
    assert now["read_mean_usec"] >= 5000 and scraped["piccolo_tiering_loads_total"] == 20
    histogram = "piccolo_tiering_read_duration_seconds"
    assert scraped[histogram + '_bucket{le="0.005"}'] == 0 < scraped[histogram + "_count"]


def test_the_status_lists_each_node_and_a_healthy_cluster_has_no_warning(make_cluster):
    cluster = make_cluster(3, **tiered(4)).start()
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    fill(leader, range(5000))
    check(leader, range(0, 5000, 50))

    def has_all(status):
        tiers = {it["name"]: it.get("tiering", {}) for it in status["nodes"]}
        return (
            all(it.get("cold_bytes", 0) > 6 * MIB for it in tiers.values())
            and tiers[cluster.name(leader)]["read_mean_us"]
        )

    cluster.wait_for(has_all, "all nodes report their tiers", node=follower)
    status, text = cluster.status(follower), status_text(follower)
    assert [it for it in status["warnings"] if " is slow" not in it] == []
    assert [it["tiering"]["used_ratio"] < 0.5 and not it["refuses_writes_for_memory"] for it in status["nodes"]] == [
        True
    ] * 3
    assert len(re.findall(r"^  n\d .* 256(?:\.0)? MiB .* 0$", text, re.MULTILINE)) == 3, text
    assert len(re.findall(r"^n\d ", text, re.MULTILINE)) == 3, "the chart's scripts take these lines for members"
    print(text)


@pytest.mark.parametrize("size", [200, 8000], ids=["pinned", "spilled"])
def test_the_used_ratio_is_one_when_writes_are_refused(make_node, size):
    node = make_node(**tiered(4, 64)).start()
    client = node.client()
    with pytest.raises(redis.OutOfMemoryError):
        for batch in range(1000):
            client.mset({f"{batch}:{it}": bytes(size) for it in range(50)})
    wait_until(lambda: 0.95 < info(node)["used_ratio"] < 1.05, "the node reports that it is full")


def test_damage_is_counted_and_warned_of(make_node):
    node = make_node(**tiered()).start(**COLD)
    fill(node, [0])
    wait_until(lambda: info(node)["cold_keys"] == 1, "the value is cold")
    with open(segments(node)[0], "r+b") as file:
        file.seek(file.read().index(value(0)))
        file.write(b"damage")
    with pytest.raises(redis.ResponseError, match="damaged"):
        node.client().get("key:0")
    assert metrics(node)["piccolo_tiering_damaged_reads_total"] > 0
    wait_until(lambda: "has found a damaged value of shard 0" in status_text(node), "the status warns", interval=0.2)
