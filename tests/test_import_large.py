"""Importing values that are too large for one RESTORE or DUMP."""

import contextlib
import os
import select
import socket
import socketserver
import subprocess
import threading
from types import SimpleNamespace

import pytest

from support.archive import Archive, wait_for_point
from support.content import describe
from support.importing import Follower, command, imports, url
from support.node import environment, run
from support.sizes import full_only
from support.waiting import wait_until

MIB = 1 << 20
LATER = 4_000_000_000_000
# Together just above the size from which a value is split.
ELEMENTS = [b"%03d" % number + b"x" * 100_000 for number in range(180)]


def address(node):
    return "{}:{}".format(*node.redis_address)


def export(node, path):
    done = run("export", path, "--address", address(node), cwd=path.parent, timeout=120)
    assert done.returncode == 0, done.stderr
    return path


def state(node):
    with node.connect(timeout=60) as connection:
        connection.call("HELLO", 3)
        return {key: describe(connection, key, True) for key in connection.call("KEYS", "*")}


def write_list(path, mebibytes):
    with path.open("wb") as out:
        out.write(b"REDIS0011\x01\x04list\x80" + (mebibytes * 1024).to_bytes(4, "big"))
        out.writelines(b"\x44\x00%01024d" % number for number in range(mebibytes * 1024))
        out.write(b"\xff" + bytes(8))
    return path


def assert_only_the_list(node, mebibytes):
    client = node.client()
    assert (client.keys(), client.llen("list"), client.ttl("list")) == (["list"], mebibytes * 1024, -1)


def test_each_type_arrives_in_pieces_as_it_arrives_whole(make_redis, make_node, tmp_path):
    server = make_redis("--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0", version="redis-8.8")
    source = server.client()
    source.set("", b"".join(ELEMENTS))
    source.rpush("list}", *ELEMENTS)
    source.pexpireat("list}", LATER)
    source.sadd("{a}set", *ELEMENTS)
    source.zadd("zset", dict(zip(ELEMENTS, ["inf", "-inf", 0.1, 5e-324, -1.7e308, 0] * 30, strict=True)))
    source.hset("hash", mapping=dict(enumerate(ELEMENTS)))
    for number, element in enumerate(ELEMENTS, 1):
        source.xadd("x", {"field": element}, id=number)
    lines = f"""HPEXPIREAT hash {LATER} FIELDS 2 0 179; XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 5 STREAMS x >;
        XGROUP CREATECONSUMER x g idle; XNACK x g FAIL IDS 1 4; XDEL x 2 180; XCFGSET x IDMP-DURATION 9000; XADD x IDMP p i * a 1"""
    for line in lines.split(";"):
        source.execute_command(*line.split())
    node = make_node(cluster__shards=4).start()
    target = node.client()
    for key in source.keys("*"):
        target.restore(key, max(source.pexpiretime(key), 0), source.dump(key), absttl=True)
    expected, entry = state(node), target.execute_command("XADD", "x", "IDMP", "p", "i", "*", "a", 1)
    target.flushall()
    imports(server.save(), node)
    assert target.info("commandstats")["cmdstat_renamenx"]["calls"] == 6
    assert state(node) == expected
    assert target.execute_command("XADD", "x", "IDMP", "p", "i", "*", "a", 1) == entry
    target.rpush("list}", "more")
    follower = Follower(tmp_path / "follower.log", url(server), [node], "--replace")
    try:
        follower.wait_for("caught up").stop()
    finally:
        follower.kill()
    assert state(node) == expected


def test_a_value_above_the_reply_limit_is_copied_and_compared(make_node, tmp_path):
    source, target = (make_node(redis__output_buffer_limit="8MiB").start() for _ in range(2))
    source.client(db=2).pipeline().rpush("list", *ELEMENTS).expire("list", 9000).set("small", 1).execute()
    for options in [], [], ["--verify"]:
        imports(address(source), target, *options)
    target.client(db=2).lset("list", 7, "changed")
    for origin in address(source), export(source, tmp_path / "dump.rdb"):
        assert "different values: 1 (list)" in imports(origin, target, "--verify", code=3)


@pytest.mark.parametrize("word", [b"RPUSH", b"RENAME", b"RENAMENX"])
def test_a_lost_reply_duplicates_nothing(node, tmp_path, word):
    lost = threading.Event()

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            is_due = False
            with socket.create_connection(node.redis_address) as upstream, contextlib.suppress(ConnectionError):
                while data := (ready := select.select([self.request, upstream], [], [])[0][0]).recv(4 * MIB):
                    is_due |= word in data and not lost.is_set()
                    if is_due and ready is upstream and b"*" in data:
                        lost.set()
                        return
                    (self.request if ready is upstream else upstream).sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay:
        threading.Thread(target=relay.serve_forever, args=[0.01]).start()
        try:
            assert "warning" not in imports(
                write_list(tmp_path / "dump.rdb", 17), SimpleNamespace(redis_address=relay.server_address)
            )
        finally:
            relay.shutdown()
    assert lost.is_set()
    assert_only_the_list(node, 17)


def test_reruns_need_memory_for_only_one_copy(node, tmp_path):
    file, client = write_list(tmp_path / "dump.rdb", 17), node.client()
    client.config_set("maxmemory", 12 * MIB)
    with subprocess.Popen(command(file, [node]), env=environment()) as importer:
        try:
            (temporary,) = wait_until(client.keys, "a piece arrives")
        finally:
            importer.kill()
    assert temporary != "list" and client.ttl(temporary) > 0
    client.config_set("maxmemory", 28 * MIB)
    imports(file, node)
    assert "at once" in imports(file, node, "--replace")
    assert_only_the_list(node, 17)


def test_a_replacement_that_does_not_fit_keeps_the_old_value(node, tmp_path):
    client = node.client()
    client.rpush("list", "old")
    client.config_set("maxmemory", 12 * MIB)
    client.execute_command("ACL", "SETUSER", "default", "-restore")
    words = command(write_list(tmp_path / "dump.rdb", 17), [node], "--replace")
    assert subprocess.run(words, env=environment(), timeout=120, check=False).returncode in (1, 3)
    assert (client.keys(), client.lrange("list", 0, -1)) == (["list"], ["old"])


def test_a_user_who_may_only_restore_can_import(node, tmp_path):
    node.client().execute_command("ACL", "SETUSER", "default", "-@write", "+restore")
    assert "at once" in imports(write_list(tmp_path / "dump.rdb", 17), node)
    assert_only_the_list(node, 17)


@full_only
@pytest.mark.parametrize(("mebibytes", "limit"), [(530, "unlimited"), (150, 1000 * MIB)])
def test_a_list_above_the_limits_of_a_node(make_node, tmp_path, mebibytes, limit):
    node = make_node()
    node.enter = ["prlimit", f"--as={limit}"]
    file = write_list(tmp_path / "dump.rdb", mebibytes)
    imports(file, node.start())
    exported = export(node, tmp_path / "export.rdb")
    if limit != "unlimited":
        # Two copies do not fit.
        assert "OOM" in imports(exported, node, "--replace", code=1)
        assert_only_the_list(node, mebibytes)
        node.client().delete("list")
    imports(exported, node, "--replace")
    imports(file, node, "--verify")
    assert_only_the_list(node, mebibytes)


@full_only
def test_a_long_list_is_restored_from_an_archive(make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    source, target = make_node(**archive.settings).start(), make_node(cluster__shards=2).start()
    file = write_list(tmp_path / "dump.rdb", 530)
    imports(file, source)
    wait_for_point(source)
    archive.restore(target)
    assert_only_the_list(target, 530)
    imports(file, target, "--verify")


@full_only
def test_small_nodes_lose_their_leader_meanwhile(make_cluster, tmp_path):
    cluster = make_cluster(3)
    for node in cluster.nodes:
        node.enter = ["prlimit", f"--as={1000 * MIB}"]
    leader = cluster.start().leader()
    node, file = cluster.others(leader)[0], write_list(tmp_path / "dump.rdb", 100)
    with subprocess.Popen(command(file, [leader, node]), env=environment()) as importer:
        assert wait_until(node.client().keys, "a piece arrives", 60) != ["list"]
        leader.kill()
    assert importer.returncode == 0
    imports(file, node, "--verify")


@full_only
def test_the_longest_string(node, tmp_path):
    file = tmp_path / "dump.rdb"
    file.write_bytes(b"REDIS0011\x00\x01s\x80\x20\0\0\0" + os.urandom(MIB) * 512 + b"\xff" + bytes(8))
    imports(file, node)
    imports(file, node, "--verify")


@full_only
def test_more_pending_entries_than_one_restore_takes(make_redis, node):
    server = make_redis()
    source = server.client(socket_timeout=120)
    source.xgroup_create("x", "g", mkstream=True)
    add = "redis.call('XADD', 'x', 'MAXLEN', 9, n, 'a', n) redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'x', '>')"
    source.eval(f"for n = 1, 420000 do {add} end", 0)
    assert "warning" not in imports(url(server), node)
    imports(url(server), node, "--verify")
    ours, theirs = (it.xinfo_stream("x", full=True) for it in (source, node.client(decode_responses=False)))
    assert ours["groups"][0]["pending"] == theirs["groups"][0]["pending"]
