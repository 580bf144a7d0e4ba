"""Measures the CPU time of a node per `FT.CREATE` and `HSET` as the number of indexes grows.

    PICCOLO_BIN=target/release/piccolo python tests/measure_indexes.py

Each index has its own prefix, and each node as many keys, which a new index scans.
The nodes of all sizes take turns, and each figure is the median of its rounds.
"""

import statistics
import tempfile
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from support.node import Node
from support.tiering import pipelined

SIZES = (1, 1000, 10_000)
ROUNDS, CREATED, WRITTEN, KEYS = 9, 100, 5000, 1000
Call = tuple[object, ...]


def create(name: object) -> Call:
    return "FT.CREATE", name, "PREFIX", 1, f"tenant:{name}:", "SCHEMA", "body", "TEXT", "tag", "TAG", "n", "NUMERIC"


def cpu_micros(node: Node) -> float:
    threads = Path(f"/proc/{node.process.pid}/task").glob("*/schedstat")
    return sum(int(it.read_text().split()[0]) for it in threads) / 1000


def micros_per_call(node: Node, calls: Iterable[Call]) -> float:
    before = cpu_micros(node)
    replies = list(pipelined(node, calls))
    assert set(replies) <= {"OK", 0, 3}, set(replies)
    return (cpu_micros(node) - before) / len(replies)


def measure(node: Node, size: int, turn: int) -> tuple[float, float]:
    fields = "body", f"red apples {turn}", "tag", "a", "n", turn
    keys = (f"tenant:{at % KEYS * 7 % size}:{at % KEYS}" for at in range(WRITTEN))
    written = micros_per_call(node, (("HSET", key, *fields) for key in keys))
    created = micros_per_call(node, (create(f"new{at}") for at in range(CREATED)))
    micros_per_call(node, (("FT.DROPINDEX", f"new{at}") for at in range(CREATED)))
    return created, written


def main() -> None:
    for shards in (1, 4):
        with ExitStack() as stack:
            nodes = {}
            for size in SIZES:
                folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
                node = nodes[size] = Node(folder, cluster__shards=shards).start()
                stack.callback(node.kill)
                micros_per_call(node, map(create, range(size)))
            rounds = [{size: measure(node, size, turn) for size, node in nodes.items()} for turn in range(ROUNDS)]
            for size in SIZES:
                created, written = (statistics.median(it[size][at] for it in rounds) for at in (0, 1))
                print(f"{shards} shards, {size:6} indexes: FT.CREATE {created:6.0f} µs, HSET {written:5.1f} µs")


if __name__ == "__main__":
    main()
