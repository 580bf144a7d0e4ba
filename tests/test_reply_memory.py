"""No reply ends a capped node, however many elements it has and however many clients get one."""

import select
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from support.memory_cap import shown_limit
from support.preload import build_library
from support.resp import ReplyError, command
from support.sizes import FULL, full_only
from support.slowness import SlowCluster
from support.waiting import wait_until
from test_memory_limits import MIB, PROCESS_LIMIT, cap, guard, peak
from test_memory_stress import confine
from test_verify import verify

TINY = 20_000_000
CALL = "return redis.call(unpack(ARGV))"


def push_tiny(connection, key, count):
    """Appends that many elements of one byte, a multiple of 5,000."""
    script = "local t = {} for i = 1, 5000 do t[i] = '1' end for i = 1, ARGV[1] do redis.call('rpush', KEYS[1], unpack(t)) end"
    connection.call("EVAL", script, 1, key, count // 5000)


def test_a_reply_of_many_tiny_elements_is_refused_without_effect(make_node):
    node = cap(make_node(cluster__shards=2)).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        for _ in range(TINY // 2_000_000):
            push_tiny(connection, "{a}list", 2_000_000)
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
        with pytest.raises(ReplyError, match=r"^EXECABORT .*OOM the replies"):
            connection.call("EXEC")


@pytest.mark.parametrize("nodes", [1, 3] if FULL else [1])
def test_large_replies_to_many_writing_clients_all_arrive(make_cluster, nodes):
    size, clients = 25 * MIB, 32
    cluster = make_cluster(nodes)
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


def test_many_scripts_with_large_replies_are_all_answered(make_node):
    node = cap(make_node()).start("--threads", "2")
    guard(node)

    def run(_):
        with node.connect(timeout=120) as connection:
            return len(connection.call("EVAL", f"{REPEATED}return t", 1, "key", 50))

    with ThreadPoolExecutor(30) as pool:
        assert set(pool.map(run, range(30))) == {50}
    assert peak(node) < PROCESS_LIMIT


def test_large_replies_do_not_pile_up_behind_a_slow_disk(make_node, tmp_path):
    with closing(SlowCluster(make_node, build_library("slow_disk", tmp_path), size=1)) as cluster, ExitStack() as stack:
        [node] = cluster.nodes
        preload = node.enter
        cap(node).enter += preload
        guard(node.start("--threads", "2"))
        other, *waiting = [stack.enter_context(node.connect(timeout=60)) for _ in range(25)]
        with cluster.hung_disk(node):
            for connection in waiting:
                connection.send(command("EVAL", f"{REPEATED}return t", 1, "key", 25))
                # The round trip gives each script an entry of its own.
                other.call("PING")
        assert other.call("INCR", "small") == 1
        while waiting:
            readable = select.select([connection.socket for connection in waiting], [], [], 60)[0]
            connection = next(connection for connection in waiting if connection.socket in readable)
            assert [len(element) for element in connection.reply()] == [MIB] * 25
            waiting.remove(connection)
        assert peak(node) < PROCESS_LIMIT


@pytest.mark.parametrize("tag", ["{a}", "{b}"])
def test_a_transaction_reads_what_it_then_deletes_while_the_node_has_the_memory(make_node, tag):
    node = cap(make_node(cluster__shards=2)).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        push_tiny(connection, "{a}list", 2_500_000)
        for call in ("MULTI",), ("LRANGE", "{a}list", 0, -1), ("DEL", "{a}list"), ("INCR", f"{tag}count"):
            connection.call(*call)
        connection.send(command("EXEC"))
        assert [connection.line(), connection.line()] == [b"*3", b"*2500000"]
        elements = b"$1\r\n1\r\n" * 2_500_000
        assert (connection.exactly(len(elements)) == elements, connection.reply(), connection.reply()) == (True, 1, 1)
    assert peak(node) < PROCESS_LIMIT


@pytest.mark.parametrize("tag", ["{a}", "{b}"])
def test_a_transaction_whose_reads_do_not_fit_deletes_nothing(make_cluster, tag):
    cluster = make_cluster(3, cluster__shards=2)
    for node in cluster.nodes:
        cap(node).spawn("--threads", "2")
    node = cluster.wait_until_ok().nodes[0]
    guard(node)
    with node.connect(timeout=60) as connection:
        # With more free memory, the fixed limit on replies across shards would come first.
        for number in range(21):
            connection.call("SETRANGE", f"{{a}}ballast:{number}", 5 * MIB - 1, "x")
        connection.call("SETRANGE", "{a}big", MIB, "x")
        # One read that is too large, and many that are so together.
        for reads in [("MGET", *["{a}big"] * 900)], [("MGET", *["{a}big"] * 30)] * 30:
            for call in ("MULTI",), *reads, ("DEL", "{a}big"), ("INCR", f"{tag}count"):
                connection.call(*call)
            with pytest.raises(ReplyError, match=r"^EXECABORT .*OOM "):
                connection.call("EXEC")
        assert connection.call("EXISTS", "{a}big", f"{tag}count") == 1

        calls = ("RENAME", "{a}big", "{a}taken"), ("MGET", *["{a}taken"] * 900), ("DEL", "{a}taken")
        calls = ("MULTI",), *calls, ("INCR", f"{tag}count"), ("EXEC",)
        connection.send(b"".join(command(*call) for call in calls))
        reply = [connection.reply() for _ in calls][-1]
        assert str(reply).startswith("EXECABORT")
        assert (connection.call("EXISTS", "{a}big"), connection.call("EXISTS", "{a}taken", f"{tag}count")) == (1, 0)
    assert verify(node)[0] == 0


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_pipeline_drains_a_full_node_but_deletes_nothing_unread(make_cluster, nodes):
    cluster = make_cluster(nodes)
    for node in cluster.nodes:
        cap(node).spawn("--threads", "2")
    leader = cluster.wait_until_ok().leader()
    node = [*cluster.others(leader), leader][0]
    keys = [f"key{number}" for number in range(guard(leader) // MIB - 20)]
    with node.connect(timeout=60) as connection:
        for key in keys:
            connection.call("SETRANGE", key, MIB - 1, "x")

        def drain(*reads, writes=(("DEL", *keys),)):
            # Behind a write, the reads go to the shard together with the DEL.
            calls = ("INCR", "count"), *reads, *writes
            connection.send(b"".join(command(*call) for call in calls))
            replies = (connection.reply() for _ in calls)
            return [len(each) if isinstance(each, bytes) else str(each)[:3] for each in replies]

        # Its reply exceeds the spare memory, though not the limit of a read before a write.
        mget = "MGET", *keys, *keys[:50]
        assert drain(mget) == ["1", "TRY", "TRY"]
        replies = drain(mget, writes=[("MULTI",), ("DEL", *keys), ("EXEC",)])
        assert (replies[:2], connection.call("EXISTS", *keys)) == (["2", "TRY"], len(keys))
        assert drain(*(("GET", key) for key in keys)) == ["3", *[MIB] * len(keys), str(len(keys))]
    assert max(peak(node) for node in cluster.nodes) < PROCESS_LIMIT


@pytest.mark.parametrize("shards", [1, 2])
def test_a_pipeline_does_not_delete_what_a_script_could_not_read(make_node, shards):
    with make_node(cluster__shards=shards).start().connect(timeout=60) as connection:
        connection.call("SETRANGE", "big", MIB - 1, "x")
        read = "local s, t = redis.call('get', KEYS[1]), {} for i = 1, 130 do t[i] = s end return t"
        # With several shards, these would commit together with what follows.
        counts = [("EVAL", "return redis.call('incr', KEYS[1])", 1, f"count{number}") for number in range(20)]

        def check(read, before=counts[:1]):
            calls = *before, read, ("DEL", "big")
            connection.send(b"".join(command(*call) for call in calls))
            assert [str(connection.reply())[:8] for _ in calls][-2:] == ["ERR the ", "TRYAGAIN"]
            assert connection.call("EXISTS", "big") == 1

        check(("EVAL_RO", read, 1, "big"))
        check(("EVAL_RO", read, 1, "big"), counts)
        check(("MGET", *["big"] * 1025), counts)
        check(("EVAL_RO", CALL, 1, "big", "MGET", *["big"] * 1025))
        # It is too slow to share an entry.
        check(("EVAL_RO", f"for i = 1, 1e7 do end {read}", 1, "big"))
        check(("EVAL_RO", read.replace("130 do t[i] = s", "200 do t[i] = redis.call('get', KEYS[1])"), 1, "big"))
        connection.call("CONFIG", "SET", "script-max-memory", "64mb")
        check(("EVAL_RO", read.replace("t[i] = s", "t[i] = s .. i").replace("130", "100"), 1, "big"))
        assert connection.call("GET", "count0") == b"7"


@full_only
def test_a_transaction_of_scripts_across_shards_stops_at_the_same_reads_as_on_one_shard(make_node):
    node = cap(make_node(cluster__shards=2)).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        connection.call("SETRANGE", "big", MIB - 1, "x")
        for _ in range(12):
            connection.call("EVAL", "for i = 1, 1e5 do redis.call('xadd', KEYS[1], '*', 1, 1) end", 1, "stream")
        counts = [("EVAL", "return redis.call('incr', KEYS[1])", 1, f"count{number}") for number in range(20)]

        def run(*read):
            for call in ("MULTI",), *counts, read, ("DEL", "big"):
                connection.call(*call)
            return connection.call("EXEC")

        with pytest.raises(ReplyError, match=r"^EXECABORT .*the reply would take more than 1 GiB"):
            run("MGET", *["big"] * 1025)
        with pytest.raises(ReplyError, match=r"^EXECABORT .*OOM"):
            run("XINFO", "STREAM", "stream", "FULL", "COUNT", 0)
        assert connection.call("EXISTS", "big", "count0") == 1


@pytest.mark.parametrize("shards", [1, 2])
def test_a_pipeline_does_not_delete_what_it_has_built_and_could_not_read(make_node, shards):
    node = cap(make_node(cluster__shards=shards)).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        push_tiny(connection, "{a}list", 6_000_000)
        rename = "return redis.call('rename', KEYS[1], KEYS[2])"
        for builds in [
            [("COPY", "{a}list", "{a}taken"), ("DEL", "{a}list")],
            [("EVAL", rename, 2, "{a}list", "{a}taken")],
            [("MULTI",), ("RENAME", "{a}list", "{a}taken"), ("EXEC",)],
        ]:
            calls = *builds, ("LRANGE", "{a}taken", 0, -1), ("DEL", "{a}taken")
            connection.send(b"".join(command(*call) for call in calls))
            assert [str(connection.reply())[:3] for _ in calls][-2:] == ["OOM", "TRY"]
            assert connection.call("RENAME", "{a}taken", "{a}list") == "OK"


def test_a_read_before_a_write_needs_memory_for_its_copy_too(make_node):
    node = make_node()
    node.enter = shown_limit(PROCESS_LIMIT)
    guard(node.start("--threads", "2"))
    with node.connect(timeout=60) as connection:
        for field in range(1600):
            connection.call("HSET", "hash", field, b"x" * 100_000)
        calls = ("INCR", "count"), ("HMGET", "hash", *range(1600)), ("DEL", "hash")
        connection.send(b"".join(command(*call) for call in calls))
        assert [str(connection.reply())[:3] for _ in calls] == ["1", "OOM", "TRY"]
    assert peak(node) < PROCESS_LIMIT


def test_a_pipeline_does_not_delete_what_is_too_long_for_a_reply(make_node):
    with make_node().start().connect() as connection:
        connection.call("SETRANGE", "big", MIB - 1, "x")
        calls = ("INCR", "count"), ("MGET", *["big"] * 1025), ("DEL", "big")
        connection.send(b"".join(command(*call) for call in calls))
        assert [str(connection.reply())[:8] for _ in calls] == ["1", "ERR the ", "TRYAGAIN"]
        assert connection.call("EXISTS", "big") == 1


def test_a_script_whose_reply_is_too_large_builds_no_more_of_it(make_node):
    node = cap(make_node()).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection, pytest.raises(ReplyError, match="reply"):
        connection.call("EVAL", "local t = {} for i = 1, 2^23 do t[i] = 1 end return t", 0)
    assert peak(node) < 400 * MIB


def test_a_forwarded_reply_is_in_memory_once_on_each_node(make_cluster):
    cluster = make_cluster(3)
    for node in cluster.nodes:
        cap(node).spawn("--threads", "2")
    leader = cluster.wait_until_ok().leader()
    follower = cluster.others(leader)[0]
    guard(leader)
    with follower.connect(timeout=60) as connection:
        connection.call("SETRANGE", "big", MIB - 1, "x")
        before = [peak(node) for node in (leader, follower)]
        for call in ("MULTI",), ("MGET", *["big"] * 120), ("INCR", "count"):
            connection.call(*call)
        values, count = connection.call("EXEC")
    assert ([len(value) for value in values], count) == ([MIB] * 120, 1)
    assert peak(leader) - before[0] < 180 * MIB
    # Its own replica may compute the reply while the leader's arrives.
    assert peak(follower) - before[1] < 280 * MIB


def test_a_follower_near_its_limit_delivers_a_large_reply(make_cluster):
    """It holds only one copy."""
    cluster = make_cluster(3)
    leader = cluster.start().wait_until_balanced().leader()
    follower, client = cluster.others(leader)[-1], leader.client()
    client.config_set("maxmemory", 470 * MIB)
    keys = [f"key{number}" for number in range(340)]
    for key in keys:
        client.setrange(key, MIB - 1, "x")
    cluster.stop(follower)
    cap(follower).spawn("--threads", "2")
    cluster.wait_until_ok().wait_until_caught_up()
    info = follower.client().info
    wait_until(lambda: info("memory").get("process_memory_spare", PROCESS_LIMIT) < 100 * MIB, "the follower is full")
    before = peak(follower)
    # The script is a job, which waits on the follower while its copy of the reply raises the resident memory.
    script = "for i = 1, 3e6 do end return redis.call('incr', KEYS[1])"
    calls = [("MULTI",), ("MGET", *keys[:100]), ("SET", "first", 1), ("EXEC",), ("EVAL", script, 1, "count")]
    with follower.connect(timeout=60) as connection:
        for count in 1, 2:
            connection.send(b"".join(command(*call) for call in calls))
            *_, (values, _), counted = (connection.reply() for _ in calls)
            assert (counted, [len(value) for value in values]) == (count, [MIB] * 100)
    assert peak(follower) - before < 150 * MIB


def test_a_node_near_its_limit_refuses_large_reads_and_holds_large_writes_back(make_node):
    node = cap(make_node()).start("--threads", "2")
    client = node.client()
    client.config_set("maxmemory", 470 * MIB)
    nearly_full = client.info("memory")["process_memory_limit"] - 40 * MIB
    client.set("big", b"x" * MIB)
    fillers = []
    while node.memory < nearly_full:
        fillers.append(f"filler{len(fillers)}")
        client.set(fillers[-1], b"x" * MIB)
    large = ("MGET", *["big"] * 30)
    with node.connect() as reader, node.connect(timeout=60) as writer, node.connect() as monitor:

        def is_refused(*before):
            reader.send(b"".join(command(*call) for call in (*before, large)))
            return "near its memory limit" in str([reader.reply() for _ in (*before, large)][-1])[:200]

        wait_until(is_refused, "the node has measured its memory")
        assert is_refused(("INCR", "count"))
        reader.send(command(*large) + command("DEL", "big"))
        assert [str(reader.reply())[:8] for _ in range(2)] == ["TRYAGAIN"] * 2
        assert len(reader.call("GET", "big")) == MIB
        assert reader.call("SET", "medium", b"x" * 3 * MIB) == "OK"

        monitor.call("MONITOR")
        writer.send(command("SET", "held", b"x" * 16 * MIB))
        assert monitor.reply().endswith('"SET" "held" "(truncated)"')
        assert reader.call("EXISTS", "held") == 0
        client.delete(*fillers)
        assert writer.reply() == "OK"
        wait_until(lambda: not is_refused(), "the memory is free again")


@pytest.mark.parametrize("shards", [1, 2])
def test_a_pipeline_does_not_delete_what_it_could_not_read(make_node, shards):
    node = cap(make_node(cluster__shards=shards)).start("--threads", "2")
    guard(node)
    with node.connect(timeout=60) as connection:
        push_tiny(connection, "list", 3_000_000)
        connection.call("HSET", "hash", 1, 1)
        for read in ("LRANGE", "list", 0, -1), ("HRANDFIELD", "hash", -(4 << 20), "WITHVALUES"):
            connection.send(command(*read) + command("DEL", read[1]))
            assert [str(connection.reply())[:3] for _ in range(2)] == ["OOM", "TRY"]
        assert connection.call("EXISTS", "list", "hash") == 2


@pytest.mark.parametrize("absent", ["{big}absent", "absent"])
def test_a_full_node_hands_over_its_longest_string_in_a_transaction(make_cluster, absent):
    cluster = make_cluster(3, cluster__shards=4)
    for node in cluster.nodes:
        confine(node).spawn("--threads", "2")
    node = cluster.wait_until_ok().nodes[0]
    with node.connect(timeout=60) as connection:
        connection.call("SETRANGE", "big", 110 * MIB - 1, "x")
        for number in range(32):
            connection.call("SETRANGE", number, 10 * MIB - 1, "x")
        for call in ("MULTI",), ("GET", "big"), ("GET", absent), ("DEL", "big"):
            connection.call(*call)
        value, *others = connection.call("EXEC")
    assert (len(value), others) == (110 * MIB, [None, 1])
