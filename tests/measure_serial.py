"""Measures the leader's serial time per request on three nodes with one shard, and calculates the ceilings that follow.

    PICCOLO_BIN=target/dist/piccolo python tests/measure_serial.py DIRECTORY

The nodes keep their data in DIRECTORY, which should be on a real disk. See "Many cores" in docs/benchmarks.md.
"""

import os
import statistics
import sys
import tempfile
from contextlib import suppress

from support.cluster import Cluster
from support.node import Node, run

ROUNDS = 3
CORES = (8, 32)
FORWARDED = "GET that a follower forwards"
# Whether the clients use the leader, and the options of `piccolo bench`.
LOADS = {
    "SET": (True, "--op set"),
    "SET, pipeline 16": (True, "--op set --pipeline 16"),
    "GET": (True, "--op get"),
    "GET, pipeline 16": (True, "--op get --pipeline 16"),
    "GET through a follower": (False, "--op get"),
    FORWARDED: (False, "--op get"),
}


def bench(node, options):
    address = "{}:{}".format(*node.redis_address)
    ended = run("bench", "-u", address, "--keys", "100000", "--clients", "500", *options.split(), cwd=node.folder)
    assert ended.returncode == 0, ended.stderr


def counters(leader, entry):
    """The commands of the clients' node, then the leader's seconds: CPU, shard, apply and peers."""
    info = leader.client().info("cpu")
    serial = [info[f"serial_{part}_seconds"] for part in ("shard", "apply", "peer")]
    return [entry.client().info("stats")["total_commands_processed"], leader.cpu_seconds(), *serial]


def microseconds(leader, entry, options):
    before = counters(leader, entry)
    bench(entry, f"--no-fill --seconds 1.5 {options}")
    commands, *seconds = (after - earlier for after, earlier in zip(counters(leader, entry), before, strict=True))
    return [1e6 * time / commands for time in seconds]


def measure(cluster):
    leader = cluster.leader()
    # Serial times are elapsed times, so the leader must not wait for the others' processors.
    own, *rest = os.sched_getaffinity(0)
    os.sched_setaffinity(0, rest)
    for node in cluster.nodes:
        for thread in map(int, os.listdir(f"/proc/{node.process.pid}/task")):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(thread, [own] if thread == leader.process.pid else rest)
    bench(leader, "--op fill")
    print("| load | CPU, µs | shard, µs | of which apply, µs | peers, µs |", *(f"{cores} cores |" for cores in CORES))
    print("| --- |" + " --: |" * (4 + len(CORES)))
    for name, (uses_leader, options) in LOADS.items():
        leader.client().config_set("maxmemory-policy", "allkeys-lru" if name == FORWARDED else "noeviction")
        entry = leader if uses_leader else cluster.others(leader)[0]
        rounds = [microseconds(leader, entry, options) for _ in range(ROUNDS)]
        cpu, shard, apply, peers = map(statistics.median, zip(*rounds, strict=True))
        ceilings = [1 / (shard + peers + (cpu - shard - peers) / cores) for cores in CORES]
        print(f"| {name} |", *(f"{figure:.2f} |" for figure in (cpu, shard, apply, peers, *ceilings)), flush=True)


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory(dir=os.path.abspath(sys.argv[1])) as directory:
        cluster = Cluster(lambda: Node(tempfile.mkdtemp(dir=directory), storage__fsync="always"), 3)
        try:
            for node in cluster.nodes:
                node.spawn("--threads", "1")
            measure(cluster.wait_until_ok())
        finally:
            for node in cluster.nodes:
                node.kill()


if __name__ == "__main__":
    main()
