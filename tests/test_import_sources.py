"""The files and addresses that `piccolo import` reads."""

import gzip
import subprocess
import tempfile
from pathlib import Path

import pytest

from support.importing import command, imports, url
from support.keys import fill
from support.memory_cap import peak_of_run
from support.node import environment, free_port
from support.redis_server import REFERENCE_SERVERS
from support.sizes import FULL
from support.waiting import wait_until

LIBRARY = "#!lua name=mine\nredis.register_function('answer', function() return 42 end)"


def aof(*lines):
    commands = [line.split() for line in lines]
    return b"".join(
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word.encode()) for word in words)
        for words in commands
    )


def test_gzip_and_standard_input(make_redis, node, tmp_path):
    server = make_redis()
    fill(server.client(), 1000)
    plain = server.save().read_bytes()
    packed = gzip.compress(plain[:5000]) + gzip.compress(plain[5000:])
    file = tmp_path / "backup"
    file.write_bytes(packed)
    for source, stdin in [(file, b""), ("-", plain), ("-", packed), ("/dev/stdin", plain)]:
        imports(source, node, stdin=stdin)
        imports(url(server), node, "--verify")
        node.client().flushall()
    for damaged in packed[:-3], packed[:-8] + bytes(8), plain[:-20], b"":
        assert "the source failed: standard input cannot be read" in imports("-", node, stdin=damaged, code=1)
    assert node.client().dbsize() == 0


@pytest.mark.parametrize("preamble", ["yes", "no"])
@pytest.mark.parametrize("version", REFERENCE_SERVERS)
def test_an_appendonlydir(version, preamble, make_redis, node):
    options = ["--appendfsync", "always", "--aof-timestamp-enabled", "yes", "--aof-use-rdb-preamble", preamble]
    server = make_redis(*options, version=version)
    source = server.client()
    fill(source, 1000)
    source.function_load(LIBRARY)
    if version != "redis-7.0":
        source.execute_command("HEXPIRE", "hash", 900, "FIELDS", 1, "field 1")
    source.config_set("appendonly", "yes")
    pending = "aof_rewrite_in_progress", "aof_rewrite_scheduled"
    wait_until(lambda: not any(map(source.info("persistence").get, pending)), "the AOF is written")
    # The source would otherwise remove the expired key at some later time, and the AOF would grow by itself.
    source.pipeline().incr("n").rpush("list", "more").delete("key:1", "expired").execute()
    server.client(db=2).incr("n")
    (manifest,) = server.folder.rglob("*.manifest")

    assert "commands replayed" in imports(manifest.parent, node)
    assert "already imported" in imports(manifest, node)
    imports(url(server), node, "--verify")
    assert node.client().fcall("answer", 0) == 42
    # The AOF has grown, and is replayed over the earlier result.
    source.incr("n")
    assert "--replace" in imports(manifest, node, code=1)
    imports(manifest, node, "--replace")
    imports(url(server), node, "--verify")


def test_single_file_aofs(node):
    target = node.client()
    preamble = b"REDIS0009\xfc\x01\0\0\0\0\0\0\0\x00\x01s\x011\xff" + bytes(8)
    commands = aof("SELECT 0", "INCR s", "PERSIST s", "SET gone 1 PXAT 5", "MULTI", "INCR n", "INCR n", "EXEC")
    tail = aof("MULTI", "INCR n", "EXEC")
    whole = preamble + commands
    for cut in 1, 15, len(tail) - 1:
        output = imports("-", node, stdin=whole + tail[:cut], code=1)
        assert f"truncated inside the command or transaction at byte {len(whole)}" in output
    assert f"at byte {len(whole)}" in imports("-", node, "--allow-truncated", stdin=whole + b"\0\0" + tail, code=1)
    assert target.dbsize() == 0
    imports("-", node, "--allow-truncated", stdin=gzip.compress(whole + tail[:-1]))
    assert target.mget("s", "n", "gone") == ["2", "2", None]
    wait_until(lambda: target.dbsize() == 2, "the expired key is removed")

    output = imports("-", node, "--replace", stdin=aof("INCR n", "TS.ADD series 1 1"), code=3)
    assert "TS.ADD commands (not supported): 1 (series)" in output
    assert target.mget("s", "n") == ["2", "1"]
    imports("-", node, "--flush", stdin=aof("INCR n"))
    assert target.keys() == ["n"]


def test_an_interrupted_aof_is_not_applied_twice(node, tmp_path):
    file, log = tmp_path / "appendonly.aof", tmp_path / "import.log"
    file.write_bytes(aof(*(line for n in range(10_000) for line in ("INCR n", f"SET key:{n} {'x' * 100}"))))
    target = node.client()
    target.config_set("maxmemory", "1mb")
    with log.open("wb") as out, subprocess.Popen(command(file, [node]), env=environment(), stderr=out) as importer:
        try:
            wait_until(lambda: "OOM" in log.read_text(), "the target is full", 60)
        finally:
            importer.kill()
    assert 0 < int(target.get("n")) < 10_000
    target.config_set("maxmemory", 0)
    imports(file, node)
    assert (target.get("n"), target.dbsize()) == ("10000", 10_001)


def test_addresses(make_redis, node, ca):
    own, tls_port = ca.issue("both", names="DNS:db.test", usage="serverAuth,clientAuth"), free_port()
    tls = [
        "--tls-port",
        str(tls_port),
        "--tls-cert-file",
        own.cert,
        "--tls-key-file",
        own.key,
        "--tls-ca-cert-file",
        ca.cert,
    ]
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as directory:
        socket = Path(directory) / "redis.sock"
        server = make_redis("--bind", "127.0.0.1", "--requirepass", "p@ss", "--unixsocket", socket, *tls)
        server.client(password="p@ss", db=2).set("two", 2)
        server.client(password="p@ss").set("zero", 0)
        plain = f"127.0.0.1:{server.port}"
        secure = f"://:p%40ss@127.0.0.1:{tls_port}?ssl_certfile={own.cert}&ssl_keyfile={own.key}"
        for source, variables, keys in [
            (plain, {"REDISCLI_AUTH": "p@ss"}, 2),
            (socket, {"REDISCLI_AUTH": "p@ss"}, 2),
            (f"redis://p%40ss@{plain}", {}, 2),
            (f"valkey://default:p@ss@{plain}/2", {"REDISCLI_AUTH": "other"}, 1),
            (f"redis://:{server.port}?db=2&password=p%40ss&socket_timeout=5", {}, 1),
            (f"unix://:p%40ss@{socket}?db=0", {}, 1),
            (f"rediss{secure}&ssl_cert_reqs=none", {}, 2),
            (f"valkeys{secure}&ssl_ca_certs={ca.cert}&ssl_check_hostname=false", {}, 2),
            (f"rediss{secure}&ssl_ca_path={ca.cert.parent}&ssl_check_hostname=0", {}, 2),
        ]:
            assert f"imported {keys} key" in imports(source, node, "--replace", **variables), source
    for source, text in [
        (plain, "REDISCLI_AUTH"),
        (f"redis://wrong@{plain}", "WRONGPASS"),
        (f"rediss{secure}&ssl_ca_certs={ca.cert}", "TLS handshake"),
        (f"redis://{plain}?nonsense=1", "unknown URL parameter"),
    ]:
        output = imports(source, node, code=1)
        assert "the source failed" in output and text in output and "p%40ss" not in output
    for mistyped in [f"default:p%40ss@{plain}/0", f"redis:/:p%40ss@{plain}"]:
        output = imports(mistyped, node, code=1)
        assert "credentials need a URL" in output and "p%40ss" not in output
    assert "the target failed" in imports(f"redis://:p%40ss@{plain}", node, "--password", "wrong", code=1)


def peak_memory(source, node):
    # Freed pages that await the allocator's timer would add between 4 and 16 MiB.
    with subprocess.Popen(command(source, [node]), env=environment(MIMALLOC_PURGE_DELAY="0")) as importer:
        return peak_of_run(importer, 200)


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="there is no /proc")
@pytest.mark.parametrize("kind", ["rdb.gz", "aof", "server"])
@pytest.mark.heavy
def test_memory_is_flat(kind, make_redis, make_node, tmp_path):
    # A slow sync during one of the imports would enlarge its requests.
    node, peaks = make_node(storage__fsync="never").start(), []
    # The import of a smaller RDB file could end before its memory is sampled.
    least = 1_000_000 if FULL else 50_000 if kind == "rdb.gz" else 10_000
    for keys in (least, 10 * least):
        source = tmp_path / f"data.{kind}"
        chunks = (range(start, start + 10_000) for start in range(0, keys, 10_000))
        if kind == "server":
            server = make_redis()
            server.client(socket_timeout=120).execute_command("DEBUG", "POPULATE", keys)
            source = url(server)
        elif kind == "aof":
            with source.open("wb") as out:
                out.writelines(b"".join(b"*2\r\n$4\r\nINCR\r\n$8\r\n%08d\r\n" % n for n in chunk) for chunk in chunks)
        else:
            with gzip.open(source, "wb", compresslevel=1) as out:
                out.write(b"REDIS0011")
                out.writelines(b"".join(b"\x00\x08%08d\x05value" % n for n in chunk) for chunk in chunks)
                out.write(b"\xff" + bytes(8))
        peaks.append(peak_memory(source, node))
        assert node.client().dbsize() == keys
        node.client().flushall()
    print(f"peak memory of importing {kind}: {peaks[0] >> 10} and {peaks[1] >> 10} KiB")
    assert peaks[1] < peaks[0] + (14 << 20 if FULL else 6 << 20)
