"""Power cuts without `fsync = always`. A cut is `kill -9`, with the log rolled back to an earlier copy."""

import ctypes
import os
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.node import run
from support.releases import PREVIOUS
from support.resp import Closed, ReplyError
from support.sizes import full_only
from support.waiting import wait_until

SECONDS = 90


def start(make_cluster, fsync, size=3, **settings):
    cluster = make_cluster(size, storage__fsync=fsync, storage__segment_size="1MiB", **settings).start()
    call(cluster.leader(), "SET", "early", "1")
    wait_for_copies(cluster.nodes, early=b"1")
    cluster.wait_until_caught_up()
    return cluster


def call(node, *command, local=False):
    """The reply to an idempotent command, retried across elections. `local` reads the node's own replica."""

    def attempt():
        try:
            with node.connect() as connection:
                if local:
                    connection.call("READONLY")
                return [connection.call(*command)]
        except (Closed, OSError, ReplyError):
            return None

    return wait_until(attempt, f"{command} succeeds", SECONDS, interval=0.05)[0]


def wait_for_copies(nodes, **values):
    def agree():
        return all(call(node, "MGET", *values, local=True) == list(values.values()) for node in nodes)

    wait_until(agree, f"all replicas hold {values}", SECONDS, interval=0.05)


def write_unsynced(cluster, victims):
    """Copies the victims' logs, then writes a new key to all running nodes, and returns its name.

    Terms and the cluster map are always synced, so a copy from before a change of those is no power cut's result.
    """

    def synced_state():
        status = cluster.wait_for(lambda now: now["shards"][0]["term"], "there is a leader", node=victims[0])
        return status["cluster"]["epoch"], status["shards"][0]["term"]

    for key in (f"late{attempt}" for attempt in range(20)):
        before = synced_state()
        for node in victims:
            node.pause()
            shutil.rmtree(node.folder / "synced", ignore_errors=True)
            shutil.copytree(node.data / "log", node.folder / "synced")
            node.resume()
        for value in range(10, 0, -1):
            call(victims[0], "SET", key, str(value))
        wait_for_copies(cluster.running(), **{key: b"1"})
        if synced_state() == before:
            return key
    raise AssertionError("the leader keeps changing")


def cut_power(*nodes):
    for node in nodes:
        node.kill()
    for node in nodes:
        shutil.rmtree(node.data / "log")
        (node.folder / "synced").rename(node.data / "log")


def converges(cluster, **values):
    call(cluster.nodes[0], "SET", "after", "1")
    cluster.wait_until_ok(SECONDS).wait_until_caught_up(SECONDS)
    wait_for_copies(cluster.nodes, early=b"1", after=b"1", **values)


def drop_set_aside(cluster, node):
    """The status is degraded until the operator has removed what the node has saved."""
    node.wait_for_text("has diverged and will be replaced", SECONDS)
    node.wait_for_text("saved its state", SECONDS)
    status = cluster.wait_for(lambda now: "set-aside" in str(now["warnings"]), "the status names the files", node=node)
    assert status["cluster"]["state"] != "ok"
    shutil.rmtree(node.data / "set-aside")


def assert_no_leader(cluster, nodes):
    for node in nodes:
        cluster.wait_for(lambda now: sum(each["alive"] for each in now["nodes"]) >= 2, "two nodes meet", node=node)
    # The request waits for several election timeouts.
    with pytest.raises(ReplyError, match="CLUSTERDOWN"), nodes[0].connect(timeout=60) as connection:
        connection.call("GET", "early")


@pytest.mark.parametrize("fsync, restart_as", [("everysec", None), ("never", "always")])
def test_one_power_cut_loses_no_write(make_cluster, fsync, restart_as):
    cluster = start(make_cluster, fsync, cluster__patience_ms=2500)
    a = cluster.leader()
    b, c = cluster.others(a)
    cluster.stop(c)
    key = write_unsynced(cluster, [a])
    b.pause()
    cut_power(a)
    if restart_as:
        # Neither another setting nor a clean stop brings the tail back.
        a.settings["storage.fsync"] = restart_as
        a.spawn().wait_for_text("unclean stop")
        cluster.wait_for(lambda now: now["shards"], "it has loaded", node=a)
        cluster.stop(a)
    assert_no_leader(cluster, [a.spawn(), c.spawn()])
    b.resume()
    converges(cluster, **{key: b"1"})


def test_a_follower_regains_its_tail_from_the_same_leader(make_cluster):
    cluster = start(make_cluster, "never")
    follower = cluster.others(cluster.leader())[0]
    key = write_unsynced(cluster, [follower])
    cut_power(follower)
    follower.spawn()
    converges(cluster, **{key: b"1"})


@full_only
def test_a_power_cut_during_an_upgrade_loses_no_write(make_cluster, released):
    cluster = make_cluster(3, storage__fsync="everysec", storage__segment_size="1MiB", cluster__patience_ms=2500)
    for node in cluster.nodes:
        node.program = released(PREVIOUS)
    a, b, c = cluster.start().nodes
    cluster.stop(a)
    a.program = None
    call(a.start(), "SET", "early", "1")
    cluster.wait_until_caught_up()
    cluster.stop(c)
    key = write_unsynced(cluster, [a])
    b.pause()
    cut_power(a)
    assert_no_leader(cluster, [a.spawn(), c.spawn()])
    b.resume()
    converges(cluster, **{key: b"1"})
    a.kill()
    a.program = b.program
    a.spawn()
    converges(cluster, **{key: b"1"})


def test_a_majority_gets_its_writes_back_from_a_reachable_survivor(make_cluster):
    cluster = start(make_cluster, "everysec")
    victims = cluster.others(cluster.others(cluster.leader())[0])
    key = write_unsynced(cluster, victims)
    cut_power(*victims)
    for node in victims:
        node.spawn()
    converges(cluster, **{key: b"1"})


def test_a_majority_returns_alone_and_the_survivor_is_rebuilt(make_cluster):
    cluster = start(make_cluster, "never", cluster__heartbeat_ms=50, cluster__election_ms=250)
    survivor, *victims = cluster.nodes
    key = write_unsynced(cluster, victims)
    survivor.pause()
    cut_power(*victims)
    for node in victims:
        node.spawn()
    assert call(victims[0], "MGET", "early", key) == [b"1", None]
    survivor.resume()
    drop_set_aside(cluster, survivor)
    converges(cluster, **{key: None})


def test_a_standby_is_rebuilt_after_its_voter_lost_power(make_cluster):
    cluster = start(make_cluster, "everysec", size=2, founders=1)
    cluster.wait_for(lambda now: [each["lag"] for each in now["shards"][0]["learners"]] == [0], "there is a standby")
    voter = cluster.leader()
    key = write_unsynced(cluster, [voter])
    cut_power(voter)
    voter.spawn()
    drop_set_aside(cluster, cluster.others(voter)[0])
    converges(cluster, **{key: None})


def test_a_clean_stop_keeps_the_vote(make_cluster):
    cluster = start(make_cluster, "never")
    for node in cluster.nodes:
        cluster.stop(node)
    first, second = (node.spawn() for node in cluster.nodes[:2])
    assert call(first, "GET", "early") == b"1"
    assert "unclean stop" not in first.log_text(1000) + second.log_text(1000)


@contextmanager
def hung_disk(node):
    """Stops only the thread that writes the node's log."""
    seize, interrupt, detach, any_thread = 0x4206, 0x4207, 17, 0x40000000
    ptrace = ctypes.CDLL(None).ptrace
    ptrace.argtypes = [ctypes.c_long] * 4

    def find():
        try:
            tasks = Path(f"/proc/{node.process.pid}/task").iterdir()
            return next(int(task.name) for task in tasks if (task / "comm").read_text() == "log\n")
        except OSError:
            return None

    thread = wait_until(find, "the log thread is found")
    if ptrace(seize, thread, 0, 0) != 0:
        pytest.skip("ptrace is not permitted")
    ptrace(interrupt, thread, 0, 0)
    os.waitpid(thread, any_thread)
    try:
        yield
    finally:
        ptrace(detach, thread, 0, 0)


def test_a_stuck_voter_degrades_the_cluster(make_cluster, tmp_path):
    cluster = start(make_cluster, "always", cluster__election_ms=1000)
    leader = cluster.leader()
    follower = cluster.others(leader)[0]

    def is_reported():
        shown = run("status", "--address", "{}:{}".format(*leader.redis_address), cwd=tmp_path)
        return ": degraded" in shown.stdout and f"{cluster.name(follower)} is behind and not advancing" in shown.stdout

    with hung_disk(follower):
        call(leader, "SET", "missed", "1")
        wait_until(is_reported, "status reports the stuck voter", SECONDS, interval=0.5)
    converges(cluster, missed=b"1")
