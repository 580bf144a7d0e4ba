"""A slow command causes no election: other clients of its shard wait, and everything else goes on.

The load of the machine must not decide the default tests. So they count the CPU time of the thread that sends
heartbeats, or use a script that never ends, and their nodes do not sync.
"""

import select
import time
from contextlib import ExitStack

import pytest

from support.resp import ReplyError, command
from support.sizes import full_only
from support.waiting import wait_until

SECONDS = 120
# With two shards, the tag {b} is in shard 0 and {a} in shard 1.
SLOW_TAG, OTHER_TAG = "{b}", "{a}"
# The most CPU time that a slow command may take on the core thread: half of the default election timeout.
CORE_SECONDS = 0.25
# The share of the elapsed time that heartbeats and status requests may take there in addition.
IDLE_SHARE = 0.04
# A command with this much CPU time breaks the limit if it runs there.
SLOW_SECONDS = 4 * CORE_SECONDS
SPIN = "redis.call('incr', KEYS[1]) for i = 1, tonumber(ARGV[1]) do end return redis.call('incr', KEYS[1])"
FILL = "for i = ARGV[1] + 1, tonumber(ARGV[2]) do redis.call('sadd', KEYS[1], 'member:' .. i) end"


def start(make_cluster, syncs=False, **settings):
    """Three nodes with one core thread each, whose clients wait for a script however long it runs."""
    cluster = make_cluster(3, **settings)
    if not syncs:
        cluster.without_syncs()
    for node in cluster.nodes:
        node.spawn("--threads", "1")
    cluster.wait_until_ok().wait_until_balanced()
    call(cluster.nodes[0], "CONFIG", "SET", "script-max-steps", 10**15, "busy-reply-threshold", 0)
    return cluster


def call(node, *words):
    with node.connect(SECONDS) as connection:
        return connection.call(*words)


def cpu_seconds(node):
    """The CPU time of the core, which is the main thread, and of the whole process."""
    return node.cpu_seconds(node.process.pid), node.cpu_seconds()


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

    Returns the last reply. No client may get an error, and there may be no election.
    """
    before = term(cluster)
    with ExitStack() as stack:
        slow = stack.enter_context(cluster.others(cluster.leader())[0].connect(SECONDS))
        others = [
            (stack.enter_context(node.connect(SECONDS)), command(name, "counter"))
            for node in cluster.nodes
            for name in ("GET", "INCR")
        ]
        replies = [slow.call(*words) for words in calls[:-1]]
        slow.send(command(*calls[-1]))
        started = time.monotonic()
        while not has_reply(slow, 0.02):
            assert time.monotonic() < started + SECONDS
            for connection, request in others:
                connection.send(request)
            replies += [connection.reply() for connection, _ in others]
        replies.append(slow.reply())
    assert [reply for reply in replies if isinstance(reply, ReplyError)] == []
    assert term(cluster) == before
    return replies[-1]


def run_beside_the_core(cluster, calls):
    """Checks that no node spends much of its core thread on the calls.

    Returns the last reply, and the least CPU time that a node took.
    """
    before, started = list(map(cpu_seconds, cluster.nodes)), time.monotonic()
    reply = run_beside_clients(cluster, calls)
    marker = b"%d" % call(cluster.nodes[0], "INCR", "marker")
    totals = []
    for node, (core_before, total_before) in zip(cluster.nodes, before, strict=True):
        with node.connect(SECONDS) as connection:
            connection.call("READONLY")
            wait_until(lambda it=connection: it.call("GET", "marker") == marker, "the calls are applied", SECONDS, 0.1)
        core, total = cpu_seconds(node)
        limit = CORE_SECONDS + IDLE_SHARE * (time.monotonic() - started)
        print(f"{cluster.name(node)}: {core - core_before:.2f} of {total - total_before:.2f} s on the core")
        assert core - core_before < limit
        totals.append(total - total_before)
    return reply, min(totals)


def slow_sizes(cluster, calls_of, size):
    """Raises the size until the calls are slow on this machine. Yields each size and its last reply."""
    for _ in range(10):
        reply, seconds = run_beside_the_core(cluster, calls_of(size))
        yield size, reply
        if seconds >= SLOW_SECONDS:
            return
        size = int(size * 1.3 * SLOW_SECONDS / max(seconds, 0.1)) + 1
    raise AssertionError(f"the calls are still quick at size {size}")


def start_endless_script(cluster, connection, name):
    connection.send(command(name, "while true do end", 1, SLOW_TAG))

    def is_running():
        assert not has_reply(connection), connection.reply()
        return any(node.busy_workers() for node in cluster.nodes)

    wait_until(is_running, "the script runs on a worker thread", 30)


@full_only
def test_a_long_script_only_delays_other_clients(make_cluster):
    cluster = start(make_cluster)
    for _, reply in slow_sizes(cluster, lambda loops: [("EVAL", SPIN, 1, f"runs:{loops}", loops)], 10_000_000):
        assert reply == 2


def test_a_long_transaction_only_delays_other_clients(make_cluster):
    cluster, members = start(make_cluster), 20_000
    call(cluster.nodes[0], "EVAL", FILL, 1, "set", 0, members)
    stores = [("SUNIONSTORE", "to", "set"), ("SORT", "set", "ALPHA", "STORE", "to"), ("ZUNIONSTORE", "to", 1, "set")]
    for rounds, reply in slow_sizes(cluster, lambda rounds: [("MULTI",), *stores * rounds, ("EXEC",)], 1):
        assert reply == [members] * 3 * rounds


def test_a_script_outlasts_every_timeout_without_an_election_or_an_error(make_cluster):
    cluster, election, patience = start(make_cluster), 0.5, 2
    before = term(cluster)
    with ExitStack() as stack:
        clients = [stack.enter_context(cluster.others(cluster.leader())[0].connect())]
        start_endless_script(cluster, clients[0], "EVAL")
        # Between its slice and its trial, other commands rightly run. Only the trial lasts long enough to be reported.
        cluster.wait_for(lambda status: status["shards"][0]["busy"], "the leader runs the script as a trial")
        for node in cluster.nodes:
            for name in ("GET", "INCR"):
                clients.append(stack.enter_context(node.connect()))
                clients[-1].send(command(name, "counter"))
        # The longest timeout is that of a node which has forwarded a request.
        select.select([client.socket for client in clients], [], [], patience + 3 * election + 0.5)
        assert [client.reply() for client in clients if has_reply(client)] == []
    assert term(cluster) == before


def test_a_stalled_core_keeps_its_leadership_and_its_connections(make_cluster):
    cluster = start(make_cluster)
    before, leader = term(cluster), cluster.leader()
    with leader.connect(SECONDS) as subscriber:
        # The core itself matches this pattern. Channels are added until that outlasts the timeout of peer connections.
        for doubling in range(12):
            for number in range(2**doubling, 2 ** (doubling + 1)):
                subscriber.call("SUBSCRIBE", f"{'a' * 10_000}{number}")
            started = time.monotonic()
            assert call(leader, "PUBSUB", "CHANNELS", f"*{'a' * 5000}b") == []
            if time.monotonic() > started + 2:
                break
    assert [it for node in cluster.nodes for it in node.log() if "nothing received" in it.get("why", "")] == []
    assert term(cluster) == before


def test_many_patterns_only_delay_their_publishers(make_cluster):
    cluster, patterns, messages = start(make_cluster), 20_000, 1000
    before, leader = term(cluster), cluster.leader()
    channels = [f"news:today:{number}" for number in range(messages)]
    with leader.connect(SECONDS) as subscriber, cluster.others(leader)[0].connect(SECONDS) as publisher:
        subscriber.send(command("PSUBSCRIBE", *(f"*:{number}" for number in range(patterns))))
        assert [subscriber.reply()[2] for _ in range(patterns)][-1] == patterns
        core_before, total_before = cpu_seconds(leader)
        publisher.send(b"".join(command("PUBLISH", channel, "text") for channel in channels))
        assert [publisher.reply() for _ in channels] == [1] * messages
        assert [subscriber.reply()[2].decode() for _ in channels] == channels
        core, total = cpu_seconds(leader)
    assert core - core_before < (total - total_before) / 2
    assert term(cluster) == before


@full_only
@pytest.mark.heavy
def test_commands_on_millions_of_members_only_delay_other_clients(make_cluster):
    # Snapshots of this much data take many short steps on the core, so its CPU time proves nothing.
    cluster, members = start(make_cluster, syncs=True), 3_000_000
    for first in range(0, members, 100_000):
        call(cluster.nodes[0], "EVAL", FILL, 1, "set", first, first + 100_000)
    for words in "SUNIONSTORE a set", "SORT set ALPHA STORE b", "ZUNIONSTORE c 1 set":
        assert run_beside_clients(cluster, [words.split()]) == members
    assert run_beside_clients(cluster, [("DEL", "set", "a", "b", "c")]) == 4
    assert call(cluster.nodes[0], "EXISTS", "set", "a", "b", "c") == 0


@full_only
@pytest.mark.parametrize("fsync", ["always", "everysec"])
@pytest.mark.heavy
def test_a_value_of_100_mb_only_delays_other_clients(make_cluster, fsync):
    cluster = start(make_cluster, syncs=True, storage__fsync=fsync)
    for _ in range(6):
        assert run_beside_clients(cluster, [("SET", "large", b"x" * (100 << 20))]) == "OK"


@pytest.mark.parametrize("name", ["EVAL", "EVAL_RO"])
def test_nodes_and_other_shards_serve_during_an_endless_script(make_cluster, name):
    cluster = start(make_cluster, cluster__shards=2)
    call(cluster.nodes[0], "SET", SLOW_TAG, 1)
    for node in cluster.nodes:
        wait_until(lambda node=node: b"db0:keys=1," in call(node, "INFO", "keyspace"), "the key is replicated")
    follower = cluster.others(cluster.leader())[0]
    with follower.connect(SECONDS) as endless:
        endless.call("READONLY")
        start_endless_script(cluster, endless, name)
        for node in cluster.nodes:
            with node.connect() as connection:
                assert connection.call("PING") == "PONG"
                assert b"db0:keys=1," in connection.call("INFO")
        for node in cluster.nodes:
            assert call(node, "SET", OTHER_TAG, cluster.name(node)) == "OK"
            assert call(node, "GET", OTHER_TAG).decode() == cluster.name(node)
            cluster.wait_for(lambda status: all(each["alive"] for each in status["nodes"]), "all are alive", node=node)
        # The snapshot waits for the script, and the node stops all the same.
        call(follower, "BGSAVE")
        cluster.stop(follower, 60)


def test_a_long_stale_read_needs_no_leader(make_cluster):
    cluster = start(make_cluster)
    call(cluster.nodes[0], "SET", "key", "value")
    survivor = cluster.others(cluster.leader())[0]
    wait_until(lambda: b"db0:keys=1," in call(survivor, "INFO", "keyspace"), "the key is replicated")
    for node in cluster.others(survivor):
        node.kill()
    cluster.wait_for(lambda status: status["shards"][0]["leader"] is None, "there is no leader", node=survivor)
    with survivor.connect() as connection:
        connection.call("READONLY")
        assert connection.call("EVAL_RO", "return redis.call('get', KEYS[1])", 1, "key") == b"value"
