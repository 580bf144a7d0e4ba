"""`piccolo import --follow` and `--verify`."""

import contextlib
import json
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.importing import imports, url
from support.keys import assert_same, fill
from support.node import free_port, run
from support.redis_server import REFERENCE_SERVERS
from support.sizes import full_only
from support.waiting import wait_until

OPTIONS = ["--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64mb"]
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return 42 end)"
SCRIPT = "redis.call('INCR', KEYS[1]); redis.call('RPUSH', KEYS[2], redis.call('TIME')[2])"


def rounds(target, stop):
    """Numbers the rounds of a writer that increments `counter` in each.

    It stays at most one batch ahead of the target, so that the importer catches up however slow the machine is.
    """
    number = applied = 0
    while not stop.wait(0.002):
        if number < applied + 120:
            number += 1
            yield number
        else:
            # The node or the counter's leader may be down.
            with contextlib.suppress(redis.RedisError):
                applied = int(target.get("counter") or 0)


@contextlib.contextmanager
def load(client, target):
    """Writes that would show if any were applied twice, not at all, or in part."""
    stop = threading.Event()

    def write():
        for number in rounds(target, stop):
            plain = client.pipeline(transaction=False).incr("counter").rpush("queue", number, -number).lpop("queue")
            plain.eval(SCRIPT, 2, "calls", "times").execute()
            client.pipeline().decrby("from", number).set("between", "x" * 500).incrby("to", number).execute()

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def arrives(source, target):
    """Waits until the target has a new write of the source."""
    mark = source.incr("mark")
    wait_until(lambda: int(target.get("mark") or 0) >= mark, "the write arrives", 60)


@pytest.mark.parametrize("version", REFERENCE_SERVERS)
def test_a_source_under_load_is_followed_through_kills(version, make_redis, make_cluster, follow):
    server = make_redis(*OPTIONS, version=version)
    source = server.client()
    fill(source, 1000)
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    nodes = [leader, *cluster.others(leader)]
    target = nodes[2].client(decode_responses=False)
    with load(source, target):
        for _ in range(3):
            follower = follow(url(server), nodes).wait_for("caught up")
            for _ in range(10):
                arrives(source, target)
                assert sum(map(int, target.mget("from", "to"))) == 0, "a transaction is atomic"
            follower.kill()
        follower = follow(url(server), nodes, "--verify").wait_for("source and target are equal")
        leader.kill()
        cluster.leader(among=nodes[1:])
        arrives(source, target)
    follower.stop()
    assert source.info("stats")["sync_full"] == 1
    assert target.mget("counter", "calls", "to") == source.mget("counter", "calls", "to")
    for key in "queue", "times":
        assert target.lrange(key, 0, -1) == source.lrange(key, 0, -1)
    assert "are equal" in imports(url(server), nodes[2], "--verify")


@pytest.mark.parametrize("version", REFERENCE_SERVERS)
def test_the_forms_in_which_commands_are_replicated(version, make_redis, node, follow):
    server = make_redis(*OPTIONS, "--repl-diskless-sync", "no", version=version)
    source, target = server.client(), node.client()
    source.function_load(LIBRARY.format("old"))
    source.set("flushed", 1)
    target.function_load(LIBRARY.format("own"))
    listener = target.pubsub()
    listener.subscribe("news")
    assert listener.get_message(timeout=10)
    follower = follow(url(server), [node]).wait_for("caught up")
    lines = """FLUSHALL; FUNCTION FLUSH; SETEX a 900 1; INCRBYFLOAT a 1.5; GETEX a EX 800; SADD s 1 2 3 4; SPOP s 2;
        XADD x * a 1; XADD x MAXLEN ~ 1 LIMIT 500 * a 2; XADD x * a 3; XTRIM x MINID ~ 1 LIMIT 9; XGROUP CREATE x g 0;
        XREADGROUP GROUP g c COUNT 2 STREAMS x >; XAUTOCLAIM x g d 0 0 COUNT 1; XREADGROUP GROUP g e NOACK STREAMS x >;
        PFADD p a b; PFCOUNT p; RPUSH l 1 2 3; BLMOVE l m LEFT RIGHT 1; BLMPOP 1 1 l LEFT; ZADD z 1 a 2 b; BZPOPMIN z 1;
        GEOADD g 13 52 a; SORT l STORE sorted; COPY a a DB 2; MOVE s 3; SWAPDB 2 4; HSET h a 1 b 2 c 3; HINCRBYFLOAT h a .5;
        PUBLISH news hello"""
    if version != "redis-7.0":
        lines += (
            "; HEXPIRE h 900 FIELDS 1 a; HSETEX h EX 700 FIELDS 1 d 4; HINCRBYFLOAT h a 1; HGETEX h EX 600 FIELDS 1 b"
        )
        lines += "; HGETDEL h FIELDS 1 c; MSETEX 2 k 1 j 2 EX 900; SET k 2 IFEQ 1"
    if version == "redis-8.8":
        lines += """; INCREX i BYINT 2 EX 900; SET d 1; DELEX d IFEQ 1; XADD y IDMP p 1 * a 1; XADD y IDMPAUTO p MAXLEN ~ 9 LIMIT 5 * a 2;
            XADD y 9999999999999 limit 3; XCFGSET y IDMP-DURATION 50; XGROUP CREATE y g 0; XREADGROUP GROUP g c STREAMS y >;
            XNACK y g FAIL IDS 1 9999999999999-0; XREADGROUP GROUP g d COUNT 2 CLAIM 0 STREAMS y >; XADD y ACKED MAXLEN 3 * a 4;
            XACKDEL y g DELREF IDS 1 9999999999999-0; XDELEX y IDS 1 9999999999999-1; BITOP DIFF o k j"""
    if version == "valkey-9.1":
        lines += "; SET d 1; DELIFEQ d 1"
    for line in lines.split(";"):
        source.execute_command(*line.split())
    source.function_load(LIBRARY.format("new"))
    server.client(db=5).pipeline().set("five", 5).execute_command("SELECT", 6).set("six", 6).execute()
    writer = source.pipeline(transaction=False).set("last", 1).execute_command("WAIT", 1, 60_000)
    assert writer.execute() == [True, 1] and target.get("last") == "1"
    assert listener.get_message(timeout=10)["data"] == "hello"
    assert "are equal" in imports(url(server), node, "--verify")
    assert sorted(library["library_name"] for library in target.function_list()) == ["new", "own"]
    assert node.client(db=4).get("a") == "2.5" and node.client(db=6).get("six") == "6"
    assert (
        0 < target.xinfo_consumers("x", "g")[0]["pending"]
        and target.xpending_range("x", "g", "-", "+", 1, idle=600_000) == []
    )
    follower.stop(number=signal.SIGINT)


def test_a_key_that_the_source_extends_outlives_the_lag(make_redis, node, follow):
    server = make_redis(*OPTIONS, version="redis-8.8")
    source, target = server.client(), node.client()
    follower = follow(url(server), [node]).wait_for("caught up")
    source.pipeline().hset("session", "user", 1).pexpire("session", 3000).set("dropped", 1, px=3000).execute()
    source.execute_command("HSETEX", "fields", "PX", 3000, "FIELDS", 1, "a", 1)
    arrives(source, target)
    follower.kill()
    source.pipeline().expire("session", 900).execute_command("HEXPIRE", "fields", 900, "FIELDS", 1, "a").execute()
    wait_until(lambda: not target.exists("session", "dropped") and not target.hexists("fields", "a"), "they expire")
    output = follow(url(server), [node]).wait_for("caught up").stop()
    assert "resuming" in output and "loading" not in output
    assert target.hget("session", "user") == "1" and target.hget("fields", "a") == "1"
    # Without an importer, keys expire as usual.
    assert not target.exists("dropped")
    source.set("brief", 1, px=3000)
    follow(url(server), [node]).wait_for("caught up").stop()
    assert source.persist("brief")
    wait_until(lambda: target.dbsize() == 3, "the key is removed")
    assert "loading a new snapshot" in follow(url(server), [node]).wait_for("loading").wait_for("caught up").stop()
    assert target.get("brief") == "1"


def test_the_position_survives_a_restart_and_stays_out_of_backups(make_redis, make_node, follow, tmp_path):
    node = make_node(redis__bind_port=free_port()).start()
    server = make_redis(*OPTIONS)
    source = server.client()
    follower = follow(url(server), [node]).wait_for("caught up")
    with load(source, node.client()):
        arrives(source, node.client())
        assert node.client().save()
        node.kill()
        arrives(source, node.start().client())
    follower.stop()
    assert source.info("stats")["sync_full"] == 1
    assert_same(source, node.client(decode_responses=False))
    done = run("export", "backup.rdb", "--json", "--address", "{}:{}".format(*node.redis_address), cwd=tmp_path)
    assert (done.returncode, json.loads(done.stdout)["keys"]) == (0, source.dbsize())
    assert "APPLY" not in node.log_text(last=10_000)


def test_a_second_importer_fences_the_first(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    source = server.client()
    with load(source, node.client()):
        zombie = follow(url(server), [node]).wait_for("caught up")
        zombie.process.send_signal(signal.SIGSTOP)
        second = follow(url(server), [node]).wait_for("caught up")
        zombie.process.send_signal(signal.SIGCONT)
        assert "another importer took over" in zombie.wait(1)
    second.stop()
    assert_same(source, node.client(decode_responses=False))


def test_a_full_resync_deletes_only_what_the_import_wrote(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    source, target = server.client(), node.client()
    source.mset({"kept": 1, "deleted": 1})
    target.set("own", 1)
    assert "--flush" in imports(url(server), node, "--follow", code=1)
    assert target.keys() == ["own"] and source.info("stats")["sync_full"] == 0
    target.delete("own")

    def lose_the_backlog():
        source.execute_command("DEBUG", "CHANGE-REPL-ID")
        source.execute_command("CLIENT", "KILL", "TYPE", "replica")

    follow(url(server), [node]).wait_for("caught up").kill()
    source.delete("deleted")
    lose_the_backlog()
    follower = follow(url(server), [node]).wait_for("caught up")
    assert target.keys() == ["kept"]
    target.set("own", 1)
    lose_the_backlog()
    assert "--flush" in follower.wait(1)
    assert target.get("own") == "1"
    follow(url(server), [node], "--flush", "--force").wait_for("caught up").stop()
    assert target.keys() == ["kept"]

    # Another source is merged only on request, and a flush of the target starts over.
    other = make_redis(*OPTIONS)
    other.client().set("other", 1)
    assert "--replace" in imports(url(other), node, "--follow", code=1)
    follow(url(other), [node], "--replace").wait_for("caught up").stop()
    assert sorted(target.keys()) == ["kept", "other"]
    target.flushall()
    follow(url(other), [node]).wait_for("caught up").stop()
    assert target.keys() == ["other"]


@pytest.mark.parametrize("options", [[], ["--replace"], ["--flush"]], ids=str)
def test_following_again_after_the_cut_over_is_refused(make_redis, node, follow, options):
    server = make_redis(*OPTIONS)
    source, target = server.client(), node.client()
    source.set("session", "old")
    if options:
        target.set("own", 1)
    # A pause without other writes is no cut-over.
    for _ in range(2):
        follow(url(server), [node], *options).wait_for("caught up").stop()
    target.set("session", "new")
    source.delete("session")
    refusal = imports(url(server), node, "--follow", *options, code=1)
    assert "since this import ended" in refusal and "--flush" not in refusal
    assert target.get("session") == "new"
    assert run("shard", "resize", 3, "--address", "{}:{}".format(*node.redis_address), cwd=node.folder).returncode == 0
    for address in url(server), url(server).replace("127.0.0.1", "localhost"):
        refusal = imports(address, node, "--follow", *options, code=1)
        assert "since this import ended" in refusal and "--flush" not in refusal
    assert target.get("session") == "new"


def test_a_cut_over_is_noticed_after_the_importer_was_killed(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    source, target = server.client(), node.client()
    source.set("session", "old")
    follow(url(server), [node]).wait_for("caught up").kill()
    wait_until(lambda: len(target.client_list()) == 1, "its last batch has ended")
    target.mset({"session": "new", "own": 1})
    source.delete("session")
    assert "since this import ended" in imports(url(server), node, "--follow", code=1)
    assert target.get("session") == "new"
    assert "counted): 1 (session)" in follow(url(server), [node], "--force").wait_for("caught up").stop(3)
    assert target.keys() == ["own"]


def test_an_importer_that_dies_during_the_snapshot_starts_over(make_redis, node, follow):
    server = make_redis(*OPTIONS, "--client-output-buffer-limit", "replica 2mb 2mb 0", "--repl-backlog-size", "1mb")
    source, target = server.client(), node.client()
    source.execute_command("DEBUG", "POPULATE", 20_000)
    target.config_set("maxmemory", "1mb")
    follower = follow(url(server), [node]).wait_for("waiting for the target: OOM")
    # The stream is read meanwhile, so the source does not drop its replica.
    for _ in range(30):
        source.set("large", "x" * 200_000)
        wait_until(lambda: int(source.client_list("replica")[0]["omem"]) < 1 << 20, "it reads")
    assert source.info("stats")["sync_full"] == source.info()["connected_slaves"] == 1
    follower.kill()
    assert 0 < target.dbsize() < 20_000
    source.pipeline().flushall().set("only", 1).execute()
    target.config_set("maxmemory", 0)
    follow(url(server), [node]).wait_for("caught up").stop()
    assert target.keys() == ["only"]


def test_a_failover_of_the_source_needs_no_snapshot(make_redis, node, follow):
    old = make_redis(*OPTIONS)
    new = make_redis(*OPTIONS, "--replicaof", "127.0.0.1", str(old.port))
    wait_until(lambda: new.client().info()["master_link_status"] == "up", "the replica is attached")
    follower = follow(url(old), [node]).wait_for("caught up")
    assert old.client(db=3).pipeline(transaction=False).incr("n").execute_command("WAIT", 2, 60_000).execute() == [1, 2]
    old.client().shutdown()
    assert "since the source became unreachable" in follower.wait_for("lost the source").stop(3)
    new.client().execute_command("REPLICAOF", "NO", "ONE")
    new.client(db=3).incr("n")
    assert "resuming" in follow(url(new), [node]).wait_for("caught up").stop()
    assert node.client(db=3).get("n") == "2" and new.client().info("stats")["sync_full"] == 0


def test_a_replica_that_has_lost_its_master_is_not_a_complete_source(make_redis, node, follow):
    master = make_redis(*OPTIONS)
    replica = make_redis(*OPTIONS, "--replicaof", "127.0.0.1", str(master.port))
    wait_until(lambda: replica.client().info()["master_link_status"] == "up", "the replica is attached")
    follower = follow(url(replica), [node]).wait_for("caught up")
    master.client().shutdown()
    wait_until(lambda: replica.client().info()["master_link_status"] == "down", "the replica has noticed")
    assert "lost its master" in follower.stop(3)


def test_shards_that_are_a_batch_apart_resume(make_redis, make_node, follow):
    node = make_node(cluster__shards=4).start()
    server = make_redis(*OPTIONS)
    source, target = server.client(), node.client(decode_responses=False)
    fill(source, 1000)
    follower = follow(url(server), [node]).wait_for("caught up")
    assert "several shards" in follower.output()
    # Only the shard of this key refuses the batch.
    target.set("own", 1)
    transaction = source.pipeline().flushdb().mset({f"k{n}": n for n in range(20)}).delete("k1", "k2", "k3")
    for n in range(20):
        # The flush does not hide it if a shard repeats the second command.
        transaction.incr(f"k{n}").select(1).incr(f"once{n}").select(0)
    transaction.execute()
    assert "--flush" in follower.wait(1)
    for n in range(20):
        source.incr(f"k{n}")
    follower = follow(url(server), [node], "--flush", "--force").wait_for("caught up")
    assert "resuming" in follower.output()
    assert node.client(db=1).mget(f"once{n}" for n in range(20)) == ["1"] * 20
    assert_same(source, target)
    follower.kill()
    # Only one shard would refuse this one too, and the others must not apply their parts.
    target.set("own", 1)
    source.pipeline().flushall().set("a", 1).rename("a", "b").execute()
    assert "--flush" in follow(url(server), [node], "--force").wait(1)
    # `assert_same` writes and deletes the key "copy" on the source, and the follower may have stopped in between.
    assert set(target.keys()) - {b"copy"} == {b"own", *(b"k%d" % n for n in range(20))}
    follow(url(server), [node], "--flush", "--force").wait_for("caught up")
    assert_same(source, target)


@full_only
def test_data_that_flows_between_shards_is_followed_through_kills(make_redis, make_cluster, follow):
    cluster, server = make_cluster(3, cluster__shards=4).start(), make_redis(*OPTIONS)
    source, target = server.client(), cluster.nodes[0].client(decode_responses=False)
    source.rpush("a", *range(100))
    stop = threading.Event()

    def move():
        for number in rounds(target, stop):
            pipeline = source.pipeline(transaction=number % 2 == 0)
            pipeline.lmove("a", "b").lmove("b", "c").lmove("c", "a").incr("counter")
            pipeline.set("new", number, ex=1000).rename("new", f"old:{number % 10}")
            pipeline.sadd("s", number % 50).smove("s", "t", number % 50).sunionstore("u", "s", "t")
            pipeline.zadd("z", {number % 20: number}).copy("z", "y", replace=True).lmove("a", "b").lmove("b", "a", "RIGHT")
            pipeline.execute()

    with ThreadPoolExecutor(1) as pool:
        moving = pool.submit(move)
        try:
            for victim in cluster.nodes[1:]:
                follower = follow(url(server), cluster.nodes).wait_for("caught up")
                victim.kill()
                arrives(source, cluster.wait_until_led().nodes[0].client())
                for _ in range(20):
                    assert sum(target.pipeline().llen("a").llen("b").llen("c").execute()) == 100
                follower.kill()
                victim.start()
        finally:
            stop.set()
        moving.result()
    # By the target's clock, it has expired before it is renamed and extended.
    source.pipeline().set("a:short", 1, px=100).rename("a:short", "b:short").pexpire("b:short", 1_000_000).execute()
    source.set("clock", 1, px=100)
    wait_until(lambda: not source.exists("clock"), "that time has passed")
    follower = follow(url(server), cluster.nodes).wait_for("caught up")
    assert_same(source, target)
    assert "not imported" not in follower.stop(0)


def test_a_batch_that_moves_too_much_between_shards_is_split(make_redis, make_node, follow):
    server, node = make_redis(*OPTIONS), make_node(cluster__shards=2).start()
    source, target = server.client(), node.client(decode_responses=False)
    value, copies = random.randbytes(4 << 20), [f"{{b}}copy:{number}" for number in range(60)]
    source.pipeline().set("{a}large", value).rpush("{a}list", 1, 2).execute()
    follower = follow(url(server), [node]).wait_for("caught up")
    transaction = source.pipeline().incr("counter")
    for key in copies:
        transaction.copy("{a}large", key)
    transaction.lmove("{a}list", "{b}list").execute()
    follower.stop()
    assert target.exists(*copies) == 60 and target.get(copies[-1]) == value
    assert "resuming" in follow(url(server), [node]).wait_for("caught up").stop()
    assert (target.get("counter"), target.lrange("{b}list", 0, -1)) == (b"1", [b"1"])


def test_a_redis_cluster_is_followed(make_redis, node, follow):
    buses = [free_port() for _ in range(3)]
    options = [*OPTIONS, "--cluster-enabled", "yes", "--cluster-port"]
    servers = [make_redis(*options, str(bus)) for bus in buses]
    first, second, spare = clients = [server.client() for server in servers]
    first.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 8000)
    second.execute_command("CLUSTER", "ADDSLOTSRANGE", 8001, 16383)
    for number, client in enumerate(clients):
        client.execute_command("CLUSTER", "MEET", "127.0.0.1", servers[number - 1].port, buses[number - 1])
    wait_until(lambda: all(b"state:ok" in each.execute_command("CLUSTER", "INFO") for each in clients), "it is up", 60)
    spare.execute_command("CLUSTER", "REPLICATE", second.execute_command("CLUSTER", "MYID"))
    wait_until(lambda: spare.info()["master_link_status"] == "up", "the replica is attached")
    wait_until(lambda: b"slave" in second.execute_command("CLUSTER", "NODES"), "the replica is known")
    first.set("{b}old", 1)
    second.set("{a}old", 1)
    follower = follow(url(servers[0]), [node], "--verify").wait_for("are equal")
    target = node.client()
    first.flushall()
    first.incr("{b}new")
    assert second.pipeline(transaction=False).incr("{a}new").execute_command("WAIT", 2, 60_000).execute() == [1, 2]
    servers[1].kill()
    spare.execute_command("CLUSTER", "FAILOVER", "TAKEOVER")
    wait_until(lambda: spare.info()["role"] == "master", "the replica is promoted")
    spare.incr("{a}new")
    wait_until(lambda: target.mget("{a}new", "{b}new") == ["2", "1"], "both streams arrive", 60)
    assert sorted(target.keys()) == ["{a}new", "{a}old", "{b}new"]

    # One primary alone is loaded again.
    first.execute_command("DEBUG", "CHANGE-REPL-ID")
    first.pipeline(transaction=False).execute_command("CLIENT", "KILL", "TYPE", "replica").delete("{b}new").execute()
    follower.wait_for("loading a snapshot", times=3)
    wait_until(lambda: sorted(target.keys()) == ["{a}new", "{a}old"], "the deleted key is gone")
    spare.execute_command("CLUSTER", "SETSLOT", 5, "NODE", spare.execute_command("CLUSTER", "MYID"))
    assert "moving slots" in follower.wait(1)


def test_one_database_is_followed(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    zero, one = server.client(), server.client(db=1)
    zero.set("other", 1)
    one.set("flushed", 1)
    node.client().set("own", 1)
    follower = follow(url(server) + "/1", [node]).wait_for("caught up")
    zero.flushall()
    zero.set("other", 2)
    one.mset({"stays": 1, "leaves": 1})
    one.move("leaves", 0)
    follower.stop()
    assert (node.client().keys(), node.client(db=1).keys()) == (["own"], ["stays"])


def test_a_source_that_forbids_psync(make_redis, node):
    renamed = make_redis("--rename-command", "PSYNC", "")
    restricted = make_redis("--user", "default", "on", "nopass", "~*", "+@all", "-@admin")
    for server in renamed, restricted:
        output = imports(url(server), node, "--follow", code=1)
        assert "the source failed" in output and "does not allow replication" in output and "without --follow" in output
    target = node.client()
    target.execute_command("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "&*", "+@all")
    output = imports(url(renamed), node, "--follow", "--user", "app", "--password", "pw", code=1)
    assert "the target failed" in output and "NOPERM" in output


def test_verify_finds_each_kind_of_difference(make_redis, node):
    server = make_redis(version="redis-8.8")
    source, target = server.client(), node.client()
    fill(source, 1000)
    source.execute_command("HSETEX", "fields", "EX", 900, "FIELDS", 1, "a", 1)
    source.function_load(LIBRARY.format("mine"))
    imports(url(server), node)
    sources = url(server), server.save()
    for each in sources:
        assert "are equal" in imports(each, node, "--verify")
    target.delete("key:1")
    target.lset("large list", 77, "changed")
    target.expire("expires", 4000)
    target.execute_command("HPERSIST", "fields", "FIELDS", 1, "a")
    target.xack("stream", "group", "1-1")
    target.function_flush()
    node.client(db=9).set("extra", 1)
    for each in sources:
        result = json.loads(imports(each, node, "--verify", "--json", code=3).splitlines()[0])["verify"]
        assert {found["reason"]: (found["count"], found["examples"]) for found in result["differences"]} == {
            "missing in the target": (1, ["key:1"]),
            "different values": (1, ["large list"]),
            "different TTLs": (1, ["expires"]),
            "different TTLs of hash fields": (1, ["fields"]),
            "different consumer groups": (1, ["stream"]),
            "missing or different function libraries": (1, ["mine"]),
            "only in the target": (1, ["extra"] if each == sources[0] else []),
        }
    assert not target.exists("key:1"), "--verify does not write"
