"""The Search page in headless Chromium. The scenarios are in tests/programs/dashboard/search.js."""

from collections.abc import Callable

import test_dashboard
import test_dashboard_keys
from support.node import Node

browse = test_dashboard.browse
nodes = test_dashboard_keys.nodes
sharded = test_dashboard_keys.sharded


def test_indexes_are_listed_and_queried_and_hostile_text_stays_text(browse, nodes):
    browse("search", nodes)


def test_restricted_users_see_and_query_only_what_they_may(browse, nodes):
    browse("searchPermissions", nodes)


def test_a_query_has_the_servers_dialect_unless_one_is_chosen(browse: Callable[..., None], sharded: list[Node]) -> None:
    browse("dialects", sharded)


def test_the_manuals_read_only_user_can_search(browse: Callable[..., None], sharded: list[Node]) -> None:
    browse("readOnlySearch", sharded)
