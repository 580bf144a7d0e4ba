"""Listeners on several addresses."""

import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest

from support.node import free_port
from support.resp import Connection


def ping(host, node):
    with Connection((host, node.redis_address[1])) as connection:
        return connection.call("PING")


def test_by_default_a_node_listens_on_both_loopback_addresses(node):
    for host in ("127.0.0.1", "::1"):
        assert ping(host, node) == "PONG"
        with closing(HTTPConnection(host, node.bound("http")[1], timeout=30)) as http:
            http.request("GET", "/metrics")
            assert http.getresponse().status == 200


def test_a_configured_address_is_the_only_one(make_node):
    node = make_node(redis__bind_host="127.0.0.1", redis__bind_port=free_port()).start()
    with pytest.raises(ConnectionRefusedError):
        ping("::1", node)


def test_a_strict_node_still_starts_if_another_program_has_its_port_on_ipv6(make_node):
    port = free_port()
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        node = make_node(redis__bind_port=port, node__strict_ports=True).start()
    assert node.redis_address == ("127.0.0.1", port)
    assert node.wait_for_text(f"[::1]:{port}")["level"] == "WARN"


def test_only_an_optional_address_may_be_missing(make_node):
    node = make_node(redis__bind_host=["127.0.0.2", "-192.0.2.1", "127.0.0.3"], redis__bind_port=free_port()).start()
    assert ping("127.0.0.2", node) == ping("127.0.0.3", node) == "PONG"
    refused = make_node(redis__bind_host="127.0.0.2 192.0.2.1").spawn()
    assert refused.wait() == 1 and "not an address of this machine" in refused.log_text()
