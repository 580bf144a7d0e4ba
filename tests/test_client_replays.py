"""Replays the handshake, discovery and failover of Java and .NET clients with default settings.

The commands and checks follow the sources of Jedis 7.5.3, Lettuce 7.7.0, Redisson 4.7.0 and StackExchange.Redis
2.13.17. A replay looks for another node only when its library would; timers, pools and retry limits are left out.
Redisson's locks, and its topology refresh on a cut-off node, are in test_cluster_port.py.
"""

import itertools
import re
import select
from contextlib import ExitStack, suppress
from typing import ClassVar

import pytest
from redis.crc import key_slot

from support.failover import KEYS, PORTS, SECONDS, VICTIMS, Failover
from support.resp import Closed, Connection, ReplyError, command
from support.waiting import wait_until

LOST = (Closed, OSError)
FAILURES = (*LOST, ReplyError)
NODE_LINE = re.compile(r"(\w+) (\S+):(\d+)@\S+ (\S+) (\S+) \d+ \d+ \d+ (?:dis)?connected((?: \d+(?:-\d+)?)*)")


def pipeline(connection, *lines):
    """The replies by command, errors included."""
    connection.send(b"".join(command(*line.split()) for line in lines))
    return {line: connection.reply() for line in lines}


def set_info(name, version):
    return f"CLIENT SETINFO lib-name {name}", f"CLIENT SETINFO lib-ver {version}"


def address_of(host, port):
    return host.decode(), int(port)


def master(sentinel):
    reply = sentinel.call("SENTINEL", "get-master-addr-by-name", "mymaster")
    if reply is None:
        raise ReplyError("no master is named")
    return address_of(*reply)


def listed(sentinel, subcommand):
    entries = [dict(zip(it[::2], it[1::2], strict=True)) for it in sentinel.call("SENTINEL", subcommand, "mymaster")]
    return {address_of(it[b"ip"], it[b"port"]): it for it in entries}


class Replay:
    """A client that knows the `nodes` to ask, and writes to `master` or, in cluster mode, by `slots`.

    A library defines `handshake`, `discover_sentinel` and `discover_cluster`. Its `REDISCOVERS` lists by mode when it
    repeats the discovery: after a `lost` connection, after `moved`, or `periodically`.
    """

    def __init__(self, mode, seeds, keep):
        self.mode, self.nodes, self.keep = mode, list(seeds), keep
        self.master, self.slots, self.connections, self.acknowledged = seeds[0], {}, {}, set()
        wait_until(self.discover, f"{type(self).__name__} starts", SECONDS, 0.05)

    def open(self, address):
        connection = self.keep(Connection(address))
        is_sentinel = self.mode == "sentinel" and address in self.nodes
        self.handshake(connection, self.mode if is_sentinel or self.mode == "cluster" else "standalone")
        return connection

    def connection(self, address):
        if address not in self.connections:
            self.connections[address] = self.open(address)
        return self.connections[address]

    def discover(self):
        for address in self.nodes:
            with suppress(*FAILURES), self.open(address) as connection:
                getattr(self, f"discover_{self.mode}")(connection)
                return True
        return False

    def discover_standalone(self, connection):
        pass

    def set_topology(self, nodes, ranges):
        slots = [(slot, address) for first, last, address in sorted(ranges) for slot in range(first, last + 1)]
        assert all(it[0] == slot for it, slot in zip(slots, range(16384), strict=True)), ranges
        self.nodes, self.slots = list(dict.fromkeys([*self.nodes, *nodes])), dict(slots)

    def read_cluster_nodes(self, connection):
        """Takes the topology from CLUSTER NODES, and returns the replicas."""
        flags, primaries, replicas, ranges = {}, set(), {}, []
        for line in connection.call("CLUSTER", "NODES").decode().splitlines():
            match = NODE_LINE.fullmatch(line)
            assert match, line
            node_id, host, port, words, primary, slots = match.groups()
            address = host, int(port)
            flags[address] = words.split(",")
            if "master" in flags[address]:
                primaries.add(node_id)
                ranges += [(int(it.split("-")[0]), int(it.split("-")[-1]), address) for it in slots.split()]
            elif "slave" in flags[address]:
                replicas[address] = primary
        assert sum("myself" in it for it in flags.values()) == 1
        assert set(replicas.values()) <= primaries
        self.set_topology(flags, ranges)
        return list(replicas)

    def route(self, key):
        return self.slots.get(key_slot(key.encode()), self.master)

    def on(self, trigger):
        if trigger in self.REDISCOVERS.get(self.mode, ()):
            self.discover()

    def write(self, number):
        key = f"numbers:{number % KEYS}"
        address = self.route(key)
        for _ in range(2):
            try:
                assert self.connection(address).call("RPUSH", key, number) > 0
                self.acknowledged.add(number)
                return True
            except LOST:
                self.connections.pop(address, None)
                self.on("lost")
                break
            except ReplyError as error:
                moved = self.mode == "cluster" and re.fullmatch(r"MOVED \d+ (.+):(\d+)", str(error))
                if not moved:
                    assert str(error).startswith(("CLUSTERDOWN", "LOADING", "TRYAGAIN", "UNCERTAIN"))
                    break
                address = moved[1], int(moved[2])
                self.on("moved")
        return False

    def wait_for_progress(self, numbers):
        def writes_all_keys():
            self.on("periodically")
            return all(map(self.write, itertools.islice(numbers, KEYS)))

        wait_until(writes_all_keys, f"{type(self).__name__} proceeds", SECONDS, 0.1)


class Jedis(Replay):
    """In Sentinel mode, only `+switch-master` moves it to another node."""

    REDISCOVERS: ClassVar = {"cluster": ["lost", "moved"]}
    listeners = ()

    def handshake(self, connection, _kind):
        pipeline(connection, *set_info("jedis", "7.5.3"))

    def discover_sentinel(self, sentinel):
        self.master = master(sentinel)
        self.listeners = [self.listen(address) for address in self.nodes]

    def listen(self, address):
        listener = self.open(address)
        self.master = master(listener)
        assert listener.call("SUBSCRIBE", "+switch-master") == [b"subscribe", b"+switch-master", 1]
        return listener

    def discover_cluster(self, connection):
        entries = connection.call("CLUSTER", "SLOTS")
        nodes = [address_of(*it[:2]) for entry in entries for it in entry[2:]]
        self.set_topology(nodes, [(first, last, address_of(*primary[:2])) for first, last, primary, *_ in entries])

    def route(self, key):
        for listener in self.listeners:
            readable = select.poll()
            readable.register(listener.socket, select.POLLIN)
            with suppress(*LOST):
                while listener.buffer or readable.poll(0):
                    name, _, _, *new = listener.reply()[2].split(b" ")
                    assert name == b"mymaster"
                    self.master = address_of(*new)
        return super().route(key)


class Lettuce(Replay):
    REDISCOVERS: ClassVar = {"sentinel": ["lost"], "cluster": ["lost", "moved"]}

    def handshake(self, connection, _kind):
        hello = connection.call("HELLO", 3)
        assert [type(hello[it]) for it in ("id", "mode", "version")] == [int, bytes, bytes]
        pipeline(connection, *set_info("Lettuce", "7.7.0.RELEASE"))
        pipeline(connection, "CLIENT MAINT_NOTIFICATIONS on moving-endpoint-type internal-ip")

    def discover_sentinel(self, sentinel):
        self.master = master(sentinel)

    def discover_cluster(self, connection):
        self.read_cluster_nodes(connection)
        info = connection.call("INFO")
        assert re.search(rb"connected_clients:\d+", info)
        assert re.search(rb"master_repl_offset:\d+", info)


class Redisson(Replay):
    """It polls the topology, and reads from replicas."""

    REDISCOVERS: ClassVar = {"sentinel": ["periodically"], "cluster": ["periodically"]}

    def handshake(self, connection, _kind):
        assert connection.call("PING") == "PONG"

    def discover_standalone(self, connection):
        # CROSSSLOT would make it assume a cluster.
        connection.call("EVAL", "for _, key in ipairs(KEYS) do redis.call('GET', key) end", 2, "test1", "test2")

    def discover_sentinel(self, sentinel):
        self.master = master(sentinel)
        for address, replica in listed(sentinel, "SLAVES").items():
            if not re.search(rb"s_down|disconnected|err", replica[b"flags"] + replica[b"master-link-status"]):
                assert all(address_of(replica[b"master-host"], replica[b"master-port"]))
                self.connection(address).call("LLEN", "numbers:0")
        others = listed(sentinel, "SENTINELS")
        assert set(others) <= set(self.nodes)
        if not others:
            raise ReplyError("fewer than two Sentinels")

    def discover_cluster(self, connection):
        connection.call("PUBSUB", "SHARDNUMSUB", 0)
        connection.call("PUBSUB", "NUMPAT")
        for address in self.read_cluster_nodes(connection):
            with self.open(address) as replica:
                assert replica.call("READONLY") == "OK"


class StackExchange(Replay):
    """It connects to all listed nodes, and replaces a lost one with any whose INFO reports a master."""

    REDISCOVERS: ClassVar = {"cluster": ["moved"]}
    HANDSHAKE = (
        "CLIENT SETNAME host(SE.Redis-v2.13.17)",
        *set_info("SE.Redis", "2.13.17"),
        "CLIENT ID",
        "CONFIG GET slave-read-only",
        "CONFIG GET databases",
        "SENTINEL MASTERS",
        "INFO replication",
        "INFO server",
        "CLUSTER NODES",
        "GET __Booksleeve_TieBreak",
        "ECHO tracer",
    )
    SENTINEL_HANDSHAKE = ("SENTINEL MASTERS", "INFO replication", "INFO server", "PING")
    servers = ()

    @classmethod
    def handshake(cls, connection, kind):
        replies = pipeline(connection, *(cls.SENTINEL_HANDSHAKE if kind == "sentinel" else cls.HANDSHAKE))
        *_, tracer = replies.values()
        if isinstance(tracer, ReplyError):
            raise tracer
        assert tracer == ("PONG" if kind == "sentinel" else b"tracer")
        # Other errors are ignored, and each reply overrides the conclusion from earlier ones.
        replies = {line: reply for line, reply in replies.items() if not isinstance(reply, ReplyError)}
        detected = "sentinel" if "SENTINEL MASTERS" in replies else "standalone"
        if "INFO server" in replies:
            detected = re.search(r"redis_mode:(\w+)", replies["INFO server"].decode())[1]
        if "CLUSTER NODES" in replies and int(replies.get("CONFIG GET databases", [1])[-1]) <= 1:
            detected = "cluster"
        assert detected == kind

    def subscribe(self, connection, *channels):
        for count, channel in enumerate(channels, 1):
            assert connection.call("SUBSCRIBE", channel) == [b"subscribe", channel, count]

    def discover_standalone(self, connection):
        self.subscribe(connection, b"__Booksleeve_MasterChanged")

    def discover_sentinel(self, sentinel):
        self.master = master(sentinel)
        self.servers = [self.master, *listed(sentinel, "REPLICAS")]
        role = self.connection(self.master).call("ROLE")
        if role[0] != b"master":
            raise ReplyError("the named node is not a master")
        assert [type(it) for it in role[1:]] == [int, list]
        self.subscribe(sentinel, b"+sentinel", b"+switch-master")

    def discover_cluster(self, connection):
        self.read_cluster_nodes(connection)
        self.servers = self.nodes
        self.subscribe(connection, b"__Booksleeve_MasterChanged")

    def route(self, key):
        preferred = super().route(key)
        if preferred not in self.connections:
            for address in [preferred, *self.servers]:
                with suppress(*FAILURES):
                    if b"role:master" in self.connection(address).call("INFO", "replication"):
                        return address
        return preferred


@pytest.fixture
def keep():
    """Closes connections at the end of the test."""
    with ExitStack() as stack:
        yield stack.enter_context


@pytest.mark.parametrize("victim", VICTIMS)
@pytest.mark.parametrize("mode", PORTS)
def test_the_libraries_carry_on(make_cluster, keep, mode, victim):
    failover, numbers = Failover(make_cluster, mode), itertools.count()
    seeds = failover.seeds()
    # Jedis is first, so that its events cannot be a side effect of the others' lookups.
    clients = [library(mode, seeds, keep) for library in (Jedis, Lettuce, Redisson, StackExchange)]
    for client in clients:
        client.wait_for_progress(numbers)
    failover.kill(victim, failover.node_at(clients[0].route("numbers:0")))
    for client in clients:
        client.wait_for_progress(numbers)
    assert {number for client in clients for number in client.acknowledged} <= failover.stored()


def test_jedis_leaves_a_dead_follower_that_was_named_to_it(make_cluster, keep):
    failover, numbers = Failover(make_cluster, "sentinel"), itertools.count()
    jedis = Jedis("sentinel", failover.seeds(), keep)
    jedis.wait_for_progress(numbers)
    leader = failover.cluster.leader()
    # A listener that reconnects repeats the lookup, and a follower names itself if the leader is slow to answer.
    leader.pause()
    jedis.listeners.append(jedis.listen(failover.address(failover.cluster.others(leader)[0])))
    leader.resume()
    named = failover.node_at(jedis.master)
    assert named is not leader
    named.kill()
    jedis.wait_for_progress(numbers)
    assert jedis.acknowledged <= failover.stored()


@pytest.mark.parametrize("mode", ["standalone", "cluster"])
def test_stackexchange_detects_the_mode_without_dangerous_commands(make_cluster, mode):
    """Such a user cannot run INFO, which would correct the conclusion from SENTINEL MASTERS."""
    with Connection(Failover(make_cluster, mode).seeds()[0]) as connection:
        connection.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all", "-@dangerous")
        connection.call("AUTH", "app", "secret")
        StackExchange.handshake(connection, mode)
