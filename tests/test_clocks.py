"""Wrong wall clocks."""

import struct
import subprocess
import time
from pathlib import Path

import pytest

from support.waiting import wait_until
from support.web import metrics
from test_placement import ask

HOUR = 3600
SESSIONS = [f"session:{number}" for number in range(1000)]


@pytest.fixture
def clock_of(tmp_path):
    """Gives a node a clock of its own before it starts. Returns the function that sets its offset in seconds."""
    library = tmp_path / "wrong_clock.so"
    source = Path(__file__).parent / "support/wrong_clock.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True, timeout=60)

    def install(node):
        path = node.folder / "offset"
        path.write_bytes(bytes(8))
        node.enter = ["env", f"LD_PRELOAD={library}", f"CLOCK_OFFSET_FILE={path}"]

        def set_offset(seconds):
            with path.open("r+b") as file:
                file.write(struct.pack("q", seconds))

        return set_offset

    return install


def assert_right_time(node):
    client = node.client()
    assert client.set("later", 1, exat=int(time.time()) + HOUR)
    assert client.exists("later", *SESSIONS) == len(SESSIONS) + 1
    assert abs(client.time()[0] - time.time()) < 60
    assert int(client.client_info()["idle"]) < 60
    assert abs(client.ttl("later") - HOUR) < 60
    assert abs(int(client.eval("return redis.call('TIME')[1]", 0)) - time.time()) < 60


@pytest.mark.parametrize(("offset", "side"), [(2 * HOUR, "ahead of"), (-2 * HOUR, "behind")])
def test_one_wrong_clock_of_three_expires_nothing_and_is_named(make_cluster, clock_of, offset, side):
    cluster = make_cluster(3)
    clocks = {node: clock_of(node) for node in cluster.nodes}
    first = cluster.start().wait_until_led().leader()
    second, third = cluster.others(first)
    first.client().eval(f"for _, key in ipairs(KEYS) do redis.call('SET', key, 1, 'EX', {HOUR}) end", 1000, *SESSIONS)

    def wait_for_warnings(*nodes):
        expected = [f"the clock of {cluster.name(node)} is 7200 s {side} those of the other nodes" for node in nodes]
        for node in cluster.running():
            cluster.wait_for(lambda it: [text.split(";")[0] for text in it["warnings"]] == expected, "named", node=node)

    # The leader's clock jumps just before a write.
    clocks[first](offset)
    assert_right_time(first)
    wait_for_warnings(first)
    clocks[first](0)
    wait_for_warnings()

    # A follower starts with a wrong clock, and leads once only one right clock is left.
    cluster.stop(second)
    clocks[second](offset)
    second.start()
    cluster.wait_until_ok()
    wait_for_warnings(second)
    assert round(metrics(second)["piccolo_clock_error_seconds"]) == offset
    assert metrics(third)["piccolo_clock_error_seconds"] == 0
    first.kill()
    cluster.wait_until_led()
    ask(second, "shard", "lead", "0", cluster.name(second))
    wait_until(lambda: cluster.leader() is second, "it leads")
    assert_right_time(second)
