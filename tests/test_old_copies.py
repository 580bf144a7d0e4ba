"""A node with a sole voter does not serve an old copy of its data directory, and the later writes can be recovered."""

import shutil
from contextlib import suppress

import pytest

from support.node import run
from support.resp import Closed, Connection, ReplyError
from support.waiting import wait_until

COUNTERS = [f"counter:{number}" for number in range(8)]


def start(node):
    node.spawn().wait_until_ready(60)
    return node


def piccolo(node, *words, code=0):
    done = run(*words, "--address", "{}:{}".format(*node.redis_address), cwd=node.folder)
    assert done.returncode == code, done.stderr
    return done.stdout


def count_to(node, value):
    client = node.client()
    for key in COUNTERS:
        assert client.incrby(key, value - int(client.get(key) or 0)) == value


def wait_for_copy(standby, value):
    def has_all():
        with suppress(ReplyError):
            return all(standby.read_local("GET", key) == str(value).encode() for key in COUNTERS)

    wait_until(has_all, "the standby has the writes")


def copy_directory(node, is_running=True):
    """While the node runs, the copy stands for a disk image. Its peers then cannot tell the copy by the number of its starts."""
    if is_running:
        node.pause()
    else:
        assert node.stop() == 0
    shutil.copytree(node.data, node.folder / "copy")
    node.resume() if is_running else start(node)


def put_copy_back(node):
    node.kill()
    shutil.rmtree(node.data)
    (node.folder / "copy").rename(node.data)


def assert_never_serves(cluster, node):
    """Starts the node, and writes to it until it has ended."""
    node.spawn()

    def has_ended():
        with suppress(Closed, OSError, ReplyError), Connection(cluster.client_address(node), 5) as connection:
            pytest.fail(f"INCR returned {connection.call('INCR', COUNTERS[0])}")
        return not node.is_running

    wait_until(has_ended, "the node has ended", 30)
    assert node.wait() == 4 and "old copy" in node.log_text() and "piccolo recover" in node.log_text()


def two_nodes(make_cluster, is_running=True, **settings):
    """The first node has ended. Its directory is a copy in which the counters are 1, and the second node has 100."""
    cluster = make_cluster(2, founders=1, **settings)
    voter, standby = map(start, cluster.nodes)
    count_to(voter, 1)
    wait_for_copy(standby, 1)
    copy_directory(voter, is_running)
    count_to(voter, 100)
    wait_for_copy(standby, 100)
    if not is_running:
        cluster.wait_for(lambda now: any(it["incarnation"] == 2 for it in now["nodes"]), "it is noted", node=standby)
    put_copy_back(voter)
    return cluster, voter, standby


@pytest.mark.parametrize(
    ("is_running", "settings"),
    [
        (True, {}),
        (True, {"cluster__shards": 4}),
        (False, {}),
        (False, {"discovery__secret": "the secret of the cluster"}),
    ],
    ids=["image", "shards", "stopped", "secret"],
)
def test_an_old_copy_of_the_voter_never_serves_and_the_standby_takes_over(make_cluster, is_running, settings):
    cluster, voter, standby = two_nodes(make_cluster, is_running, **settings)
    assert_never_serves(cluster, voter)
    standby.kill()
    assert_never_serves(cluster, voter)
    standby.spawn().wait_for_text("cluster state changed")
    piccolo(standby, "recover", "--yes")
    assert standby.client().mget(COUNTERS) == ["100"] * len(COUNTERS)
    voter.data.rename(voter.folder / "aside")
    voter.settings["discovery.hosts"] = [cluster.peer_address(1)]
    assert start(voter).client().incr(COUNTERS[0]) == 101


def test_two_nodes_that_each_have_sole_voters_compare_before_either_serves(make_cluster):
    cluster = make_cluster(2, cluster__shards=2).start()
    first, second = cluster.nodes
    cluster.wait_for(lambda now: all(len(it["learners"]) == 1 for it in now["shards"]), "each shard has a standby")
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.spawn()
    cluster.wait_until_ok()
    copy_directory(first)
    count_to(first, 100)
    wait_for_copy(second, 100)
    second.kill()
    put_copy_back(first)
    second.spawn().wait_for_text("only voter of a shard")
    first.spawn()
    assert first.wait(30) == 4 and "that this node has lost" in first.log_text()
    assert "serving without comparing" not in first.log_text() and "ready to serve" not in first.log_text()


@pytest.mark.parametrize("kept", ["standby", "voter"])
def test_a_voter_serves_while_its_standby_is_down_and_stops_when_that_returns_with_lost_writes(make_cluster, kept):
    _, voter, standby = two_nodes(make_cluster)
    standby.kill()
    # Its log outgrows the standby's, and it restarts.
    for _ in range(50):
        (voter if voter.is_running else start(voter)).client().incr("meanwhile")
    assert voter.stop() == 0
    start(voter)
    standby.spawn()
    assert voter.wait(30) == 4 and "old copy" in voter.log_text()
    if kept == "standby":
        piccolo(standby, "recover", "--yes")
        # The counters exist with other values, and are listed.
        assert "already exist" in piccolo(standby, "import", voter.data, code=3)
        assert standby.client().mget(COUNTERS[0], "meanwhile") == ["100", "50"]
    else:
        standby.kill()
        standby.data.rename(standby.folder / "aside")
        (voter.data / "barred").unlink()
        start(voter)
        assert start(standby).client().mget(COUNTERS[0], "meanwhile") == ["1", "50"]


def test_recovery_continues_from_a_standby_that_has_stopped_following(make_cluster, released):
    cluster = make_cluster(2, founders=1)
    voter, standby = cluster.nodes
    # That release goes on serving, so the standby is certain to see the other log.
    voter.program = released(4)
    count_to(start(voter), 1)
    start(standby)
    copy_directory(voter)
    count_to(voter, 100)
    wait_for_copy(standby, 100)
    put_copy_back(voter)
    start(voter)
    cluster.wait_for(lambda now: now["shards"][0]["learners"][0]["forked"], "the fork is reported", node=standby)
    assert voter.stop() == 0
    voter.program = None
    assert_never_serves(cluster, voter)
    piccolo(standby, "recover", "--yes")
    assert standby.client().incr(COUNTERS[0]) == 101


@pytest.mark.parametrize("change", ["moved", "joined"])
def test_an_old_copy_is_noticed_after_the_cluster_has_changed(make_cluster, change):
    cluster = make_cluster(2, founders=1, cluster__replicas=1 if change == "moved" else 3)
    first, second = cluster.nodes
    count_to(start(first), 1)
    if change == "moved":
        start(second)
        copy_directory(first)
        piccolo(first, "shard", "move", 0, "n1", "n2")
    else:
        copy_directory(first)
        start(second)
    count_to(first, 100)
    wait_for_copy(second, 100)
    put_copy_back(first)
    if change == "moved":
        assert_never_serves(cluster, first)
    else:
        # The copy knows of no other node to wait for.
        assert first.spawn().wait(30) == 4 and "old copy" in first.log_text()
    assert second.read_local("GET", COUNTERS[0]) == b"100"
