"""Pipelines, hang-ups and function libraries across outages, on real processes."""

import socket

import pytest
import redis

from support.cluster import leader_name
from support.resp import Closed, ReplyError, command
from support.waiting import wait_until

KEYS = [f"key-{number}" for number in range(24)]
"""Some in each of four shards."""


def lose_quorum(cluster, survivor):
    for node in cluster.others(survivor):
        node.kill()
    cluster.wait_for(lambda status: all(each["leader"] is None for each in status["shards"]), "no leader", node=survivor)


def restart_all(cluster):
    for node in cluster.nodes:
        if not node.is_running:
            node.spawn()
    cluster.wait_until_ok()


def codes(connection, count):
    """The next replies, with errors reduced to their first word."""
    replies = (connection.reply() for _ in range(count))
    return [str(reply).split()[0] if isinstance(reply, ReplyError) else reply for reply in replies]


def split_cluster(make_cluster):
    """Two shards without replication. The node of shard 1 (key a) is down; returns that of shard 0 (key b)."""
    cluster = make_cluster(2, cluster__shards=2, cluster__replicas=1).start()
    status = cluster.wait_for(lambda status: {leader_name(status, 0), leader_name(status, 1)} == {"n1", "n2"}, "a shard each")
    first, second = (cluster.leader_of(status, shard) for shard in range(2))
    second.kill()
    with first.connect() as connection, pytest.raises(ReplyError, match="CLUSTERDOWN"):
        connection.call("GET", "a")
    return cluster, first


@pytest.mark.parametrize("shards", [1, 4])
def test_no_write_behind_a_refusal_takes_effect(make_cluster, shards):
    cluster = make_cluster(3, cluster__shards=shards).start()
    node = cluster.nodes[0]
    lose_quorum(cluster, node)
    pushes = b"".join(command("RPUSH", key, "x") for key in KEYS)
    # READWRITE ends a batch, as the end of a read from the socket does.
    pipeline = (pushes + command("READWRITE")) * 20
    tail = [("MULTI",), ("INCR", "n"), ("EXEC",), ("PUBLISH", "c", "x"), ("CONFIG", "SET", "timeout", "99")]
    with node.connect(timeout=60) as connection, node.connect() as observer:
        connection.send(pipeline + b"".join(command(*words) for words in tail))
        wait_until(lambda: b"errorstat_CLUSTERDOWN" in observer.call("INFO", "errorstats"), "the first batch is refused")
        restart_all(cluster)
        assert codes(connection, 500) == (["CLUSTERDOWN"] * 24 + ["OK"]) * 20
        assert codes(connection, 5) == ["OK", "CLUSTERDOWN", "EXECABORT", "CLUSTERDOWN", "CLUSTERDOWN"]
        connection.send(pushes)
        assert codes(connection, 24) == [1] * 24


def test_a_refused_pipeline_that_never_ends_is_disconnected(make_cluster):
    cluster = make_cluster(3).start()
    node = cluster.nodes[0]
    lose_quorum(cluster, node)
    with node.connect() as connection:
        connection.send(command("INCR", "n") + command("INCR", "n")[:-3])
        assert codes(connection, 1) == ["CLUSTERDOWN"]
        with pytest.raises(Closed):
            connection.reply()


def test_a_healthy_shard_does_not_overtake_one_that_is_down(make_cluster):
    _, node = split_cluster(make_cluster)
    with node.connect() as connection:
        connection.send(command("INCR", "b") + command("INCR", "a") + command("INCR", "b") + command("GET", "b"))
        assert codes(connection, 4) == [1, "CLUSTERDOWN", "CLUSTERDOWN", "CLUSTERDOWN"]
        assert connection.call("INCR", "b") == 2


def test_a_default_client_that_times_out_and_retries_counts_once(make_cluster):
    cluster = make_cluster(3, cluster__patience_ms=60_000).start()
    node = cluster.nodes[0]
    lose_quorum(cluster, node)

    class Retrying(redis.Connection):
        """Has the default settings. The outage ends between its timeout and its retry."""

        has_timed_out = False

        def read_response(self, *args, **options):
            try:
                return super().read_response(*args, **options)
            except redis.TimeoutError:
                Retrying.has_timed_out = True
                restart_all(cluster)
                raise

    with redis.Redis(*node.redis_address) as client:
        client.connection_pool.connection_class = Retrying
        assert client.incr("n") == 1
        assert Retrying.has_timed_out


def test_a_hang_up_drops_a_whole_pipeline_that_waits_for_a_leader(make_cluster):
    cluster = make_cluster(3, cluster__shards=4, cluster__patience_ms=60_000).start()
    node = cluster.nodes[0]
    lose_quorum(cluster, node)
    with node.connect() as connection:
        number = connection.call("CLIENT", "ID")
        connection.send(b"".join(command("SET", key, "x" * 20_000) for key in KEYS))
    with node.connect() as observer:
        wait_until(lambda: not observer.call("CLIENT", "LIST", "ID", number), "the connection is gone")
    restart_all(cluster)
    assert node.connect().call("DBSIZE") == 0


def test_send_and_close_works_on_every_node(make_cluster):
    cluster = make_cluster(3, cluster__election_ms=3_000).start()
    for node in cluster.nodes:
        with node.connect() as connection:
            assert connection.call("SET", "ready", "1") == "OK"
            connection.send((command("INCR", "half") + command("READWRITE")) * 20)
            connection.socket.shutdown(socket.SHUT_WR)
            assert codes(connection, 40)[-2] == 20 * (cluster.number(node) + 1)
        for _ in range(20):
            with node.connect() as connection:
                connection.send(command("INCR", "n"))
    with cluster.nodes[0].connect() as connection:
        wait_until(lambda: connection.call("GET", "n") == b"60", "all writes took effect")


def test_a_pipeline_larger_than_the_socket_buffers_is_sent_before_any_reply_is_read(node):
    values = [b"%06d" % number * 2000 for number in range(6000)]
    with node.connect() as connection:
        connection.send(b"".join(command("ECHO", value) for value in values))
        connection.socket.shutdown(socket.SHUT_WR)
        assert all(connection.reply() == value for value in values)


def library(version):
    return f"#!lua name=lib\nredis.register_function('version', function() return {version} end)"


def test_concurrent_loads_leave_one_library_on_all_shards(make_cluster):
    cluster = make_cluster(3, cluster__shards=4, cluster__patience_ms=20_000).start()
    connections = [node.connect() for node in cluster.nodes]
    for first in range(0, 45, 3):
        for version, connection in enumerate(connections, first):
            connection.send(command("FUNCTION", "LOAD", "REPLACE", library(version)))
        assert [connection.reply() for connection in connections] == [b"lib"] * 3
        connections[0].send(b"".join(command("FCALL", "version", 1, key) for key in KEYS))
        (version,) = set(codes(connections[0], len(KEYS)))
        assert first <= version < first + 3


def test_loading_a_library_does_not_copy_the_others(make_node):
    node = make_node(cluster__shards=4, storage__segment_size="1MiB").start()

    def bytes_written():
        with open(f"/proc/{node.process.pid}/io") as counters:
            return int(dict(line.split(":") for line in counters)["wchar"])

    with node.connect() as connection:
        large = "#!lua name=large\nredis.register_function('large', function() return 0 end) --" + "x" * 900_000
        connection.call("FUNCTION", "LOAD", large)
        before = bytes_written()
        for version in range(10):
            connection.call("FUNCTION", "LOAD", "REPLACE", library(version))
        assert bytes_written() - before < 10 * len(large)
        for key in KEYS:
            assert [connection.call("FCALL", name, 1, key) for name in ["large", "version"]] == [0, 9]


def test_a_shard_that_missed_a_library_gets_it_after_restarts(make_cluster):
    cluster, node = split_cluster(make_cluster)
    with node.connect() as connection:
        with pytest.raises(ReplyError, match="UNCERTAIN"):
            connection.call("FUNCTION", "LOAD", library(1))
        connection.send(command("SHUTDOWN", "SAVE"))
        assert node.wait() == 0
    restart_all(cluster)
    with node.connect() as connection:

        def versions():
            connection.send(command("FCALL", "version", 1, "a") + command("FCALL", "version", 1, "b"))
            return codes(connection, 2)

        wait_until(lambda: versions() == [1, 1], "both shards have the library")
        assert connection.call("FUNCTION", "LOAD", "REPLACE", library(2)) == b"lib"
        assert versions() == [2, 2]
