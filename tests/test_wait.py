"""WAIT and WAITAOF count the replicas that really have a connection's writes."""

import shutil
import subprocess

import pytest

from support.cluster import voters
from support.resp import command
from support.waiting import wait_until


def blocked(node):
    return node.client().info("clients")["blocked_clients"]


@pytest.mark.parametrize(
    "settings",
    [
        {"storage__fsync": "always"},
        {"storage__fsync": "everysec", "cluster__shards": 4},
        {"storage__fsync": "never", "cluster__reads": "quorum"},
    ],
    ids=["always", "everysec", "never"],
)
def test_all_followers_are_counted_through_any_node(make_cluster, settings):
    for node in make_cluster(3, **settings).start().nodes:
        with node.connect() as connection:
            for key in range(8):
                connection.call("SET", key, 1)
                assert connection.call("WAIT", 2, 10_000) == 2
            assert connection.call("WAITAOF", 1, 2, 0) == [1, 2]


def test_a_follower_is_counted_only_once_it_has_the_write(make_cluster):
    cluster = make_cluster(3).start()
    asked, down = cluster.others(cluster.leader())
    down.kill()
    with asked.connect() as connection:
        connection.call("SET", "k", 1)
        assert connection.call("WAIT", 1, 0) == 1
        assert connection.call("WAITAOF", 1, 1, 0) == [1, 1]
        wait_until(lambda: connection.call("WAIT", 2, 100) == 1, "a timeout returns the count")
        connection.send(command("SET", "k", 2) + command("WAIT", 2, 0) + command("PING"))
        assert connection.reply() == "OK"
        wait_until(lambda: blocked(asked) == 1, "the client is blocked")
        down.spawn()
        assert [connection.reply(), connection.reply()] == [2, "PONG"]


def test_a_node_without_a_replica_counts_those_of_others(make_cluster):
    cluster = make_cluster(4).start()
    status = cluster.status()
    [outside] = cluster.others(*map(cluster.named, voters(status["shards"][0], status)))
    with outside.connect() as connection:
        connection.call("SET", "k", 1)
        assert connection.call("WAIT", 2, 0) == 2
        assert connection.call("WAITAOF", 1, 2, 0) == [1, 2]
        assert connection.call("SAVE") == "OK"


def test_a_blocked_wait_ends_like_other_blocking_commands(node):
    client = node.client()
    assert client.pipeline().set("k", 1).wait(1, 0).waitaof(1, 1, 0).execute() == [True, 0, [1, 0]]
    with node.connect() as connection:
        number = connection.call("CLIENT", "ID")
        connection.send(command("WAIT", 1, 0) * 2 + command("WAIT", 1, 2**63 - 1))
        wait_until(lambda: client.client_unblock(number), "it is unblocked")
        assert connection.reply() == 0
        wait_until(lambda: client.client_unblock(number, error=True), "it is unblocked")
        assert str(connection.reply()).startswith("UNBLOCKED")
        wait_until(lambda: blocked(node) == 1, "it is blocked again")
    wait_until(lambda: blocked(node) == 0, "the disconnect is noticed")


def test_waitaof_syncs_a_log_that_is_never_synced(make_node, tmp_path):
    trace = tmp_path / "trace"
    if not shutil.which("strace") or subprocess.run(["strace", "-o", trace, "true"], check=False).returncode:
        pytest.skip("strace is not available")
    node = make_node(storage__fsync="never")
    node.enter = ["strace", "-D", "-f", "-y", "-o", trace, "-e", "trace=fsync,fdatasync"]

    def syncs():
        return trace.read_text().count("1.seg>")

    with node.start().connect() as connection:
        before = syncs()
        for _ in range(10):
            connection.call("INCR", "k")
            assert connection.call("WAITAOF", 1, 0, 0) == [1, 0]
        assert syncs() >= before + 10
