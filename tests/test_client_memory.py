"""The buffers of all clients share one budget, so that they cannot end a node."""

import select
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from support.resp import ReplyError, command
from support.waiting import wait_until
from test_memory_limits import MIB, PROCESS_LIMIT, cap, peak


@pytest.fixture
def capped(make_node):
    return cap(make_node()).start("--threads", "2")


def evicted(node):
    return node.client().info("stats")["evicted_clients"]


def used(node):
    return node.client().info("memory")["client_memory_used"]


@pytest.mark.parametrize("listen", [("SUBSCRIBE", "news"), ("MONITOR",)])
def test_listeners_that_stop_reading_are_disconnected(capped, listen):
    client = capped.client()
    assert client.info("memory")["client_memory_limit"] == PROCESS_LIMIT // 4
    with ExitStack() as stack:
        for _ in range(40):
            stack.enter_context(capped.connect()).call(*listen)
        reader = stack.enter_context(capped.connect())
        reader.call("SUBSCRIBE", "news")
        for _ in range(190):
            client.publish("news", "x" * 100_000)
            assert len(reader.reply()[2]) == 100_000
        assert 0 < evicted(capped) < 40
        assert peak(capped) < PROCESS_LIMIT / 2
    wait_until(lambda: used(capped) == 0, "the buffers are released")


def test_readers_that_stop_reading_are_disconnected(capped):
    capped.client().set("big", "x" * 30 * MIB)
    with ExitStack() as stack:
        for _ in range(40):
            connection = stack.enter_context(capped.connect())
            connection.send(command("GET", "big"))
            assert connection.line().endswith(b"%d" % (30 * MIB))
        wait_until(lambda: evicted(capped) == 36, "four replies fit")
        assert peak(capped) < PROCESS_LIMIT


def test_input_behind_a_blocked_command_counts(node):
    with node.connect() as connection:
        connection.send(command("BLPOP", "jobs", 0))
        wait_until(lambda: node.client().info("clients")["blocked_clients"] == 1, "it is blocked")
        connection.send(command("SET", "key", "x" * (MIB // 2)))
        wait_until(lambda: used(node) == MIB // 2, "its input is counted")


def test_a_transaction_that_the_node_cannot_hold_is_refused(capped):
    with capped.connect() as connection:
        connection.call("MULTI")
        with pytest.raises(ReplyError, match="OOM the transaction is larger than 60 MiB"):
            [connection.call("SET", number, "x" * MIB) for number in range(450)]
        with pytest.raises(ReplyError, match="EXECABORT"):
            connection.call("EXEC")
        assert connection.call("DBSIZE") == 0
        connection.call("MULTI")
        for number in range(59):
            connection.call("SET", number, "x" * MIB)
        assert connection.call("EXEC") == ["OK"] * 59


def test_the_setting_evicts_the_largest_client_that_allows_it(node):
    client = node.client()
    with node.connect() as exempt, node.connect() as queueing, node.connect() as sending:
        exempt.call("CLIENT", "NO-EVICT", "on")
        for connection, size in (exempt, 4), (queueing, 2):
            connection.call("MULTI")
            connection.call("SET", "key", "x" * size * MIB)
        sending.send(command("SET", "key", "x" * 4 * MIB)[: 3 * MIB])
        wait_until(lambda: used(node) == 9 * MIB, "all three are counted")
        client.config_set("maxmemory-clients", "7mb")
        assert sending.closed() == b""
        assert [exempt.call("EXEC"), queueing.call("EXEC"), evicted(node)] == [["OK"], ["OK"], 1]
    client.config_resetstat()
    assert evicted(node) == 0


def test_the_reply_to_a_write_may_exceed_the_budget(node):
    client = node.client()
    client.rpush("uploads", *["x" * MIB] * 40)
    client.config_set("maxmemory-clients", "1mb")
    assert len(client.lpop("uploads", 40)) == 40
    assert evicted(node) == 0


@pytest.mark.parametrize(
    "read",
    [
        ("FT.SEARCH", "i", "*", "LIMIT", 0, 6),
        ("MGET", "{a}big", "{b}big"),
        ("GET", "{a}big"),
        ("MGET", *["{a}big"] * 4),
    ],
)
def test_clients_that_read_their_large_replies_take_turns(make_node, read):
    node = make_node(cluster__shards=2).start()
    client = node.client()
    client.execute_command("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    for number in range(6):
        client.hset(f"d:{number}", mapping={"n": number, "text": "x" * 4 * MIB})
    client.mset(dict.fromkeys(["{a}big", "{b}big"], "x" * 12 * MIB))
    client.config_set("maxmemory-clients", "40mb")

    def ask(_):
        with node.connect(timeout=60) as connection:
            return len(connection.call(*read))

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(ask, range(8)))) == 1
    assert evicted(node) == 0


@pytest.mark.parametrize("read", [("FT.SEARCH", "i", "*"), ("MGET", "{a}big", "{b}big")])
def test_a_large_reply_that_finds_no_room_is_refused(make_node, read):
    node = make_node(cluster__shards=2).start()
    client = node.client()
    client.execute_command("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    client.hset("document", mapping={"n": 1, "text": "x" * 16 * MIB})
    client.mset({"{a}big": "x" * 8 * MIB, "{b}big": "x" * 8 * MIB, "slow": "x" * 120 * MIB})
    client.config_set("maxmemory-clients", "128mb")
    with node.connect() as slow, node.connect() as other:
        slow.send(command("GET", "slow"))
        slow.line()
        other.send(command(*read))
        # It reads about 10 MB per second.
        while not select.select([other.socket], [], [], 0.05)[0]:
            slow.socket.recv(MIB // 2)
        assert str(other.reply())[:8] == "TRYAGAIN"
    assert evicted(node) == 0


def test_a_pipeline_is_read_while_the_replies_before_a_wait_are_unsent(node):
    node.client().set("key", "x" * 200_000)
    reads, writes = command("GET", "key") + command("WAIT", 0, 0), command("SET", "other", "x" * MIB)
    with node.connect() as connection:
        connection.send(reads * 100 + writes * 40)
        replies = [connection.reply() for _ in range(240)]
    assert replies[-41:] == [0, *["OK"] * 40]
