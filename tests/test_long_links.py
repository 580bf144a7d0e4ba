"""Imports and resizes with 80 ms between the nodes. `cargo xtask bench --only transfers` measures the times."""

import random
from contextlib import closing

import pytest

from support.importing import Follower, imports, url
from support.preload import build_library
from support.resizing import Clients, check_keys, fill
from support.sizes import full_only
from support.slowness import SlowCluster
from test_verify import ask, verify

KEYS = 30_000


@pytest.fixture
def distant(make_node, tmp_path):
    with closing(SlowCluster(make_node, build_library("slow_disk", tmp_path), relayed=True)) as cluster:
        cluster.start().wait_until_balanced()
        with cluster.slow_links(*cluster.nodes, round_trip_ms=80):
            yield cluster


def chunks(keys, value_bytes):
    rng = random.Random(1)
    for start in range(0, keys, 1000):
        yield {f"large:{number}": rng.randbytes(value_bytes // 2).hex() for number in range(start, start + 1000)}


def write(client, *size):
    for chunk in chunks(*size):
        client.mset(chunk)


def check(client, *size):
    for chunk in chunks(*size):
        assert client.mget(list(chunk)) == list(chunk.values())


def test_the_pieces_of_an_import_grow(distant, make_redis):
    source, leader = make_redis(), distant.leader()
    write(source.client(), 2 * KEYS, 10)
    imports(url(source), leader)
    # With 500 keys in each, it would take 120.
    assert source.client().info("commandstats")["cmdstat_scan"]["calls"] < 100
    check(leader.client(), 2 * KEYS, 10)


def test_the_batches_of_a_followed_snapshot_grow(distant, make_redis, tmp_path):
    source, leader = make_redis("--repl-diskless-sync-delay", "0"), distant.leader()
    write(source.client(), 4 * KEYS, 10)
    follower = Follower(tmp_path / "follow.log", url(source), [leader])
    try:
        follower.wait_for("caught up").stop()
    finally:
        follower.kill()
    # With 2,000 keys in each, the snapshot alone would take 60.
    assert leader.client().info("commandstats")["cmdstat_piccolo|import"]["calls"] < 60
    check(leader.client(), 4 * KEYS, 10)


@full_only
def test_large_batches_of_slots_move_while_clients_work(distant):
    leader = distant.leader()
    fill(leader, 2000)
    write(leader.client(), KEYS, 1000)
    with Clients(distant.nodes, 2000) as clients:
        assert ask(leader, "shard", "resize", 2).returncode == 0
        clients.judge()
    check_keys(leader, 2000)
    check(leader.client(), KEYS, 1000)
    assert verify(leader)[0] == 0
