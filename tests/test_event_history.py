"""The cluster's history: `piccolo events`, and the load samples behind the dashboard's charts."""

import json
import re
import time

import pytest

from support.node import run
from support.resp import ReplyError
from support.waiting import wait_until
from support.web import fetch


def piccolo(node, *words):
    return run(*words, "--address", "{}:{}".format(*node.redis_address), cwd=node.folder)


def events(node):
    with node.connect() as connection:
        return json.loads(connection.call("PICCOLO", "EVENTS"))["events"]


def wait_for(node, text):
    return wait_until(lambda: [it for it in events(node) if text in it["message"]], text, 30, 0.1)


def down_since(cluster, node):
    return {it["name"]: it["down_since_unix_ms"] for it in cluster.status(node)["nodes"] if not it["alive"]}


def test_an_incident_can_be_read_without_a_quorum_and_after_a_restart(make_cluster):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    name, (witness, other) = cluster.name(leader), cluster.others(leader)
    leader.client().flushall()
    wait_for(witness, f"on {name}, user default at 127.0.0.1 sent FLUSHALL")

    killed = time.time_ns() // 10**6
    leader.kill()
    successor = cluster.leader()
    term = cluster.status(successor)["shards"][0]["term"]
    wait_for(witness, f"{cluster.name(successor)} was elected leader of shard 0 in term {term}")
    (down,) = wait_for(witness, f"{name} is down")
    other.kill()
    assert down["warning"]
    assert killed <= down["time_unix_ms"] <= time.time() * 1000

    assert "quorum" not in down["message"]
    last = f"{cluster.name(other)} is down, as seen from {cluster.name(witness)}; shards without a quorum: 0".encode()
    wait_until(lambda: last in (witness.data / "events").read_bytes(), "the history is stored")
    before = events(witness)
    witness.kill()
    witness.spawn().wait_for_text("loaded the snapshots")
    wait_until(lambda: piccolo(witness, "events").returncode == 0, "the node answers")
    assert json.loads(piccolo(witness, "events", "--json").stdout)["events"][: len(before)] == before
    assert down_since(cluster, witness)[name] == down["time_unix_ms"]
    assert re.search(rf"{name} has been down since 20\S+Z \(\d+s\)", piccolo(witness, "status").stdout)
    assert re.search(rf"\n20\S+Z  WARN   node +{name} is down", piccolo(witness, "events").stdout)

    (leader.data / "events").write_bytes(b"damaged")
    leader.start()
    wait_for(leader, "FLUSHALL")
    assert len(wait_for(leader, f"{name} is up again")) == 1


def test_an_orderly_stop_keeps_the_last_events(node):
    node.client().flushall()
    node.client().shutdown()
    assert node.wait() == 0
    commands = [it["message"].split()[-1] for it in events(node.start()) if it["kind"] == "admin"]
    assert commands == ["FLUSHALL", "SHUTDOWN"]


def test_resizes_and_admin_commands_are_recorded_without_secrets(node):
    assert piccolo(node, "shard", "resize", "2").returncode == 0
    assert [it["message"] for it in events(node) if it["kind"] == "resize"] == [
        "changing the number of shards from 1 to 2",
        "all keys have moved; the number of shards is 2",
    ]
    with node.connect() as connection:
        connection.call("ACL", "SETUSER", "app", "on", ">hunter2", "+@all", "-@admin")
        connection.call("ACL", "DELUSER", "two\nlines\x1b[2J")
        _, created, deleted = piccolo(node, "events", "--last", "2").stdout.splitlines()
        assert "sent ACL SETUSER app" in created
        assert "hunter2" not in created
        assert deleted.endswith("two\ufffdlines\ufffd[2J")
        with pytest.raises(ReplyError, match="invalid count"):
            connection.call("PICCOLO", "EVENTS", -1)
        connection.call("AUTH", "app", "hunter2")
        with pytest.raises(ReplyError, match="NOPERM"):
            connection.call("PICCOLO", "EVENTS")


def test_a_node_keeps_the_load_of_one_without_http_that_has_died(make_cluster):
    cluster = make_cluster(3)
    first, second, _ = cluster.nodes
    second.settings["http.enabled"] = False
    cluster.start()
    its_id, connection = cluster.status(second)["node"], second.connect()
    connection.call("CONFIG", "SET", "maxmemory", "100mb")

    def frames(query=""):
        return fetch(first, f"/dashboard/cluster{query}").json

    def loaded():
        connection.call("SET", "key", "text")
        with pytest.raises(ReplyError):
            connection.call("INCR", "key")
        return [it for it in frames() if it["nodes"].get(its_id, {}).get("errors")]

    frame = wait_until(loaded, "a sample with errors", 30, 0.1)[0]
    sample = frame["nodes"][its_id]
    assert sample["memory_limit"] == 100 << 20
    assert all(sample[name] > 0 for name in ("writes", "fsync", "cores", "resident_limit"))

    second.kill()
    wait_until(lambda: its_id not in frames("?seconds=0")[0]["nodes"], "the node has left the frames", 30, 0.1)
    assert frame in frames()
    assert all(it["time"] > frame["time"] for it in frames(f"?seconds=600&after={frame['time']}"))
    own = {"time": frame["time"], **frame["nodes"][cluster.status(first)["node"]]}
    assert own in fetch(first, "/dashboard/history").json
