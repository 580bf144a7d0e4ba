"""Subscribers stay connected and miss nothing while shards and replicas come and go."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from support.waiting import wait_until
from test_families import succeed


@contextmanager
def subscribers(cluster):
    """Keeps writing and publishing, and then checks that each node's subscriber has received everything once."""
    client, sent, done = cluster.nodes[0].client(socket_timeout=60), [], threading.Event()
    client.config_set("notify-keyspace-events", "E$")

    def write():
        while not done.is_set():
            key = b"%d" % len(sent)
            client.set(key, 1)
            client.publish("news", key)
            sent.append(key)

    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        connections = [stack.enter_context(node.connect(60)) for node in cluster.nodes]
        for connection in connections:
            connection.call("SUBSCRIBE", "news")
            connection.call("SUBSCRIBE", "__keyevent@0__:set")
        for node in cluster.nodes:
            stack.enter_context(node.connect(60)).call("CLIENT", "TRACKING", "ON")
        writer = pool.submit(write)
        try:
            yield
            goal = len(sent) + 100
            wait_until(lambda: len(sent) > goal or writer.done(), "writes go on", 60)
        finally:
            done.set()
        writer.result()
        for connection in connections:
            received = [connection.reply() for _ in range(2 * len(sent))]
            assert [text for _, channel, text in received if channel == b"news"] == sent
            assert sorted(text for _, channel, text in received if channel != b"news") == sorted(sent)
            assert connection.call("PING") == [b"pong", b""]


@pytest.mark.parametrize("size", [1, 4])
def test_through_resizes(make_cluster, size):
    cluster = make_cluster(size).start().wait_until_balanced(min(size, 3))
    with subscribers(cluster):
        for shards in 3, 1, 2:
            succeed(cluster.nodes[0], "shard", "resize", shards)


def test_while_replicas_leave_move_and_arrive(make_cluster):
    cluster = make_cluster(3, cluster__shards=4).start().wait_until_balanced()
    with subscribers(cluster):
        succeed(cluster.nodes[0], "replicas", 1, "--single-copy")
        cluster.add().start()
        cluster.wait_until_balanced(1)
        succeed(cluster.nodes[0], "replicas", 3)
