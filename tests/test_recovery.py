"""Disasters and operators' slips: copied and stopped data directories, lost passwords, changed secrets, shared names."""

import itertools
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from redis.crc import key_slot

from support.cluster import shard_of, voters
from support.keys import assert_same, fill
from support.node import run
from support.resp import Closed, ReplyError
from support.waiting import wait_until
from support.web import wait_for_probe


def address(node):
    return "{}:{}".format(*node.redis_address)


def restore(target, *arguments, code=0):
    done = run("import", *arguments, "--address", address(target), cwd=target.folder, timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def files_of(nodes):
    return {path: hash(path.read_bytes()) for node in nodes for path in node.data.rglob("*") if path.is_file()}


def test_stopped_nodes_are_imported_whole_and_left_unchanged(make_cluster, make_node, make_redis):
    cluster = make_cluster(3, cluster__shards=4, storage__segment_size="1MiB").start()
    expected, source = make_redis().client(), cluster.nodes[0].client(decode_responses=False)
    for client in (expected, source):
        fill(client, 2000)
        # The two servers are filled at different times.
        for key in ("expires", "hash"):
            client.expireat(key, 4_000_000_000)
        client.save()
        client.rpush("after the snapshot", 1, 2)
        client.function_load("#!lua name=lib\nredis.register_function('f', function() return 42 end)")
    source.config_set("maxmemory-policy", "allkeys-lru")
    source.acl_setuser("app", enabled=True, passwords="+its own", commands=["+@all"], keys="*")
    source.config_set("requirepass", "lost")
    target = make_node(cluster__shards=3).start()
    assert "is running" in restore(target, cluster.nodes[0].data, code=1)
    for node in cluster.nodes:
        node.kill()
    before = files_of(cluster.nodes)

    restore(target, cluster.nodes[0].data.parent, cluster.nodes[2].data, "--settings")
    assert_same(expected, target.client(decode_responses=False))
    assert target.client().fcall("f", 0) == 42
    assert target.client().config_get("maxmemory-policy") == {"maxmemory-policy": "allkeys-lru"}
    assert "are equal" in restore(target, cluster.nodes[0].data, cluster.nodes[1].data, "--verify")
    restore(target, cluster.nodes[0].data, cluster.nodes[1].data, "--users")
    assert target.client(username="app", password="its own").llen("after the snapshot") == 2
    assert files_of(cluster.nodes) == before


def transfer(node, accounts, acknowledged, client):
    with suppress(Closed, OSError, ReplyError), node.connect() as connection:
        for turn in itertools.count(client):
            connection.call("MULTI")
            connection.call("DECRBY", accounts[turn % 64], 7)
            connection.call("INCRBY", accounts[turn * 5 % 61], 7)
            connection.call("INCR", f"done:{client}")
            acknowledged[client] = connection.call("EXEC")[2]


def test_transfers_and_a_resize_in_progress_are_settled(make_cluster, make_node):
    cluster = make_cluster(3, cluster__shards=4).start()
    accounts, acknowledged = [f"account:{number}" for number in range(64)], [0] * 8
    first = cluster.nodes[0].client()
    first.mset(dict.fromkeys(accounts, 100) | {f"key:{number}": "x" * 1000 for number in range(10_000)})

    with ThreadPoolExecutor(len(acknowledged)) as pool:
        try:
            clients = [pool.submit(transfer, cluster.nodes[it % 3], accounts, acknowledged, it) for it in range(8)]
            wait_until(lambda: "true" in first.execute_command("PICCOLO SHARD RESIZE 2"), "the resize begins")
            cluster.wait_for(lambda status: shard_of(status, 0)["slots"] != [[0, 4095]], "slots move")
            wait_until(lambda: all(acknowledged), "all clients are at work")
            assert not any(client.done() for client in clients)
        finally:
            for node in cluster.nodes:
                node.kill()

    for pair in itertools.combinations(cluster.nodes, 2):
        target = make_node().start()
        assert "already exist" not in restore(target, *(node.data for node in pair))
        restored = target.client()
        assert sum(map(int, restored.mget(accounts))) == 6400
        assert restored.dbsize() == 10_000 + len(accounts) + len(acknowledged)
        for client, count in enumerate(acknowledged):
            assert int(restored.get(f"done:{client}")) - count in (0, 1)


def test_the_survivors_of_a_lost_majority_give_all_that_they_have(make_cluster, make_node):
    cluster = make_cluster(5, cluster__shards=6).start().wait_until_balanced()
    cluster.nodes[0].client().mset({f"key:{number}": number for number in range(600)})
    status = cluster.wait_until_caught_up()
    leader = cluster.leader(1)
    [(first, last)] = shard_of(status, 1)["slots"]
    assert first <= key_slot(b"{b}last") <= last
    leader.client().set("{b}last", "synced")
    gone = [cluster.named(name) for name in voters(shard_of(status, 1), status) if cluster.named(name) is not leader]
    for node in cluster.nodes:
        node.kill()
    survivors, target = [node.data for node in cluster.others(*gone)], make_node().start()
    assert re.search("whose majority is not among the directories: .*shard", restore(target, *survivors, code=3))
    assert target.client().dbsize() == 601
    assert "shards that none of the directories has" in restore(target, survivors[0], code=3)


def test_a_directory_is_read_up_to_a_log_index(make_node):
    source, target = make_node().start(), make_node().start()
    for _ in range(10):
        source.client().incr("counter")
    source.kill()
    first, last = map(int, re.search(r"log indexes (\d+) to (\d+)", restore(target, source.data)).groups())
    assert target.client().get("counter") == "10"
    restore(target, source.data, "--index", last - 3, "--replace")
    assert target.client().get("counter") == "7"
    assert f"they have {first} to {last}" in restore(target, source.data, "--index", f"0:{last + 1}", code=1)
    assert "no replica" in restore(target, source.data, "--index", "1:5", code=1)
    other = make_node().start()
    other.kill()
    assert "different clusters" in restore(target, source.data, other.data, code=1)
    assert "not a readable data directory" in restore(target, source.data, "missing", code=1)
    segment = min((source.data / "log").glob("log-*"))
    segment.write_bytes(bytes(100) + segment.read_bytes()[100:])
    assert segment.name in restore(target, source.data, code=1)


def copy_directory(original, copy):
    copy.settings["node.name"] = original.settings["node.name"]
    path = copy.folder / "data" / f"node-{copy.settings['discovery.bind_port']}"
    original.pause()
    shutil.copytree(original.data, path)
    original.resume()
    return path


@pytest.mark.parametrize("secret", [{}, {"discovery__secret": "the secret of the cluster"}], ids=["open", "secret"])
def test_copies_of_running_nodes_are_refused_and_can_become_a_new_cluster(make_cluster, secret):
    production, drill = make_cluster(3, **secret).start(), make_cluster(3, **secret)
    production.nodes[0].client().set("key", "value")
    before = production.wait_until_caught_up()
    copies = list(map(copy_directory, production.nodes, drill.nodes))
    for node in drill.nodes:
        node.spawn()
    for number, node in enumerate(drill.nodes):
        assert node.wait() == 4 and f"which runs at {production.peer_address(number)}" in node.log_text()
    after = production.wait_until_ok().status()
    assert {it["address"] for it in after["nodes"]} == {it["address"] for it in before["nodes"]}
    assert not any("empty data directory" in node.log_text(1000) for node in production.nodes)
    fresh = make_cluster(3).start()
    restore(fresh.nodes[0], *copies)
    assert fresh.nodes[1].client().get("key") == "value"


def test_a_copy_that_advertises_the_address_of_its_original_is_refused(make_node):
    original = make_node(node__name="n1").start()
    copy = make_node(discovery__advertise="{}:{}".format(*original.peer_address))
    copy_directory(original, copy)
    assert copy.spawn().wait() == 4 and "is a copy of the data directory" in copy.log_text()


def test_peers_keep_a_running_node_and_accept_it_at_a_new_address_once_it_has_stopped(make_cluster):
    cluster = make_cluster(3).start()
    original = cluster.others(cluster.leader())[0]
    original.client().set("key", "value")
    cluster.wait_until_caught_up()
    moved = cluster.add()
    # Without its map, the copy does not know where to look for the original.
    path = copy_directory(original, moved)
    (path / "map").unlink()
    moved.spawn().wait_for_text("is in use by another process")
    moved.kill()
    assert original.client().incr("counter") == 1
    assert cluster.peer_address(3) not in str(cluster.wait_until_ok().status())

    cluster.stop(original)
    shutil.rmtree(path)
    original.data.rename(path)
    moved.start()
    status = cluster.wait_for(lambda now: cluster.is_ok(now) and cluster.peer_address(3) in str(now), "it has moved")
    assert len(status["nodes"]) == 3 and moved.client().get("key") == "value"


@pytest.mark.parametrize(
    ("shards", "meanwhile"), [(1, None), (3, None), (1, "elected"), (1, "compacted"), (1, "replaced")]
)
def test_a_replica_with_writes_that_its_leader_has_lost_is_set_aside(make_cluster, tmp_path, shards, meanwhile):
    settings = {
        "compacted": {"storage__segment_size": "1MiB", "storage__snapshot_every": "1MiB"},
        "replaced": {"cluster__down_after_ms": 3000},
    }
    cluster = make_cluster(3, cluster__shards=shards, **settings.get(meanwhile, {})).start()
    good, behind, restored = cluster.nodes
    if meanwhile == "elected":
        behind = cluster.wait_until_ok().leader()
        good, restored = cluster.others(behind)
    restored.pause()
    shutil.copytree(restored.data, tmp_path / "old")
    restored.resume()
    cluster.wait_until_ok()
    # Neither a killed leader nor the copy knows of the next term.
    behind.kill() if meanwhile == "elected" else cluster.stop(behind)
    cluster.wait_until_led()
    for _ in range(50):
        good.client().incr("counter")
    wait_until(lambda: good.read_local("GET", "counter") == b"50", "it has applied all")
    restored.kill()
    cluster.stop(good)
    shutil.rmtree(restored.data)
    (tmp_path / "old").rename(restored.data)
    behind.spawn()
    restored.start().client().set("later", 1)
    if meanwhile == "elected":
        for _ in range(100):
            restored.client().set("later", 1)
    elif meanwhile == "compacted":
        for _ in range(200):
            restored.client().set("padding", "x" * 100_000)
        restored.client().save()
        for node in behind, restored:
            cluster.stop(node)
            cluster.restart(node)
    elif meanwhile == "replaced":
        cluster.add().start()
        cluster.wait_for(
            lambda now: [it["alive"] for it in now["shards"][0]["voters"]] == [True] * 3, "it is replaced", 60, behind
        )
    good.spawn()

    def is_rebuilt(status):
        replicas = [it for shard in status["shards"] for it in shard["voters"] if it["alive"] and not it["quarantined"]]
        return len(replicas) == 3 * shards and any("set-aside" in text for text in status["warnings"])

    cluster.wait_for(is_rebuilt, "it is set aside and rebuilt", 60, behind)
    good.kill()
    good.start()
    status = cluster.wait_for(is_rebuilt, "the warning outlasts a restart", 60, good)
    assert status["cluster"]["state"] == "degraded"
    assert good.client().mget("counter", "later") == [None, "1"]
    (path,) = re.findall(r"`piccolo import (\S+) --verify`", str(status["warnings"]))
    assert "counter" in restore(behind, path, "--verify", code=3)
    restore(behind, path, "--replace")
    assert good.client().mget("counter", "later") == ["50", "1"]
    shutil.rmtree(path)
    cluster.wait_until_ok()


def test_nodes_that_share_a_name_are_reported(make_cluster):
    cluster = make_cluster(3)
    for node in cluster.nodes[1:]:
        node.settings["node.name"] = "twin"
    addresses = ", ".join(sorted(map(cluster.peer_address, [1, 2])))
    warning = f"the nodes at {addresses} have the same name, twin,"
    for node in cluster.start().nodes:
        node.wait_for_text(warning)
        cluster.wait_for(lambda status: warning in str(status["warnings"]), "it warns", node=node)
    renamed = cluster.nodes[2]
    cluster.stop(renamed)
    renamed.settings["node.name"] = "n3"
    cluster.restart(renamed)
    assert cluster.wait_until_ok().status()["warnings"] == []


@pytest.mark.parametrize("old", ["the old secret of the cluster", None])
def test_the_secret_changes_without_an_outage(make_cluster, old):
    new = "the new secret of the cluster"
    cluster = make_cluster(3, **({"discovery__secret": old} if old else {})).start()
    for secrets in ({"other_secret": new}, {"secret": new, "other_secret": old or "none"}, {"secret": new}):
        for node in cluster.nodes:
            cluster.stop(node)
            node.settings.pop("discovery.other_secret", None)
            node.settings |= {f"discovery.{key}": value for key, value in secrets.items()}
            cluster.others(node)[0].client().incr("restarts")
            wait_for_probe(node.spawn())
            cluster.wait_until_ok()
            assert "discovery.secret" not in node.log_text(1000)
    assert cluster.nodes[0].client().get("restarts") == "9"
    cluster.add().spawn().wait_for_text("different values of discovery.secret" if old else "only one of the two nodes")


@pytest.mark.parametrize("slip", [("CONFIG", "SET", "requirepass", "lost"), ("ACL", "SETUSER", "default", "off", "-@all")])
def test_a_lost_password_is_reset(make_cluster, slip):
    cluster = make_cluster(3).start()
    with cluster.nodes[0].connect() as connection:
        connection.call("SET", "key", "value")
        connection.call("ACL", "SETUSER", "app", "on", ">its own", "~*", "+get")
        connection.call(*slip)
    first = cluster.nodes[0]
    cluster.stop(first)
    first.settings |= {"redis.password": "the new one", "redis.reset_password": True}
    first.start()
    for node in cluster.nodes:
        with node.connect(authenticate=False) as connection:
            with pytest.raises(ReplyError, match="^NOAUTH"):
                connection.call("GET", "key")
            with pytest.raises(ReplyError, match="^WRONGPASS"):
                connection.call("AUTH", "lost")
            connection.call("AUTH", "the new one")
            assert connection.call("ACL", "USERS") == [b"app", b"default"]
            connection.call("AUTH", "app", "its own")
            assert connection.call("GET", "key") == b"value"
    assert "the new one" not in first.log_text(1000)
