"""Wrong wall clocks."""

import struct
import time
from datetime import UTC, datetime

import pytest

from support.archive import Archive, backup_status, seconds_of, wait_for_point
from support.preload import build_library
from support.waiting import wait_until
from support.web import metrics
from test_placement import ask

HOUR = 3600
SESSIONS = [f"session:{number}" for number in range(1000)]


@pytest.fixture
def clock_of(tmp_path):
    """Gives a node a clock of its own before it starts. Returns the function that sets its offset in seconds."""
    library = build_library("wrong_clock", tmp_path)

    def install(node):
        path = node.folder / "offset"
        path.write_bytes(bytes(8))
        node.enter = ["env", f"LD_PRELOAD={library}", f"CLOCK_OFFSET_FILE={path}"]

        def set_offset(seconds):
            with path.open("r+b") as file:
                file.write(struct.pack("q", seconds))

        return set_offset

    return install


def assert_right_time(node):
    client = node.client()
    assert client.set("later", 1, exat=int(time.time()) + HOUR)
    assert client.exists("later", *SESSIONS) == len(SESSIONS) + 1
    assert abs(client.time()[0] - time.time()) < 60
    assert int(client.client_info()["idle"]) < 60
    assert abs(client.ttl("later") - HOUR) < 60
    assert abs(int(client.eval("return redis.call('TIME')[1]", 0)) - time.time()) < 60


@pytest.mark.parametrize(("offset", "side"), [(2 * HOUR, "ahead of"), (-2 * HOUR, "behind")])
def test_one_wrong_clock_of_three_expires_nothing_and_is_named(make_cluster, clock_of, offset, side):
    cluster = make_cluster(3)
    clocks = {node: clock_of(node) for node in cluster.nodes}
    first = cluster.start().wait_until_led().leader()
    second, third = cluster.others(first)
    first.client().eval(f"for _, key in ipairs(KEYS) do redis.call('SET', key, 1, 'EX', {HOUR}) end", 1000, *SESSIONS)

    def wait_for_warnings(*nodes):
        expected = [f"the clock of {cluster.name(node)} is 7200 s {side} those of the other nodes" for node in nodes]
        for node in cluster.running():
            cluster.wait_for(lambda it: [text.split(";")[0] for text in it["warnings"]] == expected, "named", node=node)

    # The leader's clock jumps just before a write.
    clocks[first](offset)
    assert_right_time(first)
    wait_for_warnings(first)
    clocks[first](0)
    wait_for_warnings()

    # A follower starts with a wrong clock, and leads once only one right clock is left.
    cluster.stop(second)
    clocks[second](offset)
    second.start()
    cluster.wait_until_ok()
    wait_for_warnings(second)
    assert round(metrics(second)["piccolo_clock_error_seconds"]) == offset
    assert metrics(third)["piccolo_clock_error_seconds"] == 0
    first.kill()
    cluster.wait_until_led()
    ask(second, "shard", "lead", "0", cluster.name(second))
    wait_until(lambda: cluster.leader() is second, "it leads")
    assert_right_time(second)


@pytest.mark.parametrize(("size", "shards", "restarts"), [(1, 1, False), (1, 1, True), (1, 4, False), (3, 4, False)])
def test_the_time_follows_clocks_that_are_corrected(make_cluster, clock_of, size, shards, restarts):
    cluster = make_cluster(size, cluster__shards=shards)
    clocks = [clock_of(node) for node in cluster.nodes]
    node = cluster.start().wait_until_led().nodes[0]
    client, expired = node.client(), [f"short:{number}" for number in range(20_000)]
    for keys, ttl in (SESSIONS, 3 * HOUR), (expired, HOUR):
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.set(key, 1, ex=ttl)
        pipeline.execute()

    def set_clocks(offset):
        for clock in clocks:
            clock(offset)

    set_clocks(2 * HOUR)
    client.mset({f"written:{number}": 1 for number in range(20)})
    if restarts:
        node.kill()
    set_clocks(0)
    client = (node.start() if restarts else node).client()

    # The very next writes have the right time, also across shards.
    pipeline, later = client.pipeline(), [f"later:{number}" for number in range(20)]
    for key in later:
        pipeline.set(key, 1, exat=int(time.time()) + HOUR)
    pipeline.execute()
    assert_right_time(node)
    client.save()
    cluster.stop(node)
    cluster.restart(node).wait_until_ready()
    cluster.wait_until_led()
    client = node.client()
    assert (client.exists(*later), client.exists(*expired)) == (20, 0)
    assert abs(client.ttl(SESSIONS[0]) - 3 * HOUR) < 60
    assert ask(node, "verify").returncode == 0


def test_restore_points_have_the_right_dates_after_one_in_the_future(make_node, clock_of, tmp_path):
    archive = Archive(tmp_path / "archive")
    node, target = make_node(**archive.settings), make_node().start()
    clock = clock_of(node)
    clock(30 * 24 * HOUR)
    node.start().client().set("state", "old")
    wait_until(lambda: (backup_status(node) or {}).get("newest_point_unix_ms"), "there is a point", 60, interval=0.1)
    clock(0)
    node.client().set("state", "new")
    wait_until(lambda: backup_status(node)["newest_point_unix_ms"] < time.time() * 1000, "it is dated now", 30, interval=0.1)
    mistake = datetime.now(UTC).isoformat()
    node.client().flushall()
    node.client().set("state", "newest")
    wait_for_point(node)
    [flush] = archive.list()["flushes"]
    assert abs(seconds_of(flush["time"]) - seconds_of(mistake)) < 5
    for words, state in (["--at", mistake], "new"), (["--at", "0s ago"], "newest"), ([], "newest"):
        archive.restore(target, "--flush", *words)
        assert target.client().get("state") == state
    assert archive.run("backup", "verify", "--json")["faults"] == []
