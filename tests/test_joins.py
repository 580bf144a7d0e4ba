"""Which nodes a cluster with a password admits."""

import shutil
from pathlib import Path

import pytest

from support.node import options, run
from support.waiting import wait_until

REFUSAL = "has a password that the other has not proved"


def start(node):
    node.spawn().wait_until_ready(60)
    return node


def add(cluster, password=None, **settings):
    node = cluster.add()
    node.settings.pop("redis.password", None)
    node.settings |= settings | ({"redis.password": password} if password else {})
    return node


def assert_refused(node):
    """Starts the node, and ends it once it is refused."""
    event = node.spawn().wait_for_event(lambda it: REFUSAL in str(it) or "joined" in it["message"], "it has an answer")
    assert REFUSAL in str(event) and "redis.password" in str(event) and "discovery.secret" in str(event)
    node.kill()
    assert "connected to a peer" not in node.log_text(1000) and not (node.data / "map").exists()


@pytest.mark.parametrize(
    ("settings", "commands", "wrong"),
    [
        ({"redis__password": "right"}, [], "wrong"),
        ({"redis__password": "former"}, ["CONFIG SET requirepass right"], "former"),
        ({}, ["ACL SETUSER app on >weak ~* +@all -@dangerous", "ACL SETUSER default >right"], "weak"),
        ({}, ["ACL SETUSER admin on >right ~* &* +@all", "ACL SETUSER default off >weak"], "weak"),
        ({}, ["ACL SETUSER admin on >right ~* &* +@all", "ACL SETUSER default -@all"], "wrong"),
    ],
    ids=["configured", "requirepass", "default user", "administrator", "restricted"],
)
def test_a_new_node_must_prove_the_password(make_cluster, settings, commands, wrong):
    cluster = make_cluster(1, **settings).start()
    with cluster.nodes[0].connect() as connection:
        connection.call("SET", "key", "value")
        for command in commands:
            connection.call(*command.split())
    assert_refused(add(cluster))
    assert_refused(add(cluster, wrong))
    user = "admin" if "admin" in str(commands) else "default"
    assert start(add(cluster, "right")).client(username=user).get("key") == "value"


@pytest.mark.parametrize("proof", ["secret", "certificate"])
def test_a_secret_or_a_certificate_replaces_the_password(make_cluster, ca, proof):
    # Both forms also accept connections without them.
    secret = {"discovery.secret": "the secret of the cluster", "discovery.other_secret": "none"}
    settings = secret if proof == "secret" else ca.issue("node").settings | {"discovery.tls": "optional"}
    cluster = make_cluster(1, redis__password="right")
    cluster.nodes[0].settings |= settings
    start(cluster.nodes[0]).client().set("key", "value")
    assert_refused(add(cluster))
    assert start(add(cluster, **settings)).client(password="right").get("key") == "value"


def test_members_stay_and_return_without_the_new_password(make_cluster):
    cluster = make_cluster(3).start()
    first, second, third = cluster.nodes
    for password, former in [("one", None), ("two", "one")]:
        cluster.stop(third)
        client = first.client(password=former)
        assert client.set("leader", "elected") and client.config_set("requirepass", password)
        assert start(third).client(password=password).incr(password) == 1
    assert REFUSAL not in first.log_text(1000) + second.log_text(1000)


def test_initial_members_must_share_the_password(make_cluster):
    cluster = make_cluster(2, redis__password="right")
    first, second = cluster.nodes
    first.spawn().wait_for_text("the cluster is forming")
    del second.settings["redis.password"]
    second.spawn().wait_for_text(REFUSAL)
    second.kill()
    assert not (second.data / "map").exists()


def test_a_wiped_host_without_the_password_does_not_bootstrap(make_cluster):
    cluster = make_cluster(3, founders=1)
    host, second, _ = map(start, cluster.nodes)
    second.client().config_set("requirepass", "right")
    host.kill()
    host.wipe()
    # With another directory beside its own, it first waits for members.
    (host.data.parent / "other").mkdir(parents=True)
    host.spawn().wait_for_text("cannot join the cluster of")
    wait_until(lambda: host.client().info("server")["uptime_in_seconds"] >= 6, "its wait has passed", interval=0.1)
    assert not (host.data / "map").exists()
    host.kill()
    host.settings["redis.password"] = "right"
    assert start(host).info()["cluster_id"] == second.client(password="right").info("piccolo")["cluster_id"]


def test_an_unproven_cluster_cannot_stop_a_node_at_the_address_of_its_member(make_cluster):
    cluster = make_cluster(2, founders=1)
    host, other = map(start, cluster.nodes)
    for node in cluster.nodes:
        node.kill()
    host.wipe()
    host.settings["redis.password"] = "right"
    start(host)
    other.spawn().wait_for_text(REFUSAL)
    assert host.client().set("key", "value") and cluster.status(host)["conflicts"] == []


def test_a_copy_of_a_running_node_with_a_password_does_not_start(make_node, tmp_path):
    original = make_node(redis__password="right").start()
    copy = make_node(redis__password="right")
    folder = f"node-{copy.settings['discovery.bind_port']}"
    original.pause()
    shutil.copytree(original.data, Path(copy.settings["node.data_dir"]) / folder)
    original.resume()
    assert run(*options(copy.settings), cwd=tmp_path).returncode == 4


def test_a_rolling_upgrade_from_format_4_closes_the_cluster(make_cluster, released):
    cluster = make_cluster(3, redis__password="former")
    for node in cluster.nodes:
        node.program = released(4)
    client = cluster.start().nodes[0].client()
    client.config_set("requirepass", "right")
    for count, node in enumerate(cluster.nodes[:3], 1):
        assert node.stop() == 0
        node.program = None
        assert start(node).client(password="right").incr("upgraded") == count
        if count == 1:
            start(add(cluster, "right"))
    old = add(cluster, "right")
    old.program = released(4)

    def is_closed():
        # Until the cluster has its key, the node is rejected for its format.
        if not old.is_running:
            old.spawn()
        return REFUSAL in old.log_text()

    wait_until(is_closed, "an older release cannot connect", 30)
    assert_refused(add(cluster, "former"))
