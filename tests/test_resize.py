"""Changing the number of shards while clients work. With `-s`, the first test prints pauses and memory."""

import json
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest

from support.node import binary, environment
from support.resizing import MERGE, OTHER, SPLIT, Clients, check_keys, fill
from support.resp import ReplyError
from support.sizes import FULL
from support.waiting import wait_until
from support.web import local_keys
from test_backup import piccolo
from test_cuts import ACCOUNTS, STEPS, assert_one_moment, count, repeating, transfer
from test_upgrade import NEW, start, switch
from test_verify import ask, verify

KEYS = 5_000_000 if FULL else 10_000
SECONDS = 900 if FULL else 90
LIBRARY = "#!lua name=lib\nredis.register_function('peek', function(keys) return redis.call('GET', keys[1]) end)"


@pytest.fixture
def resizer():
    """Starts `piccolo shard resize` in the background."""
    processes = []

    def spawn(node, shards):
        words = ["shard", "resize", str(shards), "--json", "--address", "{}:{}".format(*node.redis_address)]
        options = {"env": environment(), "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        processes.append(subprocess.Popen([binary(), *words], **options))
        return processes[-1]

    yield spawn
    for process in processes:
        process.kill()
        process.communicate()


def has_shards(shards):
    return lambda status: status["resize"] is None and len(status["shards"]) == shards


def is_moving(status):
    return status["resize"] is not None and 0 < status["resize"]["slots_moved"] < status["resize"]["slots"]


def snapshot_shards(node):
    return {int(path.name.split("-")[1]) for path in (node.data / "snapshots").glob("snapshot-*")}


def peak_memory(node):
    """The most bytes that were resident since the last call."""
    process = Path(f"/proc/{node.process.pid}")
    peak = re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())
    (process / "clear_refs").write_text("5")
    return int(peak[1]) * 1024


def measured_resize(cluster, resizer, shards):
    """Returns each node's peak of resident memory, with the larger of its numbers of keys before and after."""
    before = list(map(local_keys, cluster.nodes))
    for node in cluster.nodes:
        peak_memory(node)
    process = resizer(cluster.nodes[0], shards)
    output, errors = process.communicate(timeout=SECONDS)
    assert process.returncode == 0, errors
    assert json.loads(output)["done"]
    for node in cluster.nodes:
        cluster.wait_for(has_shards(shards), f"{shards} shards", node=node)
    return [(peak_memory(node), max(keys, local_keys(node))) for node, keys in zip(cluster.nodes, before, strict=True)]


@pytest.mark.parametrize("spread", [*[True] * FULL, False], ids=lambda spread: "spread" if spread else "grouped")
@pytest.mark.heavy
def test_one_shard_on_three_nodes_grows_to_six_of_each_and_back(make_cluster, resizer, spread, bounded):
    bounded(4 * SECONDS)
    keys = KEYS if spread else 10_000
    cluster = start(make_cluster, NEW, cluster__election_ms=1500)
    first, founders = cluster.nodes[0], list(cluster.nodes)
    fill(first, keys)
    if spread:
        # The clients' transactions then span shards. In the other run, the resize keeps their keys together.
        assert ask(first, "family", "add", "--spread", "account:", "queue:").returncode == 0
    with Clients(founders, keys) as clients:
        added = [cluster.add().spawn() for _ in range(3)]
        cluster.wait_until_ok()
        assert "`piccolo shard resize 6`" in ask(first, "status").stdout
        empty, full = (min(node.memory for node in nodes) for nodes in (added, founders))

        clients.phase.value = SPLIT
        split_memory = measured_resize(cluster, resizer, 6)
        clients.phase.value = OTHER
        total = first.client().dbsize()
        fullest = max(map(local_keys, cluster.nodes)) / total
        assert 0.45 < fullest <= 0.6
        assert "shard resize" not in ask(first, "status").stdout

        clients.phase.value = MERGE
        merge_memory = measured_resize(cluster, resizer, 1)
        clients.phase.value = OTHER
        wait_until(lambda: all(snapshot_shards(node) <= {0} for node in cluster.nodes), "removed shards leave no file")
        for node in added:
            removed = ask(first, "node", "remove", cluster.name(node))
            assert removed.returncode == 0, removed.stderr
        longest = clients.judge()
    check_keys(first, keys)
    assert verify(first) == (0, ["consistent"])

    def ratios(peaks):
        # Memory after a resize is no yardstick: it includes what the allocator has kept from the peak.
        return " ".join(f"{peak / (empty + (full - empty) * held / keys):.2f}" for peak, held in peaks)

    print(
        f"\n{keys} keys; the fullest of six nodes holds {fullest:.2f}; longest write: {longest[SPLIT] * 1000:.0f} ms in"
        f" splits, {longest[MERGE] * 1000:.0f} ms in merges, {longest[OTHER] * 1000:.0f} ms otherwise\n"
        f"a node took {empty >> 20} MiB without keys and {full >> 20} MiB with all; each node's peak, divided by what its"
        f" keys took then: {ratios(split_memory)} in splits, {ratios(merge_memory)} in merges"
    )


def test_a_resize_survives_its_cli_and_its_leader_and_a_node_sleeps_through_reused_ids(make_cluster, resizer):
    cluster = make_cluster(3, cluster__shards=2).start()
    first = cluster.nodes[0]
    fill(first, 5000)
    client = first.client()
    client.function_load(LIBRARY)
    client.config_set("hash-max-listpack-entries", 2)
    digest = client.script_load("return redis.call('GET', KEYS[1])")

    process = resizer(first, 5)
    cluster.wait_for(is_moving, "slots move")
    process.kill()
    sleeper = cluster.leader(0)
    sleeper.kill()
    cluster.wait_for(has_shards(5), "another node ends the resize", SECONDS)

    awake = cluster.running()[0]
    for shards in (1, 4):
        ended = ask(awake, "shard", "resize", shards)
        assert ended.returncode == 0, ended.stderr
    sleeper.start()
    cluster.wait_until_ok().wait_for(has_shards(4), "it has the new shards", node=sleeper)
    wait_until(lambda: 4 not in snapshot_shards(sleeper), "its replica of a removed shard goes")

    # The configuration still says two shards.
    for node in cluster.nodes:
        node.kill()
    cluster.start().wait_until_led()
    check_keys(sleeper, 5000)
    client = sleeper.client()
    assert client.dbsize() == 5000
    for number in range(20):
        key = f"key:{number}"
        assert client.fcall("peek", 1, key) == client.evalsha(digest, 1, key) == client.get(key)
        client.hset(f"hash:{number}", mapping={"a": 1, "b": 2, "c": 3})
        assert client.object("encoding", f"hash:{number}") == "hashtable"
    assert verify(sleeper)[0] == 0


def test_an_export_during_a_resize_is_one_moment_of_all_shards(make_cluster, make_redis, resizer, tmp_path):
    cluster = make_cluster(3).start()
    first, _, exporter = cluster.nodes
    clients = [node.client(socket_timeout=60) for node in cluster.nodes]
    fill(first, 2000)
    clients[0].mset(dict.fromkeys(ACCOUNTS, 0))
    # Otherwise a resize would put the accounts on one shard.
    assert ask(first, "family", "add", "--spread", "account:", "step:").returncode == 0
    exports, overlapped = [], set()

    def export_during_resize(shards, is_repeat):
        process = resizer(first, shards)
        if is_repeat:
            # An export that begins earlier can take most of the time in which slots move.
            wait_until(lambda: process.poll() is not None or is_moving(cluster.status(exporter)), "slots move", SECONDS)
        while process.poll() is None:
            was_moving = is_moving(cluster.status(exporter))
            file, counted = tmp_path / f"{len(exports)}.rdb", completed[0]
            piccolo("export", file, exporter)
            exports.append((file, counted))
            if was_moving and is_moving(cluster.status(exporter)):
                overlapped.add(shards)
        assert process.returncode == 0, process.stderr.read()

    with repeating(count(clients[0]), transfer(clients[1], 1)) as completed:
        wait_until(lambda: completed[0] >= len(STEPS), "all steps exist")
        for number, shards in enumerate((4, 1) * 10):
            export_during_resize(shards, number >= 2)
            if overlapped == {4, 1}:
                break
    assert overlapped == {4, 1}, "no export ran entirely while slots moved"
    for file, counted in exports:
        # Redis refuses a file that has a key twice.
        redis = make_redis("--dir", str(tmp_path), "--dbfilename", file.name)
        assert redis.client().dbsize() == 2000 + len(ACCOUNTS) + len(STEPS)
        assert_one_moment(redis.client(), counted)
        redis.kill()


@pytest.mark.quick
def test_a_new_target_replaces_the_old_one(make_cluster, resizer):
    cluster = make_cluster(1).start()
    (node,) = cluster.nodes
    fill(node, 2000)
    process = resizer(node, 64)
    # Stop the first command before it learns that its request was accepted.
    assert "from 1 to 64 shards" in process.stderr.readline()
    process.send_signal(signal.SIGSTOP)
    cluster.wait_for(is_moving, "slots move")
    assert ask(node, "shard", "resize", 3).stdout == "the cluster has 3 shards now\n"
    process.send_signal(signal.SIGCONT)
    assert "changed the target to 3 shards" in process.communicate(timeout=SECONDS)[1]
    slots = [sum(last - first + 1 for first, last in shard["slots"]) for shard in cluster.status()["shards"]]
    assert sum(slots) == 16384 and max(slots) - min(slots) < 600
    assert "already" in ask(node, "shard", "resize", 3).stdout
    check_keys(node, 2000)


def test_a_dry_run_divides_skewed_data_by_bytes_and_changes_nothing(node):
    client = node.client()
    for tag in ("b", "f"):
        client.mset({f"{{{tag}}}{number}": "x" * 1_000_000 for number in range(20)})
    plan = json.loads(ask(node, "shard", "resize", 2, "--dry-run", "--json").stdout)
    # Both tags are in the first quarter of the slots.
    assert [round(shard["bytes"] / 21e6) for shard in plan["layout"]] == [1, 1]
    assert "dry run: nothing was changed" in ask(node, "shard", "resize", 2, "--dry-run").stdout
    for wrong in (0, 1025, "x"):
        with node.connect() as connection, pytest.raises(ReplyError, match="^ERR .*number of shards"):
            connection.call("PICCOLO", "SHARD", "RESIZE", wrong)
    assert node.info()["shards"] == "1"


def test_a_resize_that_would_overfill_a_node_is_refused_with_the_figures(make_cluster):
    cluster = make_cluster(2, cluster__shards=2, cluster__replicas=1).start()
    client = cluster.nodes[0].client()
    client.mset({f"key:{number}": "x" * 100_000 for number in range(100)})
    client.config_set("maxmemory", 8 << 20)
    cluster.wait_until_caught_up()
    refused = ask(cluster.nodes[0], "shard", "resize", 1)
    assert refused.returncode != 0
    assert "would hold 1" in refused.stderr and "its memory limit allows 8.0 MiB" in refused.stderr
    assert has_shards(2)(cluster.status())


def test_a_resize_that_would_overfill_a_disk_is_refused_with_the_figures(small_disk, make_cluster):
    cluster = make_cluster(1, node__data_dir=str(small_disk(32).folder), storage__segment_size="1MiB").start()
    (node,) = cluster.nodes
    client, keys = node.client(), [f"key:{number}" for number in range(80)]
    for key in keys:
        # It takes no space in the log.
        client.setrange(key, 500_000, "x")
    cluster.wait_for(lambda status: status["nodes"][0]["disk_total_bytes"], "the node has measured its disk")
    for options in ((), ("--dry-run",)):
        refused = ask(node, "shard", "resize", 2, *options)
        sizes = re.search(r"node n1 needs (\S+) MiB of disk space .* has (\S+) MiB free", refused.stderr)
        assert refused.returncode != 0 and sizes, refused.stderr
        assert 35 < float(sizes[1]) < 55 and float(sizes[2]) <= 32
    assert has_shards(1)(cluster.status())
    client.delete(*keys[4:])
    assert ask(node, "shard", "resize", 2).stdout == "the cluster has 2 shards now\n"


@pytest.mark.parametrize(("disk_limit", "fits"), [("300MiB", False), ("800MiB", True)])
def test_a_resize_needs_room_for_its_largest_slot_within_the_disk_limit(make_node, disk_limit, fits):
    node = make_node(tiering__disk_limit=disk_limit).start()
    client, keys = node.client(), [f"{{{tag}}}{number}" for tag in "ab" for number in range(100)]
    client.config_set("maxmemory", "60mb")
    for key in keys:
        client.setrange(key, 1 << 20, "x")
    asked = ask(node, "shard", "resize", 2)
    assert (asked.returncode == 0) == fits, asked.stderr
    assert fits or re.search(r"would hold 40\d.\d MiB of data while it receives a slot of 10\d.\d MiB", asked.stderr)
    assert client.exists(*keys) == 200


@pytest.mark.parametrize("nodes", ["current", "one of format 4"])
def test_a_busy_sorted_set_moves_with_all_of_its_changes(make_cluster, released, resizer, nodes):
    """With `-s`, it prints the longest write. The tests of `keyspace::moves` count the bytes that move under the lock."""
    members = 500_000 if FULL and nodes == "current" else 30_000
    cluster = start(make_cluster, NEW if nodes == "current" else released(4), cluster__shards=2)
    if nodes != "current":
        for node in cluster.nodes[:2]:
            switch(cluster, node, NEW)
    node, longest, writes = cluster.nodes[0], 0, 0
    with node.connect(timeout=SECONDS) as connection:
        # The key `a` is on shard 1.
        for first in range(0, members, 5000):
            connection.call("ZADD", "a", *(word for it in range(first, first + 5000) for word in (0, b"%048d" % it)))
        process, began = resizer(node, 1), time.monotonic()
        while process.poll() is None:
            started = time.monotonic()
            connection.call("ZINCRBY", "a", 1, b"%048d" % (writes * 7919 % members))
            longest, writes = max(longest, time.monotonic() - started), writes + 1
        print(f"the longest of {writes} writes took {longest:.3f} s, and the resize {time.monotonic() - began:.1f} s")
        assert process.returncode == 0, process.stderr.read()
        scores = connection.call("ZRANGE", "a", "(0", "+inf", "BYSCORE", "WITHSCORES")[1::2]
        assert sum(map(int, scores)) == writes and connection.call("ZCARD", "a") == members
    assert verify(node) == (0, ["consistent"])
