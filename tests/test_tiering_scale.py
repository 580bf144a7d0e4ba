"""Nodes of 768 MiB hold 4 GiB. `PICCOLO_TIERING_MIB` sets another data size, and the rest scales with it. `-s` shows the figures."""

import os
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event

import pytest

from support.archive import Archive, wait_for_point
from support.memory_cap import MemoryCap, peak_of_run
from support.node import binary, environment, run
from support.programs import PROGRAMS
from support.resp import command
from support.sizes import FULL, full_only
from support.waiting import wait_until
from test_memory_limits import MIB, peak

pytestmark = pytest.mark.heavy

DATA = int(os.environ.get("PICCOLO_TIERING_MIB", "4096")) * MIB
MEMORY = DATA * 3 // 16
# No process fits into less. In smaller runs, maxmemory keeps the proportions.
CAP = max(MEMORY, 256 * MIB)
DISK = max(8 * DATA, 4096 * MIB)
VALUE = 2048
KEYS = DATA // VALUE
BATCH = 256
BACKLOG = 5 * MEMORY // VALUE // BATCH * BATCH
CLIENTS = 6
SECONDS = 120 + DATA // (4 * MIB)
OFFSETS = 16_777_213
POOL = random.Random(61).randbytes(OFFSETS + VALUE) if FULL else b""
BULK = b"$%d\r\n%%016d%%s\r\n" % VALUE


def bulk(number):
    """Its value in RESP: the number, and random bytes that no value within 16 MiB shares."""
    start = number * VALUE % OFFSETS
    return BULK % (number, POOL[start : start + VALUE - 16])


def batches(count):
    return [range(first, min(first + BATCH, count)) for first in range(0, count, BATCH)]


def exchange(node, pairs):
    """Sends each request, and compares the bytes of its reply. The next pair is built while the node works."""

    def expect(reply):
        while len(connection.buffer) < len(reply) and reply.startswith(connection.buffer):
            connection.fill()
        got = connection.exactly(len(connection.buffer))
        if got != reply:
            at = len(os.path.commonprefix([got, reply]))
            pytest.fail(f"at byte {at}: {got[at : at + 200]!r} instead of {reply[at : at + 40]!r}")

    with node.connect(timeout=120) as connection:
        due = b""
        for request, reply in pairs:
            expect(due)
            connection.send(request)
            due = reply
        expect(due)


@contextmanager
def timed(what, size=DATA):
    start = time.monotonic()
    yield
    seconds = time.monotonic() - start
    print(f"{what}: {seconds:.1f} s, {size / MIB / seconds:.1f} MiB/s")


def for_all_keys(nodes, pair):
    def client(number):
        exchange(nodes[number % len(nodes)], map(pair, batches(KEYS)[number::CLIENTS]))

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(client, range(CLIENTS)))


def load(cluster):
    def sets(numbers):
        calls = (b"*3\r\n$3\r\nSET\r\n$12\r\nkey:%08d\r\n%s" % (it, bulk(it)) for it in numbers)
        return b"".join(calls), b"+OK\r\n" * len(numbers)

    with timed("load"):
        for_all_keys(cluster.nodes, sets)


def verify(node, *, is_local=False):
    """Reads every value, from the node's own replicas if `is_local`."""
    first, ok = (command("READONLY"), b"+OK\r\n") if is_local else (b"", b"")

    def gets(numbers):
        calls = (b"*2\r\n$3\r\nGET\r\n$12\r\nkey:%08d\r\n" % it for it in numbers)
        return first + b"".join(calls), ok + b"".join(map(bulk, numbers))

    wait_until(lambda: node.read_local("DBSIZE") == KEYS, "the node has all keys", SECONDS, 0.2)
    with timed("read"):
        for_all_keys([node], gets)


def kill(*nodes):
    """Also checks that they have stayed alive and within the cap."""
    assert all(node.is_running for node in nodes)
    peaks = [peak(node) for node in nodes]
    print(f"peak memory: {[it // MIB for it in peaks]} of {CAP // MIB} MiB")
    for node in nodes:
        node.kill()
    assert max(peaks) < CAP


def start(cluster, *nodes):
    for node in nodes:
        node.spawn("--threads", "2")
    for node in nodes:
        node.wait_until_ready(SECONDS)
    cluster.wait_until_ok(SECONDS).wait_until_caught_up(SECONDS)


@pytest.fixture
def new_cap():
    caps = []

    def make():
        caps.append(MemoryCap(CAP))
        return caps[-1].enter

    yield make
    print("the caps were", "cgroups" if all(it.group for it in caps) else "not enforced")
    assert sum(it.close() for it in caps) == 0, "a process was killed for its memory"


@pytest.fixture
def disk_use(tmp_path):
    def watch():
        most = 0
        while not stopping.wait(1):
            files = {}
            for directory, _, names in os.walk(tmp_path):
                for name in names:
                    with suppress(FileNotFoundError):
                        stat = Path(directory, name).stat()
                        files[stat.st_ino] = stat.st_blocks * 512
            most = max(most, sum(files.values()))
        return most

    stopping = Event()
    with ThreadPoolExecutor(1) as pool:
        most = pool.submit(watch)
        yield
        stopping.set()
    print(f"peak disk use: {most.result() // MIB} MiB")
    assert most.result() < DISK


@pytest.fixture
def capped(new_cap, disk_use, make_cluster, bounded):
    """Starts clusters. Their nodes end before their caps do."""
    bounded(4 * SECONDS)

    def make(size):
        cluster = make_cluster(size, tiering__disk_limit=f"{DATA * 7 // 4 // MIB}MiB")
        for node in cluster.nodes:
            node.enter = new_cap()
        start(cluster, *cluster.nodes)
        client = cluster.nodes[0].client()
        assert client.info("memory")["process_memory_limit"] == CAP
        if MEMORY < CAP:
            client.config_set("maxmemory", MEMORY * 3 // 5)
        return cluster

    return make


@full_only
def test_values_survive_a_kill_a_wiped_node_a_resize_and_a_restore(capped, new_cap, tmp_path):
    cluster = capped(3)
    load(cluster)
    kill_all(cluster)
    wipe_leader(cluster)
    resize(cluster)
    back_up_and_restore(cluster, capped, new_cap, tmp_path)


def kill_all(loaded):
    kill(*loaded.nodes)
    with timed("restart"):
        start(loaded, *loaded.nodes)
    for node in loaded.nodes:
        verify(node, is_local=True)


def wipe_leader(loaded):
    node = loaded.leader()
    loaded.wait_until_caught_up(SECONDS)
    kill(node)
    node.wipe()
    with timed("catch-up"):
        start(loaded, node)
    verify(node, is_local=True)


def resize(loaded):
    node = loaded.nodes[0]
    with timed("resize"):
        done = run("shard", "resize", 4, "--address", "{}:{}".format(*node.redis_address), cwd="/", timeout=SECONDS)
        assert done.returncode == 0, done.stderr
        loaded.wait_for(lambda it: it["resize"] is None and len(it["shards"]) == 4, "it is resized", SECONDS)
    verify(node)


def back_up_and_restore(loaded, capped, new_cap, tmp_path):
    archive = Archive(tmp_path / "archive")
    archive.folder.mkdir()
    kill(*loaded.nodes)
    for node in loaded.nodes:
        node.settings |= archive.settings
    start(loaded, *loaded.nodes)
    with timed("backup"):
        wait_for_point(loaded.leader(), SECONDS)
    kill(*loaded.nodes)
    for node in loaded.nodes:
        node.wipe()
    target = capped(3)
    words = [*new_cap(), binary(), "restore", archive.url, "--address", "{}:{}".format(*target.nodes[0].redis_address)]
    with (
        timed("restore"),
        subprocess.Popen(words, env=environment(TMPDIR=str(tmp_path)), stdin=subprocess.DEVNULL) as restore,
    ):
        most = peak_of_run(restore, SECONDS)
    print(f"peak memory of the restore: {most // MIB} MiB")
    assert 0 < most < CAP
    verify(target.nodes[0])
    kill(*target.nodes)


def fill_and_drain(cluster, add, take, length):
    node = cluster.leader()
    for what, pair, left in [("fill", add, BACKLOG), ("drain", take, 0)]:
        with timed(what, BACKLOG * VALUE):
            exchange(node, map(pair, batches(BACKLOG)))
        for it in cluster.nodes:
            wait_until(lambda it=it, left=left: it.read_local(length, "q") == left, "it has caught up", SECONDS, 0.1)
    kill(*cluster.nodes)


@full_only
def test_a_backlog_in_a_list(capped):
    def push(numbers):
        head = b"*%d\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n" % (2 + BATCH)
        return head + b"".join(map(bulk, numbers)), b":%d\r\n" % numbers.stop

    def pop(numbers):
        return command("LPOP", "q", BATCH), b"*%d\r\n" % BATCH + b"".join(map(bulk, numbers))

    fill_and_drain(capped(3), push, pop, "LLEN")


@full_only
def test_a_backlog_in_a_stream(capped):
    def add(numbers):
        call = b"*5\r\n$4\r\nXADD\r\n$1\r\nq\r\n$11\r\n1%08d-0\r\n$1\r\nf\r\n%s"
        return b"".join(call % (it, bulk(it)) for it in numbers), b"".join(b"$11\r\n1%08d-0\r\n" % it for it in numbers)

    def consume(numbers):
        calls = command("XREADGROUP", "GROUP", "g", "c", "COUNT", BATCH, "STREAMS", "q", ">")
        calls += command("XACK", "q", "g", *(b"1%08d-0" % it for it in numbers))
        calls += command("XTRIM", "q", "MINID", b"1%08d" % numbers.stop)
        entries = b"".join(b"*2\r\n$11\r\n1%08d-0\r\n*2\r\n$1\r\nf\r\n%s" % (it, bulk(it)) for it in numbers)
        return calls, b"*1\r\n*2\r\n$1\r\nq\r\n*%d\r\n%s:%d\r\n:%d\r\n" % (BATCH, entries, BATCH, BATCH)

    cluster = capped(3)
    cluster.nodes[0].client().xgroup_create("q", "g", mkstream=True)
    fill_and_drain(cluster, add, consume, "XLEN")


@full_only
def test_a_backlog_in_bullmq(capped, tool):
    env, job = environment(NODE_PATH=tool("PICCOLO_NODE_MODULES")), 64 << 10
    cluster = capped(3)
    words = ["node", PROGRAMS / "bullmq_backlog.js", *cluster.leader().redis_address, 5 * MEMORY // job, job]
    subprocess.run(list(map(str, words)), env=env, stdin=subprocess.DEVNULL, check=True)
    cluster.wait_until_caught_up(SECONDS)
    kill(*cluster.nodes)


def transferred(node, counter):
    """The bytes of all its read or write calls so far."""
    lines = Path(f"/proc/{node.process.pid}/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)[counter])


@full_only
def test_a_restart_reads_and_a_save_writes_a_fifth_of_the_data_at_most(capped):
    cluster = capped(1)
    [node] = cluster.nodes
    load(cluster)
    kill(node)
    with timed("restart"):
        start(cluster, node)
    assert node.client().dbsize() == KEYS
    read = transferred(node, "rchar")
    print(f"the restart read {read // MIB} MiB, {read / DATA:.1%} of the data")
    assert 0 < read <= DATA // 5
    client = node.client(socket_timeout=SECONDS)
    # The first one ends the snapshot and the spilling that the restart has left running.
    assert client.save() and client.set("changed", 1)
    before = transferred(node, "wchar")
    with timed("SAVE"):
        assert client.save()
    written = transferred(node, "wchar") - before
    print(f"SAVE wrote {written // MIB} MiB, {written / DATA:.1%} of the data")
    assert KEYS < written <= DATA // 5
    client.config_set("maxmemory", 1)
    wait_until(lambda: client.info("everything")["tiering_cold_keys"] == KEYS, "all values are cold", SECONDS, 0.2)
    print(f"memory per cold key of 12 bytes: {client.info('memory')['used_memory'] / KEYS:.1f} bytes")
    kill(node)
