"""A backup is a snapshot: `piccolo export` and `redis-cli --rdb`."""

import contextlib
import json
import os
import select
import socket
import socketserver
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from support.keys import assert_same, fill
from support.node import binary, environment, run
from support.sizes import FULL, full_only
from support.waiting import wait_until

LIBRARY = "#!lua name=mine\nredis.register_function('answer', function() return 42 end)"
MIB = 1 << 20


def address(node):
    return "{}:{}".format(*node.redis_address)


def piccolo(command, file, node, *options, code=0):
    """Runs export or import, and returns its JSON report and standard error."""
    done = run(command, file, "--json", "--address", address(node), *options, cwd=file.parent, timeout=120)
    assert done.returncode == code, done
    return json.loads(done.stdout or "null"), done.stderr


def redis_cli(program, node, *arguments):
    command = [program, "-p", str(node.redis_address[1]), *arguments]
    return subprocess.run(command, capture_output=True, check=False, timeout=60)


@pytest.fixture
def load(make_redis):
    """Starts a Redis on an RDB file, and returns a client."""
    return lambda file: make_redis("--dir", str(file.parent), "--dbfilename", file.name).client()


@contextlib.contextmanager
def transfers(client, tags):
    """Moves 1 from a to b and renames 20 keys per transaction. Yields the acknowledged count for each hash tag."""
    acknowledged, stop = dict.fromkeys(tags, 0), threading.Event()
    for tag in tags:
        client.mset({f"{tag}a": 1000, f"{tag}b": 0, **{f"{tag}x{n}": n for n in range(20)}})

    def loop():
        while not stop.is_set():
            for tag, count in acknowledged.items():
                old, new = "yx" if count % 2 else "xy"
                transaction = client.pipeline().decrby(f"{tag}a").incrby(f"{tag}b")
                for n in range(20):
                    transaction.rename(f"{tag}{old}{n}", f"{tag}{new}{n}")
                acknowledged[tag] = transaction.execute()[1]

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(loop)
        try:
            wait_until(lambda: all(acknowledged.values()), "the transfers run")
            yield acknowledged
        finally:
            stop.set()
            writer.result()


def assert_consistent(restored, acknowledged):
    for tag, count in acknowledged.items():
        a, b = map(int, restored.mget(f"{tag}a", f"{tag}b"))
        assert a + b == 1000 and b >= count
        assert restored.exists(*(f"{tag}{'xy'[b % 2]}{n}" for n in range(20))) == 20
        assert restored.exists(*(f"{tag}{'yx'[b % 2]}{n}" for n in range(20))) == 0


def start_sync(node):
    """A connection that asks for the file and reads only the first line of the reply; and that line."""
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        connection.settimeout(60)
        connection.connect(node.redis_address)
        connection.sendall(b"REPLCONF capa eof rdb-only 1\r\nSYNC\r\n")
        stream = connection.makefile("rb")
    assert stream.readline() == b"+OK\r\n"
    return stream, next(line for line in stream if line != b"\n").strip()


def open_snapshots(node):
    count = 0
    for descriptor in Path(f"/proc/{node.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            count += ".snap" in os.readlink(descriptor)
    return count


def fill_list(client, mib):
    for _ in range(mib):
        client.rpush("queue", *[b"x" * 4096] * 256)


@pytest.mark.quick
def test_transactions_are_whole_in_an_export(node, make_node, tmp_path):
    client, file = node.client(), tmp_path / "backup.rdb"
    client.mset({f"key:{n}": n for n in range(51_000 - 22)})
    with transfers(client, [""]) as acknowledged:
        before = dict(acknowledged)
        report, _ = piccolo("export", file, node)
    restored = make_node().start()
    piccolo("import", file, restored)
    assert_consistent(restored.client(), before)
    assert report["keys"] == restored.client().dbsize() == 51_000
    assert report["snapshot"]


def test_every_node_exports_every_shard(make_cluster, load, tmp_path):
    # Six replicas on four nodes: some node lacks one.
    cluster = make_cluster(4, founders=3, cluster__shards=2, cluster__reads="quorum").start().wait_until_balanced()
    client = cluster.nodes[0].client(decode_responses=False)
    fill(client, 0)
    fill_list(client, 2)
    client.function_load(LIBRARY)
    with transfers(client, ["{a}", "{b}"]) as acknowledged:
        for node in cluster.nodes:
            before, file = dict(acknowledged), tmp_path / f"{cluster.name(node)}.rdb"
            report, _ = piccolo("export", file, node)
            restored = load(file)
            assert_consistent(restored, before)
            assert (restored.dbsize(), restored.llen("queue")) == (54, 512)
            assert (len(report["log_indexes"]), report["libraries"]) == (2, 1)
    wait_until(lambda: not any(map(open_snapshots, cluster.nodes)), "the snapshot files are closed")


def test_a_lagging_follower_exports_all_acknowledged_writes(make_cluster, load, tmp_path):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    follower, other = cluster.others(leader)
    follower.pause()
    fill_list(leader.client(), 24)
    follower.resume()
    piccolo("export", tmp_path / "backup.rdb", follower)
    assert load(tmp_path / "backup.rdb").llen("queue") == 24 * 256
    # Alone, it cannot know what was acknowledged.
    leader.kill()
    other.kill()
    wait_until(lambda: start_sync(follower)[1].startswith(b"-CLUSTERDOWN"), "the export is refused")


def test_slow_readers_hold_no_memory_and_block_no_writes(make_node, load, tmp_path):
    # Without huge pages and delayed purges, the resident size follows the memory in use.
    node = make_node().start(MIMALLOC_ALLOW_THP="0", MIMALLOC_PURGE_DELAY="0")
    client = node.client()
    fill_list(client, 48)
    before = node.memory
    readers = [start_sync(node) for _ in range(4)]
    starts = [stream.read(MIB) for stream, _ in readers]
    assert node.memory - before < 48 * MIB, "four exports together take less than one copy"
    assert start_sync(node)[1].startswith(b"-TRYAGAIN 4 exports")

    assert client.flushall() and client.set("later", 1) and client.save()

    def is_freed():
        memory = client.info("memory")
        return memory["used_memory"] + memory["used_memory_retained"] < 24 * MIB

    wait_until(is_freed, "the list is freed")
    stream, header = readers[0]
    content = starts[0] + stream.read()
    assert header == b"$EOF:" + content[-40:]
    (tmp_path / "slow.rdb").write_bytes(content[:-40])
    restored = load(tmp_path / "slow.rdb")
    assert (restored.keys(), restored.llen("queue")) == ([b"queue"], 48 * 256)

    assert open_snapshots(node) >= 3
    for stream, _ in readers:
        stream.close()
    wait_until(lambda: open_snapshots(node) == 0, "abandoned exports close their files")


def test_an_export_fails_when_its_replica_dies(make_cluster, node, tmp_path):
    cluster = make_cluster(4, founders=3).start()
    leader, gateway = cluster.leader(), cluster.nodes[3]
    fill_list(leader.client(), 48)
    command = [binary(), "export", "-", "--address", address(gateway)]
    with subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE) as export:
        start = export.stdout.read(9)
        # Another replica may be taking a snapshot of its own.
        for holder in wait_until(lambda: list(filter(open_snapshots, cluster.nodes)), "the snapshot is open"):
            holder.kill()
        (tmp_path / "cut.rdb").write_bytes(start + export.stdout.read())
        assert export.wait() == 1 and b"was interrupted" in export.stderr.read()
    assert "unexpected end of file" in piccolo("import", tmp_path / "cut.rdb", node, code=1)[1]


class FaultyRelay(socketserver.BaseRequestHandler):
    """Relays to a node. After the first MiB of a connection it changes one byte, or hangs up."""

    def handle(self):
        with socket.create_connection(self.server.upstream) as upstream:
            other, relayed = {upstream: self.request, self.request: upstream}, 0
            while ready := select.select(list(other), [], [], 60)[0]:
                data = bytearray(ready[0].recv(64 << 10))
                is_due = relayed <= MIB < relayed + len(data)
                if not data or (is_due and self.server.hangs_up):
                    return
                data[0] ^= is_due
                relayed += len(data)
                other[ready[0]].sendall(data)


@pytest.mark.parametrize("reason", ["unexpected end of file", "checksum"])
def test_a_faulty_transfer_leaves_the_former_backup(node, tmp_path, reason):
    file = tmp_path / "backup.rdb"
    file.write_text("former")
    node.client().setrange("large", 2 * MIB, "x")
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), FaultyRelay) as relay, ThreadPoolExecutor(1) as pool:
        relay.upstream, relay.hangs_up = node.redis_address, reason != "checksum"
        pool.submit(relay.serve_forever, 0.01)
        try:
            done = run("export", file, "--replace", "--address", f"127.0.0.1:{relay.server_address[1]}", cwd=tmp_path)
        finally:
            relay.shutdown()
    assert done.returncode == 1 and reason in done.stderr, done
    assert list(tmp_path.glob("backup*")) == [file] and file.read_text() == "former"


def test_users_and_settings_are_restored_on_request(node, make_node, load, tmp_path):
    client, file = node.client(), tmp_path / "backup.rdb"
    client.set("app:key", 1)
    client.execute_command("ACL", "SETUSER", "worker", "on", ">secret", "~app:*", "+get", "(%W~log:* +set)")
    settings = {"maxmemory-policy": "allkeys-lru", "save": "60 1", "hash-max-listpack-entries": "7"}
    for name, value in {**settings, "requirepass": "master"}.items():
        client.config_set(name, value)
    report, _ = piccolo("export", file, node, "--password", "master")
    assert (report["users"], report["settings"]) == (2, 3)
    assert b"secret" not in file.read_bytes() and load(file).get("app:key") == b"1"

    target = make_node().start()
    assert "--users restores them" in piccolo("import", file, target)[1]
    assert target.client().acl_users() == ["default"]
    assert target.client().config_get("save") == {"save": ""}
    target.client().execute_command("ACL", "SETUSER", "worker", ">old", "~*", "&*", "+@all", "(+del)")
    report, _ = piccolo("import", file, target, "--users", "--settings")
    assert (report["users"], report["settings"]) == (2, 3)
    restored = target.client(password="master")
    assert restored.acl_list() == node.client(password="master").acl_list()
    assert restored.config_get(*settings) == settings
    assert target.client(username="worker", password="secret").get("app:key") == "1"
    with pytest.raises(redis.AuthenticationError):
        target.client().ping()


@full_only
def test_stored_settings_that_are_now_refused_cause_warnings(make_node, released, tmp_path):
    settings = {"aof-load-truncated": "no", "min-replicas-to-write": "2", "oom-score-adj": "yes"}
    node, file = make_node(), tmp_path / "settings.rdb"
    node.program = released(2)
    node.start()
    for name, value in {**settings, "timeout": 70}.items():
        node.client().config_set(name, value)
    node.stop()
    node.program = binary()
    client = node.start().client()
    assert client.config_get(*settings) == settings and client.set("key", 1)
    warnings = json.loads(client.execute_command("PICCOLO", "STATUS"))["warnings"]
    for name, value in settings.items():
        assert any(warning.startswith(f"{name} {value} has no effect") for warning in warnings)
        assert client.config_set(name, value)
    piccolo("export", file, node)
    target = make_node().start()
    report, errors = piccolo("import", file, target, "--settings")
    assert report["settings"] == 1 and errors.count("skipped a setting") == 3
    assert target.client().config_get("timeout") == {"timeout": "70"}


@pytest.mark.parametrize("oracle", ["PICCOLO_ORACLE", "PICCOLO_ORACLE_8"])
def test_redis_cli_fetches_the_file(node, make_node, tool, load, tmp_path, oracle):
    program = Path(tool(oracle)).with_name("redis-cli")
    client = node.client(decode_responses=False)
    fill(client, 1000)
    client.function_load(LIBRARY)
    assert redis_cli(program, node, "--rdb", tmp_path / "all.rdb").returncode == 0
    assert_same(load(tmp_path / "all.rdb"), client)
    assert redis_cli(program, node, "--functions-rdb", tmp_path / "functions.rdb").returncode == 0
    functions = load(tmp_path / "functions.rdb")
    assert (functions.dbsize(), functions.fcall("answer", 0)) == (0, 42)
    # On standard output the end marker remains.
    (tmp_path / "piped.rdb").write_bytes(redis_cli(program, node, "--rdb", "-").stdout)
    assert piccolo("import", tmp_path / "piped.rdb", make_node().start())[0]["keys"] == 1009


def test_sync_follows_the_acl(make_node, tool, load, tmp_path):
    node, program, file = make_node(redis__password="master").start(), tool("PICCOLO_REDIS_CLI"), tmp_path / "a.rdb"
    client = node.client()
    client.set("key", 1)
    client.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@dangerous")
    client.execute_command("ACL", "SETUSER", "backup", "on", ">secret", "+sync", "+replconf")
    for login, error in ([], b"NOAUTH"), (["--user", "app", "--pass", "secret"], b"NOPERM"):
        done = redis_cli(program, node, *login, "--rdb", file)
        assert done.returncode == 1 and error in done.stderr and not file.exists()
    assert redis_cli(program, node, "--user", "backup", "--pass", "secret", "--rdb", file).returncode == 0
    assert load(file).get("key") == b"1"
    assert client.acl_getuser("app")["passwords"][0].encode() not in file.read_bytes()
    assert "--users needs" in piccolo("import", file, node, "--password", "master", "--users", code=1)[1]


def assert_falls_back(node, file, reason):
    report, errors = piccolo("export", file, node, "--replace", code=3)
    assert "not a snapshot" in errors and reason in errors
    assert (report["snapshot"], report["keys"]) == (False, 1)
    assert piccolo("export", file, node, "--replace", "--no-snapshot")[0]["keys"] == 1


def test_without_permission_the_export_is_no_snapshot(node, tmp_path):
    node.client().set("key", 1)
    node.client().execute_command("ACL", "SETUSER", "default", "-@admin")
    assert_falls_back(node, tmp_path / "a.rdb", "NOPERM")


def test_on_a_full_disk_the_export_is_no_snapshot(small_disk, make_node, tmp_path):
    disk = small_disk(32)
    node = make_node(node__data_dir=str(disk.folder), storage__segment_size="1MiB").start()
    node.client().setrange("key", 40 * MIB, "larger than the disk")
    assert_falls_back(node, tmp_path / "a.rdb", "MISCONF")


@pytest.mark.parametrize("upgraded", [1, 3] if FULL else [3])
def test_old_and_upgraded_nodes_export_and_save_together(make_cluster, released, load, tmp_path, upgraded):
    # Six replicas on four nodes: some node lacks one.
    cluster = make_cluster(4, founders=3, cluster__shards=2)
    for node in cluster.nodes[: 4 - upgraded]:
        node.program = released(4)
    cluster.start().wait_until_balanced()
    with transfers(cluster.nodes[0].client(decode_responses=False), ["{a}", "{b}"]) as acknowledged:
        for node in cluster.nodes:
            before, file = dict(acknowledged), tmp_path / f"{cluster.name(node)}.rdb"
            report, _ = piccolo("export", file, node)
            assert_consistent(load(file), before)
            assert len(report["log_indexes"]) == 2
            assert node.client().save()
