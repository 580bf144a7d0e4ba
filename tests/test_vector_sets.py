"""Vector sets on a cluster, and on their way to and from Redis."""

import random
import struct

import pytest

from support.importing import imports, url
from support.preload import build_library
from support.value_types import connect
from test_families import succeed

DIMENSIONS = 48


def vector(seed):
    """A point in one of ten clusters."""
    own, centre = random.Random(seed), random.Random(-1 - seed % 10)
    return struct.pack(f"<{DIMENSIONS}f", *(centre.uniform(-1, 1) + own.uniform(-0.7, 0.7) for _ in range(DIMENSIONS)))


def add(call, numbers, *options):
    """Every ninth vector is the same."""
    for number in numbers:
        attribute = ["SETATTR", f'{{"n":{number}}}'] if number % 2 else []
        call("VADD", "set", "FP32", vector(number if number % 9 else 0), number, "M", 8, "EF", 40, *attribute, *options)


def churn(call, first, *options):
    add(call, range(first, first + 500), *options)
    for number in range(first, first + 500, 4):
        assert call("VREM", "set", number) == 1


def elements(call):
    names = call("VRANGE", "set", "-", "+")
    return {name: (call("VEMB", "set", name, "RAW"), call("VGETATTR", "set", name)) for name in names}


def search(call, seed, *options):
    return call("VSIM", "set", "FP32", vector(seed), "WITHSCORES", *options)


def assert_recall(call):
    hits = 0
    for seed in range(9000, 9030):
        tenth = float(search(call, seed, "TRUTH")[-1])
        hits += sum(float(score) >= tenth for score in search(call, seed, "EF", 60)[1::2])
    assert hits >= 285


@pytest.mark.quick
def test_approximate_answers_are_the_same_in_scripts_and_after_a_failover(make_cluster):
    cluster = make_cluster(3, cluster__shards=1).start()
    leader = cluster.leader()
    call = connect(leader).call
    churn(call, 0)
    assert_recall(call)

    def answers(call):
        return [search(call, seed, "EF", 1, "FILTER", ".n % 3", "FILTER-EF", 4) for seed in range(20)]

    expected = answers(call)
    script = "return redis.call('VSIM', KEYS[1], 'FP32', ARGV[1], 'WITHSCORES', 'EF', 1)"
    assert call("EVAL", script, 1, "set", vector(3)) == search(call, 3, "EF", 1)
    succeed(leader, "verify")
    survivor = cluster.others(leader)[0]
    leader.kill()
    assert answers(connect(survivor).call) == expected


@pytest.mark.parametrize("form", ["Q8", "BIN", "NOQUANT"])
def test_sets_move_from_redis_and_back_with_their_graphs(form, make_redis, node, tmp_path, monkeypatch):
    # Redis draws the levels of its graph at random, and one in ten of its own BIN graphs falls short of the recall.
    monkeypatch.setenv("LD_PRELOAD", str(build_library("fixed_seed", tmp_path)))
    source = make_redis("--repl-diskless-sync-delay", "0", version="redis-8.8")
    theirs, ours = connect(source).call, connect(node).call
    churn(theirs, 0, form)
    imports(url(source), node)
    assert elements(ours) == elements(theirs)
    assert "are equal" in imports(url(source), node, "--verify")
    assert_recall(ours)

    churn(ours, 1000, form)
    assert_recall(ours)
    assert "different values: 1" in imports(url(source), node, "--verify", code=3)
    succeed(node, "export", tmp_path / "dump.rdb", "--flavor", "redis-8")
    loaded = connect(make_redis("--dir", tmp_path, version="redis-8.8")).call
    theirs("RESTORE", "set", 0, ours("DUMP", "set"), "REPLACE")
    for call in loaded, theirs:
        assert elements(call) == elements(ours)
        assert_recall(call)
    assert len(search(theirs, 1, "COUNT", 1000)) == 2 * 750, "every element is reachable"
    churn(theirs, 2000, form)
    assert_recall(theirs)


def test_a_large_set_is_imported_in_pieces_with_its_links(make_node, node, tmp_path):
    source, target = connect(node).call, make_node(cluster__shards=4).start()
    add(source, range(300))
    for number in range(270):
        source("VSETATTR", "set", number, "x" * (64 << 10))
    succeed(node, "export", tmp_path / "export.rdb")
    assert "warning" not in imports(tmp_path / "export.rdb", target)
    assert "cmdstat_vloadchunk" in target.client().info("commandstats")

    def graph(call):
        return [[sorted(level) for level in call("VLINKS", "set", number)] for number in range(300)], call(
            "VINFO", "set"
        )

    copy = connect(target).call
    assert (elements(copy), graph(copy)) == (elements(source), graph(source))
