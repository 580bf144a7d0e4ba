"""A subscriber that stays connected misses nothing, and all subscribers see one order."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.cluster import shard_of, voters
from support.resp import Closed, ReplyError, command
from support.waiting import wait_until

EVENTS = "__keyevent@0__:set"
SCRIPT = """
    redis.call('SET', KEYS[1], 1)
    redis.call('RPUSH', KEYS[2], ARGV[1])
    redis.call('PUBLISH', 'news', ARGV[1])
"""


@pytest.fixture
def subscribe():
    with contextlib.ExitStack() as stack:

        def subscribe(node, *channels):
            connection = stack.enter_context(node.connect(timeout=60))
            connection.send(command("SUBSCRIBE", *channels or ["news"]))
            for _ in channels or ["news"]:
                assert connection.reply()[0] == b"subscribe"
            return connection

        yield subscribe


def receive(connection, count):
    """The first bytes of so many messages, or of fewer if the connection ends."""
    messages = []
    with contextlib.suppress(Closed, ConnectionError):
        while len(messages) < count:
            messages.append(connection.reply()[2][:20].strip().decode())
    return messages


def call(node, *words):
    with node.connect(timeout=60) as connection:
        return connection.call(*words)


def transact(connection, *commands):
    connection.send(b"".join(command(*words) for words in [["MULTI"], *commands, ["EXEC"]]))
    return [connection.reply() for _ in range(len(commands) + 2)][-1]


def follower(cluster):
    return cluster.others(cluster.leader())[0]


def without_replica(cluster):
    status = cluster.status()
    holders = voters(shard_of(status, 0), status)
    return next(node for node in cluster.nodes if cluster.name(node) not in holders)


def numbers(count):
    return [str(number) for number in range(count)]


@pytest.mark.parametrize(("clients", "mib"), [(100, 1), (24, 4)])
def test_a_burst_of_large_messages_arrives_whole(make_cluster, subscribe, clients, mib):
    cluster = make_cluster(4, redis__pubsub_buffer_limit="256MiB").without_syncs().start().wait_until_balanced()
    subscribers = [subscribe(node) for node in cluster.nodes]
    source, term = cluster.leader(), shard_of(cluster.status(), 0)["term"]
    with ThreadPoolExecutor(clients) as pool:
        counts = list(pool.map(lambda it: call(source, "PUBLISH", "news", it.ljust(mib << 20)), numbers(clients)))
    assert counts == [4] * clients
    assert shard_of(cluster.status(), 0)["term"] == term
    first, *others = (receive(subscriber, clients) for subscriber in subscribers)
    assert sorted(first) == sorted(numbers(clients))
    assert others == [first] * 3


@pytest.mark.parametrize("choose", [follower, without_replica])
def test_a_stopped_node_delivers_everything_or_disconnects(make_cluster, subscribe, choose):
    cluster = make_cluster(3 if choose is follower else 4).start()
    leader, stopped = cluster.leader(), choose(cluster)
    call(leader, "CONFIG", "SET", "notify-keyspace-events", "E$")
    subscribers = [subscribe(stopped), subscribe(stopped, EVENTS)]
    stopped.pause()
    wait_until(lambda: not cluster.is_ok(cluster.status(leader)), "the node is missed")
    with leader.connect(timeout=60) as publisher:
        for number in numbers(100):
            if number == "50":
                stopped.resume()
                cluster.wait_until_ok()
            assert isinstance(publisher.call("PUBLISH", "news", number), int)
            publisher.call("SET", number, 1)
    for subscriber in subscribers:
        received = receive(subscriber, 100)
        assert received == numbers(len(received))
        if len(received) < 100:
            stopped.wait_for_text("disconnecting subscribers")


def test_subscribers_and_publishers_outlive_the_leader(make_cluster, subscribe):
    cluster = make_cluster(3, cluster__election_ms=1000, cluster__patience_ms=20000).start()
    leader = cluster.leader()
    subscribers = [subscribe(node) for node in cluster.others(leader)]
    with cluster.others(leader)[0].connect(timeout=60) as publisher:
        for number in numbers(100):
            publisher.send(command("PUBLISH", "news", number))
            if number == "50":
                leader.kill()
            assert publisher.reply() == 2
    assert [receive(subscriber, 100) for subscriber in subscribers] == [numbers(100)] * 2


def test_a_node_that_is_cut_off_refuses_messages_and_disconnects_subscribers(make_cluster, subscribe):
    cluster = make_cluster(3).start()
    node = follower(cluster)
    subscriber, sentinel_client = subscribe(node), subscribe(node, "+switch-master")
    for other in cluster.others(node):
        other.kill()
    assert subscriber.closed() == b""
    with node.connect() as publisher:
        publisher.send(command("PUBLISH", "news", 1) + command("SPUBLISH", "news", 2))
        assert [str(publisher.reply()).split()[0] for _ in range(2)] == ["CLUSTERDOWN"] * 2
    assert subscribe(node).closed() == b""
    sentinel_client.send(command("PING"))
    assert any(sentinel_client.reply()[0] == b"pong" for _ in range(5))


@pytest.mark.parametrize(("size", "shards"), [(3, 1), (4, 4)])
def test_all_subscribers_see_the_commit_order(make_cluster, subscribe, size, shards):
    cluster = make_cluster(size, cluster__shards=shards, cluster__election_ms=2000).start()
    cluster.wait_until_balanced()
    subscribers = [subscribe(node, "news", "plain") for node in cluster.nodes]
    count = 100

    def publish(node):
        sent = [f"{cluster.name(node)}:{number}" for number in range(count)]
        with node.connect(timeout=60) as connection:
            for number, text in enumerate(sent):
                change = [["RPUSH", "history", text], ["PUBLISH", "news", text]]
                match number % 5:
                    case 0:
                        assert connection.call("PUBLISH", "plain", text) == size
                    case 1:
                        assert transact(connection, *change)[1] == size
                    case 2:
                        assert transact(connection, ["SET", text, 1], *change)[2] == size
                    case 3:
                        assert connection.call("EVAL", SCRIPT, 2, text, "history", text) is None
                    case 4:
                        assert connection.call("EVAL", SCRIPT, 2, "{history}:last", "history", text) is None
        return sent

    with ThreadPoolExecutor(size) as pool:
        programs = list(pool.map(publish, cluster.nodes))
    order, *others = (receive(subscriber, size * count) for subscriber in subscribers)
    assert others == [order] * (size - 1)
    history = [text.decode() for text in call(cluster.nodes[0], "LRANGE", "history", 0, -1)]
    for sequence in [history, *programs]:
        assert [text for text in order if text in sequence] == sequence


def test_the_messages_of_a_transaction_keep_their_places(make_cluster, subscribe):
    cluster = make_cluster(3).start()
    subscriber = subscribe(cluster.leader())
    with follower(cluster).connect() as connection:
        connection.call("WATCH", "key")
        call(cluster.leader(), "SET", "key", "text")
        assert transact(connection, ["PUBLISH", "news", "aborted"]) is None
        *replies, failed = transact(
            connection,
            ["PUBLISH", "news", 0],
            ["ECHO", "between"],
            ["EVAL", SCRIPT, 2, "a", "b", 1],
            ["PUBLISH", "other", "unheard"],
            ["PUBLISH", "news", 2],
            ["INCR", "key"],
        )
    assert replies == [1, b"between", None, 0, 1]
    assert isinstance(failed, ReplyError)
    assert receive(subscriber, 3) == numbers(3)


def test_a_node_that_is_catching_up_delivers_nothing_old(make_cluster):
    cluster = make_cluster(3, cluster__patience_ms=20000).start()
    leader, late = cluster.leader(), follower(cluster)
    with leader.connect(timeout=60) as writer, late.connect(timeout=60) as subscriber:
        writer.call("CONFIG", "SET", "notify-keyspace-events", "E$")
        subscriber.call("PING")
        late.pause()
        for _ in range(200):
            writer.call("EVAL", SCRIPT, 2, "old", "list", "old".ljust(10_000))
        subscriber.send(command("SUBSCRIBE", "news", EVENTS))
        late.resume()
        assert [subscriber.reply()[0] for _ in range(2)] == [b"subscribe"] * 2
        writer.call("EVAL", SCRIPT, 2, "new", "list", "message")
        assert receive(subscriber, 2) == ["new", "message"]


def test_a_hung_node_without_subscribers_is_not_waited_for(make_cluster, subscribe):
    # With these heartbeats, its connections outlast the first call.
    cluster = make_cluster(3, cluster__heartbeat_ms=500, cluster__election_ms=2500).start()
    leader = cluster.leader()
    hung, other = cluster.others(leader)
    subscriber = subscribe(other)
    with leader.connect(timeout=30) as publisher, leader.connect(timeout=30) as asker:
        hung.pause()
        # This one does wait for all nodes.
        asker.send(command("PUBSUB", "NUMPAT") + command("SET", "waited", 1))
        assert [publisher.call("PUBLISH", "news", number) for number in range(2)] == [1, 1]
        assert publisher.call("GET", "waited") is None
    hung.resume()
    assert receive(subscriber, 2) == numbers(2)


def test_a_transaction_keeps_shard_channels_apart(make_cluster, subscribe):
    cluster = make_cluster(2).start()
    subscriber = subscribe(cluster.nodes[0])
    subscriber.call("SSUBSCRIBE", "news")
    with cluster.nodes[1].connect() as publisher:
        transact(publisher, ["SPUBLISH", "news", "a"], ["PUBLISH", "news", "b"])
    assert [subscriber.reply(), subscriber.reply()] == [[b"smessage", b"news", b"a"], [b"message", b"news", b"b"]]


def test_reset_discards_no_message(node):
    with node.connect() as connection:
        connection.send(b"HELLO 3\r\nSUBSCRIBE news\r\nPUBLISH news last\r\nRESET\r\nQUIT\r\n")
        assert b"last" in connection.closed()


def test_a_subscriber_that_replaces_its_pattern_misses_no_message_that_waits_for_delivery(node):
    with node.connect() as costly, node.connect(timeout=60) as subscriber, node.connect() as publisher:
        costly.send(command("PSUBSCRIBE", *(f"*none:{it}" for it in range(10_000))))
        assert [costly.reply()[2] for _ in range(10_000)][-1] == 10_000
        subscriber.call("PSUBSCRIBE", "c*")
        publisher.send(b"".join(command("PUBLISH", f"channel:{it}", it) for it in range(300)))
        replies = [subscriber.reply() for _ in range(50)]
        subscriber.send(command("PSUBSCRIBE", "ch*") + command("PUNSUBSCRIBE", "c*"))
        assert min(publisher.reply() for _ in range(300)) >= 1
        while replies[-1][-1] != b"299":
            replies.append(subscriber.reply())
    assert {int(it[3]) for it in replies if it[0] == b"pmessage"} == set(range(300))
