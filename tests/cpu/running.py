"""Runs the loads of one dataset at one size."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from support.resp import Closed

from .catalog import Load
from .clients import Client, HttpClient, SingleClient
from .datasets import Data
from .operations import Operations
from .results import Result
from .sampling import measure
from .servers import LoadError, Server
from .transfers import measure_tool


@dataclass
class Lineup:
    """The node under test, and the servers that it can be compared with."""

    ours: Server
    redis: Server | None = None
    baseline: Server | None = None

    def reference(self, load: Load) -> tuple[str, Server | None]:
        if "http" in load.options:
            return "RESP", self.ours
        if self.redis and "own" not in load.options:
            return "modules" if load.dataset.needs_modules else "Redis", self.redis
        return "baseline" if self.baseline else "", self.baseline


def microseconds(load: Load, servers: Sequence[Server], data: Data, n: int, seconds: float) -> list[float]:
    if "tool" in load.options:
        return [measure_tool(load.text, server, data) for server in servers]
    other = SingleClient if load.options & {"single", "http"} else Client
    kinds = [HttpClient if "http" in load.options else other, other]
    with ExitStack() as stack:
        operations = Operations(load, data.values, n)
        clients = [kind(server, load, operations) for kind, server in zip(kinds, servers, strict=False)]
        return measure([stack.enter_context(client) for client in clients], seconds)


def run_loads(loads: Sequence[Load], lineup: Lineup, n: int, seconds: float) -> Iterator[Result]:
    """The loads share the data, which is created again only after a failure."""
    dataset = loads[0].dataset
    data = dataset.build(n)
    filled: list[Server] = []
    for load in loads:
        against, reference = lineup.reference(load)
        servers = [lineup.ours, reference] if reference else [lineup.ours]
        result = Result(load.name, n, load.job, load.text, against)
        try:
            for server in servers:
                if server not in filled:
                    server.run([["FLUSHALL", "SYNC"]])
                    server.run(data.commands)
                    if dataset.needs_modules:
                        server.settle()
                    filled.append(server)
            result.ours_us, *others = microseconds(load, servers, data, n, seconds)
            result.theirs_us = others[0] if others else None
        except (LoadError, Closed, OSError) as error:
            result.failure = " ".join(f"{type(error).__name__}: {error}".split())[:200]
            filled.clear()
        yield result
