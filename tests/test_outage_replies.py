"""Without a majority, a write is answered before its client times out and sends it again. Only a pop waits longer."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import redis

from support.cluster import voters
from support.preload import build_library
from support.resp import command
from support.slowness import SlowCluster
from support.waiting import wait_until

INCREMENT = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return redis.call('GET', KEYS[1])"
LIBRARY = f"""#!lua name=counters
redis.register_function('add', function(KEYS) {INCREMENT} end)
redis.register_function('take', function(KEYS) return redis.call('LPOP', KEYS[1]) end)"""


def pipeline(client, keys, transaction):
    calls = client.pipeline(transaction=transaction)
    for key in keys:
        calls.incr(key)
    return calls.get(keys[0]).execute()


WRITES = {
    "multi": lambda client, keys, _: pipeline(client, keys, True),
    "pipeline": lambda client, keys, _: pipeline(client, keys, False),
    "eval": lambda client, keys, _: client.eval(INCREMENT, len(keys), *keys),
    "evalsha": lambda client, keys, digest: client.evalsha(digest, len(keys), *keys),
    "fcall": lambda client, keys, _: client.fcall("add", len(keys), *keys),
    "getset": lambda client, keys, _: client.getset(keys[0], 1),
}


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize("survivor", ["leader", "follower"])
def test_a_write_that_pops_nothing_is_answered_within_the_clients_timeout(make_cluster, shards, survivor):
    cluster = make_cluster(3, cluster__shards=shards).start().wait_until_balanced()
    node = cluster.leader() if survivor == "leader" else cluster.others(cluster.leader())[0]
    digest = node.client().script_load(INCREMENT)
    node.client().function_load(LIBRARY)
    node.client().rpush("{b}jobs", *range(200_000))
    cases = [(kind, [f"{{{tag}}}{kind}:{tags}" for tag in tags]) for kind in WRITES for tags in ("a", "b", "abcd")]
    has_ended = False

    def write_until_refused(case):
        """With the manual's timeout. A timeout is an error here, where the default retries would send the write again."""
        kind, keys = case
        with node.client(socket_timeout=5) as client:
            for _ in range(100_000):
                try:
                    WRITES[kind](client, keys, digest)
                except redis.TimeoutError:
                    return case
                except redis.ResponseError:
                    return None
        raise AssertionError(f"{case} was never refused")

    def pop_until_the_end():
        """Its transactions share commits with those of the others."""
        with node.connect(timeout=60) as connection:
            while not has_ended:
                for call in [("MULTI",), ("INCR", "{a}taken"), ("LPOP", "{b}jobs"), ("EXEC",)]:
                    connection.send(command(*call))
                    assert not str(connection.reply()).startswith("UNCERTAIN"), "a pop waits for its outcome"

    with ThreadPoolExecutor(len(cases) + 1) as pool:
        popping, late = pool.submit(pop_until_the_end), pool.map(write_until_refused, cases)
        try:
            wait_until(lambda: all(node.client().mget(keys[0] for _, keys in cases)), "all clients write")
            for other in cluster.others(node):
                other.pause()
            assert [case for case in late if case] == []
        finally:
            has_ended = True
            for other in cluster.others(node):
                other.resume()
        popping.result()


def test_a_node_without_a_replica_knows_which_stored_scripts_pop(make_cluster):
    cluster = make_cluster(4).start().wait_until_balanced()
    status = cluster.status()
    (node,) = (it for it in cluster.nodes if cluster.name(it) not in voters(status["shards"][0], status))
    client = node.client(socket_timeout=5)
    add, pop = client.script_load(INCREMENT), client.script_load("return redis.call('LPOP', KEYS[1])")
    client.function_load(LIBRARY)
    client.rpush("jobs", "first", "second")
    assert [client.evalsha(pop, 1, "jobs"), client.evalsha(add, 1, "n"), client.fcall("add", 1, "n")] == ["first", "1", "2"]
    assert client.get("n") == "2"
    with node.connect(timeout=40) as worker, node.connect(timeout=5) as one, node.connect(timeout=5) as other:
        for voter in cluster.others(node):
            voter.pause()
        try:
            worker.send(command("EVALSHA", pop, 1, "jobs"))
            one.send(command("EVALSHA", add, 1, "n"))
            other.send(command("FCALL", "add", 1, "n"))
            assert str(one.reply()).startswith("UNCERTAIN") and str(other.reply()).startswith("UNCERTAIN")
        finally:
            for voter in cluster.others(node):
                voter.resume()
        assert worker.reply() == b"second"


def test_a_leader_is_elected_over_links_that_are_slower_than_the_election_timeout(make_node, tmp_path):
    with closing(SlowCluster(make_node, build_library("slow_disk", tmp_path), relayed=True)) as cluster:
        old = cluster.start().wait_until_balanced().leader()
        with cluster.slow_links(*cluster.nodes, round_trip_ms=700):
            old.kill()
            for node in cluster.others(old):
                with node.connect(timeout=30) as connection:

                    def is_written(connection=connection):
                        connection.send(command("SET", "city", "Oslo"))
                        return connection.reply() == "OK"

                    wait_until(is_written, "a write succeeds", 30)
                    assert connection.call("GET", "city") == b"Oslo"
