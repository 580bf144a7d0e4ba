"""The HTTP port, /livez, /readyz, /servez and `piccolo health`."""

import json
import socket

import pytest

from support.cluster import shard_of, voters
from support.node import environment, free_port, run
from support.waiting import wait_until
from support.web import fetch, wait_for_probe


def health(node, *options):
    env = environment(PICCOLO_PASSWORD="outdated")
    return run("health", "--address", "{}:{}".format(*node.redis_address), *options, cwd=node.folder, env=env)


def probes(node):
    """The results of /livez, /readyz and `piccolo health`, without credentials."""
    statuses = [fetch(node, path, authorization=None, host="any.test").status for path in ("/livez", "/readyz")]
    return *statuses, health(node).returncode


@pytest.mark.quick
def test_readiness_needs_a_cluster_and_a_quorum_but_not_every_node(make_cluster):
    # Elections may take four timeouts before a node stops being ready.
    cluster = make_cluster(3, redis__password="secret", cluster__election_ms=1500)
    wait_for_probe(cluster.nodes[0].spawn(), "has not joined")
    assert probes(cluster.nodes[0]) == (200, 503, 3)
    for node in cluster.nodes[1:]:
        node.spawn()
    for node in cluster.nodes:
        wait_for_probe(node)

    leader = cluster.wait_until_ok().leader()
    survivor, other = cluster.others(leader)
    leader.kill()

    def is_ready_and_writes():
        assert fetch(survivor, "/readyz").status == 200
        return fetch(survivor, "/set/a/1").status == 200

    wait_until(is_ready_and_writes, "a write after the failover", 60)
    assert probes(survivor) == (200, 200, 0)
    assert health(leader).returncode == 1

    other.kill()
    wait_for_probe(survivor, "quorum")
    assert probes(survivor) == (200, 503, 3)
    assert "quorum" in json.loads(health(survivor, "--json").stdout)["reason"]
    assert fetch(survivor, "/get/a").status == 503
    leader.spawn()
    wait_for_probe(survivor)


def test_nodes_serve_for_as_long_as_some_shard_has_a_quorum(make_cluster):
    cluster = make_cluster(6, cluster__shards=2).start().wait_until_balanced()
    status = cluster.status()
    lost, healthy = ([cluster.named(name) for name in voters(shard_of(status, it), status)] for it in range(2))

    def serves(node):
        return fetch(node, "/servez", authorization=None).status == 200

    for node in cluster.nodes:
        wait_for_probe(node)
        assert serves(node)
    for node in lost[1:]:
        node.kill()
    for node in cluster.running():
        wait_for_probe(node, "quorum")
        assert serves(node)
        assert fetch(node, "/incr/{a}").status == 200

    restarted = healthy[0]
    restarted.kill()
    wait_until(lambda: fetch(lost[0], "/set/{a}/missed").status == 200, "a write", 60)
    restarted.spawn()
    wait_until(lambda: serves(restarted), "it serves", 60)
    assert restarted.read_local("GET", "{a}") == b"missed"
    assert fetch(restarted, "/readyz").status == 503

    for node in healthy[1:]:
        node.kill()
    wait_until(lambda: not any(map(serves, cluster.running())), "none serves", 60)


def test_a_restarted_node_is_ready_only_with_the_writes_that_it_missed(make_cluster):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    behind = cluster.others(leader)[0]
    behind.kill()
    for key in range(20):
        wait_until(lambda key=key: fetch(leader, f"/set/{key}", bytes(1 << 20)).status == 200, "a write", 60)
    reported = set()

    def has_reported_since(status):
        fetch(leader, "/incr/later")
        reported.add(status["shards"][0]["commit"])
        return len(reported - {None}) == 3

    cluster.wait_for(has_reported_since, "the leader has published a commit index beyond those writes")
    wait_for_probe(behind.spawn())
    replica = behind.connect()
    replica.call("READONLY")
    assert replica.call("EXISTS", *range(20)) == 20


def test_a_taken_port_is_skipped_unless_ports_are_strict(make_node):
    port = free_port(count=2)
    with socket.create_server(("127.0.0.1", port)):
        node = make_node(http__bind_port=port).start()
        assert node.info()["http_address"] == f"127.0.0.1:{port + 1}"
        assert fetch(node, "/livez").status == 200
        strict = make_node(http__bind_port=port, node__strict_ports=True).spawn()
        assert strict.wait() == 1 and "http.bind_port" in strict.log_text()


def test_health_works_without_http_and_without_the_default_user(make_node):
    node = make_node(http__enabled=False).start()
    assert node.info()["http_address"] == ""
    assert not any(event.get("listener") == "http" for event in node.log())
    node.connect().call("ACL", "SETUSER", "default", "off", "-@all")
    wait_until(lambda: health(node).stdout == "ready\n", "piccolo health succeeds")
