"""The Redis Cluster protocol on `redis.cluster_port`: its replies, cluster clients, and Redis's tools."""

import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
from redis.crc import key_slot

from support.node import binary, environment, free_port
from support.resp import Connection, ReplyError, command
from support.sizes import FULL
from support.waiting import wait_until
from support.web import local_keys

PROGRAMS = Path(__file__).parent / "programs"
LIBRARIES = ["redis-py", "ioredis", "node-redis", "redis-rs", *["ioredis5"] * FULL]
KEYS = [f"key:{number}".encode() for number in range(300)]
# A key of each of three shards.
TAGS = ["b", "c", "a"]
SECONDS = 90


def port(node):
    return node.settings["redis.cluster_port"]


def connect(node):
    return Connection(("127.0.0.1", port(node)))


def call(node, *words):
    """The reply on the cluster port; an error as its text."""
    with connect(node) as connection:
        connection.send(command(*words))
        reply = connection.reply()
        return str(reply) if isinstance(reply, ReplyError) else reply


def with_ports(cluster):
    for node in cluster.nodes:
        node.settings["redis.cluster_port"] = free_port()
    return cluster


def slots_for_a_library(node):
    with connect(node) as connection:
        connection.send(command("CLIENT", "SETINFO", "lib-name", "test") + command("CLUSTER", "SLOTS"))
        return [connection.reply(), connection.reply()][1]


def agreed_slots(nodes):
    """The reply to CLUSTER SLOTS, if these nodes give the same one and it lists them all."""
    first, *others = [slots_for_a_library(node) for node in nodes]
    if isinstance(first, ReplyError) or any(other != first for other in others):
        return None
    return first if {node[1] for entry in first for node in entry[2:]} == set(map(port, nodes)) else None


def wait_until_leaders_are_primaries(cluster):
    """For three shards. Returns the leader of each."""

    def look():
        leaders = [cluster.leader(shard) for shard in range(3)]
        slots = agreed_slots(cluster.running()) or []
        primaries = [entry[2][1] for tag in TAGS for entry in slots if entry[0] <= key_slot(tag.encode()) <= entry[1]]
        if primaries != [port(leader) for leader in leaders]:
            return None
        # A node can list the leader as a stand-in before it has heard of the election, and forwards until then.
        others = [
            (tag, node)
            for tag, leader in zip(TAGS, leaders, strict=True)
            for node in cluster.running()
            if node is not leader
        ]
        return all(str(call(node, "EXISTS", tag)).startswith("MOVED") for tag, node in others) and leaders

    return wait_until(look, "each leader is the primary of its shard", SECONDS, 0.05)


def set_drained(cluster, node, is_drained):
    """Takes a node's leadership away, or gives it one again; the balancer would undo SHARD LEAD. Returns the leaders."""
    with node.connect() as connection:
        connection.call("PICCOLO", "NODE", "DRAIN" if is_drained else "UNDRAIN", cluster.name(node))

    def look():
        leaders = wait_until_leaders_are_primaries(cluster)
        return (node in leaders) != is_drained and leaders

    return wait_until(look, "the leader has changed", SECONDS)


def fill(node):
    with node.connect() as connection:
        connection.call("MSET", *[word for key in KEYS for word in (key, key)])


def scan(node, cursor=b"0"):
    keys = []
    while True:
        cursor, page = call(node, "SCAN", cursor, "COUNT", 20)
        keys += page
        if cursor == b"0":
            return keys


def output(*words, **env):
    ended = subprocess.run(
        list(map(str, words)), env=environment(**env), capture_output=True, text=True, timeout=SECONDS, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.fixture
def cluster(make_cluster):
    """Three nodes, each the primary of one shard."""
    cluster = with_ports(make_cluster(3, cluster__shards=3)).start().wait_until_balanced()
    wait_until_leaders_are_primaries(cluster)
    return cluster


@pytest.mark.quick
def test_only_the_cluster_port_is_a_cluster_and_it_needs_the_password(make_node):
    node = make_node(redis__cluster_port=free_port(), redis__password="secret").start()
    with node.connect() as ordinary:
        assert ordinary.call("HELLO", 3)["mode"] == b"standalone"
        with pytest.raises(ReplyError, match="cluster support disabled"):
            ordinary.call("CLUSTER", "SLOTS")
        ordinary.call("MSET", *[word for number in range(300) for word in (f"{{a}}{number}", 1)], "b", 1, "x", 1)
        ordinary.call("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+get", "+cluster|slots")
        run_id = re.search(rb"run_id:(\w+)", ordinary.call("INFO"))[1]
    assert call(node, "CLUSTER", "SLOTS").startswith("NOAUTH")

    with connect(node) as client:
        hello = client.call("HELLO", 3, "AUTH", "default", "secret")
        assert (hello["mode"], hello["role"]) == (b"cluster", b"master")
        assert {b"redis_mode:cluster", b"cluster_enabled:1"} <= set(client.call("INFO").split())
        assert {b"cluster_state:ok", b"cluster_size:1"} <= set(client.call("CLUSTER", "INFO").split())
        assert client.call("CLUSTER", "SLOTS") == [[0, 16383, [b"127.0.0.1", port(node), run_id, {}]]]
        assert client.call("CLUSTER", "MYID") == client.call("CLUSTER", "MYSHARDID") == run_id
        assert client.call("CLUSTER", "REPLICAS", run_id) == client.call("CLUSTER", "LINKS") == []
        assert client.call("ASKING") == "OK"
        slot = client.call("CLUSTER", "KEYSLOT", "{a}7")
        assert slot == key_slot(b"a")
        assert [client.call("CLUSTER", "COUNTKEYSINSLOT", it) for it in (slot - 1, slot)] == [0, 300]
        for limit, expected in [(0, 0), (20, 20), (1000, 300)]:
            keys = client.call("CLUSTER", "GETKEYSINSLOT", slot, limit)
            assert len(keys) == len({key for key in keys if key.startswith(b"{a}")}) == expected
        for words, error in [
            (["CLUSTER", "COUNTKEYSINSLOT", 16384], "Invalid slot"),
            (["CLUSTER", "GETKEYSINSLOT", 0, -1], "Invalid slot or number"),
            (["CLUSTER", "REPLICAS", "nobody"], "Unknown node"),
            (["SCAN", "x"], "invalid cursor"),
            (["SCAN", 0, "COUNT", 0], "syntax error"),
        ]:
            with pytest.raises(ReplyError, match=error):
                client.call(*words)
        client.call("AUTH", "reader", "pw")
        for words in [["SCAN", 0], ["CLUSTER", "GETKEYSINSLOT", slot, 1]]:
            with pytest.raises(ReplyError, match="NOPERM"):
                client.call(*words)


@pytest.mark.quick
def test_redirects_follow_the_leaders_and_keep_the_order(cluster):
    first, second, third = wait_until_leaders_are_primaries(cluster)
    moved = f"MOVED {key_slot(b'c')} 127.0.0.1:{port(second)}"
    assert call(first, "SET", "c", 1) == call(third, "GET", "c") == moved
    assert call(first, "MSET", "b", 1, "c", 2, "a", 3) == "OK"

    def pipeline(*lines):
        with connect(first) as client:
            client.send(b"".join(command(*line.split()) for line in lines))
            return [str(it).split()[0] if isinstance(it, ReplyError) else it for it in (client.reply() for _ in lines)]

    assert pipeline("INCR b", "GET a", "INCR b", "DBSIZE", "GET b") == [2, "MOVED", 3, 1, b"3"]
    assert pipeline("WATCH c", "GET c", "MULTI", "INCR c", "EXEC") == ["OK", b"2", "OK", "QUEUED", [3]]
    assert pipeline("SET c 0", "MULTI", "INCR c", "EXEC") == ["MOVED", "OK", "MOVED", "EXECABORT"]
    wait_until(lambda: pipeline("READONLY", "GET c", "DEL c") == ["OK", b"3", "MOVED"], "a replica serves the read")

    # One scan begins before shard 1 moves to a node that has finished its own, and ends afterwards.
    fill(first)
    keys = scan(first) + scan(third)
    cursor, page = call(second, "SCAN", 0)
    with connect(second) as subscriber:
        subscriber.call("SSUBSCRIBE", "c")
        successor = set_drained(cluster, second, True)[1]
        assert call(successor, "SPUBLISH", "c", "text") == 1
        assert subscriber.reply() == [b"smessage", b"c", b"text"]
    assert sorted(keys + page + scan(second, cursor)) == sorted(KEYS + [tag.encode() for tag in TAGS])

    assert call(second, "GET", "c") == f"MOVED {key_slot(b'c')} 127.0.0.1:{port(successor)}"
    assert call(second, "ROLE")[0] == b"slave"
    assert b"role:slave" in call(second, "INFO", "replication")
    assert call(first, "DBSIZE") + call(third, "DBSIZE") == len(KEYS) + len(TAGS)
    with connect(successor) as subscriber:
        subscriber.call("SSUBSCRIBE", *TAGS)
        set_drained(cluster, second, False)
        assert b"smessage" not in subscriber.closed()


def test_a_scan_finds_the_slots_that_move_to_a_primary_which_it_has_passed(cluster):
    first, second, third = wait_until_leaders_are_primaries(cluster)
    fill(first)
    keys = scan(first) + scan(third)
    # The node that the client has yet to scan loses its slots, and all that it knew.
    set_drained(cluster, second, True)
    second.kill()
    cluster.restart(second)
    wait_until(lambda: cluster.status(second) and agreed_slots(cluster.nodes), "the nodes agree", SECONDS)
    assert set(keys) < set(KEYS)
    assert set(scan(second)) == set(KEYS)


def test_the_replies_of_all_primaries_add_up(cluster, tool):
    nodes = cluster.nodes
    fill(nodes[0])
    sizes = [call(node, "DBSIZE") for node in nodes]
    assert sum(sizes) == len(KEYS)
    for node, size in zip(nodes, sizes, strict=True):
        keys = call(node, "KEYS", "*")
        assert sorted(scan(node)) == sorted(keys)
        assert len(keys) == size
        assert call(node, "RANDOMKEY") in keys
        assert call(node, "MGET", *keys) == keys
        assert f"db0:keys={size},".encode() in call(node, "INFO", "keyspace")
    assert sorted(call(node, "CLUSTER", "COUNTKEYSINSLOT", key_slot(KEYS[0])) for node in nodes) == [0, 0, 1]

    library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
    assert [call(node, "FUNCTION", "LOAD", library) for node in nodes] == [b"lib"] * 3
    assert "already exists" in call(nodes[0], "FUNCTION", "LOAD", library.replace("1", "2"))
    dump = call(nodes[0], "FUNCTION", "DUMP")
    assert [call(node, "FUNCTION", "DELETE", "lib") for node in nodes] == ["OK"] * 3
    assert [call(node, "FUNCTION", "RESTORE", dump) for node in nodes] == ["OK"] * 3
    assert [call(node, "FCALL", "one", 0) for node in nodes] == [1] * 3

    with ExitStack() as stack, nodes[0].connect() as ordinary:
        ordinary.call("CONFIG", "SET", "notify-keyspace-events", "E$")
        leaders = wait_until_leaders_are_primaries(cluster)
        subscribers = [stack.enter_context(connect(node)) for node in leaders]
        for subscriber in subscribers:
            subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
        assert [call(node, "PUBSUB", "NUMSUB", "__keyevent@0__:set")[1] for node in nodes] == [1] * 3
        assert sum(call(node, "CLIENT", "LIST", "TYPE", "pubsub").count(b"\n") for node in nodes) == 3
        for tag in TAGS * 2:
            ordinary.call("SET", tag, 1)
        for subscriber, tag in zip(subscribers, TAGS, strict=True):
            assert [subscriber.reply()[2] for _ in range(2)] == [tag.encode()] * 2

    report = output(tool("PICCOLO_REDIS_CLI"), "--cluster", "check", f"127.0.0.1:{port(nodes[0])}")
    for line in [f"{len(KEYS) + len(TAGS)} keys in 3 masters", "All nodes agree", "All 16384 slots covered"]:
        assert line in report
    benchmark = [tool("PICCOLO_REDIS_BENCHMARK"), "--cluster", "-p", port(nodes[0]), "-q", "-n", 300, "-c", 6]
    report = output(*benchmark, "-t", "set,get,incr,lpush,spop,zadd,mset")
    assert "Cluster has 3 master nodes" in report
    assert report.count("requests per second") == 7


def test_a_node_stands_in_for_a_leader_without_a_cluster_port(make_cluster):
    cluster = with_ports(make_cluster(3, cluster__shards=3))
    hidden, *listed = cluster.nodes
    del hidden.settings["redis.cluster_port"]
    cluster.start().wait_until_balanced()
    wait_until(lambda: agreed_slots(listed), "the nodes agree")
    with redis.RedisCluster("127.0.0.1", port(listed[0])) as client:
        assert all(client.set(key, key) for key in KEYS[:30])
        assert sorted(client.scan_iter()) == sorted(KEYS[:30])
        assert client.dbsize(target_nodes=client.PRIMARIES) == 30

    # Clients must not take a node that is cut off for the whole cluster.
    hidden.kill()
    listed[0].kill()
    wait_until(lambda: str(call(listed[1], "CLUSTER", "SLOTS")).startswith("CLUSTERDOWN"), "it lists no slots")
    assert b"cluster_state:fail" in call(listed[1], "CLUSTER", "INFO")


def test_anonymous_clients_see_a_deputy_that_adds_nothing_to_totals(make_cluster):
    cluster = with_ports(make_cluster(3, cluster__election_ms=3000)).start()
    leader = cluster.leader()
    fill(leader)
    for node in cluster.others(leader):
        wait_until(lambda node=node: str(call(node, "GET", "a")).startswith("MOVED"), "it knows the leader")
    assert len(wait_until(lambda: agreed_slots(cluster.nodes), "the nodes agree")) == 1
    most, last = call(leader, "CLUSTER", "SLOTS")
    assert (most[:2], most[2][1], len(most[3:])) == ([0, 16382], port(leader), 2)
    assert (last[:2], len(last[3:])) == ([16383, 16383], 1)
    (deputy,) = [it for it in cluster.others(leader) if port(it) == last[2][1]]
    assert (call(deputy, "DBSIZE"), call(deputy, "KEYS", "*")) == (0, [])
    assert b"db0" not in call(deputy, "INFO", "keyspace")
    assert call(leader, "DBSIZE") == len(scan(leader)) == len(scan(deputy)) == len(KEYS)

    key = next(it for it in (b"%d" % number for number in range(10**6)) if key_slot(it) == 16383)
    call(leader, "CONFIG", "SET", "notify-keyspace-events", "E$")
    with connect(deputy) as anonymous, connect(deputy) as reader:
        reader.call("READONLY")
        wait_until(lambda: reader.call("DBSIZE") == len(KEYS), "it is still a replica")
        for subscriber in (anonymous, reader):
            subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
        assert call(deputy, "SET", key, 1) == call(leader, "SET", key, 2) == "OK"
        assert [it.reply()[2] for it in (anonymous, reader) * 2] == [key] * 4


def test_info_keyspace_covers_shards_without_a_local_replica(make_cluster):
    cluster = with_ports(make_cluster(3, cluster__shards=2, cluster__replicas=1)).start()
    holders = [cluster.leader(shard) for shard in range(2)]
    (empty,) = cluster.others(*holders)
    fill(empty)
    empty.client(db=3).set("a", 1, ex=10_000)

    def is_whole(info):
        return {db: (it["keys"], it["expires"]) for db, it in info.items()} == {"db0": (len(KEYS), 0), "db3": (1, 1)}

    for node in cluster.nodes:
        wait_until(lambda node=node: is_whole(node.client().info("keyspace")), "all keys are counted")
    assert is_whole(empty.client().pipeline().get("a").info("keyspace").execute()[1])
    assert sum(map(local_keys, cluster.nodes)) == len(KEYS) + 1
    wait_until(lambda: 0 < call(empty, "DBSIZE") < len(KEYS), "it answers for one primary")
    assert b"db0:keys=%d," % call(empty, "DBSIZE") in call(empty, "INFO", "keyspace")
    holders[0].pause()
    holders[1].kill()
    assert is_whole(empty.client().info("keyspace"))


def test_connected_slaves_can_be_awaited_and_a_cut_off_node_lists_no_nodes(make_cluster):
    """As Redisson does after each lock, and when it refreshes its topology."""
    cluster = with_ports(make_cluster(4)).start().wait_until_balanced()
    wait_until(lambda: agreed_slots(cluster.nodes), "the nodes agree")
    wait_until(lambda: b"connected_slaves:2\r" in call(cluster.leader(), "INFO", "replication"), "two are counted")
    leader = cluster.leader()
    with connect(leader) as connection:
        connection.call("SET", "lock", 1)
        assert connection.call("WAITAOF", 1, 2, 0) == [1, 2]
    for node in cluster.others(leader):
        node.kill()
    wait_until(lambda: str(call(leader, "CLUSTER", "NODES")).startswith("CLUSTERDOWN"), "it refuses")


def test_tls(make_cluster, ca):
    settings = ca.issue("node").settings | {"redis.cluster_tls": True, "redis.password": "secret"}
    cluster = with_ports(make_cluster(3, **settings)).start()
    url = f"rediss://:secret@127.0.0.1:{port(cluster.others(cluster.leader())[0])}"

    def lists_all():
        with redis.from_url(url, ssl_ca_certs=ca.cert) as client:
            return len(client.execute_command("CLUSTER NODES")) == 3

    wait_until(lists_all, "the node knows the others")
    with redis.RedisCluster.from_url(url, ssl_ca_certs=ca.cert) as client:
        assert client.set("key", "value")
        assert client.get("key") == b"value"
        assert (len(client.get_primaries()), len(client.get_replicas())) == (1, 2)
        assert "tls-port" in str(client.cluster_shards())


class Programs:
    """Runs programs/cluster_client.* and programs/redis-rs with the arguments LIBRARY MODE ADDRESS.

    `check` tries the library's features on an empty cluster and exits. `produce` sets the keys `LIBRARY:NUMBER` for ever, and
    prints `ok NUMBER` or `error NUMBER TEXT` for each.
    """

    def __init__(self, tool, directory):
        self.tool, self.directory, self.processes = tool, directory, {}

    def command(self, library, mode, node):
        arguments = [library, mode, f"127.0.0.1:{port(node)}"]
        if library == "redis-py":
            return [sys.executable, PROGRAMS / "cluster_client.py", *arguments], {}
        if library == "redis-rs":
            return [self.tool("PICCOLO_REDIS_RS"), *arguments], {}
        return ["node", PROGRAMS / "cluster_client.js", *arguments], {"NODE_PATH": self.tool("PICCOLO_NODE_MODULES")}

    def check(self, library, node):
        words, env = self.command(library, "check", node)
        output(*words, **env)

    def produce(self, library, node):
        words, env = self.command(library, "produce", node)
        with open(self.directory / library, "wb") as log:
            self.processes[library] = subprocess.Popen(
                words, env=environment(**env), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def results(self, library):
        """Pairs of `ok` or `error` and the number."""
        assert self.processes[library].poll() is None, f"{library} has exited"
        return re.findall(r"^(ok|error) (\d+)\b.*\n", (self.directory / library).read_text(), re.MULTILINE)

    def wait_for_progress(self):
        """Waits until each has had 20 further writes in a row acknowledged, which go to all shards."""
        for library, before in {it: len(self.results(it)) for it in self.processes}.items():

            def proceeds(library=library, before=before):
                return [word for word, _ in self.results(library)[before:][-20:]] == ["ok"] * 20

            wait_until(proceeds, f"{library} proceeds", SECONDS, 0.1)

    def errors(self):
        return {library: sum(word == "error" for word, _ in self.results(library)) for library in self.processes}

    def assert_nothing_is_lost(self, node):
        for library in self.processes:
            numbers = [number for word, number in self.results(library) if word == "ok"]
            with node.connect() as connection:
                assert connection.call("MGET", *[f"{library}:{it}" for it in numbers]) == [
                    it.encode() for it in numbers
                ]


@pytest.fixture
def programs(tool, tmp_path):
    programs = Programs(tool, tmp_path)
    yield programs
    for library, process in programs.processes.items():
        process.kill()
        process.wait()
        lines = (tmp_path / library).read_text().splitlines()
        print(f"--- {library} printed", *[line for line in lines if not line.startswith("ok")][-30:], sep="\n")


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_works_and_carries_on_after_a_failover(cluster, programs, library):
    # The only node that the client is told of is the one that fails.
    failing, second, third = wait_until_leaders_are_primaries(cluster)
    programs.check(library, failing)
    programs.produce(library, failing)
    programs.wait_for_progress()
    set_drained(cluster, second, True)
    programs.wait_for_progress()
    assert b"errorstat_MOVED" in call(second, "INFO", "errorstats")
    assert programs.errors() == {library: 0}

    failing.kill()
    programs.wait_for_progress()
    programs.assert_nothing_is_lost(third)


def test_the_libraries_and_a_scan_carry_on_through_a_resize(make_cluster, programs):
    cluster = with_ports(make_cluster(3)).start()
    first = cluster.leader()
    wait_until(lambda: agreed_slots(cluster.nodes), "the nodes agree")
    fill(first)
    for library in LIBRARIES:
        programs.produce(library, first)
    programs.wait_for_progress()
    cursor, page = call(first, "SCAN", 0)

    def primaries():
        return {entry[2][1] for entry in agreed_slots(cluster.nodes) or []}

    for shards in [3, 1]:
        output(binary(), "shard", "resize", shards, "--address", "{}:{}".format(*first.redis_address))
        wait_until(lambda shards=shards: len(primaries()) == shards, f"there are {shards} primaries", SECONDS, 0.05)
        programs.wait_for_progress()
        assert sorted(key for key in page + scan(first, cursor) if key.startswith(b"key:")) == sorted(KEYS)
        assert b"errorstat_MOVED" in call(first, "INFO", "errorstats")
    assert programs.errors() == dict.fromkeys(LIBRARIES, 0)
    programs.assert_nothing_is_lost(first)
