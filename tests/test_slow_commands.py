"""A slow command causes no election: other clients of its shard wait, and everything else goes on."""

import os
import select
import time
from contextlib import ExitStack

import pytest

from support.resp import ReplyError, command
from support.waiting import wait_until

FULL = os.environ.get("PICCOLO_FULL") == "1"
SECONDS = 120
# With two shards, the tag {b} is in shard 0 and {a} in shard 1.
SLOW_TAG, OTHER_TAG = "{b}", "{a}"
# Longer than every timeout of `start`: the longest is the request timeout plus three election timeouts.
SLOW_SECONDS = 2.2
SPIN = "redis.call('incr', KEYS[1]) for i = 1, tonumber(ARGV[1]) do end return redis.call('incr', KEYS[1])"
FILL = "for i = ARGV[1] + 1, tonumber(ARGV[2]) do redis.call('sadd', KEYS[1], 'member:' .. i) end"


def start(make_cluster, **settings):
    """Three nodes with one core thread each."""
    cluster = make_cluster(3, **{"cluster__patience_ms": 500} | settings)
    for node in cluster.nodes:
        node.spawn("--threads", "1")
    cluster.wait_until_ok()
    retry(cluster.nodes[0], "CONFIG", "SET", "script-max-steps", 10**15)
    return cluster


def retry(node, *words):
    """The reply to an idempotent command, whatever elections the load of the machine causes."""

    def attempt():
        with node.connect(SECONDS) as connection:
            try:
                return [connection.call(*words)]
            except ReplyError as error:
                print(error)
                return None

    return wait_until(attempt, f"{words[0]} succeeds", SECONDS)[0]


def term(cluster):
    def agreed():
        statuses = [cluster.status(node) for node in cluster.nodes]
        terms = {status and cluster.is_ok(status) and status["shards"][0]["term"] for status in statuses}
        return len(terms) == 1 and terms.pop()

    return wait_until(agreed, "all nodes report one term", SECONDS)


def has_reply(connection, seconds=0):
    return bool(select.select([connection.socket], [], [], seconds)[0])


def run_beside_clients(cluster, calls):
    """Sends the calls through a follower, while each node has a reader and a writer.

    Returns the last reply, the seconds until it came, and the disturbances: errors of any client, and elections.
    """
    before = term(cluster)
    with ExitStack() as stack:
        slow = stack.enter_context(cluster.others(cluster.leader())[0].connect(SECONDS))
        others = [
            (stack.enter_context(node.connect(SECONDS)), command(name, "counter"))
            for node in cluster.nodes
            for name in ("GET", "INCR")
        ]
        replies = [slow.call(*call) for call in calls[:-1]]
        slow.send(command(*calls[-1]))
        started = time.monotonic()
        while not has_reply(slow, 0.02):
            assert time.monotonic() < started + SECONDS
            for connection, request in others:
                connection.send(request)
            replies += [connection.reply() for connection, _ in others]
        replies.append(slow.reply())
        seconds = time.monotonic() - started
    disturbances = [reply for reply in replies if isinstance(reply, ReplyError)]
    return replies[-1], seconds, disturbances + ["election"] * (term(cluster) - before)


def run_undisturbed(cluster, calls_of, size, least_seconds=SLOW_SECONDS):
    """Raises the size until the calls are slow on this machine. Returns that size and the last reply.

    A loaded machine can cause an election at any time, so a disturbed run is repeated. A node that applies on its
    consensus thread disturbs every slow run.
    """
    failures = []
    while len(failures) < 5:
        reply, seconds, disturbances = run_beside_clients(cluster, calls_of(size))
        if disturbances:
            failures.append(disturbances)
        elif seconds >= least_seconds:
            return size, reply
        else:
            size = int(size * min(10, 1.3 * least_seconds / seconds)) + 1
    raise AssertionError(f"every slow run was disturbed: {failures}")


def test_a_long_script_only_delays_other_clients(make_cluster):
    cluster = start(make_cluster)
    keys = (f"runs:{number}" for number in range(1000))
    _, reply = run_undisturbed(cluster, lambda loops: [("EVAL", SPIN, 1, next(keys), loops)], 1_000_000)
    assert reply == 2


def test_a_long_transaction_only_delays_other_clients(make_cluster):
    cluster, members = start(make_cluster), 20_000
    retry(cluster.nodes[0], "EVAL", FILL, 1, "set", 0, members)
    stores = [("SUNIONSTORE", "to", "set"), ("SORT", "set", "ALPHA", "STORE", "to"), ("ZUNIONSTORE", "to", 1, "set")]
    rounds, reply = run_undisturbed(cluster, lambda rounds: [("MULTI",), *stores * rounds, ("EXEC",)], 1)
    assert reply == [members] * 3 * rounds


@pytest.mark.skipif(not FULL, reason="needs PICCOLO_FULL=1")
def test_commands_on_millions_of_members_only_delay_other_clients(make_cluster):
    cluster, members = start(make_cluster), 3_000_000
    for first in range(0, members, 100_000):
        retry(cluster.nodes[0], "EVAL", FILL, 1, "set", first, first + 100_000)
    for call in "SUNIONSTORE a set", "SORT set ALPHA STORE b", "ZUNIONSTORE c 1 set":
        assert run_undisturbed(cluster, lambda _, call=call: [call.split()], 1, 0)[1] == members
    run_undisturbed(cluster, lambda _: [("DEL", "set", "a", "b", "c")], 1, 0)
    assert retry(cluster.nodes[0], "EXISTS", "set", "a", "b", "c") == 0


@pytest.mark.skipif(not FULL, reason="needs PICCOLO_FULL=1")
@pytest.mark.parametrize("fsync", ["always", "everysec"])
def test_a_value_of_100_mb_only_delays_other_clients(make_cluster, fsync):
    cluster = start(make_cluster, cluster__patience_ms=2000, storage__fsync=fsync)
    for _ in range(6):
        reply, _, disturbances = run_beside_clients(cluster, [("SET", "large", b"x" * (100 << 20))])
        assert (reply, disturbances) == ("OK", [])


@pytest.mark.parametrize("name", ["EVAL", "EVAL_RO"])
def test_nodes_and_other_shards_serve_during_an_endless_script(make_cluster, name):
    cluster = start(make_cluster, cluster__shards=2)
    retry(cluster.nodes[0], "SET", SLOW_TAG, 1)
    for node in cluster.nodes:
        wait_until(lambda node=node: b"db0:keys=1," in retry(node, "INFO", "keyspace"), "the key is replicated")
    follower = cluster.others(cluster.leader())[0]
    with follower.connect(SECONDS) as endless:
        endless.call("READONLY")

        def is_running():
            endless.send(command(name, "while true do end", 1, SLOW_TAG))
            if has_reply(endless, 1):
                print(endless.reply())
                return False
            return True

        wait_until(is_running, "the script runs", SECONDS)
        for node in cluster.nodes:
            with node.connect() as connection:
                assert connection.call("PING") == "PONG"
                assert b"db0:keys=1," in connection.call("INFO")
        for node in cluster.nodes:
            assert retry(node, "SET", OTHER_TAG, cluster.name(node)) == "OK"
            assert retry(node, "GET", OTHER_TAG).decode() == cluster.name(node)
            cluster.wait_for(lambda status: all(each["alive"] for each in status["nodes"]), "all are alive", node=node)
        # The snapshot waits for the script, and the node stops all the same.
        retry(follower, "BGSAVE")
        cluster.stop(follower, 60)


def test_a_long_stale_read_needs_no_leader(make_cluster):
    cluster = start(make_cluster)
    retry(cluster.nodes[0], "SET", "key", "value")
    survivor = cluster.others(cluster.leader())[0]
    wait_until(lambda: b"db0:keys=1," in retry(survivor, "INFO", "keyspace"), "the key is replicated")
    for node in cluster.others(survivor):
        node.kill()
    cluster.wait_for(lambda status: status["shards"][0]["leader"] is None, "there is no leader", node=survivor)
    with survivor.connect() as connection:
        connection.call("READONLY")
        assert connection.call("EVAL_RO", "return redis.call('get', KEYS[1])", 1, "key") == b"value"
