"""An import or restore accounts for each key, whatever the target's settings and clock."""

import json
import select
import socket
import socketserver
import struct
import threading
import time
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from support.archive import Archive, wait_for_point
from support.importing import imports
from support.node import run
from support.preload import build_library
from support.sizes import FULL
from support.waiting import wait_until
from test_import_sources import aof

HOUR = 3600
# A command after the RDB data makes it an AOF, which is replayed as with --follow.
both_modes = pytest.mark.parametrize("tail", [b"", aof("DEL none")], ids=["copied", "replayed"])


def text(string):
    return b"\x80" + struct.pack(">I", len(string)) + string.encode()


def millis(ttl):
    return int(time.time() + ttl) * 1000


def string(key, value="v", ttl=None):
    return (b"\xfc" + struct.pack("<Q", millis(ttl)) if ttl else b"") + b"\0" + text(key) + text(value)


def fields(key, *ttls):
    """A hash in Valkey's encoding, with a field for each TTL."""
    each = (text(str(at)) + text("v") + struct.pack("<q", millis(ttl) if ttl else -1) for at, ttl in enumerate(ttls))
    return b"\x16" + text(key) + bytes([len(ttls)]) + b"".join(each)


def dump(*parts, head=b"VALKEY080"):
    return head + b"".join(parts) + b"\xff" + bytes(8)


def report_of(data, node, *options, **more):
    return json.loads(imports("-", node, "--json", *options, stdin=data, **more).splitlines()[0])


def wrong_clock(folder, seconds):
    (folder / "offset").write_bytes(struct.pack("q", seconds))
    return {"LD_PRELOAD": str(build_library("wrong_clock", folder)), "CLOCK_OFFSET_FILE": str(folder / "offset")}


def export(node):
    assert run("export", "dump.rdb", "--address", "{}:{}".format(*node.redis_address), cwd=node.folder).returncode == 0
    return (node.folder / "dump.rdb").read_bytes()


@contextmanager
def answering(node, words, reply=None, before=lambda: None):
    """Yields a relay to the node. For a short request with all these words, it calls `before`, and replaces the reply."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            is_due = False
            with socket.create_connection(node.redis_address) as upstream, suppress(ConnectionError):
                while data := (ready := select.select([self.request, upstream], [], [], 60)[0][0]).recv(1 << 20):
                    if ready is upstream:
                        self.request.sendall(reply if is_due and reply else data)
                    else:
                        is_due = all(word in data for word in words)
                        if is_due:
                            before()
                        upstream.sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay:
        threading.Thread(target=relay.serve_forever, args=[0.01]).start()
        try:
            yield SimpleNamespace(redis_address=relay.server_address)
        finally:
            relay.shutdown()


def test_settings_arrive_before_the_keys(make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    source, restored, imported = make_node(**archive.settings).start(), make_node().start(), make_node().start()
    client, count = source.client(), 500 if FULL else 50
    client.config_set(
        "hash-max-listpack-entries", 1000, "maxmemory", (8 << 20) * count // 500, "maxmemory-policy", "allkeys-lru"
    )
    client.hset("hash:0", mapping={f"f{number}": number for number in range(1000)})
    for number in range(1, count):
        client.copy("hash:0", f"hash:{number}")
    imported.client().config_set("maxmemory", 4000 * count)
    assert report_of(export(source), imported, "--settings")["keys"] == count
    wait_for_point(source)
    assert archive.restore(restored, "--json")["keys"] == count
    for target in restored.client(), imported.client():
        assert (target.dbsize(), target.object("encoding", "hash:7")) == (count, "listpack")
        assert target.config_get("maxmemory") == client.config_get("maxmemory")


@both_modes
@pytest.mark.parametrize(("policy", "code"), [("noeviction", 0), ("volatile-lru", 0), ("allkeys-lru", 3)])
def test_a_restored_limit_that_the_keys_exceed(make_node, tail, policy, code):
    source, target = make_node().start(), make_node().start()
    source.client().mset({f"key:{number}": "x" * 1000 for number in range(6000)})
    source.client().config_set("maxmemory", "2mb")
    target.client().config_set("maxmemory-policy", policy)
    report = report_of(export(source) + tail, target, "--settings", code=code)
    assert target.client().dbsize() == 6000 - sum(it["count"] for it in report["not_taken"])
    assert report["keys"] == (6000 if tail else target.client().dbsize())


def test_an_aof_is_not_evicted_for_keys_that_are_gone_at_its_end(make_node):
    source, target = make_node().start(), make_node().start()
    source.client().mset({f"key:{number}": number for number in range(100)})
    source.client().config_set("maxmemory", "2mb", "maxmemory-policy", "allkeys-lru")
    commands = aof(*(f"SET old:{number} {'x' * 10_000} PXAT 1" for number in range(600)))
    assert "warnings" not in report_of(export(source) + commands, target, "--settings")
    assert (target.client().dbsize(), target.client().config_get("maxmemory")) == (100, {"maxmemory": str(2 << 20)})


@both_modes
def test_evictions_of_other_keys_are_reported_but_are_no_losses(node, tail):
    client = node.client()
    client.config_set("maxmemory", "3mb", "maxmemory-policy", "volatile-lru")
    pending = [f"own:{number}" for number in range(200)]

    def write():
        while pending:
            client.set(pending.pop(), "x" * 10_000, ex=HOUR)

    data = dump(*(string(f"key:{number}", "x" * 10_000) for number in range(200))) + tail
    with answering(node, [b"key:100"], before=write) as relay:
        (warning,) = report_of(data, relay)["warnings"]
    assert warning.endswith(f": {200 - len(client.keys('own:*'))}") and len(client.keys("key:*")) == 200


def test_evictions_on_a_slow_disk_are_awaited(make_node, tmp_path):
    source, fault = make_node().start(), tmp_path / "fault"
    source.client().mset({f"key:{number}": "x" * 1000 for number in range(3500)})
    source.client().config_set("maxmemory", "2mb")
    fault.write_bytes(bytes(16))
    library = build_library("slow_disk", tmp_path)
    target = make_node().start(LD_PRELOAD=str(library), SLOW_DISK_FILE=str(fault), SLOW_DISK_DIRECTORY=str(tmp_path))
    target.client().config_set("maxmemory-policy", "allkeys-lru")

    def delay_syncs(millis):
        with fault.open("r+b") as file:
            file.write(struct.pack("q", millis))

    with answering(target, [b"SET", b"maxmemory"], before=lambda: delay_syncs(3500)) as relay:
        report = report_of(export(source), relay, "--settings", code=3)
    delay_syncs(0)
    assert report["keys"] == target.client().dbsize() < 2000


@both_modes
@pytest.mark.parametrize("shards", [1, 4])
def test_evicted_keys_are_counted(make_node, tail, shards):
    node = make_node(cluster__shards=shards).start()
    node.client().config_set("maxmemory", "3mb", "maxmemory-policy", "allkeys-lru")
    data = dump(*(string(f"key:{number}", "x" * 10_000) for number in range(600))) + tail
    # The second run finds keys of the first, and evicts some of those.
    for _ in range(2):
        report = report_of(data, node, code=3)
        (lost,), left = report["not_taken"], node.client().dbsize()
        assert "evicted" in lost["reason"] and lost["count"] == 600 - left
        assert not node.client().exists(*lost["examples"])
        assert tail or report["keys"] + report["present"]["count"] == left


def test_evictions_for_other_nodes_are_awaited(make_cluster):
    cluster = make_cluster(5, cluster__shards=4).start()
    node = cluster.nodes[0]
    node.client().config_set("maxmemory", "3mb", "maxmemory-policy", "allkeys-lru")
    report = report_of(dump(*(string(f"key:{number}", "x" * 10_000) for number in range(800))), node, code=3)
    # Leaders evict by the statuses of other nodes.
    for _ in range(3):
        old = [it["applied"] for it in cluster.status()["shards"]]
        node.client(db=1).flushdb()
        cluster.wait_for(
            lambda now, old=old: all(it["applied"] != old[it["shard"]] for it in now["shards"]), "new statuses"
        )
    assert report["keys"] == node.client().dbsize()


@both_modes
@pytest.mark.parametrize("importer_ahead", [0, 2 * HOUR])
def test_expired_keys_are_counted(node, tmp_path, tail, importer_ahead):
    data = dump(string("old", ttl=-HOUR), string("live", ttl=HOUR), fields("gone", -HOUR), fields("half", -HOUR, None))
    report = report_of(data + tail, node, **wrong_clock(tmp_path, importer_ahead))
    assert sorted(node.client().keys()) == ["half", "live"]
    assert (report["keys"], report["expired"]) == (2, 2)
    assert "expired keys: 2" in imports("-", node, "--replace", stdin=data + tail)


@both_modes
def test_losses_to_the_clock_of_the_target_are_named(make_node, tmp_path, tail):
    node = make_node().start(**wrong_clock(tmp_path, 2 * HOUR))
    data = dump(
        string("old", ttl=-HOUR), string("soon", ttl=HOUR), string("late", ttl=3 * HOUR), fields("half", HOUR, None)
    )
    commands = tail and aof(f"SET a 1 PXAT {millis(HOUR)}", "SET b 1", f"PEXPIREAT b {millis(HOUR)}")
    report = report_of(data + commands, node, code=3)
    assert (report["keys"], report["expired"], sorted(node.client().keys())) == (3 if tail else 2, 1, ["half", "late"])
    lost = [("clock" in it["reason"], it["count"], it["examples"]) for it in report["not_taken"]]
    assert lost == [(True, 1, ["half"]), (True, 3, ["a"]) if tail else (True, 1, ["soon"])]


@pytest.mark.parametrize("shards", [1, 4])
def test_an_early_expiry_that_the_source_lifts_is_no_loss(make_node, tmp_path, shards):
    node = make_node(cluster__shards=shards).start(**wrong_clock(tmp_path, 2 * HOUR))
    data = dump(*(string(key, ttl=HOUR) for key in "abcde"), fields("h", HOUR, None))
    data += aof(
        "PERSIST a", f"PEXPIREAT b {millis(3 * HOUR)}", "SET c 1", "DEL d", "HPERSIST h FIELDS 1 0", "RENAME e f"
    )
    assert [(it["count"], it["examples"]) for it in report_of(data, node, code=3)["not_taken"]] == [(1, ["f"])]
    report_of(data + aof("PERSIST f"), node, "--flush")
    assert (sorted(node.client().keys()), node.client().hlen("h")) == (list("abcfh"), 2)


def test_only_the_command_that_moves_too_much_between_shards_is_skipped(make_node):
    node = make_node(cluster__shards=2).start()
    move, large = "LMOVE {a}list {b}list LEFT RIGHT", f"SETRANGE {{a}}large {193 << 20} x"
    report = report_of(aof("RPUSH {a}list 1 2 3", move, large, "RENAME {a}large {b}large", move), node, code=3)
    assert [(it["count"], it["examples"]) for it in report["not_taken"]] == [(1, ["{a}large"])]
    assert node.client().lrange("{b}list", 0, -1) == ["1", "2"]


def test_a_batch_that_is_split_after_it_was_applied_is_not_repeated(node):
    with answering(node, [b"first", b"last"], b"-SPLIT as a repetition can get\r\n") as relay:
        report_of(aof("INCR first", "INCR second", "INCR third", "INCR last"), relay)
    assert node.client().mget("first", "second", "third", "last") == ["1"] * 4


def test_a_key_that_a_client_has_taken_was_stored(node):
    node.client().config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
    with answering(node, [b"EXISTS"], b":0\r\n") as relay:
        assert report_of(dump(string("job")), relay, "--replace")["keys"] == 1
    assert node.client().info("commandstats")["cmdstat_exists"]["calls"] == 1


def test_short_strings_share_commands_and_are_not_looked_up(node):
    report = report_of(dump(*(string(f"key:{number}", str(number)) for number in range(5000))), node)
    calls = {name: it["calls"] for name, it in node.client().info("commandstats").items()}
    assert (report["keys"], node.client().dbsize(), node.client().get("key:4321")) == (5000, 5000, "4321")
    assert "cmdstat_exists" not in calls and calls["cmdstat_msetnx"] + calls.get("cmdstat_restore", 0) < 100


@pytest.mark.parametrize("own", [[], ["key:7"]])
def test_keys_of_an_uncertain_write_are_compared(node, own):
    for key in own:
        node.client().set(key, "own")
    data = dump(*(string(f"key:{number}") for number in range(80)))
    with answering(node, [b"MSETNX", b"key:5"], b"-UNCERTAIN as after a failover\r\n") as relay:
        report = report_of(data, relay, code=3 if own else 0)
    assert (report["keys"], report["present"]["count"]) == (80 - len(own), len(own))
    assert [key for it in report["not_taken"] for key in it["examples"]] == own
    assert (node.client().dbsize(), node.client().get("key:7")) == (80, "own" if own else "v")


def test_a_key_that_a_file_has_twice_is_reported(node):
    others = (string(f"key:{number}") for number in range(80))
    report = report_of(dump(*others, string("twice", "a"), string("twice", "b")), node, code=3)
    assert (report["keys"], [it["examples"] for it in report["not_taken"]]) == (81, [["twice"]])


@pytest.mark.parametrize(("options", "code", "value"), [([], 3, "a"), (["--replace"], 0, "b")])
def test_a_short_string_does_not_overtake_an_earlier_key_of_its_name(node, options, code, value):
    others = (string(f"key:{number}") for number in range(80))
    report_of(dump(*others, string("twice", "a", HOUR), string("twice", "b")), node, *options, code=code)
    assert node.client().get("twice") == value


def test_strings_are_restored_if_the_user_may_not_set_them(node):
    node.client().execute_command("ACL", "SETUSER", "default", "-@write", "+restore")
    assert report_of(dump(*(string(f"key:{number}") for number in range(80))), node)["keys"] == 80
    assert node.client().dbsize() == 80


def test_without_eviction_only_keys_that_may_have_expired_are_checked(node):
    keys = [string(f"key:{number}", ttl=number % 2 * HOUR) for number in range(30_000)]
    keys.insert(20_000, fields("gone", -HOUR))
    report, stats = report_of(dump(*keys), node, "--replace"), node.client().info("stats")
    assert (report["keys"], report["expired"]) == (30_000, 1)
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == (0, 1)


def test_evictions_under_a_limit_that_came_and_went_are_counted(node):
    client = node.client()

    def evict():
        if client.dbsize() == 600:
            client.config_set("maxmemory", "3mb", "maxmemory-policy", "allkeys-lru")
            wait_until(lambda: client.info("memory")["used_memory"] <= 3 << 20, "keys are evicted")
            client.config_set("maxmemory", 0)

    with answering(node, [b"INFO", b"memory"], before=evict) as relay:
        report = report_of(dump(*(string(f"key:{number}", "x" * 10_000) for number in range(600))), relay, code=3)
    assert report["keys"] == client.dbsize() < 600


@pytest.mark.parametrize("older", [0, 200])
def test_a_deletion_is_not_taken_for_an_eviction(node, older):
    client = node.client()
    client.config_set("maxmemory", "3mb", "maxmemory-policy", "volatile-lru" if older else "allkeys-lru")
    for number in range(older):
        client.set(f"own:{number}", "x" * 10_000, ex=HOUR)
    data = dump(*(string(f"key:{number}", "x" * 10_000) for number in range(200)))
    with answering(node, [b"EXISTS"], before=lambda: client.delete("key:7")) as relay:
        report = report_of(data, relay, "--replace")
    assert (report["keys"], len(client.keys("key:*")), "warnings" in report) == (200, 199, older > 0)


def test_a_running_keydb_may_have_member_ttls(node, make_node):
    node.client().sadd("set", "a")
    with answering(node, [b"INFO", b"keydb"], b"$12\r\nmvcc_depth:0\r\n") as relay:
        output = imports("{}:{}".format(*relay.redis_address), make_node().start(), code=3)
    assert "imported 1 key" in output and "any TTLs of members" in output


@both_modes
def test_member_ttls_of_keydb_are_named(node, tail):
    members = b"\x02" + text("set") + b"\x02" + text("a") + text("b")
    for member in "ab":
        members += b"\xfa" + text("keydb-subexpire-key") + text(member)
        members += b"\xfa" + text("keydb-subexpire-when") + text(str(millis(HOUR)))
    report = report_of(dump(string("before"), members, string("after"), head=b"REDIS0009") + tail, node, code=3)
    assert [("KeyDB" in it["reason"], it["count"], it["examples"]) for it in report["not_taken"]] == [
        (True, 1, ["set"])
    ]
    assert (report["keys"], node.client().smembers("set")) == (3, {"a", "b"})
