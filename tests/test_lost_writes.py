"""No acknowledged write is undone or hidden when keys are in several shards: consumer groups, scans and the time."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.sizes import FULL
from support.waiting import wait_until
from test_backup import redis_cli
from test_verify import ask

SHARDS = 8
ENTRIES = 1000 if FULL else 400
ROUNDS = 1000 if FULL else 100

STORE_TIME = """
for at = 1, #KEYS - 1 do redis.call('incr', KEYS[at]) end
local time = redis.call('time')
local now = time[1] * 1000 + time[2] / 1000
local before = tonumber(redis.call('getset', KEYS[#KEYS], now)) or 0
return now - before
"""


def shard_of(key):
    return redis.crc.key_slot(key.encode()) * SHARDS // 16384


@pytest.fixture
def nodes(shared_cluster):
    assert len({shard_of(key) for key in "abc"}) == 3
    return shared_cluster(5, cluster__shards=SHARDS).nodes


def fill_stream(client, stream, count):
    client.xgroup_create(stream, "g", "0", mkstream=True)
    pipeline = client.pipeline(transaction=False)
    for number in range(1, count + 1):
        pipeline.xadd(stream, {"n": number}, id=f"{number}-0")
    return [(stream, entry) for entry in pipeline.execute()]


def consume(client, name, streams):
    """Reads and acknowledges one entry of each stream, and returns their ids."""
    found = client.xreadgroup("g", name, dict.fromkeys(streams, ">"), count=1)
    taken = [(stream, entry) for stream, entries in found for entry, _ in entries]
    for stream, entry in taken:
        client.xack(stream, "g", entry)
    return taken


def test_consumers_of_streams_in_two_shards_get_each_entry_once(nodes):
    client = nodes[0].client()
    added = fill_stream(client, "a", ENTRIES // 2) + fill_stream(client, "b", ENTRIES // 2)

    def work(number):
        own = nodes[number].client(protocol=2)
        rounds = (consume(own, f"c{number}", "ab") for _ in range(ENTRIES))
        return [entry for taken in itertools.takewhile(bool, rounds) for entry in taken]

    with ThreadPoolExecutor(4) as pool:
        delivered = [entry for taken in pool.map(work, range(4)) for entry in taken]
    assert sorted(delivered) == sorted(added)
    assert [client.xpending(stream, "g")["pending"] for stream in "ab"] == [0, 0]


def test_acknowledgements_stay_while_a_large_slot_moves(make_cluster):
    node = make_cluster(3).start().wait_until_ok().nodes[0]
    client, streams, has_ended = node.client(), ["a", "c"], threading.Event()
    for stream in streams:
        for number in range(6):
            client.set(f"{{{stream}}}:{number}", "x" * 1_000_000)
        fill_stream(client, stream, 10_000)

    def work(stream):
        own, delivered = node.client(protocol=2), []
        while not has_ended.is_set() and (taken := consume(own, "consumer", [stream])):
            delivered += [entry for _, entry in taken]
        return delivered

    with ThreadPoolExecutor(len(streams)) as pool:
        consumers = [pool.submit(work, stream) for stream in streams]
        try:
            wait_until(lambda: client.xinfo_consumers("c", "g"), "the consumers have begun")
            for shards in (4, 1):
                resize = ask(node, "shard", "resize", shards)
                assert resize.returncode == 0, resize.stderr
        finally:
            has_ended.set()
    for stream, consumer in zip(streams, consumers, strict=True):
        delivered = consumer.result()
        assert delivered == [f"{number}-0" for number in range(1, len(delivered) + 1)]
        assert client.xpending(stream, "g")["pending"] == 0


def test_scan_and_dbsize_see_the_rows_before_a_marker(nodes):
    # The last shard decides a transaction, so it shows the marker first.
    marker = next(key for number in itertools.count() if shard_of(key := f"marker:{number}") == SHARDS - 1)
    writer, has_ended = nodes[0].client(), threading.Event()

    def rows(batch):
        return [f"row:{batch}:{number}" for number in range(8)]

    def read(look):
        client, batches = nodes[1 + look].client(), set()
        while not has_ended.is_set():
            if (batch := client.get(marker)) is None or batch in batches:
                continue
            batches.add(batch)
            if look == 0:
                assert set(rows(batch)) <= set(client.scan_iter(f"row:{batch}:*", count=100_000))
            else:
                assert client.dbsize() >= 1 + 8 * int(batch)
        return len(batches)

    with ThreadPoolExecutor(2) as pool:
        readers = [pool.submit(read, look) for look in range(2)]
        try:
            for batch in range(1, ROUNDS + 1):
                pipeline = writer.pipeline(transaction=False)
                for row in rows(batch):
                    pipeline.set(row, 1)
                pipeline.set(marker, batch).execute()
        finally:
            has_ended.set()
    assert all(reader.result() > 1 for reader in readers)


def test_scripts_that_store_the_time_never_see_it_go_back(nodes):
    has_ended = threading.Event()

    def in_one_shard():
        client, steps = nodes[1].client(), []
        while not has_ended.is_set():
            steps.append(client.eval(STORE_TIME, 1, "c"))
        return steps

    with ThreadPoolExecutor(1) as pool:
        other, client = pool.submit(in_one_shard), nodes[0].client()
        try:
            steps = [client.eval(STORE_TIME, 3, "a", "b", "c") for _ in range(ROUNDS)]
        finally:
            has_ended.set()
    assert min(steps) >= 0
    assert min(other.result()) >= 0


def test_a_script_across_idle_shards_runs_at_the_present_time(nodes):
    client = nodes[0].client()

    def now():
        seconds, micros = client.time()
        return seconds * 1000 + micros // 1000

    client.mset(dict.fromkeys("ab", 0))
    written = now()
    wait_until(lambda: now() > written + 20, "the last entries are old")
    for script in (client.eval, client.eval_ro):
        before = now()
        seconds, micros = script("redis.call('mget', 'a', 'b') return redis.call('time')", 2, "a", "b")
        assert before <= int(seconds) * 1000 + int(micros) // 1000 <= now()


def test_a_transaction_of_reads_has_one_time(nodes):
    client = nodes[0].client()
    client.pipeline().set("a", 1, px=600_000).set("b", 1, px=600_000).set("c", 1, px=600_000).execute()
    for _ in range(ROUNDS):
        assert len(set(client.pipeline().pttl("a").pttl("b").pttl("c").execute())) == 1


def test_randomkey_finds_a_key_that_moves_between_shards(nodes):
    client, has_ended = nodes[0].client(), threading.Event()
    client.set("a", 1)

    def poll():
        own, found = nodes[1].client(), set()
        while not has_ended.is_set():
            found.add(own.randomkey())
        return found

    with ThreadPoolExecutor(1) as pool:
        found = pool.submit(poll)
        try:
            for _ in range(ROUNDS // 4):
                client.rename("a", "b")
                client.rename("b", "a")
        finally:
            has_ended.set()
    assert {"a"} <= found.result() <= {"a", "b"}


def test_function_libraries_are_exported_after_a_resize(node, tool, tmp_path):
    node.client().function_load("#!lua name=kept\nredis.register_function('f', function() return 1 end)")
    assert ask(node, "shard", "resize", 2).returncode == 0
    file = tmp_path / "functions.rdb"
    assert redis_cli(tool("PICCOLO_REDIS_CLI"), node, "--functions-rdb", file).returncode == 0
    assert b"name=kept" in file.read_bytes()
