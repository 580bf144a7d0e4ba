"""Clients that work through a resize, each in its own process. Any error reply ends a client and fails the test."""

import json
import multiprocessing
import random
import time
from binascii import crc_hqx
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack

from .resp import Connection, command

ACCOUNTS = [f"account:{number}" for number in range(12)]
QUEUES = [f"queue:{number}" for number in range(4)]
BALANCE = 1000
SLOTS = 16384
OTHER, SPLIT, MERGE = range(1, 4)
"""Phases. The pause of a write counts for the phase in which it began."""

phase = stopping = None


def share(*shared):
    global phase, stopping
    phase, stopping = shared


def rounds(pause):
    """Paces a client until the test stops it."""
    while not stopping.is_set():
        yield
        stopping.wait(pause)


def transfer(connection, rng, watches):
    """Returns the changes of the balances."""
    changes = Counter()
    for _ in rounds(0.01):
        one, other = rng.sample(ACCOUNTS, 2)
        writes = [("DECRBY", one, 7), ("INCRBY", other, 7)]
        if watches:
            connection.call("WATCH", one, other)
            first, second = map(int, connection.call("MGET", one, other))
            writes = [("SET", one, first - 7), ("SET", other, second + 7)]
        for words in [("MULTI",), *writes]:
            connection.call(*words)
        replies = connection.call("EXEC")
        assert watches if replies is None else not any(isinstance(it, Exception) for it in replies), replies
        if replies is not None:
            changes.update({one: -7, other: 7})
            assert sum(map(int, connection.call("MGET", *ACCOUNTS))) == BALANCE * len(ACCOUNTS)
    return changes


def push(connection, rng):
    pushed = 0
    for _ in rounds(0.01):
        connection.call("RPUSH", rng.choice(QUEUES), pushed)
        pushed += 1
    return pushed


def pop(connection, _, queues):
    popped = (connection.call("BLPOP", *queues, 0.5) for _ in rounds(0))
    return [int(reply[1]) for reply in popped if reply]


def scan(connection, _, keys):
    """Each pass must return each key once. Returns the number of passes."""
    passes = 0
    for _ in rounds(0):
        seen, cursor = bytearray(keys), 0
        while True:
            cursor, names = connection.call("SCAN", cursor, "MATCH", "key:*", "COUNT", max(200, keys // 5000))
            for name in names:
                seen[int(name[4:])] += 1
            if cursor == b"0":
                break
            stopping.wait(0.005)
        assert seen.count(1) == keys, (
            f"{seen.count(0)} keys are missing, {keys - seen.count(0) - seen.count(1)} repeated"
        )
        passes += 1
    return passes


def next_slots(status, during):
    """The slots with which the next moves begin, in a split of shard 0 or a merge into it."""
    ranges = [shard["slots"][0] for shard in status["shards"][1:] if shard["slots"]]
    return [{SPLIT: last + 1, MERGE: first}[during] for first, last in ranges if during != OTHER]


def probe(connection, rng, address):
    """Returns the longest write of each phase, in seconds.

    A batch locks so few slots that random writes would rarely meet it, and then only for part of the time. So further
    connections keep writing to the slots that move next.
    """
    names = (b"probe:%d" % number for number in range(200_000))
    key_of = {crc_hqx(name, 0) % SLOTS: name for name in names}
    longest, slots, due = Counter(), [], 0
    with ExitStack() as stack:
        lanes = [stack.enter_context(Connection(address, timeout=60)) for _ in range(6)]
        for _ in rounds(0.003):
            during = phase.value
            if time.monotonic() >= due:
                slots, due = (
                    next_slots(json.loads(connection.call("PICCOLO", "STATUS")), during),
                    time.monotonic() + 0.1,
                )
            writes, started = list(zip(lanes, [rng.randrange(SLOTS), *slots], strict=False)), time.monotonic()
            for lane, slot in writes:
                lane.send(command("SET", key_of[slot % SLOTS], 1))
            assert all(lane.reply() == "OK" for lane, _ in writes)
            longest[during] = max(longest[during], time.monotonic() - started)
    return longest


def run_client(client, address, seed, *arguments):
    with Connection(address, timeout=60) as connection:
        return client(connection, random.Random(seed), *arguments)


def value(number):
    return b"%032d" % number


def fill(node, keys):
    with node.connect(timeout=120) as connection:
        for start in range(0, keys, 2000):
            numbers = range(start, min(keys, start + 2000))
            connection.send(b"".join(command("SET", f"key:{number}", value(number)) for number in numbers))
            assert all(connection.reply() == "OK" for _ in numbers)


def check_keys(node, keys):
    with node.connect(timeout=120) as connection:
        for start in range(0, keys, 500):
            numbers = range(start, min(keys, start + 500))
            assert connection.call("MGET", *(f"key:{number}" for number in numbers)) == list(map(value, numbers))


class Clients:
    """Transfers with and without WATCH, blocking pops, SCAN and single writes, spread over these nodes."""

    def __init__(self, nodes, keys):
        self.node = nodes[0]
        with self.node.connect() as connection:
            connection.call("MSET", *(word for name in ACCOUNTS for word in (name, BALANCE)))
        context = multiprocessing.get_context("spawn")
        self.phase = context.Value("i", OTHER, lock=False)
        work = [(transfer, False), (transfer, True), (push,), (pop, QUEUES), (pop, QUEUES[:1]), (scan, keys)]
        work.append((probe, self.node.redis_address))
        self.stopping = context.Event()
        self.pool = ProcessPoolExecutor(len(work), context, share, (self.phase, self.stopping))
        self.futures = [
            self.pool.submit(run_client, client, nodes[number % len(nodes)].redis_address, number, *arguments)
            for number, (client, *arguments) in enumerate(work)
        ]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.pool.shutdown()

    def judge(self):
        """Stops the clients and checks what they saw. Returns the longest write of each phase."""
        self.stopping.set()
        plain, watched, pushed, from_all, from_one, passes, longest = (it.result() for it in self.futures)
        assert plain and watched and from_all and from_one and passes
        with self.node.connect() as connection:
            balances = list(map(int, connection.call("MGET", *ACCOUNTS)))
            left = [int(it) for queue in QUEUES for it in connection.call("LRANGE", queue, 0, -1)]
        assert balances == [BALANCE + plain[name] + watched[name] for name in ACCOUNTS]
        assert sorted(from_all + from_one + left) == list(range(pushed))
        return longest
