"""The key browser and the console in headless Chromium. The scenarios are in tests/programs/dashboard/."""

from collections.abc import Callable

import pytest

import test_dashboard
from support.cluster import Cluster
from support.node import Node
from support.sizes import FULL
from support.web import fetch

browse = test_dashboard.browse


@pytest.fixture
def nodes(make_node):
    return [make_node(redis__password=test_dashboard.PASSWORD, cluster__shards=4).start()]


@pytest.fixture(params=[1, 4] if FULL else [4], ids={1: "one_shard", 4: "four_shards"}.get)
def sharded(request: pytest.FixtureRequest, make_node: Callable[..., Node]) -> list[Node]:
    return [make_node(redis__password=test_dashboard.PASSWORD, cluster__shards=request.param).start()]


def test_the_tree_groups_any_names_by_prefix_with_sizes_and_ttls(browse, nodes):
    browse("tree", nodes)


def test_formatting_json_changes_no_token_and_no_stored_byte(browse, nodes):
    browse("values", nodes)


def test_json_documents_are_edited_exactly_and_large_ones_by_path(browse, nodes):
    browse("documents", nodes)


def test_arrays_bloom_filters_and_types_without_a_viewer(browse, nodes):
    browse("otherTypes", nodes)


def test_consumer_groups_show_lag_consumers_and_pending_entries(browse, nodes):
    browse("groups", nodes)


def test_restricted_users_browse_all_databases_without_flooding_the_acl_log(browse, nodes):
    browse("permissions", nodes)


def test_browsing_is_no_use_of_a_key_but_the_console_is(browse: Callable[..., None], sharded: list[Node]) -> None:
    browse("untouched", sharded)


@pytest.mark.parametrize("shards", [1, 4])
def test_browsing_leaves_the_hit_rate_alone(
    browse: Callable[..., None], make_cluster: Callable[..., Cluster], shards: int
) -> None:
    cluster = make_cluster(3, redis__password=test_dashboard.PASSWORD, cluster__shards=shards).start()
    browse("uncounted", cluster.others(cluster.leader()))
    stats = [node.client().info("stats") for node in cluster.nodes]
    assert [(it["keyspace_hits"], it["keyspace_misses"]) for it in stats] == [(0, 0)] * 3


def test_a_read_counts_unless_the_no_touch_header_is_on(node: Node) -> None:
    for value, status, misses in [("on", 200, 0), ("off", 200, 1), ("maybe", 400, 1)]:
        assert fetch(node, "/get/a", piccolo_no_touch=value).status == status
        assert node.client().info("stats")["keyspace_misses"] == misses


def test_a_large_database_is_scanned_in_bounded_steps(browse, make_cluster):
    cluster = make_cluster(3, redis__password=test_dashboard.PASSWORD, cluster__election_ms=1500).start()
    browse("manyKeys", cluster.others(cluster.leader()))


def test_the_console_completes_commands_by_keyboard(browse, nodes):
    browse("completion", nodes)
