"""The dashboard in headless Chromium. tests/programs/dashboard.js has the scenarios."""

import json
import subprocess

import pytest

from support.node import ROOT, environment
from support.web import url

PASSWORD = "sécret"


@pytest.fixture
def browse(tool):
    env = environment(NODE_PATH=tool("PICCOLO_NODE_MODULES"), PICCOLO_CHROMIUM=tool("PICCOLO_CHROMIUM"))

    def run(scenario, nodes):
        described = [
            {"name": node.info()["node_name"], "url": url(node), "port": node.redis_address[1], "pid": node.process.pid}
            for node in nodes
        ]
        program = ["node", ROOT / "tests/programs/dashboard.js", scenario, PASSWORD, json.dumps(described)]
        subprocess.run(program, env=env, stdin=subprocess.DEVNULL, check=True, timeout=220)

    return run


def test_a_user_logs_in_and_edits_keys_and_html_stays_text(browse, make_node):
    node = make_node(redis__password=PASSWORD).start()
    browse("data", [node])
    assert node.connect().call("GET", b"binary\xff") == b"\0\\\r\xfe"


def test_an_operator_drains_transfers_and_sees_a_failover(browse, make_cluster):
    cluster = make_cluster(3, redis__password=PASSWORD, cluster__election_ms=1500).start()
    browse("operations", cluster.nodes)
    assert len(cluster.running()) == 2


def test_an_operator_sees_a_resize_suggested_waiting_and_done(browse, make_cluster):
    cluster = make_cluster(2, redis__password=PASSWORD, cluster__replicas=1).start()
    leader = cluster.leader()
    browse("resize", [leader, *cluster.others(leader)])
