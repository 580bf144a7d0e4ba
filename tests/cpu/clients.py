"""Clients that send a load's operations to one server, check the replies, and return the server's CPU time."""

import json
import re
import select
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import islice
from typing import Any

from support.comparison import encode
from support.resp import Connection

from .catalog import Load
from .datasets import Command
from .operations import Operation, Operations
from .servers import SECONDS, LoadError, Server, check

CONNECTIONS = 16
"""Of a load that does not pipeline."""
END = b"end of the pipeline"
ERROR = re.compile(rb"\n-[A-Za-z]")


class Client(ExitStack):
    """Sends each batch of operations as one pipeline."""

    def __init__(self, server: Server, load: Load, operations: Operations) -> None:
        super().__init__()
        self.server, self.load, self.operations = server, load, operations
        self.connection = self.enter_context(server.connect())
        if "resp3" in load.options:
            self.connection.call("HELLO", 3)
        self.sent = 0

    def requests(self, batch: Sequence[Operation]) -> list[bytes]:
        return [operation.encode(self.load.timed) for operation in batch]

    def run(self, batches: int, depth: int, *, is_checked: bool = False) -> int:
        """Returns the nanoseconds of the batches. Errors are always noticed, empty replies only if `is_checked`."""
        load, spent, start = self.load, 0, self.server.cpu_ns()
        for _ in range(batches):
            batch = self.operations.batch(self.sent, depth)
            untimed = batch[:1] if "once" in load.options else batch
            self.sent += 1
            if load.before:
                replies = iter(self.pipeline([it.encode(load.before) for it in untimed], is_parsed=load.uses_replies))
                for operation in batch:
                    operation.replies = list(islice(replies, len(load.before)))
            requests = self.requests(batch)
            if load.before or load.after:
                start = self.server.cpu_ns()
            self.exchange(requests, is_checked)
            if "settle" in load.options:
                self.server.settle()
            if load.before or load.after:
                spent += self.server.cpu_ns() - start
            if load.after:
                self.pipeline([it.encode(load.after) for it in untimed], is_parsed=False)
        return spent or self.server.cpu_ns() - start

    def check(self, reply: Any) -> None:
        check(reply)
        if reply in (None, [], [None], [0], b"", b"[]") and "empty" not in self.load.options:
            raise LoadError(f"the reply is {reply!r}")

    def exchange(self, requests: Sequence[bytes], is_checked: bool) -> None:
        for reply in self.pipeline(requests, is_parsed=is_checked):
            if is_checked:
                self.check(reply)

    def pipeline(self, requests: Sequence[bytes], *, is_parsed: bool) -> list[Any]:
        """Parsing takes longer than the servers do. So unless `is_parsed`, it needs a line that looks like an error."""
        socket, received = self.connection.socket, bytearray(b"\n")
        unsent = memoryview(b"".join([*requests, encode([["ECHO", END]])]))
        while not received.endswith(END + b"\r\n"):
            readable, writable, _ = select.select([socket], [socket] if unsent else [], [], SECONDS)
            if writable:
                unsent = unsent[socket.send(unsent) :]
            elif not readable:
                raise TimeoutError("no reply")
            if readable:
                data = socket.recv(1 << 18)
                if not data:
                    raise LoadError("the server closed the connection")
                received += data
        replies = []
        if is_parsed or ERROR.search(received):
            self.connection.buffer = received[1:]
            while self.connection.buffer:
                replies.append(self.connection.reply())
        check(replies)
        return replies


class SingleClient(Client):
    """Sends each operation on a connection of its own."""

    def __init__(self, server: Server, load: Load, operations: Operations) -> None:
        super().__init__(server, load, operations)
        self.connections = [self.enter_context(self.connect()) for _ in range(CONNECTIONS)]

    def connect(self) -> Any:
        return self.server.connect()

    def receive(self, connection: Any) -> None:
        for _ in self.load.timed:
            self.check(connection.reply())

    def exchange(self, requests: Sequence[bytes], is_checked: bool) -> None:
        for connection, request in zip(self.connections, requests, strict=False):
            connection.send(request)
        for connection in self.connections[: len(requests)]:
            self.receive(connection)


class HttpClient(SingleClient):
    """Sends each operation as one request to the data API, with keep-alive."""

    def connect(self) -> Any:
        assert self.server.node
        return Connection(self.server.node.bound("http"), SECONDS)

    def requests(self, batch: Sequence[Operation]) -> list[bytes]:
        return [self.request(operation.commands(self.load.timed)) for operation in batch]

    @staticmethod
    def request(commands: Sequence[Command]) -> bytes:
        headers = "HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer any\r\n"
        if len(commands) == 1 and commands[0][0] == "GET":
            return f"GET /get/{commands[0][1]!s} {headers}\r\n".encode()
        words = [list(map(str, it)) for it in commands]
        path, body = ("/", json.dumps(words[0])) if len(words) == 1 else ("/pipeline", json.dumps(words))
        return f"POST {path} {headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()

    def receive(self, connection: Any) -> None:
        status, *lines = iter(connection.line, b"")
        headers = dict(line.lower().split(b": ", 1) for line in lines)
        body = connection.exactly(int(headers[b"content-length"]))
        if b" 200 " not in status or b'{"error"' in body or b'{"result":null' in body:
            raise LoadError(f"{status.decode()}: {body[:200].decode()}")
