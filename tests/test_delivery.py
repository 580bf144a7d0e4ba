"""A popped element reaches its client, unless that client or its node dies."""

import itertools
import json
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from support.cluster import voters
from support.resp import Closed, Connection, ReplyError, command
from support.waiting import wait_until
from support.web import fetch
from test_long_scripts import ENDLESS, FIRST, LONG, SECOND, TIMEOUTS, call, code, configure

# The queue must not run dry: an optimized build delivers over 15,000 a second, and each shutdown takes 2 s.
JOBS = 500_000
# With four shards, these two keys are in different ones.
QUEUE, COUNTER = "{a}jobs", "{b}taken"


def blocking_pop(connection):
    return connection.call("BLPOP", QUEUE, 2)[1]


def pipelined_pop(connection):
    connection.send(command("INCR", COUNTER) + command("BLPOP", QUEUE, 2))
    return [connection.reply() for _ in range(2)][-1][1]


def pop_from_two_shards(connection):
    return connection.call("BLPOP", "{b}empty", QUEUE, 2)[1]


def pop_and_count(connection):
    calls = [("MULTI",), ("LLEN", QUEUE), ("LPOP", QUEUE), ("INCR", COUNTER), ("GET", COUNTER), ("EXEC",)]
    connection.send(b"".join(command(*words) for words in calls))
    reply = [connection.reply() for _ in calls][-1]
    if isinstance(reply, ReplyError):
        raise reply
    assert reply[0] == JOBS - int(reply[1])
    return reply[1]


@contextmanager
def workers(cluster, nodes, pop):
    """Keeps 24 clients popping, and then checks that each job was delivered once or is still queued."""
    nodes[0].client().rpush(QUEUE, *range(JOBS))
    delivered, errors, done = [], set(), threading.Event()
    # An address is read from the node's log, which a restart replaces.
    addresses = {node: node.redis_address for node in nodes}

    def work(node):
        while not done.is_set() and node.is_running:
            with suppress(Closed, ConnectionError), Connection(addresses[node], 60) as connection:
                while not done.is_set():
                    try:
                        delivered.append(int(pop(connection)))
                    except ReplyError as error:
                        errors.add(code(error))

    def wait_for_progress():
        goal = len(delivered) + 300
        wait_until(lambda: len(delivered) >= goal, "jobs are delivered", 60)

    with ThreadPoolExecutor(24) as pool:
        running = pool.map(work, itertools.islice(itertools.cycle(nodes), 24))
        try:
            wait_for_progress()
            yield wait_for_progress
        finally:
            done.set()
        list(running)
    if not cluster.running():
        cluster.start()
    left = cluster.running()[0].client().llen(QUEUE)
    assert (JOBS - left - len(delivered), errors & {"UNCERTAIN"}) == (0, set())
    assert sorted(delivered) == list(range(len(delivered)))


@pytest.mark.parametrize(
    ("size", "shards", "pop"),
    [(1, 1, blocking_pop), pytest.param(3, 1, blocking_pop, marks=pytest.mark.quick), (3, 4, pop_from_two_shards)],
)
def test_a_rolling_restart_delivers_all_pops(make_cluster, size, shards, pop):
    cluster = make_cluster(size, cluster__shards=shards).start()
    with workers(cluster, cluster.nodes, pop) as wait_for_progress:
        for node in cluster.nodes:
            assert node.stop() == 0
            if size > 1 and node is not cluster.nodes[-1]:
                node.start()
                wait_for_progress()


@pytest.mark.parametrize("pop", [blocking_pop, pipelined_pop])
def test_a_worker_can_acknowledge_its_last_job_at_a_shutdown(make_cluster, pop):
    def pop_and_acknowledge(connection):
        job = pop(connection)
        call(node, "SADD", "acknowledged", job)
        return job

    cluster = make_cluster(1).start()
    [node] = cluster.nodes
    with workers(cluster, [node], pop_and_acknowledge):
        assert node.stop() == 0


def test_a_killed_client_gets_the_element_that_was_popped_for_it(make_cluster):
    cluster = make_cluster(1).start()
    with workers(cluster, cluster.nodes, blocking_pop) as wait_for_progress:
        for _ in range(5):
            assert call(cluster.nodes[0], "CLIENT", "KILL", "TYPE", "normal") > 0
            wait_for_progress()


def test_a_node_that_stops_finishes_a_large_reply(node):
    size = 32 << 20
    with node.connect() as connection, node.connect() as idle:
        idle.call("RPUSH", QUEUE, bytes(size))
        connection.send(command("LPOP", QUEUE))
        assert connection.line() == b"$%d" % size
        node.signal(signal.SIGTERM)
        idle.closed()
        assert len(connection.exactly(size)) == size
    assert node.wait() == 0


def test_a_node_that_stops_answers_an_http_pipeline(node):
    call(node, "RPUSH", QUEUE, "job")
    with ThreadPoolExecutor(1) as pool:
        response = pool.submit(fetch, node, "/pipeline", [["LPOP", QUEUE], ["BLPOP", QUEUE, 0], ["SET", "after", 1]])
        wait_until(lambda: b"blocked_clients:1\r" in call(node, "INFO", "clients"), "it blocks")
        assert node.stop() == 0
    popped, *rest = json.loads(response.result().body)
    assert (popped, [it["error"].split()[0] for it in rest]) == ({"result": "job"}, ["TRYAGAIN"] * 2)


def test_the_arbiter_dies(make_cluster):
    cluster = make_cluster(3, cluster__shards=4).start().wait_until_balanced()
    arbiter = cluster.leader()
    with workers(cluster, cluster.others(arbiter), pop_and_count) as wait_for_progress:
        arbiter.kill()
        wait_for_progress()
    client = cluster.running()[0].client()
    assert int(client.get(COUNTER)) + client.llen(QUEUE) == JOBS


@pytest.mark.parametrize("pop", [blocking_pop, pop_and_count])
def test_the_leader_of_a_node_without_a_replica_dies(make_cluster, pop):
    cluster = make_cluster(5).start().wait_until_balanced()
    status = cluster.status()
    guests = cluster.others(*map(cluster.named, voters(status["shards"][0], status)))
    with workers(cluster, guests, pop) as wait_for_progress:
        cluster.leader().kill()
        wait_for_progress()


def test_the_majority_is_gone_for_longer_than_other_requests_wait(make_cluster):
    cluster = make_cluster(3, cluster__shards=4, cluster__patience_ms=1000).start().wait_until_balanced()
    node = cluster.others(cluster.leader())[0]
    with workers(cluster, [node], pop_and_count) as wait_for_progress:
        for other in cluster.others(node):
            other.pause()
        for _ in range(5):
            assert isinstance(call(node, "CONFIG", "SET", "timeout", 0), ReplyError)
        for other in cluster.others(node):
            other.resume()
        wait_for_progress()


def test_the_flushes_of_scripts_are_audited_once_through_a_failover(make_cluster):
    script = "local job = redis.call('LPOP', KEYS[1]) redis.call('SELECT', 1) redis.call('FLUSHDB') return job"
    cluster = make_cluster(4).start().wait_until_balanced()
    leader = cluster.leader()
    # Two of them have a replica.
    nodes = cluster.others(leader)
    with workers(cluster, nodes, lambda connection: connection.call("EVAL", script, 1, QUEUE)) as wait_for_progress:
        leader.kill()
        wait_for_progress()
    # The audit log has a rate limit, but these calls are counted as they are passed to it.
    calls = sum(node.client().info("commandstats")["cmdstat_flushdb"]["calls"] for node in nodes)
    assert calls == JOBS - nodes[0].client().llen(QUEUE)


def test_a_client_that_closes_its_sending_side_gets_all_results(node):
    with configure(node, threshold=0).connect(60) as blocker, node.connect(0.2) as connection:
        blocker.send(command("EVAL", ENDLESS, 0))
        wait_until(node.busy_workers, "the script runs")
        connection.send(command("EVAL", LONG, 1, "n") * 4 + command("SET", "done", 1))
        with pytest.raises(TimeoutError):
            connection.reply()
        connection.socket.shutdown(socket.SHUT_WR)
        connection.socket.settimeout(60)
        assert call(node, "SCRIPT", "KILL") == "OK"
        assert [connection.reply() for _ in range(5)] == [2, 4, 6, 8, "OK"]


def test_a_pop_behind_a_long_script_takes_nothing_once_its_permission_is_gone(make_cluster):
    cluster = make_cluster(3, cluster__shards=2, **TIMEOUTS).start().wait_until_balanced()
    leader, queue = configure(cluster.leader(1), threshold=50), SECOND + "jobs"
    call(leader, "ACL", "SETUSER", "worker", "on", "nopass", "~*", "+@all")
    call(leader, "RPUSH", queue, *range(10))
    with leader.connect(60) as blocker:
        blocker.send(command("EVAL", ENDLESS, 1, queue))
        # Between its slice and its trial, pops would rightly run. Only the trial is reported as busy.
        cluster.wait_for(lambda status: status["shards"][1]["busy"], "the script runs as a trial")
        configure(leader, threshold=0)
        for node in cluster.nodes:
            cluster.wait_for(lambda status: not status["shards"][1]["busy"], "commands wait again", node=node)
        blocked = []
        for node, keys in itertools.product(cluster.nodes, [[queue], [FIRST, queue]]):
            blocked.append(node.connect(60))
            blocked[-1].call("AUTH", "worker", "any")
            blocked[-1].send(command("BLPOP", *keys, 0))
        wait_until(lambda: call(leader, "CLIENT", "LIST").count(b"cmd=blpop") == 6, "the pops have arrived")
        assert call(leader, "ACL", "SETUSER", "worker", "resetkeys") == "OK"
        assert call(leader, "SCRIPT", "KILL") == "OK"
        assert [code(connection.reply()) for connection in blocked] == ["NOPERM"] * 6
    assert call(leader, "LLEN", queue) == 10
