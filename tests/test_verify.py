"""Consistency checks on real clusters whose replicas are made to differ."""

import json
import shutil

import pytest

from support.node import run
from support.resp import ReplyError
from support.waiting import wait_until

VALUE = b"the balance of this account is one hundred"
CRC32C_POLYNOMIAL = 0x105EC76F1


def changed(shift):
    """Another value with the same CRC32C, so that no checksum on disk notices it."""
    return (int.from_bytes(VALUE, "little") ^ CRC32C_POLYNOMIAL << shift).to_bytes(len(VALUE), "little")


def local_value(node):
    return node.read_local("GET", "account")


def start(make_cluster, **settings):
    cluster = make_cluster(3, storage__segment_size="1MiB", **{"cluster__verify_interval_ms": 0, **settings}).start()
    cluster.nodes[0].client().set("account", VALUE)
    wait_until(lambda: all(local_value(node) == VALUE for node in cluster.nodes), "all replicas have the key")
    return cluster


def corrupt(cluster, node, shift=0):
    cluster.stop(node)
    files = [path for path in node.data.rglob("*") if path.is_file() and VALUE in path.read_bytes()]
    assert files
    for path in files:
        path.write_bytes(path.read_bytes().replace(VALUE, changed(shift)))
    node.start()
    cluster.wait_until_caught_up()


def ask(node, *words):
    return run(*words, "--address", "{}:{}".format(*node.redis_address), cwd=node.folder, timeout=90)


def verify(node):
    ended = ask(node, "verify", "--json")
    assert ended.stdout, ended.stderr
    return ended.returncode, sorted(shard["result"] for shard in json.loads(ended.stdout)["shards"])


def replica_ids(status):
    return {voter["replica"] for shard in status["shards"] for voter in shard["voters"]}


def wait_for_rebuild(cluster, before):
    status = cluster.wait_for(lambda now: cluster.is_ok(now) and replica_ids(now) - before, "a replica is rebuilt", 60)
    assert len(before - replica_ids(status)) == 1
    cluster.wait_until_ok()
    assert [local_value(node) for node in cluster.nodes] == [VALUE] * 3


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_diverged_replica_is_reported_and_rebuilt_under_load(make_cluster, tmp_path, role):
    cluster = start(make_cluster)
    asked, _, bad = cluster.nodes
    before = replica_ids(cluster.status())
    corrupt(cluster, bad)
    assert ask(asked, "shard", "lead", 0, "n3" if role == "leader" else "n2").returncode == 0
    cluster.wait_until_led()
    assert wait_until(lambda: local_value(bad), "it has replayed the write") == changed(0)
    load = cluster.load(clients=3, pause=0.02)

    ended = ask(asked, "verify")
    assert (ended.returncode, "the data on n3 differed" in ended.stdout) == (3, True), ended
    wait_for_rebuild(cluster, before)
    bad.wait_for_text("consistency check failed")
    assert "the data on n3 differed" in ask(asked, "status").stdout
    assert "the data on n3 differed" in ask(asked, "events").stdout
    assert verify(bad) == (0, ["consistent"])
    load.judge(tmp_path)


def test_a_quarantine_survives_a_restart(make_cluster):
    cluster = start(make_cluster)
    leader = cluster.leader()
    diverged, other = cluster.others(leader)
    corrupt(cluster, diverged)
    cluster.wait_until_led()
    with leader.connect() as connection:
        connection.call("PICCOLO", "VERIFY")
        diverged.wait_for_text("has diverged and will be replaced")
    for node in (leader, other, diverged):
        node.kill()
    holds = (diverged.data / "holds").read_bytes()
    (diverged.data / "holds").write_bytes(holds[:-1] + bytes([holds[-1] ^ 1]))
    assert diverged.spawn().wait() == 1 and "holds cannot be used" in diverged.log_text()
    (diverged.data / "holds").write_bytes(holds)
    diverged.spawn().wait_for_text("loaded the snapshots")
    cluster.wait_for(lambda status: status["cluster"]["state"] == "no_quorum", "it has started")
    with pytest.raises(ReplyError, match="^CLUSTERDOWN"):
        local_value(diverged)
    for node in (leader, other):
        node.spawn()
    cluster.wait_until_ok()
    wait_until(lambda: verify(leader) == (0, ["consistent"]), "it is rebuilt", 60)


def test_a_quarantined_replica_with_the_longest_log_does_not_block_the_election(make_cluster):
    cluster = start(make_cluster)
    leader, behind, diverged = cluster.nodes
    corrupt(cluster, diverged)
    # The balancer may remove the replica at once, so all nodes return to a moment before the check, but for the quarantine.
    for node in cluster.nodes:
        node.pause()
    for node in cluster.nodes:
        shutil.copytree(node.data, node.folder / "copy")
    for node in cluster.nodes:
        node.resume()
    cluster.wait_until_ok()
    leader.client().execute_command("PICCOLO", "VERIFY")
    diverged.wait_for_text("has diverged and will be replaced")
    shutil.copy(diverged.data / "holds", diverged.folder / "copy")
    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.data)
        (node.folder / "copy").rename(node.data)
    diverged.spawn()
    assert leader.start().client().set("acknowledged", 1)
    cluster.wait_for(lambda now: any(it["quarantined"] for it in now["shards"][0]["voters"]), "it is quarantined")
    leader.kill()
    behind.start()
    for node in (behind, diverged):
        assert node.client().mget("acknowledged", "account") == ["1", VALUE.decode()]


@pytest.mark.quick
def test_periodic_checks_rebuild_only_the_shard_that_differs(make_cluster):
    cluster = start(make_cluster, cluster__shards=4, cluster__verify_interval_ms=1000)
    before = replica_ids(cluster.status())
    corrupt(cluster, cluster.nodes[2])
    wait_for_rebuild(cluster, before)


def test_without_a_majority_nothing_is_destroyed(make_cluster):
    cluster = start(make_cluster)
    first, second, third = cluster.nodes
    before = replica_ids(cluster.status())
    corrupt(cluster, second, 1)
    corrupt(cluster, third, 2)
    for node in cluster.nodes:
        assert verify(node) == (3, ["no_majority"])
        assert cluster.status(node)["cluster"]["state"] == "degraded"
    assert replica_ids(cluster.status(first)) == before
    assert [local_value(node) for node in cluster.nodes] == [VALUE, changed(1), changed(2)]

    # Periodic checks are off and digests are only in memory, so only the stored result can tell.
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.spawn()
    for node in cluster.nodes:
        node.wait_until_ready(60)
    status = cluster.wait_for(lambda now: now["cluster"]["state"] == "degraded", "the mismatch is known", node=first)
    after = status["shards"][0]["last_check"]
    assert (after["result"], len({replica["digest"] for replica in after["replicas"]})) == ("no_majority", 3)


def test_a_replica_that_is_down_does_not_count_as_verified(make_cluster):
    cluster = start(make_cluster, cluster__shards=2)
    assert verify(cluster.nodes[0]) == (0, ["consistent"] * 2)
    cluster.stop(cluster.nodes[2])
    cluster.wait_until_led()
    assert verify(cluster.nodes[0]) == (3, ["incomplete"] * 2)
