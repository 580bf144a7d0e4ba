"""Ordinary operations and mistakes: replaced disks, two nodes, a changed peer port, two clusters that meet."""

import json
import re

import pytest

from support.cluster import voters
from support.node import environment, free_port, options, run
from support.waiting import wait_until

KEYS = {f"key:{number}": str(number) for number in range(200)}


def fill(node):
    with node.client().pipeline(transaction=False) as pipeline:
        for key, value in KEYS.items():
            pipeline.set(key, value)
        pipeline.execute()


def content(node):
    client = node.client()
    keys = client.keys()
    return dict(zip(keys, client.mget(keys), strict=True))


def address(node):
    return "{}:{}".format(*node.redis_address)


def start(node):
    node.spawn().wait_until_ready(60)
    return node


def set_peer_port(node, port):
    node.settings |= {"discovery.bind_port": port, "discovery.hosts": [f"127.0.0.1:{port}"]}


@pytest.mark.parametrize("shards", [1, 4])
def test_a_rolling_replacement_that_waits_for_ready_keeps_quorum(make_cluster, shards):
    cluster = make_cluster(3, cluster__shards=shards).start()
    leader = cluster.leader()
    fill(leader)
    for node in [*cluster.others(leader), leader]:
        node.kill()
        node.wipe()
        status = cluster.status(start(node))
        for shard in status["shards"]:
            assert status["node"] in [voter["node"] for voter in shard["voters"]]
        assert status["ready"] is True
    assert content(leader) == KEYS


@pytest.mark.parametrize(("founders", "shards"), [(1, 1), (2, 4)])
def test_the_second_of_two_nodes_keeps_a_copy_for_rescue(make_cluster, make_node, tmp_path, founders, shards):
    cluster = make_cluster(2, founders=founders, cluster__shards=shards).start()
    first, second = cluster.nodes
    fill(first)

    def is_copied(status):
        return all(
            [learner["applied"] for learner in shard["learners"]] == [shard["last"]] for shard in status["shards"]
        )

    cluster.wait_for(is_copied, "each shard has a standby")
    with second.connect() as connection:
        connection.call("READONLY")
        wait_until(lambda: connection.call("DBSIZE") == len(KEYS), "the copy is complete")
    assert "2 copies of the data" in run("status", "--address", address(first), cwd=tmp_path).stdout
    first.kill()
    first.wipe()
    cluster.wait_for(lambda status: status["cluster"]["state"] == "no_quorum", "the loss is noticed")
    cluster.stop(second)
    second.spawn()
    cluster.wait_for(lambda status: status["cluster"]["state"] == "no_quorum", "the survivor has restarted")
    new = make_node().start()
    done = run("import", f"redis://{address(second)}", "--rescue", "--address", address(new), cwd=tmp_path)
    assert done.returncode == 3 and "majority" in done.stdout, done.stderr
    assert content(new) == KEYS


def test_writes_do_not_need_the_standby_and_a_third_node_promotes_it(make_cluster):
    cluster = make_cluster(3, founders=1)
    first, second, third = cluster.nodes
    start(first)
    [standby] = cluster.status(start(second))["shards"][0]["learners"]
    second.kill()
    fill(first)
    start(second)
    start(third)
    status = cluster.wait_for(lambda status: len(status["shards"][0]["voters"]) == 3, "three vote", 0, third)
    assert voters(status["shards"][0], status) == ["n1", "n2", "n3"]
    assert standby["replica"] in [voter["replica"] for voter in status["shards"][0]["voters"]]
    first.kill()
    assert content(cluster.leader()) == KEYS


def test_a_new_peer_port_is_refused_with_remedies_that_work(node, tmp_path):
    fill(node)
    old, old_port, port = node.data, node.peer_address[1], free_port()
    new = old.with_name(f"node-{port}")
    node.stop()
    set_peer_port(node, port)
    refused = run(*options(node.settings), cwd=tmp_path)
    assert refused.returncode == 1
    assert f"discovery.bind_port = {old_port}, or rename {old} to {new}" in refused.stderr
    assert list(old.parent.iterdir()) == [old]
    old.rename(new)
    assert content(node.start()) == KEYS
    node.stop()
    set_peer_port(node, old_port)
    old.mkdir()
    node.spawn().wait_for_text("this node")
    assert (old / "identity").exists()


def test_the_directory_of_a_node_is_refused_as_data_dir(node, tmp_path):
    node.stop()
    refused = run(*options({**node.settings, "node.data_dir": str(node.data)}), cwd=tmp_path)
    assert refused.returncode == 1 and "the directory above it" in refused.stderr


def test_port_zero_joins_again_beside_its_earlier_data(node, make_node):
    fill(node)
    joiner = make_node(discovery__bind_port=0, discovery__hosts=node.settings["discovery.hosts"])
    earlier = start(joiner).data
    joiner.stop()
    assert content(start(joiner)) == KEYS
    assert joiner.data == earlier or str(earlier) in json.dumps(joiner.log())


def test_a_host_that_bootstraps_again_after_a_lost_disk_stops_when_it_meets_the_first_cluster(make_cluster, tmp_path):
    cluster = make_cluster(3, founders=1, redis__password="secret")
    host, second, third = map(start, cluster.nodes)
    fill(host)
    old = host.info()["cluster_id"]
    for node in cluster.nodes:
        node.kill()
    host.wipe()
    assert start(host).info()["cluster_id"] != old
    host.client().set("stray", "write")
    second.spawn()
    third.spawn()
    assert host.wait(30) == 4 and f"older cluster {old}" in host.log_text()
    for node in second, third:
        node.wait_until_ready(60)
    assert content(second) == KEYS
    for node in second, third:
        node.pause()
    assert host.spawn().wait() == 4 and f"older cluster {old}" in host.log_text()
    for node in second, third:
        node.resume()

    host.data.rename(tmp_path / "aside")
    host.settings["discovery.hosts"] = [cluster.peer_address(1)]
    start(host)
    env = environment(PICCOLO_PASSWORD="secret")
    done = run("import", tmp_path / "aside", "--address", address(host), cwd=tmp_path, env=env)
    assert done.returncode == 0, done.stderr
    assert content(host) == KEYS | {"stray": "write"}
    cluster.wait_until_ok()


@pytest.mark.parametrize("mistake", ["hosts", "address"])
def test_unrelated_clusters_that_meet_both_serve_and_report_the_conflict(make_cluster, make_node, tmp_path, mistake):
    cluster = make_cluster(3, discovery__secret="a secret of this test, long enough").start()
    gone, second, third = cluster.nodes
    fill(second)
    old, client = second.info()["cluster_id"], second.client()
    wait_until(lambda: client.info("server")["uptime_in_seconds"] >= 4, "the ages will differ", interval=0.1)
    other = make_node(discovery__secret=gone.settings["discovery.secret"])
    if mistake == "address":
        # A new cluster of one takes the address of a member that is down.
        gone.kill()
        for node in second, third:
            node.pause()
        set_peer_port(other, gone.settings["discovery.bind_port"])
        start(other)
        for node in second, third:
            node.resume()
    else:
        # A node of the older cluster gets the newer one's list of hosts.
        start(other)
        cluster.stop(second)
        second.settings["discovery.hosts"] = other.settings["discovery.hosts"]
        start(second)
    new = other.info()["cluster_id"]

    def conflict(node, new_keys, advice):
        def is_reported(status):
            return any(
                {it[side]["id"]: it[side]["keys"] for side in ("this", "other")} == {old: len(KEYS), new: new_keys}
                and it["advice"].startswith(advice)
                and all(0 <= it[side]["age_seconds"] < 240 for side in ("this", "other"))
                for it in status["conflicts"]
            )

        return cluster.wait_for(is_reported, "the conflict is reported", node=node)["conflicts"][0]

    for node in other, second:
        assert conflict(node, 0, f"keep cluster {old}")["this"]["id"] == (new if node is other else old)
        shown = run("status", "--address", address(node), cwd=tmp_path)
        assert shown.returncode == 3
        for side, keys in ((old, len(KEYS)), (new, 0)):
            assert re.search(rf"CONFLICT: .*{side} \(age: \d+ s, keys: {keys}\)", shown.stdout), shown.stdout
    other.client().set("stray", "write")
    for node in other, second:
        conflict(node, 1, "both clusters may hold data")
        node.wait_for_text("cluster conflict")
        assert not re.search(r"\b(move|delete|empty)\b", json.dumps(node.log()))
    assert content(second) == KEYS and content(other) == {"stray": "write"}
    other.kill()
    cluster.wait_for(lambda status: status["conflicts"] == [], "the conflict ends", node=second)
