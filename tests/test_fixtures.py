"""Data directories written by released versions open with the content that those served.

A failure means that a change altered the meaning of stored data. Gate the change by the format; never rewrite a
fixture. `make_fixtures.py` shows what they hold.
"""

import hashlib
import json
import shutil
from pathlib import Path

import pytest

from make_fixtures import check_recovered_transactions, resize
from support.archive import Archive
from support.content import content, family_rules, format_of
from support.format4 import COLD_KINDS, check_indexes
from support.releases import CURRENT_FORMAT, RELEASES
from support.resp import ReplyError
from support.tiering import segments
from support.waiting import wait_until

FIXTURES = Path(__file__).parent / "fixtures"
ARCHIVES = sorted(FIXTURES.glob("format*/*.tar.xz"))
assert {archive.parent.name for archive in ARCHIVES} == {f"format{release}" for release in RELEASES}


def start(node):
    node.spawn().wait_until_ready(120)


def expected_content(packed):
    return json.loads(packed.with_suffix("").with_suffix(".json").read_text())


def assert_indexes(node, expected):
    if any(name.startswith("index ") for name in expected):
        for name in ("snapshot", "tail"):
            check_indexes(node, name)


def open_archive(make_node, archive, **settings):
    node = make_node(storage__segment_size="1MiB", **settings)
    directory = Path(node.settings["node.data_dir"]) / f"node-{node.settings['discovery.bind_port']}"
    shutil.unpack_archive(archive, directory)
    start(node)
    return node


def assert_families(node, rules):
    """The node lists these rules, and routes new keys by them."""
    assert family_rules(node) == rules
    with node.client() as client:
        for rule in rules:
            before = client.info("stats")["cross_shard_transactions"]
            client.delete(*(f"{prefix}new:{number}" for prefix in rule["prefixes"] for number in range(20)))
            spans_shards = client.info("stats")["cross_shard_transactions"] > before
            assert spans_shards == (rule["placement"] == "spread"), rule


@pytest.mark.quick
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_released_data_opens_with_equal_content(make_node, archive):
    expected = expected_content(archive)
    rules = expected.pop("families", [])
    node = open_archive(make_node, archive)
    assert content(node) == expected
    assert_indexes(node, expected)

    for name in ("snapshot", "tail"):
        with node.connect() as connection:
            call = connection.call
            wait_until(lambda it=connection: format_of(it) == CURRENT_FORMAT, "the current format starts")
            assert call("EVALSHA", hashlib.sha1(f"return '{name}'".encode()).hexdigest(), 0) == name.encode()
            assert call("FCALL", name, 1, f"{name}:calls") == 2
            expected[f"0/{name}:calls"] = ["string", -1, "2"]
            assert call("AUTH", name, f"{name}-password") == "OK"
            with pytest.raises(ReplyError, match="NOPERM"):
                call("DEL", f"{name}:calls")
    assert_families(node, rules)

    # The directory now holds both formats.
    node.kill()
    start(node)
    assert content(node) == expected
    assert_indexes(node, expected)
    assert_families(node, rules)


@pytest.mark.quick
def test_released_cold_values_stay_on_disk_with_tiering(make_node):
    """The test above opens the same directory without tiering, which loads them."""
    archive = FIXTURES / "format4/tiered.tar.xz"
    expected = expected_content(archive)
    del expected["families"]
    node = open_archive(make_node, archive, tiering__disk_limit="256MiB")
    for _ in range(2):
        assert node.client().info("tiering")["tiering_cold_keys"] >= len(COLD_KINDS) and segments(node)
        assert content(node) == expected
        assert_indexes(node, expected)
        # The next start loads a snapshot of this version, which refers to the released segments.
        assert node.client().save()
        node.kill()
        start(node)


def test_the_shards_that_format_1_wrote_are_resized(make_node):
    archive = FIXTURES / "format1/shards-4.tar.xz"
    node, expected = open_archive(make_node, archive), expected_content(archive)
    for shards in 5, 2:
        resize(node, shards)
        assert content(node) == expected
    # Replay starts from the snapshots of format 1.
    node.kill()
    start(node)
    assert content(node) == expected


@pytest.mark.parametrize("release", RELEASES[1:])
def test_transactions_that_a_release_left_prepared_end_alike_on_all_shards(make_node, release):
    check_recovered_transactions(open_archive(make_node, FIXTURES / f"format{release}/shards-4.tar.xz"))


@pytest.mark.quick
@pytest.mark.parametrize("packed", sorted(FIXTURES.glob("archives/*.tar.xz")), ids=lambda path: path.name)
def test_the_archive_of_a_continuous_backup_is_restored(node, tmp_path, packed):
    shutil.unpack_archive(packed, tmp_path / "fixture")
    archive = Archive(tmp_path / "fixture/archive", key_file=tmp_path / "fixture/key")
    assert archive.run("backup", "verify", "--json")["faults"] == []
    archive.restore(node)
    expected = expected_content(packed)
    assert content(node) == expected
    assert_indexes(node, expected)
