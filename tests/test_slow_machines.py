"""One slow machine never stops the cluster. `cargo xtask bench --only slow` measures the times."""

import itertools
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from threading import Event

import pytest

from support.archive import Archive, wait_for_point
from support.history import Load
from support.node import run
from support.preload import build_library
from support.resp import Closed, Connection, ReplyError, command
from support.sizes import FULL, full_only
from support.slowness import SlowCluster
from support.waiting import wait_until
from support.web import fetch, metrics
from test_probes import health
from test_sentinel import fields, master

RESOURCES = {
    "hung_disk": "disk",
    "slow_disk": "disk",
    "frozen_files": "disk",
    "slow_links": "network",
    "starved_cpu": "cpu",
}
ROLES = ["leader", "follower"]
SECONDS = 30
VERDICT_SECONDS = 6
"""Twice the time after which a slow node hands over."""


def cases(brief, *dimensions):
    return list(itertools.product(*dimensions)) if FULL else brief


@pytest.fixture
def start(make_node, tmp_path):
    """Starts a cluster. Returns it, and the method that applies the fault."""
    library = build_library("slow_disk", tmp_path)
    with ExitStack() as stack:

        def start_cluster(fault, **settings):
            cluster = SlowCluster(make_node, library, relayed=fault == "slow_links", **settings)
            stack.enter_context(closing(cluster)).start().wait_until_balanced()
            for node in cluster.nodes:
                wait_for_probes(node, 200)
            return cluster, getattr(cluster, fault)

        yield start_cluster


def choose(cluster, role):
    """A node with that role in shard 0, and the others."""
    leader = cluster.leader()
    victim = leader if role == "leader" else cluster.others(leader)[0]
    return victim, cluster.others(victim)


@contextmanager
def served(nodes):
    """Light load on these nodes. No request may fail, and the history must be linearizable."""
    loads = [Load(lambda it=it: [it.redis_address], clients=2, pause=0.02, name=it.folder.name) for it in nodes]
    with ExitStack() as stack:
        for load in loads:
            stack.callback(load.start().stop_clients)
            load.acknowledged_after(0)
        yield loads[0]
    for load in loads:
        assert [it for it in load.finish().calls if it["outcome"] != "answered"] == [], load.refusals
        load.judge(nodes[0].folder)


@contextmanager
def repeating(clients):
    """Repeats each (node, step) on a connection of its own. Yields a function that waits for another step of each."""
    stop, counts = Event(), [0] * len(clients)

    def repeat(number, node, step):
        with node.connect(SECONDS) as connection:
            while not stop.is_set():
                step(connection)
                counts[number] += 1

    def advance():
        def has_advanced():
            for future in futures:
                assert not future.done(), repr(future.exception())
            return all(now > then for now, then in zip(counts, before, strict=True))

        before = list(counts)
        wait_until(has_advanced, "all clients make progress", 2 * SECONDS)

    with ThreadPoolExecutor(len(clients)) as pool:
        futures = [pool.submit(repeat, number, *client) for number, client in enumerate(clients)]
        try:
            yield advance
        finally:
            stop.set()
    for future in futures:
        future.result()


def pipeline(connection, commands):
    connection.send(b"".join(command(*words) for words in commands))
    replies = [connection.reply() for _ in commands]
    assert [it for it in replies if isinstance(it, ReplyError)] == []
    return replies


def wait_for_probes(node, code):
    def probes():
        return [fetch(node, path).status for path in ("/livez", "/readyz", "/servez")]

    wait_until(lambda: probes() == [200, code, code], f"the readiness probes return {code}", SECONDS, 0.05)


def wait_for_event(node, text):
    def is_recorded():
        with node.connect() as connection:
            return any(text in it["message"] for it in json.loads(connection.call("PICCOLO", "EVENTS"))["events"])

    wait_until(is_recorded, f"an event with {text!r}", SECONDS, 0.05)


def wait_for_hand_over(cluster, victim):
    def leads_nothing(status):
        return cluster.is_led(status) and all(it["leader_name"] != cluster.name(victim) for it in status["shards"])

    for node in cluster.others(victim):
        cluster.wait_for(leads_nothing, "the healthy nodes lead all shards", node=node)


def wait_until_named(asked, nodes):
    """Until Sentinel and cluster clients learn of exactly these nodes."""

    def is_named():
        with asked.connect() as sentinel, Connection(asked.bound("cluster")) as client, suppress(ReplyError):
            replicas = map(fields, sentinel.call("SENTINEL", "REPLICAS", "mymaster"))
            named = {master(sentinel), *((it["ip"], int(it["port"])) for it in replicas if "s_down" not in it["flags"])}
            client.call("HELLO", 3)
            slots = {it[1] for entry in client.call("CLUSTER", "SLOTS") for it in entry[2:]}
            shards = {it["port"] for shard in client.call("CLUSTER", "SHARDS") for it in shard["nodes"]}
            return named == {it.redis_address for it in nodes} and slots == shards == ports

    ports = {it.bound("cluster")[1] for it in nodes}
    wait_until(is_named, f"{len(nodes)} nodes are named to clients", SECONDS, 0.05)


def wait_for_redirect(node, others):
    """Until the node sends the cluster clients that it still has to the others."""
    with Connection(node.bound("cluster")) as client:

        def is_redirected():
            client.send(command("GET", "key"))
            return str(client.reply()).startswith("MOVED")

        wait_until(is_redirected, "it redirects", SECONDS, 0.05)
        ports = {it[1] for entry in client.call("CLUSTER", "SLOTS") for it in entry[2:]}
        assert ports == {it.bound("cluster")[1] for it in others}


def slow_nodes(status):
    return {it["name"]: (it["slow"], it["sick"]) for it in status["nodes"] if it.get("slow") or it.get("sick")}


def slow_series(node):
    return {
        it for it, value in metrics(node).items() if value and it.startswith(("piccolo_node_slow", "piccolo_node_sick"))
    }


def terms(cluster):
    return [(it["leader_name"], it["term"]) for it in cluster.wait_for(cluster.is_led, "all shards are led")["shards"]]


@pytest.mark.parametrize(
    ("fault", "role", "shards"),
    cases([(it, "leader", 1) for it in RESOURCES if it != "frozen_files"], RESOURCES, ROLES, [1, 4]),
)
def test_a_sick_node_is_reported_and_avoided_until_it_is_well(start, fault, role, shards):
    cluster, slow = start(fault, cluster__shards=shards, redis__cluster_port=0)
    victim, healthy = choose(cluster, role)
    name, resource, observer = cluster.name(victim), RESOURCES[fault], healthy[0]
    warning = f"{name} is slow: its {resource}"
    wait_until_named(observer, cluster.nodes)
    with served(healthy) as load:
        with slow(victim):
            wait_for_hand_over(cluster, victim)
            load.acknowledged_after(time.monotonic())
            for node in healthy:
                status = cluster.wait_for(lambda it: slow_nodes(it) == {name: (resource, True)}, warning, node=node)
                assert any(warning in it for it in status["warnings"])
                cluster.wait_for(lambda it: it["cluster"]["state"] == "degraded", "it is degraded", node=node)
                wait_until_named(node, healthy)
                assert health(node).returncode == 0
            wait_for_event(observer, warning)
            wait_for_probes(victim, 503)
            assert health(victim).returncode == 3
            wait_for_redirect(victim, healthy)
            labels = f'node_name="{name}",node_id="{victim.info()["node_id"]}",resource="{resource}"'
            assert slow_series(observer) == {f"piccolo_node_{it}{{{labels}}}" for it in ("slow", "sick")}
            table = run("status", "--address", "{}:{}".format(*observer.redis_address), cwd=observer.folder).stdout
            assert [line.split()[0] for line in table.splitlines() if f"SICK ({resource})" in line] == [name]

        wait_for_probes(victim, 200)
        wait_for_event(observer, f"{name} is no longer slow")
        cluster.wait_for(lambda it: cluster.is_ok(it) and not slow_nodes(it), "it is well", node=observer)
        wait_until_named(observer, cluster.nodes)
        assert not slow_series(observer)
        cluster.wait_until_balanced()


@pytest.mark.parametrize(
    ("role", "fsync"), cases([("leader", "always"), ("leader", "everysec")], ROLES, ["always", "everysec"])
)
def test_settings_change_while_a_file_system_is_frozen(start, role, fsync):
    cluster, freeze = start("frozen_files", storage__fsync=fsync)
    victim, healthy = choose(cluster, role)
    with served(healthy) as load, freeze(victim):
        assert healthy[0].client().config_set("slowlog-max-len", 77)
        assert healthy[1].client().config_get("slowlog-max-len") == {"slowlog-max-len": "77"}
        wait_for_hand_over(cluster, victim)
        load.acknowledged_after(time.monotonic())
        wait_until(lambda: fetch(victim, "/readyz").status == 503, "it is not ready", SECONDS, 0.05)
        if fsync == "always":
            sick = {cluster.name(victim): ("disk", True)}
            cluster.wait_for(lambda it: slow_nodes(it) == sick, "its disk is named", node=healthy[0])
    wait_until(lambda: "77" in victim.client().config_get("slowlog-max-len").values(), "it has the setting", SECONDS)


def test_a_node_that_is_removed_for_its_hung_disk_exits(start):
    cluster, hang = start("hung_disk", size=4, cluster__shards=4)
    victim, healthy = choose(cluster, "leader")
    with served(healthy), hang(victim):
        wait_for_hand_over(cluster, victim)
        address = "{}:{}".format(*healthy[0].redis_address)
        assert run("node", "remove", cluster.name(victim), "--address", address, cwd=victim.folder).returncode == 0
        assert victim.wait(SECONDS) == 4


@pytest.mark.parametrize(("fault", "role"), cases([("hung_disk", "leader")], RESOURCES, ROLES))
def test_contended_transactions_across_shards_go_on(start, fault, role):
    """The leader of shard 0 is their arbiter."""
    cluster, slow = start(fault, cluster__shards=4)
    victim, healthy = choose(cluster, role)
    keys, results = list("abcdefgh"), []

    def increment(connection):
        results.append(pipeline(connection, [["MULTI"], *(["INCR", key] for key in keys), ["EXEC"]])[-1])

    with ExitStack() as faults, repeating([(node, increment) for node in healthy * 4]) as advance:
        wait_until(lambda: sum(it.client().info()["transaction_conflicts"] for it in healthy) > 10, "they conflict")
        faults.enter_context(slow(victim))
        wait_for_hand_over(cluster, victim)
        for _ in range(20):
            advance()
    assert sorted(results) == [[count + 1] * len(keys) for count in range(len(results))]
    assert healthy[0].client().mget(keys) == [str(len(results))] * len(keys)


@pytest.mark.parametrize(
    ("fault", "role", "shards"),
    cases([("hung_disk", "leader", 4), ("hung_disk", "follower", 1)], RESOURCES, ROLES, [1, 4]),
)
def test_the_continuous_backup_goes_on(start, make_node, tmp_path, fault, role, shards):
    """The leader of shard 0 is the archiver."""
    archive = Archive(tmp_path / "archive")
    cluster, slow = start(fault, cluster__shards=shards, **archive.settings)
    victim, healthy = choose(cluster, role)
    values = dict.fromkeys("abcdefgh", "written during the fault")
    cluster.wait_for(lambda it: it["backup"] and it["backup"]["newest_point_unix_ms"], "there is a restore point")
    with served(healthy), slow(victim):
        healthy[0].client().mset(values)
        wait_for_point(healthy[0])
        archive.restore(target := make_node().start())
    assert target.client().mget(list(values)) == list(values.values())


@pytest.mark.parametrize(("fault", "shards"), cases([("hung_disk", 1), ("slow_links", 1)], RESOURCES, [1, 4]))
def test_a_subscriber_on_a_slow_follower_gets_its_messages_or_is_disconnected(start, fault, shards):
    cluster, slow = start(fault, cluster__shards=shards)
    victim, healthy = choose(cluster, "follower")
    with victim.connect(SECONDS) as far, healthy[0].connect() as near, healthy[1].connect() as publisher:
        far.call("SUBSCRIBE", "far")
        near.call("SUBSCRIBE", "near")
        with served(healthy), slow(victim):
            for number in range(10):
                assert publisher.call("PUBLISH", "near", number) == 1
                assert near.reply() == [b"message", b"near", b"%d" % number]
            pipeline(publisher, [["PUBLISH", "far", number] for number in range(10)])
            with suppress(Closed):
                for number in range(10):
                    assert far.reply() == [b"message", b"far", b"%d" % number]


@pytest.mark.parametrize(
    ("fault", "shards"), cases([("slow_disk", 1)], ["slow_disk", "slow_links", "starved_cpu"], [1, 4])
)
def test_equally_slow_nodes_keep_their_leaders(start, fault, shards):
    cluster, slow = start(fault, cluster__shards=shards)
    before = terms(cluster)
    with served(cluster.nodes) as load, slow(*cluster.nodes):
        load.run_for(VERDICT_SECONDS)
        assert terms(cluster) == before
        for node in cluster.nodes:
            assert not slow_nodes(cluster.status(node))
            assert fetch(node, "/readyz").status == 200


@pytest.mark.parametrize(("sync_ms", "shards"), cases([(300, 1)], [300, 600], [1, 4]))
def test_an_election_ends_although_every_disk_is_slow(start, sync_ms, shards):
    cluster, slow = start("slow_disk", cluster__shards=shards)
    leader, survivors = choose(cluster, "leader")
    with slow(*cluster.nodes, sync_ms=sync_ms):
        survivors[0].client().set("before", 1)
        leader.kill()
        wait_for_hand_over(cluster, leader)
        wait_until(lambda: fetch(survivors[0], "/set/after/2").status == 200, "a write", SECONDS)
        assert survivors[1].client().mget("before", "after") == ["1", "2"]


@full_only
@pytest.mark.heavy
def test_saturating_load_on_equally_slow_disks_causes_no_election(start, bounded):
    seconds = int(os.environ.get("PICCOLO_SATURATION_SECONDS", "600"))
    bounded(seconds + 240)
    cluster, slow = start("slow_disk")
    before, numbers, value = terms(cluster), itertools.count(), os.urandom(8 << 20)
    batches = [b"".join(command("SET", f"{batch}:{it}", value[:256]) for it in range(2000)) for batch in range(100)]

    def small(connection):
        connection.send(batches[next(numbers) % len(batches)])
        assert connection.exactly(5 * 2000) == b"+OK\r\n" * 2000

    def large(connection):
        key = f"large:{next(numbers) % 16}"
        assert pipeline(connection, [["SET", key, value], ["GET", key]]) == ["OK", value]

    clients = list(itertools.product(cluster.nodes, [small] * 6 + [large] * 2))
    with slow(*cluster.nodes, sync_ms=50), repeating(clients) as advance:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            advance()
            assert terms(cluster) == before
    assert terms(cluster) == before
    assert all(metrics(it)["piccolo_snapshot_duration_seconds_count"] > 1 for it in cluster.nodes)
