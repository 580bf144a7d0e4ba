"""Background defragmentation: resident memory follows the data."""

import re
from pathlib import Path

import pytest

from support.resp import ReplyError, command
from support.sizes import full_only
from support.waiting import wait_until

MIB = 1 << 20


@pytest.fixture
def node(make_node):
    return make_node(storage__fsync="never").start("--threads", "2")


def pipe(node, commands):
    commands = iter(commands)
    with node.connect(timeout=60) as connection:
        while batch := [command(*words) for _, words in zip(range(500), commands, strict=False)]:
            connection.send(b"".join(batch))
            assert not [reply for _ in batch if isinstance(reply := connection.reply(), ReplyError)]


def value(number, size):
    return b"%010d" % number * (size // 10)


def peak(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) << 10


def falls_under(node, most):
    try:
        wait_until(lambda: node.memory < most, f"resident memory falls under {most // MIB} MiB", 30)
    finally:
        print(f"resident: {node.memory // MIB} MiB, data: {node.client().info()['used_memory_human']}")


@full_only
@pytest.mark.heavy
def test_a_cache_whose_values_grow_stays_under_twice_its_limit(node, bounded):
    bounded(600)
    client = node.client(decode_responses=False)
    client.config_set("maxmemory", "100mb", "maxmemory-policy", "volatile-lru")
    counts = {size: 100 * MIB // size for size in (500, 700, 1000, 1400, 2000)}
    for size, count in counts.items():
        pipe(node, (("SET", f"{size}:{n}", value(n, size), *(("EX", 3600) if n % 50 else ())) for n in range(count)))
    print(f"peak: {peak(node) // MIB} MiB")
    assert peak(node) < 200 * MIB
    for size, count in counts.items():
        kept = range(0, count, 50)
        assert client.mget(f"{size}:{n}" for n in kept) == [value(n, size) for n in kept]


def test_memory_returns_after_most_sessions_end(node):
    count = 380_000
    pipe(node, (("SET", f"session:{n}", value(n, 950), "EX", 3600) for n in range(count)))
    pipe(node, (("DEL", *(f"session:{n + i}" for i in range(1, 10))) for n in range(0, count, 10)))
    falls_under(node, 120 * MIB)
    kept = range(0, count, 10)
    assert node.client(decode_responses=False).mget(f"session:{n}" for n in kept) == [value(n, 950) for n in kept]


@pytest.mark.quick
def test_activedefrag_switches_it_and_info_counts_it(node):
    client = node.client()
    assert client.config_get("activedefrag") == {"activedefrag": "yes"}
    client.config_set("activedefrag", "no")
    pipe(node, (("HSET", "hash", n, value(n, 4000)) for n in range(20_000)))
    # During a snapshot, the deletes would copy the hash into dense pages.
    client.save()
    pipe(node, (("HDEL", "hash", *range(n + 1, n + 10)) for n in range(0, 20_000, 10)))
    client.save()
    client.memory_purge()
    before, info = node.memory, client.info()
    assert (info["active_defrag_running"], info["active_defrag_hits"], info["active_defrag_misses"]) == (0, 0, 0)

    client.config_set("activedefrag", "yes")
    falls_under(node, before - 50 * MIB)
    wait_until(lambda: client.info()["active_defrag_hits"] > 1500, "most fields have moved")
    client.config_set("activedefrag", "no")
    wait_until(lambda: client.info()["active_defrag_running"] == 0, "the pass ends")
    info = client.info()
    assert 1500 < info["active_defrag_hits"] < 4000 and info["total_active_defrag_time"] > 0
    assert client.hgetall("hash") == {str(n): value(n, 4000).decode() for n in range(0, 20_000, 10)}
    client.config_resetstat()
    assert client.info()["active_defrag_hits"] == 0
