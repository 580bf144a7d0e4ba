"""CLIENT, MONITOR and PUBSUB cover the clients of all nodes; commands may have millions of arguments."""

import json
import subprocess
from contextlib import ExitStack, suppress

import pytest

from support.node import environment
from support.resp import ReplyError, command
from support.sizes import full_only
from support.waiting import wait_until
from support.web import result
from test_programs import PROGRAMS


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(3).start()


@pytest.fixture
def connect():
    """Opens connections that end with the test."""
    with ExitStack() as stack:

        def open_one(node, name=None):
            connection = stack.enter_context(node.connect(timeout=60))
            if name:
                connection.call("CLIENT", "SETNAME", name)
            return connection

        yield open_one


def parse(text):
    return [dict(field.split("=", 1) for field in line.split()) for line in text.decode().splitlines()]


def named(connection, *filters):
    """The node of each client that has a name and passes the filters."""
    return {
        client["name"]: client["node"]
        for client in parse(connection.call("CLIENT", "LIST", *filters))
        if client["name"]
    }


def transaction(connection, *commands):
    connection.call("MULTI")
    for words in commands:
        assert connection.call(*words) == "QUEUED"
    return connection.call("EXEC")


def wait_until_blocked(observer, name):
    wait_until(lambda: name in named(observer, "FLAGS", "b"), f"{name} is blocked")


def test_clients_are_listed_and_killed_on_all_nodes(cluster, connect):
    a, b, c = (connect(node, name) for node, name in zip(cluster.nodes, "abc", strict=True))
    everyone = {"a": "n1", "b": "n2", "c": "n3"}
    assert [named(connection) for connection in (a, b, c)] == [everyone] * 3
    c.call("SELECT", 3)
    assert named(a, "DB", 3) == named(a, "NODE", "n3") == named(a, "ID", c.call("CLIENT", "ID")) == {"c": "n3"}
    assert named(a, "NOT-NAME", "b", "SKIPME", "yes") == {"c": "n3"}
    for first in (["PING"], ["SET", "k", 1]):
        _, listed, _ = transaction(a, first, ["CLIENT", "LIST", "NAME", "b"], ["PING"])
        assert [client["node"] for client in parse(listed)] == ["n2"]

    assert a.call("CLIENT", "KILL", parse(b.call("CLIENT", "INFO"))[0]["addr"]) == "OK"
    assert b.closed() == b""
    with pytest.raises(ReplyError, match="No such client"):
        a.call("CLIENT", "KILL", "127.0.0.1:1")
    a.call("SELECT", 3)
    assert a.call("CLIENT", "KILL", "DB", 3, "SKIPME", "no") == 2
    assert (a.closed(), c.closed()) == (b"", b"")


def test_a_frozen_node_causes_errors_until_it_counts_as_down(make_cluster, connect):
    # Its connections outlast the wait for its answer.
    cluster = make_cluster(3, cluster__heartbeat_ms=700, cluster__election_ms=2100, cluster__patience_ms=5000).start()
    a, _, c = (connect(node, name) for node, name in zip(cluster.nodes, "abc", strict=True))
    calls = [
        ("TRYAGAIN", "CLIENT", "LIST"),
        ("TRYAGAIN", "PUBSUB", "NUMSUB", "channel"),
        ("UNCERTAIN", "CLIENT", "KILL", "NAME", "c"),
        ("UNCERTAIN", "CLIENT", "UNBLOCK", c.call("CLIENT", "ID")),
        ("UNCERTAIN", "CLIENT", "PAUSE", 1, "WRITE"),
    ]
    callers = [connect(cluster.nodes[1]) for _ in calls]
    cluster.nodes[2].pause()
    for caller, (_, *words) in zip(callers, calls, strict=True):
        caller.send(command(*words))
    assert [str(caller.reply()).split()[0] for caller in callers] == [code for code, *_ in calls]

    def lists_the_others():
        with suppress(ReplyError):
            return named(a) == {"a": "n1", "b": "n2"}

    wait_until(lists_the_others, "the frozen node counts as down", 60)
    cluster.nodes[2].resume()


def test_a_pause_holds_on_all_nodes_and_reaches_one_that_was_down(cluster, connect):
    first, second, late = cluster.nodes
    cluster.stop(late)
    admin, writer = connect(first), connect(second, "writer")
    assert admin.call("CLIENT", "PAUSE", 600_000, "WRITE") == "OK"
    assert writer.call("GET", "k") is None
    writer.send(command("SET", "k", 1))
    wait_until_blocked(admin, "writer")
    assert admin.call("CLIENT", "UNBLOCK", parse(admin.call("CLIENT", "LIST", "NAME", "writer"))[0]["id"]) == 0

    late.start()
    publisher = connect(late, "publisher")

    def is_held():
        publisher.send(command("PUBLISH", "channel", "x"))
        return "publisher" in named(connect(late), "FLAGS", "b")

    wait_until(is_held, "the restarted node pauses", interval=0.1)
    assert admin.call("GET", "k") is None
    assert connect(late).call("CLIENT", "UNPAUSE") == "OK"
    assert writer.reply() == "OK"
    assert admin.call("INCR", "k") == 2


def test_a_monitor_and_pubsub_in_a_transaction_see_all_nodes(cluster, connect):
    monitor, client, subscriber = map(connect, cluster.nodes)
    assert monitor.call("MONITOR") == "OK"
    client.call("SET", "k", "v")
    client.call("SET", "k", "v" * 100_000)
    assert monitor.reply().endswith('] "SET" "k" "v"')
    assert monitor.reply().endswith('] "SET" "k" "(truncated)"')
    subscriber.call("SUBSCRIBE", "news")
    assert transaction(client, ["INCR", "n"], ["PUBSUB", "NUMSUB", "news"]) == [1, [b"news", 1]]


def test_tracking_through_a_follower_skips_own_writes_and_follows_scripts(cluster, connect):
    leader = cluster.leader()
    tracker, writer = connect(cluster.others(leader)[0]), connect(leader)
    tracker.call("HELLO", 3)
    tracker.call("CLIENT", "TRACKING", "ON", "BCAST", "NOLOOP")
    assert tracker.call("SET", "own", 1) == "OK"
    writer.call("SET", "other", 1)
    assert tracker.reply() == [b"invalidate", [b"other"]]
    tracker.call("CLIENT", "TRACKING", "OFF")
    tracker.call("CLIENT", "TRACKING", "ON")
    assert tracker.call("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "other") == b"1"
    writer.call("SET", "other", 2)
    assert tracker.reply() == [b"invalidate", [b"other"]]


def test_bullmq_counts_the_workers_of_all_nodes(cluster, tool):
    ports = [str(port) for _, port in cluster.addresses()]
    done = subprocess.run(
        ["node", PROGRAMS / "bullmq_workers.js", *ports],
        env=environment(NODE_PATH=tool("PICCOLO_NODE_MODULES")),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.stdout == "3 3 3\n", done.stderr


@full_only
def test_a_command_takes_more_than_a_million_arguments(make_cluster, connect):
    cluster = make_cluster(3, cluster__election_ms=2000, cluster__heartbeat_ms=400, cluster__patience_ms=20_000).start()
    follower = cluster.others(cluster.leader())[0]
    connection, count = connect(follower), 1_100_000
    members = [b"%d" % number for number in range(count)]
    assert connection.call("SADD", "set", *members) == count
    repeated = [b"x"] * count
    assert transaction(connection, ["RPUSH", "list", *repeated]) == [count]
    assert connection.call("EVAL", "return #ARGV", 0, *repeated) == count
    assert result(follower, "/", json.dumps(["RPUSH", "list", *[1] * count]).encode()) == 2 * count

    follower.kill()
    follower.start()
    wait_until(lambda: follower.read_local("LLEN", "list") == 2 * count, "the log is replayed", 60)
    assert follower.read_local("SCARD", "set") == count
