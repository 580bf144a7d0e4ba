"""One shard on three nodes, with a port for each client mode, and the kills that every client must survive."""

from contextlib import suppress

from .node import free_port
from .resp import Connection, ReplyError
from .waiting import wait_until

PORTS = {"standalone": "redis.bind_port", "sentinel": "redis.sentinel_port", "cluster": "redis.cluster_port"}
VICTIMS = ["leader", "own_node"]
KEYS = 16
"""A client appends each number to the list `numbers:<number mod KEYS>`, so that it uses many slots."""
SECONDS = 90


class Failover:
    """A started cluster, as the clients of one mode use it."""

    def __init__(self, make_cluster, mode, **settings):
        self.cluster, self.mode = make_cluster(3, **settings), mode
        for node in self.cluster.nodes:
            node.settings[PORTS[mode]] = free_port()
        self.cluster.start()
        self.wait_until_discoverable()

    def wait_until_discoverable(self):
        def lists_the_others(node):
            with Connection(self.address(node)) as connection, suppress(ReplyError):
                if self.mode == "cluster":
                    return len({it[1] for entry in connection.call("CLUSTER", "SLOTS") for it in entry[2:]}) == 3
                return len(connection.call("SENTINEL", "SENTINELS", "mymaster")) == 2

        wait_until(lambda: all(map(lists_the_others, self.cluster.nodes)), "all nodes are listed", SECONDS, 0.05)

    def address(self, node):
        return "127.0.0.1", node.settings[PORTS[self.mode]]

    def node_at(self, address):
        return next(it for it in self.cluster.nodes if address in (self.address(it), self.cluster.client_address(it)))

    def seeds(self):
        """The addresses to configure: one follower for a standalone client, otherwise all, with the leader first."""
        leader = self.cluster.leader()
        followers = self.cluster.others(leader)
        return [self.address(it) for it in (followers[:1] if self.mode == "standalone" else [leader, *followers])]

    def make_leader(self, node):
        def leads():
            with node.connect() as connection, suppress(ReplyError):
                connection.call("PICCOLO", "SHARD", "LEAD", 0, self.cluster.name(node))
            return all(self.cluster.leader_of(self.cluster.status(it)) is node for it in self.cluster.running())

        wait_until(leads, "the leader has changed", SECONDS, 0.1)

    def kill(self, victim, own):
        """Kills the leader, or the client's `own` node as a follower. A standalone client gets its node back."""
        node = self.cluster.leader()
        if victim == "own_node":
            if node is own:
                self.make_leader(self.cluster.others(own)[0])
            node = own
        node.kill()
        if self.mode == "standalone" and node is own:
            self.cluster.restart(node)
        return node

    def stored(self):
        with self.cluster.leader().connect() as connection:
            return {int(it) for key in range(KEYS) for it in connection.call("LRANGE", f"numbers:{key}", 0, -1)}
