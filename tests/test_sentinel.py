"""Sentinel discovery on the wire: replies, events, the Sentinel port, and the connections that a cut-off node closes."""

from contextlib import ExitStack, suppress

import pytest
import redis

from support.certificates import connect
from support.resp import Closed, Connection, ReplyError, command
from support.waiting import wait_until


@pytest.fixture
def keep():
    """Closes connections at the end of the test."""
    with ExitStack() as stack:
        yield stack.enter_context


def master(connection, name="mymaster"):
    reply = connection.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
    return reply and (reply[0].decode(), int(reply[1]))


def fields(reply):
    return {name.decode(): value.decode() for name, value in zip(reply[::2], reply[1::2], strict=True)}


def listed(connection, subcommand):
    return {(it["ip"], int(it["port"])) for it in map(fields, connection.call("SENTINEL", subcommand, "mymaster"))}


def test_every_port_names_the_leader_and_publishes_a_switch(make_cluster, ca, keep):
    cluster = make_cluster(3, redis__sentinel_port=0, redis__tls_port=0, **ca.issue("node").settings).start()
    data_ports = {"redis": "redis", "sentinel": "redis", "tls": "tls"}

    def open_port(node, port):
        return connect(node.bound(port), ca.context()) if port == "tls" else Connection(node.bound(port))

    def describes(node, port, leader):
        with open_port(node, port) as connection:
            return (
                master(connection) == leader.bound(data_ports[port])
                and listed(connection, "REPLICAS") == {it.bound(data_ports[port]) for it in cluster.others(leader)}
                and listed(connection, "SENTINELS") == {it.bound(port) for it in cluster.others(node)}
            )

    def agreed_leader():
        leader = cluster.leader()
        return all(describes(node, port, leader) for node in cluster.nodes for port in data_ports) and leader

    subscribers = {(node, port): keep(open_port(node, port)) for node in cluster.nodes for port in data_ports}
    for (_, port), subscriber in subscribers.items():
        subscriber.call(*(("PSUBSCRIBE", "*") if port == "sentinel" else ("SUBSCRIBE", "+switch-master")))
    leader = wait_until(agreed_leader, "all nodes name the leader", 60, 0.1)
    survivors = cluster.others(leader)
    application = keep(survivors[0].connect())
    application.call("PSUBSCRIBE", "*")
    leader.kill()

    for port, data_port in data_ports.items():
        expected = [
            [b"+switch-master", "mymaster {} {} {} {}".format(*leader.bound(data_port), *new.bound(data_port)).encode()]
            for new in survivors
        ]
        for node in survivors:
            # Earlier elections may have been published too.
            while subscribers[node, port].reply()[-2:] not in expected:
                pass
    assert application.call("PING") == [b"pong", b""]


@pytest.mark.quick
def test_a_node_is_a_replica_only_to_a_host_that_it_was_listed_to(make_cluster, keep):
    cluster = make_cluster(3).start()
    connections = [keep(node.connect()) for node in cluster.nodes]

    def roles():
        return sorted(connection.call("ROLE")[0] for connection in connections)

    wait_until(lambda: master(connections[0]), "a master")
    assert roles() == [b"master"] * 3
    wait_until(
        lambda: listed(connections[0], "REPLICAS") and roles() == [b"master", b"slave", b"slave"], "two replicas"
    )
    assert [connection.call("INCR", "n") for connection in connections] == [1, 2, 3]


def test_the_configured_name_and_address_are_given_out(make_node, keep):
    node = make_node(redis__sentinel_name="cache", redis__advertise="[::1]:7000").start()
    connection = keep(node.connect())
    assert wait_until(lambda: master(connection, "cache"), "a master") == ("::1", 7000)
    assert master(connection) is None
    for subcommand in ("MASTER", "REPLICAS", "SLAVES", "SENTINELS"):
        with pytest.raises(ReplyError, match="No such master"):
            connection.call("SENTINEL", subcommand, "mymaster")
    state = connection.call("SENTINEL", "MASTER", "cache")
    assert connection.call("SENTINEL", "MASTERS") == [state]
    assert fields(state)["runid"].encode() == connection.call("SENTINEL", "MYID")
    for protocol in (2, 3):
        sentinel = keep(redis.Sentinel([node.redis_address], sentinel_kwargs={"protocol": protocol}))
        assert sentinel.discover_master("cache") == ("::1", 7000)


def test_the_sentinel_port_needs_no_password_and_gives_no_access_to_data(make_node, keep):
    node = make_node(redis__sentinel_port=0, redis__password="secret").start()
    with pytest.raises(ReplyError, match="NOAUTH"):
        master(keep(node.connect(authenticate=False)))
    connection = keep(Connection(node.bound("sentinel")))
    assert connection.call("HELLO", 3)["mode"] == b"sentinel"
    assert wait_until(lambda: master(connection), "a master") == node.redis_address
    assert connection.call("ROLE") == [b"sentinel", [b"mymaster"]]
    info = connection.call("INFO", "everything").decode()
    assert [line for line in info.splitlines() if line.startswith("#")] == ["# Server", "# Sentinel"]
    assert "name=mymaster,status=ok,address={}:{},".format(*node.redis_address) in info

    for number in range(32):
        connection.call("SUBSCRIBE", number)
    with pytest.raises(ReplyError, match="at most 32"):
        connection.call("PSUBSCRIBE", "*")
    assert keep(node.connect()).call("PUBLISH", 0, "private") == 0
    with pytest.raises(ReplyError, match="WRONGPASS"):
        connection.call("AUTH", "wrong")
    for login in (["PING"], ["AUTH", "secret"]):
        connection.call(*login)
        for line in ("GET a", "SET a 1", "PUBLISH a b", "MULTI", "MONITOR", "CLIENT LIST", "CONFIG GET *", "SYNC"):
            with pytest.raises(ReplyError, match="on the Sentinel port"):
                connection.call(*line.split())


def test_sentinel_is_dangerous_but_stays_open_to_sentinel_clients(node, keep):
    admin = keep(node.connect())
    for category in ("admin", "dangerous"):
        assert b"sentinel|masters" in admin.call("ACL", "CAT", category)
    for rules, first, is_allowed in [
        ("+@all -@dangerous -@admin", "CLIENT SETINFO lib-name redis-py", True),
        ("(+@slow -@admin)", "PING", True),
        ("+@all -@dangerous", "CONFIG GET databases", False),
        ("+@all -@dangerous", "CLIENT SETINFO lib-name SE.Redis", False),
        ("+@all -@dangerous +sentinel", "CONFIG GET databases", True),
        ("+@all -sentinel -@dangerous", "PING", False),
        ("+@read", "PING", False),
    ]:
        admin.call("ACL", "SETUSER", "app", "reset", "on", ">pw", *rules.split())
        connection = keep(node.connect())
        connection.call("AUTH", "app", "pw")
        connection.send(command(*first.split()) + command("SENTINEL", "MASTERS"))
        connection.reply()
        assert str(connection.reply()).startswith("NOPERM") != is_allowed, (rules, first)


def test_without_plaintext_the_sentinel_port_uses_tls(make_node, ca, keep):
    node = make_node(redis__sentinel_port=0, redis__tls_port=0, redis__plaintext=False, **ca.issue("node").settings)
    node.spawn().wait_until_ready()
    connection = keep(connect(node.bound("sentinel"), ca.context()))
    assert wait_until(lambda: master(connection), "a master") == node.bound("tls")
    tls = {"ssl": True, "ssl_ca_certs": ca.cert}
    sentinel = keep(redis.Sentinel([node.bound("sentinel")], sentinel_kwargs=tls, **tls))
    assert keep(sentinel.master_for("mymaster")).incr("a") == 1


def test_a_node_without_quorum_disconnects_only_sentinel_clients(make_cluster, keep):
    cluster = make_cluster(3).start()
    ordinary = {node: keep(node.connect()) for node in cluster.nodes}
    for connection in ordinary.values():
        connection.call("SET", "a", 1)
    cluster.wait_until_caught_up()
    follower = keep(cluster.others(cluster.leader())[0].connect())
    node = cluster.nodes[cluster.addresses().index(wait_until(lambda: master(follower), "a master"))]
    idle, blocked, subscriber, stale, monitoring, pipeline = (keep(node.connect(timeout=30)) for _ in range(6))
    idle.call("GET", "a")
    subscriber.call("SUBSCRIBE", "channel")
    stale.call("READONLY")
    stale.call("GET", "a")
    blocked.send(command("BLPOP", "list", 0))
    wait_until(lambda: b"blocked_clients:1" in monitoring.call("INFO", "clients"), "the client blocks")
    for other in cluster.others(node):
        other.kill()

    assert idle.closed() == subscriber.closed() == b""
    # There is an error only if the command was still in flight.
    assert blocked.closed().split(b" ")[0] in (b"", b"-CLUSTERDOWN", b"-UNCERTAIN")
    ordinary[node].send(command("SET", "a", 2))
    pipeline.send(command("INCR", "a") * 3000)
    assert [line.split()[0] for line in pipeline.closed().splitlines()] == [b"-CLUSTERDOWN"] * 3000
    assert str(ordinary[node].reply()).startswith("CLUSTERDOWN")
    assert ordinary[node].call("PING") == "PONG"
    assert stale.call("GET", "a") == b"1"
    assert master(monitoring) is None
    assert "o_down" in fields(monitoring.call("SENTINEL", "MASTER", "mymaster"))["flags"]
    assert b"no_quorum" in monitoring.call("PICCOLO", "STATUS")


def test_a_cut_off_node_closes_the_connection_of_a_lookup(make_cluster, keep):
    """After a null, Predis would never ask another node."""
    cluster = make_cluster(3, redis__sentinel_port=0).start()
    node, *others = cluster.nodes
    kept = keep(Connection(node.bound("sentinel")))
    for other in others:
        other.kill()
    with pytest.raises(Closed):
        wait_until(lambda: master(kept) and False, "the connection is closed", 30, 0.05)
    for port in ("redis", "sentinel"):
        connection = keep(Connection(node.bound(port)))
        connection.send(command("PING") + command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"))
        assert connection.closed() == b"+PONG\r\n"


def test_a_node_that_is_named_again_keeps_its_first_client(make_cluster, keep):
    node, *others = make_cluster(3).start().nodes

    def lookup():
        with suppress(Closed), node.connect() as connection:
            return master(connection)

    for _ in range(2):
        for other in others:
            other.kill()
        with pytest.raises(Closed), node.connect() as kept:
            wait_until(lambda it=kept: master(it) and False, "the node is cut off", 30, 0.05)
        others[0].spawn()
        client = keep(Connection(wait_until(lookup, "a master", 30, 0.001)))
        client.send(command("GET", "a"))
        client.reply()
        assert client.call("PING") == "PONG"


@pytest.mark.quick
def test_ckquorum_follows_the_quorum(make_cluster, keep):
    cluster = make_cluster(3, redis__sentinel_port=0).start()
    connection = keep(Connection(cluster.nodes[-1].bound("sentinel")))

    def check(name="mymaster"):
        connection.send(command("SENTINEL", "CKQUORUM", name))
        return str(connection.reply())

    assert "No such master" in check("other")
    for node, state in zip(cluster.nodes, ["OK 3", "OK 2", "NOQUORUM 1"], strict=True):
        wait_until(lambda state=state: check().startswith(f"{state} usable Sentinels."), state, 60, 0.05)
        node.kill()


def test_the_idle_timeout_spares_the_connection_of_a_lookup(node, keep):
    sentinel, ordinary = keep(node.connect()), keep(node.connect())
    wait_until(lambda: master(sentinel), "a master")
    ordinary.call("CONFIG", "SET", "timeout", 1)
    assert ordinary.closed() == b""
    assert master(sentinel) == node.redis_address


def test_a_pause_spares_the_sentinel_port(make_node, keep):
    node = make_node(redis__sentinel_port=0).start()
    assert keep(node.connect()).call("CLIENT", "PAUSE", 600_000, "ALL") == "OK"
    connection = keep(Connection(node.bound("sentinel")))
    assert wait_until(lambda: master(connection), "a master") == node.redis_address
