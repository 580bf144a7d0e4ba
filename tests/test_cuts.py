"""Exports and KEYS see all shards at one moment."""

import contextlib
import itertools
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.sizes import FULL
from support.waiting import wait_until
from support.web import local_keys, metrics
from test_backup import piccolo, start_sync

SHARDS = 16
ACCOUNTS = [f"account:{number}" for number in range(32)]
STEPS = [f"step:{number}" for number in range(32)]


def shard_of(key):
    return redis.crc.key_slot(key.encode()) * SHARDS // 16384


@pytest.fixture
def load(make_redis):
    return lambda file: make_redis("--dir", str(file.parent), "--dbfilename", file.name).client()


@contextlib.contextmanager
def repeating(*steps):
    """Calls each step with 1, 2, 3 and so on in its own thread. Yields the last number that each has completed."""
    completed, stop = [0] * len(steps), threading.Event()

    def loop(position):
        while not stop.is_set():
            steps[position](completed[position] + 1)
            completed[position] += 1

    with ThreadPoolExecutor(len(steps)) as pool:
        loops = [pool.submit(loop, position) for position in range(len(steps))]
        try:
            wait_until(lambda: all(completed) or any(each.done() for each in loops), "the writers run", 60)
            yield completed
        finally:
            stop.set()
            for each in loops:
                each.result()


def transfer(client, seed):
    rng = random.Random(seed)

    def step(_):
        source, target = rng.sample(ACCOUNTS, 2)
        amount = rng.randint(1, 1000)
        client.pipeline().decrby(source, amount).incrby(target, amount).execute()

    return step


def count(client):
    """Writes 2n - 1 and 2n to the next two of STEPS in one pipeline, which is too short to become a transaction."""

    def step(n):
        first, second = (STEPS[number % len(STEPS)] for number in (2 * n - 1, 2 * n))
        client.pipeline(transaction=False).set(first, 2 * n - 1).set(second, 2 * n).execute()

    return step


def assert_one_moment(restored, counted):
    assert sum(map(int, restored.mget(ACCOUNTS))) == 0
    numbers = sorted(int(number) for number in restored.mget(STEPS) if number)
    assert numbers == list(range(numbers[0], numbers[-1] + 1)), "a later write is there without an earlier one"
    assert numbers[-1] >= 2 * counted, "an acknowledged write is missing"


def total(cluster, field):
    return sum(node.client().info("stats")[field] for node in cluster.running())


def test_an_export_is_one_moment_of_all_shards(make_cluster, load, tmp_path):
    cluster = make_cluster(5, cluster__shards=SHARDS).start()
    clients = [node.client(socket_timeout=60) for node in cluster.nodes]
    clients[0].mset(dict.fromkeys(ACCOUNTS, 0))
    numbers = itertools.count()

    def export(node):
        file, counted = tmp_path / f"{next(numbers)}.rdb", completed[0]
        assert len(piccolo("export", file, node)[0]["log_indexes"]) == SHARDS
        return file, counted

    with repeating(count(clients[0]), *(transfer(clients[n], n) for n in range(1, 4))) as completed:
        exports = [export(node) for node in cluster.nodes[: 5 if FULL else 2]]
        # Two of them compete for the replicas of one node, and all for those of the leaders.
        with ThreadPoolExecutor(3) as pool:
            exports += pool.map(export, [cluster.nodes[3], cluster.nodes[4], cluster.nodes[4]])
    for file, counted in exports:
        assert_one_moment(load(file), counted)
    assert total(cluster, "write_pauses") > 0


def test_a_node_without_replicas_exports_and_leaves_no_lock_when_it_dies(make_cluster, load, tmp_path):
    cluster = make_cluster(3, cluster__shards=2, cluster__replicas=1).start()
    leaders = {cluster.leader(shard) for shard in range(2)}
    client, (exporter,) = cluster.leader().client(socket_timeout=60), cluster.others(*leaders)
    client.mset(dict.fromkeys(ACCOUNTS, 0))
    with repeating(count(client), transfer(client, 1)) as completed:
        counted = completed[0]
        piccolo("export", tmp_path / "backup.rdb", exporter)
    assert local_keys(exporter) == 0
    assert_one_moment(load(tmp_path / "backup.rdb"), counted)

    def export(_):
        with contextlib.suppress(OSError, StopIteration, AssertionError):
            start_sync(exporter)[0].close()

    def is_stopped_with_locks():
        exporter.pause()
        # The writer takes no locks.
        if sum(node.client().info("stats")["lock_holders"] for node in leaders) == 2:
            return True
        exporter.resume()
        return False

    with repeating(lambda n: client.set("latest", n), export):
        wait_until(is_stopped_with_locks, "the exporter holds its locks", 60, interval=0.005)
        exporter.kill()
        assert client.mset(dict.fromkeys(ACCOUNTS, 0))
    wait_until(lambda: total(cluster, "lock_holders") == 0, "the locks are released")
    assert total(cluster, "transaction_recoveries") > 0


def test_an_idle_store_is_exported_on_a_full_disk(small_disk, make_node, load, tmp_path):
    disk = small_disk(32)
    node = make_node(node__data_dir=str(disk.folder), storage__segment_size="1MiB", cluster__shards=4).start()
    client = node.client()
    for account in ACCOUNTS:
        client.set(account, 1)
    client.save()
    disk.fill()
    assert piccolo("export", tmp_path / "backup.rdb", node)[0]["snapshot"]
    assert load(tmp_path / "backup.rdb").exists(*ACCOUNTS) == len(ACCOUNTS)
    assert sorted(client.keys()) == sorted(ACCOUNTS)
    assert client.info("stats")["write_pauses"] == 0


def test_keys_sees_no_transaction_in_part(make_cluster):
    cluster = make_cluster(3, cluster__shards=SHARDS).start()
    clients = [node.client(socket_timeout=60) for node in cluster.nodes]
    names, batch = ["token:a", "token:b"], [f"batch:{number}" for number in range(8)]
    assert len(set(map(shard_of, names))) == 2
    clients[0].mset(dict.fromkeys([names[0], *ACCOUNTS], 1))

    def rename(n):
        clients[0].rename(names[(n - 1) % 2], names[n % 2])

    def toggle(n):
        clients[1].mset(dict.fromkeys(batch, 1)) if n % 2 else clients[1].delete(*batch)

    seen = set()
    with repeating(rename, toggle):
        for number in range(1000 if FULL else 25):
            keys = frozenset(clients[number % 3].keys())
            assert len(keys & set(names)) == 1 and len(keys & set(batch)) in (0, len(batch)), sorted(keys)
            seen.add(keys)
        assert set(clients[2].scan_iter(count=5)) >= set(ACCOUNTS)
    assert len(seen) > 1


def test_metrics_count_transactions_and_lock_waits(make_node):
    node = make_node(cluster__shards=SHARDS).start()
    client = node.client()
    client.set("{a}1", 1)
    client.pipeline().incr("{a}1").incr("{a}2").execute()
    assert client.info("stats")["cross_shard_transactions"] == 0
    client.mset(dict.fromkeys(ACCOUNTS, 0))
    client.pipeline().incr("{a}1").incr("{b}1").get("{b}2").execute()
    now = metrics(node)
    assert (now["piccolo_cross_shard_transactions_total"], now["piccolo_cross_shard_commands_total"]) == (2, 4)
    assert now["piccolo_lock_wait_duration_seconds_count"] == now["piccolo_transaction_conflicts_total"] == 0

    def has_contention():
        stats = client.info("stats")
        return all(stats[field] for field in ("lock_waits", "transaction_conflicts", "decision_records"))

    # Plain writes would share batches, and so never wait for each other.
    copy = "redis.call('set', KEYS[2], redis.call('incr', KEYS[1]))"
    with repeating(*[lambda _: client.eval(copy, 2, "{a}1", "{b}1")] * 4):
        wait_until(has_contention, "transactions wait for each other")
    wait_until(lambda: metrics(node)["piccolo_decision_records"] == 0, "the decisions are dropped")
    now, stats = metrics(node), client.info("stats")
    assert now["piccolo_lock_wait_duration_seconds_count"] == stats["lock_waits"]
    assert stats["lock_wait_usec"] > 0 and stats["lock_holders"] == 0
    client.config_resetstat()
    assert client.info("stats")["cross_shard_commands"] == 0
