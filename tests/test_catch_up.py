"""A replica that catches up by snapshot holds one copy of the data, and never serves the state that it has dropped."""

import os
import random
import re
from pathlib import Path

import pytest

from support.sizes import FULL
from support.waiting import wait_until

DATA_MIB = int(os.environ.get("PICCOLO_CATCH_UP_MIB", "2048" if FULL else "192"))
VALUE_BYTES = 4000
KEYS = DATA_MIB * 256
SECONDS = 60 + DATA_MIB // 4


def peak(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) * 1024


def write(node, keys, seed):
    value, client = random.Random(seed).randbytes(VALUE_BYTES), node.client()
    for first in range(0, keys, 128):
        client.mset({f"key:{number}": value for number in range(first, first + 128)})
    return value


@pytest.mark.heavy
@pytest.mark.parametrize("outage", [*["restart"] * FULL, "pause"])
def test_catch_up_peaks_at_one_copy(make_cluster, outage):
    """The old state is in the heap of the startup thread after a restart, and in those of the cores after a pause."""
    cluster = make_cluster(3, cluster__shards=1, cluster__down_after_ms=3_600_000).start()
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    empty = follower.memory
    old = write(leader, KEYS, 1)
    wait_until(lambda: follower.read_local("DBSIZE") == KEYS, "the follower has the data", SECONDS)
    if outage == "restart":
        # A commit index is logged with the next entry.
        with leader.connect(timeout=SECONDS) as connection:
            connection.call("SET", "key:0", old)
            assert connection.call("WAITAOF", 1, 2, 0) == [1, 2]
        follower.kill()
    else:
        follower.client().memory_purge()
        follower.pause()
        Path(f"/proc/{follower.process.pid}/clear_refs").write_text("5")
    cluster.wait_for(lambda status: not cluster.is_ok(status), "the follower is missed", node=leader)
    # More than the leader keeps in memory.
    new = write(leader, 6144, 2)
    leader.client(socket_timeout=SECONDS).save()
    if outage == "restart":
        follower.spawn().wait_until_ready(SECONDS)
    else:
        follower.resume()

    def has_caught_up():
        assert follower.read_local("DBSIZE") == KEYS
        assert follower.read_local("GET", "key:6143") in (old, new)
        assert follower.client().info("keyspace")["db0"]["keys"] == KEYS
        return any(event["message"] == "received a snapshot" for event in follower.log())

    wait_until(has_caught_up, "the follower has loaded a snapshot", SECONDS)
    cluster.wait_until_caught_up(SECONDS)
    wait_until(lambda: follower.read_local("GET", "key:6143") == new, "it has applied the log", SECONDS)
    data = follower.client().info("memory")["used_memory"]
    print(f"data {data >> 20} MiB, peak {peak(follower) >> 20} MiB, empty process {empty >> 20} MiB")
    assert data >= KEYS * VALUE_BYTES
    assert peak(follower) - (empty if DATA_MIB < 1024 else 0) <= 1.25 * data
