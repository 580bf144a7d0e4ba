"""The key browser and the console in headless Chromium. The scenarios are in tests/programs/dashboard/."""

import pytest

import test_dashboard

browse = test_dashboard.browse


@pytest.fixture
def nodes(make_node):
    return [make_node(redis__password=test_dashboard.PASSWORD, cluster__shards=4).start()]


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


def test_a_large_database_is_scanned_in_bounded_steps(browse, make_cluster):
    cluster = make_cluster(3, redis__password=test_dashboard.PASSWORD, cluster__election_ms=1500).start()
    browse("manyKeys", cluster.others(cluster.leader()))


def test_the_console_completes_commands_by_keyboard(browse, nodes):
    browse("completion", nodes)
