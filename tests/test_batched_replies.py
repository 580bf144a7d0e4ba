"""Replies that share a system call arrive whole and in order, also when a socket is full or closing."""

import socket
from contextlib import ExitStack

import pytest

from support.resp import command
from support.waiting import wait_until

CLIENTS = 20


@pytest.fixture(params=[True, False], ids=["io_uring", "send"])
def node(request, make_node):
    node = make_node(storage__fsync="never", redis__io_uring=request.param).start("--threads", "1")
    with node.connect() as connection:
        connection.call("PING")
    if "io_uring is not available" in node.log_path.read_text():
        pytest.skip("io_uring is not available")
    yield node
    assert (node.client().info("stats")["io_uring_writes_processed"] > 0) == request.param


@pytest.fixture
def clients(node):
    with ExitStack() as stack:
        clients = [stack.enter_context(node.connect()) for _ in range(CLIENTS)]
        assert {client.call("PING") for client in clients} == {"PONG"}
        yield clients


def at_once(node, clients, action):
    """Everything that the action sends reaches the node in one wake-up."""
    node.pause()
    for number, client in enumerate(clients):
        action(number, client)
    node.resume()


def test_a_client_that_closes_its_sending_side_gets_its_replies(node, clients):
    def send_and_close(number, client):
        client.send(command("INCRBY", number, number) if number % 2 else command("ECHO", number))
        client.socket.shutdown(socket.SHUT_WR)

    at_once(node, clients, send_and_close)
    for number, client in enumerate(clients):
        assert client.reply() == (number if number % 2 else b"%d" % number)
        assert client.closed() == b""


def test_clients_that_have_gone_do_not_affect_the_others(node, clients):
    def send_or_leave(number, client):
        client.send(command("INCRBY", number, number))
        if number % 2:
            client.socket.close()

    at_once(node, clients, send_or_leave)
    assert [client.reply() for client in clients[::2]] == list(range(0, CLIENTS, 2))
    wait_until(lambda: clients[0].call("CLIENT", "LIST").count(b"\n") == CLIENTS // 2, "they are disconnected")


def test_full_sockets_lose_no_reply(node, clients):
    def text(number, wave):
        return (b"%d %d," % (number, wave) * 1000)[:4000]

    control, stalled = node.client(), clients[:4]
    for wave in range(5000):
        at_once(node, stalled, lambda number, client, wave=wave: client.send(command("ECHO", text(number, wave))))
        # A connection runs no further command while its socket is full.
        if len(stalled) * wave - control.info("commandstats").get("cmdstat_echo", {"calls": 0})["calls"] > 400:
            break
    else:
        pytest.fail("the sockets never filled up")
    stalled[-1].send(command("PING"))
    for number, client in enumerate(stalled):
        assert all(client.reply() == text(number, sent) for sent in range(wave + 1))
    assert stalled[-1].reply() == "PONG"
