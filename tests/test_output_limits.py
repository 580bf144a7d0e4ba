"""`client-output-buffer-limit`."""

import pytest
import redis

from support.resp import ReplyError, command
from support.waiting import wait_until

NAME = "client-output-buffer-limit"
LARGE = b"x" * (2 << 20)


def test_hard_limits_change_for_open_connections_on_all_nodes(make_cluster):
    cluster = make_cluster(2, redis__output_buffer_limit="1MiB", redis__pubsub_buffer_limit="1MiB").start()
    admin, node = cluster.nodes[0].client(), cluster.nodes[1]
    admin.set("large", LARGE)
    with node.connect() as reader, node.connect() as subscriber:
        subscriber.call("SUBSCRIBE", "channel")
        admin.config_set(NAME, "PUBSUB 4mb 3mb 60")
        assert admin.config_get(NAME) == {NAME: "normal 1048576 0 0 slave 0 0 0 pubsub 4194304 3145728 60"}
        admin.config_set(NAME, "normal 0 0 0 replica 1k 0 0")
        assert reader.call("CONFIG", "GET", NAME)[1] == b"normal 0 0 0 slave 1000 0 0 pubsub 4194304 3145728 60"
        admin.publish("channel", LARGE)
        assert reader.call("GET", "large") == subscriber.reply()[2] == LARGE

        admin.config_set(NAME, "normal 1 0 0 pubsub 100kb 0 0")
        admin.publish("channel", LARGE[:200_000])
        assert subscriber.closed() == b""
        reader.send(command("GETRANGE", "large", 0, 9_999) * 500)
        assert [len(reader.reply()) for _ in range(500)] == [10_000] * 500
        with pytest.raises(ReplyError, match="^OOM the reply exceeds"):
            reader.call("GET", "large")
    for value, error in [
        ("normal 1", "Wrong number"),
        ("master 0 0 0", "Invalid client"),
        ("normal 0 0 -1", "Error in"),
    ]:
        with pytest.raises(redis.ResponseError, match=error):
            admin.config_set(NAME, value)


@pytest.mark.parametrize("size", [10_000, 100_000])
def test_forwarded_reads_meet_the_limit_one_by_one(make_cluster, size):
    cluster = make_cluster(2, cluster__replicas=1, redis__output_buffer_limit="1MiB").start()
    (other,) = cluster.others(cluster.leader())
    other.client().set("large", LARGE)
    with other.connect() as reader:
        reader.send(command("GETRANGE", "large", 1, size) * 500 + command("GET", "large"))
        assert [len(reader.reply()) for _ in range(500)] == [size] * 500
        assert str(reader.reply()).startswith("OOM the reply exceeds")


def test_soft_limits_disconnect_clients_that_do_not_read(node):
    admin = node.client()
    admin.set("large", LARGE)
    with node.connect() as reader, node.connect() as subscriber:
        ids = [it.call("CLIENT", "ID") for it in (reader, subscriber)]
        subscriber.call("SUBSCRIBE", "channel")
        admin.config_set(NAME, "normal 0 1mb 1 pubsub 0 1mb 3600")
        for _ in range(16):
            admin.publish("channel", LARGE)
        reader.send(command("GET", "large") * 16)

        def connected():
            return [int(it["id"]) for it in admin.client_list() if int(it["id"]) in ids]

        wait_until(lambda: connected() == ids[1:], "only the reader is disconnected", 60, 0.1)
        admin.config_set(NAME, "pubsub 0 1mb 1")
        wait_until(lambda: not connected(), "the subscriber is disconnected", 60, 0.1)
