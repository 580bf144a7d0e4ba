"""Measures one load at one size, on several servers in alternating rounds."""

import statistics
import time
from collections.abc import Sequence

from .clients import CONNECTIONS, Client
from .servers import LoadError

ROUNDS = 5
DEPTH = 1_000
"""The most operations in a pipeline."""
PIPELINE_BYTES = 2 << 20


def is_steady(first: tuple[int, int], last: tuple[int, int]) -> bool:
    return all(abs(a - b) <= a / 20 for a, b in zip(first, last, strict=True))


def calibrate(clients: Sequence[Client], round_ns: float) -> tuple[int, int]:
    """Returns the deepest pipeline that fits in a round, and its nanoseconds on the slowest server."""
    load = clients[0].load
    [operation] = clients[0].operations.batch(0, 1)
    repeated = load.timed if "once" in load.options else load.before + load.timed
    most = CONNECTIONS if load.options & {"few", "single", "http"} else DEPTH
    most = min(most, PIPELINE_BYTES // len(operation.encode(repeated)))
    # A lone operation also pays for a wake-up, so a cheap one is overestimated until a pipeline has been tried.
    depth, costs = 1, []
    while True:
        costs.append(max(client.run(1, depth) for client in clients))
        fitting = min(most, int(round_ns * depth / min(costs)))
        if fitting >= 1.5 * depth:
            depth, costs = fitting, []
        # A short pipeline gets a second try, because background work may have inflated the first.
        elif len(costs) > 1 or depth >= min(most, 100) or costs[0] > 10 * round_ns:
            return depth, min(costs)


def measure(clients: Sequence[Client], seconds: float) -> list[float]:
    """Returns each client's median microseconds per operation. All run the same ones, for about `seconds` each.

    With no seconds, only one operation follows the first, whose replies are checked.
    """
    for client in clients:
        client.run(1, 1, is_checked=True)
    depth, batches, rounds = 1, 1, 1
    if seconds:
        round_ns = seconds * 1e9 / ROUNDS
        depth, cost_ns = calibrate(clients, round_ns)
        batches, rounds = max(1, int(round_ns / cost_ns)), ROUNDS if cost_ns < 5 * round_ns else 3

    extents = [client.server.extent() for client in clients]
    samples: list[list[float]] = [[] for _ in clients]
    for number in range(rounds):
        start = time.monotonic()
        for client, own in list(zip(clients, samples, strict=True))[:: -1 if number % 2 else 1]:
            own.append(client.run(batches, depth) / batches / depth / 1000)
        # What precedes and follows the timed commands can take far longer than they do.
        allowed = 3 * len(clients) * seconds / ROUNDS
        batches = max(1, min(batches, int(batches * allowed / (time.monotonic() - start))))
    for client, first in zip(clients, extents, strict=True):
        if not is_steady(first, last := client.server.extent()):
            raise LoadError(f"no steady state: the number of keys and the length of k went from {first} to {last}")
    return [statistics.median(own) for own in samples]
