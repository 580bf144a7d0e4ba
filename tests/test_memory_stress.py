"""Three nodes of 1 GiB survive random large requests, stalled clients and restarts.

`PICCOLO_SEED` repeats the requests of each client, though not their timing. `PICCOLO_STRESS_SECONDS` sets the duration.
"""

import os
import random
import re
import threading
import time
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from support.heavy_requests import INDEXES, TAGS, HeavyRequests, grammar_of
from support.memory_cap import MemoryCap, shown_limit
from support.resp import Closed, Connection, ReplyError, command
from support.sizes import FULL
from support.waiting import wait_until
from test_memory_limits import MIB, cap, peak
from test_memory_limits import PROCESS_LIMIT as RESIDENT_WITHIN_CAP

SECONDS = float(os.environ.get("PICCOLO_STRESS_SECONDS", "600" if FULL else "0"))
# It takes ten minutes, so it is collected only on request.
__test__ = bool(SECONDS)
PROCESS_LIMIT = 1024 * MIB
CLIENTS = 6
STALLED_PER_CLIENT = 6
RESTART_SECONDS = 120
REPLY_SECONDS = 120
END = b"end of the replies"
EXPECTED_ERRORS = re.compile(
    r"OOM |TRYAGAIN |UNCERTAIN |CLUSTERDOWN |LOADING |EXECABORT .*(OOM|previous errors|too large|MiB)"
    r"|ERR .*(too large|ask for less|MiB|script-max-|no such key)"
)


def confine(node):
    """Shows the node the limit of a cgroup, in a mount namespace of its own. The test fails where the kernel would end the node."""
    node.enter = shown_limit(PROCESS_LIMIT)
    return node


def size(rng, most):
    """Up to `most`, and as often small as large."""
    return max(1, int(most / 2 ** rng.uniform(0, 7)))


def key(rng, kind, tag=None):
    return f"{tag or rng.choice(TAGS)}{kind}{rng.randrange(2)}"


def elements(rng, most=100_000):
    """Many tiny elements, or a few large ones."""
    length = rng.choice([1, 1, 1000, MIB])
    count, first = size(rng, min(most, 24 * MIB // length)), rng.randrange(4) * most
    return [(b"%d" % number).ljust(length) for number in range(first, first + count)]


def grow(rng):
    string, value = key(rng, "string"), b"x" * size(rng, 48 * MIB)
    match rng.randrange(10):
        case 0:
            return [("SET", string, value)]
        case 1:
            return [("SETRANGE", string, size(rng, 64 * MIB), "x"), ("APPEND", string, value[:MIB])]
        case 2:
            return [("RPUSH", key(rng, "list"), *elements(rng))]
        case 3:
            return [("SADD", key(rng, "set"), *elements(rng))]
        case 4:
            return [("HSET", key(rng, "hash"), *(word for pair in enumerate(elements(rng)) for word in pair))]
        case 5:
            return [("ZADD", key(rng, "zset"), *(word for pair in enumerate(elements(rng)) for word in pair))]
        case 6:
            stream = key(rng, "stream")
            return [("XADD", stream, "*", "field", element) for element in elements(rng, 2000)]
        case 7:
            script = "local t = {} for i = 1, 5000 do t[i] = 1 end for i = 1, ARGV[1] do redis.call('rpush', KEYS[1], unpack(t)) end"
            return [("EVAL", script, 1, key(rng, "list"), size(rng, 1000))]
        case 8:
            tag = rng.choice([None, *TAGS])
            sets = [("SET", f"{tag or rng.choice(TAGS)}part{number}", b"x" * MIB) for number in range(size(rng, 70))]
            return [("MULTI",), *sets, ("EXEC",)]
        case _:
            return [("SETRANGE", f"{tag}string{number}", size(rng, 60 * MIB), "x") for tag in TAGS for number in (0, 1)]


def read(rng):
    tag, picks = rng.choice([None, *TAGS]), -size(rng, 4 << 20)
    table = (
        f"local t = {{}} for i = 1, {size(rng, 1 << 23)} do t[i] = {rng.choice(['i', '{}', 'ARGV[1]'])} end return t"
    )
    return rng.choice(
        [
            [("GET", key(rng, "string"))] * size(rng, 20),
            [("MGET", *(key(rng, "string", tag) for _ in range(size(rng, 500))))],
            [("LRANGE", key(rng, "list"), 0, -1)],
            [("SMEMBERS", key(rng, "set"))],
            [("HGETALL", key(rng, "hash"))],
            [("ZRANGE", key(rng, "zset"), 0, -1, "WITHSCORES")],
            [("XRANGE", key(rng, "stream"), "-", "+")],
            [("SRANDMEMBER", key(rng, "set"), picks)],
            [("HRANDFIELD", key(rng, "hash"), picks, "WITHVALUES")],
            [("ZRANDMEMBER", key(rng, "zset"), picks, "WITHSCORES")],
            [("SUNION", key(rng, "set", tag), key(rng, "set", tag))],
            [("SORT_RO", key(rng, "list"), "BY", "nosort", *["GET", "#"] * size(rng, 20))],
            [("DUMP", key(rng, rng.choice(["string", "list", "zset"])))],
            [(rng.choice(["EVAL", "EVAL_RO"]), table, 1, key(rng, "string"), "x" * size(rng, 1000))],
            [("EVAL_RO", "return redis.call('lrange', KEYS[1], 0, -1)", 1, key(rng, "list"))],
        ]
    )


def store(rng):
    tag, kind = rng.choice([None, *TAGS]), rng.choice(["string", "list", "set", "hash", "zset", "stream"])
    lists, sets, zsets, strings = (
        [key(rng, name, tag) for _ in range(3)] for name in ("list", "set", "zset", "string")
    )
    return rng.choice(
        [
            [("SORT", lists[0], "BY", "nosort", "GET", f"{lists[0][:3]}string*", "GET", "#", "STORE", lists[1])],
            [("SUNIONSTORE", *sets)],
            [("ZUNIONSTORE", zsets[0], 3, *zsets[1:], sets[0])],
            [("ZRANGESTORE", *zsets[:2], 0, -1)],
            [("BITOP", "OR", *strings)],
            [("COPY", key(rng, kind, tag), f"{tag or TAGS[0]}{kind}copy", "REPLACE")],
        ]
    )


def take(rng):
    count, tag = size(rng, 1 << 25), rng.choice(TAGS)
    return rng.choice(
        [
            [("GETDEL", key(rng, "string"))],
            [("GETEX", key(rng, "string"), "PERSIST")] * size(rng, 10),
            [("SET", key(rng, "string"), "x", "GET")],
            [("LPOP", key(rng, "list"), count)],
            [("SPOP", key(rng, "set"), count)],
            [("ZPOPMIN", key(rng, "zset"), count)],
            [("BLMPOP", 0.01, 1, key(rng, "list"), "LEFT", "COUNT", count)],
            [("UNLINK", *(f"{tag}{kind}copy" for kind in ("string", "list", "set", "hash", "zset", "stream")))],
            [("DEL", key(rng, "hash"), key(rng, "stream"), *(f"{tag}part{number}" for number in range(70)))],
        ]
    )


def publish(rng):
    return [("PUBLISH", "news", b"x" * size(rng, 4 * MIB))] * size(rng, 20)


def transaction(rng):
    return [("MULTI",), *(call for _ in range(3) for call in rng.choice([read, store, take])(rng)), ("EXEC",)]


def pipeline(rng):
    return [*read(rng), *take(rng), *read(rng)]


KINDS = [grow] * 5 + [read] * 4 + [take] * 3 + [store, store, publish, transaction, pipeline]


def encode(calls):
    return b"".join(command(*call) for call in calls)


def send_all(connection, data):
    """Times out if the node takes nothing for that long. The timeout of `sendall` is for a whole pipeline, even if it is running."""
    rest = memoryview(data)
    while rest:
        rest = rest[connection.socket.send(rest) :]


def errors_of(connection):
    """Reads up to the reply `END`, and returns the errors on the way. Parsing millions of elements would take too long."""
    errors, tail = set(), b"\n"
    while not tail.endswith(END + b"\r\n"):
        connection.buffer = tail
        connection.fill()
        # Strict enough not to match the binary payload of DUMP.
        errors.update(re.findall(rb"\n-([A-Z]{3,} [ -~]*)\r", connection.buffer))
        tail = connection.buffer[-512:]
    return {error.decode() for error in errors}


class Stress:
    """With a `grammar`, three requests in four are generated from it."""

    def __init__(self, cluster, seed, grammar=None, most_bytes=PROCESS_LIMIT):
        self.cluster, self.seed, self.grammar, self.most_bytes = cluster, seed, grammar, most_bytes
        self.is_over = threading.Event()
        self.markers, self.outcomes, self.unexpected = [], [], []
        self.recent = deque(maxlen=30)
        self.restarts = self.peak_bytes = 0

    def run_client(self, number):
        rng, stalled = random.Random(f"{self.seed} {number}"), deque()
        generator = self.grammar and HeavyRequests(self.grammar, rng)
        while not self.is_over.is_set():
            address, habit = rng.choice(self.cluster.addresses()), rng.randrange(20)
            calls = generator.request() if generator and rng.randrange(4) else rng.choice(KINDS)(rng)
            marker = f"marker:{number}:{rng.getrandbits(64)}"
            shown = [
                [str(word[:20] if isinstance(word, bytes) else word)[:80] for word in call[:5]] for call in calls[:5]
            ]
            self.recent.append(f"{time.strftime('%X')} {address[1]} habit {habit}: {len(calls)} of {shown}")
            try:
                connection = Connection(address, REPLY_SECONDS)
                if habit < 5:
                    stalled.append(connection)
                    self.stall(connection, habit, encode(calls))
                else:
                    with connection:
                        self.request(connection, calls, marker)
            except TimeoutError as error:
                message = f"no reply to {len(calls)} of {shown} after {bytes(connection.buffer[-300:])}"
                raise AssertionError(message) from error
            except (Closed, ConnectionError):
                self.outcomes.append("disconnected")
            if len(stalled) > STALLED_PER_CLIENT:
                stalled.popleft().socket.close()
        for connection in stalled:
            connection.socket.close()

    def stall(self, connection, habit, request):
        listen = [command("SUBSCRIBE", "news"), command("MONITOR")]
        send_all(connection, [*listen, request[: len(request) * 3 // 4], request, request][habit])
        self.outcomes.append("stalled")

    def request(self, connection, calls, marker):
        with suppress(ReplyError):
            connection.call("SET", marker, 1)
            self.markers.append(marker)
        send_all(connection, encode([*calls, ("ECHO", END)]))
        errors = errors_of(connection)
        self.unexpected += [(calls[0][0], error) for error in errors if not EXPECTED_ERRORS.match(error)]
        self.outcomes.append(min(errors).split()[0] if errors else "answered")

    def check_processes(self):
        for node in self.cluster.nodes:
            assert node.is_running, "\n".join(
                [f"a node ended with {node.process.returncode}", node.log_text(9), *self.recent]
            )
            with suppress(TypeError):
                self.peak_bytes = max(self.peak_bytes, peak(node))
        assert self.peak_bytes < self.most_bytes, "\n".join([f"a node took {self.peak_bytes // MIB} MiB", *self.recent])

    def watch(self, condition, what, seconds):
        wait_until(lambda: self.check_processes() or condition(), what, seconds, interval=0.1)

    def restart(self, nodes):
        self.check_processes()
        for node in nodes:
            node.kill()
        for node in nodes:
            node.spawn("--threads", "2")
            self.restarts += 1

        def is_ready():
            return all(any(event["message"].startswith("ready to serve") for event in node.log()) for node in nodes)

        self.watch(is_ready, "the restart succeeds", RESTART_SECONDS)

    def run(self):
        rng, end = random.Random(self.seed), time.monotonic() + SECONDS
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self.run_client, number) for number in range(CLIENTS)]
            try:
                while time.monotonic() < end and not any(client.done() for client in clients):
                    due = min(end, time.monotonic() + rng.uniform(0.3, 0.7) * min(SECONDS, 60))
                    self.watch(lambda due=due: time.monotonic() > due, "the next restart is due", SECONDS + 1)
                    if due < end:
                        self.restart([rng.choice(self.cluster.nodes)])
            finally:
                self.is_over.set()
        self.check_processes()
        for client in clients:
            client.result()


@pytest.mark.parametrize(("limit", "shards"), [(confine, 1), (confine, 4), (cap, 4)])
@pytest.mark.heavy
def test_capped_nodes_survive_large_requests_and_stalled_clients(make_cluster, bounded, limit, shards):
    bounded(int(SECONDS) + 2 * RESTART_SECONDS + REPLY_SECONDS)
    seed = int(os.environ.get("PICCOLO_SEED", random.getrandbits(32)))
    print(f"PICCOLO_SEED={seed}")
    cluster = make_cluster(3, cluster__shards=shards)
    for node in cluster.nodes:
        limit(node).spawn("--threads", "2")
    cluster.wait_until_ok()
    for node in cluster.nodes:
        expected = PROCESS_LIMIT if limit is confine else RESIDENT_WITHIN_CAP
        assert node.client().info("memory")["process_memory_limit"] == expected
    # On a loaded machine the largest scripts take longer than the default of 5 s. Clients wait for them, so BUSY stays a failure.
    cluster.nodes[0].client().config_set("busy-reply-threshold", REPLY_SECONDS * 1000)

    stress = Stress(cluster, seed)
    survive(stress)
    assert stress.unexpected == []


@pytest.fixture
def new_cgroup():
    groups = []

    def make():
        groups.append(MemoryCap(PROCESS_LIMIT))
        return groups[-1].enter

    yield make
    has_killed = [group.close() for group in groups]
    assert not any(has_killed)


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.heavy
def test_tiered_nodes_with_indexes_survive_generated_requests(new_cgroup, make_cluster, bounded, shards):
    bounded(int(SECONDS) + 2 * RESTART_SECONDS + REPLY_SECONDS)
    seed = int(os.environ.get("PICCOLO_SEED", random.getrandbits(32)))
    print(f"PICCOLO_SEED={seed}")
    cluster = make_cluster(3, cluster__shards=shards, tiering__disk_limit="4GiB")
    for node in cluster.nodes:
        node.enter = new_cgroup()
        node.spawn("--threads", "2")
    cluster.wait_until_ok()
    with cluster.nodes[0].connect() as connection:
        connection.call("CONFIG", "SET", "busy-reply-threshold", REPLY_SECONDS * 1000)
        for name, definition in INDEXES.items():
            connection.call("FT.CREATE", name, *definition.split())
        grammar = grammar_of(connection)
    survive(Stress(cluster, seed, grammar, PROCESS_LIMIT * 9 // 10))


def survive(stress):
    """Runs it, kills all nodes, and checks that each has all acknowledged markers."""
    cluster = stress.cluster
    try:
        stress.run()
        stress.restart(cluster.nodes)
        cluster.wait_until_ok(RESTART_SECONDS)
    finally:
        print(f"{len(stress.outcomes)} requests: {dict(Counter(stress.outcomes))}; {len(stress.markers)} markers")
        print(f"{stress.restarts} restarts; peak resident memory {stress.peak_bytes // MIB} MiB")

    def has_markers(node):
        # Transactions that the kill has interrupted hold their locks for a while.
        with node.connect(REPLY_SECONDS) as connection, suppress(ReplyError):
            assert connection.call("EXISTS", *stress.markers) == len(stress.markers)
            return True

    assert stress.markers
    for node in cluster.nodes:
        stress.watch(lambda node=node: has_markers(node), "the markers are readable", RESTART_SECONDS)
    assert "answered" in stress.outcomes
