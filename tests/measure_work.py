"""Times the slowest calls that `request-max-steps` admits, and fails if one takes more than 5 ns per step.

    PICCOLO_BIN=target/dist/piccolo python tests/measure_work.py

Each call grows by half until it is refused. The longest run counts, whether it was accepted or refused.
"""

import json
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from support.node import Node
from support.resp import Connection, ReplyError

STEPS = 100_000_000
NANOS_MAX = 5.0
RNG = random.Random(1)
Call = tuple[object, ...]


def word(length: int, letters: str) -> str:
    return "".join(RNG.choices(letters, k=length))


def setup() -> Iterator[Call]:
    texts = [word(1000, "ab") for _ in range(1000)]
    yield "JSON.SET", "texts", "$", json.dumps(texts)
    yield "JSON.SET", "deep", "$", '{"a":' * 126 + "1" + "}" * 126
    yield "ARSET", "array", 0, *texts
    yield "HSET", "hash", "a" * 200_000, 1
    yield "FT.CREATE", "i", "PREFIX", 1, "d:", "SCHEMA", "t", "TEXT", "NOSTEM"
    for number in range(200):
        yield "HSET", f"d:{number}", "t", " ".join(word(RNG.randint(3, 8), "abcdefghij") for _ in range(500))
        yield "VADD", "vectors", "VALUES", 2, RNG.random(), RNG.random(), number, "SETATTR", '{"a":1.5}'
    yield "FT.SEARCH", "i", "*", "LIMIT", 0, 0


def search(clause: Callable[[], str]) -> Callable[[int], Call]:
    return lambda size: ("FT.SEARCH", "i", "|".join(clause() for _ in range(size)), "LIMIT", 0, 0, "DIALECT", 2)


def bloom(capacity: int, error: str) -> Callable[[int], Call]:
    return lambda size: ("BF.INSERT", "new", "CAPACITY", capacity, "ERROR", error, "ITEMS", *range(100 * size))


LOADS: dict[str, Callable[[int], Call]] = {
    "JSON, descendants": lambda size: ("JSON.GET", "deep", "$" + "..*" * size + "..x"),
    "JSON, regular expression": lambda size: ("JSON.GET", "texts", f'$[?(@=~"[ab]*a[ab]{{{size}}}c")]'),
    "ARGREP, regular expression": lambda size: ("ARGREP", "array", "-", "+", "RE", f".*a.{{{size}}}[cd]"),
    "HSCAN, pattern": lambda size: ("HSCAN", "hash", 0, "MATCH", "*" + "[a]" * size + "b"),
    "VSIM, filter": lambda size: ("VSIM", "vectors", "ELE", 1, "TRUTH", "FILTER", "+".join([".a"] * size) + "<0"),
    "Bloom filter, default": bloom(100, "0.01"),
    "Bloom filter, 500 KiB": bloom(3000, "1e-300"),
    "Bloom filter, 5 MiB": bloom(30_000, "1e-300"),
    "Bloom filter, 50 MiB": bloom(300_000, "1e-300"),
    "search, 1 edit": search(lambda: f"%{word(4, 'klmnopa')}%"),
    "search, 3 edits": search(lambda: f"%%%{word(6, 'klmnopa')}%%%"),
    "search, infix": search(lambda: f"*{word(3, 'klmnop')}*"),
    "search, wildcard": search(lambda: f"w'*?{word(3, 'klmnop')}'"),
}


def longest_seconds(connection: Connection, load: Callable[[int], Call]) -> float:
    longest, size = 0.0, 2
    while size < 1_000_000:
        connection.call("DEL", "new")
        call, began = load(size), time.monotonic()
        try:
            connection.call(*call)
        except ReplyError as error:
            assert "request-max-steps" in str(error) or "Timeout limit" in str(error), error
            return max(longest, time.monotonic() - began)
        longest, size = max(longest, time.monotonic() - began), size * 3 // 2
    raise AssertionError("the call is never refused")


def main() -> int:
    with tempfile.TemporaryDirectory() as directory:
        node = Node(directory, storage__fsync="never")
        try:
            with node.start().connect(120) as connection:
                for call in setup():
                    connection.call(*call)
                connection.call("CONFIG", "SET", "request-max-steps", STEPS)
                nanos = {name: longest_seconds(connection, load) * 1e9 / STEPS for name, load in LOADS.items()}
        finally:
            node.kill()
    print("| load | ns per step |\n| --- | --: |")
    for name in sorted(nanos, key=nanos.__getitem__, reverse=True):
        print(f"| {name} | {nanos[name]:.1f} |")
    return int(max(nanos.values()) > NANOS_MAX)


if __name__ == "__main__":
    sys.exit(main())
