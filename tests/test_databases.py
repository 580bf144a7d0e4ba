"""More than 16 databases."""

import pytest
import redis

from support.archive import Archive, wait_for_point
from support.importing import Follower, imports, url
from support.waiting import wait_until
from support.web import metrics, result
from test_verify import ask, verify

KEYS = [f"key:{number}" for number in range(20)]


def fill(server, *dbs):
    for db in dbs:
        server.client(db=db).mset(dict.fromkeys(KEYS, db))


def assert_holds(node, expected):
    """`expected` has, for each database with keys, the one in which `fill` wrote them."""
    for db, origin in expected.items():
        assert node.client(db=db).mget(KEYS) == [str(origin)] * len(KEYS), db
    with node.connect() as connection:
        for db in range(int(connection.call("CONFIG", "GET", "databases")[1])):
            connection.call("SELECT", db)
            assert connection.call("DBSIZE") == (len(KEYS) if db in expected else 0), db


def assert_lacks(client, db):
    script = "EVAL", "redis.call('select', ARGV[1])", 0
    for words in ("SELECT",), ("MOVE", "a"), ("COPY", "a", "b", "DB"), ("SWAPDB", 0), script:
        with pytest.raises(redis.ResponseError, match="DB index is out of range"):
            client.execute_command(*words, db)


@pytest.mark.parametrize("shards", [1, 3])
def test_commands_reach_the_databases_that_are_set(make_node, shards):
    node = make_node(cluster__shards=shards).start()
    client = node.client()
    assert client.config_get("databases") == {"databases": "16"}
    assert_lacks(client, 16)
    with node.connect() as early:
        for words in ("MULTI",), ("SELECT", 62), ("SET", "a", "first"):
            early.call(*words)
        assert client.config_set("databases", 64)
        assert "out of range" in str(early.call("EXEC")[0])
    assert_lacks(client, 64)
    for count, why in (63, "can only be raised"), (257, "between 16 and 256"):
        with pytest.raises(redis.ResponseError, match=why):
            client.config_set("databases", count)

    high = node.client(db=62)
    assert client.move("a", 62) and high.copy("a", "b", destination_db=63)
    assert node.client().pipeline().select(63).mget("a", "b").execute() == [True, [None, "first"]]
    script = "redis.call('select', 63) redis.call('rename', 'b', 'a') return redis.call('move', 'a', 62)"
    assert client.eval(script, 0) == 0, "database 62 has that key"
    assert client.execute_command("CLIENT", "LIST", "DB", 62).count("db=62") == 1
    with high.pipeline() as watching:
        watching.watch("a")
        client.swapdb(62, 63)
        watching.multi()
        with pytest.raises(redis.WatchError):
            watching.get("b").execute()
    high.set("brief", 1, px=1)
    wait_until(lambda: client.info("stats")["expired_keys"] == 1, "the key is swept")
    assert {db: it["keys"] for db, it in client.info("keyspace").items()} == {"db62": 1, "db63": 1}
    client.flushall()
    assert_holds(node, {})


def test_http_and_eviction(make_node):
    node = make_node(settings__databases=256, redis__password="secret").start()
    fill(node, 255)
    assert result(node, "/get/key:0", piccolo_database="255") == "255"
    counts = {name: value for name, value in metrics(node).items() if name.startswith("redis_db_keys{")}
    assert len(counts) == 17 and counts['redis_db_keys{db="db255"}'] == len(KEYS)
    node.client().config_set("maxmemory-policy", "allkeys-lru", "maxmemory", 1)
    wait_until(lambda: node.client(db=255).dbsize() == 0, "the keys are evicted")


def test_they_survive_restarts_and_resizes(make_cluster):
    cluster = make_cluster(3, cluster__shards=2).start()
    first, second, third = cluster.nodes
    first.client().config_set("databases", 256)
    fill(second, 0, 16, 62, 100)
    third.client().swapdb(62, 255)
    third.client(db=100).flushdb()
    for node in cluster.nodes:
        assert node.client().save()
    fill(third, 128)
    expected = {0: 0, 16: 16, 128: 128, 255: 62}
    # One replica loads its state, and the others keep theirs.
    third.kill()
    third.start()
    cluster.wait_until_ok().wait_until_caught_up()
    assert verify(first) == (0, ["consistent"] * 2)
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    assert_holds(second, expected)
    for shards in 3, 1:
        cluster.wait_until_led()
        assert ask(first, "shard", "resize", shards).returncode == 0
        assert second.client().swapdb(16, 255)
        expected[16], expected[255] = expected[255], expected[16]
        assert_holds(third, expected)


def test_export_and_import(make_node, tmp_path):
    source, file = make_node(settings__databases=64, cluster__shards=2).start(), tmp_path / "dump.rdb"
    fill(source, 1, 62)
    assert ask(source, "export", file).returncode == 0
    target = make_node().start()
    assert "CONFIG SET databases" in imports(file, target, code=3)
    assert_holds(target, {1: 1})
    imports(file, target, "--settings")
    assert_holds(target, {1: 1, 62: 62})
    assert "are equal" in imports(file, target, "--verify")

    target.client().config_set("databases", 100)
    imports(file, target, "--settings")
    target.client().flushall()
    source.client().execute_command("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@all", "-config")
    imports("redis://reader:pw@{}:{}".format(*source.redis_address), target, "--skip-users")
    assert_holds(target, {1: 1, 62: 62})


def test_following_redis(make_redis, make_node, tmp_path):
    server = make_redis("--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0", "--databases", "256")
    fill(server, 0, 62, 200)
    node = make_node(cluster__shards=2).start()
    assert "CONFIG SET databases" in imports(f"{url(server)}/62", node, "--follow", code=1)
    node.client().config_set("databases", 255)
    fill(node, 130)
    assert "database 130 of the target has keys" in imports(url(server), node, "--follow", code=1)
    follower = Follower(tmp_path / "follower.log", url(server), [node], "--flush", "--verify")
    try:
        follower.wait_for("source and target are equal")
        server.client().swapdb(62, 254)
        server.client(db=200).flushdb()
        fill(server, 17, 255)
        follower.wait_for("CONFIG SET databases").stop(code=3)
    finally:
        follower.kill()
    assert_holds(node, {0: 0, 17: 17, 254: 62})
    node.client().config_set("databases", 256)
    follower = Follower(tmp_path / "again.log", url(server), [node])
    try:
        follower.wait_for("caught up").stop()
    finally:
        follower.kill()
    assert_holds(node, {0: 0, 17: 17, 254: 62, 255: 255})
    fill(node, 140)
    assert "clients have written to database 140" in imports(url(server), node, "--follow", code=1)


def test_a_flush_is_undone(make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    node = make_node(settings__databases=256, **archive.settings).start()
    fill(node, 62, 255)
    wait_for_point(node)
    node.client().flushall()
    wait_for_point(node)
    (flush,) = archive.list()["flushes"]
    assert flush["databases"] == [62, 255]
    target = make_node().start()
    archive.restore(target, "--at", flush["time"])
    assert_holds(target, {62: 62, 255: 255})
    assert "has 40 keys, so nothing was restored" in archive.restore(target, code=1)
