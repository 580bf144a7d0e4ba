"""The editors of the key browser in headless Chromium. The scenarios are in tests/programs/dashboard/edits.js."""

from collections.abc import Callable

import pytest

import test_dashboard
import test_dashboard_keys
from support.node import Node

browse = test_dashboard.browse
nodes = test_dashboard_keys.nodes
sharded = test_dashboard_keys.sharded

Browse = Callable[..., None]


@pytest.mark.parametrize("user", ["script", "transaction", "plain"])
def test_every_editor_notices_a_change_and_keeps_the_text(browse: Browse, sharded: list[Node], user: str) -> None:
    browse("conflicts", sharded, user=user)


@pytest.mark.parametrize("user", ["script", "transaction"])
def test_a_save_checks_and_writes_atomically(browse: Browse, sharded: list[Node], user: str) -> None:
    browse("races", sharded, user=user)


def test_a_save_does_not_erase_another_member_of_a_document(browse: Browse, sharded: list[Node]) -> None:
    browse("otherMember", sharded)


def test_unsaved_text_outlasts_a_new_ttl_and_other_pages(browse: Browse, nodes: list[Node]) -> None:
    browse("unsavedText", nodes)


def test_the_saved_badge_ends_with_the_next_edit(browse: Browse, nodes: list[Node]) -> None:
    browse("savedBadge", nodes)


def test_text_is_saved_only_while_its_path_is_the_typed_one(browse: Browse, nodes: list[Node]) -> None:
    browse("stalePath", nodes)


def test_enter_submits_a_field_and_adds_no_line(browse: Browse, nodes: list[Node]) -> None:
    browse("enterKey", nodes)


@pytest.mark.parametrize("user", ["script", "transaction", "plain"])
@pytest.mark.parametrize("scenario", ["shiftedList", "shiftedPath", "removals"])
def test_a_write_hits_only_the_value_that_was_shown(browse: Browse, sharded: list[Node], scenario: str, user: str) -> None:
    browse(scenario, sharded, user=user)


@pytest.mark.parametrize("scenario", ["orphanedText", "deletedText", "severalMatches", "modifiedBadge"])
def test_unsaved_text_is_visible_until_it_is_discarded(browse: Browse, nodes: list[Node], scenario: str) -> None:
    browse(scenario, nodes)


def test_a_binary_field_has_only_the_escapes_that_its_label_names(browse: Browse, nodes: list[Node]) -> None:
    browse("backslashes", nodes)


def test_the_buttons_of_a_conflict_are_in_view(browse: Browse, nodes: list[Node]) -> None:
    browse("visibleConflict", nodes)
