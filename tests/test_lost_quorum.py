"""Most voters of a shard are gone for good: `piccolo recover`, and `piccolo import --rescue`."""

import itertools
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from redis.crc import key_slot

from support.archive import Archive, wait_for_point
from support.cluster import shard_of, voters
from support.node import run
from support.resp import ReplyError
from support.waiting import wait_until
from test_event_history import wait_for as wait_for_event
from test_recovery import address, restore, transfer
from test_verify import ask

KEYS = {f"key:{number}": str(number) for number in range(600)}


def recover(node, *arguments, code=0):
    done = run("recover", *arguments, "--address", address(node), cwd=node.folder, timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def filled(make_cluster, nodes, shards, **settings):
    cluster = make_cluster(nodes, cluster__shards=shards, **settings).start()
    cluster.wait_until_balanced()
    with cluster.nodes[0].connect(timeout=60) as connection:
        assert connection.call("MSET", *itertools.chain(*KEYS.items())) == "OK"
        assert connection.call("WAITAOF", 0, 2, 0)[1] == 2
    return cluster


def voters_of(cluster, shard):
    status = cluster.status()
    return [cluster.named(name) for name in voters(shard_of(status, shard), status)]


def lose(cluster, nodes):
    for node in nodes:
        node.kill()
    for node in cluster.running():
        cluster.wait_for(lambda now: now["cluster"]["state"] == "no_quorum", "the loss is noticed", node=node)


def assert_refused(node):
    assert node.wait(60) == 4, node.log_text()
    assert "was removed from cluster" in node.log_text()
    node.process = None


@pytest.mark.parametrize("shard", [0, 3])
def test_five_nodes_are_rescued_and_recovered_after_two_voters_are_lost(make_cluster, make_node, shard):
    cluster = filled(make_cluster, 5, 6)
    survivor, *lost = voters_of(cluster, shard)
    survivor.client().acl_setuser("app", enabled=True, nopass=True, commands=["+@all", "-sync"], keys="*")
    assert "nothing to recover" in recover(survivor)
    lose(cluster, lost)
    # It then does not know that the last entries of its logs are committed.
    survivor.kill()
    survivor.spawn()
    cluster.wait_for(lambda now: sum(it["alive"] for it in now["nodes"]) == 3, "it is back", node=survivor)

    plan = json.loads(run("recover", "--dry-run", "--json", "--address", address(survivor), cwd=survivor.folder).stdout)
    assert sorted(it["name"] for it in plan["lost"]) == sorted(map(cluster.name, lost))
    assert {"shard": shard, "name": cluster.name(survivor)}.items() <= next(
        it for it in plan["shards"] if it["shard"] == shard
    ).items()
    copy = make_node().start()
    restore(copy, f"redis://{address(survivor)}", "--rescue", "--users", code=3)
    assert copy.client().mget(KEYS) == list(KEYS.values()) and "app" in copy.client().acl_users()
    with survivor.connect() as connection:
        with pytest.raises(ReplyError, match="no such file"):
            connection.call("PICCOLO", "FILE", "../" + survivor.data.name + "/identity", 0, 100)
        with pytest.raises(ReplyError, match="is down too"):
            connection.call("PICCOLO", "RECOVER", "CONFIRM", plan["lost"][0]["id"])
        with pytest.raises(ReplyError, match="is running"):
            connection.call("PICCOLO", "RECOVER", "CONFIRM", *(it["id"] for it in cluster.status(survivor)["nodes"]))
        connection.call("AUTH", "app", "")
        with pytest.raises(ReplyError, match="NOPERM"):
            connection.call("PICCOLO", "FILE")

    assert "pass --yes" in recover(survivor, code=1)
    assert "has a quorum again" in recover(survivor, "--yes")
    for node in cluster.running():
        assert node.client().mget(KEYS) == list(KEYS.values())
    assert survivor.client().mset(dict.fromkeys(KEYS, "new"))
    for node in lost:
        assert len(wait_for_event(survivor, f"{cluster.name(node)} left the cluster")) == 1
    # Together they are a majority of the old voters.
    for node in lost:
        node.spawn()
    for node in lost:
        assert_refused(node)
    status = cluster.wait_until_balanced().status()
    assert len(status["nodes"]) == 3
    cluster.wait_until_ok()
    survivor.kill()
    assert cluster.wait_until_led().running()[0].client().mget(KEYS) == ["new"] * len(KEYS)


def test_a_recovery_settles_the_transactions_of_a_lost_coordinator(make_cluster):
    cluster = filled(make_cluster, 3, 4)
    survivor, coordinator, first = cluster.nodes
    # From now on, nothing commits without the survivor.
    first.kill()
    cluster.wait_until_led()
    accounts, acknowledged = [f"account:{number}" for number in range(64)], [0] * 8
    coordinator.client().mset(dict.fromkeys(accounts, 100))
    with ThreadPoolExecutor(8) as pool:
        try:
            for client in range(8):
                pool.submit(transfer, coordinator, accounts, acknowledged, client)
            wait_until(lambda: sum(acknowledged) > 100, "the clients are at work", 60)
        finally:
            lose(cluster, [coordinator])
    # An operator who was interrupted after the first step starts over.
    plan = json.loads(run("recover", "--dry-run", "--json", "--address", address(survivor), cwd=survivor.folder).stdout)
    survivor.client().execute_command("PICCOLO RECOVER CONFIRM", *(it["id"] for it in plan["lost"]))
    assert "has a quorum again" in recover(survivor, "--yes")
    restored = survivor.client()
    assert sum(map(int, restored.mget(accounts))) == 6400
    for client, count in enumerate(acknowledged):
        assert int(restored.get(f"done:{client}") or 0) - count in (0, 1)
    wait_until(lambda: restored.info("stats")["lock_holders"] == 0, "no lock remains")


def test_a_survivor_that_lags_keeps_the_settings_that_other_nodes_know(make_cluster, make_node, tmp_path):
    archive = Archive(tmp_path / "archive")
    cluster = filled(make_cluster, 4, 1, **archive.settings)
    wait_for_point(cluster.nodes[0])
    survivor, *lost = voters_of(cluster, 0)
    [other] = cluster.others(survivor, *lost)
    survivor.kill()
    client = cluster.wait_until_led().running()[0].client()
    client.set("late", 1)
    client.config_set("tcp-keepalive", 77)
    wait_until(lambda: b"tcp-keepalive" in (other.data / "map").read_bytes(), "its map has the setting")
    # The other node learns these before a map has them.
    for seconds in [601, 602]:
        client.config_set("timeout", seconds)
    lose(cluster, lost)
    survivor.spawn()
    cluster.wait_for(lambda now: sum(it["alive"] for it in now["nodes"]) == 2, "it is back", node=other)
    output = recover(other, "--yes")
    assert "last write at" in output and f"backup list {archive.url}" in output
    assert other.client().mget("key:1", "late") == ["1", None]
    assert survivor.client().config_get("tcp-keepalive") == {"tcp-keepalive": "77"}
    wait_until(lambda: survivor.client().config_get("timeout") == other.client().config_get("timeout"), "they agree")
    other.client().config_set("timeout", 603)
    for node in cluster.running():
        wait_until(lambda node=node: node.client().config_get("timeout") == {"timeout": "603"}, "it changes again")
    # The backup goes on, with the history that has survived.
    wait_for_point(other)
    assert archive.run("backup", "verify", "--json")["faults"] == []
    copy = make_node().start()
    archive.restore(copy)
    assert copy.client().dbsize() == len(KEYS)
    assert copy.client().config_get("timeout", "tcp-keepalive") == {"timeout": "603", "tcp-keepalive": "77"}


@pytest.mark.quick
def test_the_standby_takes_over_and_new_nodes_join(make_cluster):
    cluster = make_cluster(3, founders=1)
    first, second, third = cluster.nodes
    first.start()
    second.spawn()
    third.settings["discovery.hosts"] = [cluster.peer_address(1)]
    assert first.client().mset(KEYS)
    wait_until(lambda: second.is_running and cluster.status(second), "it answers")
    cluster.wait_for(lambda now: now["ready"], "it has joined", node=second)
    wait_until(lambda: second.read_local("DBSIZE") == len(KEYS), "the standby has the keys", 60)
    lose(cluster, [first])
    recover(second, "--yes")
    assert second.client().mget(KEYS) == list(KEYS.values()) and second.client().incr("key:1") == 2
    third.spawn()
    cluster.wait_for(lambda now: len(now["nodes"]) == 2 and now["shards"][0]["learners"], "it joins", node=second)


@pytest.mark.parametrize("shard", [0, 3])
def test_a_shard_without_a_survivor_is_named_and_the_others_are_rescued(make_cluster, make_node, shard):
    cluster = filled(make_cluster, 5, 6)
    lose(cluster, voters_of(cluster, shard))
    survivor = cluster.running()[0]
    assert "no running node has a usable replica of shard" in recover(survivor, "--yes", code=1)
    assert len(cluster.status(survivor)["nodes"]) == 5
    copy = make_node().start()
    assert f"shard {shard}" in restore(
        copy, f"redis://{address(survivor)}", "--rescue", "--users", "--settings", code=3
    )
    assert 0 < copy.client().dbsize() < len(KEYS)


@contextmanager
def missed_by(cluster, shard):
    """Of two shards on five nodes, that one loses all that happens in the block, and the other nothing. Yields a node of the other."""
    stale, healthy = voters_of(cluster, shard), voters_of(cluster, 1 - shard)
    survivor = next(it for it in stale if it not in healthy)
    other = next(it for it in healthy if it not in stale)
    survivor.kill()
    cluster.wait_until_led()
    yield other
    lose(cluster, [it for it in stale if it is not survivor])
    survivor.spawn()
    cluster.wait_for(lambda now: sum(it["alive"] for it in now["nodes"]) == 3, "it is back", node=other)


def wait_for_shards(cluster, count):
    cluster.wait_for(lambda now: not now["resize"] and len(now["shards"]) == count, "the resize ends", 90)


def assert_keys(cluster, expected):
    for node in cluster.running():
        assert node.client().mget(KEYS) == [expected.get(key) for key in KEYS]
        assert node.client().dbsize() == len(expected)


def keys_of(shard):
    return {key: value for key, value in KEYS.items() if key_slot(key.encode()) // 8192 == shard}


def test_a_recovery_keeps_the_libraries_scripts_and_settings_of_a_healthy_shard(make_cluster):
    cluster = filled(make_cluster, 5, 2)
    library = "#!lua name={0}\nredis.register_function('{0}', function() return 42 end)".format
    cluster.nodes[0].client().function_load(library("deleted"))
    with missed_by(cluster, 0) as node:
        client = node.client()
        client.function_load(library("kept"))
        client.function_delete("deleted")
        digest = client.script_load("return 7")
        # Large settings delay the maps that carry the later ones.
        client.acl_setuser("large", keys=[f"{number}{'x' * 1000}" for number in range(500)])
        for entries in range(70, 78):
            client.config_set("hash-max-listpack-entries", entries)
    recover(node, "--yes")
    client.function_load(library("later"))
    for key in "ab":
        assert [client.fcall(name, 1, key) for name in ("kept", "later")] == [42, 42]
        assert client.evalsha(digest, 1, key) == 7
    assert len(client.function_list()) == 2
    assert client.config_get("hash-max-listpack-entries") == {"hash-max-listpack-entries": "77"}


def test_a_source_that_missed_a_move_yields_to_its_target(make_cluster):
    cluster, expected = filled(make_cluster, 5, 2), dict.fromkeys(list(KEYS)[:300], "new")
    with missed_by(cluster, 1) as node:
        assert ask(node, "family", "add", "key:").returncode == 0
        node.client().delete(*KEYS)
        node.client().mset(expected)
    recover(node, "--yes")
    assert_keys(cluster, expected)


def test_the_slots_that_a_target_has_missed_are_named(make_cluster):
    cluster = filled(make_cluster, 5, 2)
    with missed_by(cluster, 0) as node:
        assert ask(node, "family", "add", "key:").returncode == 0
    assert "Keys that a resize moved" in recover(node, "--dry-run")
    for _ in range(2):
        assert "are lost:\n  key:* in slots 8192-16383\n" in recover(node, "--yes", code=3)
    assert_keys(cluster, keys_of(0))
    assert node.client().mset(KEYS)
    assert_keys(cluster, KEYS)


def hold_moves(client):
    """No slot moves while an import runs. Returns the function that ends it."""
    client.execute_command("PICCOLO IMPORT test CLAIM token")
    client.execute_command("PICCOLO IMPORT test APPLY token 0 1 r position")

    def release():
        client.execute_command("PICCOLO IMPORT test CLAIM other")
        client.execute_command("PICCOLO IMPORT test APPLY other 0 2 re position")

    return release


@pytest.mark.parametrize("has_survivor", [True, False])
def test_a_resize_goes_on_after_its_source_is_recovered(make_cluster, has_survivor):
    cluster = filled(make_cluster, 5, 2)
    source = voters_of(cluster, 1)
    node = cluster.others(*source)[0]
    release = hold_moves(node.client())
    wait_until(lambda: "true" in node.client().execute_command("PICCOLO SHARD RESIZE 1"), "the resize begins")
    cluster.wait_for(lambda now: "an import is running" in str(now["resize"]), "a move has begun")
    lose(cluster, source[has_survivor:])
    if has_survivor:
        recover(node, "--yes")
    else:
        assert "--abandon 1" in recover(node, "--yes", "--abandon", 2, code=1)
        output = recover(node, "--yes", "--abandon", 1, code=3)
        assert "shard 1: no replica is left" in output and "are lost:\n  * in slots 8192-16383\n" in output
    release()
    wait_for_shards(cluster, 1)
    assert_keys(cluster, KEYS if has_survivor else keys_of(0))


def test_a_survivor_of_shard_0_that_missed_a_whole_resize_is_recovered(make_cluster):
    cluster = filled(make_cluster, 5, 2)
    with missed_by(cluster, 0) as node:
        assert ask(node, "shard", "resize", 1).returncode == 0
    assert '"missing_slots":["* in slots 8192-16383"]' in recover(node, "--yes", "--json", code=3)
    assert_keys(cluster, keys_of(0))
    assert node.client().mset(KEYS) and ask(node, "shard", "resize", 3).returncode == 0
    assert_keys(cluster, KEYS)


def test_in_format_3_a_survivor_that_missed_a_resize_is_refused(make_cluster, released):
    cluster = make_cluster(5, cluster__shards=2)
    for node in cluster.nodes:
        node.program = released(3)
    cluster.start().wait_until_balanced()
    with missed_by(cluster, 0) as node:
        assert ask(node, "shard", "resize", 1).returncode == 0
    survivors = cluster.running()
    for node in survivors:
        node.kill()
    for node in survivors:
        node.program = None
        node.spawn()
    cluster.wait_for(lambda now: sum(it["alive"] for it in now["nodes"]) == len(survivors), "they meet", node=node)
    assert "may lack a part of the last resize" in recover(node, "--yes", code=1)
