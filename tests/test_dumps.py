"""Dumps of Redis 7.0, Redis 8.8 and Valkey 9.1 import equal, key by key, and exports load equal in all three."""

import json
import subprocess

import pytest

from support.node import free_port, run
from support.waiting import wait_until

VERSIONS = ("redis-7.0", "redis-8.8", "valkey-9.1")
DATABASES = (0, 3, 15)
LIBRARY = "#!lua name=mine\nredis.register_function('answer', function() return 42 end)"
LATER = 4_102_444_800_000
"""The year 2100, in Unix milliseconds."""
DISPUTED = "x" * 16_378
"""In a listpack, Redis 7.0 encodes the length of this value differently from Redis 8.8 and Valkey 9.1."""
NEW_IDMP = {
    "idmp-duration": 100,
    "idmp-maxsize": 100,
    "pids-tracked": 0,
    "iids-tracked": 0,
    "iids-added": 0,
    "iids-duplicates": 0,
}


def address(node):
    return "{}:{}".format(*node.redis_address)


def caller(server, db=0):
    """Sends a command, given as words and further arguments, and returns the plain RESP2 reply."""
    client = server.client(db=db, protocol=2, decode_responses=False)
    client.response_callbacks.clear()
    return lambda words, *more: client.execute_command(*words.split(), *more)


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2]))


def named(flat):
    return {name.decode(): value for name, value in pairs(flat).items()}


def fill_classic(server):
    """Every type of Redis 7.0, in sizes that give each of its encodings."""
    call, many = caller(server), range(700)
    for key, value in {
        "text": "hello",
        "small": -7,
        "medium": 70_000,
        "wide": 2**53 + 1,
        "": "",
        b"\0": b"\xff",
    }.items():
        call("SET", key, value)
    call("SET compressed", "compressible " * 1000, "PXAT", LATER)
    call("PFADD counted", *many)
    call("RPUSH list:small a 5 -70000 9007199254740993", "")
    call("RPUSH list:large", *(f"element {number} " * 9 for number in many), "y" * 100_000)
    call("RPUSH list:disputed a", DISPUTED, "b")
    for bits in 15, 31, 63:
        call(f"SADD set:{bits}", 1, -(2**bits), 2**bits - 1)
    call("SADD set:small a b 5")
    call("SADD set:large", *(f"member {number}" for number in many))
    call("ZADD zset:small -inf a 0.1 b 7 c inf d")
    call("ZADD zset:large", *(part for number in many for part in (number / 3, f"member {number}")))
    call("HSET hash:small a 1 b two")
    call("HSET hash:large", *(part for number in many for part in (f"field {number}", number)))
    call("PEXPIREAT hash:large", LATER + 1)
    for number in range(1, 251):
        call(f"XADD stream:groups {number}-1", *(("other", "x") if number % 9 == 0 else ()), "a", number)
    call("XDEL stream:groups 3-1 120-1")
    call("XGROUP CREATE stream:groups unread $")
    call("XGROUP CREATE stream:groups workers 0")
    call("XREADGROUP GROUP workers ada COUNT 5 STREAMS stream:groups >")
    call("XREADGROUP GROUP workers bob COUNT 5 STREAMS stream:groups >")
    call("XCLAIM stream:groups workers bob 0 2-1 RETRYCOUNT 9 TIME 1000")
    call("XGROUP CREATECONSUMER stream:groups workers never-active")
    call("XGROUP CREATE stream:empty group 0 MKSTREAM")
    # This leaves a node whose entries are all deleted.
    for words in "XADD {} 1-1 a 1", "XADD {} 2-1 a 2", "XDEL {} 2-1", "XTRIM {} MINID 2":
        call(words.format("stream:trimmed"))
    call("FUNCTION LOAD", LIBRARY)
    caller(server, 3)("SET text three PXAT", LATER + 2)
    caller(server, 15)("RPUSH last a b")


def fill_field_expiry(server):
    call = caller(server)
    for key, count in ("expiring:small", 4), ("expiring:large", 4000):
        call("HSET", key, *(part for number in range(count) for part in (f"field {number}", f"{number:040}")))
        call("HPEXPIREAT", key, LATER + 5, "FIELDS", 2, "field 1", "field 3")
        call("HPEXPIREAT", key, LATER - 2**33, "FIELDS", 1, "field 2")
    call("PEXPIREAT expiring:small", LATER)


def fill_stream_state(server):
    call = caller(server)
    for number in range(1, 6):
        call(f"XADD stream:nacked {number}-1 a 1")
    call("XGROUP CREATE stream:nacked workers 0")
    call("XREADGROUP GROUP workers ada STREAMS stream:nacked >")
    call("XNACK stream:nacked workers FAIL IDS 2 4-1 1-1")
    call("XNACK stream:nacked workers FATAL IDS 1 3-1")
    call("XADD stream:idmp 1-1 a 1")
    call("XCFGSET stream:idmp IDMP-DURATION 5000 IDMP-MAXSIZE 7")
    for producer, iid in ("one", "b"), ("one", "a"), ("two", "7"), ("one", "a"):
        call("XADD stream:idmp IDMP", producer, iid, "*", "a", 1)
    call("XADD stream:idmp IDMPAUTO three * a 1")


def describe_stream(call, key):
    """XINFO in the shape of Redis 8.8, without what depends on the server's data structures or formulas."""
    stream = {**NEW_IDMP, **named(call("XINFO STREAM", key, "FULL", "COUNT", 0))}
    del stream["radix-tree-keys"], stream["radix-tree-nodes"]
    stream["groups"] = [{"nacked-count": 0, **named(group)} for group in stream["groups"]]
    for group in stream["groups"]:
        del group["lag"]
        group["consumers"] = [named(consumer) for consumer in group["consumers"]]
        for consumer in group["consumers"]:
            consumer.setdefault("active-time", consumer["seen-time"])
    return stream


def describe_hash(call, key, has_field_expiry):
    fields = pairs(call("HGETALL", key))
    times = call("HPEXPIRETIME", key, "FIELDS", len(fields), *fields) if has_field_expiry else [-1] * len(fields)
    return {field: (value, time) for (field, value), time in zip(fields.items(), times)}


def content(server, version=None):
    """(db, key): (expiry, type, value) of all keys whose type Piccolo has, read with ordinary commands."""
    found = {}
    for db in DATABASES:
        call = caller(server, db)
        read = {
            b"string": lambda call, key: call("GET", key),
            b"list": lambda call, key: call("LRANGE", key, 0, -1),
            b"set": lambda call, key: set(call("SMEMBERS", key)),
            b"zset": lambda call, key: [
                (member, float(score)) for member, score in pairs(call("ZRANGE", key, 0, -1, "WITHSCORES")).items()
            ],
            b"hash": lambda call, key: describe_hash(call, key, version != "redis-7.0"),
            b"stream": describe_stream,
            b"array": lambda call, key: (call("ARSCAN", key, 0, 2**64 - 2), call("ARNEXT", key)),
            b"vectorset": lambda call, key: {it: call("VEMB", key, it) for it in call("VRANGE", key, "-", "+")},
        }
        for key in call("KEYS *"):
            if (kind := call("TYPE", key)) in read:
                found[db, key] = (call("PEXPIRETIME", key), kind, read[kind](call, key))
    return found


def assert_equal(found, expected, slack_ms=0):
    """`slack_ms` is for transfers that send a key's remaining time to live."""
    assert found.keys() == expected.keys()
    for key, (expires_at, *value) in expected.items():
        assert abs(found[key][0] - expires_at) <= slack_ms, key
        assert list(found[key][1:]) == value, key


def streams(found):
    return [value for _, kind, value in found.values() if kind == b"stream"]


def assert_hidden_stream_state(server):
    """XINFO shows neither the order of the released entries nor the idempotent ids."""
    call = caller(server)
    [[_, claimed]] = call("XREADGROUP GROUP workers eve CLAIM 9999999999 STREAMS stream:nacked >")
    assert [entry[0] for entry in claimed] == [b"4-1", b"1-1", b"3-1"]
    ids = [entry[0] for entry in call("XRANGE stream:idmp - +")]
    assert call("XADD stream:idmp IDMP one a * a 1") == ids[2]
    assert call("XADD stream:idmp IDMP two 7 * a 1") == ids[3]


@pytest.fixture(params=VERSIONS)
def source(request, make_redis):
    """A reference server with everything that it can hold, and its version."""
    version = request.param
    server = make_redis("--list-compress-depth", "1", version=version)
    fill_classic(server)
    call = caller(server)
    call("XADD stream:disputed 1-1 a", DISPUTED, "b", "c")
    call("DEBUG QUICKLIST-PACKED-THRESHOLD 100")
    call("RPUSH list:plain a", "z" * 200, "b")
    if version != "redis-7.0":
        fill_field_expiry(server)
    if version == "redis-8.8":
        fill_stream_state(server)
    return server, version


@pytest.mark.parametrize("way", ["file", "live"])
def test_a_dump_imports_equal(source, way, node, tmp_path):
    server, version = source
    if version == "redis-8.8":
        # So many that some stand between ordinary keys, in any order.
        for number in range(10):
            caller(server)(f"ARSET array:{number} {1000**number % 99991} short 7 3.5", "long " * 20)
            caller(server)(f"ARINSERT array:{number} inserted")
            caller(server)(f"VADD vectors:{number} VALUES 2 1 2 element")
    origin = server.save() if way == "file" else f"redis://127.0.0.1:{server.port}"
    done = run("import", origin, "--json", "--address", address(node), cwd=tmp_path)
    assert done.returncode == 0, done
    assert json.loads(done.stdout)["not_taken"] == []
    assert_equal(content(node), content(server, version), slack_ms=0 if way == "file" else 10_000)
    assert caller(node)("FCALL answer 0") == 42
    if version == "redis-8.8":
        assert_hidden_stream_state(node)


@pytest.mark.parametrize("version", VERSIONS)
def test_the_dump_of_a_cluster_node_imports_equal(version, make_redis, node, tmp_path):
    """It has slot information, and with this policy each key's access frequency."""
    cluster = "--cluster-enabled", "yes", "--cluster-port", str(free_port())
    server = make_redis(*cluster, "--maxmemory-policy", "allkeys-lfu", version=version)
    call = caller(server)
    call("CLUSTER ADDSLOTSRANGE 0 16383")
    wait_until(lambda: b"cluster_state:ok" in call("CLUSTER INFO"), "the cluster serves")
    keys = [f"key:{number}" for number in range(50)]
    for key in keys:
        call("SET", key, key, "PXAT", LATER)
    done = run("import", server.save(), "--address", address(node), cwd=tmp_path)
    assert done.returncode == 0, done
    assert content(node) == {(0, key.encode()): (LATER, b"string", key.encode()) for key in keys}


def test_restore_and_migrate_carry_every_value(source, make_node):
    server, version = source
    expected = content(server, version)
    restored, migrated = make_node().start(), make_node().start()
    for (db, key), (expires_at, *_) in expected.items():
        caller(restored, db)("RESTORE", key, max(expires_at, 0), caller(server, db)("DUMP", key), "ABSTTL")
    assert_equal(content(restored), expected)
    caller(restored)("FUNCTION RESTORE", caller(server)("FUNCTION DUMP"))
    assert caller(restored)("FCALL answer 0") == 42
    for db in DATABASES:
        call = caller(server, db)
        call("MIGRATE", *migrated.redis_address, "", db, 60_000, "KEYS", *call("KEYS *"))
    assert content(server, version) == {}
    assert_equal(content(migrated), expected, slack_ms=10_000)


def test_dump_uses_the_oldest_version_that_holds_the_value(node, make_redis):
    for fill in fill_classic, fill_field_expiry, fill_stream_state:
        fill(node)
    expected, server, versions = content(node), make_redis(version="redis-8.8"), {}
    for (db, key), (expires_at, *_) in expected.items():
        payload = caller(node, db)("DUMP", key)
        versions[key] = payload[-10]
        caller(server, db)("RESTORE", key, max(expires_at, 0), payload, "ABSTTL")
    assert {key: version for key, version in versions.items() if version != 10} == {
        b"stream:groups": 11,
        b"expiring:small": 12,
        b"expiring:large": 12,
        b"stream:idmp": 13,
        b"stream:nacked": 14,
    }
    assert_equal(content(server), expected)
    assert_hidden_stream_state(server)


def export(node, tmp_path, *options):
    file = tmp_path / "export.rdb"
    return file, run("export", file, "--json", "--address", address(node), *options, cwd=tmp_path)


def load(make_redis, file, version):
    server = make_redis("--dir", str(file.parent), "--dbfilename", file.name, version=version)
    assert caller(server)("FCALL answer 0") == 42
    return server


def without_active_times(found):
    for stream in streams(found):
        for group in stream["groups"]:
            for consumer in group["consumers"]:
                consumer["active-time"] = consumer["seen-time"]
    return found


MODES = pytest.mark.parametrize("mode", [(), ("--no-snapshot",)], ids=["snapshot", "key-by-key"])


@MODES
def test_a_backup_without_new_features_loads_everywhere_and_loses_nothing(mode, node, make_node, make_redis, tmp_path):
    fill_classic(node)
    file, done = export(node, tmp_path, *mode)
    assert (done.returncode, done.stderr) == (0, "")
    expected = without_active_times(content(node))
    for version in VERSIONS:
        assert_equal(content(load(make_redis, file, version), version), expected)
    other = make_node().start()
    assert run("import", file, "--address", address(other), cwd=tmp_path).returncode == 0
    assert content(node) != expected
    assert_equal(content(other), content(node))


@pytest.mark.parametrize("way", ["snapshot", "key-by-key", "redis-cli"])
def test_a_backup_holds_the_new_features(way, make_node, make_redis, tool, tmp_path):
    node, other = make_node(cluster__shards=2).start(), make_node().start()
    for fill in fill_classic, fill_field_expiry, fill_stream_state:
        fill(node)
    if way == "redis-cli":
        file, (host, port) = tmp_path / "export.rdb", node.redis_address
        command = [tool("PICCOLO_REDIS_CLI"), "-h", host, "-p", str(port), "--rdb", file]
        subprocess.run(command, check=True, capture_output=True, timeout=60)
    else:
        file, done = export(node, tmp_path, *(["--no-snapshot"] if way == "key-by-key" else []))
        assert done.returncode == 0 and "--flavor valkey-9" in done.stderr, done
    assert run("import", file, "--address", address(other), cwd=tmp_path).returncode == 0
    assert_equal(content(other), content(node))
    server = load(make_redis, file, "redis-8.8")
    assert_equal(without_active_times(content(server)), without_active_times(content(node)))
    for loaded in other, server:
        assert_hidden_stream_state(loaded)


def without_stream_state(found):
    for stream in streams(found):
        stream.update(NEW_IDMP)
    [group] = found[0, b"stream:nacked"][2]["groups"]
    released = [entry for entry in group["pending"] if entry[1] == b""]
    for entry in released:
        entry[1] = b"piccolo-nacked"
    group["nacked-count"] = 0
    pending = [[entry[0], *entry[2:]] for entry in released]
    group["consumers"].append(
        {"name": b"piccolo-nacked", "seen-time": 0, "active-time": 0, "pel-count": 3, "pending": pending}
    )


@MODES
@pytest.mark.parametrize(
    ("flavor", "version", "dropped"),
    [
        ("redis-7", "redis-7.0", {"IDMP": 1, "XNACK": 1, "field": 2}),
        ("redis-8", "redis-8.8", {}),
        ("valkey-9", "valkey-9.1", {"IDMP": 1, "XNACK": 1}),
    ],
    ids=["redis-7", "redis-8", "valkey-9"],
)
def test_a_flavor_loads_in_its_server_and_names_what_it_drops(
    mode, flavor, version, dropped, node, make_redis, tmp_path
):
    for fill in fill_classic, fill_field_expiry, fill_stream_state:
        fill(node)
    caller(node)("XADD stream:disputed 1-1 a", DISPUTED, "b", "c")
    file, done = export(node, tmp_path, "--flavor", flavor, *mode)
    assert done.returncode == (3 if dropped else 0), done
    assert {each["reason"].split()[0]: each["count"] for each in json.loads(done.stdout)["not_taken"]} == dropped
    assert ("(stream:nacked)" in done.stderr) == bool(dropped)
    # Redis 7.0 has no command that shows field expiry.
    expected = content(node, version)
    if dropped:
        without_stream_state(expected)
    if flavor == "redis-7":
        without_active_times(expected)
    assert_equal(content(load(make_redis, file, version), version), expected)


def test_a_truncated_dump_names_the_offset(source, node, tmp_path):
    whole, file = source[0].save().read_bytes(), tmp_path / "truncated.rdb"
    for length in 5, len(whole) // 3, len(whole) - 1:
        file.write_bytes(whole[:length])
        done = run("import", file, "--address", address(node), cwd=tmp_path)
        assert done.returncode == 1 and f"after {length} bytes: unexpected end of file" in done.stderr, done
    assert content(node) == {}
