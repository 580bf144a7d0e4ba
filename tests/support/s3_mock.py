"""An S3 server on loopback that records its requests and injects faults. It has one bucket in memory, and checks no signature."""

import base64
import hashlib
import re
import time
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Lock, Thread
from urllib.parse import parse_qsl, unquote, urlsplit

from .archive import Archive

PREFIX = "prod/"
CHUNK_BYTES = 16 << 10

NO_ANSWER = "no answer"
HALF_ANSWER = "half an answer"
SLOW_DOWN = 503, "SlowDown"
MOVED = 307, "TemporaryRedirect"
DENIED = 403, "AccessDenied"


@dataclass
class Request:
    kind: str
    """PUT, GET, LIST or DELETE."""
    name: str
    """The object or the listed directory, within the archive."""
    headers: Message
    began: float
    status: int | None = None
    is_abandoned: bool = False

    def matches(self, kind, part=""):
        return self.kind == kind and part in self.name


class S3Mock(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.objects, self.requests = {}, []
        self.fault = lambda request: None
        """Gets each request once its body is read. Returns None, NO_ANSWER, HALF_ANSWER, or a status and an error code."""
        self.bytes_per_second = None
        """The bandwidth that all connections share."""
        self.is_buffered = False
        """Whether the link has one unbounded queue, which takes each upload at once."""
        self.response_turn = nullcontext()
        """With a lock, the bodies of responses leave one after the other."""
        self.closed, self.lock, self.link_free_at = Event(), Lock(), 0
        Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def close(self):
        self.closed.set()
        self.shutdown()
        self.server_close()

    def archive(self, **options):
        return Archive(None, url=f"s3://backups/{PREFIX}", endpoint=self.endpoint, **options)

    def seen(self, kind, part=""):
        return [request for request in self.requests if request.matches(kind, part)]

    def delay(self, seconds):
        """The store's latency, for a fault."""
        self.closed.wait(seconds)

    def transmit(self, count):
        if count and (rate := self.bytes_per_second):
            with self.lock:
                done = self.link_free_at = max(self.link_free_at, time.monotonic()) + count / rate
            self.delay(done - time.monotonic())

    def listing(self, directory, query):
        entries = {}
        for name, content in self.objects.copy().items():
            if not name.startswith(directory):
                continue
            child, slash, _ = name.removeprefix(directory).partition("/")
            if slash and "delimiter" in query:
                name = f"{directory}{child}/"
                entries[name] = f"<CommonPrefixes><Prefix>{PREFIX}{name}</Prefix></CommonPrefixes>"
            else:
                details = f"<Size>{len(content)}</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
                entries[name] = f"<Contents><Key>{PREFIX}{name}</Key>{details}</Contents>"
        return f"<ListBucketResult>{''.join(sorted(entries.values()))}</ListBucketResult>".encode()

    def perform(self, request, query, body):
        match request.kind:
            case "LIST":
                return 200, self.listing(request.name, query)
            case "GET":
                content = self.objects.get(request.name)
                return error(404, "NoSuchKey") if content is None else (200, content)
            case "PUT":
                digest = base64.b64encode(hashlib.sha256(body).digest()).decode()
                if request.headers.get("x-amz-checksum-sha256", digest) != digest:
                    return error(400, "BadDigest")
                self.objects[request.name] = body
                return 200, b""
            case "DELETE":
                keys = re.findall("<Key>(.*?)</Key>", body.decode())
                for key in keys:
                    self.objects.pop(key.removeprefix(PREFIX), None)
                deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
                return 200, f"<DeleteResult>{deleted}</DeleteResult>".encode()


def error(status, code):
    return status, f"<Error><Code>{code}</Code><Message>From the mock.</Message></Error>".encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        with suppress(OSError):
            super().handle()

    def serve(self):
        server, url = self.server, urlsplit(self.path)
        if server.closed.is_set():
            raise ConnectionAbortedError
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        kind = "LIST" if "list-type" in query else "DELETE" if "delete" in query else self.command
        key = query.get("prefix", unquote(url.path).removeprefix("/backups/"))
        request = Request(kind, key.removeprefix(PREFIX), self.headers, time.monotonic())
        server.requests.append(request)
        body = self.read_body()
        fault = server.fault(request)
        if fault != NO_ANSWER:
            request.status, content = error(*fault) if isinstance(fault, tuple) else server.perform(request, query, body)
            self.send_response(request.status)
            self.send_header("Content-Length", len(content))
            if fault == MOVED:
                self.send_header("Location", f"{url.path}?moved")
            self.send_header("ETag", '"1"')
            self.end_headers()
            with server.response_turn:
                self.write_body(content[: len(content) // 2] if fault == HALF_ANSWER else content)
        if fault in (NO_ANSWER, HALF_ANSWER):
            # Until the client closes the connection.
            self.rfile.read()
            request.is_abandoned = True

    do_GET = do_PUT = do_POST = serve

    def read_body(self):
        body, length = bytearray(), int(self.headers.get("Content-Length", 0))
        while len(body) < length:
            chunk = self.rfile.read(min(CHUNK_BYTES, length - len(body)))
            if not chunk:
                raise ConnectionAbortedError
            self.server.transmit(0 if self.server.is_buffered else len(chunk))
            body += chunk
        self.server.transmit(length if self.server.is_buffered else 0)
        return bytes(body)

    def write_body(self, content):
        for start in range(0, len(content), CHUNK_BYTES):
            chunk = content[start : start + CHUNK_BYTES]
            self.server.transmit(len(chunk))
            self.wfile.write(chunk)
