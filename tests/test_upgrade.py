"""Rolling upgrades from the previous release and rollbacks to it, and upgrades of older releases by a stop of all nodes."""

import itertools
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import redis
from celery import Celery
from kombu.exceptions import OperationalError
from rq import Queue

from make_fixtures import resize, write_all, write_every_type
from support.content import content
from support.errors import is_outage
from support.format4 import check_indexes, wait_until_cold, write_cold_values, write_extension_types, write_indexes
from support.history import Load
from support.node import environment
from support.releases import CURRENT_FORMAT, PREVIOUS, each_release
from support.resp import ReplyError, command
from support.sizes import FULL, full_only
from support.tiering import COLD
from support.transactions import TransactionLoad
from support.waiting import wait_until
from support.web import wait_for_probe
from test_programs import PROGRAMS, PYTHON, Workers, patient
from test_verify import ask, verify

NEW = None
FORMAT_STARTS = f"all nodes support format {CURRENT_FORMAT}: the cluster uses it now"


def start(make_cluster, program, **settings):
    cluster = make_cluster(3, **settings)
    for node in cluster.nodes:
        node.program = program
    return cluster.start()


def switch(cluster, node, program):
    cluster.stop(node)
    node.program = program
    node.start()
    cluster.wait_until_ok().wait_until_caught_up()


def restart_all(cluster, nodes, program):
    """Kills all nodes, and starts these with that binary."""
    for node in cluster.nodes:
        node.kill()
    for node in nodes:
        node.program = program
        node.spawn()


def wait_for_current_format(cluster):
    for node in cluster.nodes:
        cluster.wait_for(lambda status: status["cluster"]["format"] == CURRENT_FORMAT, "the format starts", node=node)


def assert_held_at(cluster, release, node):
    """The node reports the format of the release, and the nodes that keep the cluster there."""
    formats = {cluster.name(each): release if each.program else CURRENT_FORMAT for each in cluster.nodes}
    status = cluster.wait_for(
        lambda status: {each["name"]: each["format"] for each in status["nodes"]} == formats,
        f"the nodes have the formats {formats}",
        node=node,
    )
    assert status["cluster"]["format"] == release
    printed = ask(node, "status").stdout
    [names] = re.findall(rf"format {CURRENT_FORMAT} starts once these nodes are upgraded: (.*)", printed)
    assert sorted(names.split(", ")) == [name for name, newest in formats.items() if newest == release]
    assert not any(FORMAT_STARTS in event["message"] for each in cluster.nodes for event in each.log())


def assert_refuses_to_start(cluster, node, program):
    """It is too late for a rollback: the old binary exits and damages nothing."""
    cluster.stop(node)
    node.program = program
    assert node.spawn().wait(60) != 0
    # It stops at the first thing that it cannot read, in the log or in a snapshot.
    assert "newer" in node.log_text() or "of no known kind" in node.log_text()
    node.program = NEW
    node.start()
    cluster.wait_until_ok()


@pytest.mark.parametrize("shards", [1, 4] if FULL else [4])
def test_old_and_new_nodes_stay_equal_through_a_rolling_upgrade_and_a_rollback(
    make_cluster, released, tmp_path, bounded, shards
):
    # The old binary is not optimized, and each step has its own timeout.
    bounded(480)
    old = released(PREVIOUS)
    cluster = start(make_cluster, old, cluster__shards=shards, storage__segment_size="1MiB")
    first, second, last = cluster.nodes
    consistent = (0, ["consistent"] * shards)
    # Otherwise the resizes would put the keys of each transaction on one shard.
    prefixes = ("list:", "open:", "guarded:", "lists:", "sets:", "queues:")
    assert ask(first, "family", "add", "--spread", *prefixes).returncode == 0

    def data(node):
        return content(node, "*written_*")

    def cross_shard_transactions():
        return sum(node.client().info("stats")["cross_shard_transactions"] for node in cluster.nodes)

    def write_through(node, name):
        cluster.wait_until_balanced()
        write_all(node, f"written_{name}")

    def roll(node, program):
        switch(cluster, node, program)
        for load in loads:
            load.acknowledged_after(time.monotonic())

    with ExitStack() as stack:
        loads = [cluster.load(kind, clients=3, pause=0.02) for kind in (Load, TransactionLoad)]
        for load in loads:
            stack.callback(load.stopping.set)
        roll(first, NEW)
        roll(second, NEW)
        assert_held_at(cluster, PREVIOUS, first)
        assert_held_at(cluster, PREVIOUS, last)
        write_through(first, "new")
        assert first.client().save()
        write_through(last, "old")
        expected = data(last)
        for count in (shards + 1, shards):
            resize(first, count)
        assert verify(first) == consistent

        # The old version loads the new one's snapshots and replays its log.
        roll(first, old)
        assert verify(first) == consistent
        assert data(first) == expected

        roll(first, NEW)
        roll(last, NEW)
        wait_for_current_format(cluster)
        assert any(FORMAT_STARTS in event["message"] for node in cluster.nodes for event in node.log())
        assert "starts once" not in ask(first, "status").stdout
        for load in loads:
            load.acknowledged_after(time.monotonic())
        if shards > 1:
            goal = cross_shard_transactions() + 100
            wait_until(
                lambda: cross_shard_transactions() >= goal, "transactions span shards in the new format", 60, 0.1
            )
        for load in loads:
            load.judge(tmp_path)
    assert data(last) == expected
    assert_refuses_to_start(cluster, last, old)
    assert verify(last) == consistent


def test_a_rolling_upgrade_and_a_rollback_keep_all_types_indexes_and_cold_values(make_cluster, released, bounded):
    bounded(480)
    old, names = released(PREVIOUS), []
    cluster = make_cluster(3, cluster__shards=2, storage__segment_size="1MiB")
    for node in cluster.nodes:
        node.program, node.enter = old, ["env", *map("=".join, COLD.items())]
    first, second, last = cluster.start().nodes

    def write_through(node):
        names.append(f"stage{len(names)}")
        cluster.wait_until_balanced()
        with node.connect(timeout=60) as connection:
            for write in (write_extension_types, write_indexes, write_cold_values):
                write(connection, names[-1])
            write_cold_values(connection, "changed")
        for each in cluster.nodes:
            wait_until_cold(each)

    def roll(node, program, is_wiped=False):
        """The node comes back with all data, and its replicas equal the others."""
        expected = content(node)
        cluster.stop(node)
        if is_wiped:
            node.wipe()
        node.program = program
        node.start()
        cluster.wait_until_ok().wait_until_balanced()
        cluster.wait_until_caught_up()
        assert content(node) == expected
        for name in names:
            check_indexes(node, name)
        assert verify(node) == (0, ["consistent"] * 2)

    write_through(first)
    assert first.client().save()
    write_through(last)
    roll(first, NEW)
    # It gets the snapshots and cold values from the others.
    roll(second, NEW, is_wiped=True)
    write_through(first)
    assert first.client().save()
    write_through(second)
    roll(first, old)
    roll(first, NEW)
    roll(last, NEW)
    wait_for_current_format(cluster)
    write_through(last)
    roll(second, NEW)


@full_only
def test_bullmq_celery_and_rq_run_every_job_through_a_rolling_upgrade(make_cluster, released, tool, tmp_path):
    modules = tool("PICCOLO_NODE_MODULES")
    cluster = start(make_cluster, released(PREVIOUS))
    # Celery and RQ can drop a job that is in flight when their connection ends, on Redis too. So their own node
    # restarts while they are idle, and they must reconnect. BullMQ works through all three restarts.
    home = cluster.nodes[1]
    host, port = cluster.client_address(home)
    url = f"redis://{host}:{port}/0"
    client, numbers, acknowledged = patient(url), itertools.count(), set()
    rq, celery = Queue("default", connection=client), Celery(broker=url)
    producers = {"rq": lambda job: rq.enqueue("jobs.note", job), "celery": lambda job: celery.send_task("note", [job])}
    commands = {
        "rq": (*PYTHON, "rq.cli", "worker", "--url", url, "--worker-class", "rq.worker.SimpleWorker"),
        "celery": (*PYTHON, "celery", "-A", "jobs", "worker", "--pool", "solo"),
    }
    workers = [Workers(tmp_path / name, url, *command) for name, command in commands.items()]

    def enqueue():
        for name, produce in producers.items():
            job = f"{name}:{next(numbers)}"
            try:
                produce(job)
            except (redis.ResponseError, OperationalError) as refused:
                assert is_outage(refused.__cause__ or refused), refused
            else:
                acknowledged.add(job.encode())

    def all_ran():
        for each in workers:
            each.keep_running()
        return acknowledged <= client.smembers("done")

    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(1))
        for each in workers:
            each.folder.mkdir()
            stack.callback(each.end)
        for node in cluster.nodes:
            enqueue()
            wait_until(all_ran, "the workers are at work", 120, interval=0.2)
            if node is not home:
                assert ask(node, "shard", "lead", 0, cluster.name(node)).returncode == 0
            words = ["node", PROGRAMS / "bullmq.js", host, str(port), "1000"]
            bullmq = subprocess.Popen(words, env=environment(NODE_PATH=modules), stdout=subprocess.PIPE, text=True)
            stack.callback(bullmq.kill)
            assert bullmq.stdout.readline() == "half\n"
            restart = pool.submit(switch, cluster, node, NEW)
            while node is not home and not restart.done():
                enqueue()
            restart.result()
            assert bullmq.communicate(timeout=120)[0] == "taken 1000\ndone\n"
        wait_for_current_format(cluster)
        enqueue()
        wait_until(all_ran, "every job has run", 120, interval=0.2)
    print(f"{len(acknowledged)} of {next(numbers)} Celery and RQ jobs were acknowledged and ran")
    assert len(acknowledged) > 8
    assert verify(home) == (0, ["consistent"])


@full_only
def test_an_upgraded_cluster_answers_busy_only_once_the_threshold_is_set(make_cluster, released):
    cluster = start(make_cluster, released(2))
    first = cluster.nodes[0]
    restart_all(cluster, cluster.nodes, NEW)
    wait_for_current_format(cluster.wait_until_ok())
    with first.connect(60) as admin, first.connect(60) as caller, first.connect(60) as other:
        admin.call("CONFIG", "SET", "script-max-steps", 10**15)
        caller.send(command("EVAL", "while true do end", 0))
        wait_until(lambda: any(node.busy_workers() for node in cluster.nodes), "the script runs")
        cluster.wait_for(lambda status: status["shards"][0]["busy"], "the default threshold is over", node=first)
        other.send(command("INCR", "counter"))
        assert admin.call("PING") == "PONG"
        assert admin.call("SCRIPT", "KILL") == "OK"
        assert "killed by user" in str(caller.reply())
        assert other.reply() == 1

        admin.call("CONFIG", "SET", "busy-reply-threshold", 100)
        caller.send(command("EVAL", "while true do end", 0))
        wait_for_probe(cluster.leader(), "busy running a script")
        with pytest.raises(ReplyError, match=r"^BUSY "):
            other.call("INCR", "counter")


def test_an_old_shard_checks_hits_whose_numbers_it_cannot_decode(make_cluster, released):
    cluster = make_cluster(2, cluster__shards=2, cluster__replicas=1)
    cluster.nodes[1].program = released(PREVIOUS)
    cluster.start().wait_until_led()
    assert cluster.leader(0) is not cluster.leader(1)
    client = cluster.nodes[0].client(protocol=2)
    client.execute_command("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC", "SORTABLE")
    for number in range(40):
        client.hset(f"key:{number:02}", "n", "19.90")
    for count in range(1, 20):
        rows = client.execute_command("FT.AGGREGATE", "i", "*", "LOAD", 1, "@n", "LIMIT", 0, count)[1:]
        assert [float(value) for _, value in rows] == [19.9] * count
        found = client.execute_command("FT.SEARCH", "i", "*", "SORTBY", "n", "RETURN", 1, "n", "LIMIT", 0, count)
        assert [float(value) for _, value in found[2::2]] == [19.9] * count


def test_users_and_libraries_change_through_old_and_new_nodes(make_cluster, released):
    cluster = start(make_cluster, released(PREVIOUS), cluster__shards=3)
    switch(cluster, cluster.nodes[0], NEW)
    clients = [node.client() for node in cluster.nodes]
    source = "#!lua name={0}\nredis.register_function('{0}', function() return 1 end)"
    clients[0].function_load(source.format("kept"))
    for client in clients:
        client.execute_command("ACL", "SETUSER", "passing", "on")
        assert all(other.acl_users() == ["default", "passing"] for other in clients)
        client.acl_deluser("passing")
        assert all(other.acl_users() == ["default"] for other in clients)
        client.function_load(source.format("passing"))
        client.function_delete("passing")
        for key in "abcdefgh":
            assert client.fcall("kept", 1, key) == 1
            with pytest.raises(redis.ResponseError, match="Function not found"):
                client.fcall("passing", 1, key)


@pytest.mark.parametrize("release", each_release(brief=True))
@pytest.mark.parametrize("lost", [0, 1], ids=["all return", "one is gone"])
def test_a_cluster_of_any_release_opens_after_a_stop_of_all_nodes(make_cluster, released, tmp_path, release, lost):
    cluster = start(make_cluster, released(release), cluster__shards=4, storage__segment_size="1MiB")
    first, returning = cluster.nodes[0], cluster.nodes[: 3 - lost]
    with first.connect() as connection:
        write_every_type(connection, "written_snapshot")
        assert connection.call("SAVE") == "OK"
        write_every_type(connection, "written_tail")
    expected = content(first, "*written_*")
    with ExitStack() as stack:
        # Format 1 has no transactions across shards. In the others, the kill may leave some prepared.
        loads = [cluster.load(kind, clients=3, pause=0.01) for kind in (Load, TransactionLoad)[:release]]
        for load in loads:
            stack.callback(load.stopping.set)
            load.acknowledged_after(time.monotonic())
        restart_all(cluster, returning, NEW)
        for node in returning:
            node.wait_until_ready(60)
            assert cluster.status(node)["cluster"]["format"] >= PREVIOUS
        for load in loads:
            load.acknowledged_after(time.monotonic())
            load.judge(tmp_path)
    assert content(first, "*written_*") == expected
    if lost:
        # It holds the cluster at the previous format until it returns.
        assert cluster.status(first)["cluster"]["format"] == PREVIOUS
        cluster.nodes[2].program = NEW
        cluster.nodes[2].start()
    wait_for_current_format(cluster.wait_until_ok())
    assert verify(first) == (0, ["consistent"] * 4)


def test_a_resize_of_an_older_release_ends_after_a_stop_of_all_nodes(make_cluster, released):
    cluster = start(make_cluster, released(3), cluster__shards=2)
    first = cluster.wait_until_balanced().nodes[0]
    values = {f"key:{number}": "x" * 1000 for number in range(5000)}
    first.client().mset(values)
    with first.connect() as connection:
        connection.call("PICCOLO", "SHARD", "RESIZE", 5)
    cluster.wait_for(lambda status: status["resize"], "the resize has begun", node=first)
    restart_all(cluster, cluster.nodes, NEW)
    cluster.wait_until_ok()
    cluster.wait_for(lambda status: not status["resize"] and len(status["shards"]) == 5, "it ends", 120, first)
    assert first.client().mget(*values) == list(values.values())
    assert verify(first) == (0, ["consistent"] * 5)


def test_the_survivor_of_an_older_release_serves_after_a_recovery(make_cluster, released):
    cluster = start(make_cluster, released(3))
    first = cluster.nodes[0]
    first.client().set("key", "kept")
    wait_until(lambda: first.read_local("GET", "key"), "the replica has the key")
    restart_all(cluster, [first], NEW)
    cluster.wait_for(lambda status: status["cluster"]["state"] == "no_quorum", "it has no quorum", node=first)
    wait_until(lambda: ask(first, "recover", "--yes").returncode == 0, "it recovers", 60, 0.5)
    first.wait_until_ready(60)
    assert first.client().get("key") == "kept"


@pytest.mark.parametrize("release", each_release(brief=True)[:-1])
def test_a_peer_of_an_older_release_is_refused_and_nothing_is_harmed(make_cluster, released, release):
    old = released(release)
    cluster = start(make_cluster, old, cluster__shards=2)
    first, second, last = cluster.nodes
    last.client().set("before", 1)

    def upgrade(node):
        cluster.stop(node)
        node.program = NEW
        node.spawn().wait_for_text("either upgrade all nodes to 0.4.0 first, or stop all nodes")

    def refusal(node, *words):
        with node.connect(timeout=30) as connection, pytest.raises(ReplyError, match=r"^CLUSTERDOWN") as refused:
            connection.call(*words)
        return str(refused.value)

    upgrade(first)
    last.wait_for_text("stop all nodes")
    for words in ("GET", "before"), ("SET", "never", 1), ("PUBLISH", "channel", "never"), ("PICCOLO", "VERIFY"):
        refusal(first, *words)
    assert "stop all nodes" in refusal(first, "GET", "before")
    recovery = ask(first, "recover", "--yes")
    assert recovery.returncode != 0
    assert "stop all nodes" in recovery.stderr
    assert last.client().set("beside", 1)

    # Two upgraded nodes have a quorum, but leave the format alone while the old one runs. Otherwise that would take 5 s.
    upgrade(second)
    wait_until(lambda: second.client().info("server")["uptime_in_seconds"] > 7, "they have had the time", 30, 0.2)
    for node in first, second:
        assert cluster.status(node)["cluster"]["format"] == release
        assert "stop all nodes" in refusal(node, "SET", "never", 1)
    for node in first, second:
        cluster.stop(node)
    for node in first, second:
        node.program = old
        node.spawn()
    cluster.wait_until_ok()
    assert [first.client().get(key) for key in ("before", "beside", "never")] == ["1", "1", None]


def test_a_cluster_that_a_lost_node_holds_at_an_older_format_is_upgraded_node_by_node(make_cluster, released):
    cluster = make_cluster(3)
    first, second, lost = cluster.nodes
    first.program, second.program, lost.program = released(PREVIOUS), released(PREVIOUS), released(3)
    assert cluster.start().status(first)["cluster"]["format"] == 3
    first.client().set("key", "kept")
    cluster.wait_until_caught_up()
    lost.kill()
    for node in first, second:
        node.kill()
        node.program = NEW
        node.spawn().wait_until_ready(60)
        assert cluster.status(node)["cluster"]["format"] == PREVIOUS
        assert first.client().get("key") == second.client().get("key") == "kept"
