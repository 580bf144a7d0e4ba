"""Clusters that serve several tests of a file, one after another."""

from .cluster import Cluster
from .node import Node
from .waiting import wait_until


class SharedClusters:
    def __init__(self, directories):
        self.directories, self.clusters, self.nodes = directories, {}, []

    def make_node(self, **settings):
        self.nodes.append(Node(self.directories.mktemp("shared"), **settings))
        return self.nodes[-1]

    def get(self, size, **settings):
        key = size, *sorted(settings.items())
        if key not in self.clusters:
            self.clusters[key] = Cluster(self.make_node, size, **settings).start()
            return self.clusters[key]
        cluster = self.clusters[key].wait_until_ok()
        assert len(cluster.running()) == size, "an earlier test has stopped a node; it needs make_cluster"
        with cluster.nodes[0].connect() as connection:
            call = connection.call
            for line in ("CLIENT KILL USER default", "FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH"):
                call(*line.split())
            wait_until(lambda: len(call("CLIENT", "LIST").splitlines()) == 1, "the earlier clients are gone")
        return cluster

    def print_logs(self):
        for node in self.nodes:
            print(f"--- the log of the shared node {Cluster.name(node)} ends with\n{node.log_text()}")

    def close(self):
        for node in self.nodes:
            node.kill()
