"""INFO reflects the writes of its own connection, also on a node that only follows."""

import pytest

from support.resp import command
from support.sizes import FULL


@pytest.mark.parametrize(("nodes", "shards"), [(3, 1), (5, 16)])
def test_info_sees_the_writes_before_it(make_cluster, nodes, shards):
    cluster = make_cluster(nodes, cluster__shards=shards).start().wait_until_balanced()
    rounds = 20 if FULL else 5
    steps = [
        (["SCRIPT", "LOAD", "return 1"], b"number_of_cached_scripts:1\r\n"),
        (["SCRIPT", "FLUSH", "ASYNC"], b"number_of_cached_scripts:0\r\n"),
        (["SET", "a", 1], b"db0:keys=1,"),
        (["MSET", "b", 1, "c", 1], b"db0:keys=3,"),
        (["FLUSHALL"], b"# Keyspace\r\n\r\n"),
    ]
    for node in cluster.nodes:
        with node.connect() as connection:
            for write, expected in steps * rounds:
                connection.send(command(*write) + command("INFO"))
                connection.reply()
                assert expected in connection.reply(), write
            for count in range(1, rounds + 1):
                for queued in ["MULTI"], ["SET", count, 1], ["INFO", "keyspace"]:
                    connection.call(*queued)
                assert b"db0:keys=%d," % count in connection.call("EXEC")[1]
            assert connection.call("FLUSHALL") == "OK"


def test_a_transaction_reads_the_counters_before_it_resets_them(make_cluster):
    cluster = make_cluster(3).start()
    with cluster.others(cluster.leader())[0].connect() as connection:
        for call in ["SET", "a", 1], ["ECHO", "x"], ["MULTI"], ["INFO", "all"], ["CONFIG", "RESETSTAT"]:
            connection.call(*call)
        info, reset = connection.call("EXEC")
        assert reset == "OK"
        assert b"cmdstat_echo:calls=1," in info
        assert b"db0:keys=1," in info


def test_info_answers_when_the_leader_freezes_after_a_write(make_cluster):
    cluster = make_cluster(3, cluster__patience_ms=60_000).start()
    follower = cluster.others(cluster.leader())[0]
    with follower.connect(timeout=10) as connection:
        assert connection.call("SET", "a", 1) == "OK"
        for node in cluster.others(follower):
            node.pause()
        try:
            assert b"used_memory:" in connection.call("INFO")
        finally:
            for node in cluster.others(follower):
                node.resume()
