"""The loads that run a tool: import, export and restore. An operation is one key, and the tool's CPU time counts too."""

import resource
import subprocess
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from support.archive import EACH_SECOND, Archive, wait_for_point
from support.node import binary, environment

from .datasets import Data
from .servers import SECONDS, LoadError, Server, piccolo


def children_ns() -> int:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return int((usage.ru_utime + usage.ru_stime) * 1e9)


def run_tool(server: Server, *words: object) -> int:
    """Returns the nanoseconds of the tool and of the node."""
    assert server.node
    program = server.node.program or binary()
    command = [program, *map(str, words), "--address", "{}:{}".format(*server.address)]
    start = server.cpu_ns() + children_ns()
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=SECONDS, check=False)
    if done.returncode:
        raise LoadError(done.stdout + done.stderr)
    return server.cpu_ns() + children_ns() - start


def run_command(server: Server, *words: str) -> int:
    start = server.cpu_ns()
    server.run([words])
    return server.cpu_ns() - start


def export(server: Server, _: Data) -> int:
    """Against `SAVE`."""
    if server.node is None:
        return run_command(server, "SAVE")
    return run_tool(server, "export", server.directory / "dump.rdb", "--replace")


def refill(server: Server, data: Data, *words: object) -> int:
    """Empties the server, and runs the tool. Redis loads its dump file instead."""
    if server.node is None:
        export(server, data)
    server.run([["FLUSHALL", "SYNC"]])
    return run_tool(server, *words) if server.node else run_command(server, "DEBUG", "RELOAD", "NOSAVE")


def import_(server: Server, data: Data) -> int:
    if server.node:
        export(server, data)
    return refill(server, data, "import", server.directory / "dump.rdb")


def restore(server: Server, data: Data) -> int:
    if server.node is None:
        return refill(server, data)
    with TemporaryDirectory(dir=server.directory) as directory:
        archive = Archive(Path(directory) / "archive")
        settings = {**archive.settings, **EACH_SECOND}
        with piccolo(Path(directory) / "source", server.node.program, "everysec", **settings) as source:
            source.run(data.commands)
            wait_for_point(source.node)
        return refill(server, data, "restore", archive.url)


TOOLS: dict[str, Callable[[Server, Data], int]] = {"export": export, "import": import_, "restore": restore}


def measure_tool(name: str, server: Server, data: Data) -> float:
    """Returns the microseconds per key of one run."""
    keys, _ = server.extent()
    spent = TOOLS[name](server, data)
    if (left := server.extent()[0]) != keys:
        raise LoadError(f"{left} of {keys} keys are left")
    return spent / keys / 1000
