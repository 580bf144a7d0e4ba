"""By default a read trusts no clock: a majority confirms the leader after the read has arrived."""

import struct
import time
from contextlib import ExitStack

import pytest

from support.preload import build_library
from support.resp import ReplyError, command

# Each has the reply that only the old leader's state gives.
READS = [
    (("GET", "city"), b"Oslo"),
    (("MGET", "city", "lock"), [b"Oslo", b"held"]),
    (("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "city"), b"Oslo"),
    (("DBSIZE",), 2),
    (("SETNX", "lock", "mine"), 0),
    (("BLPOP", "jobs", 0.001), None),
]


def stale_replies_after_a_pause(cluster, pause_file):
    """Pauses the leader together with its clock, writes through the next one, and has reads waiting for the first when it resumes."""
    old = cluster.leader()
    others = cluster.others(old)
    old.client().delete("jobs", "extra")
    old.client().mset({"city": "Oslo", "lock": "held"})
    with ExitStack() as stack:
        connections = [stack.enter_context(old.connect(timeout=30)) for _ in READS]
        for connection, (call, stale) in zip(connections, READS, strict=True):
            assert connection.call(*call) == stale
        old.pause()
        paused_at = time.monotonic_ns()
        for connection, (call, _) in zip(connections, READS, strict=True):
            connection.send(command(*call))
        client = cluster.leader(among=others).client()
        client.pipeline().set("city", "Rome").delete("lock").rpush("jobs", 1).set("extra", 1).execute()
        with pause_file(old).open("r+b") as file:
            [before] = struct.unpack("q", file.read())
            file.seek(0)
            file.write(struct.pack("q", before + time.monotonic_ns() - paused_at))
        old.resume()
        replies = [connection.reply() for connection in connections]
    assert not any(isinstance(reply, ReplyError) for reply in replies), replies
    return [call for (call, stale), reply in zip(READS, replies, strict=True) if reply == stale]


def test_a_leader_that_was_paused_with_its_clock_serves_nothing_old(make_cluster, tmp_path):
    def pause_file(node):
        return node.folder / "clock-pause"

    cluster, library = make_cluster(3), build_library("stopped_clock", tmp_path)
    for node in cluster.nodes:
        pause_file(node).write_bytes(bytes(8))
        node.enter = ["env", f"LD_PRELOAD={library}", f"CLOCK_PAUSE_FILE={pause_file(node)}"]
    cluster.start()
    for _ in range(3):
        assert stale_replies_after_a_pause(cluster.wait_until_balanced(), pause_file) == []


@pytest.mark.parametrize("size", [3, 5])
def test_a_leader_serves_reads_while_a_minority_hangs_and_none_without_a_majority(make_cluster, size):
    cluster = make_cluster(size, cluster__replicas=size, cluster__election_ms=3000).start().wait_until_balanced(size)
    leader = cluster.leader()
    leader.client().set("city", "Oslo")
    followers = cluster.others(leader)
    with leader.connect(timeout=30) as connection, followers[-1].connect(timeout=30) as forwarded:
        for node in followers[: size // 2]:
            node.pause()
        for each in (connection, forwarded):
            each.send(command("GET", "city") * 3)
            assert [each.reply() for _ in range(3)] == [b"Oslo"] * 3
        followers[size // 2].pause()
        with pytest.raises(ReplyError, match="^CLUSTERDOWN"):
            connection.call("GET", "city")


def test_reads_that_no_majority_confirms_are_taken_again_as_if_they_had_not_run(make_cluster):
    cluster = make_cluster(3, cluster__election_ms=3000).start().wait_until_balanced()
    leader = cluster.leader()
    leader.client().set("city", "Oslo")
    get = command("GET", "city")
    with leader.connect(timeout=30) as connection:
        assert connection.call("GET", "city") == b"Oslo"
        connection.send(command("CLIENT", "REPLY", "SKIP"))
        for node in cluster.others(leader):
            node.pause()
        connection.send(get * 3)
        refusals = [connection.reply() for _ in range(2)]
        assert [str(reply).split()[0] for reply in refusals] == ["CLUSTERDOWN"] * 2
        assert connection.call("PING") == "PONG"
        assert leader.client().info("commandstats")["cmdstat_get"]["calls"] == 4


def test_writes_without_an_effect_and_idle_workers_add_nothing_to_the_log(make_cluster):
    cluster = make_cluster(3, cluster__election_ms=3000).start().wait_until_balanced()
    leader = cluster.leader()

    def last_index_with(key, megabytes):
        """A status can be a second old, so this waits for one that has the key."""

        def has_key(status):
            return min(node["data_bytes"] for node in status["nodes"]) >= megabytes * 1_000_000

        leader.client().set(key, "x" * 1_000_000)
        return cluster.wait_for(has_key, f"the status has {key}")["shards"][0]["last"]

    before = last_index_with("lock", 1)
    for node in cluster.nodes:
        client = node.client()
        for _ in range(20):
            assert client.set("lock", "mine", nx=True) is None
            assert client.blpop(["jobs"], 0.001) is None
    # The cluster has a few entries of its own after its start.
    assert last_index_with("marker", 2) - before < 20
