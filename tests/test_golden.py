"""What a real Redis answers to the golden scripts of all commands, a cluster of three answers through a node that does not lead."""

import subprocess
from pathlib import Path

import pytest

CRATES = Path(__file__).parent.parent / "crates"


def play(player, cluster, *options):
    """Plays all golden scripts through a node that does not lead."""
    node = cluster.others(cluster.leader())[0]
    address = "%s:%d" % cluster.client_address(node)
    scripts = sorted(CRATES.glob("*/tests/scripts/*.txt"))
    assert {script.parts[-4] for script in scripts} >= {"engine", "server"}
    played = subprocess.run(
        [player, address, *options, *scripts], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=200
    )
    assert played.returncode == 0, played.stdout + played.stderr


@pytest.mark.quick
def test_golden_scripts_through_a_follower(make_cluster, tool):
    play(tool("PICCOLO_PLAYER"), make_cluster(3).start())


def test_golden_scripts_in_the_other_protocol(make_cluster, make_redis, tool):
    """Each script is in RESP2 here where it has RESP3 and the other way round; a real Redis is asked what is expected."""
    redis = make_redis(version="redis-8.8")
    play(tool("PICCOLO_PLAYER"), make_cluster(3).start(), "--like", f"127.0.0.1:{redis.port}")


def test_golden_scripts_on_five_nodes_with_16_shards(make_cluster, tool):
    """The scripts use no hash tags, so nearly every command with several keys spans shards."""
    play(tool("PICCOLO_PLAYER"), make_cluster(5, **{"cluster.shards": 16}).start())
