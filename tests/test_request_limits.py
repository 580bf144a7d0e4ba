"""A request that needs too much is refused, and takes neither the node nor its pipeline's data with it."""

import json
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.resp import ReplyError, command
from support.sizes import FULL, full_only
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


@pytest.mark.parametrize("shards", [1, 4] if FULL else [4])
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


def has_filled_its_disk(node):
    return wait_until(
        lambda: any(event["message"].startswith("no space for more values") for event in node.log()), "it is logged"
    )


@full_only
@pytest.mark.parametrize("shards", [1, 4])
def test_small_writes_to_many_cold_values_end_no_node(make_node, shards):
    node = small(make_node(cluster__shards=shards, tiering__disk_limit="1200MiB")).start("--threads", "2")
    keys, last_bit = [f"day:{number}" for number in range(250)], 8 * 4 * MIB - 1
    with node.connect(timeout=120) as connection:
        for key in keys:
            connection.call("SETBIT", key, last_bit, 1)
        # The snapshot keeps the old copies on the disk.
        connection.call("SAVE")
        replies = codes(connection, [("SETBIT", key, 1, 1) for key in keys])
        refusal = codes(connection, [("MULTI",), *(("SETBIT", key, 0, 1) for key in keys), ("EXEC",)])[-1]
    # While the disk is full, a shard does not vote on cold values that could not spill again.
    assert refusal == "EXECABORT" or refusal == "TRYAGAIN" and shards > 1 and has_filled_its_disk(node)
    assert set(replies) <= {0, "TRYAGAIN", "OOM"} and replies[0] == 0
    for _ in range(2):
        with node.connect(timeout=120) as connection:
            assert [connection.call("BITCOUNT", key, 0, 0) for key in keys] == [int(it == 0) for it in replies]
        node.kill()
        node.spawn("--threads", "2").wait_until_ready(120)


def test_copies_between_shards_are_refused_until_they_fit(make_node):
    node = small(make_node(cluster__shards=4)).start("--threads", "2")
    moves = [(f"{{{source}}}large", f"{{{target}}}copy") for source, target in ("ab", "bc", "cd", "da")]
    client = node.client(socket_timeout=60)
    for source, _ in moves:
        client.setrange(source, 30 * MIB, "x")

    def copy(move):
        with node.connect(timeout=60) as connection:
            return codes(connection, [("COPY", *move)])[0]

    with ThreadPoolExecutor(len(moves)) as pool:
        replies = list(pool.map(copy, moves))
    assert set(replies) <= {1, "TRYAGAIN", "OOM"}
    assert peak(node) < client.info("memory")["process_memory_limit"]
    assert [client.delete(target) for _, target in moves] == [int(it == 1) for it in replies]
    assert client.delete(*(source for source, _ in moves[1:])) == 3
    wait_until(lambda: copy(moves[0]) == 1, "the copy fits", 60)
    assert client.strlen(moves[0][1]) == 30 * MIB + 1


def test_the_keys_that_a_sort_reaches_across_shards_stay_within_the_spare_memory(make_node):
    node = small(make_node(cluster__shards=4)).start("--threads", "2")
    client = node.client(socket_timeout=60)
    client.config_set("maxmemory", client.info("memory")["process_memory_limit"] - MIB)
    client.rpush("list", *range(400_000))
    with node.connect(timeout=60) as connection:
        replies = codes(connection, [("SORT", "list", "BY", "nosort", "GET", "x" * 5000 + "*")])
    assert replies in (["OOM"], ["TRYAGAIN"])
    assert peak(node) < client.info("memory")["process_memory_limit"]


def test_writes_to_large_values_in_memory_share_their_commits(make_node):
    node = small(make_node(cluster__shards=4, tiering__disk_limit="4GiB")).start("--threads", "2")
    keys = ["{a}one", "{a}other"]

    def entries(connection):
        return sum(shard["commit"] for shard in json.loads(connection.call("PICCOLO", "STATUS"))["shards"])

    with node.connect(timeout=60) as connection:
        for key in keys:
            connection.call("SETBIT", key, 8 * 25 * MIB, 1)
        calls, before = [("SETBIT", key, bit, 1) for bit in range(1000) for key in keys], entries(connection)
        assert codes(connection, calls) == [0] * 2000
        assert codes(connection, [("MULTI",), *calls[:4], ("EXEC",)])[-1] == [1] * 4
        assert wait_until(lambda: entries(connection) - before, "the status has the entries") < 100


@pytest.mark.parametrize(("shards", "documents"), [(1, 9000), (4, 14_000)])
def test_aggregations_that_do_not_fit_together_end_no_node(make_node, shards, documents):
    node = small(make_node(cluster__shards=shards)).start("--threads", "2")
    client = node.client(protocol=2, socket_timeout=60)
    client.execute_command("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    for first in range(0, documents, 1000):
        with client.pipeline(transaction=False) as pipeline:
            for number in range(first, first + 1000):
                pipeline.hset(f"d:{number}", mapping={"n": number, **dict.fromkeys("abcdefghij", "x" * 200)})
            pipeline.execute()

    def open_cursor(_):
        with node.connect(timeout=60) as connection:
            [reply] = codes(connection, [("FT.AGGREGATE", "i", "*", "LOAD", "*", "WITHCURSOR", "COUNT", 1)])
            return reply if isinstance(reply, str) else "opened"

    with ThreadPoolExecutor(12) as pool:
        outcomes = set(pool.map(open_cursor, range(12)))
    assert "opened" in outcomes and outcomes <= {"opened", "TRYAGAIN", "OOM", "ERR"}
    assert peak(node) < client.info("memory")["process_memory_limit"]


def test_an_aggregation_reads_sortable_fields_from_its_index_and_pays_for_others(make_node):
    node = make_node(tiering__disk_limit="1GiB").start(PICCOLO_TEST_TIERING="cold")
    client = node.client(protocol=2)
    client.execute_command("FT.CREATE", "i", "SCHEMA", "topic", "TAG", "SORTABLE", "other", "TAG")
    with client.pipeline(transaction=False) as pipeline:
        for number in range(20_000):
            pipeline.hset(f"d:{number}", mapping={"topic": "AB"[number % 2], "other": "x", "text": "x" * 500})
        pipeline.execute()
    wait_until(lambda: client.info("tiering")["tiering_cold_keys"] == 20_000, "the documents have spilled")

    def groups(field, timeout):
        words = f"FT.AGGREGATE i * GROUPBY 1 @{field} REDUCE COUNT 0 AS n SORTBY 1 @{field} TIMEOUT {timeout}"
        return client.execute_command(*words.split())[1:]

    assert groups("other", 0) == [["other", "x", "n", "20000"]]
    reads = client.info("tiering")["tiering_reads"]
    assert groups("topic", 60) == [["topic", "a", "n", "10000"], ["topic", "b", "n", "10000"]]
    assert client.info("tiering")["tiering_reads"] == reads
    with pytest.raises(redis.ResponseError, match="Timeout limit"):
        groups("other", 60)


@pytest.mark.parametrize("shards", [1, 2])
def test_a_write_that_needs_too_much_work_is_refused_and_stops_its_pipeline(make_node, shards):
    with make_node(cluster__shards=shards).start().connect(timeout=60) as connection:
        connection.call("BF.RESERVE", "{a}filter", "1e-300", 300_000)
        connection.call("SET", "{a}source", 1)
        calls = [("BF.MADD", "{a}filter", *range(300_000)), ("DEL", "{a}source")]
        assert codes(connection, calls) == ["ERR", "TRYAGAIN"]
        assert codes(connection, [("MULTI",), ("INCR", "{a}source"), *calls, ("EXEC",)])[-1] == "EXECABORT"
        assert codes(connection, [("BF.CARD", "{a}filter"), ("GET", "{a}source")]) == [0, b"1"]


def test_the_status_shows_the_memory_and_is_degraded_at_the_default_limit(make_node):
    node = small(make_node()).start("--threads", "2")
    client = node.client()

    def status():
        return json.loads(client.execute_command("PICCOLO", "STATUS"))

    with pytest.raises(redis.OutOfMemoryError):
        for number in range(1000):
            client.setbit(f"day:{number}", 8 * MIB, 1)
    wait_until(lambda: status()["cluster"]["state"] == "degraded", "the status shows the refusals")
    wait_until(lambda: status()["nodes"][0]["used_memory_bytes"] == client.info()["used_memory"], "it has the data")
    [own], info = status()["nodes"], client.info("memory")
    assert (own["data_limit_bytes"], own["memory_limit_bytes"]) == (info["memory_guard"], info["process_memory_limit"])
    client.config_set("maxmemory", 100 * MIB)
    wait_until(lambda: status()["cluster"]["state"] == "ok", "the user's own limit is no fault")
    assert status()["nodes"][0]["data_limit_bytes"] == 100 * MIB


FIELD = "{a}hash"
DEEP = '{"a":' * 100 + "1" + "}" * 100
# Each needs more memory or work than a request may take, and no prediction shows that.
UNFORESEEN = [
    ("HMGET", FIELD, *["field"] * 400),
    ("HGETDEL", FIELD, "FIELDS", 400, *["field"] * 400),
    ("HGETEX", FIELD, "FIELDS", 400, *["field"] * 400),
    ("XREAD", "STREAMS", *["{a}stream"] * 400, *[0] * 400),
    ("JSON.GET", "{a}deep", "$..*..*..*..x"),
    ("JSON.DEL", "{a}deep", "$..*..*..*..x"),
    ("ARGREP", "{a}array", "-", "+", "RE", ".*a.{200}[cd]"),
    ("BF.MADD", "{a}filter", *range(3000)),
    ("BF.ADD", "{a}full", "one more"),
    ("EVAL_RO", "while true do end", 1, FIELD),
]


@pytest.mark.parametrize(("nodes", "shards"), [(1, 1), (1, 2), (3, 2)])
def test_a_refusal_has_no_effect_on_any_shard_and_stops_all_later_writes(make_cluster, nodes, shards):
    cluster = make_cluster(nodes, cluster__shards=shards)
    for node in cluster.nodes:
        small(node).spawn("--threads", "2")
    cluster.wait_until_ok()
    with cluster.nodes[-1].connect(timeout=60) as connection:
        connection.call("HSET", FIELD, "field", "x" * MIB)
        connection.call("XADD", "{a}stream", "*", "field", "x" * MIB)
        connection.call("JSON.SET", "{a}deep", "$", DEEP)
        connection.call("BF.RESERVE", "{a}filter", "1e-300", 3000)
        connection.call("ARSET", "{a}array", 0, "".join(random.Random(1).choices("ab", k=100_000)))
        connection.call("BF.INSERT", "{a}full", "CAPACITY", 9000, "EXPANSION", 32768, "ITEMS", *range(8000))
        for item in range(8000, 10_000):
            if connection.call("BF.CARD", "{a}full") < 9000:
                connection.call("BF.ADD", "{a}full", item)
        connection.call("CONFIG", "SET", "request-max-steps", 5_000_000, "script-max-steps", 5_000_000)
        counts = [("INCR", "{a}n"), ("INCR", "{b}n")]
        for call in UNFORESEEN:
            connection.call("MSET", "{a}n", 0, "{b}n", 0)
            for queued in ([call, *counts], [*counts, call]):
                replies = codes(connection, [("MULTI",), *queued, ("EXEC",), *counts])
                assert replies[-3:] == ["EXECABORT", "TRYAGAIN", "TRYAGAIN"], call[0]
            replies = codes(connection, [*counts * 4, call, *counts * 4])
            assert replies[8] in {"OOM", "ERR"} and replies[9:] == ["TRYAGAIN"] * 8, call[0]
            assert connection.call("MGET", "{a}n", "{b}n") == [b"4", b"4"], call[0]


@pytest.mark.parametrize("kind", ["bloom", "array"])
def test_the_commands_of_a_transaction_across_shards_share_the_limit_on_work(make_node, kind):
    with make_node(cluster__shards=2).start().connect(timeout=60) as connection:
        connection.call("BF.RESERVE", "{a}filter", "1e-300", 100_000)
        connection.call("ARSET", "{a}array", 0, "".join(random.Random(1).choices("ab", k=15_000)))
        if kind == "bloom":
            connection.call("CONFIG", "SET", "request-max-steps", 5_000_000)
            calls = [("BF.MADD", "{a}filter", *range(start, start + 30)) for start in range(0, 3000, 30)]
        else:
            calls = [("ARGREP", "{a}array", "-", "+", "RE", ".*a.{200}[cd]")] * 400
        assert codes(connection, [("MULTI",), calls[0], ("INCR", "{b}n"), ("EXEC",)])[-1][-1] == 1
        assert codes(connection, [("MULTI",), *calls, ("INCR", "{b}n"), ("EXEC",)])[-1] == "EXECABORT"
        assert connection.call("GET", "{b}n") == b"1"


@pytest.mark.parametrize(
    ("own", "slow", "other"),
    [
        ("GET", ("SORT_RO", "list", "LIMIT", 0, 1), "INCR"),
        ("INCR", ("SORT_RO", "list", "LIMIT", 0, 1), "GET"),
        ("INCR", ("SORT", "list", "LIMIT", 0, 1, "STORE", "first"), "GET"),
        ("GET", ("SORT", "list", "LIMIT", 0, 1, "STORE", "first"), "INCR"),
    ],
    ids=["reads", "logged reads", "writes", "writes beside writes"],
)
def test_a_pipeline_of_slow_commands_runs_in_parts(node, own, slow, other):
    client, rounds, others = node.client(), 60, []
    client.eval("for i = 1, 400000 do redis.call('rpush', KEYS[1], i) end", 1, "list")

    def run():
        with node.connect(120) as connection:
            return codes(connection, [(own, "n"), slow] * rounds)

    with ThreadPoolExecutor(1) as pool:
        replies = pool.submit(run)
        while not replies.done():
            others.append(client.execute_command(other, "n"))
    counts, results = replies.result()[::2], replies.result()[1::2]
    written, seen = (counts, others) if own == "INCR" else (others, counts)
    assert written == list(range(1, len(written) + 1))
    assert len({int(it or 0) for it in seen} - {0, len(written)}) > 1
    assert results in ([1] * rounds, [[b"1"]] * rounds)
