"""SAVE and its relatives take real snapshots, and a node takes one by itself when a replay would be slow."""

import contextlib
import os
import time

import pytest
import redis

from support.resp import Closed, ReplyError
from support.waiting import wait_until

FULL = os.environ.get("PICCOLO_FULL") == "1"


def snapshot_folder(node):
    return next(node.data.rglob("*.snap")).parent


def in_snapshots(node, text):
    try:
        return any(text.encode() in path.read_bytes() for path in node.data.rglob("*.snap"))
    except FileNotFoundError:  # A newer one has just replaced it.
        return in_snapshots(node, text)


@contextlib.contextmanager
def failing_snapshots(node):
    folder = snapshot_folder(node)
    away = folder.rename(node.folder / "away")
    yield
    away.rename(folder)


def replayed_entries(node):
    return node.wait_for_text("replayed the log")["entries"]


def persistence(client):
    return client.info("persistence")


def wait_for_background_save(client):
    wait_until(lambda: persistence(client)["rdb_bgsave_in_progress"] == 0, "the save has ended")
    return persistence(client)


@pytest.mark.parametrize("fsync, shards", [("always", 1), ("everysec", 4), ("never", 4)])
def test_save_leaves_nothing_to_replay(make_node, fsync, shards):
    node = make_node(storage__fsync=fsync, cluster__shards=shards).start()
    client = node.client()
    for key in range(30):
        client.eval(f"for i = 1, {40_000_000 if FULL else 10} do end return redis.call('incr', KEYS[1])", 1, key)
    assert client.save()
    assert persistence(client)["rdb_changes_since_last_save"] == 0
    node.kill()
    assert replayed_entries(node.start()) == 0
    assert node.client().mget(range(30)) == ["1"] * 30


@pytest.mark.parametrize("command", ["BGSAVE", "BGREWRITEAOF"])
def test_background_saves_are_reported(node, command):
    client = node.client()
    client.set("key", "in the snapshot")
    before = persistence(client)
    assert before["rdb_changes_since_last_save"] > 0
    wait_until(lambda: time.time() >= before["rdb_last_save_time"] + 1, "the next second")
    assert client.lastsave().timestamp() == before["rdb_last_save_time"]
    *_, during = client.pipeline().execute_command(command).execute_command(command).info("persistence").execute()
    for field in ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"):
        assert during[field] == 1
    after = wait_for_background_save(client)
    assert (after["rdb_saves"], after["rdb_last_bgsave_status"]) == (2, "ok")
    assert client.lastsave().timestamp() > before["rdb_last_save_time"]
    assert in_snapshots(node, "in the snapshot")


def test_failed_saves_are_reported_and_shutdown_saves(node):
    client = node.client()
    client.set("key", "value")
    with failing_snapshots(node):
        client.bgsave()
        info = wait_for_background_save(client)
        assert (info["rdb_last_bgsave_status"], info["aof_last_bgrewrite_status"]) == ("err", "err")
        for words in (["SAVE"], ["SHUTDOWN", "SAVE"]):
            with pytest.raises(redis.ResponseError, match="cannot create .*snapshot"):
                client.execute_command(*words)
        assert persistence(client)["rdb_saves"] == 0
    assert client.save()
    assert persistence(client)["rdb_last_bgsave_status"] == "ok"
    client.set("key", "the last value")
    with node.connect() as connection, pytest.raises(Closed):
        connection.call("SHUTDOWN", "SAVE")
    assert node.wait() == 0
    assert in_snapshots(node, "the last value")


def test_save_replaces_a_damaged_snapshot(node):
    client = node.client()
    client.set("key", "intact")
    client.save()
    [path] = node.data.rglob("*.snap")
    path.write_bytes(path.read_bytes().replace(b"intact", b"broken"))
    client.save()
    assert in_snapshots(node, "intact")


def test_save_through_a_follower_saves_every_node(make_cluster):
    cluster = make_cluster(3, cluster__shards=4, storage__fsync="never").start()
    asked, other = cluster.others(cluster.leader())
    with asked.connect() as connection:
        connection.call("SET", "key", "on all disks")
        assert connection.call("SAVE") == "OK"
        assert all(in_snapshots(node, "on all disks") for node in cluster.nodes)
        with failing_snapshots(other), pytest.raises(ReplyError, match=f"failed on node {other.info()['node_id']}"):
            connection.call("SAVE")
        other.kill()
        assert connection.call("SAVE") == "OK"


@pytest.mark.parametrize(
    "command",
    [("EVAL", "for i = 1, 2e6 do end", 0), ("SORT", "set", "ALPHA", "STORE", "list")],
    ids=["script", "sort"],
)
def test_expensive_commands_trigger_a_snapshot(node, command):
    client = node.client()
    client.sadd("set", *range(20_000))

    def work():
        client.pipeline().execute_command(*command).incr("calls").execute()
        return any(event["message"] == "made a snapshot" for event in node.log())

    wait_until(work, "a snapshot of a short log", seconds=30, interval=0)
    calls = client.get("calls")
    node.kill()
    assert replayed_entries(node.start()) < int(calls)
    assert node.client().get("calls") == calls
