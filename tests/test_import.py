"""Moving in from Redis: `piccolo import` from dump files and from a Redis that runs, and a Redis that hands over keys."""

import json
import subprocess

import pytest

from support.keys import assert_same, fill
from support.node import binary, environment, run
from support.waiting import wait_until


def address(node):
    return "{}:{}".format(*node.redis_address)


def test_what_one_node_has_left_is_rescued(make_cluster, make_node, tmp_path):
    lost = make_cluster(3).start()
    lost.leader().client().mset({f"key:{number}": number for number in range(1000)})
    survivor, *others = lost.nodes
    wait_until(lambda: survivor.read_local("DBSIZE") == 1000, "the survivor has the keys")
    for node in others:
        node.kill()
    lost.wait_for(lambda status: status["cluster"]["state"] == "no_quorum", "its lease, if any, is over")
    new = make_node().start()
    command = ["import", f"redis://{address(survivor)}", "--address", address(new)]
    refused = run(*command, cwd=tmp_path, timeout=120)
    assert refused.returncode != 0 and "CLUSTERDOWN" in refused.stderr
    for options in [], ["--strict"]:
        done = run(*command, "--rescue", "--json", *options, cwd=tmp_path, timeout=120)
        assert done.returncode == 3 and [it["examples"] for it in json.loads(done.stdout)["not_taken"]] == [["shard 0"]]
    assert "piccolo recover" in run("status", "--address", address(survivor), cwd=tmp_path).stdout
    assert new.client().dbsize() == 1000


@pytest.mark.quick
def test_an_export_of_several_databases_is_imported_in_batches(make_node, tmp_path):
    source, target = make_node().start(), make_node().start()
    for db in 0, 3:
        source.client(db=db).mset({f"key:{number}": db for number in range(1500)})
    for words in ("export", "dump.rdb", "--address", address(source)), ("import", "dump.rdb", "--address", address(target)):
        assert run(*words, cwd=tmp_path, timeout=120).returncode == 0
    assert target.client().info("commandstats")["cmdstat_select"]["calls"] < 50
    assert [target.client(db=db).dbsize() for db in (0, 3)] == [1500, 1500]


def test_a_dump_file_moves_into_a_cluster(make_redis, make_cluster, tmp_path):
    redis = make_redis()
    fill(redis.client(), 3000)
    redis.client(db=3).set("elsewhere", "x")
    file = redis.save()
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    follower, other = cluster.others(leader)

    done = run("import", file, "--address", address(follower), cwd=tmp_path, timeout=120)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("imported 3,"), done.stdout
    assert_same(redis.client(), other.client(decode_responses=False))
    assert other.client(db=3).get("elsewhere") == "x"

    # What is there stays, unless it is to be written over.
    other.client().set("key:1", "changed")
    again = run("import", file, "--address", address(other), "--json", cwd=tmp_path)
    told = json.loads(again.stdout)
    assert (again.returncode, told["keys"], [it["examples"] for it in told["not_taken"]]) == (3, 0, [["key:1"]])
    assert told["present"]["count"] == redis.client().dbsize() + 1
    assert other.client().get("key:1") == "changed"
    assert run("import", file, "--address", address(other), "--replace", cwd=tmp_path).returncode == 0
    assert other.client().get("key:1") == "value 1"


@pytest.mark.parametrize("from_file", [False, True], ids=["server", "file"])
def test_what_exists_in_another_state_is_reported(make_redis, node, tmp_path, from_file):
    redis = make_redis()
    source, target = redis.client(), node.client()
    library = "#!lua name=lib\nredis.register_function('f', function() return {} end)"
    for client, number in ((source, 9000), (target, 1)):
        client.mset({"counter": number, "same": "x"})
        client.set("session", "x", ex=1000 * number)
        client.set("same session", "x", ex=1000)
        client.sadd("same set", *range(number, number + 200), *range(10_000))
        client.function_load(library.format(number))
    source.set("new", 1)
    origin = redis.save() if from_file else f"redis://127.0.0.1:{redis.port}"
    done = run("import", origin, "--address", address(node), cwd=tmp_path)
    assert done.returncode == 3 and target.mget("counter", "new") == ["1", "1"]
    assert done.stdout.partition("not imported:\n")[2].splitlines() == [
        "  function libraries that already exist, with different code (--replace overwrites them): 1 (lib)",
        "  keys that already exist, with different TTLs (--replace overwrites them): 1 (session)",
        "  keys that already exist, with different values (--replace overwrites them): 1 (counter)",
    ]
    for options in (["--replace"], []):
        assert run("import", origin, "--address", address(node), *options, cwd=tmp_path).returncode == 0


def test_a_running_redis_moves_while_a_leader_dies(make_redis, make_cluster, tmp_path):
    redis = make_redis()
    fill(redis.client(), 100_000)
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    follower, other = cluster.others(leader)
    importer = subprocess.Popen(
        [binary(), "import", f"redis://127.0.0.1:{redis.port}", "--address", address(follower)],
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    client = other.client(decode_responses=False)
    wait_until(lambda: client.dbsize() > 1000, "keys arrive")
    leader.kill()
    out, errors = importer.communicate(timeout=120)
    assert importer.returncode == 0, errors
    assert out.startswith("imported 100,0") and "already" not in out, out
    assert_same(redis.client(), client)


def test_an_import_that_was_killed_goes_on_where_it_stopped(make_redis, node, tmp_path):
    redis = make_redis()
    fill(redis.client(), 100_000)
    command = ["import", f"redis://127.0.0.1:{redis.port}/0", "--address", address(node)]
    importer = subprocess.Popen([binary(), *command], env=environment(), stderr=subprocess.DEVNULL)
    client = node.client(decode_responses=False)
    wait_until(lambda: client.dbsize() > 1000, "keys arrive")
    importer.kill()
    importer.wait()
    arrived = client.dbsize()
    assert arrived < 100_000, "it was killed on the way"
    done = run(*command, "--json", cwd=tmp_path, timeout=120)
    told = json.loads(done.stdout)
    assert done.returncode == 0 and told["present"]["count"] >= arrived
    assert told["keys"] + told["present"]["count"] == redis.client().dbsize()
    assert_same(redis.client(), client)


def test_what_cannot_be_taken_is_listed(make_redis, node, tmp_path):
    # A value of the unknown module type ReJSON-RM, an array, and a key of database 99; without a checksum.
    module = b"\x07\x05doc:1\x81\x45\xe2\x52\x38\xdf\x91\x30\x03\x05\x02{}\x00"
    array = b"\x1c\x05array\x01\x00\x00\x03\x01v"
    file = tmp_path / "some.rdb"
    file.write_bytes(b"REDIS0012" + module + array + b"\x00\x01k\x01v\xfe\x40\x63\x00\x03far\x01v\xff" + bytes(8))
    done = run("import", file, "--address", address(node), cwd=tmp_path)
    assert done.returncode == 3, done.stderr
    lines = done.stdout.splitlines()
    assert lines[0].startswith("imported 2 keys")
    assert lines[1:] == [
        "not imported:",
        "  keys of databases that the target does not have: 1 (far)",
        "  values of the module type ReJSON-RM: 1 (doc:1)",
    ]
    assert sorted(node.client().keys()) == ["array", "k"]


def test_of_a_file_that_is_damaged_nothing_is_taken(node, tmp_path):
    whole = b"REDIS0011" + b"".join(b"\x00\x02k%d\x05value" % number for number in range(10)) + b"\xff"
    file = tmp_path / "some.rdb"
    for damaged, reason in [(whole + b"\x01" * 8, "checksum"), (whole[:-20], "unexpected end of file")]:
        file.write_bytes(damaged)
        done = run("import", file, "--address", address(node), cwd=tmp_path)
        assert done.returncode == 1 and "nothing was imported" in done.stderr and reason in done.stderr, done.stderr
        assert node.client().dbsize() == 0


def test_a_redis_with_users_and_one_that_is_away(make_redis, node, tmp_path):
    redis = make_redis("--requirepass", "p@ss/word")
    redis.client(password="p@ss/word").set("a", 1)
    target = ["--address", address(node)]
    for login, code in [(":p%40ss%2fword@", 0), ("default:p%40ss%2fword@", 0), ("", 1), (":wrong@", 1)]:
        done = run("import", f"redis://{login}127.0.0.1:{redis.port}", *target, cwd=tmp_path)
        assert done.returncode == code, (login, done.stderr)
        assert "ss/word" not in done.stdout + done.stderr
    assert node.client().get("a") == "1"
    redis.kill()
    done = run("import", f"redis://127.0.0.1:{redis.port}", *target, cwd=tmp_path)
    assert done.returncode == 1 and "nothing is listening there" in done.stderr
    for source, reason in [("absent.rdb", "No such file"), (binary(), "not an RDB file"), ("http://a", "unsupported source scheme")]:
        done = run("import", source, *target, cwd=tmp_path)
        assert done.returncode == 1 and reason in done.stderr, done.stderr


def test_a_redis_hands_over_keys(make_redis, make_node):
    redis = make_redis().client()
    node = make_node(redis__password="secret").start()
    host, port = node.redis_address
    redis.mset({"a": 1, "b": 2, "c": 3})
    redis.rpush("list", *range(1000))
    redis.expire("b", 1000)

    def migrate(*rest):
        return redis.execute_command("MIGRATE", host, port, *rest)

    with pytest.raises(Exception, match="NOAUTH"):
        migrate("a", 0, 5000)
    assert migrate("a", 0, 5000, "AUTH", "secret") == b"OK"
    assert migrate("", 2, 5000, "COPY", "AUTH2", "default", "secret", "KEYS", "b", "c", "list", "none") == b"OK"
    assert redis.exists("a", "b", "c", "list") == 3
    assert node.client().get("a") == "1"
    there = node.client(db=2)
    assert (there.get("b"), there.get("c"), there.llen("list")) == ("2", "3", 1000)
    assert 900 < there.ttl("b") <= 1000
    with pytest.raises(Exception, match="BUSYKEY"):
        migrate("b", 2, 5000, "AUTH", "secret")
    assert migrate("b", 2, 5000, "REPLACE", "AUTH", "secret") == b"OK"
