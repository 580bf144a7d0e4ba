"""Rotation of the continuous backup's key."""

import shutil
from datetime import UTC, datetime

import pytest

from support.archive import EACH_SECOND, Archive, backup_error, wait_for_point
from support.waiting import wait_until


@pytest.fixture
def keys(tmp_path):
    """Each file is one key, although they share a line."""
    for name in "old", "new":
        (tmp_path / name).write_text(f"{'0' * 64}\n{name * 20}\n")
    return tmp_path / "old", tmp_path / "new"


def test_points_continue_through_a_rotation_and_old_ones_restore(make_cluster, make_node, tmp_path, keys):
    (old, new), folder = keys, tmp_path / "archive"
    cluster = make_cluster(3, **Archive(folder, key_file=old).settings, **EACH_SECOND).start()
    cluster.nodes[0].client().set("restarts", 0)
    wait_for_point(cluster.nodes[0])
    before = datetime.now(UTC).isoformat()
    for key, other in (old, new), (new, old):
        archive = Archive(folder, key_file=key, other_key_file=other)
        for node in cluster.nodes:
            node.stop()
            node.settings |= archive.settings
            cluster.restart(node)
            cluster.wait_until_ok()
            node.client().incr("restarts")
            wait_for_point(node)
    target = make_node().start()
    for options, restarts in ([], "6"), (["--at", before], "0"):
        archive.restore(target, "--flush", *options)
        assert target.client().get("restarts") == restarts
    assert archive.run("backup", "verify", "--json")["faults"] == []
    assert len(list(folder.rglob("*-base-*"))) == 1
    for key in keys:
        assert "encrypted with another key" in Archive(folder, key_file=key).restore(target, "--flush", code=1)


def test_the_old_key_can_be_retired(make_node, tmp_path, keys):
    old, new = (Archive(tmp_path / "archive", key_file=key) for key in keys)
    node = make_node(**old.settings, **EACH_SECOND).start()
    node.client().set("kept", 1)
    wait_for_point(node)
    node.stop()
    node.settings |= new.settings
    wait_for_point(node.start("--set", f"backup.other_key_file={keys[0]}"))
    node.stop()
    # In time, retention deletes all but the owner's object.
    for name in "points", "data":
        shutil.rmtree(new.folder / name)
    wait_for_point(node.start())
    node.stop()
    target = make_node().start()
    new.restore(target)
    assert target.client().get("kept") == "1"
    assert new.run("backup", "verify", "--json")["faults"] == []

    node.settings |= old.settings
    node.start()
    wait_until(lambda: "encrypted with another key" in backup_error(node), "a node with the old key is refused")
