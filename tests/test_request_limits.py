"""A request that needs too much is refused, and takes neither the node nor its pipeline's data with it."""

import shutil

import pytest
import redis

from support.resp import ReplyError, command
from support.waiting import wait_until
from test_memory_limits import MIB, peak
from test_reply_limits import TAKEN, UPLOADS, fill

DATA_LIMIT = 768 * MIB
RETURN_LIST = "return redis.call('LRANGE', KEYS[1], 0, -1)"
ENDLESS = "redis.call('DEL', KEYS[1]) while true do end"


def small(node):
    if shutil.which("prlimit") is None:
        pytest.skip("prlimit is not installed")
    node.enter = ["prlimit", f"--data={DATA_LIMIT}"]
    return node


def codes(connection, calls):
    """Sends a pipeline. Errors are reduced to their codes."""
    connection.send(b"".join(command(*call) for call in calls))
    replies = [connection.reply() for _ in calls]
    return [str(it).split()[0] if isinstance(it, ReplyError) else it for it in replies]


@pytest.mark.parametrize("shards", [1, 2])
def test_the_writes_behind_a_refused_script_do_not_run(make_node, shards):
    with make_node(cluster__shards=shards).start().connect(timeout=60) as connection:
        fill(connection, 130)
        connection.call("CONFIG", "SET", "script-max-steps", 20_000_000)
        for script in (RETURN_LIST, ENDLESS):
            connection.call("SET", TAKEN, 0)
            for keys in ([UPLOADS], [UPLOADS, TAKEN]):
                calls = [("INCR", TAKEN), ("EVAL", script, len(keys), *keys), ("DEL", UPLOADS), ("DEL", TAKEN)]
                assert codes(connection, calls) == [len(keys), "ERR", "TRYAGAIN", "TRYAGAIN"]
                replies = codes(connection, [("MULTI",), *calls[:3], ("EXEC",), ("DEL", UPLOADS)])
                assert replies[-2:] == ["EXECABORT", "TRYAGAIN"]
                assert codes(connection, [("LLEN", UPLOADS), ("GET", TAKEN)]) == [130, b"%d" % len(keys)]


@pytest.mark.parametrize("shards", [1, 2])
def test_a_refused_copy_keeps_its_source(make_node, shards):
    with small(make_node(cluster__shards=shards)).start("--threads", "2").connect(timeout=60) as connection:
        fill(connection, 130)
        for copy in [("COPY", UPLOADS, "{b}copy"), ("SORT", UPLOADS, "ALPHA"), ("LPOP", UPLOADS, 130)]:
            assert codes(connection, [copy, ("DEL", UPLOADS)]) == ["OOM", "TRYAGAIN"], copy
            replies = codes(connection, [("MULTI",), copy, ("DEL", UPLOADS), ("EXEC",)])
            assert replies[-1] == "EXECABORT", copy
            replies = codes(connection, [("MULTI",), ("INCR", "{b}n"), copy, ("EXEC",), ("DEL", UPLOADS)])
            assert replies[-1] == "TRYAGAIN", (copy, replies)
            assert connection.call("LLEN", UPLOADS) == 130
        for keys in ([UPLOADS], [UPLOADS, "{a}other"]):
            pop = ("BLMPOP", 0, len(keys), *keys, "LEFT", "COUNT", 130)
            assert codes(connection, [pop, ("DEL", UPLOADS)]) == ["OOM", "TRYAGAIN"], keys
            assert connection.call("LLEN", UPLOADS) == 130


def test_a_refused_read_on_another_shard_stops_the_writes_too(make_node):
    with small(make_node(cluster__shards=2)).start("--threads", "2").connect(timeout=60) as connection:
        connection.call("SADD", "{b}set", "x" * MIB)
        connection.call("SET", "{a}kept", 1)
        read = ("SRANDMEMBER", "{b}set", -400)
        replies = codes(connection, [("MULTI",), read, ("INCR", "{a}n"), ("EXEC",), ("DEL", "{b}set")])
        assert replies[-1] == "TRYAGAIN", replies
        script = "redis.call('DEL', KEYS[1]) return redis.call('SRANDMEMBER', KEYS[2], -400)"
        assert codes(connection, [("EVAL", script, 2, "{a}kept", "{b}set")]) == ["OOM"]
        assert connection.call("EXISTS", "{a}kept", "{b}set") == 2


def test_a_reply_above_the_output_limit_is_an_error_and_no_disconnect(make_node):
    with make_node(redis__output_buffer_limit="2MiB").start().connect() as connection:
        connection.call("SET", "large", "x" * 3 * MIB)
        for count in (3, 17):
            fill(connection, count)
            assert codes(connection, [("LRANGE", UPLOADS, 0, -1), ("DEL", UPLOADS)]) == ["OOM", "TRYAGAIN"]
        assert codes(connection, [("GET", "large"), ("DEL", "large")]) == ["OOM", "TRYAGAIN"]
        assert codes(connection, [("INCR", "n"), ("LRANGE", UPLOADS, 0, -1)]) == [1, "OOM"]
        assert codes(connection, [("GET", "n"), ("LLEN", UPLOADS), ("STRLEN", "large")]) == [b"1", 20, 3 * MIB]


def count(client, query):
    return client.execute_command("FT.SEARCH", "i", query, "LIMIT", 0, 0)[0]


@pytest.mark.parametrize("shards", [1, 4])
def test_documents_whose_index_does_not_fit_end_no_node(make_node, shards):
    node = small(make_node(cluster__shards=shards)).start("--threads", "2")
    client = node.client(protocol=2, socket_timeout=60)
    client.execute_command("FT.CREATE", "i", "PREFIX", 1, "d:", "SCHEMA", "t", "TAG")
    assert count(client, "*") == 0
    with client.pipeline() as transaction:
        for number in range(8000):
            transaction.hset(f"d:{number}", "t", ",".join(f"{number * 500 + at:x}" for at in range(500)))
        assert transaction.execute() == [1] * 8000
    for _ in range(2):
        with pytest.raises(redis.OutOfMemoryError, match="of the index"):
            count(client, "*")
        assert peak(node) < client.info("memory")["process_memory_limit"]
        node.kill()
        client = node.start("--threads", "2").client(protocol=2, socket_timeout=60)
    assert client.delete(*(f"d:{number}" for number in range(100, 8000))) == 7900

    def is_searchable():
        try:
            return count(client, "@t:{ff}") == 1
        except redis.OutOfMemoryError:
            return False

    wait_until(is_searchable, "the index has caught up", 60, 0.1)


def test_other_clients_go_on_while_a_document_enters_many_slow_indexes(node):
    client = node.client(protocol=2)
    for number in range(100):
        client.execute_command("FT.CREATE", f"j{number}", "ON", "JSON", "SCHEMA", "$..*..*..*..x", "AS", "x", "TAG")
    client.execute_command("FT.SEARCH", "j99", "*")

    def has_failed(index):
        info = client.execute_command("FT.INFO", index)
        return int(info[info.index("hash_indexing_failures") + 1]) == 1

    client.execute_command("JSON.SET", "d", "$", '{"a":' * 126 + "1" + "}" * 126)
    assert not has_failed("j99")
    wait_until(lambda: has_failed("j99"), "the last index has met the document", 60, 0.1)
