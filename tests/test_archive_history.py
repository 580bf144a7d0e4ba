"""Which entries the archive of a continuous backup takes: after a fork, through an upgrade, and of idle or slow shards."""

import shutil
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from statistics import median_low
from threading import Event

import pytest

from support.archive import Archive, wait_for_point
from support.releases import PREVIOUS
from test_continuous_backup import after
from test_cuts import repeating
from test_upgrade import NEW, start, switch, wait_for_current_format

QUICK = {"backup.interval_seconds": 1}


def bases(archive):
    return len(list(archive.folder.rglob("*-base-*-0")))


@pytest.mark.parametrize("writes", [1, 5], ids=["same index", "longer log"])
def test_each_point_keeps_its_history_when_a_copy_and_its_original_take_turns(make_node, tmp_path, writes):
    archive, expected = Archive(tmp_path / "archive"), {}
    node = make_node(**archive.settings, **QUICK)

    def run(word, times=1):
        client = node.start().client()
        for _ in range(times):
            client.rpush("words", word)
        wait_for_point(node)
        expected[archive.list()["points"][-1]] = client.lrange("words", 0, -1)
        assert node.stop() == 0

    def swap():
        data.rename(tmp_path / "swapped")
        (tmp_path / "other").rename(data)
        (tmp_path / "swapped").rename(tmp_path / "other")

    run("common")
    data = node.data
    shutil.copytree(data, tmp_path / "other")
    run("before")
    assert bases(archive) == 1
    swap()
    run("after", writes)
    swap()
    run("again")
    target = make_node().start()
    for point, words in expected.items():
        archive.restore(target, "--flush", "--at", after(point))
        assert target.client().lrange("words", 0, -1) == words
    assert (bases(archive), archive.run("backup", "verify", "--json")["faults"]) == (3, [])


def test_the_archive_of_a_release_continues_through_an_upgrade(make_cluster, make_node, released, tmp_path):
    archive, points = Archive(tmp_path / "archive"), []
    cluster = start(make_cluster, released(PREVIOUS), cluster__shards=2, **archive.settings)

    def write(node):
        node.client().mset(dict.fromkeys(["{a}step", "{b}step"], len(points)))
        wait_for_point(node)
        points.append(archive.list()["points"][-1])

    def stored():
        return sorted(path.name for path in archive.folder.glob("points/*/*"))

    # While the release starts, two leaders of shard 0 may each upload bases and a point.
    wait_for_point(cluster.nodes[0])
    first = stored()[-1]
    for node in cluster.nodes:
        write(node)
        switch(cluster, node, NEW)
    wait_for_current_format(cluster)
    write(cluster.nodes[0])
    target = make_node().start()
    for step, point in enumerate(points):
        archive.restore(target, "--flush", "--at", after(point))
        assert target.client().mget("{a}step", "{b}step") == [str(step)] * 2
    # The log of each shard has no gap.
    oldest = {name.split("-")[1] for name in stored() if name >= first}
    assert len(oldest) == 1 and all(path.name[:13] <= first[:13] for path in archive.folder.rglob("*-base-*"))
    assert archive.run("backup", "verify", "--json")["faults"] == []


def test_only_the_shards_that_change_upload_their_logs(make_cluster, tmp_path):
    archive, stop = Archive(tmp_path / "archive"), Event()
    cluster = make_cluster(3, cluster__shards=16, **archive.settings, **QUICK).start().wait_until_balanced()
    node = cluster.nodes[0]
    wait_for_point(node)

    def write(key):
        with node.connect() as connection:
            while not stop.is_set():
                connection.call("INCR", key)

    with ThreadPoolExecutor(8) as pool:
        writers = pool.map(write, ["a", "b"] * 4)
        try:
            wait_for_point(node)
            before = set(archive.folder.rglob("*-log-*"))
            for _ in range(4):
                wait_for_point(node)
        finally:
            stop.set()
        list(writers)
    # An election or an overdue point adds entries to idle shards too.
    uploads = {(path.name[:13], path.parent.name) for path in set(archive.folder.rglob("*-log-*")) - before}
    assert median_low(Counter(time for time, _ in uploads).values()) == 2


SLOW_SCRIPT = "for _ = 1, tonumber(ARGV[1]) do end redis.call('incr', KEYS[1])"


@pytest.mark.parametrize(("keys", "busy_after_ms"), [("aaaccc", 60_000), ("a", 200)], ids=["queues", "BUSY"])
def test_slow_scripts_do_not_starve_the_points(make_node, tmp_path, keys, busy_after_ms):
    archive = Archive(tmp_path / "archive")
    node = make_node(cluster__shards=4, **archive.settings, **QUICK).start()
    client = node.client(socket_timeout=120)
    client.config_set("busy-reply-threshold", busy_after_ms)
    wait_for_point(node)

    def run_script(key, loops):
        start = time.monotonic()
        client.eval(SLOW_SCRIPT, 1, key, loops)
        return time.monotonic() - start

    # A request gets BUSY, or waits behind several scripts of 0.8 s: for longer than writes may pause.
    loops = int(0.8 * 5_000_000 / min(run_script("trial", 5_000_000) for _ in range(3)))
    scripts = [lambda _, key=key: run_script(key, loops) for key in keys]
    with repeating(lambda _: client.incr("b"), *scripts) as completed:
        acknowledged = Counter()
        for key, count in zip("b" + keys, completed, strict=True):
            acknowledged[key] += count
        wait_for_point(node)
        point = archive.list()["points"][-1]
    target = make_node().start()
    archive.restore(target, "--at", after(point))
    assert Counter({key: int(target.client().get(key)) for key in acknowledged}) >= acknowledged
