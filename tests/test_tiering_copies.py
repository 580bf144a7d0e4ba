"""Exports, backups, rescues and resizes of data on disk. The commands that replay it have less memory than its size."""

import hashlib
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import chain

import pytest

from support import value_types
from support.archive import EACH_SECOND, Archive, wait_for_point
from support.content import content
from support.node import binary, environment
from support.sizes import FULL
from support.tiering import COLD, MIB, pipelined, segments, tiered, value, wait_until_spilled
from support.waiting import wait_until
from test_dumps import address
from test_verify import verify

JOBS = 100_000 if FULL else 2000
BACKLOG_BYTES = 3 * 2048 * JOBS
ROOMY = tiered(memory_mib=64 if FULL else 8, disk_mib=4096)
CAP = ["prlimit", f"--data={(256 if FULL else 128) * MIB}"]
"""A command takes an eighth of this for its limit."""
capped = pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")


def piccolo(*words, code=0, cap=(), **variables):
    words = [*cap, binary(), *map(str, words)]
    done = subprocess.run(words, env=environment(**variables), capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def write_every_type(node):
    value_types.write(node, chain(*value_types.ARRAYS, *value_types.MODULES))
    calls = [("SELECT", 1), ("SET", "c:empty", ""), ("SET", "c:long", value(0, 700_000), "PXAT", 4102444800000)]
    for count, size in (3, 10), (200, 300), (600, 100):
        elements = [value(number, size).hex() for number in range(count)]
        calls += [("RPUSH", f"c:list{count}", *elements), ("SADD", f"c:set{count}", *elements)]
        pairs = [word for pair in enumerate(elements) for word in pair]
        calls += [("HSET", f"c:hash{count}", *pairs), ("ZADD", f"c:zset{count}", *pairs)]
        calls += [("XADD", f"c:stream{count}", "*", "field", element) for element in elements]
    list(pipelined(node, calls))


def every_type(node):
    """Without `radix-tree-keys`, which an export changes."""
    with node.connect() as connection:
        connection.call("SELECT", 1)
        streams = {key: connection.call("XRANGE", key, "-", "+") for key in connection.call("KEYS", "c:stream*")}
    return value_types.content(node), streams, content(node, "c:[^s]*"), content(node, "c:set*")


def produce(node, numbers):
    """A list, a stream and keys, all in slot 15495."""

    def calls():
        for number in numbers:
            job = value(number)
            yield from [("RPUSH", "{a}list", job), ("XADD", "{a}stream", number + 1, "f", job)]
            yield "SET", f"{{a}}{number}", job

    assert not any(isinstance(reply, Exception) for reply in pipelined(node, calls()))


def check_backlog(node, count):
    with node.connect(timeout=60) as connection:
        call = connection.call
        assert [call("LLEN", "{a}list"), call("XLEN", "{a}stream"), call("DBSIZE") - 2] == [count] * 3
        for first in range(0, count, 100):
            numbers = range(first, min(count, first + 100))
            jobs = list(map(value, numbers))
            assert call("LRANGE", "{a}list", first, first + 99) == jobs
            assert [it[1][1] for it in call("XRANGE", "{a}stream", first + 1, first + 100)] == jobs
            assert call("MGET", *(f"{{a}}{number}" for number in numbers)) == jobs


def files_of(directory):
    return {path: path.is_file() and hashlib.sha256(path.read_bytes()).digest() for path in directory.rglob("*")}


@pytest.mark.quick
def test_every_cold_type_is_exported_restored_and_rescued(make_node, node, tmp_path):
    source, archive = make_node(cluster__shards=2).start(**COLD), Archive(tmp_path / "archive")
    write_every_type(source)
    expected = every_type(source)
    wait_until_spilled(source, MIB)
    source.client().save()
    source.stop()
    source.settings |= archive.settings | EACH_SECOND
    wait_for_point(source.start(**COLD))

    def check(*words):
        piccolo(*words, "--address", address(node))
        assert every_type(node) == expected
        node.client().flushall()

    piccolo("export", tmp_path / "dump.rdb", "--address", address(source))
    check("import", tmp_path / "dump.rdb")
    check("import", address(source), "--rescue")
    source.kill()
    before = files_of(source.data)
    check("import", source.data)
    assert files_of(source.data) == before
    # As replicas are set aside.
    for path in (source.data / "snapshots").glob("*.snap"):
        shutil.copytree(source.data / "values", tmp_path / "aside" / f"{path.stem}.values")
        shutil.copy(path, tmp_path / "aside")
    shutil.rmtree(source.data)
    check("import", tmp_path / "aside")
    check("restore", archive.url)
    assert "0 faults" in archive.run("backup", "verify")


def test_every_cold_type_is_resized_and_exported_through_another_node(make_cluster, node, tmp_path):
    cluster = make_cluster(4)
    for member in cluster.nodes:
        member.spawn(**COLD)
    for member in cluster.nodes:
        member.wait_until_ready(60)
    first = cluster.wait_until_ok().nodes[0]
    write_every_type(first)
    expected = every_type(first)
    for shards in 3, 1:
        piccolo("shard", "resize", shards, "--address", address(first))
        assert every_type(first) == expected
        assert verify(cluster.wait_until_ok().nodes[0])[0] == 0
    # One of them has no replica.
    for member in cluster.nodes:
        piccolo("export", tmp_path / "dump.rdb", "--replace", "--address", address(member))
        node.client().flushall()
        piccolo("import", tmp_path / "dump.rdb", "--address", address(node))
        assert every_type(node) == expected


def test_a_damaged_value_stops_an_export_a_resize_and_a_rescue(make_node, node, tmp_path):
    source = make_node().start(**COLD)
    source.client().set("{a}rotten", "x" * 5000)
    wait_until_spilled(source, 5000)
    source.client().set("later", "y" * 5000)
    wait_until_spilled(source, 10_000)
    source.client().save()
    source.stop()
    for path in segments(source):
        path.write_bytes(path.read_bytes().replace(b"xxxx", b"xxzx", 1))
    text = "key '{a}rotten' is damaged"
    assert text in piccolo("import", source.data, "--address", address(node), code=1)
    piccolo("export", tmp_path / "dump.rdb", "--address", address(source.start(**COLD)), code=1)
    source.wait_for_text(text)
    assert not (tmp_path / "dump.rdb").exists() and node.client().dbsize() == 0
    with ThreadPoolExecutor() as pool:
        resize = pool.submit(piccolo, "shard", "resize", 8, "--address", address(source))
        try:
            wait_until(lambda: text in source.client().execute_command("PICCOLO", "STATUS"), "the move stops", 60)
        finally:
            source.client().delete("{a}rotten")
        resize.result()
    assert source.client().keys() == ["later"]


@capped
@pytest.mark.heavy
def test_a_backlog_is_restored_and_rescued_through_temporary_files(make_node, tmp_path):
    archive, scratch = Archive(tmp_path / "archive"), tmp_path / "scratch"
    source, target = make_node(**ROOMY, **archive.settings, **EACH_SECOND).start(), make_node(**ROOMY).start()
    produce(source, range(JOBS // 2))
    source.client().save()
    produce(source, range(JOBS // 2, JOBS))
    wait_for_point(source)
    source.kill()
    for directory, cause in (scratch, "No such file"), ("/dev/shm", "it is a tmpfs"):
        output = piccolo("backup", "verify", archive.url, code=1, cap=CAP, TMPDIR=str(directory))
        assert cause in output and "set TMPDIR" in output
    assert "0 faults" in piccolo("backup", "verify", archive.url, cap=CAP)
    dump, at = tmp_path / "dump.rdb", ("--address", address(target))
    for words in ("restore", archive.url), ("import", source.data), ("import", dump):
        target.client().flushall()
        piccolo(*words, *at, cap=CAP)
        check_backlog(target, JOBS)
        piccolo("export", dump, "--replace", "--flavor", "redis-8", *at, cap=CAP)


def test_a_busy_slot_that_exceeds_memory_moves(make_node):
    node, count = make_node(cluster__shards=2, **ROOMY).start(), JOBS
    produce(node, range(count))
    wait_until_spilled(node, BACKLOG_BYTES // 4)
    before = peak = node.client().info("memory")["used_memory"]
    with ThreadPoolExecutor() as pool:
        resize = pool.submit(piccolo, "shard", "resize", 1, "--address", address(node))

        def work():
            nonlocal count, peak
            produce(node, [count])
            count, peak = count + 1, max(peak, node.client().info("memory")["used_memory"])
            return resize.done()

        wait_until(work, "the resize ends", 600, interval=0.05)
        resize.result()
    assert peak < before + 8 * MIB + BACKLOG_BYTES // 8
    node.kill()
    check_backlog(node.start(), count)
