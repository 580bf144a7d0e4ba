"""Connections that never stop sending, and pipelines that publish."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from support.preload import build_library
from support.resp import ReplyError, command
from support.slowness import SlowCluster
from support.waiting import wait_until

STREAMED_MAX = 5000
"""Their replies are far less than a node gathers for one write."""


def pipeline(connection, commands, replies=None):
    connection.send(b"".join(command(*words) for words in commands))
    return [connection.reply() for _ in range(replies or len(commands))]


def entries(cluster):
    """The length of shard 0's log. Status lags, so a large write shows when it is current."""
    leader = cluster.leader()
    size = leader.client().rpush("{b}marker", bytes(1 << 20)) << 20
    status = cluster.wait_for(lambda it: (it["shards"][0]["data_bytes"] or 0) >= size, "it is current", node=leader)
    return status["shards"][0]["last"]


@pytest.mark.parametrize(
    ("fault", "words"), [("slow_disk", ["SET", "k", 1]), ("slow_disk", ["PUBLISH", "c", 1]), ("slow_links", ["GET", "k"])]
)
def test_a_client_that_keeps_sending_gets_replies_and_messages(make_node, tmp_path, fault, words):
    def stream():
        for _ in range(STREAMED_MAX):
            connection.send(command(*words))
            if is_served.wait(0.002):
                return True
        return False

    is_served, library = threading.Event(), build_library("slow_disk", tmp_path)
    with closing(SlowCluster(make_node, library, relayed=fault == "slow_links")) as cluster:
        node = cluster.others(cluster.start().leader())[0]
        with node.connect(60) as connection, ThreadPoolExecutor(1) as pool:
            pipeline(connection, [["HELLO", 3], ["SUBSCRIBE", "news"]])
            with getattr(cluster, fault)(*cluster.nodes):
                streaming = pool.submit(stream)
                assert not any(isinstance(connection.reply(), ReplyError) for _ in range(100))
                assert node.client().publish("news", "text") == 1
                assert [b"message", b"news", b"text"] in (connection.reply() for _ in range(STREAMED_MAX - 99))
                is_served.set()
                assert streaming.result()


def test_a_pipeline_runs_to_its_end_although_its_client_reads_nothing(node):
    with node.connect() as connection:
        connection.send((command("INCR", "n") + command("DEBUG", "SLEEP", 0.001) + command("TIME")) * 100)
        connection.reply()
    wait_until(lambda: node.client().get("n") == "100", "all commands have run")


@pytest.mark.parametrize(("size", "shards"), [(1, 1), (3, 1), (4, 4)])
def test_pipelined_messages_share_commits_and_keep_their_order_and_counts(make_cluster, size, shards):
    cluster = make_cluster(size, cluster__shards=shards).start()
    cluster.wait_until_balanced(voters=min(size, 3))
    first, last = cluster.nodes[0], cluster.nodes[-1]
    with first.connect() as publisher, first.connect() as near, last.connect() as far:
        near.call("SUBSCRIBE", "both")
        pipeline(far, [["SUBSCRIBE", "both"], ["SSUBSCRIBE", "one"]])
        commands, expected = [], []
        for it in range(50):
            commands += [["PUBLISH", "both", it], ["PUBLISH", "none", it], ["INCR", it], ["PING"], ["GET", it]]
            commands += [["MULTI"], ["SPUBLISH", "one", it], ["SET", it, 0], ["PUBLISH", "none", it], ["EXEC"]]
            expected += [2, 0, 1, "PONG", b"1", "OK", "QUEUED", "QUEUED", "QUEUED", [1, "OK", 0]]
        before = entries(cluster)
        assert pipeline(publisher, commands) == expected
        assert entries(cluster) - before < 25
        for it in range(50):
            assert near.reply() == far.reply() == [b"message", b"both", b"%d" % it]
            assert far.reply() == [b"smessage", b"one", b"%d" % it]

        publish, incr = ["PUBLISH", "both", 0], ["INCR", "n"]
        assert pipeline(publisher, [["CLIENT", "REPLY", "SKIP"], publish, publish, incr], 2) == [2, 1]
        silent = [["CLIENT", "REPLY", "OFF"], incr, publish, publish, incr, ["CLIENT", "REPLY", "ON"], incr]
        assert pipeline(publisher, silent, 2) == ["OK", 4]
        replies = pipeline(publisher, [incr, publish, ["PUBLISH"], ["MULTI"], ["ECHO", 1], publish, incr, ["EXEC"]])
        assert (replies[:2], type(replies[2]), replies[-1]) == ([5, 2], ReplyError, [b"1", 2, 6])


def test_each_command_gets_its_reply_on_a_full_disk(make_cluster, small_disk):
    size = 3
    cluster, disks = make_cluster(size, storage__segment_size="1MiB"), [small_disk(32) for _ in range(size)]
    for node, disk in zip(cluster.nodes, disks, strict=True):
        node.settings["node.data_dir"] = str(disk.folder / "data")
    cluster.start().leader().client().rpush("q", *["a"] * size)
    for disk in disks:
        disk.fill()
    with cluster.leader().connect() as connection:
        for value in [bytes(64 << 10), bytes(1000), ""]:
            assert any(pipeline(connection, [["SET", "k", value]]) != ["OK"] for _ in range(5000))
    for node in cluster.nodes:
        for commands, expected in [
            ([["DEL", "none"], ["PUBLISH", "c", 1]], [0, "MISCONF"]),
            ([["DEL", "none"], ["WATCH", "k"]], [0, "OK"]),
            ([["EVAL_RO", "return 1", 0]], [1]),
            ([["DEL", "none"], ["EVAL_RO", "return 1", 0], ["DEL", "none"], ["WATCH", "k"]], [0, 1, 0, "OK"]),
            ([["BLPOP", "q", 0]], [[b"q", b"a"]]),
        ]:
            with node.connect() as connection:
                replies = pipeline(connection, [*commands, ["SET", "k", bytes(1000)]])
            codes = [str(it).split()[0] if isinstance(it, ReplyError) else it for it in replies]
            assert codes == [*expected, "MISCONF"]
