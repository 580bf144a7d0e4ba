"""A cluster with one shard beside one with eight, for the scripts that measure what spanning shards costs."""

import argparse
import signal
import statistics
import tempfile
from contextlib import contextmanager
from pathlib import Path

from .cluster import Cluster
from .node import ROOT, Node
from .resp import command

SHARDS = 8


def parser(description):
    options = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--nodes", type=int, default=4, help="of each cluster (default: 4)")
    options.add_argument("--rounds", type=int, default=3, help="the median is reported (default: 3)")
    options.add_argument("--limit", type=int, default=60, help="seconds for a measurement and its setup (default: 60)")
    return options


def encode(commands):
    return b"".join(command(*words) for words in commands)


def exchange(connection, commands):
    """Sends the commands as one pipeline, and returns the replies."""
    connection.send(encode(commands))
    return [connection.reply() for _ in commands]


class Comparison:
    """Starts the clusters when they are needed."""

    def __init__(self, directory, options):
        self.directory, self.options = directory, options
        self.nodes, self.clusters = [], {}

    def make_node(self, **settings):
        self.nodes.append(Node(self.directory / str(len(self.nodes)), **settings))
        return self.nodes[-1]

    def once(self, shards, measure):
        """Runs `measure` on the nodes of an empty cluster, leader of shard 0 first. Returns its seconds, or why it failed."""
        if shards not in self.clusters:
            cluster = Cluster(self.make_node, self.options.nodes, cluster__shards=shards).start().wait_until_balanced()
            leader = cluster.leader()
            self.clusters[shards] = [leader, *cluster.others(leader)]
        nodes = self.clusters[shards]

        def expire(*_):
            # This also ends the threads of the measurement.
            for node in nodes:
                node.kill()
            raise TimeoutError(f"not within {self.options.limit} s")

        signal.signal(signal.SIGALRM, expire)
        signal.alarm(self.options.limit)
        try:
            with nodes[0].connect(None) as connection:
                connection.call("FLUSHALL")
            return measure(nodes)
        except Exception as error:  # noqa: BLE001
            # The cluster may still be at work on the request.
            for node in self.clusters.pop(shards):
                node.kill()
            return " ".join(f"{type(error).__name__}: {error}".split())[:120]
        finally:
            signal.alarm(0)

    def medians(self, measure):
        """The median seconds, or the first failure, on one shard and on eight, in alternating rounds."""
        samples, failures = {1: [], SHARDS: []}, {}
        for number in range(self.options.rounds):
            for shards in sorted(samples.keys() - failures.keys(), reverse=number % 2 == 1):
                samples[shards].append(sample := self.once(shards, measure))
                if isinstance(sample, str):
                    failures[shards] = sample
        return [failures.get(shards) or statistics.median(own) for shards, own in samples.items()]


@contextmanager
def comparing(options):
    (ROOT / "target").mkdir(exist_ok=True)
    # Not in /tmp, which may be in memory.
    with tempfile.TemporaryDirectory(dir=ROOT / "target") as directory:
        comparison = Comparison(Path(directory), options)
        try:
            yield comparison
        finally:
            for node in comparison.nodes:
                node.kill()


def milliseconds(result):
    return f"**{result}**" if isinstance(result, str) else f"{result * 1000:,.1f}"


def ratio(result, other):
    """None if one of them is a failure."""
    return None if isinstance(result, str) or isinstance(other, str) else result / other


def bounded(value, bound):
    """A cell that shows whether a ratio is within its bound."""
    if value is None:
        return ""
    return f"{value:.1f}" if value <= bound else f"**{value:.1f}**, above {bound}"
