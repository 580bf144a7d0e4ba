"""Writes of values that are on disk, and of values that are damaged there."""

import json
import re

import pytest

from support.node import run
from support.resp import Closed, ReplyError
from support.tiering import COLD, pipelined, segments, value
from support.waiting import wait_until

KEYS = range(3)


def call(node, *words):
    with node.connect() as connection:
        return connection.call(*words)


def attempt(node, *words):
    """The reply, or the error."""
    (reply,) = pipelined(node, [words])
    return reply


def copies(node, content):
    """The segments and offsets at which the node has these bytes."""
    try:
        return [(path, at) for path in segments(node) if (at := path.read_bytes().find(content)) >= 0]
    except FileNotFoundError:
        return copies(node, content)


def spill(nodes):
    """Writes the keys, and waits until every node has them in a segment and a snapshot."""
    for key in KEYS:
        call(nodes[0], "SET", f"key:{key}", value(key))
    for node in nodes:
        wait_until(lambda node=node: all(copies(node, value(key)) for key in KEYS), "the values are on disk")
        wait_until(lambda node=node: node.client().info("tiering")["tiering_cold_keys"] >= len(KEYS), "they are cold")
    # The first SAVE takes the snapshots of all nodes, and those would hold any value that is still in memory.
    for node in nodes:
        call(node, "SAVE")


def damage(node, key):
    found = copies(node, value(key))
    assert found
    for path, offset in found:
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(bytes([value(key)[0] ^ 1]))


def repair(node, key):
    """Undoes `damage`, as if only the read had been bad."""
    for path, offset in copies(node, value(key)[1:]):
        with path.open("r+b") as file:
            file.seek(offset - 1)
            file.write(value(key)[:1])


def start(make_cluster):
    cluster = make_cluster(3, cluster__shards=1)
    for node in cluster.nodes:
        node.spawn(**COLD)
    cluster.wait_until_ok()
    spill(cluster.nodes)
    return cluster, voters(cluster.status())


def voters(status):
    return {voter["replica"] for voter in status["shards"][0]["voters"]}


def wait_for_rebuild(cluster, before, count):
    cluster.wait_for(lambda now: cluster.is_ok(now) and len(voters(now) - before) == count, "they are rebuilt", 120)
    cluster.wait_until_ok()
    asked = cluster.nodes[0]
    ended = run("verify", "--address", "{}:{}".format(*asked.redis_address), cwd=asked.folder, timeout=90)
    assert ended.returncode == 0, ended


def test_a_sole_copy_names_a_damaged_key_and_keeps_running(make_node):
    node = make_node().start(**COLD)
    spill([node])
    damage(node, 0)
    for words in [("APPEND", "key:0", "x"), ("GETDEL", "key:0"), ("EVAL", "return redis.call('GET', 'key:0')", 0)]:
        with pytest.raises(ReplyError, match=r"key 'key:0' is damaged on disk.*delete or overwrite"):
            call(node, *words)
    wait_until(lambda: b"is damaged on disk" in call(node, "PICCOLO", "EVENTS"), "an event is recorded")
    node.wait_for_text("is damaged on disk")
    assert len(re.findall(r"segment [0-9a-f]{16}, offset \d+", json.dumps(node.log()))) == 1
    node.kill()
    node.start(**COLD)
    assert (call(node, "STRLEN", "key:0"), call(node, "GET", "key:1")) == (len(value(0)), value(1))
    assert (call(node, "SET", "key:0", "new"), call(node, "APPEND", "key:0", "er")) == ("OK", 5)


ADD = "return redis.call('INCRBY', 'total', #redis.call('GET', 'key:0'))"
DECLARED = [("EVAL", ADD, 2, "key:0", "total")]
UNDECLARED = [("EVAL", ADD, 0)]
TRANSACTION = [("MULTI",), ("INCRBY", "total", 2048), ("BITOP", "NOT", "copy", "key:0"), ("EXEC",)]


def assert_stops(node):
    assert node.wait() == 1
    assert "a logged write needs a value that is damaged" in node.log_text()


@pytest.mark.parametrize("is_last", [True, False], ids=["at the end of the log", "within it"])
def test_a_sole_voter_does_not_start_without_an_acknowledged_write(make_node, is_last):
    node = make_node(cluster__shards=1).start(**COLD)
    spill([node])
    assert call(node, *DECLARED[0]) == 2048
    for _ in range(0 if is_last else 3):
        call(node, "INCR", "later")
    node.kill()
    damage(node, 0)
    assert_stops(node.spawn(**COLD))
    repair(node, 0)
    assert call(node.start(**COLD), "GET", "total") == b"2048"


@pytest.mark.parametrize(
    "calls", [DECLARED, TRANSACTION, [("APPEND", "key:0", "x")]], ids=["script", "transaction", "command"]
)
def test_a_write_that_a_bad_read_has_refused_is_never_applied(make_node, calls):
    node = make_node(cluster__shards=1).start(**COLD)
    spill([node])
    damage(node, 0)
    assert "is damaged on disk" in str(list(pipelined(node, calls))[-1])
    assert call(node, "EXISTS", "total", "copy") == 0
    repair(node, 0)
    assert "damaged" not in str(list(pipelined(node, calls))[-1])
    before = call(node, "MGET", "total", "key:0")
    assert before in ([b"2048", value(0)], [None, value(0) + b"x"])
    node.kill()
    assert call(node.start(**COLD), "MGET", "total", "key:0") == before


def test_a_logged_write_that_meets_damage_stops_a_sole_voter_until_it_is_skipped(make_node):
    node = make_node(cluster__shards=1).start(**COLD)
    spill([node])
    damage(node, 0)
    with pytest.raises((Closed, ConnectionError)):
        call(node, *UNDECLARED[0])
    assert_stops(node)
    assert_stops(node.spawn(**COLD))
    node.start("--set", "tiering.skip_damaged_writes=true", **COLD)
    assert call(node, "MGET", "total", "key:1") == [None, value(1)]
    assert "is damaged on disk" in str(attempt(node, *UNDECLARED[0]))
    assert (call(node, "DEL", "key:0"), call(node, "SAVE")) == (1, "OK")
    node.kill()
    assert call(node.start(**COLD), "MGET", "total", "key:1") == [None, value(1)]


@pytest.mark.parametrize("words", [("GET", "key:0"), ("APPEND", "key:0", "x")], ids=["read", "write"])
def test_a_damaged_leader_is_rebuilt(make_cluster, words):
    cluster, before = start(make_cluster)
    leader, expected = cluster.leader(), value(0) + b"x" * (len(words) - 2)
    damage(leader, 0)
    reply = attempt(leader, *words)
    assert reply in (expected, len(expected)) or str(reply).startswith(("UNCERTAIN", "TRYAGAIN"))
    wait_for_rebuild(cluster, before, 1)
    assert [node.read_local("GET", "key:0") for node in cluster.nodes] == [expected] * 3


def test_two_replicas_with_different_damage_lose_nothing(make_cluster):
    """One meets its damage while it runs, and the other while it replays its log."""
    cluster, before = start(make_cluster)
    leader = cluster.leader()
    running, restarted = cluster.others(leader)
    call(leader, "APPEND", "key:1", "x")
    call(leader, "SET", "later", 1)
    # With that entry, its log has the commit index of the APPEND.
    wait_until(lambda: restarted.read_local("EXISTS", "later"), "it has applied both writes")
    restarted.kill()
    damage(restarted, 1)
    damage(running, 0)
    call(leader, "APPEND", "key:0", "x")
    running.wait_for_text("is damaged on disk")
    restarted.spawn(**COLD).wait_for_text("could not be replayed")
    wait_for_rebuild(cluster, before, 2)
    for node in cluster.nodes:
        assert node.read_local("MGET", "key:0", "key:1") == [value(0) + b"x", value(1) + b"x"]


def test_a_value_that_all_replicas_have_lost_can_be_deleted(make_cluster):
    cluster, before = start(make_cluster)
    node = cluster.leader()
    for each in cluster.nodes:
        damage(each, 0)
    assert isinstance(attempt(node, "APPEND", "key:0", "x"), ReplyError)
    wait_until(lambda: attempt(node, "DEL", "key:0") in (0, 1), "the shard takes writes again", 60)
    wait_for_rebuild(cluster, before, 2)
    assert call(node, "MGET", "key:0", "key:1") == [None, value(1)]


def test_a_standby_never_applies_a_refused_write(make_cluster):
    cluster = make_cluster(2, founders=1, cluster__shards=1)
    for node in cluster.nodes:
        node.spawn(**COLD)
    cluster.wait_until_ok()
    spill(cluster.nodes)
    voter, standby = cluster.nodes
    damage(voter, 0)
    assert isinstance(attempt(voter, "BITOP", "NOT", "copy", "key:0"), ReplyError)
    call(voter, "DEL", "key:0")
    wait_until(lambda: standby.read_local("EXISTS", "key:0") == 0, "the standby has applied the deletion")
    assert standby.read_local("EXISTS", "copy") == 0


def test_a_standby_that_applied_a_skipped_write_is_replaced_before_it_votes(make_cluster):
    cluster = make_cluster(2, founders=1, cluster__shards=1)
    for node in cluster.nodes:
        node.spawn(**COLD)
    cluster.wait_until_ok()
    spill(cluster.nodes)
    voter, standby = cluster.nodes
    call(voter, "BITOP", "NOT", "copy", "key:0")
    wait_until(lambda: standby.read_local("EXISTS", "copy"), "the standby has applied the write")
    voter.kill()
    damage(voter, 0)
    call(voter.start("--set", "tiering.skip_damaged_writes=true", **COLD), "DEL", "key:0")
    cluster.add().spawn(**COLD)
    cluster.wait_for(lambda now: len(voters(now)) == 3, "all vote", 120)
    assert standby.read_local("EXISTS", "copy") == 0
