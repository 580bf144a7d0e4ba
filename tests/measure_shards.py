"""Measures BullMQ with and without a hash tag, and LMOVE between shards, on three nodes with 16 shards.

    PICCOLO_NODE_MODULES=... python tests/measure_shards.py [JOBS]

`cargo xtask test` installs the Python environment and the Node.js packages under target/test-tools/.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from redis.crc import key_slot

from support.cluster import Cluster
from support.node import ROOT, Node, environment

SHARDS = 16
MOVES = 500


def bullmq_rate(node, prefix, jobs):
    host, port = node.redis_address
    command = ["node", ROOT / "tests/programs/bullmq_rate.js", host, str(port), prefix, str(jobs)]
    env = environment(NODE_PATH=os.environ["PICCOLO_NODE_MODULES"])
    return float(subprocess.check_output(command, env=env, stdin=subprocess.DEVNULL, timeout=600))


def lmove_latency(node, length):
    """The median in seconds, between two lists of that length."""
    lists = [b"one", b"other"]
    assert len({key_slot(key) * SHARDS // 16384 for key in lists}) == 2
    latencies = []
    with node.connect() as connection:
        for key in lists:
            connection.call("DEL", key)
            for first in range(0, length, 1000):
                connection.call("RPUSH", key, *(f"element {first + number:07}" for number in range(1000)))
        for _ in range(MOVES):
            start = time.perf_counter()
            assert connection.call("LMOVE", *lists, "LEFT", "RIGHT")
            latencies.append(time.perf_counter() - start)
            lists.reverse()
    return statistics.median(latencies)


def main(jobs="2000"):
    nodes = []
    (ROOT / "target").mkdir(exist_ok=True)
    # Not in /tmp, which may be in memory.
    with tempfile.TemporaryDirectory(dir=ROOT / "target") as directory:

        def make_node(**settings):
            nodes.append(Node(Path(directory) / str(len(nodes)), **settings))
            return nodes[-1]

        try:
            Cluster(make_node, 3, cluster__shards=SHARDS).start().wait_until_balanced()
            for prefix in ["{bull}", "bull"]:
                print(f"BullMQ with prefix {prefix}: {bullmq_rate(nodes[0], prefix, jobs):,.0f} jobs/s", flush=True)
            for length in [1000, 1_000_000]:
                print(f"LMOVE on lists of {length:,}: {lmove_latency(nodes[0], length) * 1000:.2f} ms", flush=True)
        finally:
            for node in nodes:
                node.kill()


if __name__ == "__main__":
    main(*sys.argv[1:])
