"""Followers serve pipelined reads themselves, with the guarantees of the leader."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.cluster import shard_of, voters
from support.waiting import wait_until

KEYS = [f"key:{number}" for number in range(8)]


def get_all(client, keys=KEYS):
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.get(key)
    return pipeline.execute()


def hits(node):
    return node.client().info("stats")["keyspace_hits"]


def serves_alone(cluster, node, read):
    """Whether no other node looks up a key for the read."""
    before = [hits(other) for other in cluster.others(node)]
    assert read(node.client()) == ["1"] * len(KEYS)
    return before == [hits(other) for other in cluster.others(node)]


@pytest.mark.parametrize("shards", [1, 16])
def test_every_node_serves_pipelines_and_sees_all_acknowledged_writes_in_order(make_cluster, shards):
    cluster = make_cluster(3, **{"cluster.shards": shards}).start()
    writer = cluster.nodes[0].client()
    writer.mset(dict.fromkeys(KEYS, 1))
    for node in cluster.nodes:
        wait_until(lambda node=node: serves_alone(cluster, node, get_all), "the node serves a pipeline")
        if shards > 1:
            wait_until(lambda node=node: serves_alone(cluster, node, lambda it: it.mget(KEYS)), "it serves MGET")
    acknowledged, last = 1, 40

    def read(node):
        client = node.client()
        while not writing.done():
            least = acknowledged
            # The keys are written in the opposite order.
            values = [int(value) for value in get_all(client, reversed(KEYS))]
            assert values == sorted(values)
            assert values[0] >= least

    def write():
        nonlocal acknowledged
        for value in range(2, last + 1):
            for key in KEYS:
                writer.set(key, value)
            acknowledged = value

    with ThreadPoolExecutor(4) as pool:
        writing = pool.submit(write)
        list(pool.map(read, cluster.nodes))
    assert acknowledged == last, writing.exception()


def test_a_node_without_a_replica_spreads_large_pipelines_over_the_voters(make_cluster):
    cluster = make_cluster(5, cluster__shards=2, cluster__election_ms=2000).start().wait_until_balanced()
    status = cluster.status()
    serving = [cluster.named(name) for name in voters(shard_of(status, 0), status)]
    client = cluster.others(*serving)[0].client()
    # `{b}` is in shard 0. The key of shard 1 makes it a batch, but counts as no hit.
    keys = [f"{{b}}{number}" for number in range(100)]
    values = iter(range(10**6))

    def reads_latest():
        value = next(values)
        client.mset(dict.fromkeys(keys, value))
        assert get_all(client, [*keys, "{a}absent"]) == [str(value)] * len(keys) + [None]
        return True

    def each_serves():
        before = [hits(node) for node in serving]
        return all(reads_latest() for _ in serving) and all(map(int.__gt__, map(hits, serving), before))

    wait_until(each_serves, "the voters take turns", 60)
    follower = next(node for node in serving if node not in (cluster.leader(0), cluster.leader(1)))
    for fault in (follower.pause, follower.kill):
        fault()
        assert all(reads_latest() for _ in range(6))


def test_a_follower_serves_no_old_value_after_a_pause_and_reads_outlive_the_leader(make_cluster):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    leader.client().mset(dict.fromkeys(KEYS, 1))
    wait_until(lambda: serves_alone(cluster, follower, get_all), "the follower serves a pipeline")
    with follower.connect() as connection:
        follower.pause()
        leader.client().mset(dict.fromkeys(KEYS, 2))
        connection.send(b"GET key:0\r\nGET key:1\r\n")
        follower.resume()
        assert [connection.reply(), connection.reply()] == [b"2", b"2"]
    leader.pause()
    assert get_all(follower.client()) == ["2"] * len(KEYS)


def test_concurrent_single_reads_are_served_by_the_follower_and_see_acknowledged_writes(make_cluster):
    cluster = make_cluster(3, cluster__election_ms=2000).start()
    leader = cluster.leader()
    follower, writer = cluster.others(leader)[0], leader.client()
    with ExitStack() as stack:
        readers = [stack.enter_context(follower.connect()) for _ in range(20)]

        def serves_most():
            before = hits(follower)
            follower.pause()
            value = writer.incr("counter")
            for reader in readers:
                reader.send(b"GET counter\r\n")
            follower.resume()
            assert {int(reader.reply()) for reader in readers} == {value}
            return hits(follower) - before > len(readers) / 2

        wait_until(serves_most, "the follower serves single reads", 60)


def test_idle_time_and_eviction_count_reads_through_followers(make_cluster):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    follower, client = cluster.others(leader)[0], leader.client()
    client.set("model", 1)
    payload = leader.client(decode_responses=False).dump("model")

    def idle_times():
        return [node.client().object("idletime", KEYS[0]) for node in cluster.nodes]

    def follower_reads_idle_keys():
        for key in KEYS:
            client.restore(key, 0, payload, replace=True, idletime=10_000)
        assert min(idle_times()) >= 10_000
        return serves_alone(cluster, follower, get_all)

    wait_until(follower_reads_idle_keys, "the follower serves a pipeline")
    assert max(idle_times()) < 1000
    # A replica that has loaded a snapshot knows no earlier access times.
    client.restore(KEYS[0], 0, payload, replace=True, idletime=10_000)
    cluster.wait_until_caught_up()
    client.save()
    cluster.stop(follower)
    cluster.restart(follower).wait_until_ready()
    client.set("model", 2)
    cluster.wait_until_caught_up()
    assert min(idle_times()) >= 10_000
    client.config_set("maxmemory-policy", "allkeys-lfu")
    cluster.wait_until_caught_up()
    assert not serves_alone(cluster, follower, get_all)


@pytest.mark.parametrize("shards", [1, 3])
def test_hotkeys_has_the_counts_of_the_leaders_on_every_node(make_cluster, tool, shards):
    # That of Redis 7.0 does not send READONLY.
    cli = Path(tool("PICCOLO_ORACLE_8")).with_name("redis-cli")
    cluster = make_cluster(3, cluster__shards=shards, cluster__election_ms=3000).start().wait_until_balanced()
    client = cluster.leader().client()
    client.config_set("maxmemory-policy", "allkeys-lfu")
    client.mset(dict.fromkeys(["hot", *range(20)], 1))
    wait_until(lambda: client.get("hot") and client.object("freq", "hot") >= 10, "the key is hot", 60, 0.001)
    for node in cluster.nodes:
        wait_until(lambda node=node: node.read_local("DBSIZE") == 21, "the keys are replicated")
        words = [cli, "-p", str(node.redis_address[1]), "--hotkeys"]
        hottest = subprocess.check_output(words, text=True, timeout=60).split("hot key found with counter:")[1].split()
        assert int(hottest[0]) > 7
        assert hottest[2].strip('"') == "hot"
