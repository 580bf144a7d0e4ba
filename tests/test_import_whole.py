"""Import never exits 0 on a source that it read only in part."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.node import binary, environment, free_port, run
from support.waiting import wait_until

LIBRARY = "#!lua name=mine\nredis.register_function('answer', function() return 42 end)"


def address(node):
    return "{}:{}".format(*node.redis_address)


def url(server, login=""):
    return f"redis://{login}127.0.0.1:{server.port}"


@pytest.fixture
def imports(node, tmp_path):
    """Imports into the node, and checks the exit code and a part of the output."""

    def check(source, code, text):
        done = run("import", source, "--address", address(node), cwd=tmp_path, timeout=120)
        assert done.returncode == code and text in done.stdout + done.stderr, done

    return check


def test_one_part_of_an_aof_is_refused(make_redis, node, imports, tmp_path):
    server = make_redis("--appendfsync", "always")
    client = server.client()
    client.set("key", "old")
    client.config_set("appendonly", "yes")
    pending = "aof_rewrite_in_progress", "aof_rewrite_scheduled"
    wait_until(lambda: not any(map(client.info("persistence").get, pending)), "the AOF is written")
    (base,) = server.folder.rglob("*.base.rdb")
    (incremental,) = server.folder.rglob("*.incr.aof")
    imports(base, 0, "imported 1 key")
    node.client().flushall()

    client.set("key", "new")
    imports(base, 1, incremental.name)
    imports(incremental, 1, "import their directory")
    alone = incremental.rename(tmp_path / incremental.name)
    imports(base, 1, "No such file")
    imports(base.parent, 1, "No such file")
    assert node.client().dbsize() == 0
    imports(alone, 3, "the other files")
    imports(shutil.copy(base, tmp_path / "renamed.rdb"), 3, "only the base file")


def test_trailing_bytes_are_refused(make_redis, node, imports):
    server = make_redis()
    server.client().set("key", 1)
    file = server.save()
    whole = file.read_bytes()
    for rest in whole, b"\0", b"a" * 40 + whole:
        file.write_bytes(whole + rest)
        imports(file, 1, f"at byte {len(whole)}")
    assert node.client().dbsize() == 0


def test_all_masters_of_a_redis_cluster_are_read(make_redis, node, imports):
    buses = [free_port() for _ in range(3)]
    options = ["--bind", "127.0.0.1", "--cluster-enabled", "yes", "--cluster-port"]
    servers = [make_redis(*options, str(bus)) for bus in buses]
    clients = [server.client() for server in servers]
    for client, slots in zip(clients, [(0, 5000), (5001, 10000), (10001, 16383)], strict=True):
        client.execute_command("CLUSTER", "ADDSLOTSRANGE", *slots)
    imports(url(servers[0]), 1, "5001 of 16384 slots")
    for number, client in enumerate(clients):
        client.execute_command("CLUSTER", "MEET", "127.0.0.1", servers[number - 1].port, buses[number - 1])
    wait_until(lambda: all(b"state:ok" in each.execute_command("CLUSTER", "INFO") for each in clients), "it is up", 60)
    for client, tag in zip(clients, ["{b}", "{c}", "{a}"], strict=True):
        client.mset({f"{tag}{n}": n for n in range(1000)})
        client.function_load(LIBRARY)

    imports(url(servers[0]), 0, "imported 3,000 keys and 1 function library")
    assert node.client().mget("{a}1", "{b}2", "{c}3") == ["1", "2", "3"]
    node.client().flushall()
    clients[1].execute_command("CLUSTER", "SETSLOT", 6000, "MIGRATING", clients[2].execute_command("CLUSTER", "MYID"))
    imports(url(servers[0]), 1, "migrating a slot")
    clients[1].execute_command("CLUSTER", "SETSLOT", 6000, "STABLE")
    servers[2].kill()
    imports(url(servers[0]), 1, f"cannot read 127.0.0.1:{servers[2].port}")
    assert node.client().dbsize() == 0


def test_unreadable_lifetimes_and_detached_replicas(make_redis, node, imports):
    server = make_redis()
    server.client().set("key", 1, ex=1000)
    server.client().execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@all", "-pttl")
    imports(url(server, "reader:secret@"), 1, "refuses PTTL")
    # The master wants a password, so the replica never gets its keys.
    server.client().config_set("requirepass", "secret")
    replica = make_redis("--replicaof", "127.0.0.1", str(server.port))
    imports(url(replica), 3, "link to the master is down")

    # Nobody reads the report.
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed:
        command = [binary(), "import", url(replica), "--address", address(node)]
        assert subprocess.run(command, env=environment(), stdout=closed, check=False, timeout=60).returncode == 3


def test_a_source_that_restarts_empty_is_reported(make_redis, node, imports):
    server = make_redis()
    source = server.client()
    source.execute_command("DEBUG", "POPULATE", 20_000)
    node.client().client_pause(200_000, all=False)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(imports, url(server), 3, "restarted")
        try:
            wait_until(lambda: [each["cmd"] for each in source.client_list()].count("dump") == 4, "all workers wait")
            server.kill()
            server.process = subprocess.Popen(server.process.args, cwd=server.folder, stdout=subprocess.DEVNULL)
            wait_until(server.answers, "the source is back")
        finally:
            node.client().client_unpause()
        running.result()
