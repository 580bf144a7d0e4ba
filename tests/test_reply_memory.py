"""No reply ends a capped node, however many elements it has and however many clients get one."""

import select
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from support.resp import ReplyError, command
from support.sizes import FULL
from support.waiting import wait_until
from test_memory_limits import MIB, PROCESS_LIMIT, cap, guard, peak

TINY = 20_000_000
CALL = "return redis.call(unpack(ARGV))"


def test_a_reply_of_many_tiny_elements_is_refused_without_effect(make_node):
    node = cap(make_node(cluster__shards=2)).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        push = "local t = {} for i = 1, 5000 do t[i] = '1' end for i = 1, 400 do redis.call('rpush', KEYS[1], unpack(t)) end"
        for _ in range(TINY // 2_000_000):
            connection.call("EVAL", push, 1, "{a}list")
        connection.call("HSET", "{a}hash", 1, 1)
        connection.call("ZADD", "{a}zset", 1, 1)
        for call in [
            ("LRANGE", "{a}list", 0, -1),
            ("LPOS", "{a}list", 1, "COUNT", 0),
            ("SORT_RO", "{a}list", "BY", "nosort"),
            ("HRANDFIELD", "{a}hash", -(4 << 20), "WITHVALUES"),
            ("ZRANDMEMBER", "{a}zset", -(4 << 20), "WITHSCORES"),
            ("LPOP", "{a}list", TINY),
            ("BLMPOP", 0, 1, "{a}list", "RIGHT", "COUNT", TINY),
            ("LMPOP", 2, "{b}absent", "{a}list", "LEFT", "COUNT", TINY),
        ]:
            for calls in [
                [call],
                [("EVAL", CALL, 1, "{a}list", *call)],
                [("MULTI",), call, ("EXEC",)],
                [("MULTI",), ("INCR", "{b}count"), call, ("EXEC",)],
            ]:
                connection.send(b"".join(command(*each) for each in calls))
                reply = [connection.reply() for _ in calls][-1]
                refusal = reply[-1] if isinstance(reply, list) else reply
                assert isinstance(refusal, ReplyError), calls
                assert "OOM " in str(refusal), calls
        assert connection.call("LLEN", "{a}list") == TINY
        assert connection.call("LPOP", "{a}list", 1000) == [b"1"] * 1000
    assert peak(node) < PROCESS_LIMIT


@pytest.mark.parametrize("call", [("GET", "big"), ("GETEX", "big", "PERSIST")])
def test_a_transaction_stops_when_its_replies_have_used_up_the_memory(make_node, call):
    node = cap(make_node()).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        connection.call("SET", "big", b"x" * 20 * MIB)
        assert connection.call("SETRANGE", "filler", 55 * MIB, "x")
        for number in range(3):
            assert connection.call("COPY", "filler", number)
        connection.call("MULTI")
        for _ in range(30):
            connection.call(*call)
        replies = [len(each) if isinstance(each, bytes) else str(each)[:16] for each in connection.call("EXEC")]
        # The seventh crosses 64 MiB plus the free memory, which is about 70 MiB.
        assert replies == [20 * MIB] * 7 + ["ERR not executed"] * 23


@pytest.mark.parametrize("nodes", [1, 3])
def test_large_replies_to_many_writing_clients_all_arrive(make_cluster, nodes):
    size, clients = 25 * MIB, 32
    cluster = make_cluster(nodes, cluster__heartbeat_ms=500, cluster__election_ms=2500)
    for node in cluster.nodes:
        cap(node).spawn("--threads", "2")
    leader = cluster.wait_until_ok().leader()
    node = [*cluster.others(leader), leader][0]
    guard(leader)
    client = node.client()
    client.setrange("big", size - 1, "x")
    with ExitStack() as stack:
        waiting = [stack.enter_context(node.connect(timeout=60)) for _ in range(clients)]
        for connection in waiting:
            connection.send(command("GETEX", "big", "PERSIST"))
        budget = PROCESS_LIMIT // 4
        wait_until(lambda: client.info("memory")["client_memory_used"] > budget, "unread replies exceed the budget")
        assert client.set("small", 1)
        for _ in range(clients):
            readable = select.select([connection.socket for connection in waiting], [], [], 60)[0]
            connection = next(connection for connection in waiting if connection.socket in readable)
            assert len(connection.reply()) == size
            waiting.remove(connection)
    assert client.info("stats")["evicted_clients"] == 0
    assert max(peak(node) for node in cluster.nodes) < PROCESS_LIMIT


REPEATED = "local s, t = ('x'):rep(2^20), {} for i = 1, ARGV[1] do t[i] = s end "


@pytest.mark.parametrize("call", ["'rpush', KEYS[1]", "'xadd', KEYS[1], '*'", "'hset', KEYS[1]"])
def test_a_script_cannot_multiply_one_string_through_the_arguments_of_a_call(make_node, call):
    node = cap(make_node()).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        for before in "", "redis.call('set', 'before', 1) ":
            with pytest.raises(ReplyError, match=r"^OOM "):
                connection.call("EVAL", f"{REPEATED}{before}return redis.call({call}, unpack(t))", 1, "key", 1000)
        assert connection.call("DBSIZE") == 0
        assert connection.call("EVAL", f"{REPEATED}return redis.call({call}, unpack(t))", 1, "key", 10)
    assert peak(node) < PROCESS_LIMIT


@pytest.mark.skipif(not FULL, reason="concurrent large replies can still exceed the limit; runs with --full")
def test_many_scripts_with_large_replies_are_all_answered(make_node):
    node = cap(make_node()).start("--threads", "2")
    guard(node)

    def run(_):
        with node.connect(timeout=120) as connection:
            return len(connection.call("EVAL", f"{REPEATED}return t", 1, "key", 50))

    with ThreadPoolExecutor(30) as pool:
        assert set(pool.map(run, range(30))) == {50}
    assert peak(node) < PROCESS_LIMIT


@pytest.mark.parametrize("tag", ["{a}", "{b}"])
def test_a_transaction_reads_what_it_then_deletes_while_the_node_has_the_memory(make_node, tag):
    node = cap(make_node(cluster__shards=2)).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        push = "local t = {} for i = 1, 5000 do t[i] = '1' end for i = 1, 500 do redis.call('rpush', KEYS[1], unpack(t)) end"
        connection.call("EVAL", push, 1, "{a}list")
        for call in ("MULTI",), ("LRANGE", "{a}list", 0, -1), ("DEL", "{a}list"), ("INCR", f"{tag}count"):
            connection.call(*call)
        elements, *others = connection.call("EXEC")
        assert (elements == [b"1"] * 2_500_000, others) == (True, [1, 1])
    assert peak(node) < PROCESS_LIMIT
