"""The dashboard in headless Chromium. tests/programs/dashboard/ has the scenarios."""

import json
import subprocess
import time
from collections.abc import Callable

import pytest

from support import importing, tiering
from support.cluster import Cluster
from support.node import ROOT, Node, binary, environment
from support.sizes import full_only
from support.web import url

PASSWORD = "sécret"


@pytest.fixture
def browse(tool):
    env = environment(NODE_PATH=tool("PICCOLO_NODE_MODULES"), PICCOLO_CHROMIUM=tool("PICCOLO_CHROMIUM"))

    def run(scenario, nodes, **facts):
        described = [
            {"name": node.info()["node_name"], "url": url(node), "port": node.redis_address[1], "pid": node.process.pid}
            for node in nodes
        ]
        program = ["node", ROOT / "tests/programs/dashboard.js", scenario, PASSWORD, json.dumps(described)]
        subprocess.run(
            program, env=env | {"FACTS": json.dumps(facts)}, stdin=subprocess.DEVNULL, check=True, timeout=220
        )

    return run


def test_a_user_logs_in_and_edits_keys_and_html_stays_text(browse, make_node):
    node = make_node(redis__password=PASSWORD).start()
    browse("data", [node])
    assert node.connect().call("GET", b"binary\xff") == b"\0\\\r\xfe"


def test_a_login_is_asked_for_only_while_one_is_needed(browse, node):
    browse("open", [node])


def test_an_edit_keeps_ttls_and_recreates_nothing(browse, make_node):
    browse("staleEdits", [make_node(redis__password=PASSWORD).start()])


def test_the_console_queues_no_line_and_cancels_a_blocked_command(browse, make_node):
    browse("cancel", [make_node(redis__password=PASSWORD).start()])


@full_only
def test_the_console_reports_a_blocking_command_that_was_cut_short(
    browse: Callable[..., None], make_node: Callable[..., Node]
) -> None:
    browse("blockedTooLong", [make_node(redis__password=PASSWORD).start()])


def test_full_memory_is_reported_as_refused_writes_or_eviction(browse, make_node):
    browse("memory", [make_node(redis__password=PASSWORD).start()])


def test_a_tiered_node_shows_its_tiers_and_alerts_only_on_its_capacity(browse, make_node):
    node = make_node(redis__password=PASSWORD, **tiering.tiered()).start()
    tiering.fill(node, range(8000))
    tiering.check(node, range(0, 8000, 10))
    browse("tiering", [node])


def test_an_operator_drains_transfers_and_sees_a_failover(browse, make_cluster):
    cluster = make_cluster(3, redis__password=PASSWORD, cluster__election_ms=1500).start()
    browse("operations", cluster.nodes)
    assert len(cluster.running()) == 2


def test_an_operator_sees_a_resize_suggested_waiting_and_done(browse, make_cluster):
    cluster = make_cluster(2, redis__password=PASSWORD, cluster__replicas=1).start()
    leader = cluster.leader()
    browse("resize", [leader, *cluster.others(leader)])


def test_the_first_screen_names_a_node_that_died_earlier_and_its_shards(browse, make_cluster):
    cluster = make_cluster(4, redis__password=PASSWORD, cluster__shards=4).start().wait_until_balanced()
    with cluster.nodes[0].connect() as connection:
        connection.call("MSET", *(word for number in range(1234) for word in (number, "value")))
    shards = [it["shard"] for it in cluster.status()["shards"] if any(voter["name"] == "n4" for voter in it["voters"])]
    killed = time.time()
    cluster.named("n4").kill()
    cluster.wait_until_led()
    browse("outage", cluster.running(), shards=shards, killed=1000 * killed, noticed=1000 * time.time())


def test_a_page_whose_node_dies_links_to_the_others(
    browse: Callable[..., None], make_cluster: Callable[..., Cluster]
) -> None:
    browse("ownNodeDies", make_cluster(3, redis__password=PASSWORD).start().nodes)


def test_charts_combine_the_nodes_and_a_denied_part_leaves_the_rest(browse, make_node):
    browse("charts", [make_node(redis__password=PASSWORD).start()])


def test_each_fault_has_its_alert(browse, make_node, tmp_path):
    settings = {"node__name": "n1", "backup__url": f"file://{tmp_path}/archive"}
    browse("alerts", [make_node(redis__password=PASSWORD, **settings).start()])


@full_only
def test_an_operator_kills_scripts_and_groups_a_spanning_prefix(browse, make_node):
    browse("remedies", [make_node(redis__password=PASSWORD, cluster__shards=2).start()])


def test_an_operator_sees_an_import_and_restores_with_the_displayed_command(browse, make_node, make_redis, tmp_path):
    node = make_node(redis__password=PASSWORD, backup__url=f"file://{tmp_path}/archive").start()
    source = make_redis("--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0")
    source.client().set("imported", "value")
    follower = importing.Follower(tmp_path / "follower.log", importing.url(source), [node], "--password", PASSWORD)
    try:
        follower.wait_for("caught up")
        browse(
            "backups", [node], importer=follower.process.pid, binary=str(binary()), archive=str(tmp_path / "archive")
        )
    finally:
        follower.kill()
