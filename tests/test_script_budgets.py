"""Scripts that Redis finishes, finish; the settings that limit them hold on every replica and in every replay."""

import os
import subprocess
import time
from pathlib import Path

import pytest
import redis

from support.node import environment
from support.waiting import wait_until

COUNT = "for i = 1, ARGV[1] do redis.call('incr', KEYS[1]) end"


def repeat(client, count, call):
    """Runs a call for each `i` up to `count`, in scripts of a moderate size."""
    for first in range(1, count + 1, 50_000):
        client.eval(f"for i = ARGV[1], ARGV[2] do redis.call({call}) end", 0, first, min(first + 49_999, count))


def wait_for_replicas(cluster, keys, values):
    """Waits until each node has these values in its own replicas."""

    def has_them(node):
        try:
            with node.client(single_connection_client=True, socket_timeout=100) as client:
                client.readonly()
                return [client.get(key) for key in keys] == values
        except redis.ResponseError:
            return False

    wait_until(lambda: all(map(has_them, cluster.nodes)), f"all replicas have {values}", seconds=100)


def test_lrem_at_the_head_of_a_long_list(node):
    client = node.client()
    repeat(client, 100_000, "'rpush', 'l', i")
    # Less than one pass over the list, so the test does not pass by the size of the default alone.
    client.config_set("script-max-steps", 50_000)
    script = "local n = 0 for i = 1, 100 do n = n + redis.call('lrem', KEYS[1], 1, i) end return n"
    assert client.eval(script, 1, "l") == 100
    assert (client.llen("l"), client.lindex("l", 0)) == (99_900, "101")


def test_bullmq_removes_a_large_flow_from_a_long_queue(node, tool):
    host, port = node.redis_address
    program = subprocess.run(
        ["node", Path(__file__).parent / "programs/bullmq_flow.js", host, str(port), "20000", "400"],
        env=environment(NODE_PATH=tool("PICCOLO_NODE_MODULES")),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert program.stdout.split() == ["20400", "20000"], program.stderr
    # Only the jobs of the flow have UUIDs.
    assert node.client().keys("*-*-*-*-*") == []


def test_scan_and_del_over_a_million_keys(node):
    client = node.client(socket_timeout=200)
    repeat(client, 1_000_000, "'set', 'cache:' .. i, 'v'")
    client.set("other", "kept")
    script = """
        local cursor, deleted = '0', 0
        repeat
            local page = redis.call('scan', cursor, 'match', 'cache:*', 'count', 1000)
            cursor = page[1]
            for _, key in ipairs(page[2]) do deleted = deleted + redis.call('del', key) end
        until cursor == '0'
        return deleted"""
    assert client.eval(script, 0) == 1_000_000
    assert client.keys() == ["other"]


def test_the_memory_budget_is_a_setting(node):
    client = node.client()
    script = "local s, t = ('x'):rep(1e6), {} for i = 1, 150 do t[i] = s .. i end return #t"
    assert client.eval(script, 0) == 150
    client.config_set("script-max-memory", "100mb")
    for run in client.eval, client.eval_ro:
        with pytest.raises(redis.ResponseError, match=r"more than 100 MiB.*script-max-memory"):
            run(script, 0)
    for name in "script-max-memory", "script-max-steps":
        with pytest.raises(redis.ResponseError, match="must be between"):
            client.config_set(name, 0)


def test_a_script_ends_at_the_same_point_on_all_replicas_and_in_a_replay(make_cluster):
    cluster = make_cluster(3, **{"cluster.shards": 4}).start()
    cluster.nodes[0].client().config_set("script-max-steps", 100_000)
    client = cluster.nodes[1].client()
    keys = ["a", "b", "c", "d"]  # One in each shard.
    for key in keys:
        with pytest.raises(redis.ResponseError, match=r"more than 100000 steps.*script-max-steps"):
            client.eval(COUNT, 1, key, 2000)
        # This would exceed the budget that is set later.
        client.eval(COUNT, 1, key, 1000)
    counts = ["1000"] * len(keys)
    client.config_set("script-max-steps", 50_000)
    wait_for_replicas(cluster, keys, counts)
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    wait_for_replicas(cluster, keys, counts)
    assert cluster.nodes[2].client().config_get("script-max-steps") == {"script-max-steps": "50000"}


@pytest.mark.parametrize("through", ["follower", "leader"] if os.environ.get("PICCOLO_FULL") == "1" else ["follower"])
def test_a_script_of_several_seconds_runs_once_and_the_cluster_recovers(make_cluster, through):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    client = (leader if through == "leader" else cluster.others(leader)[0]).client(socket_timeout=100)
    spin, sample = "for i = 1, ARGV[1] do end", 10_000_000
    start = time.monotonic()
    client.eval_ro(spin, 0, sample)
    rounds = min(int(sample * 2.5 / (time.monotonic() - start)), 2_000_000_000)
    assert client.eval(f"redis.call('incr', 'begun') {spin} return redis.call('incr', 'ended')", 0, rounds) == 1
    wait_for_replicas(cluster, ["begun", "ended"], ["1", "1"])
    cluster.wait_until_ok()
    assert client.set("after", "1")
    wait_for_replicas(cluster, ["after", "begun", "ended"], ["1", "1", "1"])
