"""Clients connect and authenticate while a node loads its data, and keep their connections."""

import contextlib
import fcntl
import signal
import subprocess
from pathlib import Path

import pytest

from support.node import environment
from support.resp import ReplyError, command
from support.waiting import wait_until


@contextlib.contextmanager
def loading(node):
    """Starts a stopped node and holds it in its load: a lease on the snapshot blocks whoever opens that."""
    handler = signal.signal(signal.SIGIO, signal.SIG_IGN)
    try:
        with open(next(node.data.rglob("*.snap")), "r+b") as snapshot:
            try:
                fcntl.fcntl(snapshot, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            except OSError as error:
                pytest.skip(f"this file system has no leases: {error}")
            yield node.spawn()
    finally:
        signal.signal(signal.SIGIO, handler)


def stored_map(node):
    return node.data / "map"


def refusal(connection, *words):
    with pytest.raises(ReplyError) as error:
        connection.call(*words)
    return str(error.value).split()[0]


def stopped_with_password(make_node, source):
    """A stopped node with a key in database 3, and the user whose password is `secret`."""
    node = make_node(**({"redis__password": "secret"} if source == "file" else {})).start()
    with node.connect() as connection:
        connection.call("SELECT", 3)
        connection.call("SET", "key", "value")
        if source == "acl":
            connection.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
        if source != "file":
            connection.call("CONFIG", "SET", "requirepass", "other" if source == "acl" else "secret")
            wait_until(lambda: b"requirepass" in stored_map(node).read_bytes(), "the map is stored")
    node.kill()
    return node, "app" if source == "acl" else "default"


def test_a_connection_made_while_loading_goes_on_working(make_node):
    node, user = stopped_with_password(make_node, "acl")
    with contextlib.ExitStack() as stack:
        with loading(node):
            connection = stack.enter_context(node.connect())
            assert refusal(connection, "INFO") == "NOAUTH"
            assert refusal(connection, "AUTH", user, "wrong") == "WRONGPASS"
            assert connection.call("HELLO", 3, "AUTH", user, "secret")["proto"] == 3
            assert connection.call("SELECT", 3) == "OK"
            assert b"\nloading:1" in connection.call("INFO", "everything")
            for words in ("GET key", "SET key other", "PING", "SAVE", "PICCOLO STATUS"):
                assert refusal(connection, *words.split()) == "LOADING"
            connection.send(command("PUBLISH", "channel", "delayed") + command("GET", "key"))
        assert [connection.reply(), connection.reply()] == [0, b"value"]
        assert b"\nloading:0" in connection.call("INFO")


@pytest.mark.parametrize("source", ["file", "requirepass", "acl"])
def test_ioredis_5_waits_for_the_load_on_one_connection(make_node, tool, source):
    env = environment(NODE_PATH=tool("PICCOLO_NODE_MODULES"))
    node, user = stopped_with_password(make_node, source)
    with contextlib.ExitStack() as stack:
        with loading(node):
            url = f"redis://{user if source == 'acl' else ''}:secret@127.0.0.1:{node.redis_address[1]}/3"
            words = ["node", Path(__file__).parent / "programs/loading.js", url]
            program = stack.enter_context(subprocess.Popen(words, env=env, stdout=subprocess.PIPE, text=True))
            stack.callback(program.kill)
            client = node.client(username=user, password="secret")
            wait_until(lambda: any(other["cmd"] == "info" for other in client.client_list()), "ioredis polls INFO")
        assert program.communicate(timeout=30)[0] == "value 1\n"


def test_clients_admitted_by_an_outdated_map_are_disconnected(node):
    outdated = stored_map(node).read_bytes()
    with node.connect() as connection:
        connection.call("ACL", "SETUSER", "default", "resetpass", ">secret")
        connection.call("SET", "key", "value")
    node.kill()
    stored_map(node).write_bytes(outdated)
    with contextlib.ExitStack() as stack:
        with loading(node):
            connection = stack.enter_context(node.connect())
            assert refusal(connection, "GET", "key") == "LOADING"
            connection.send(command("ACL", "LIST") + command("GET", "key"))
        assert connection.closed() == b""


def test_nobody_is_admitted_while_the_passwords_are_unknown(make_node):
    node, _ = stopped_with_password(make_node, "requirepass")
    stored_map(node).unlink()
    with loading(node), node.connect(timeout=2.5) as connection, pytest.raises(TimeoutError):
        connection.call("CLIENT", "LIST")
    with node.connect() as connection:
        assert refusal(connection, "CLIENT", "LIST") == "NOAUTH"


def test_a_signal_ends_the_load(node):
    node.kill()
    with loading(node), node.connect() as connection:
        assert refusal(connection, "PING") == "LOADING"
        assert node.stop() == 0
