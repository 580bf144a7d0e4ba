"""`piccolo export`: a dump file that a Redis loads, and that comes back by `piccolo import`."""

import json
import os
import re
import subprocess
import threading

import pytest

from support.keys import assert_same, fill
from support.node import binary, environment, run

LIBRARY = "#!lua name=mine\nredis.register_function('answer', function() return 42 end)"


def address(node):
    return "{}:{}".format(*node.redis_address)


@pytest.fixture
def full(make_node):
    """A node with keys of all types in two databases, and a library of functions."""
    node = make_node().start()
    fill(node.client(decode_responses=False), 20_000)
    node.client(db=3).set("far", "away")
    node.client().function_load(LIBRARY)
    return node


def test_a_redis_loads_what_is_exported(full, make_redis, tmp_path):
    file = tmp_path / "dump.rdb"
    done = run("export", file, "--address", address(full), cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("exported 20,010 keys and 1 function library, ")
    redis = make_redis("--dir", str(tmp_path), "--dbfilename", "dump.rdb")
    assert redis.client(db=3).get("far") == b"away"
    assert redis.client().execute_command("FCALL", "answer", 0) == 42
    redis.client(db=3).flushdb()
    assert_same(redis.client(), full.client(decode_responses=False))


@pytest.mark.quick
def test_what_is_exported_comes_back(full, make_node, tmp_path):
    other = make_node(cluster__shards=4).start()
    command = [binary(), "export", "-", "--json", "--address", address(full)]
    done = subprocess.run(command, env=environment(), capture_output=True, check=True, timeout=60)
    assert json.loads(done.stderr)["keys"] == 20_010
    file = tmp_path / "backup.rdb"
    file.write_bytes(done.stdout)
    done = run("import", file, "--address", address(other), cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    for db in 0, 3:
        assert other.client(db=db).dbsize() == full.client(db=db).dbsize()
    assert other.client().hgetall("hash") == full.client().hgetall("hash")
    assert other.client().fcall("answer", 0) == 42
    # Each shard gives its keys once.
    done = run("export", tmp_path / "again.rdb", "--json", "--address", address(other), cwd=tmp_path)
    assert json.loads(done.stdout)["keys"] == 20_010, done.stderr


def test_any_node_exports_all(make_cluster, tmp_path):
    cluster = make_cluster(4, founders=3).start()
    client = cluster.nodes[0].client(db=5)
    assert client.mset({f"key:{number}": "x" * 1000 for number in range(100)})
    for node in cluster.nodes:
        file = tmp_path / f"{cluster.name(node)}.rdb"
        done = run("export", file, "--json", "--address", "%s:%d" % cluster.client_address(node), cwd=tmp_path)
        assert done.returncode == 0 and json.loads(done.stdout)["keys"] == 100, done


def test_a_lifetime_belongs_to_its_value(node, tmp_path):
    # With names as long as these, what is asked about some keys is read in several pieces, and a write may come in between.
    names = [f"{number:04}" + "k" * 900 for number in range(1500)]
    client = node.client()
    client.mset(dict.fromkeys(names, "lasts"))
    stop = threading.Event()

    def turn():
        """Each key has a lifetime or none, and its value says so."""
        with client.pipeline(transaction=False) as pipeline:
            while not stop.is_set():
                for value, lifetime in ("expires", 10**9), ("lasts", None):
                    for name in names:
                        pipeline.set(name, value, px=lifetime)
                    pipeline.execute()

    thread = threading.Thread(target=turn)
    thread.start()
    try:
        for _ in range(15):
            file = tmp_path / "turning.rdb"
            done = run("export", file, "--replace", "--no-snapshot", "--address", address(node), cwd=tmp_path)
            assert done.returncode == 0, done.stderr
            parts = re.findall(rb"(\xfc.{8})?\x00..\d{4}k{900}.(lasts|expires)", file.read_bytes(), re.DOTALL)
            assert len(parts) == len(names)
            assert all(bool(lifetime) == (value == b"expires") for lifetime, value in parts)
    finally:
        stop.set()
        thread.join()


def test_an_export_that_fails_leaves_no_file(node, make_redis, tmp_path):
    there = tmp_path / "there.rdb"
    there.write_text("former")
    done = run("export", there, "--address", address(node), cwd=tmp_path)
    assert done.returncode == 1 and "--replace" in done.stderr
    assert there.read_text() == "former"
    done = run("export", there, "--replace", "--address", address(node), cwd=tmp_path)
    assert done.returncode == 0 and there.read_bytes().startswith(b"REDIS0010")
    done = run("export", tmp_path / "absent" / "a.rdb", "--address", address(node), cwd=tmp_path)
    assert done.returncode == 1 and "No such file" in done.stderr
    redis = make_redis()
    done = run("export", "new.rdb", "--address", f"127.0.0.1:{redis.port}", cwd=tmp_path)
    assert done.returncode == 1 and "redis-cli --rdb" in done.stderr
    link = tmp_path / "link.rdb"
    link.symlink_to(there)
    done = run("export", link, "--replace", "--address", address(node), cwd=tmp_path)
    assert done.returncode == 0 and link.is_symlink()
    link.unlink()
    node.client(decode_responses=False).set("large", os.urandom(1 << 20))
    export = f"{binary()} export --replace --address {address(node)}"
    for line in f"{export} - >/dev/full", f"{export} - | head -c 9", f"{export} /dev/null":
        command = ["bash", "-c", f"set -o pipefail; {line}"]
        done = subprocess.run(command, env=environment(), capture_output=True, check=False, timeout=30)
        assert done.returncode == 1 and done.stderr, line
    assert sorted(path.name for path in tmp_path.glob("*.rdb*")) == ["there.rdb"]


def test_the_result_names_what_the_user_may_not_read(node, tmp_path):
    client = node.client()
    client.execute_command("ACL", "SETUSER", "backup", "on", "nopass", "~*", "+@all")
    export = "export", "a.rdb", "--replace", "--user", "backup", "-u", "{}:{}".format(*node.redis_address)
    for rule, omitted in ("+@all", []), ("-acl|list", ["users"]), ("-config|get", ["users", "settings"]):
        client.execute_command("ACL", "SETUSER", "backup", rule)
        text = run(*export, cwd=tmp_path)
        assert text.returncode == (3 if omitted else 0)
        report = run(*export, "--json", "--allow-omitted", cwd=tmp_path)
        assert report.returncode == run(*export, "--flavor", "redis-7", cwd=tmp_path).returncode == 0
        assert text.stdout.partition("the file has no ")[2].strip() == " or ".join(omitted)
        assert json.loads(report.stdout)["omitted"] == omitted
        assert report.stderr.count("this user may not run") == len(omitted)
