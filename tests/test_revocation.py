"""No client keeps access that its user has lost."""

import pytest

from support.resp import ReplyError, command
from support.waiting import wait_until

KEYS = [f"jobs:{number}" for number in range(8)]
ALL = " ".join(KEYS)
# The blocking call, a push that would serve it, and a read that gives 1 if it took nothing.
BLOCKING = [
    ("BLPOP jobs:0 0", "RPUSH jobs:0 a", "LLEN jobs:0"),
    (f"BRPOP {ALL} 0", "RPUSH jobs:3 a", "LLEN jobs:3"),
    ("BRPOPLPUSH jobs:0 jobs:1 0", "RPUSH jobs:0 a", "LLEN jobs:0"),
    ("BLMOVE jobs:0 jobs:2 LEFT LEFT 0", "RPUSH jobs:0 a", "LLEN jobs:0"),
    (f"BLMPOP 0 8 {ALL} LEFT", "RPUSH jobs:5 a", "LLEN jobs:5"),
    ("BZPOPMIN jobs:0 0", "ZADD jobs:0 1 a", "ZCARD jobs:0"),
    (f"BZPOPMAX {ALL} 0", "ZADD jobs:1 1 a", "ZCARD jobs:1"),
    (f"BZMPOP 0 8 {ALL} MIN", "ZADD jobs:2 1 a", "ZCARD jobs:2"),
    (f"XREAD BLOCK 0 STREAMS {ALL}" + " $" * 8, "XADD jobs:0 * a b", "XLEN jobs:0"),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS jobs:s >", "XADD jobs:s * a b", "XLEN jobs:s"),
]


def worker(node, admin, name="worker"):
    admin.call("ACL", "SETUSER", name, "reset", "on", ">secret", "~jobs:*", "+@all")
    connection = node.connect(timeout=5)
    connection.call("AUTH", name, "secret")
    return connection


def block(node, connection, call):
    connection.send(command(*call.split()))
    with node.connect() as observer:
        wait_until(lambda: b"blocked_clients:1\r" in observer.call("INFO", "clients"), f"{call} blocks")


@pytest.mark.parametrize(("nodes", "shards"), [(1, 1), (3, 4)])
def test_a_blocked_client_that_loses_its_permission_takes_nothing(make_cluster, nodes, shards):
    cluster = make_cluster(nodes, cluster__shards=shards).start().wait_until_led()
    if nodes > 1:
        cluster.wait_until_balanced()
    node, admin = cluster.nodes[-1], cluster.nodes[0].connect()
    for call, push, check in BLOCKING:
        for rule in ["reset", "resetkeys", f"-{call.split()[0]}"]:
            admin.call("FLUSHALL")
            admin.call("XGROUP", "CREATE", "jobs:s", "g", "$", "MKSTREAM")
            with worker(node, admin) as connection:
                block(node, connection, call)
                admin.send(command("ACL", "SETUSER", "worker", rule) + command(*push.split()))
                assert admin.reply() == "OK" and not isinstance(admin.reply(), ReplyError)
                reply = connection.reply()
                assert isinstance(reply, ReplyError) and str(reply).startswith("NOPERM"), (call, rule, reply)
                assert admin.call(*check.split()) == 1, (call, rule)
                assert admin.call("XPENDING", "jobs:s", "g")[0] == 0
    assert node.client().acl_log(1)[0]["object"] == "xreadgroup"


def test_a_change_that_keeps_the_permission_leaves_a_client_blocked(node):
    admin = node.connect()
    connection = worker(node, admin)
    block(node, connection, "BLPOP jobs:0 0")
    admin.call("ACL", "SETUSER", "worker", "resetkeys", "~jobs:0", "-get", "resetpass", "off")
    admin.call("RPUSH", "jobs:0", "a")
    assert connection.reply() == [b"jobs:0", b"a"]
    block(node, connection, "WAIT 1 0")
    admin.call("ACL", "SETUSER", "worker", "-wait")
    assert str(connection.reply()).startswith("NOPERM")
    assert connection.call("PING") == "PONG"


@pytest.mark.parametrize(
    ("call", "rules"),
    [
        ("MONITOR", "-monitor"),
        ("CLIENT TRACKING ON BCAST PREFIX jobs:", "-client|tracking"),
        ("CLIENT TRACKING ON BCAST PREFIX jobs:", "resetkeys %W~jobs:*"),
        ("CLIENT TRACKING ON", "resetkeys ~other:*"),
    ],
)
def test_a_monitor_or_tracking_client_that_loses_its_permission_is_closed(node, call, rules):
    admin = node.connect()
    connection = worker(node, admin)
    connection.call("HELLO", 3)
    connection.call("GET", "jobs:0")
    connection.call(*call.split())
    admin.call("ACL", "SETUSER", "worker", "-set", "~more:*")
    assert b"user=worker" in admin.call("CLIENT", "LIST")
    admin.call("ACL", "SETUSER", "worker", *rules.split())
    admin.call("SET", "jobs:0", "a")
    assert b"jobs:0" not in connection.closed()


def log_in(node, *credentials):
    connection = node.connect(timeout=30, authenticate=False)
    assert connection.call(*(["AUTH", *credentials] if credentials else ["ECHO", "OK"])) in ("OK", b"OK")
    return connection


def add_users(admin):
    for name in ["disabled", "rotated", "unchanged"]:
        admin.call("ACL", "SETUSER", name, "on", ">old", "~*", "+@all")


def withdraw(admin):
    admin.call("ACL", "SETUSER", "disabled", "off")
    admin.call("ACL", "SETUSER", "rotated", "resetpass", ">new")
    admin.call("CONFIG", "SET", "requirepass", "new")


def test_logins_on_a_node_that_was_down_are_closed_when_it_catches_up(make_cluster):
    cluster = make_cluster(3, cluster__patience_ms=30_000).start().wait_until_led()
    *others, stale = cluster.nodes
    add_users(others[0].connect())
    wait_until(lambda: b"user unchanged" in (stale.data / "map").read_bytes(), "the node has stored the users")
    cluster.stop(stale)
    cluster.wait_until_led()
    # These log in before the change, so they stay.
    earlier = [log_in(node, *user) for node in others for user in [(), ("disabled", "old"), ("rotated", "old")]]
    withdraw(earlier[0])
    earlier[0].call("SET", "secret", 1)
    assert [connection.call("PING") for connection in earlier] == ["PONG"] * 6
    for node in others:
        node.pause()
    stale.spawn()

    def has_loaded():
        with stale.connect() as connection:
            return b"loading:0" in connection.call("INFO", "persistence")

    wait_until(has_loaded, "the node has loaded its data")
    outdated = [log_in(stale), log_in(stale, "disabled", "old"), log_in(stale, "rotated", "old")]
    valid = log_in(stale, "unchanged", "old")
    calls = ["SET taken 1", "ACL SETUSER intruder on nopass +@all", "GET secret"]
    for connection, call in zip([*outdated, valid], [*calls, "SET kept 1"], strict=True):
        connection.send(command(*call.split()))
    with stale.connect() as observer:
        wait_until(lambda: observer.call("CLIENT", "LIST").count(b" cmd=set ") == 2, "the commands have arrived")
    for node in others:
        node.resume()
    assert [connection.closed()[:1] in b"-" for connection in outdated] == [True] * 3
    assert valid.reply() == "OK"
    assert (valid.call("EXISTS", "taken"), valid.call("ACL", "GETUSER", "intruder")) == (0, None)
    assert [connection.call("PING") for connection in [valid, *earlier]] == ["PONG"] * 7


def test_only_logins_made_while_a_node_was_cut_off_are_closed(make_cluster, network_of):
    network = network_of(3)
    cluster = make_cluster(3, hosts=network).start().wait_until_led()
    stale = cluster.leader()
    others = cluster.others(stale)
    add_users(stale.connect())
    earlier = [stale.connect(), log_in(stale, "disabled", "old"), log_in(stale, "rotated", "old")]
    # A change of users that the node adopts in time confirms its logins so far.
    earlier[0].call("ACL", "SETUSER", "another")
    network.partition([cluster.number(stale)], [cluster.number(node) for node in others])
    leader = cluster.leader(among=others)
    withdraw(leader.connect())
    outdated = [stale.connect(timeout=30), log_in(stale, "disabled", "old"), log_in(stale, "rotated", "old")]
    valid = log_in(stale, "unchanged", "old")
    network.heal()
    assert [connection.closed() for connection in outdated] == [b""] * 3
    assert [connection.call("PING") for connection in [valid, *earlier]] == ["PONG"] * 4


def is_open(node):
    with node.connect(authenticate=False) as connection:
        connection.send(command("ECHO", "open"))
        reply = connection.reply()
    assert reply == b"open" or str(reply).startswith("NOAUTH"), reply
    return reply == b"open"


def restart(cluster, node, password):
    cluster.stop(node)
    node.settings.pop("redis.password", None)
    node.settings |= {"redis.password": password} if password else {}
    node.spawn().wait_until_ready(60)


def wait_for_warning(cluster, node, text):
    cluster.wait_for(lambda status: text in str(status["warnings"]), f"status says {text!r}", node=node)


def wait_until_recorded(node):
    wait_until(lambda: b"redis.password hash" in (node.data / "map").read_bytes(), "the cluster has the hash")


def test_a_node_added_without_the_password_requires_it(make_cluster):
    cluster = make_cluster(3, redis__password="secret", discovery__secret="s" * 32).start().wait_until_led()
    first, *_ = protected = list(cluster.nodes)
    first.connect().call("SET", "key", "value")
    added = cluster.add()
    del added.settings["redis.password"]
    added.spawn().wait_until_ready(60)
    assert not is_open(added)
    assert added.client(password="secret").get("key") == "value"
    for node in protected:
        wait_for_warning(cluster, node, "redis.password is not set on n4: clients need")
    # It needs no other node to know that.
    wait_until_recorded(added)
    for node in cluster.nodes:
        node.kill()
    assert not is_open(added.spawn())


@pytest.mark.parametrize("size", [1, 3])
def test_a_rolling_restart_adds_and_removes_the_password(make_cluster, size):
    cluster = make_cluster(size).start()
    nodes = cluster.nodes
    for done, node in enumerate(nodes, 1):
        restart(cluster, node, "secret")
        if 2 * done < size:
            wait_for_warning(cluster, node, "n2, n3: local clients can read all data")
            assert [is_open(each) for each in nodes] == [False, True, True]
        else:
            wait_until(lambda: not any(map(is_open, nodes)), "all nodes need the password")
            assert all(each.client(password="secret").ping() for each in nodes)
    for node in nodes:
        wait_until_recorded(node)
    for node in nodes[:-1]:
        restart(cluster, node, None)
        assert not is_open(node) and node.client(password="secret").ping()
    restart(cluster, nodes[-1], None)
    assert size > 1 or is_open(nodes[0])
    wait_until(lambda: all(map(is_open, nodes)), "no node needs the password")
    assert "redis.password" not in str(cluster.status()["warnings"])
