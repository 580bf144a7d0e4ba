"""Writes data directories with a released binary, and the content that it served, for `test_fixtures.py`.

Run it once per release, and never again for that format:

    PICCOLO_BIN=path/to/released/piccolo python tests/make_fixtures.py tests/fixtures/format1
"""

import json
import re
import shlex
import sys
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from support.content import content
from support.node import ROOT, Node
from support.resp import Connection, ReplyError
from support.waiting import wait_until

CENTURY_SECONDS = 100 * 365 * 86400
TRANSFER = "while true do redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2]) end"
REMOVE = "for i = 1, 1e9 do redis.call('lrem', KEYS[1], 1, 'absent') redis.call('incr', KEYS[2]) end"
HOARD = "local t = {} for i = 1, 1e9 do t[i] = string.rep('x', 1e6 + i) redis.call('incr', KEYS[1]) end"
NUMBERS = """
redis.call('rpush', KEYS[1], 19.99, 1e17, 1e-5, 1 / 3, math.random(), redis.call('zscore', KEYS[2], 'a'))
redis.call('rpush', KEYS[1], unpack(redis.call('zscan', KEYS[2], 0)[2]))
"""
# os.clock counts steps, so the trace of a command changes with its reply and with what it is charged.
TRACE = """
redis.call('select', 9)
local reply = cmsgpack.pack(redis.pcall(unpack(ARGV)))
redis.call('select', 10)
redis.call('set', KEYS[1], redis.sha1hex((redis.call('get', KEYS[1]) or '') .. reply .. os.clock()))
"""
# Escapes, commands that reach other databases, and strings of many megabytes.
UNTRACED = re.compile(r"\\|^> (flushall|swapdb|move|copy)|^> (setbit|setrange|bitfield) .*\d{7}", re.IGNORECASE)


def write_every_type(connection: Connection, name: str) -> None:
    call = connection.call
    for size in (3, 600):
        numbers = range(size)
        call("RPUSH", f"{name}:list:{size}", *(f"element {n:020}" for n in numbers))
        call("HSET", f"{name}:hash:{size}", *(word for n in numbers for word in (f"f{n}", n)))
        call("SADD", f"{name}:set:{size}", *(f"m{n}" for n in numbers))
        call("SADD", f"{name}:integers:{size}", *numbers)
        call("ZADD", f"{name}:zset:{size}", *(word for n in numbers for word in (n / 10, f"m{n}")))
        call("PFADD", f"{name}:hll:{size}", *range(size * 5))
        call("SPOP", f"{name}:set:{size}")
        call("EXPIRE", f"{name}:hash:{size}", CENTURY_SECONDS)
    call("SET", f"{name}:binary", b"\x00\xff\r\n")
    call("SET", f"{name}:expiring", "v", "EX", CENTURY_SECONDS)
    call("SET", f"{name}:expired", "v", "PX", 1)
    call("INCRBYFLOAT", f"{name}:float", "0.1")
    call("SETBIT", f"{name}:bits", 77, 1)
    call("GEOADD", f"{name}:geo", 8.54, 47.37, "zurich")
    stream = f"{name}:stream"
    ids = [call("XADD", stream, "*", "n", n) for n in range(150)]
    call("XGROUP", "CREATE", stream, "group", 0)
    call("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 5, "STREAMS", stream, ">")
    call("XACK", stream, "group", ids[1])
    call("XDEL", stream, ids[2])
    call("SELECT", 15)
    call("MULTI")
    call("SET", f"{{{name}}}:old", name)
    call("RENAME", f"{{{name}}}:old", f"{{{name}}}:new")
    call("EXEC")
    call("SELECT", 0)
    call("ACL", "SETUSER", name, "on", f">{name}-password", f"~{name}:*", "+@read")
    function = f"redis.register_function('{name}', function(keys) return redis.call('incr', keys[1]) end)"
    call("FUNCTION", "LOAD", f"#!lua name={name}\n{function}")
    call("FCALL", name, 1, f"{name}:calls")
    call("SCRIPT", "LOAD", f"return '{name}'")


def run_scripts(connection: Connection) -> None:
    connection.call("ZADD", "{s}zset", 0.1, "a")
    connection.call("EVAL", NUMBERS, 2, "{s}numbers", "{s}zset")
    connection.call("RPUSH", "{s}list", *range(1000))
    for script, *keys in ((TRANSFER, "{s}from", "{s}to"), (REMOVE, "{s}list", "{s}removals"), (HOARD, "{s}hoarded")):
        with pytest.raises(ReplyError, match="steps|memory"):
            connection.call("EVAL", script, len(keys), *keys)


def trace_golden_commands(connection: Connection) -> None:
    """Calls the commands of the golden scripts from a script, so that their replies become part of the data."""
    sha = connection.call("SCRIPT", "LOAD", TRACE)
    for path in sorted((ROOT / "crates/commands/tests/scripts").glob("*.txt")):
        for line in path.read_text().splitlines():
            if line.startswith("> ") and not UNTRACED.search(line):
                name, *args = shlex.split(line[2:])
                # A call that runs into a limit belongs in the log as well.
                with suppress(ReplyError):
                    connection.call("EVALSHA", sha, 1, f"trace:{name.lower()}", name, *args)
        connection.call("EVALSHA", sha, 1, "trace:flushdb", "FLUSHDB")


def fill_until_snapshots(node: Node, connection: Connection, shards: int) -> None:
    first = len(node.log())

    def has_all() -> bool:
        connection.call("SET", "filler", b"x" * (1 << 18))
        connection.call("DEL", "filler")
        return len({event["shard"] for event in node.log()[first:] if event["message"] == "made a snapshot"}) == shards

    wait_until(has_all, "every shard has a snapshot", 120, interval=0.2)


def make(node: Node, shards: int, out: Path) -> None:
    with node.start().connect(timeout=120) as connection:
        connection.call("CONFIG", "SET", "hash-max-listpack-entries", 2, "slowlog-max-len", 7)
        write_every_type(connection, "snapshot")
        fill_until_snapshots(node, connection, shards)
    assert node.stop() == 0
    node.settings["storage.snapshot_every"] = "1GiB"
    with node.start().connect(timeout=120) as connection:
        write_every_type(connection, "tail")
        run_scripts(connection)
        if shards == 1:
            trace_golden_commands(connection)
        connection.call("CONFIG", "SET", "maxmemory", "2gb", "notify-keyspace-events", "Ex")
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in content(node).items()]
    (out / f"shards-{shards}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")
    assert not any(event["message"] == "made a snapshot" for event in node.log()), "the tail must stay in the log"
    node.kill()
    with tarfile.open(out / f"shards-{shards}.tar.xz", "w:xz") as archive:
        archive.add(node.data, ".")


def main(out: Path) -> None:
    out.mkdir(parents=True)
    small = {"storage__segment_size": "1MiB", "storage__snapshot_every": "1MiB"}
    for shards in (1, 4):
        with tempfile.TemporaryDirectory() as directory:
            node = Node(directory, node__name="fixture", cluster__shards=shards, **small)
            try:
                make(node, shards, out)
            finally:
                node.kill()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
