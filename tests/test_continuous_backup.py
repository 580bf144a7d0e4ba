"""Continuous backup: what `piccolo restore` brings back after faults, and what an operator is told about the archive."""

import itertools
import os
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from threading import Event

import pytest

from support.archive import CREDENTIALS, Archive, S3Server, backup_status, seconds_of, wait_for_point
from support.keys import assert_same, fill
from support.node import run
from support.resp import Closed, Connection, ReplyError
from support.sizes import FULL
from support.waiting import wait_until
from support.web import metrics
from test_recovery import copy_directory

ACCOUNTS = [f"account:{number}" for number in range(20)]
LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 42 end)"


@pytest.fixture
def s3(tool, tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    server = S3Server(tool("PICCOLO_RCLONE"), tmp_path / "s3")
    yield server
    server.kill()


@pytest.fixture
def key_file(tmp_path):
    (tmp_path / "key").write_text("0123456789abcdef" * 4 + "\n")
    return tmp_path / "key"


def transfer(cluster, number, stop):
    """Moves money between shards until it is stopped. `clock` gets the time of each transfer."""
    for step in itertools.takewhile(lambda _: not stop.wait(0.005), itertools.count(number)):
        address = cluster.addresses()[step % len(cluster.nodes)]
        with suppress(Closed, OSError, ReplyError), Connection(address) as connection:
            for at in range(step, step + 20):
                connection.call("MULTI")
                connection.call("DECRBY", ACCOUNTS[at % 20], at)
                connection.call("INCRBY", ACCOUNTS[at * 7 % 19], at)
                connection.call("SET", "clock", str(time.time()))
                connection.call("EXEC")


def after(point):
    return datetime.fromtimestamp(seconds_of(point) + 0.002, UTC).isoformat()


def test_every_point_has_the_total_through_kills_a_resize_and_the_loss_of_all_disks(s3, make_cluster, make_node, key_file):
    archive = s3.archive(key_file=key_file)
    cluster = make_cluster(3, cluster__shards=2, **archive.settings)
    cluster.start().nodes[0].client().mset(dict.fromkeys(ACCOUNTS, 1000) | {"history": "long"})
    funded, stop = time.time(), Event()
    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(transfer, cluster, number, stop) for number in range(3)]
        try:
            wait_for_point(cluster.nodes[0])
            mistake = datetime.now(UTC).isoformat()
            # Every point still has the total, but only earlier ones have `history`.
            cluster.nodes[0].client().pipeline().flushall().mset(dict.fromkeys(ACCOUNTS, 1000)).execute()
            # The first one runs the backup.
            for shard in 0, 1:
                leader = cluster.leader(shard)
                leader.kill()
                wait_for_point(cluster.others(leader)[0])
                cluster.restart(leader)
                cluster.wait_until_ok()
            address = "{}:{}".format(*cluster.client_address(cluster.nodes[0]))
            for shards in 4, 3:
                cluster.wait_until_led()
                done = run("shard", "resize", shards, "--address", address, cwd="/", timeout=120)
                assert done.returncode == 0, done
                wait_for_point(cluster.nodes[0])
            client = cluster.nodes[0].client()
            # The worst moment is just before the next point.
            archived = backup_status(cluster.nodes[0])["newest_point_unix_ms"] / 1000
            wait_until(lambda: float(client.get("clock")) > archived + 4.5, "a point is nearly due", 60)
            ended = float(client.get("clock"))
            for node in cluster.nodes:
                node.kill()
                node.wipe()
        finally:
            stop.set()
    for client in clients:
        client.result()

    listed, target = archive.list(), make_node(cluster__shards=5).start()
    # The spacing of 10 s is a matter of speed, so only the full run asks for it.
    longest = max((seconds_of(gap["to"]) - seconds_of(gap["from"]) for gap in listed["gaps"]), default=0)
    assert longest <= (0 if FULL else 30) and len(listed["flushes"]) == 1, listed
    archive.restore(target, "--at", mistake)
    assert target.client().get("history") == "long"
    points = [point for point in listed["points"] if seconds_of(point) > funded]
    assert len(points) >= 5
    for point in points:
        assert point in archive.restore(target, "--flush", "--at", after(point))
        assert sum(map(int, target.client().mget(ACCOUNTS))) == 20_000, point
        assert float(target.client().get("clock") or 0) <= seconds_of(point) + 0.001
    assert ended - float(target.client().get("clock")) < 15 and target.client().get("history") is None
    assert archive.run("backup", "verify", "--json")["faults"] == []
    assert not any(b"account:" in path.read_bytes() for path in archive.folder.rglob("*") if path.is_file())


def test_a_flushall_is_undone(make_node, make_redis, tmp_path):
    archive = Archive(tmp_path / "archive")
    node = make_node(cluster__shards=3, **archive.settings).start()
    expected, source = make_redis().client(), node.client(decode_responses=False)
    wait_for_point(node)
    for client in expected, source:
        fill(client, 2000)
        for key in "expires", "hash":
            client.expireat(key, 4_000_000_000)
    source.function_load(LIBRARY)
    source.config_set("maxmemory-policy", "allkeys-lru")
    source.acl_setuser("app", enabled=True, passwords="+its own", commands=["+@all"], keys="*")
    node.client(db=3).mset({"elsewhere": 3, "": "unnamed"})
    wait_for_point(node)
    mistake = datetime.now(UTC).isoformat()
    source.eval("return redis.call('flushall')", 0)
    source.mset({"key:1": "newer", "only later": 1})
    wait_for_point(node)

    (flush,) = archive.list()["flushes"]
    assert flush["databases"] == [0, 3] and 0 <= seconds_of(flush["time"]) + 0.001 - seconds_of(mistake) < 5
    assert f"--at {flush['time']}" in archive.run("backup", "list")
    target = make_node().start()
    archive.restore(target, "--at", mistake)
    assert_same(expected, target.client(decode_responses=False))
    assert target.client(db=3).get("elsewhere") == "3"
    assert target.client(username="app", password="its own").fcall("f", 0) == 42
    assert target.client().config_get("maxmemory-policy") == {"maxmemory-policy": "allkeys-lru"}

    # Into the cluster itself, which has been written to since.
    at = "--at", flush["time"]
    assert "has 2 keys, so nothing was restored" in archive.restore(node, *at, code=1)
    archive.restore(node, *at, "--keep", "--match", "key:1*", code=3)
    assert source.mget("key:1", "key:10", "key:2") == [b"newer", b"value 10", None]
    archive.restore(node, *at, "--keep", "--match", "*", code=3)
    assert node.client(db=3).get("") == "unnamed"
    assert "is in the future" in archive.restore(node, "--at", "2100-01-01T00:00:00Z", "--flush", code=1)
    archive.restore(node, *at, "--replace")
    assert source.mget("key:1", "key:2", "only later") == [b"value 1", b"value 2", b"1"]
    archive.restore(node, *at, "--flush")
    assert_same(expected, source)

    file = tmp_path / "dump.rdb"
    archive.run("restore", *at, "--to", file, "--match", "s*")
    assert "exists" in archive.run("restore", "--to", file, code=1)
    loaded = make_redis("--dir", tmp_path).client()
    assert sorted(loaded.keys()) == [b"set", b"sorted", b"stream"] and loaded.xlen("stream") == 299
    assert "its oldest is" in archive.run("restore", "--at", "1h ago", "--to", file, "--replace", code=1)


def test_a_time_in_a_gap_restores_the_point_before_it_and_exits_3(make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    node, target = make_node(**archive.settings, backup__interval_seconds=1).start(), make_node().start()
    node.client().set("city", "Oslo")
    wait_for_point(node)
    node.kill()
    newest = seconds_of(archive.list()["points"][-1])
    at = "--at", datetime.fromtimestamp(newest + 11, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    wait_until(lambda: time.time() > newest + 1.1, "that time is less than 10 s ahead")
    assert "writes in between are missing" in archive.restore(target, *at, code=3)
    assert target.client().get("city") == "Oslo"
    archive.run("restore", *at, "--to", tmp_path / "dump.rdb", code=3)


def test_a_damaged_or_missing_object_is_named(make_node, tmp_path, key_file):
    archive = Archive(tmp_path / "archive", key_file=key_file)
    node, target = make_node(**archive.settings).start(), make_node().start()
    for step in range(3):
        node.client().set("step", step)
        wait_for_point(node)
    node.stop()
    target.client().set("own", 1)
    base, (log, *_), (*_, point) = (sorted(archive.folder.rglob(it)) for it in ("*-base-*", "*-log-*", "points/*/*"))
    for path in base[0], log, point:
        name, whole = str(path.relative_to(archive.folder)), path.read_bytes()
        path.write_bytes(whole[:50] + bytes([whole[50] ^ 1]) + whole[51:])
        assert f"{name}: it is damaged" in archive.run("backup", "verify", code=3)
        assert f"{name}: it is damaged" in archive.restore(target, "--flush", code=1)
        path.write_bytes(whole)
    for path, named in (base[0], base[0].name), (log, "-".join(log.name.split("-")[-2:])):
        moved = path.rename(tmp_path / "moved")
        assert f"{named} is missing" in archive.run("backup", "verify", code=3)
        assert f"{named} is missing" in archive.restore(target, "--flush", code=1)
        moved.rename(path)
    before_last, at = sorted(archive.folder.glob("points/*/*"))[-2], after(archive.list()["points"][-2])
    moved, named = before_last.rename(tmp_path / "moved"), before_last.name.split("-")[0] + "-* is missing"
    assert named in archive.run("backup", "verify", code=3)
    assert named in archive.restore(target, "--flush", "--at", at, code=1)
    moved.rename(before_last)
    assert "no key file is given" in Archive(archive.folder).restore(target, "--flush", code=1)
    assert "no point can be read" in Archive(archive.folder).run("backup", "verify", code=1)
    assert "has no restore points" in Archive(tmp_path / "nothing").run("backup", "list", code=1)
    assert target.client().keys() == ["own"]
    archive.restore(target, "--flush")
    assert target.client().mget("step", "own") == ["2", None]


def test_a_frozen_or_absent_store_stops_no_write_and_leaves_no_gap(s3, make_node):
    archive = s3.archive()
    node = make_node(storage__segment_size="1MiB", **archive.settings).start()
    client, counter = node.client(socket_timeout=10), itertools.count(1)
    wait_for_point(node)

    def write_until(is_done, what):
        def write():
            client.set("filler", os.urandom(30_000))
            assert client.incr("count") == next(counter)
            return is_done(backup_status(node))

        wait_until(write, what, 60, interval=0.05)

    s3.process.send_signal(signal.SIGSTOP)
    write_until(lambda it: it["age_seconds"] >= 11, "the newest point gets old")
    # The snapshot would let the node drop its log.
    client.save()
    s3.kill()
    write_until(lambda it: it["error"], "the status shows the error")
    assert metrics(node)["piccolo_backup_age_seconds"] >= 11 and metrics(node)["piccolo_backup_failing"] == 1
    s3.start()
    wait_for_point(node)
    assert backup_status(node)["error"] is None and archive.list()["gaps"] == []
    assert len(list(archive.folder.rglob("*-base-*-0"))) == 1
    target = make_node().start()
    archive.restore(target)
    assert target.client().get("count") == client.get("count")


def test_the_log_is_bounded_while_the_store_is_gone(make_node, tmp_path):
    archive = Archive(tmp_path / "mount/archive")
    node = make_node(storage__segment_size="1MiB", **archive.settings).start()
    client = node.client()
    wait_for_point(node)
    away = (tmp_path / "mount").rename(tmp_path / "away")
    (tmp_path / "mount").write_text("no directory")
    for _ in range(200):
        client.set("filler", os.urandom(300_000))
    client.set("last", 1)

    def log_bytes():
        with suppress(FileNotFoundError):
            return sum(path.stat().st_size for path in node.data.rglob("*") if path.is_file())
        return float("inf")

    wait_until(lambda: log_bytes() < 40 << 20, "the node drops the log that it has kept", 60, interval=0.1)
    (tmp_path / "mount").unlink()
    away.rename(tmp_path / "mount")
    wait_for_point(node)
    node.wait_for_text("the backup continues from a new snapshot")
    target = make_node().start()
    archive.restore(target)
    assert target.client().get("last") == "1"
    assert archive.run("backup", "verify", "--json")["faults"] == []


def test_points_continue_after_a_shrink_while_the_store_is_frozen(s3, make_node):
    archive = s3.archive()
    node = make_node(cluster__shards=3, **archive.settings).start()
    wait_for_point(node)
    s3.process.send_signal(signal.SIGSTOP)
    node.client().mset(dict.fromkeys(ACCOUNTS, 1))
    wait_until(lambda: backup_status(node)["age_seconds"] >= 11, "cuts of three shards wait", 60, interval=0.1)
    done = run("shard", "resize", 2, "--address", "{}:{}".format(*node.redis_address), cwd="/", timeout=120)
    assert done.returncode == 0, done
    s3.process.send_signal(signal.SIGCONT)
    wait_for_point(node, 40)
    target = make_node().start()
    archive.restore(target)
    assert target.client().mget(ACCOUNTS) == ["1"] * len(ACCOUNTS)


@pytest.mark.quick
def test_an_archive_has_one_cluster_and_begins_again_if_it_is_emptied(make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    owner = make_node(**archive.settings).start()
    owner.client().set("whose", "owner")
    wait_for_point(owner)
    other = make_node(**archive.settings).start()
    other.client().set("whose", "other")
    wait_until(lambda: "is the archive of cluster" in ((backup_status(other) or {}).get("error") or ""), "it is refused")
    other.stop()
    shutil.rmtree(archive.folder.rename(tmp_path / "old"))
    wait_for_point(owner)
    target = make_node().start()
    archive.restore(target)
    assert target.client().get("whose") == "owner"


def test_a_clone_that_cannot_reach_its_original_stays_out_of_the_archive(make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    original = make_node(node__name="n1", discovery__secret="that of production", **archive.settings).start()
    original.client().set("whose", "original")
    wait_for_point(original)
    # With another secret, it does not find its original.
    clone = make_node(discovery__secret="that of a restore drill", **archive.settings)
    copy_directory(original, clone)
    assert clone.start().client().set("whose", "clone", get=True) == "original"
    wait_until(lambda: "so one is a copy" in ((backup_status(clone) or {}).get("error") or ""), "it is refused", 60)
    original.kill()
    wait_for_point(original.start())
    target = make_node().start()
    for point in archive.list()["points"]:
        archive.restore(target, "--flush", "--at", after(point))
        assert target.client().get("whose") != "clone"


@pytest.mark.parametrize("slip", ["directory", "key", "url"])
def test_a_node_with_another_archive_is_reported(make_cluster, tmp_path, key_file, slip):
    cluster = make_cluster(3, **Archive(tmp_path / "archive").settings).start()
    wait_for_point(cluster.nodes[0])
    odd, sound = cluster.others(cluster.leader())
    odd.stop()
    changed, expected = {
        "directory": ({"backup.url": f"file://{tmp_path}/own"}, "one place that all nodes share"),
        "key": ({"backup.key_file": str(key_file)}, "not encrypted, but a key file is given"),
        "url": ({}, "has no backup.url"),
    }[slip]
    odd.settings = {key: value for key, value in odd.settings.items() if key != "backup.url" or changed} | changed
    cluster.restart(odd)
    cluster.wait_for(lambda it: any(expected in text for text in it["warnings"]), "the status warns", node=sound)


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("backup.url=/var/backups", "expected s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH"),
        ("backup.retention_hours=0", "expected a number from 1"),
        ("backup.key_file=/dev/null", "openssl rand -hex 32"),
        ("backup.region=eu-west-1", "expected a backup.url that begins with s3://"),
    ],
)
def test_a_wrong_setting_is_refused(tmp_path, setting, expected):
    done = run("--check", "--set", f"backup.url=file://{tmp_path}/archive", "--set", setting, cwd=tmp_path)
    assert done.returncode == 2 and expected in done.stderr, done
    assert list(tmp_path.iterdir()) == []
