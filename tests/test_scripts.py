"""Scripts and functions as redis-py calls them: on one node, on three through any of them, and while the leader is killed."""

import threading

import pytest
import redis

from support.resp import Closed, Connection, ReplyError, command
from support.waiting import wait_until

BOTH = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
ENDLESS = "while true do end"


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def client(request, node):
    return node.client(protocol=request.param)


@pytest.mark.quick
def test_registered_scripts_and_pipelines(client):
    add = client.register_script("return redis.call('incrby', KEYS[1], ARGV[1])")
    assert add(keys=["counter"], args=[5]) == 5
    with client.pipeline(transaction=True) as pipeline:
        add(keys=["counter"], args=[1], client=pipeline)
        pipeline.get("counter")
        add(keys=["counter"], args=[1], client=pipeline)
        assert pipeline.execute() == [6, "6", 7]
    assert client.eval_ro("return redis.call('get', KEYS[1])", 1, "counter") == "7"
    with pytest.raises(redis.ResponseError, match="read-only scripts"):
        client.eval_ro(BOTH, 2, "a", "b")
    client.script_flush()
    assert client.script_exists(add.sha) == [False]
    with pytest.raises(redis.exceptions.NoScriptError):
        client.evalsha(add.sha, 1, "counter", 1)
    assert add(keys=["counter"], args=[1]) == 8


@pytest.mark.quick
def test_scripts_and_functions_are_known_to_all_nodes_and_after_a_restart(make_cluster):
    cluster = make_cluster(3).start()
    one, other, third = [node.client() for node in cluster.nodes]
    called = "return redis.call('incr', KEYS[1])"
    one.eval(called, 1, "counter")
    loaded = other.script_load(BOTH)
    third.function_load("#!lua name=lib\nredis.register_function('add', function(keys) return redis.call('incr', keys[1]) end)")
    digest = one.register_script(called).sha
    for node in cluster.nodes:
        client = node.client()
        client.evalsha(digest, 1, "counter")
        client.evalsha(loaded, 2, "a", "b")
        client.fcall("add", 1, "counter")
    assert one.get("counter") == "7"
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.wait_until_ok()
    client = cluster.nodes[2].client()
    assert client.evalsha(digest, 1, "counter") == 8
    assert client.fcall("add", 1, "counter") == 9
    assert client.script_exists(loaded) == [True]


def test_a_lock_has_one_holder(make_cluster):
    cluster = make_cluster(3).start()
    held, failures = [], []

    def work(number):
        try:
            client = cluster.nodes[number % 3].client()
            for _ in range(5):
                with client.lock("lock", timeout=30, sleep=0.01):
                    held.append(number)
                    assert len(held) == 1, f"{held} hold it"
                    client.incr("rounds")
                    held.remove(number)
        except Exception as failure:  # noqa: BLE001
            failures.append(failure)

    threads = [threading.Thread(target=work, args=[number]) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failures
    assert cluster.nodes[0].client().get("rounds") == "30"


def test_endless_scripts_cost_no_leader_with_a_low_budget(make_cluster):
    cluster = make_cluster(3).without_syncs().start()
    leader = cluster.name(cluster.leader())
    client = cluster.nodes[0].client()
    client.config_set("script-max-steps", 2_000_000)
    for _ in range(3):
        with pytest.raises(redis.ResponseError, match="the script was ended"):
            client.eval(ENDLESS, 0)
    client.set("after", "1")
    assert cluster.name(cluster.leader()) == leader


class Counter(threading.Thread):
    """Adds 1 to two keys by a script, through any node that answers."""

    def __init__(self, addresses, digest, done):
        super().__init__(daemon=True)
        self.addresses, self.digest, self.done = addresses, digest, done
        self.acknowledged = self.sent = 0

    def run(self):
        turn = 0
        while not self.done.is_set():
            turn += 1
            try:
                connection = Connection(self.addresses[turn % len(self.addresses)], timeout=10)
            except OSError:
                continue
            try:
                while not self.done.is_set():
                    self.sent += 1
                    try:
                        connection.call("EVALSHA", self.digest, "2", "one", "other")
                        self.acknowledged += 1
                    except ReplyError as error:
                        words = str(error).split()
                        assert words[0] in ("UNCERTAIN", "CLUSTERDOWN", "TRYAGAIN", "LOADING"), error
                        self.sent -= words[0] != "UNCERTAIN"
            except (Closed, OSError):
                pass
            finally:
                connection.socket.close()


def test_scripts_are_run_once_or_not_at_all_when_leaders_die(make_cluster):
    cluster = make_cluster(3).start()
    digest = cluster.nodes[0].client().script_load(BOTH)
    done = threading.Event()
    clients = [Counter(cluster.addresses(), digest, done) for _ in range(6)]
    for client in clients:
        client.start()
    for _ in range(2):
        before = sum(client.acknowledged for client in clients)
        wait_until(lambda: sum(client.acknowledged for client in clients) > before + 50, "scripts run", 30)
        leader = cluster.leader()
        leader.kill()
        before = sum(client.acknowledged for client in clients)
        wait_until(lambda: sum(client.acknowledged for client in clients) > before + 50, "they go on without it", 30)
        cluster.restart(leader)
        cluster.wait_until_ok()
    done.set()
    for client in clients:
        client.join(30)
    one, other = cluster.nodes[0].client().mget("one", "other")
    assert one == other
    acknowledged, sent = sum(client.acknowledged for client in clients), sum(client.sent for client in clients)
    assert acknowledged <= int(one) <= sent


def test_what_scripts_publish_is_heard_on_every_node_once(make_cluster):
    # With four nodes, one has no replica.
    cluster = make_cluster(4).start()
    listeners = []
    for node in cluster.nodes:
        connection = node.connect(timeout=30)
        connection.send(command("SUBSCRIBE", "news"))
        assert connection.reply() == [b"subscribe", b"news", 1]
        listeners.append(connection)
    publish = "redis.call('set', KEYS[1], ARGV[1]) return redis.call('publish', 'news', ARGV[1])"
    for number, node in enumerate(cluster.nodes):
        assert node.client().eval(publish, 1, "a", number) == 0
    for connection in listeners:
        assert [connection.reply()[2] for _ in cluster.nodes] == [b"0", b"1", b"2", b"3"]


def test_scripts_are_held_to_the_rules_of_their_caller_on_every_node(make_cluster):
    cluster = make_cluster(3).start()
    admin = cluster.nodes[0].client()
    admin.acl_setuser("bob", enabled=True, passwords=["+secret"], commands=["+@all", "-incr"], keys=["bob:*"])
    for node in cluster.nodes:
        bob = node.client(username="bob", password="secret")
        assert bob.eval("return redis.call('incrby', KEYS[1], 1)", 1, "bob:a") > 0
        with pytest.raises(redis.ResponseError, match="can't access at least one of the keys"):
            bob.eval("return redis.call('set', 'alice:a', 1)", 0)
        with pytest.raises(redis.ResponseError, match="can't run this command"):
            bob.eval("return redis.call('incr', KEYS[1])", 1, "bob:a")
    assert (admin.get("bob:a"), admin.get("alice:a")) == ("3", None)
