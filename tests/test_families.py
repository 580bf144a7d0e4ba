"""Key families: a resize keeps keys that are used together on one shard, and `piccolo family` changes the rules."""

import json
import threading
from contextlib import contextmanager

import pytest

from support.resizing import check_keys, fill
from support.resp import ReplyError, command
from support.sizes import FULL
from support.waiting import wait_until
from test_verify import ask, verify

KEYS = 200_000 if FULL else 10_000
QUEUES = [f"jobs:q{number}:" for number in range(9)]
# It declares one key, and derives the others.
JOB = """
local prefix = ARGV[1]
local id = redis.call('INCR', KEYS[1])
redis.call('HSET', prefix .. id, 'state', 'new')
redis.call('LPUSH', prefix .. 'wait', id)
redis.call('RPOPLPUSH', prefix .. 'wait', prefix .. 'active')
redis.call('LREM', prefix .. 'active', 1, id)
redis.call('DEL', prefix .. id)
return id
"""


def run_job(connection, queue):
    return connection.call("EVAL", JOB, 1, queue + "id", queue)


def create_file(connection, inode):
    """As JuiceFS does, whose keys share no prefix."""
    connection.call("WATCH", "i1", "d1")
    writes = [("HSET", "d1", f"file{inode}", inode), ("SET", f"i{inode}", "attributes")]
    for words in [("MULTI",), *writes, ("INCRBY", "usedSpace", 4096), ("INCR", "totalInodes")]:
        connection.call(*words)
    assert connection.call("EXEC") is not None


def succeed(node, *words):
    ended = ask(node, *words)
    assert ended.returncode == 0, ended
    return ended.stdout


def families(node):
    listed = json.loads(succeed(node, "family", "list", "--json"))["families"]
    return {" ".join(family["prefixes"]): family for family in listed}


@contextmanager
def spanning_requests(node):
    """Yields a list that gets the number of the node's transactions across shards in the block."""
    counted = []
    before = node.client().info("everything")["cross_shard_transactions"]
    yield counted
    counted.append(node.client().info("everything")["cross_shard_transactions"] - before)


@contextmanager
def running_jobs(node):
    """Runs jobs on all queues until the block ends. Each must get the next id of its queue."""
    stop, failures = threading.Event(), []

    def work():
        try:
            with node.connect(timeout=60) as connection:
                last = {queue: run_job(connection, queue) for queue in QUEUES}
                while not stop.is_set():
                    for queue in QUEUES:
                        last[queue] += 1
                        assert run_job(connection, queue) == last[queue]
        except Exception as failure:  # noqa: BLE001
            failures.append(failure)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert not failures


def scanned(connection):
    cursor, keys = b"0", []
    while True:
        cursor, page = connection.call("SCAN", cursor, "COUNT", 200)
        keys += page
        if cursor == b"0":
            return sorted(keys)


def test_a_resize_keeps_each_application_whole_and_spreads_the_rest(make_cluster):
    cluster = make_cluster(3).start()
    node, other = cluster.nodes[:2]
    fill(node, KEYS)
    with node.connect(timeout=60) as connection:
        for number in range(60):
            create_file(connection, 2 + number)
            for queue in QUEUES:
                run_job(connection, queue)
            connection.call("MSET", "plain:a", 1, "plain:b", 2)
        connection.call("SET", "rq:workers", "")

        # Another node has seen none of these requests.
        plan = succeed(other, "shard", "resize", "3", "--dry-run")
        assert "jobs:q8:" in plan and "d i totalInodes usedSpace" in plan and not families(other)
        with running_jobs(node):
            succeed(other, "shard", "resize", "3")

        listed = families(other)
        assert set(listed) == {*QUEUES, "d i totalInodes usedSpace", "rq:"}
        assert {listed[queue]["shard"] for queue in QUEUES} == {0, 1, 2}, listed
        status = cluster.status(other)
        slots = [sum(last - first + 1 for first, last in shard["slots"]) for shard in status["shards"]]
        assert min(slots) > 5000, slots
        connection.call("DBSIZE")
        with spanning_requests(node) as counted:
            for number in range(20):
                create_file(connection, 100 + number)
                for queue in QUEUES:
                    run_job(connection, queue)
        assert counted == [0]

        keys = sorted(connection.call("KEYS", "*"))
        assert scanned(connection) == keys and connection.call("DBSIZE") == len(keys) == KEYS + 95
        succeed(node, "shard", "resize", "1")
        assert scanned(connection) == keys and connection.call("GET", "totalInodes") == b"80"
    check_keys(other, KEYS)
    assert verify(node) == (0, ["consistent"])


def test_status_names_a_spanning_prefix_and_its_command_fixes_it(make_cluster):
    cluster = make_cluster(3, cluster__shards=4).start()
    node, other = cluster.nodes[:2]
    fill(node, 2000)
    with node.connect(timeout=60) as connection:

        def advice():
            run_job(connection, QUEUES[0])
            return cluster.status(other)["spanning"]

        (spanning,) = wait_until(advice, "another node names the prefix", 40, interval=0.01)
        assert spanning == {"prefixes": ["jobs:q0:"], "command": "piccolo family add jobs:q0:"}
        assert spanning["command"] in succeed(other, "status")
        assert "dry run" in succeed(other, "family", "add", "jobs:q0:", "--dry-run") and not families(node)
        with running_jobs(node):
            assert "jobs:q0:" in succeed(other, *spanning["command"].split()[1:])
        connection.call("DBSIZE")
        with spanning_requests(node) as counted:
            last = run_job(connection, QUEUES[0])
        assert counted == [0] and ["jobs:q0:"] not in [it["prefixes"] for it in cluster.status(other)["spanning"]]

    for each in cluster.nodes:
        each.kill()
    cluster.start()
    cluster.wait_until_ok()
    assert families(node)["jobs:q0:"]["observed"] == []
    assert "no rules" in succeed(node, "family", "remove", "jobs:q0:")
    with node.connect(timeout=60) as connection, spanning_requests(node) as counted:
        assert run_job(connection, QUEUES[0]) == last + 1
    assert counted != [0]
    check_keys(node, 2000)


def test_bad_rules_are_refused(node):
    with node.connect() as connection:
        for words, error in [
            (["ADD", ""], "1 to 64 bytes"),
            (["ADD", "x" * 65], "1 to 64 bytes"),
            (["ADD", "{jobs}"], "without braces"),
            (["SPREAD", "jobs:*"], "not a pattern"),
            (["ADD", *map(str, range(257))], "the limit is 256"),
            (["ADD"], "syntax"),
            (["LIST", "a"], "syntax"),
        ]:
            with pytest.raises(ReplyError, match=error):
                connection.call("PICCOLO", "FAMILY", *words)
        succeed(node, "family", "add", *(f"p{number}:" for number in range(256)))
        connection.send(command("PICCOLO", "FAMILY", "ADD", "more"))
        assert "at most 256 families" in str(connection.reply())
    ended = ask(node, "family", "remove", "unknown")
    assert ended.returncode != 0 and "no rule has the prefix unknown" in ended.stderr
