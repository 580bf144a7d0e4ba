"""The Search page in headless Chromium. The scenarios are in tests/programs/dashboard/search.js."""

import test_dashboard
import test_dashboard_keys

browse = test_dashboard.browse
nodes = test_dashboard_keys.nodes


def test_indexes_are_listed_and_queried_and_hostile_text_stays_text(browse, nodes):
    browse("search", nodes)


def test_restricted_users_see_and_query_only_what_they_may(browse, nodes):
    browse("searchPermissions", nodes)
