"""Whether a migration may cut over: what `caught up`, the cluster's status and the exit code show."""

import json
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from support.erasure import holders, rewrite
from support.importing import imports, url
from support.node import run
from support.resp import Closed, Connection, ReplyError, command
from support.search_files import RECORDED
from support.waiting import wait_until
from support.web import metrics
from test_import_accounting import answering, dump, millis, text
from test_import_follow import LIBRARY, OPTIONS, arrives


def report_in(output):
    return json.loads(next(line for line in output.splitlines() if line.startswith("{")))


def not_taken(output):
    return {name: it["reason"] for it in report_in(output)["not_taken"] for name in it["examples"]}


def encoded(reply):
    if isinstance(reply, list):
        return b"*%d\r\n" % len(reply) + b"".join(map(encoded, reply))
    if isinstance(reply, bytes):
        return b"$%d\r\n%s\r\n" % (len(reply), reply)
    prefix = {str: "+", int: ":", ReplyError: "-"}
    return b"$-1\r\n" if reply is None else f"{prefix[type(reply)]}{reply}\r\n".encode()


@contextmanager
def posing(node, snapshot, stream=b"", **replies):
    """Yields the URL of a stand-in for a KeyDB or a Redis with modules. It replicates these bytes, and the node answers the rest."""
    sections = {"replication": b"master_repl_offset:%d" % len(stream), "piccolo": b"", "persistence": b""} | replies

    class Source(socketserver.BaseRequestHandler):
        def handle(self):
            client = Connection.__new__(Connection)
            client.socket, client.buffer = self.request, bytearray()
            with node.connect() as upstream, suppress(Closed, ConnectionError):
                while words := client.reply():
                    if words[0] == b"PSYNC":
                        self.request.sendall(b"+FULLRESYNC %s 0\r\n$%d\r\n" % (b"a" * 40, len(snapshot)) + snapshot + stream)
                    elif words[0] == b"REPLCONF":
                        self.request.sendall(b"" if words[1] == b"ACK" else b"+OK\r\n")
                    elif words[0] == b"INFO" and words[1].decode() in sections:
                        self.request.sendall(encoded(sections[words[1].decode()]))
                    else:
                        upstream.send(command(*words))
                        self.request.sendall(encoded(upstream.reply()))

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Source) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield "redis://{}:{}".format(*server.server_address)
        finally:
            server.shutdown()


@pytest.mark.parametrize("shards", [1, 4])
def test_keys_that_a_client_writes_at_the_target_are_named(make_redis, make_node, follow, shards):
    server, node = make_redis(*OPTIONS), make_node(cluster__shards=shards).start()
    source, target = server.client(), node.client()
    source.mset({"balance": 100, "deleted": 1, "read": 1})
    follower = follow(url(server), [node], "--verify", "--json").wait_for("are equal")
    for _ in range(3):
        target.pipeline().incr("own").copy("read", "copy", replace=True).delete("copy").execute()
        arrives(source, target)
    assert follower.stop() and target.get("own") == "3"

    target.flushall()
    follower = follow(url(server), [node], "--verify", "--json").wait_for("are equal")
    target.pipeline().decrby("balance", 30).delete("deleted").set("later", 5).set("own", 1).execute()
    source.pipeline().incrby("balance", 5).incr("later").execute()
    output = follower.stop(3)
    assert set(not_taken(output)) == {"balance", "deleted", "later"}
    assert report_in(output)["verify"]["equal"] is False

    target.flushall()
    follower = follow(url(server), [node], "--json").wait_for("caught up")
    target.sadd("a", 1)
    # With four shards, the keys are in two of them.
    source.pipeline().sadd("b", 2).sunionstore("b", "a", "b").execute()
    assert set(not_taken(follower.stop(3))) == {"a"}


def test_libraries_that_a_client_changes_at_the_target_are_named(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    source, target = server.client(), node.client()
    for name in ("kept", "deleted", "replaced", "dropped"):
        source.function_load(LIBRARY.format(name))
    follower = follow(url(server), [node], "--verify", "--json").wait_for("are equal")
    source.function_delete("dropped")
    source.function_load(LIBRARY.format("kept") + " -- newer", replace=True)
    target.function_load(LIBRARY.format("own"))
    target.function_load(LIBRARY.format("replaced") + " -- newer", replace=True)
    target.function_delete("deleted")
    output = follower.stop(3)
    assert set(not_taken(output)) == {"deleted", "replaced"}
    assert report_in(output)["verify"]["equal"] is False


@pytest.mark.parametrize("shards", [1, 4])
def test_a_flush_lets_a_killed_import_start_over(make_redis, make_node, follow, shards):
    server, node = make_redis(*OPTIONS), make_node(cluster__shards=shards).start()
    server.client().set("imported", 1)
    follow(url(server), [node]).wait_for("caught up").kill()
    node.client().mset({f"own:{number}": 1 for number in range(20)})
    node.client().flushall()
    follow(url(server), [node]).wait_for("caught up").stop()
    assert node.client().keys() == ["imported"]


def test_a_key_that_a_client_deletes_between_two_runs_is_named(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    server.client().mset({"deleted": 1, "kept": 1})
    follow(url(server), [node]).wait_for("caught up").stop()
    node.client().delete("deleted")
    assert node.client().save()
    node.kill()
    output = follow(url(server), [node.start()], "--json").wait_for("caught up").stop(3)
    assert set(not_taken(output)) == {"deleted"}


def test_an_erasure_covers_the_keys_that_an_import_would_name(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    server.client().set("user:alice@example.com", 1)
    follow(url(server), [node]).wait_for("caught up").stop(0)
    node.client().delete("user:alice@example.com")
    assert rewrite(node.client())["aof_last_bgrewrite_status"] == "ok"
    assert holders([node], b"alice@example.com") == []


def test_caught_up_follows_the_writes_that_arrive_while_it_catches_up(make_redis, node, follow):
    server = make_redis(*OPTIONS)
    source, target = server.client(), node.client()
    source.set("bursts", 0)
    sizes, late, followers = [10000, 10000, *range(1, 13), 10000], [], []
    total = sum(sizes)

    def before_batch():
        """The source writes the next burst while the snapshot or the last burst is in flight."""
        if followers and "caught up" in followers[0].output():
            late.append(target.get("bursts"))
        elif sizes:
            source.eval("for _ = 1, ARGV[1] do redis.call('INCR', KEYS[1]) end", 1, "bursts", sizes.pop(0))

    with answering(node, [b"APPLY", b"bursts"], before=before_batch) as relay:
        followers.append(follow(url(server), [relay]))
        followers[0].wait_for("caught up").stop()
    assert (late, target.get("bursts")) == ([], str(total))


def test_every_node_shows_the_lag_and_the_silence_of_an_import(make_redis, make_cluster, follow):
    server, cluster = make_redis(*OPTIONS), make_cluster(3, cluster__replicas=1, cluster__shards=2).start()
    server.client().set("key", 1)

    def wait_until_all_show(holds, what):
        for node in cluster.nodes:
            cluster.wait_for(lambda status: holds(status["imports"]), what, node=node)

    def status_text(node):
        return run("status", "--address", "{}:{}".format(*node.redis_address), cwd=node.folder).stdout

    follower = follow(url(server), cluster.nodes).wait_for("caught up")
    wait_until_all_show(lambda now: [(it["name"], it["lag_seconds"]) for it in now] == [("follow", 0)], "it has no lag")
    follower.stop()
    wait_until_all_show(lambda now: now == [], "it has ended")

    follower = follow(url(server), cluster.nodes).wait_for("caught up")
    server.kill()
    wait_until_all_show(lambda now: now and now[0]["lag_seconds"] >= 2, "it lags behind a lost source")
    follower.kill()
    wait_until_all_show(lambda now: now[0]["silence_seconds"] >= 15, "it is silent")
    for node in cluster.nodes:
        assert "WARNING: import follow: last batch " in status_text(node)
        now = metrics(node)
        assert now['piccolo_import_silence_seconds{import="follow"}'] >= 15
        assert now['piccolo_import_lag_seconds{import="follow"}'] >= 2
    cluster.nodes[0].client().flushall()
    wait_until_all_show(lambda now: now == [], "its keys are gone")


def test_a_copy_of_a_source_that_takes_writes_is_incomplete(make_redis, node):
    server = make_redis(*OPTIONS)
    source, has_ended = server.client(), threading.Event()
    source.mset({f"account:{number}": 100 for number in range(20_000)})

    def write():
        while not has_ended.is_set():
            source.incr("account:1")

    with ThreadPoolExecutor(1) as pool:
        pool.submit(write)
        try:
            [reason] = not_taken(imports(url(server), node, "--json", code=3)).values()
        finally:
            has_ended.set()
    assert "stop its writers" in reason
    imports(url(server), node, "--replace")


def test_a_source_that_has_renamed_acl_may_have_users(make_redis, node):
    server = make_redis(*OPTIONS, "--rename-command", "ACL", "HIDDEN")
    [reason] = not_taken(imports(url(server), node, "--json", code=3)).values()
    assert "ACL LIST" in reason


@pytest.mark.parametrize("follows", [False, True], ids=["copied", "followed"])
def test_acl_users_are_copied_or_named(make_redis, node, follow, follows):
    server = make_redis(*OPTIONS)
    source = server.client()
    source.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+get", "(~log:* +set)")
    source.execute_command("ACL", "SETUSER", "mover", "on", ">pw", "~*", "+@all", "-acl")
    node.client().config_set("requirepass", "own")

    def migrate(*options, code, login=""):
        address, options = url(server).replace("//", f"//{login}"), ("--json", "--password", "own", *options)
        if follows:
            return follow(address, [node], *options).wait_for("caught up").stop(code)
        return imports(address, node, *options, code=code)

    assert set(not_taken(migrate(code=3))) == {"app", "mover"}
    [reason] = not_taken(migrate(code=3, login="mover:pw@")).values()
    assert "ACL LIST" in reason
    migrate("--skip-users", code=0, login="mover:pw@")
    assert report_in(migrate("--users", code=0))["users"] == 2
    migrate(code=0)
    with node.connect() as connection:
        with pytest.raises(ReplyError, match="NOAUTH"):
            connection.call("GET", "app:1")
        connection.call("AUTH", "app", "secret")
        assert (connection.call("GET", "app:1"), connection.call("SET", "log:1", 1)) == (None, "OK")
        with pytest.raises(ReplyError, match="NOPERM"):
            connection.call("SET", "app:1", 1)


@pytest.mark.parametrize("mode", ["copied", "followed", "changed"])
def test_aliases_and_phonetic_fields_come_from_a_snapshot(node, make_node, follow, mode):
    target, file = make_node().start(), RECORDED / "dump.rdb"
    imports(file, node)
    with posing(node, file.read_bytes(), command("FT.CREATE", "documents") * (mode == "changed")) as source:
        if mode == "copied":
            output = imports(source, target, "--json")
        else:
            output = follow(source, [target], "--json").wait_for("caught up").stop()
        assert report_in(output)["search_aliases"] == 1
        assert output.count("reading a snapshot") == (mode != "followed")
        with target.connect() as connection:
            assert connection.call("FT.SEARCH", "current", "@text:appel", "NOCONTENT") == [1, b"d:1"]
        node.client().config_set("search-default-dialect", 2)
        assert set(not_taken(imports(source, target, "--json", code=3))) == {"DEFAULT_DIALECT 2"}


def test_vectors_that_redis_replaces_without_replicating_arrive(make_redis, node, follow):
    server = make_redis(*OPTIONS, version="redis-8.8")
    source, target = server.client(db=2), node.client(db=2)

    def put(client, key, *vector):
        client.execute_command("VADD", key, "VALUES", 2, *vector, "element", "NOQUANT")

    put(source, "loaded", 1, 0)
    source.expire("loaded", 900)
    follow(url(server), [node]).wait_for("caught up").kill()
    put(source, "streamed", 1, 0)
    follower = follow(url(server), [node], "--verify").wait_for("are equal")
    put(target, "own", 1, 0)
    for key in "loaded", "streamed":
        put(source, key, 0, 1)
    follower.stop()
    with node.connect() as connection:
        connection.call("SELECT", 2)
        vectors = [list(map(float, connection.call("VEMB", key, "element"))) for key in ("loaded", "streamed", "own")]
    assert vectors == [[0, 1], [0, 1], [1, 0]] and 0 < target.ttl("loaded") <= 900

    source.execute_command("ACL", "SETUSER", "mover", "on", ">pw", "+psync", "+replconf", "+info", "+ping")
    restricted = url(server).replace("//", "//mover:pw@")
    output = follow(restricted, [node], "--json", "--skip-users").wait_for("caught up").stop(3)
    assert {"loaded", "streamed"} <= set(not_taken(output))


def test_a_replica_lacks_the_vectors_that_its_master_has_replaced(make_redis, node, follow):
    master = make_redis(*OPTIONS, version="redis-8.8")
    master.client().execute_command("VADD", "set", "VALUES", 2, 1, 0, "element")
    replica = make_redis(*OPTIONS, "--replicaof", "127.0.0.1", str(master.port), version="redis-8.8")
    wait_until(lambda: replica.client().info()["master_link_status"] == "up", "the replica is attached")
    assert "no replica receives" in not_taken(follow(url(replica), [node], "--json").wait_for("caught up").stop(3))["set"]


def test_a_bloom_filter_gets_the_defaults_of_its_source(node, make_node, follow):
    target = make_node().start()
    with node.connect() as source, target.connect() as copy:
        source.call("BF.INSERT", "filter", "CAPACITY", 5000, "ERROR", 0.001, "ITEMS", "a")
        with posing(node, dump(head=b"REDIS0011"), command("BF.ADD", "filter", "a")) as address:
            follow(address, [target]).wait_for("caught up").stop()
        assert copy.call("BF.INFO", "filter") == source.call("BF.INFO", "filter")


@pytest.mark.parametrize("seconds", [100, 900])
def test_other_defaults_for_idempotent_streams_are_named(make_redis, node, follow, seconds):
    server = make_redis(*OPTIONS, "--stream-idmp-duration", str(seconds), version="redis-8.8")
    follower = follow(url(server), [node], "--json").wait_for("caught up")
    server.client().execute_command("XADD", "stream", "IDMP", "producer", 1, "*", "a", 1)
    expected = [] if seconds == 100 else ["stream-idmp-duration"]
    assert list(not_taken(follower.stop(3 if expected else 0))) == expected


def test_member_ttls_of_a_running_keydb_are_named(node, make_node):
    node.client().sadd("set", "a")
    members = b"\x02" + text("set") + b"\x01" + text("a") + b"\xfa" + text("keydb-subexpire-key") + text("a")
    members += b"\xfa" + text("keydb-subexpire-when") + text(str(millis(3600)))
    target = make_node().start()
    with posing(node, dump(members, head=b"REDIS0009"), keydb=b"mvcc_depth:0") as source:
        assert "KeyDB" in not_taken(imports(source, target, "--json", code=3))["set"]
        imports(f"{source}/1", target)
