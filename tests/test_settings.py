"""Settings that clients change with CONFIG SET: for all nodes, at once, and for good."""

import contextlib
import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from support.resp import Closed, ReplyError
from support.waiting import wait_until


def config(client, name):
    return client.config_get(name)[name]


def test_what_is_set_on_one_node_holds_on_all_at_once(make_cluster):
    cluster = make_cluster(3, **{"cluster.shards": 3}).start()
    clients = [node.client() for node in cluster.nodes]
    keys = [f"key-{number}" for number in range(12)]
    for turn in range(10):
        for number, client in enumerate(clients):
            entries = 4 + (turn + number) % 2
            name = "set-max-intset-entries"
            assert client.config_set(name, entries, "slowlog-max-len", turn)
            for other in clients:
                assert config(other, name) == str(entries)
                assert config(other, "slowlog-max-len") == str(turn)
            # Every shard goes by it, through whichever node.
            other = clients[(number + 1) % 3]
            for key in keys:
                other.delete(key)
                other.sadd(key, *range(5))
                expected = "intset" if entries == 5 else "hashtable"
                assert other.object("encoding", key) == expected


def test_events_are_heard_on_each_node_as_soon_as_they_are_set(make_cluster):
    cluster = make_cluster(3).start()
    one, two, three = [node.client() for node in cluster.nodes]
    listening = two.pubsub(ignore_subscribe_messages=True)
    listening.psubscribe("__keyevent@0__:*")
    assert listening.get_message(timeout=10) is None
    assert one.config_set("notify-keyspace-events", "KEA")
    three.set("a", 1)
    message = wait_until(lambda: listening.get_message(timeout=1), "the event is heard")
    assert (message["channel"], message["data"]) == ("__keyevent@0__:set", "a")


@pytest.mark.parametrize("size", [1, 3])
def test_a_password_holds_from_the_first_moment_of_a_restart(make_cluster, size):
    cluster = make_cluster(size).start()
    client = cluster.nodes[0].client()
    client.set("secret", "42")
    client.config_set("requirepass", "hidden")
    for node in cluster.nodes:
        kept = node.folder / "data"
        wait_until(lambda: any(b"requirepass" in path.read_bytes() for path in kept.rglob("map")), "the node keeps it")
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.spawn()
    waiting = set(cluster.nodes)

    def all_serve():
        for node in cluster.nodes:
            try:
                with node.connect(timeout=5) as connection:
                    with pytest.raises(ReplyError, match="NOAUTH"):
                        connection.call("GET", "secret")
                    connection.call("AUTH", "hidden")
                    assert connection.call("GET", "secret") == b"42"
                    waiting.discard(node)
            except (OSError, Closed, ReplyError):
                # It does not listen, or has no leader, yet.
                pass
        return not waiting

    wait_until(all_serve, "all serve again, and only who has the password", 30)


def test_settings_are_kept_and_those_who_join_later_have_them(make_cluster):
    cluster = make_cluster(4, founders=3)
    late = cluster.nodes.pop()
    cluster.start()
    password = "a word that nobody else uses"
    first = cluster.nodes[0].client()
    assert first.config_set("hash-max-listpack-entries", 3, "requirepass", password, "timeout", 77)
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.spawn()
    cluster.nodes.append(late)
    late.settings["redis.password"] = password
    late.spawn()
    for node in cluster.nodes:
        client = node.client(password=password)

        def holds():
            try:
                return config(client, "timeout") == "77" and client.hset("h", mapping=dict.fromkeys("abcd", 1)) >= 0
            except redis.RedisError:
                return False

        wait_until(holds, f"{cluster.name(node)} goes by what was set", 30)
        assert client.object("encoding", "h") == "hashtable"
        assert config(client, "requirepass") == "(hidden)"
        with pytest.raises(redis.AuthenticationError):
            node.client(password=None).ping()
    for node in cluster.nodes:
        assert password not in node.log_path.read_text()
        for path in node.data.rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # A running node deletes files.
                assert not path.is_file() or password.encode() not in path.read_bytes(), path


def test_a_cluster_that_cannot_decide_changes_nothing(make_cluster):
    cluster = make_cluster(3, **{"cluster.patience_ms": 500}).start()
    left, *others = cluster.nodes
    client = left.client()
    for node in others:
        node.kill()
    with pytest.raises(redis.RedisError, match="nothing was done|UNCERTAIN"):
        client.config_set("timeout", 5)
    assert config(client, "timeout") == "0"


def test_concurrent_changes_of_users_hold_on_all_nodes_at_once(make_cluster):
    cluster = make_cluster(3).start()

    def add_users(node):
        own, others = node.client(), [other.client() for other in cluster.others(node)]
        for number in range(100):
            name = f"{cluster.name(node)}-{number}"
            own.execute_command("ACL", "SETUSER", name, "on")
            assert all(other.acl_getuser(name) for other in others)
            if number % 2:
                assert own.acl_deluser(name) == 1
                assert not any(other.acl_getuser(name) for other in others)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(add_users, cluster.nodes))
    lists = [node.client().acl_list() for node in cluster.nodes]
    assert len(lists[0]) == 151 and lists[0] == lists[1] == lists[2]


@pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="needs Linux's table of sockets")
@pytest.mark.parametrize(("seconds", "expected"), [(1000, 1000), (2**31 - 1, 32_767), (0, 0)])
def test_tcp_keepalive_applies_to_new_connections(node, seconds, expected):
    node.client().config_set("tcp-keepalive", seconds)
    client = node.client()
    info = client.client_info()
    ports = [int(info[end].rpartition(":")[2]) for end in ("laddr", "addr")]

    def has_timer():
        for row in map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:]):
            if [int(end[-4:], 16) for end in row[1:3]] == ports:
                kind, ticks = (int(part, 16) for part in row[5].split(":"))
                # Kind 1 is the timer of a reply that is not acknowledged yet.
                return kind == (2 if expected else 0) and expected - 100 < ticks / os.sysconf("SC_CLK_TCK") <= expected
        return False

    wait_until(has_timer, f"the first probe is due in {expected} s")


def test_stale_reads_can_be_forbidden(make_cluster):
    cluster = make_cluster(3).start()
    last = cluster.others(cluster.leader())[0]
    with last.connect() as before, last.connect() as after:
        assert before.call("SET", "key", "value") == "OK"
        assert before.call("READONLY") == "OK"
        assert after.call("CONFIG", "SET", "replica-serve-stale-data", "no") == "OK"
        assert after.call("READONLY") == "OK"
        assert before.call("GET", "key") == after.call("GET", "key") == b"value"
        assert b" flags=r " in before.call("CLIENT", "INFO")
        for node in cluster.others(last):
            node.kill()
        for connection in before, after:
            with pytest.raises(ReplyError, match=r"CLUSTERDOWN|TRYAGAIN"):
                connection.call("GET", "key")


@pytest.mark.parametrize("data", [[], [("INCR", "n")]], ids=["alone", "with data"])
def test_changes_in_a_transaction_apply_in_order_and_reply_with_their_outcome(node, data):
    steps = [
        (("CONFIG", "SET", "timeout", 700), "OK"),
        (("CONFIG", "GET", "timeout"), [b"timeout", b"700"]),
        (("ACL", "SETUSER", "gone", "on", "nopass"), "OK"),
        (("PUBLISH", "channel", "news"), 0),
        *((words, 1) for words in data),
        (("ACL", "DELUSER", "gone"), 1),
        (("ACL", "USERS"), [b"default"]),
    ]
    with node.connect() as connection:
        connection.call("MULTI")
        for words, _ in steps:
            connection.call(*words)
        assert connection.call("EXEC") == [reply for _, reply in steps]

        for words in ("MULTI",), ("ACL", "SETUSER", "large", "~" + "x" * (1 << 20)), *data:
            connection.call(*words)
        refusal, *others = connection.call("EXEC")
        assert isinstance(refusal, ReplyError) and others == [2] * len(data)
        assert connection.call("ACL", "USERS") == [b"default"]


def test_the_voters_are_not_reduced_below_min_replicas_to_write(make_cluster):
    cluster = make_cluster(3).start()
    for node in cluster.nodes:
        with node.connect() as connection:
            connection.call("CONFIG", "SET", "min-replicas-to-write", 1)
            for words in ("REPLICAS", 1), ("NODE", "REMOVE", "n3"):
                with pytest.raises(ReplyError, match="min-replicas-to-write is 1"):
                    connection.call("PICCOLO", *words)
            connection.call("CONFIG", "SET", "min-replicas-to-write", 0)
    with cluster.nodes[0].connect() as connection:
        assert json.loads(connection.call("PICCOLO", "REPLICAS", 1))["replicas"] == 1


@pytest.mark.parametrize(("size", "followers"), [(1, 0), (3, 1)])
def test_protections_that_do_not_exist_are_refused(make_cluster, size, followers):
    cluster = make_cluster(size).start()
    client = cluster.nodes[-1].client()
    assert client.config_set("min-replicas-to-write", followers)
    for name, value in [("min-slaves-to-write", followers + 1), ("aof-load-truncated", "no"), ("oom-score-adj", "yes")]:
        before = config(client, name)
        with pytest.raises(redis.ResponseError, match=f"CONFIG SET failed .*{name}"):
            client.config_set(name, value)
        assert config(client, name) == before
    assert not any("has no effect" in warning for warning in cluster.status()["warnings"])
