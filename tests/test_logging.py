"""A log that blocks or fails never stops a node."""

import json
import os
import signal
import socket
from contextlib import suppress

import pytest

from support.node import free_port
from support.preload import build_library
from support.resp import Connection
from support.waiting import wait_until


@pytest.fixture
def pipe(tmp_path):
    """The descriptor of a named pipe that is full."""
    os.mkfifo(tmp_path / "pipe")
    descriptor = os.open(tmp_path / "pipe", os.O_RDWR | os.O_NONBLOCK)
    assert os.write(descriptor, b"\n" * (2 << 20)) < 2 << 20
    yield descriptor
    os.close(descriptor)


def spawn(make_node, output, preload="", **settings):
    node = make_node(**{"redis__bind_port": free_port(), **settings})
    node.enter = ["sh", "-c", 'exec "$@" >"$0" 2>&1', output]
    return node.spawn(LD_PRELOAD=preload)


def connect(node):
    def attempt():
        with suppress(ConnectionRefusedError):
            return Connection(("127.0.0.1", node.settings["redis.bind_port"]))

    connection = wait_until(attempt, "it listens")
    wait_until(lambda: b"cluster_state:ok" in connection.call("INFO", "piccolo"), "it has a cluster")
    return connection


def dropped(connection):
    return int(connection.call("INFO", "stats").split(b"log_lines_dropped:")[1].split()[0])


@pytest.mark.quick
def test_a_full_pipe_drops_and_reports_lines_but_keeps_admin_commands(make_node, pipe, tmp_path):
    # At this level, each request is logged.
    node, text = spawn(make_node, tmp_path / "pipe", log__level="debug"), bytearray()

    def flood():
        for _ in range(500):
            connection.call("PING")
        return dropped(connection)

    def has_reported():
        with suppress(BlockingIOError):
            text.extend(os.read(pipe, 1 << 20))
        return b"\n" in text.partition(b"dropped log lines")[2]

    with connect(node) as connection:
        counted = wait_until(flood, "the queue is full", 60)
        assert connection.call("FLUSHDB") == "OK"
        wait_until(has_reported, "the log reports the loss")
        events = [json.loads(line) for line in text.split(b"\n")[:-1] if line]
        [report] = [it for it in events if it.get("message", "").startswith("dropped log lines")]
        assert counted < report["count"] == dropped(connection)
    assert [it["command"] for it in events if it["target"] == "server::audit"] == ["FLUSHDB"]


@pytest.mark.quick
def test_a_full_pipe_prevents_neither_a_shutdown_nor_a_fatal_exit(make_node, pipe, tmp_path):
    node = spawn(make_node, tmp_path / "pipe")
    with connect(node), socket.create_server(("127.0.0.1", 0)) as taken:
        failing = spawn(make_node, tmp_path / "pipe", redis__bind_port=taken.getsockname()[1], node__strict_ports=True)
        assert (node.stop(), failing.wait()) == (0, 1)


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="there is no /dev/full")
@pytest.mark.quick
def test_lines_that_cannot_be_written_are_counted(make_node):
    with connect(spawn(make_node, "/dev/full")) as connection:
        wait_until(lambda: dropped(connection), "lines are dropped")


def test_a_panic_follows_the_last_lines_and_ends_a_node_with_a_full_pipe(make_node, pipe, tmp_path):
    library = build_library("no_random_ids", tmp_path)
    nodes = [spawn(make_node, tmp_path / output, library) for output in ("file", "pipe")]
    assert [node.wait() for node in nodes] == [-signal.SIGABRT] * 2
    text = (tmp_path / "file").read_text()
    assert text.index('"listener":"peer"') < text.index("panicked")
