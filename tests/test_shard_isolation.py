"""A shard that is down or busy does not hold up the others, and a paused node's clients learn what became of their writes."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest
import redis

from support.cluster import leader_name, shard_of, voters
from support.errors import is_outage
from support.resp import ReplyError, command
from support.waiting import wait_until
from test_long_scripts import ENDLESS, TIMEOUTS, call, configure
from test_placement import ask

TAGS = ["{b}", "{a}"]
"""Of two shards, `{b}` is in shard 0 and `{a}` in shard 1."""
EACH_SHARD = pytest.mark.parametrize("troubled", [0, 1], ids=["shard_0", "shard_1"])
PAIRS = 4
"""A pipeline that changes shard only a few times is not run as a transaction."""
PAUSE_SECONDS = 3


def total(nodes, field):
    return sum(node.client().info("stats")[field] for node in nodes)


def pipelines(healthy, troubled):
    """One that begins on each shard. Each increments `n` on both in turn."""
    orders = [(healthy, troubled), (troubled, healthy)]
    return [b"".join(command("INCR", f"{tag}n") for tag in order) * PAIRS for order in orders]


def assert_serves(node, tag):
    """The key that the pipelines use and another one take writes, and a key expires."""
    with node.connect() as connection:
        try:
            for _ in range(20):
                connection.call("INCR", f"{tag}other")
                connection.call("INCRBY", f"{tag}n", 0)
        except TimeoutError:
            pytest.fail("a write to the healthy shard waits for the other shard")
        expired = total([node], "expired_keys")
        connection.call("SET", f"{tag}brief", 1, "PX", 20)
        wait_until(lambda: total([node], "expired_keys") > expired, "a key of the healthy shard expires")


@contextmanager
def repeating(work, arguments):
    """Repeats `work` in one thread for each argument. Yields the list of each thread's results so far."""
    done, results = threading.Event(), [[] for _ in arguments]

    def repeat(argument, own):
        while not done.is_set():
            own.append(work(argument))

    with ThreadPoolExecutor(len(arguments)) as pool:
        threads = [pool.submit(repeat, *each) for each in zip(arguments, results, strict=True)]
        try:
            yield results
        finally:
            done.set()
            for thread in threads:
                thread.result()


def wait_for_more(results, count):
    goals = [len(own) + count for own in results]
    wait_until(lambda: all(map(int.__ge__, map(len, results), goals)), "every client gets replies", 60)


@EACH_SHARD
def test_pipelines_to_a_shard_without_a_quorum_lock_nothing_on_another(make_cluster, troubled):
    cluster = make_cluster(6, cluster__shards=2).start().wait_until_balanced()
    node, healthy = cluster.leader(1 - troubled), TAGS[1 - troubled]
    status, leader = cluster.status(node), cluster.leader(troubled)
    victims = [it for it in map(cluster.named, voters(shard_of(status, troubled), status)) if it is not leader]
    requests = pipelines(healthy, TAGS[troubled])

    def send(request):
        with node.connect(60) as connection:
            connection.send(request)
            replies = [connection.reply() for _ in TAGS * PAIRS]
        errors = [reply for reply in replies if isinstance(reply, ReplyError)]
        assert errors and all(map(is_outage, errors)), replies

    for victim in victims:
        victim.kill()
    # The leader has not noticed yet, so it accepts entries that it cannot commit.
    for request in requests:
        send(request)
    assert_serves(node, healthy)
    wait_until(lambda: total([node], "lock_holders") == 0, "the healthy shard has no locks")

    cluster.wait_for(lambda now: leader_name(now, troubled) is None, "the outage is known", node=node)
    waits = total([node], "lock_waits")
    with repeating(send, requests * 2) as results:
        wait_until(lambda: assert_serves(node, healthy) or min(map(len, results)) >= 2, "the clients retry", 60)
    assert total([node], "lock_waits") == waits


@EACH_SHARD
def test_pipelines_to_a_shard_that_runs_a_script_do_not_stall_another(make_cluster, troubled):
    cluster = make_cluster(3, cluster__shards=2, **TIMEOUTS).start().wait_until_balanced()
    # Without a threshold, commands wait for the script instead of getting BUSY.
    node, healthy = configure(cluster.leader(1 - troubled), threshold=0), TAGS[1 - troubled]
    with ExitStack() as stack:
        caller, *senders = (stack.enter_context(node.connect(60)) for _ in range(3))
        caller.send(command("EVAL", ENDLESS, 1, TAGS[troubled]))
        wait_until(lambda: any(each.busy_workers() for each in cluster.nodes), "the script runs")
        for sender, request in zip(senders, pipelines(healthy, TAGS[troubled]), strict=True):
            sender.send(request)
        assert_serves(node, healthy)

        wait_until(lambda: call(node, "SCRIPT", "KILL") == "OK", "the script is killed", 60, interval=0.1)
        assert "killed by user" in str(caller.reply())
        replies = [sender.reply() for sender in senders for _ in TAGS * PAIRS]
    assert sorted(map(str, replies)) == sorted(map(str, [*range(1, 2 * PAIRS + 1)] * 2))


def test_the_clients_of_a_paused_node_that_leads_nothing_learn_their_outcomes(make_cluster):
    cluster = make_cluster(5, cluster__shards=2).start().wait_until_balanced()
    leaders = [cluster.leader(shard) for shard in range(2)]
    # It lacks a shard, so it cannot find all outcomes in its own logs.
    status = cluster.status()
    replicas = [name for shard in status["shards"] for name in voters(shard, status)]
    node = min(cluster.others(*leaders), key=lambda it: replicas.count(cluster.name(it)))
    keys = [[f"{tag}{number}" for tag in TAGS] for number in range(32)]
    values = [0] * len(keys)

    def write(number):
        """Returns the error, if any. Only UNCERTAIN may have had an effect."""
        connection, (one, other), value = connections[number], keys[number], values[number] + 1
        try:
            connection.call("MSET", one, value, other, value)
        except ReplyError as error:
            assert is_outage(error), error
            if not str(error).startswith("UNCERTAIN"):
                assert [int(it or 0) for it in call(leaders[0], "MGET", one, other)] == [value - 1] * 2, error
            return str(error)
        values[number] = value
        return None

    with ExitStack() as stack:
        connections = [stack.enter_context(node.connect(60)) for _ in keys]
        results = stack.enter_context(repeating(write, range(len(keys))))
        wait_for_more(results, 3)
        node.pause()
        try:
            until = time.monotonic() + PAUSE_SECONDS
            wait_until(lambda: total(leaders, "lock_holders") == 0, "the others end its transactions", 30)
            wait_until(lambda: time.monotonic() > until, "the pause is over")
        finally:
            node.resume()
        wait_for_more(results, 3)
    assert [error for own in results for error in own if error and error.startswith("UNCERTAIN")] == []
    for pair, value in zip(keys, values, strict=True):
        assert call(node, "MGET", *pair) == [b"%d" % value] * 2


def test_the_status_lists_the_keys_of_a_transaction_whose_outcome_is_unknown(make_cluster):
    cluster = make_cluster(6, cluster__shards=2).start().wait_until_balanced()
    node, status = cluster.leader(0), cluster.status()
    lost = [cluster.named(name) for name in voters(shard_of(status, 1), status)]
    clients = [lost[0].client(socket_timeout=60) for _ in range(8)]

    def write(number):
        with suppress(redis.ResponseError):
            clients[number].mset({f"{tag}\n{number}": 1 for tag in TAGS})

    def in_doubt():
        return shard_of(cluster.status(node), 0)["keys_in_doubt"]

    node.client().execute_command("ACL", "SETUSER", "monitor", "on", ">secret", "~other:*", "+@all")
    monitor = node.client(username="monitor", password="secret")

    def shown_to_monitor():
        return shard_of(json.loads(monitor.execute_command("PICCOLO", "STATUS")), 0)["keys_in_doubt"]

    def loses_a_transaction():
        """Stops the coordinator together with shard 1, and lets them go on unless that has caught a transaction."""
        wait_for_more(results, 2)
        for each in lost:
            each.pause()
        try:
            wait_until(lambda: in_doubt() or total([node], "lock_holders") == 0, "recovery has looked")
            if in_doubt():
                assert_serves(node, TAGS[0])
                return in_doubt(), ask(node, "status").stdout, shown_to_monitor()
        finally:
            for each in lost:
                each.resume()

    with repeating(write, range(len(clients))) as results:
        keys, text, shown = wait_until(loses_a_transaction, "a transaction is in doubt", 120)
    assert set(keys) <= {f"{{b}}\\n{number}" for number in range(len(clients))}
    assert "shard 0 keeps keys locked" in text and keys[0] in text
    assert set(shown) == {"(hidden)"}
    wait_until(lambda: in_doubt() == [] and total([node], "lock_holders") == 0, "the keys are free")
