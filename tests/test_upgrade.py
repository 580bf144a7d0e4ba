"""Rolling upgrades from the releases, and rollbacks to them."""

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
from support.releases import CURRENT_FORMAT, each_release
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
PRICE = "redis.call('set', KEYS[1], 19.99) return redis.call('get', KEYS[1])"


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


@pytest.mark.parametrize("release", each_release(brief=True, oldest=2))
@pytest.mark.parametrize("shards", [1, 4] if FULL else [4])
def test_old_and_new_nodes_stay_equal_through_a_rolling_upgrade_and_a_rollback(
    make_cluster, released, tmp_path, release, shards
):
    """Format 1 has no transactions across shards and no consistency checks, so it has a test of its own."""
    old = released(release)
    cluster = start(make_cluster, old, cluster__shards=shards, storage__segment_size="1MiB")
    first, second, last = cluster.nodes
    consistent = (0, ["consistent"] * shards)
    if release >= 3:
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
        assert_held_at(cluster, release, first)
        assert_held_at(cluster, release, last)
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


@pytest.mark.parametrize("release", each_release(brief=True, oldest=4))
def test_a_rolling_upgrade_and_a_rollback_keep_all_types_indexes_and_cold_values(make_cluster, released, release):
    old, names = released(release), []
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
@pytest.mark.parametrize("shards", [1, 4])
def test_a_rolling_upgrade_from_format_1_and_a_rollback_keep_all_data(make_cluster, released, tmp_path, shards):
    old = released(1)
    cluster = start(make_cluster, old, cluster__shards=shards, storage__segment_size="1MiB")
    first, second, last = cluster.nodes
    with first.connect() as connection:
        write_every_type(connection, "old")
    load = cluster.load(pause=0.01)

    switch(cluster, first, NEW)
    switch(cluster, second, NEW)
    assert ask(first, "shard", "lead", 0, "n1").returncode == 0
    with first.connect() as connection:
        write_every_type(connection, "mixed")
        assert connection.call("SAVE") == "OK"
        write_every_type(connection, "tail")
        assert connection.call("EVAL", PRICE, 1, "price:mixed") == b"19.989999999999998"
    assert_held_at(cluster, 1, first)
    assert "upgrade all nodes first" in ask(first, "verify").stderr

    def data():
        return {name: value for name, value in content(first).items() if not name.startswith("0/k:")}

    load.judge(tmp_path)
    expected = data()
    load = cluster.load(pause=0.01, name="k:again")
    for node, program in ((first, old), (second, old), (first, NEW), (second, NEW), (last, NEW)):
        switch(cluster, node, program)
        load.acknowledged_after(time.monotonic())
    wait_for_current_format(cluster)
    assert verify(first) == (0, ["consistent"] * shards)
    load.judge(tmp_path)
    assert data() == expected
    assert first.client().eval(PRICE, 1, "price:new") == "19.99"

    assert_refuses_to_start(cluster, last, old)
    assert verify(last) == (0, ["consistent"] * shards)


@full_only
@pytest.mark.parametrize("release", each_release())
def test_bullmq_celery_and_rq_run_every_job_through_a_rolling_upgrade(make_cluster, released, release, tool, tmp_path):
    modules = tool("PICCOLO_NODE_MODULES")
    cluster = start(make_cluster, released(release))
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


def test_an_upgraded_cluster_answers_busy_only_once_the_threshold_is_set(make_cluster, released):
    cluster = start(make_cluster, released(2))
    first = cluster.nodes[0]
    switch(cluster, first, NEW)
    with first.connect() as connection, pytest.raises(ReplyError, match="FORCE needs format 3"):
        connection.call("SCRIPT", "KILL", "FORCE")
    for node in cluster.others(first):
        switch(cluster, node, NEW)
    wait_for_current_format(cluster)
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


def test_lrm_eviction_waits_for_format_3(make_cluster, released):
    cluster = start(make_cluster, released(2))
    first, *others = cluster.nodes
    cluster.stop(first)
    first.program = NEW
    client = first.start(PICCOLO_SETTINGS_MAXMEMORY_POLICY="volatile-lrm").client()
    cluster.wait_until_ok().wait_until_caught_up()
    first.wait_for_text("cannot store all of [settings] yet")
    with pytest.raises(redis.ResponseError, match="not available until the cluster uses format 3"):
        client.config_set("maxmemory-policy", "allkeys-lrm")
    assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "noeviction"}
    for node in others:
        switch(cluster, node, NEW)
    stored = {"maxmemory-policy": "volatile-lrm"}
    wait_until(lambda: client.config_get("maxmemory-policy") == stored, "the initial value is stored")
    assert client.config_set("maxmemory-policy", "allkeys-lrm")


def test_a_search_in_a_transaction_waits_for_format_4(make_cluster, released):
    cluster = start(make_cluster, released(3))
    first = cluster.nodes[0]
    switch(cluster, first, NEW)
    with first.connect() as connection:
        connection.call("MULTI")
        with pytest.raises(ReplyError, match="uses format 3"):
            connection.call("FT.SEARCH", "i", "*")
        with pytest.raises(ReplyError, match="EXECABORT"):
            connection.call("EXEC")


def test_more_databases_wait_for_format_3(make_cluster, released):
    cluster = start(make_cluster, released(2))
    first, *others = cluster.nodes
    cluster.stop(first)
    first.program = NEW
    client = first.start(PICCOLO_SETTINGS_DATABASES="64").client()
    cluster.wait_until_ok().wait_until_caught_up()
    first.wait_for_text("cannot store all of [settings] yet")
    with pytest.raises(redis.ResponseError, match="fixed while the cluster uses format 2"):
        client.config_set("databases", 17)
    assert client.config_set("databases", 16) and client.set("key", "kept") and client.swapdb(0, 15)
    for words in ("SELECT", 16), ("SWAPDB", 15, 16), ("EVAL", "redis.call('select', 16)", 0):
        with pytest.raises(redis.ResponseError, match="DB index is out of range"):
            client.execute_command(*words)
    assert verify(first) == (0, ["consistent"])
    for node in others:
        switch(cluster, node, NEW)
    wait_until(lambda: client.config_get("databases") == {"databases": "64"}, "the initial value is stored")
    assert client.swapdb(15, 63) and first.client(db=63).get("key") == "kept"


@full_only
def test_an_initial_value_with_newer_event_classes_waits_for_format_2(make_cluster, released):
    cluster = start(make_cluster, released(1))
    first, *others = cluster.nodes
    cluster.stop(first)
    first.program = NEW
    client = first.start(PICCOLO_SETTINGS_NOTIFY_KEYSPACE_EVENTS="KEAo").client()
    cluster.wait_until_ok().wait_until_caught_up()
    first.wait_for_text("cannot store all of [settings] yet")

    def classes():
        return client.config_get("notify-keyspace-events")["notify-keyspace-events"]

    assert classes() == ""
    for node in others:
        switch(cluster, node, NEW)
    wait_until(lambda: "o" in classes(), "the initial value is stored")


def test_users_and_libraries_change_through_old_and_new_nodes(make_cluster, released):
    cluster = start(make_cluster, released(2), cluster__shards=3)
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


@full_only
def test_client_commands_skip_nodes_of_format_1(make_cluster, released):
    cluster = start(make_cluster, released(1))
    first, second, last = cluster.nodes
    switch(cluster, first, NEW)
    switch(cluster, second, NEW)
    with first.connect() as admin, second.connect() as upgraded, last.connect() as outdated:
        for connection in (upgraded, outdated):
            connection.call("CLIENT", "SETNAME", "worker")
        assert admin.call("CLIENT", "LIST", "NAME", "worker").endswith(b" node=n2\n")
        assert admin.call("CLIENT", "PAUSE", 60_000, "WRITE") == "OK"
        assert outdated.call("SET", "k", 1) == "OK"
        assert admin.call("CLIENT", "UNPAUSE") == "OK"
        assert admin.call("CLIENT", "KILL", "NAME", "worker") == 1
        assert admin.call("CLIENT", "KILL", "ID", outdated.call("CLIENT", "ID")) == 1
        # This comes last: format 1 sends no heartbeats while it applies it, so its peers may drop it.
        assert admin.call("RPUSH", "list", *[b"x"] * 1_100_000) == 1_100_000
        wait_until(lambda: last.read_local("LLEN", "list") == 1_100_000, "the old node applies the command")


@full_only
def test_format_1_receives_an_entry_that_is_sent_from_the_log_without_a_copy(make_cluster, released):
    cluster = start(make_cluster, released(1))
    first, second, _ = cluster.nodes
    switch(cluster, first, NEW)
    assert ask(first, "shard", "lead", 0, "n1").returncode == 0
    value = "".join(map(str, range(100_000)))
    first.client().set("large", value)
    cluster.wait_until_caught_up()
    cluster.stop(first)
    cluster.leader(among=cluster.running())
    assert second.client().get("large") == value
