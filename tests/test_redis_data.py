"""A new node loads the RDB file or AOF that a Redis has left in its directory."""

import os
import shlex
import shutil
from contextlib import suppress
from signal import SIGKILL, SIGTERM

import pytest
import redis

from support.archive import EACH_SECOND, Archive, wait_for_point
from support.certificates import connect
from support.erasure import rewrite
from support.node import binary, free_port, run
from support.resp import Connection, ReplyError, command
from support.search_files import RECORDED
from support.standalone import client
from support.waiting import wait_until
from support.web import fetch

MANY = 60_000


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def dump(make_node, tmp_path):
    """The bytes of an RDB file in which `city` is Oslo."""
    node, file = make_node().start(), tmp_path / "export"
    node.client().set("city", "Oslo")
    assert run("export", file, "--address", "{}:{}".format(*node.redis_address), cwd="/").returncode == 0
    node.kill()
    return file.read_bytes()


def write_aof(directory, *commands, name="appendonly.aof"):
    directory.mkdir(exist_ok=True)
    (directory / f"{name}.manifest").write_text(f"file {name}.1.incr.aof seq 1 type i\n")
    (directory / f"{name}.1.incr.aof").write_bytes(b"".join(command(*it.split()) for it in commands))


def redis_files(data):
    files = [it for it in data.rglob("*") if it.is_file() and "node-" not in str(it.relative_to(data))]
    return {it: (it.read_bytes(), it.stat().st_mtime_ns) for it in files}


def refusal(data, *options):
    ended = run("--port", free_port(), "--dir", data, *options, cwd=data)
    assert ended.returncode == 1 and "Ready to accept" not in ended.stdout, ended
    return ended.stderr


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_a_node_takes_the_place_of_redis_with_the_same_options(make_redis, serve, appendonly):
    options = ("--appendonly", appendonly, "--requirepass", "secret", "--databases", "20", "--maxclients", "3")
    old = make_redis(*options, version="redis-8.8")
    writer = old.client(password="secret", db=19)
    # With `everysec`, Redis holds writes back during a slow sync, and the kill would lose them.
    writer.config_set("appendfsync", "always")
    writer.hset("user", mapping={"name": "Ann"})
    writer.set("session", "open", ex=1000)
    writer.function_load("#!lua name=lib\nredis.register_function('one', function() return 1 end)")
    writer.incr("count")
    writer.save()
    writer.incr("count")
    old.kill()
    files, port = redis_files(old.folder), free_port()

    server = serve("redis-server", "--port", port, "--dir", old.folder, *options)
    new = client(port, password="secret", db=19)
    assert new.hgetall("user") == {"name": "Ann"} and 0 < new.ttl("session") <= 1000 and new.fcall("one", 0) == 1
    assert new.get("count") == {"no": "1", "yes": "2"}[appendonly]
    new.delete("user")
    server.process.kill()
    server.process.wait()
    serve("--port", port, "--dir", old.folder, *options)
    assert sorted(client(port, password="secret", db=19).keys()) == ["count", "session"]
    assert redis_files(old.folder) == files


@pytest.mark.quick
def test_clients_get_loading_and_no_node_joins_until_the_load_is_over(make_node, dump, data):
    # The load waits at the pipe.
    os.mkfifo(data / "dump.rdb")
    first = make_node(node__data_dir=str(data)).spawn()
    first.wait_for_text("loading Redis's data")
    second = make_node(discovery__hosts=first.settings["discovery.hosts"]).spawn()
    second.wait_for_text("the contacted node is loading")
    with Connection(first.redis_address) as connection:
        for words in ("GET", "city"), ("SET", "city", "Rome"), ("PING",):
            with pytest.raises(ReplyError, match="^LOADING"):
                connection.call(*words)
        assert b"loading:1" in connection.call("INFO", "persistence")
        assert (fetch(first, "/livez").status, fetch(first, "/readyz").status) == (200, 503)
        (data / "dump.rdb").write_bytes(dump)
        first.wait_until_ready()
        assert connection.call("GET", "city") == b"Oslo"
    second.wait_until_ready()
    assert second.client().get("city") == "Oslo"
    assert {it["level"] for it in first.log()} <= {"INFO", "WARN"}


@pytest.mark.parametrize(("appendonly", "stop"), [("no", SIGKILL), ("yes", SIGKILL), ("yes", SIGTERM)])
def test_an_interrupted_load_begins_again(make_redis, serve, data, appendonly, stop):
    # An RDB file loads several times faster.
    count = MANY if appendonly == "yes" else 5 * MANY
    if appendonly == "yes":
        write_aof(data / "appendonlydir", *(f"INCR key:{number}" for number in range(count)))
    else:
        old = make_redis()
        old.client().eval(f"for n = 0, {count - 1} do redis.call('incr', 'key:' .. n) end", 0)
        shutil.copy(old.save(), data)
    port = free_port()
    options = ("--port", port, "--dir", data, "--appendonly", appendonly, "--maxmemory", "1gb")
    server = serve(*options, waits=False)

    def has_a_part():
        with suppress(redis.ConnectionError):
            info = client(port).info()
            assert info["loading"] == 1
            return "db0" in info

    wait_until(has_a_part, "some keys are loaded")
    server.process.send_signal(stop)
    assert server.process.wait(30) == {SIGKILL: -SIGKILL, SIGTERM: 0}[stop]
    file = data / {"no": "dump.rdb", "yes": "appendonlydir"}[appendonly]
    file.rename(data / "away")
    assert "holds a part of Redis's data" in refusal(data, "--appendonly", appendonly)
    (data / "away").rename(file)
    wait_until(serve(*options, waits=False).is_ready, "all keys are loaded", 15 * count / MANY)
    new = client(port)
    assert new.dbsize() == count and set(new.mget(f"key:{number}" for number in range(count))) == {"1"}
    assert new.config_get("maxmemory") == {"maxmemory": str(1 << 30)}


def test_the_backup_starts_after_the_load(make_node, data, tmp_path):
    write_aof(data / "appendonlydir", *(f"INCR key:{number}" for number in range(MANY)))
    (archive := Archive(tmp_path / "archive")).folder.mkdir()
    node = make_node(node__data_dir=str(data), **archive.settings, **EACH_SECOND).start()
    wait_for_point(node)
    log = node.log_text()
    assert log.index("loaded Redis's data") < log.index("runs the continuous backup")
    archive.restore(target := make_node().start())
    assert target.client().dbsize() == MANY


def test_a_file_that_cannot_be_loaded_whole_stops_every_start(serve, dump, data):
    (data / "dump.rdb").write_bytes(dump[:-12])
    assert "dump.rdb cannot be read to the end" in refusal(data)
    write_aof(data / "appendonlydir", "SET first 1", "SELECT 17", "SET far 1", "TS.ADD series 1 1")
    for _ in range(2):
        assert "keys of databases that the target does not have" in refusal(data, "--appendonly", "yes")
    assert "this would be missing" in refusal(data, "--appendonly", "yes", "--databases", 20)
    (data / "appendonlydir/appendonly.aof.manifest").unlink()
    assert "cannot read the manifest" in refusal(data, "--appendonly", "yes")
    (data / "dump.rdb").write_bytes(dump)
    serve("--port", port := free_port(), "--dir", data)
    assert client(port).keys() == ["city"] and client(port).info("keyspace").keys() == {"db0"}


@pytest.mark.parametrize(
    ("oldest_first", "appendonly", "expected"),
    [
        ("rdb", None, "Oslo"),
        ("rdb", "yes", "Oslo"),
        ("aof", None, "Rome"),
        ("torn", None, "Rome"),
        ("aof rdb", None, "Oslo"),
        ("aof rdb", "yes", "Rome"),
        ("rdb aof", "no", "Oslo"),
        ("rdb aof", None, "is newer than"),
        ("aof", "no", "start it with `--appendonly yes`"),
        ("rdb empty", "yes", "start it with `--appendonly no`"),
    ],
)
def test_which_file_is_loaded(serve, dump, data, oldest_first, appendonly, expected):
    for time, kind in enumerate(oldest_first.split()):
        if kind == "rdb":
            (data / "dump.rdb").write_bytes(dump)
            os.utime(data / "dump.rdb", (time, time))
            continue
        write_aof(data / "appendonlydir", *([] if kind == "empty" else ["SET city Rome"]))
        with (data / "appendonlydir/appendonly.aof.1.incr.aof").open("ab") as file:
            file.write(command("SET", "city", "Bern")[:-3] if kind == "torn" else b"")
        for part in (data / "appendonlydir").iterdir():
            os.utime(part, (time, time))
    options = ("--appendonly", appendonly) if appendonly else ()
    if " " in expected:
        assert expected in refusal(data, *options)
    else:
        server = serve("--port", port := free_port(), "--dir", data, *options)
        assert client(port).get("city") == expected
        assert ("it is truncated" in server.log) == (oldest_first == "torn")


@pytest.mark.parametrize(
    ("options", "city"),
    [
        ("--dbfilename own.rdb", "Oslo"),
        ("--appendonly yes --appenddirname parts --appendfilename own.aof", "Rome"),
        ("--appendonly yes --appendfilename redis6.aof", "Bern"),
    ],
)
def test_directives_name_the_file_in_the_working_directory(serve, dump, tmp_path, options, city):
    (tmp_path / "own.rdb").write_bytes(dump)
    write_aof(tmp_path / "parts", "SET city Rome", name="own.aof")
    write_aof(tmp_path / "parts", "SET city other")
    (tmp_path / "redis6.aof").write_bytes(command("SET", "city", "Bern"))
    serve("--port", port := free_port(), *options.split())
    assert client(port).get("city") == city


def test_the_load_needs_no_plaintext_port(serve, dump, ca, tmp_path):
    for name in "tls", "unix":
        (tmp_path / name).mkdir()
        (tmp_path / name / "dump.rdb").write_bytes(dump)
    port, own = free_port(), ca.issue("node")
    files = ("--tls-cert-file", own.cert, "--tls-key-file", own.key, "--tls-ca-cert-file", own.ca)
    serve("--dir", "tls", "--port", 0, "--tls-port", port, *files)
    context = ca.context(ca.issue("client", usage="clientAuth"))
    assert connect(("127.0.0.1", port), context).call("GET", "city") == b"Oslo"
    serve("--dir", "unix", "--port", 0, "--unixsocket", "s", "--requirepass", "secret")
    assert redis.Redis(unix_socket_path=str(tmp_path / "unix/s"), password="secret").get("city") == b"Oslo"


def test_a_maxmemory_above_the_memory_guard_holds_during_the_load(serve, data):
    """Under this limit, the guard is 283 MiB."""
    write_aof(data / "appendonlydir", *(f"SETRANGE key:{number} 1000000 x" for number in range(320)))
    options = ("--port", port := free_port(), "--dir", data, "--maxmemory", "400mb", "--threads", 2)
    serve(f"--as={1000 << 20}", binary(), *options, program="prlimit")
    assert client(port).dbsize() == 320


def test_the_users_in_an_export_are_named(serve, make_node, data):
    node = make_node().start()
    node.client().acl_setuser("app", enabled=True, passwords=["+secret"])
    assert run("export", data / "dump.rdb", "--address", "{}:{}".format(*node.redis_address), cwd="/").returncode == 0
    assert "piccolo import --users" in serve("--port", free_port(), "--dir", data).log


def test_an_erasure_fails_until_the_loaded_files_are_deleted(serve, data):
    write_aof(data / "appendonlydir", "SET city Oslo")
    server = serve("--port", port := free_port(), "--dir", data)
    node = client(port)
    node.delete("city")
    assert rewrite(node)["aof_last_bgrewrite_status"] == "err"
    wait_until(lambda: "delete Redis's files" in server.log, "the log names the cause")
    (data / "appendonlydir/appendonly.aof.manifest").unlink()
    assert rewrite(node)["aof_last_bgrewrite_status"] == "err"
    shutil.rmtree(data / "appendonlydir")
    assert rewrite(node)["aof_last_bgrewrite_status"] == "ok"


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_maxmemory_applies_after_the_load(serve, data, policy):
    write_aof(data / "appendonlydir", *(f"SETRANGE key:{number} 100000 x" for number in range(200)))
    limit = ("--maxmemory", "10mb", "--maxmemory-policy", policy, "--set", "storage.fsync=never")
    serve("--port", port := free_port(), "--dir", data, "--appendonly", "yes", *limit)
    if policy == "noeviction":
        assert client(port).dbsize() == 200
        with pytest.raises(redis.OutOfMemoryError):
            client(port).set("more", 1)
    else:
        wait_until(lambda: 0 < client(port).dbsize() < 200, "keys are evicted")


@pytest.mark.parametrize(("name", "appendonly"), [("dump.rdb", "no"), ("appendonlydir", "yes")])
def test_search_indexes_are_loaded_on_several_shards(serve, data, node, name, appendonly):
    (shutil.copy if appendonly == "no" else shutil.copytree)(RECORDED / name, data / name)
    assert run("import", data / name, "--address", "{}:{}".format(*node.redis_address), cwd="/").returncode == 0
    serve("--port", port := free_port(), "--dir", data, "--appendonly", appendonly, "--set", "cluster.shards=3")
    with node.connect() as imported, Connection(("127.0.0.1", port)) as loaded:
        for words in ("FT._LIST",), ("KEYS", "*"):
            assert sorted(loaded.call(*words)) == sorted(imported.call(*words)) != []


@pytest.mark.quick
def test_a_node_that_joins_names_the_file_and_the_command_that_imports_it(node, make_node, dump, tmp_path):
    (data := tmp_path / "old data").mkdir()
    (data / "dump.rdb").write_bytes(dump)
    new = make_node(node__data_dir=str(data), discovery__hosts=node.settings["discovery.hosts"]).start()
    event = new.wait_for_text(f"found Redis data in {data / 'dump.rdb'},")
    assert event["level"] == "WARN" and new.client().dbsize() == 0
    assert run(*shlex.split(event["message"].partition("run: piccolo ")[2]), cwd="/").returncode == 0
    assert new.client().get("city") == "Oslo"
    assert new.stop() == 0 and "found Redis data" not in new.start().log_text()
