"""The HAProxy configuration of docs/clients.md takes clients away from a node that is cut off."""

import re
import shutil
import subprocess
from contextlib import suppress

import pytest

from support.node import ROOT, free_port
from support.resp import Closed, Connection, ReplyError
from support.waiting import wait_until


def test_the_documented_check_fails_on_a_node_that_is_cut_off(make_cluster, network_of, tmp_path):
    if not shutil.which("haproxy"):
        pytest.skip("haproxy is not installed")
    cluster, port = make_cluster(3, hosts=network_of(3)), free_port()
    config = re.search(r"```haproxy\n(.*?)```", (ROOT / "docs/clients.md").read_text(), re.DOTALL)[1]
    config = config.replace("10.0.0.10:6379", f"127.0.0.1:{port}")
    for number, node in enumerate(cluster.nodes):
        node.settings |= {"http.bind_host": cluster.hosts.address(number), "http.bind_port": 8379}
        config = config.replace(f" 10.0.0.{number + 1}:", f" {cluster.hosts.address(number)}:")
    assert " 10.0.0." not in config
    (tmp_path / "haproxy.cfg").write_text(config)
    cut_off, *others = cluster.start().nodes

    def run_id(connection):
        return re.search(rb"run_id:(\w+)", connection.call("INFO", "server"))[1]

    def reached():
        """The node that takes the next connection, if it serves."""
        with suppress(Closed, OSError, ReplyError), Connection(("127.0.0.1", port)) as connection:
            connection.call("AUTH", cut_off.password)
            connection.call("INCR", "n")
            return nodes[run_id(connection)]

    nodes = {}
    for node in cluster.nodes:
        with node.connect() as connection:
            nodes[run_id(connection)] = node
    with subprocess.Popen(["haproxy", "-db", "-n", "100", "-f", tmp_path / "haproxy.cfg"]) as proxy:
        try:
            wait_until(lambda: {reached() for _ in range(6)} == set(cluster.nodes), "all nodes are used", 60)
            cluster.hosts.partition([0], [1, 2])
            wait_until(lambda: {reached() for _ in range(6)} == set(others), "only the majority is used", 60)
        finally:
            proxy.kill()
