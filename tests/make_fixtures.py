"""Writes data directories with a released binary, and the content that it served, for `test_fixtures.py`.

Run it once per release, and never again for that format. It takes an optimized build; a slow one snapshots the tail.

    PICCOLO_BIN=path/to/released/piccolo python tests/make_fixtures.py tests/fixtures/format4

The fixtures of format 1 lack what that release could not do: field expiry, transactions across shards and resizes.
Key families, batches, databases above 15 and the archives of continuous backups begin with format 3. A commit before
that release wrote `archives/format3.tar.xz`, which lacks the families and those databases.
Extension types, search indexes and cold values begin with format 4.
"""

import json
import re
import shlex
import sys
import tarfile
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from support.archive import Archive, wait_for_point
from support.content import content, family_rules
from support.format4 import CENTURY_SECONDS, wait_until_cold, write_cold_values, write_extension_types, write_indexes
from support.node import ROOT, Node, run
from support.resp import Connection, ReplyError, command
from support.tiering import COLD
from support.waiting import wait_until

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
STORE_TIME = "for _, key in ipairs(KEYS) do redis.call('rpush', key, table.concat(redis.call('time'), '.')) end"
# Of four shards, each tag is in the one with its index. The first and the last differ whenever there are several.
TAGS = ("{b}", "{c}", "{d}", "{a}")
DECIDED, UNDECIDED = (TAGS[0], TAGS[2]), TAGS[1:]
SLOW_KEY = f"{TAGS[0]}slow"
VARINT = rb"[\x80-\xff]*[\x00-\x7f]"
# A shard's vote on a batch (command 624) and the decision (621) in the log, each up to the batch's id.
STAGE, RUN = rb"\xf0\x04\x00\x01" + VARINT * 2, rb"\xed\x04\x00\x01" + VARINT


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


def write_expiries(connection: Connection, name: str) -> None:
    """Keys and hash fields that expire in a century or at once, in enough slots that a resize moves some of each."""
    call = connection.call
    for number in range(12):
        call("SET", f"{name}:ttl:{number}", number, "EX", CENTURY_SECONDS + number)
        call("SET", f"{name}:gone:{number}", number, "PX", 1)
        key, fields = f"{name}:fields:{number}", [f"f{n}" for n in range(5 if number else 600)]
        call("HSET", key, *(word for field in fields for word in (field, number)))
        call("HEXPIRE", key, CENTURY_SECONDS + number, "FIELDS", len(fields) - 1, *fields[1:])
        call("HPERSIST", key, "FIELDS", 1, "f1")
        call("HPEXPIRE", key, 1, "FIELDS", 1, "f2")
        call("HGETEX", key, "EX", 2 * CENTURY_SECONDS, "FIELDS", 1, "f3")
        call("HSETEX", key, "KEEPTTL", "FIELDS", 1, "f4", "kept")
        call("HSETEX", f"{name}:fields-gone:{number}", "PX", 1, "FIELDS", 1, "f", "v")


def store_times(connection: Connection, name: str) -> None:
    """Scripts store TIME on one shard and across shards."""
    keys = [f"{tag}{name}:times" for tag in TAGS]
    for chosen in (keys[:1], keys, keys[-1:], keys[::-1]):
        connection.call("EVAL", STORE_TIME, len(chosen), *chosen)


def create_group(connection: Connection, stream: str, entries: int) -> None:
    for number in range(1, entries + 1):
        connection.call("XADD", stream, f"{number}-0", "n", number)
    connection.call("XGROUP", "CREATE", stream, "group", 0)


def use_consumer_groups(node: Node, name: str) -> None:
    """Changes groups alone, behind a WATCH and across shards. Replay must validate each transaction as its node did."""
    streams = [f"{tag}{name}:queue" for tag in (TAGS[0], TAGS[-1])]

    def read(consumer: str, *keys: str) -> tuple:
        return ("XREADGROUP", "GROUP", "group", consumer, "COUNT", 1, "STREAMS", *keys, *[">"] * len(keys))

    def changes(stream: str, number: int) -> list[tuple]:
        claim = ("XCLAIM", stream, "group", "claimer", 0, f"{number}-0")
        return [read("reader", stream), claim, ("XACK", stream, "group", f"{number}-0")]

    def transact(connection: Connection, *commands: tuple) -> list | None:
        return [connection.call(*words) for words in [("MULTI",), *commands, ("EXEC",)]][-1]

    def consume(consumer: str) -> None:
        with node.connect(timeout=120) as connection:
            for _ in range(8):
                connection.call(*read(consumer, *streams))

    with node.connect(timeout=120) as watcher, node.connect(timeout=120) as other:
        for stream in streams:
            create_group(other, stream, 40)
            assert all(other.call(*words) for words in changes(stream, 1))
        for stream in streams:
            for number, watched in ((2, [stream]), (3, streams)):
                counts = [("INCR", f"{key}:commits") for key in watched]
                for words in changes(stream, number):
                    # As in Redis, only a change of the entries fails the transaction.
                    watcher.call("WATCH", *watched)
                    assert other.call(*words)
                    assert transact(watcher, *counts) is not None
                watcher.call("WATCH", *watched)
                other.call("XADD", stream, "*", "n", "late")
                assert transact(watcher, *counts) is None
        assert all(transact(watcher, *changes(streams[0], 4), *changes(streams[1], 4)))
    # These conflict with each other. The pending entries record who received what, and how often.
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(consume, "abcd"))


def write_high_databases(connection: Connection, name: str) -> None:
    call = connection.call
    call("CONFIG", "SET", "databases", 256)
    call("SELECT", 17)
    call("MSET", *(word for tag in TAGS for word in (f"{tag}{name}:high", tag)))
    call("HSETEX", f"{name}:high:fields", "EX", CENTURY_SECONDS, "FIELDS", 1, "f", "v")
    call("EXPIRE", f"{TAGS[0]}{name}:high", CENTURY_SECONDS)
    call("COPY", f"{TAGS[0]}{name}:high", f"{TAGS[-1]}{name}:copied", "DB", 255)
    call("MOVE", f"{TAGS[1]}{name}:high", 16)
    call("SWAPDB", 17, 200)
    call("SELECT", 0)


def write_batches(connection: Connection, name: str) -> None:
    """A pipeline across shards. Its results depend on the order of its commands, and on each running once."""
    keys = [f"{name}:batch:{number}" for number in range(8)]
    requests = [("MSET", *(word for key in keys for word in (key, 1)))]
    requests += [("APPEND", key, number) for number, key in enumerate(keys)]
    requests += [("MULTI",), *(("INCR", key) for key in keys), ("EXPIRE", keys[-1], CENTURY_SECONDS), ("EXEC",)]
    requests += [("DEL", *keys[:2])]
    connection.send(b"".join(command(*words) for words in requests))
    replies = [connection.reply() for _ in requests]
    assert replies[-2:] == [[*range(11, 19), 1], 2], replies


def write_families(node: Node, name: str) -> None:
    """A group of two prefixes, a spread prefix within it, and a removed rule. Each has keys from before and after."""
    jobs, locks, logs, former = prefixes = [f"{name}:{part}:" for part in ("jobs", "locks", "jobs:logs", "former")]

    def write(numbers: range) -> None:
        for db in (0, 255):
            with node.client(db=db) as client:
                # A resize chooses a rule for the keys of RQ.
                client.mset({f"{prefix}{number}": name for prefix in (*prefixes, "rq:") for number in numbers})

    write(range(3))
    # Otherwise a resize would put the keys of all transactions on one shard.
    administer(node, "family", "add", "--spread", *(tag.strip("{}") for tag in TAGS), f"{name}:batch:")
    for words in (("add", jobs, locks), ("add", "--spread", logs), ("add", former), ("remove", former)):
        administer(node, "family", *words)
    write(range(3, 5))


def run_scripts(connection: Connection) -> None:
    # Every start replays the scripts up to this budget.
    connection.call("CONFIG", "SET", "script-max-steps", 5_000_000)
    connection.call("ZADD", "{s}zset", 0.1, "a")
    connection.call("EVAL", NUMBERS, 2, "{s}numbers", "{s}zset")
    connection.call("RPUSH", "{s}list", *range(1000))
    for script, *keys in ((TRANSFER, "{s}from", "{s}to"), (REMOVE, "{s}list", "{s}removals"), (HOARD, "{s}hoarded")):
        with pytest.raises(ReplyError, match="steps|memory"):
            connection.call("EVAL", script, len(keys), *keys)


def trace_golden_commands(connection: Connection) -> None:
    """Calls the commands of the golden scripts from a script, so that their replies become part of the data."""
    sha = connection.call("SCRIPT", "LOAD", TRACE)
    for path in sorted((ROOT / "crates/engine/tests/scripts").glob("*.txt")):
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


def read_log(node: Node) -> bytes:
    return b"".join(path.read_bytes() for path in sorted(node.data.rglob("*.seg")))


def batch_ids(log: bytes, key: str) -> list[bytes]:
    """Eight bytes of the id of each batch whose first command on a shard has this key."""
    return re.findall(STAGE + rb"(.{8}).{0,48}?" + re.escape(key.encode()), log, re.DOTALL)


def kill_during_transactions(node: Node) -> None:
    """Kills a node of four shards while two batches are staged at participants that have not run them.

    Both publish, so shard 0 takes part, and gets each decision up to 500 ms before the others. The first batch has slow
    reads there, which a replay leaves out. Shard 0 thus logs its decision, and answers nothing more. The second batch
    waits 100 ms for the vote of shard 0, and is never decided. The kill must come within both times.
    """

    def begin(name: str, tags: tuple[str, ...], reads: list[tuple]) -> bytes:
        writes = [("INCR", f"{tag}{name}") for tag in tags]
        writes += [("XREADGROUP", "GROUP", "group", name, "STREAMS", f"{tag}{name}:stream", ">") for tag in tags]
        requests = [("MULTI",), *writes, *reads, ("PUBLISH", "channel", name), ("EXEC",)]
        stack.enter_context(node.connect()).send(b"".join(command(*words) for words in requests))

        def staged() -> bytes | None:
            log = read_log(node)
            votes = [batch_ids(log, f"{tag}{name}") for tag in tags]
            return votes[0][0] if all(votes) else None

        return wait_until(staged, f"the {name} batch is staged", interval=0.001)

    with ExitStack() as stack:
        wait_until(lambda: not node.busy_workers(), "all shards are idle")
        decided = begin("decided", DECIDED, [("LCS", SLOW_KEY, SLOW_KEY, "LEN")] * 20)
        wait_until(node.busy_workers, "shard 0 is busy")
        undecided = begin("undecided", UNDECIDED, [])
        node.kill()
    log = read_log(node)
    decisions = re.findall(RUN + rb"(.{8})", log, re.DOTALL)
    assert (decisions.count(decided), decisions.count(undecided)) == (1, 0), "the kill came too late"


def check_recovered_transactions(node: Node) -> None:
    """Both transactions of `kill_during_transactions` were still open, and each ended alike on all its shards."""
    with node.client() as client:
        wait_until(lambda: client.info("stats")["transaction_recoveries"] >= 2, "both transactions are recovered", 60)
        for name, tags, effects in (("decided", DECIDED, 1), ("undecided", UNDECIDED, 0)):
            for tag in tags:
                assert int(client.get(f"{tag}{name}")) == effects
                assert client.xpending(f"{tag}{name}:stream", "group")["pending"] == effects


def set_up_transactions(connection: Connection) -> None:
    connection.call("SET", SLOW_KEY, "ab" * 4000)
    for name, tags in (("decided", DECIDED), ("undecided", UNDECIDED)):
        for tag in tags:
            connection.call("SET", f"{tag}{name}", 0)
            create_group(connection, f"{tag}{name}:stream", 1)


def administer(node: Node, *words: str | int) -> None:
    ended = run(*words, "--address", "{}:{}".format(*node.redis_address), cwd=node.folder, timeout=300)
    assert ended.returncode == 0, ended.stderr


def resize(node: Node, shards: int) -> None:
    administer(node, "shard", "resize", shards)


def write_all(node: Node, name: str) -> None:
    with node.connect(timeout=120) as connection:
        write_every_type(connection, name)
        write_expiries(connection, name)
        store_times(connection, name)
    use_consumer_groups(node, name)


def write_stage(node: Node, name: str, has_families: bool) -> None:
    """Adds the data of formats 3 and 4 to `write_all`. Families move slots, so `TAGS` may leave their shards."""
    write_all(node, name)
    with node.connect(timeout=120) as connection:
        write_high_databases(connection, name)
        write_batches(connection, name)
        write_extension_types(connection, name)
        write_indexes(connection, name)
    if has_families:
        write_families(node, name)


def write_cold(node: Node, *names: str) -> None:
    with node.connect(timeout=120) as connection:
        for name in names:
            write_cold_values(connection, name)
    wait_until_cold(node)


def make(node: Node, shards: int, resizes: tuple[int, ...], stem: Path, env: dict[str, str]) -> None:
    with node.start(**env).connect(timeout=120) as connection:
        connection.call("CONFIG", "SET", "hash-max-listpack-entries", 2, "slowlog-max-len", 7)
        write_stage(node, "snapshot", has_families=bool(resizes))
        if env == COLD:
            write_cold(node, "snapshot", "changed")
        fill_until_snapshots(node, connection, shards)
    assert node.stop() == 0
    node.settings["storage.snapshot_every"] = "1GiB"
    write_stage(node.start(**env), "tail", has_families=bool(resizes))
    if env == COLD:
        write_cold(node, "tail", "changed")
    for count in resizes:
        resize(node, count)
        write_all(node, f"resized_{count}")
    with node.connect(timeout=120) as connection:
        run_scripts(connection)
        if shards == 1:
            trace_golden_commands(connection)
        connection.call("CONFIG", "SET", "maxmemory", "2gb", "notify-keyspace-events", "Ex")
        if has_open_transactions := shards == 4:
            set_up_transactions(connection)
    served = content(node) | {"families": family_rules(node)}
    if has_open_transactions:
        kill_during_transactions(node)
    node.kill()
    assert not any(event["message"] == "made a snapshot" for event in node.log()), "the tail must stay in the log"
    assert shards == 1 or batch_ids(read_log(node), "tail:batch:"), "the tail must have a batch"
    with tarfile.open(f"{stem}.tar.xz", "w:xz") as archive:
        archive.add(node.data, ".")

    # The decided transaction gets its remaining effects at this start. All else must be as it was served.
    node.spawn(**env).wait_until_ready(120)
    if has_open_transactions:
        check_recovered_transactions(node)
    recovered = content(node) | {"families": family_rules(node)}
    changed = {name for name in served | recovered if served.get(name) != recovered.get(name)}
    written = {f"0/{tag}decided{suffix}" for tag in DECIDED for suffix in ("", ":stream")}
    assert changed == (written if has_open_transactions else set()), changed
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in recovered.items()]
    Path(f"{stem}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def make_archive(stem: Path) -> None:
    """An encrypted archive and its key. Its newest point has snapshots of cold values, and a log with a resize."""
    with tempfile.TemporaryDirectory() as directory:
        (folder := Path(directory, "fixture")).mkdir()
        (folder / "key").write_text("the key of a fixture, which guards nothing\n")
        archive = Archive(folder / "archive", key_file=folder / "key")
        node = Node(directory, node__name="fixture", cluster__shards=2)
        try:
            write_stage(node.start(**COLD), "snapshot", has_families=True)
            write_cold(node, "snapshot", "changed")
            assert node.stop() == 0
            node.settings |= archive.settings
            wait_for_point(node.start(**COLD))
            resize(node, 3)
            wait_for_point(node)
            write_stage(node, "tail", has_families=True)
            write_cold(node, "tail", "changed")
            wait_for_point(node)
            Path(f"{stem}.json").write_text(json.dumps(content(node), indent=0) + "\n")
        finally:
            node.kill()
        with tarfile.open(f"{stem}.tar.xz", "w:xz") as packed:
            packed.add(folder, ".")


def main(out: Path) -> None:
    out.mkdir(parents=True)
    make_archive(out.parent / "archives" / f"{out.name}-released")
    small = {"storage__segment_size": "1MiB", "storage__snapshot_every": "1MiB"}
    for name, shards, resizes in (("shards-1", 1, ()), ("shards-4", 4, ()), ("resized", 2, (5, 3)), ("tiered", 2, ())):
        with tempfile.TemporaryDirectory() as directory:
            node = Node(directory, node__name="fixture", cluster__shards=shards, **small)
            try:
                make(node, shards, resizes, out / name, COLD if name == "tiered" else {})
            finally:
                node.kill()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
