"""The servers that are measured, and their CPU time."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from support.comparison import exchange
from support.node import Node
from support.redis_server import RedisServer
from support.resp import Connection, ReplyError
from support.waiting import wait_until

from .datasets import Command

SECONDS = 300
"""The longest wait for a reply or for background work."""
LENGTHS = {"string": "STRLEN", "hash": "HLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN"}
LENGTHS |= {"array": "ARCOUNT", "vectorset": "VCARD", "MBbloom--": "BF.CARD"}


class LoadError(Exception):
    """A load does not do what it is meant to measure."""


def check(reply: Any) -> None:
    """Raises an error that the reply holds at any depth."""
    if isinstance(reply, ReplyError):
        raise LoadError(str(reply))
    if isinstance(reply, list):
        for part in reply:
            check(part)


@dataclass
class Server:
    pid: int
    address: tuple[str, int]
    directory: Path
    node: Node | None = None
    """None for Redis."""

    @classmethod
    def of(cls, node: Node) -> "Server":
        assert node.process
        return cls(node.process.pid, node.redis_address, node.folder, node)

    def connect(self) -> Connection:
        return Connection(self.address, SECONDS)

    @cached_property
    def connection(self) -> Connection:
        return self.connect()

    def run(self, commands: Sequence[Command]) -> list[Any]:
        replies: list[Any] = []
        for start in range(0, len(commands), 200):
            replies += exchange(self.connection, commands[start : start + 200])
        check(replies)
        return replies

    def is_idle(self) -> bool:
        for task in Path(f"/proc/{self.pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                if (task / "stat").read_bytes().rpartition(b") ")[2].startswith(b"R"):
                    return False
        return True

    def cpu_ns(self) -> int:
        """The CPU time of all its threads, once none is running: the kernel updates a running thread's only at ticks.

        This is the clock of clock_getcpuclockid(3). Unlike the `schedstat` files in /proc, it includes threads that
        have ended, and Redis starts one for each `VSIM`.
        """
        wait_until(self.is_idle, "the server is idle", SECONDS, interval=0.0002)
        return time.clock_gettime_ns(~self.pid << 3 | 2)

    def settle(self) -> None:
        """Waits until all search indexes are built, and their vectors linked."""

        def is_built(index: bytes) -> bool:
            [info] = self.run([["FT.INFO", index]])
            return not any(
                name in ("indexing", b"indexing", "unlinked_vectors", b"unlinked_vectors") and float(value)
                for name, value in zip(info[::2], info[1::2], strict=True)
            )

        wait_until(lambda: all(map(is_built, self.run([["FT._LIST"]])[0])), "the indexes are built", SECONDS, 0.02)

    def extent(self) -> tuple[int, int]:
        """The number of keys, and the length of the key `k`."""
        count, kind = self.run([["DBSIZE"], ["TYPE", "k"]])
        if kind == "ReJSON-RL":
            return count, len(self.run([["JSON.GET", "k"]])[0])
        return count, self.run([[LENGTHS[kind], "k"]])[0] if kind in LENGTHS else 0


@contextmanager
def piccolo(directory: Path, program: Path | None, fsync: str, **settings: object) -> Iterator[Server]:
    node = Node(directory, storage__fsync=fsync, **settings)
    node.program = program
    try:
        yield Server.of(node.start())
    finally:
        node.kill()


@contextmanager
def redis(directory: Path, program: Path, fsync: str | None, *options: str) -> Iterator[Server]:
    """It never rewrites its AOF, because the time of a child process would not count. Without `fsync`, it has none."""
    if fsync:
        options += ("--appendonly", "yes", "--appendfsync", "no" if fsync == "never" else fsync)
    server = RedisServer(program, directory, "--bind", "127.0.0.1", "--auto-aof-rewrite-percentage", "0", *options)
    try:
        yield Server(server.process.pid, ("127.0.0.1", server.port), directory)
    finally:
        server.kill()
