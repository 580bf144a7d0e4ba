"""The limit on clients, and settings of a connection that must have an effect."""

import contextlib

import pytest
import redis

from support.resp import Connection
from support.waiting import wait_until


def test_1024_open_files_admit_hundreds_of_clients_and_leave_enough_for_the_log(make_node):
    node = make_node(storage__segment_size="1MiB")
    node.enter = ["sh", "-c", 'ulimit -n 1024 && exec "$@"', "sh"]
    address = node.start("--threads", "2").redis_address
    with contextlib.ExitStack() as stack:
        admitted = [stack.enter_context(Connection(address)) for _ in range(736)]
        assert all(connection.call("PING") == "PONG" for connection in admitted)
        for _ in range(300):
            stack.enter_context(Connection(node.peer_address))
        refused = [stack.enter_context(Connection(address)) for _ in range(400)]
        for key in range(4):
            assert admitted[key].call("SET", key, "x" * 800_000) == "OK"
        assert admitted[0].call("SAVE") == "OK"
        assert {str(connection.reply()) for connection in refused} == {"ERR max number of clients reached"}
    assert "Too many open files" not in node.log_path.read_text()


def test_config_rewrite_does_not_claim_to_keep_maxclients(node):
    client = node.client()
    client.config_set("timeout", 100)
    assert client.config_rewrite()
    client.config_set("maxclients", 50)
    with pytest.raises(redis.ResponseError, match=r"set redis\.max_clients = 50"):
        client.config_rewrite()


def test_no_touch_reads_leave_the_idle_time_alone(make_cluster):
    cluster = make_cluster(3).start()
    for node in cluster.nodes:
        with node.connect() as connection:
            connection.call("SET", "key", "value")
            dump = connection.call("DUMP", "key")

            def stays_idle(*read, connection=connection, dump=dump):
                connection.call("RESTORE", "key", 0, dump, "REPLACE", "IDLETIME", 1000)
                connection.call(*read)
                return connection.call("OBJECT", "IDLETIME", "key") >= 1000

            connection.call("CLIENT", "NO-TOUCH", "ON")
            wait_until(lambda: stays_idle("GET", "key"), "GET is no use of the key")
            assert not stays_idle("TOUCH", "key")
            connection.call("RESET")
            assert not stays_idle("GET", "key")
