"""No limit on replies discards what a command has removed."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from support.resp import command
from support.waiting import wait_until
from support.web import fetch, result, send

MIB = 1 << 20
# Of two shards, these are in different ones.
UPLOADS, TAKEN = "{b}uploads", "{a}taken"


def fill(connection, count, key=UPLOADS):
    """Element n is 1 MiB long and begins with n."""
    for number in range(count):
        connection.call("RPUSH", key, str(number).encode().ljust(MIB))


def brief(reply):
    """The number of an element, or the reply itself."""
    if isinstance(reply, list):
        return [brief(each) for each in reply]
    return int(reply[:8]) if isinstance(reply, bytes) and len(reply) == MIB else reply


def pipeline(connection, calls):
    connection.send(b"".join(command(*call) for call in calls))
    return [brief(connection.reply()) for _ in calls]


def test_a_pipeline_across_shards_gets_all_that_it_pops(make_node):
    with make_node(cluster__shards=2).start().connect() as connection:
        fill(connection, 150)
        replies = pipeline(connection, [("LPOP", UPLOADS), ("INCR", TAKEN), ("PING",)] * 150)
        assert replies == [reply for number in range(150) for reply in (number, number + 1, "PONG")]
        assert b"cmdstat_lpop:calls=150," in connection.call("INFO", "commandstats")


def test_a_pipeline_on_one_shard_outlasts_the_limits_of_a_batch_and_of_the_output(make_node):
    with make_node(redis__output_buffer_limit="2MiB").start().connect() as connection:
        fill(connection, 3)
        calls = [("LMOVE", UPLOADS, UPLOADS, "LEFT", "RIGHT")] * 270 + [("LPOP", UPLOADS, 3)]
        assert pipeline(connection, calls) == [0, 1, 2] * 90 + [[0, 1, 2]]


@pytest.mark.parametrize("has_replica", [True, False])
def test_large_replies_reach_the_clients_of_another_node(make_cluster, has_replica):
    cluster = make_cluster(2, cluster__replicas=3 if has_replica else 1).start()
    leader = cluster.leader()
    (other,) = cluster.others(leader)
    keys = ["one", "two", "three"]
    with leader.connect() as connection:
        for key, size in zip(keys, [128, 64, 64], strict=True):
            connection.call("SETRANGE", key, size * MIB - 1, "x")

    def take(key):
        with other.connect(timeout=60) as connection:
            return len(connection.call("GETDEL", key)) // MIB

    # Together they exceed the queue of the connection between the nodes.
    with ThreadPoolExecutor(len(keys)) as pool:
        assert list(pool.map(take, keys)) == [128, 64, 64]


def test_http_refuses_the_commands_whose_replies_would_not_fit(make_node):
    node = make_node(cluster__shards=2).start()
    with node.connect() as connection:
        # More than a batch and the transaction behind it take together.
        fill(connection, 145)
        calls = [["LPOP", UPLOADS], ["INCR", TAKEN]] * 145 + [["TIME"], ["DEL", UPLOADS]]
        replies = fetch(node, "/pipeline", calls).json
        taken = [int(reply["result"][:8]) for reply in replies[::2] if "result" in reply]
        assert taken == list(range(64))
        assert [reply["error"].split(":")[0] for reply in replies[127:]] == ["TRYAGAIN not executed"] * 165
        assert (connection.call("LLEN", UPLOADS), connection.call("GET", TAKEN)) == (81, b"63")
        replies = fetch(node, "/multi-exec", [["LPOP", UPLOADS]] * 81).json
        assert [int(reply["result"][:8]) for reply in replies] == list(range(64, 145))


def test_http_keeps_unread_responses_to_writes_and_refuses_further_writes(node):
    with node.connect() as connection, ExitStack() as stack:
        connection.call("SET", "small", 1)
        responses = []
        for _ in range(3):
            connection.call("SETRANGE", "a", 50 * MIB - 1, "x")
            unread = stack.enter_context(closing(send(node, "/getdel/a", upstash_response_format="resp2")))
            responses.append(unread.getresponse())
        assert [response.status for response in responses] == [200] * 3
        assert fetch(node, "/getdel/small").status == 503
        assert result(node, "/get/small") == "1"
        assert [len(response.read()) // MIB for response in responses] == [50] * 3
    wait_until(lambda: fetch(node, "/getdel/small").json == {"result": "1"}, "writes run again")


@pytest.mark.parametrize("is_transaction", [False, True])
def test_reads_get_the_values_that_a_later_command_deletes(make_node, is_transaction):
    keys = [f"{{b}}{number}" for number in range(60)]
    with make_node(cluster__shards=2).start().connect(timeout=60) as connection:
        for key in keys:
            connection.call("SETRANGE", key, 5 * MIB - 1, "x")
        calls = [(name, key) for key in keys for name in ("GET", "DEL")]
        if is_transaction:
            replies = pipeline(connection, [("MULTI",), *calls, ("EXEC",)])[-1]
        else:
            replies = pipeline(connection, calls)
        assert [len(reply) if isinstance(reply, bytes) else reply for reply in replies] == [5 * MIB, 1] * 60


@pytest.mark.parametrize(("size", "clients"), [(MIB // 2, 400), (8 * MIB, 24)])
def test_concurrent_reads_through_a_follower_outlast_the_queue_between_the_nodes(make_cluster, size, clients):
    cluster = make_cluster(3).start()
    follower = cluster.others(cluster.leader())[0]
    follower.client().setrange("big", size - 1, "x")
    with ExitStack() as stack:
        readers = [stack.enter_context(follower.connect(timeout=60)) for _ in range(clients)]
        for connection in readers:
            connection.send(command("GET", "big"))
        replies = (connection.reply() for connection in readers)
        assert {len(reply) if isinstance(reply, bytes) else str(reply) for reply in replies} == {size}
