"""Blocking pops, WATCH and read-only scripts share the commit of their pipeline, and writes without effect need none."""

import hashlib
import json
import random
import uuid

import pytest

from support.resp import ReplyError, command
from support.waiting import wait_until
from test_blocking import wait_until_blocked
from test_streaming import entries

GET = "return redis.call('get', KEYS[1])"


def send(connection, *lines):
    connection.send(b"".join(command(*(line.split() if isinstance(line, str) else line)) for line in lines))


def replies(connection, count):
    """The next replies, with errors reduced to their first word."""
    every = (connection.reply() for _ in range(count))
    return [str(reply).split()[0] if isinstance(reply, ReplyError) else reply for reply in every]


def commits(connection):
    return [shard["commit"] for shard in json.loads(connection.call("PICCOLO", "STATUS"))["shards"]]


@pytest.fixture(params=["leader", "follower", "shards"])
def entry(request, shared_cluster):
    """The node that the clients use."""
    cluster = shared_cluster(3, cluster__shards=4 if request.param == "shards" else 1)
    leader = cluster.leader()
    return leader if request.param == "leader" else cluster.others(leader)[0]


@pytest.mark.parametrize(
    ("pop", "push", "popped"),
    [
        ("BLPOP {t}b 0", "RPUSH {t}b y", [b"{t}b", b"y"]),
        ("BZPOPMIN {t}b 0", "ZADD {t}b 1 y", [b"{t}b", b"y", b"1"]),
        ("BLMOVE {t}b {t}c LEFT LEFT 0", "RPUSH {t}b y", b"y"),
        ("XREAD BLOCK 0 STREAMS {t}b 0", "XADD {t}b 1-1 f y", [[b"{t}b", [[b"1-1", [b"f", b"y"]]]]]),
    ],
)
@pytest.mark.parametrize(("behind", "answers"), [(["INCR {t}n", "BLPOP {t}a 0"], [2, [b"{t}a", b"x"]]), (["GET {t}n"], [b"1"])])
def test_nothing_overtakes_a_pop_that_must_wait(entry, pop, push, popped, behind, answers):
    with entry.connect() as client, entry.connect() as other:
        other.call("CONFIG", "RESETSTAT")
        send(client, "RPUSH {t}a w x", "BLPOP {t}a 0", "INCR {t}n", pop, *behind, "PING")
        assert replies(client, 3) == [2, [b"{t}a", b"w"], 1]
        wait_until_blocked(entry)
        assert (other.call("GET", "{t}n"), other.call("LLEN", "{t}a")) == (b"1", 1)
        other.call(*push.split())
        assert replies(client, len(behind) + 2) == [popped, *answers, "PONG"]
        assert f"cmdstat_incr:calls={len(behind)},".encode() in other.call("INFO", "commandstats")


def test_a_pipelined_pop_queues_behind_blocked_clients(entry):
    with entry.connect() as first, entry.connect() as second, entry.connect() as other:
        send(first, "BLPOP q 0")
        wait_until_blocked(entry)
        # Its timeout has passed once the leader has queued the first client.
        assert other.call("BLPOP", "q", "0.01") is None
        send(second, "RPUSH q a", "BLPOP q 0", "PING")
        assert (first.reply(), second.reply()) == ([b"q", b"a"], 1)
        other.call("RPUSH", "q", "b")
        assert replies(second, 2) == [[b"q", b"b"], "PONG"]


def test_pops_time_out_one_by_one_among_those_that_find_something(entry):
    with entry.connect() as client:
        lines = [line for at in range(20) for line in (f"RPUSH q{at} {at}", f"BLPOP q{at} 0", "BLPOP none 0.001", f"BRPOP q{at} none 0.001")]
        send(client, *lines, "SET text 1", "BLPOP text 0", "BLPOP", "INCR text")
        expected = [reply for at in range(20) for reply in (1, [b"q%d" % at, b"%d" % at], None, None)]
        assert replies(client, 84) == [*expected, "OK", "WRONGTYPE", "ERR", 2]


def test_commands_behind_a_blocked_pop_meet_the_permissions_of_their_time(node):
    with node.connect() as client, node.connect() as admin:
        admin.call("ACL", "SETUSER", "worker", "on", "nopass", "~*", "+@all")
        client.call("AUTH", "worker", "x")
        send(client, "INCR n", "BLPOP q 0", "INCR n")
        assert client.reply() == 1
        wait_until_blocked(node)
        admin.call("ACL", "SETUSER", "worker", "-incr")
        admin.call("RPUSH", "q", "x")
        assert replies(client, 2) == [[b"q", b"x"], "NOPERM"]


@pytest.mark.parametrize(("written", "result"), [("other", ["OK"]), ("k7", None)])
def test_a_watch_sees_the_writes_behind_it_and_not_those_before(entry, written, result):
    with entry.connect() as client:
        lines = [line for at in range(12) for line in (f"SET k{at} 1", f"WATCH k{at}")]
        send(client, *lines, "WATCH a", "WATCH b", "WATCH c d", f"SET {written} 2", "MULTI", "SET done 1", "EXEC")
        assert replies(client, 31) == ["OK"] * 29 + ["QUEUED", result]


@pytest.mark.parametrize(("written", "result"), [("other", [1]), ("early", None)])
def test_a_watch_directly_before_its_transaction_keeps_earlier_watches_and_ends_with_it(entry, written, result):
    with entry.connect() as client:
        send(client, "DEL a n", "WATCH early", f"SET {written} 1")
        assert replies(client, 3)[1:] == ["OK", "OK"]
        first = ["SET a 1", "PING", "WATCH a", "ECHO x", "WATCH early b", "MULTI", "INCR n", "EXEC"]
        send(client, *first, "SET a 2", "WATCH c", "MULTI", "GET a", "EXEC", "WATCH a", "MULTI", "EXEC")
        assert replies(client, 8) == ["OK", "PONG", "OK", b"x", "OK", "OK", "QUEUED", result]
        assert replies(client, 8) == ["OK", "OK", "OK", "QUEUED", [b"2"], "OK", "OK", []]


def test_a_read_only_script_between_writes_behaves_as_it_does_alone(entry):
    library = "#!lua name=l\nredis.register_function('w', function() return 1 end)"
    calls = [
        ("EVAL_RO", GET, 1, "k"),
        ("EVAL_RO", "return redis.call('set', KEYS[1], 0)", 1, "k"),
        ("EVAL_RO", "#!lua\nreturn 1", 1, "k"),
        ("EVAL_RO", "return redis.call('object', 'idletime', KEYS[1]) >= 0", 1, "k"),
        ("EVAL_RO", "for i = 1, 1.5e7 do end " + GET, 1, "k"),
        ("EVALSHA_RO", "0" * 40, 1, "k"),
        ("FCALL_RO", "w", 1, "k"),
    ]
    with entry.connect(60) as client:
        client.call("FUNCTION", "LOAD", library)
        for call in calls:
            client.call("SET", "k", 1)
            send(client, call)
            alone = repr(client.reply())
            send(client, "SET k 1", call, "INCR k", calls[0])
            assert [repr(client.reply()) for _ in range(4)] == [repr("OK"), alone, "2", "b'2'"], call
            send(client, "MULTI", "SET k 1", call, "INCR k", "EXEC")
            assert repr([client.reply() for _ in range(5)][-1]) == f"['OK', {alone}, 2]", call


def test_a_read_only_script_between_writes_can_be_killed(node):
    with node.connect(60) as client, node.connect(60) as admin:
        admin.call("CONFIG", "SET", "script-max-steps", 10**15, "busy-reply-threshold", 50)
        send(client, "INCR n", ("EVAL_RO", "while true do end", 0), "INCR n")

        def kill():
            send(admin, "SCRIPT KILL")
            return admin.reply() == "OK"

        wait_until(kill, "the script is killed", 60)
        assert replies(client, 3) == [1, "ERR", 2]


def test_empty_pops_and_failed_locks_are_not_logged(entry):
    with entry.connect() as client:
        client.call("SET", "lock", "mine", "PX", 600_000)

        def poll():
            before = commits(client)
            for _ in range(100):
                assert (client.call("LPOP", "q"), client.call("SET", "lock", "yours", "NX", "PX", 1000)) == (None, None)
            return commits(client) == before

        wait_until(poll, "200 calls add no entry")
        client.call("RPUSH", "q", "x")
        client.call("PEXPIRE", "lock", 1)
        assert client.call("LPOP", "q") == b"x"
        wait_until(lambda: client.call("SET", "lock", "yours", "NX") == "OK", "the lock expires")


def test_a_refused_exec_leaves_the_reply_of_its_watch_alone(node):
    with node.connect() as client:
        send(client, "WATCH k", "MULTI", "EXEC x", "PING")
        assert replies(client, 4) == ["OK", "OK", "EXECABORT", "PONG"]


def test_replies_between_a_pause_and_a_blocked_pop_arrive(shared_cluster):
    node = shared_cluster(1, cluster__shards=2).nodes[0]
    with node.connect(60) as client:
        client.call("SETRANGE", "a", 65 << 20, "x")
        send(client, "SET {a}n 1", "GET a", "PING", "BLPOP b 0.01", "ECHO end")
        assert [len(it) if it else it for it in replies(client, 5)] == [2, (65 << 20) + 1, 4, None, 3]


def test_a_full_disk_refuses_only_what_needs_space(make_node, small_disk):
    node = make_node(node__data_dir=str(small_disk(32).folder), storage__segment_size="1MiB").start()
    with node.connect(60) as client:
        client.call("RPUSH", "q", "x")
        client.call("SET", "k", "v")

        def is_full():
            send(client, ("APPEND", "filler", random.randbytes(1 << 18)))
            return replies(client, 1) == ["MISCONF"]

        wait_until(is_full, "the disk is full", 60)
        large = ("SET", "large", "x" * (1 << 19))
        send(client, ("EVAL_RO", GET, 1, "k"), "WATCH k", large)
        assert replies(client, 3) == [b"v", "OK", "MISCONF"]
        send(client, "BLPOP q 0", large)
        assert replies(client, 2) == [[b"q", b"x"], "MISCONF"]


def test_messages_behind_a_pop_that_must_wait_are_published_after_it(entry):
    with entry.connect() as client, entry.connect() as other, entry.connect() as subscriber:
        subscriber.call("SUBSCRIBE", "c")
        send(client, "RPUSH q a", "BLPOP q 0", "PUBLISH c 1", "BLPOP q 0", "PUBLISH c 3", "PUBLISH c 4", "INCR n", "PUBLISH c 5")
        assert replies(client, 3) == [1, [b"q", b"a"], 1]
        wait_until_blocked(entry)
        other.call("PUBLISH", "c", 2)
        other.call("RPUSH", "q", "b")
        assert replies(client, 5) == [[b"q", b"b"], 1, 1, 1, 1]
        assert [int(message[2]) for message in replies(subscriber, 5)] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    ("lines", "answers"),
    [
        (["RPUSH q x", "BLPOP q 0", "PUBLISH c x"], [1, [b"q", b"x"], 0]),
        (["SET k 1", "UNWATCH"], ["OK", "OK"]),
        (["SET k 1", "MULTI", "DEL k", "DISCARD", "GET k"], ["OK", "OK", "QUEUED", "OK", b"1"]),
    ],
)
def test_commands_of_the_connection_do_not_divide_a_commit(make_cluster, lines, answers):
    cluster = make_cluster(3).start()
    with cluster.leader().connect() as client:
        before = entries(cluster)
        send(client, *lines * 50)
        assert replies(client, 50 * len(lines)) == answers * 50
        assert entries(cluster) - before < 25


@pytest.mark.parametrize("forget", [["UNWATCH"], ["MULTI", "DISCARD"]])
def test_a_watch_in_the_same_pipeline_is_forgotten(entry, forget):
    with entry.connect() as client:
        send(client, "SET k 1", "WATCH k", *forget, "SET k 2", "MULTI", "INCR k", "EXEC")
        assert replies(client, 6 + len(forget)) == ["OK"] * (4 + len(forget)) + ["QUEUED", [3]]


def test_an_unknown_script_fails_until_its_pipeline_has_sent_it(entry):
    script = f"return redis.call('incr', KEYS[1]) -- {uuid.uuid4()}"
    digest = hashlib.sha1(script.encode()).hexdigest()
    calls = [line for at in range(20) for line in (f"SET k{at} {at}", f"EVALSHA {digest} 1 k{at}")]
    refused = ["OK", "NOSCRIPT"] * 20
    with entry.connect() as client:
        send(client, *calls, "GET k19")
        assert replies(client, 41) == [*refused, b"19"]
        send(client, *calls, ("EVAL", script, 1, "n"), *calls)
        assert replies(client, 81) == [*refused, 1, *(reply for at in range(20) for reply in ("OK", at + 1))]
