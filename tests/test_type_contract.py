"""What every extension type must do. A new type adds a row to `TYPES`; `crates/extension-types` has a test that it does."""

import socketserver
import threading
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import pytest

from support.archive import EACH_SECOND, Archive, wait_for_point
from support.importing import Follower, imports
from support.resp import ReplyError, command
from support.waiting import wait_until
from test_families import succeed


@dataclass
class Type:
    name: str
    category: str
    module: str | None
    event_class: str
    create: str
    """Makes a value that takes several pieces of a snapshot."""
    change: str
    """Its event has the name of the command."""
    read: str
    """Its reply shows whether `change` has run."""

    def words(self, template, key):
        name, *rest = getattr(self, template).split()
        return [name, key, *rest]


TEXTS = [f'"{number:060}"' for number in range(1500)]
REDUCED = f"REDUCE 64 VALUES 400 {' '.join(map(str, range(400)))}"
TYPES = [
    Type("ReJSON-RL", "json", "ReJSON", "d", f"JSON.SET $ [{','.join(TEXTS)}]", "JSON.ARRAPPEND $ 7", "JSON.GET $[-1]"),
    Type("array", "array", None, "a", f"ARSET 0 {' '.join(TEXTS)}", "ARSET 4000000000 x", "ARGET 4000000000"),
    Type("MBbloom--", "bloom", "bf", "d", "BF.INSERT CAPACITY 70000 ITEMS a b c", "BF.ADD x", "BF.EXISTS x"),
    Type("vectorset", "vectorset", "vectorset", "d", f"VADD {REDUCED} a", f"VADD {REDUCED} x", "VISMEMBER x"),
]
each_type = pytest.mark.parametrize("kind", TYPES, ids=lambda it: it.category)
# With four shards, the first two keys are in one, and the last two in two.
each_layout = pytest.mark.parametrize("keys", [["{t}a", "{t}b"], ["a", "b"]], ids=["one-shard", "two-shards"])
ON_EACH_KEY = "for _, key in ipairs(KEYS) do redis.call(ARGV[1], key, unpack(ARGV, 2)) end "


@pytest.fixture
def node(make_node):
    return make_node(cluster__shards=4).start()


def content(node):
    with node.connect() as it:
        return {key: (it.call("DUMP", key), it.call("PEXPIRETIME", key)) for key in it.call("KEYS", "*")}


def fill(node):
    with node.connect() as connection:
        for kind in TYPES:
            for number in range(6):
                connection.call(*kind.words("create", f"{kind.category}:{number}"))
            connection.call(*kind.words("change", f"{kind.category}:0"))
            connection.call("EXPIRE", f"{kind.category}:1", 10_000)
    return content(node)


@each_type
def test_introspection_acls_and_wrong_types(kind, node):
    call = node.connect().call
    call("HELLO", 3)
    call(*kind.words("create", "a"))
    call("SET", "string", 1)
    for other in TYPES:
        if other != kind:
            with pytest.raises(ReplyError, match=r"(?i)wrong.*type"):
                call(*other.words("change", "a"))
    with pytest.raises(ReplyError, match="WRONGTYPE"):
        call("GET", "a")
    assert call("TYPE", "a") == kind.name
    assert list(node.client().scan_iter(_type=kind.name)) == ["a"]
    assert 80_000 < call("MEMORY", "USAGE", "a") < 400_000
    assert kind.module in [None, *(module["name"].decode() for module in call("MODULE", "LIST"))]
    names = call("ACL", "CAT", kind.category)
    docs = call("COMMAND", "DOCS", *names)
    assert len(docs) == len(names) > 5 and all(it["summary"] for it in docs.values())

    call("ACL", "SETUSER", "reader", "on", "nopass", "~a", f"+@{kind.category}", "-@write")
    expected = call(*kind.words("read", "a"))
    call("AUTH", "reader", "any")
    assert call(*kind.words("read", "a")) == expected
    for words in kind.words("change", "a"), kind.words("read", "b"), ["TYPE", "a"]:
        with pytest.raises(ReplyError, match="NOPERM"):
            call(*words)


@each_type
@each_layout
def test_copies_transactions_and_scripts(kind, keys, node):
    call, other = node.connect().call, node.connect().call
    one, two = keys
    call(*kind.words("create", one))
    call("EXPIRE", one, 10_000)
    old, old_reply = call("DUMP", one), call(*kind.words("read", one))
    assert call("COPY", one, two) == 1
    other("WATCH", *keys)
    call(*kind.words("change", two))
    assert (other("MULTI"), other("DEL", *keys), other("EXEC")) == ("OK", "QUEUED", None)
    new, new_reply = call("DUMP", two), call(*kind.words("read", two))
    assert call("DUMP", one) == old != new and old_reply != new_reply
    call("RENAME", two, one)
    assert call("DUMP", one) == new and call("TTL", one) > 9000

    def reset():
        for key in keys:
            call("RESTORE", key, 0, old, "REPLACE")

    reset()
    call("MULTI")
    for template in "read", "change", "read":
        for key in keys:
            call(*kind.words(template, key))
    replies = call("EXEC")
    assert (replies[:2], replies[4:]) == ([old_reply] * 2, [new_reply] * 2)

    reset()
    call("CONFIG", "SET", "script-max-steps", 300_000)
    with pytest.raises(ReplyError, match="rolled back"):
        call("EVAL", ON_EACH_KEY + "redis.call('DEL', KEYS[1]) while true do end", 2, *keys, *kind.change.split())
    assert [call("DUMP", key) for key in keys] == [old] * 2
    call("EVAL", ON_EACH_KEY, 2, *keys, *kind.change.split())
    assert [call("DUMP", key) for key in keys] == [new] * 2


@each_type
def test_memory_limits_refuse_or_evict(kind, make_node):
    node = make_node().start()
    call = node.connect().call
    call("CONFIG", "SET", "maxmemory", "3mb")
    with pytest.raises(ReplyError, match="OOM"):
        for number in range(100):
            call(*kind.words("create", number))
    call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    for number in range(100, 160):
        call(*kind.words("create", number))
    wait_until(lambda: call("DBSIZE") < 40, "keys are evicted")
    assert node.client().info("stats")["evicted_keys"] > 20


def test_events_tracking_and_expiry_on_nodes_with_and_without_a_replica(make_cluster):
    nodes = make_cluster(4, cluster__shards=1).start().nodes
    call = nodes[0].connect().call
    for kind in TYPES:
        key = kind.category.encode()
        call("CONFIG", "SET", "notify-keyspace-events", "")
        call(*kind.words("create", key))
        call("CONFIG", "SET", "notify-keyspace-events", "Kx" + kind.event_class)
        listeners, trackers = ([node.connect() for node in nodes] for _ in range(2))
        for listener, tracker in zip(listeners, trackers, strict=True):
            tracker.call("HELLO", 3)
            tracker.call("CLIENT", "TRACKING", "ON")
            tracker.call(*kind.words("read", key))
            listener.call("SUBSCRIBE", b"__keyspace@0__:" + key)
        call(*kind.words("change", key))
        assert [it.reply() for it in trackers] == [[b"invalidate", [key]]] * 4
        call("PEXPIRE", key, 1)
        for event in kind.change.split()[0].lower(), "expired":
            assert [it.reply()[2].decode() for it in listeners] == [event] * 4
        assert call("EXISTS", key) == 0


def test_values_survive_resizes_restarts_exports_and_backups(make_cluster, make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    cluster = make_cluster(3, cluster__shards=1, **archive.settings, **EACH_SECOND).start()
    first, second, _ = cluster.nodes
    expected = fill(first)
    succeed(first, "shard", "resize", 3)
    assert content(second) == expected
    first.client().save()
    second.kill()
    second.start()
    cluster.wait_until_ok()
    succeed(second, "verify")
    assert content(second) == expected

    target = make_node(cluster__shards=2).start()
    succeed(first, "export", tmp_path / "export.rdb")
    imports(tmp_path / "export.rdb", target)
    assert content(target) == expected
    target.client().flushall()
    wait_for_point(first)
    archive.restore(target)
    assert content(target) == expected


@contextmanager
def primary(snapshot, stream):
    """The URL of a stand-in for a Redis with modules, which sends a replica this RDB file and these commands."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            with suppress(ConnectionError):
                while line := self.rfile.readline():
                    words = [self.rfile.readline().strip() for _ in range(2 * int(line[1:]))][1::2]
                    if words[0] == b"PSYNC":
                        self.wfile.write(
                            b"+FULLRESYNC %s 0\r\n$%d\r\n" % (b"a" * 40, len(snapshot)) + snapshot + stream
                        )
                    elif words[0] == b"INFO":
                        info = b"redis_version:8.8.0\r\nrole:master\r\nmaster_repl_offset:%d\r\n" % len(stream)
                        self.wfile.write(b"$%d\r\n%s\r\n" % (len(info), info))
                    elif words[:2] != [b"REPLCONF", b"ACK"]:
                        self.wfile.write(b"+OK\r\n")

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"redis://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def test_a_primary_is_followed(make_node, node, tmp_path):
    source = make_node().start()
    fill(source)
    succeed(source, "export", tmp_path / "export.rdb")
    writes = [kind.words("change", f"{kind.category}:{number}") for kind in TYPES for number in (1, 2)]
    writes += [*(kind.words("create", kind.name) for kind in TYPES), ["SET", "done", 1]]
    for words in writes:
        source.connect().call(*words)
    with primary((tmp_path / "export.rdb").read_bytes(), b"".join(command(*words) for words in writes)) as url:
        follower = Follower(tmp_path / "follower.log", url, [node])
        try:
            follower.wait_for("caught up")
            expected = content(source)
            wait_until(lambda: content(node) == expected, "all writes arrive", 60, interval=0.1)
        finally:
            follower.kill()
