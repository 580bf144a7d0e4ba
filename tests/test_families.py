"""Key families: a resize keeps keys that are used together on one shard, and `piccolo family` changes the rules."""

import json
import threading
from contextlib import contextmanager

import pytest
import redis

from support.resizing import check_keys, fill
from support.resp import ReplyError, command
from support.sizes import FULL
from support.waiting import wait_until
from test_cluster_port import port, wait_until_leaders_are_primaries, with_ports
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
        # After the fill, one sample stands for a thousand requests, so the files may look busy enough for a shard of their own.
        of_queues = {listed[queue]["shard"] for queue in QUEUES}
        assert of_queues | {listed["d i totalInodes usedSpace"]["shard"]} == {0, 1, 2}, listed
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
        for pattern, is_shown in {"~jobs:*": True, "~jobs:q1:*": False, "%W~jobs:*": False, "~jobs:q0:": False}.items():
            with other.connect() as user:
                user.call("ACL", "SETUSER", "viewer", "reset", "on", "nopass", "+@all", pattern)
                user.call("AUTH", "viewer", "any")
                assert (b"jobs:q0:" in user.call("PICCOLO", "STATUS")) == is_shown, pattern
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


def test_a_new_cluster_keeps_a_job_library_together_by_itself(make_cluster):
    cluster = make_cluster(3, cluster__shards=4).start()
    node, queue = cluster.nodes[1], "bull:mail:"
    succeed(node, "family", "add", "--spread", "rq:")
    with node.connect(timeout=60) as connection:

        def is_placed():
            for each in (queue, "rq:", QUEUES[0]) * 10:
                run_job(connection, each)
            return "bull:" in families(node) and cluster.status(node)["resize"] is None

        wait_until(is_placed, "the queue is on one shard", 60, interval=0.01)
        placements = {prefix: it["placement"] for prefix, it in families(node).items()}
        # The queue has a group of its own only if the report had 16 of its requests.
        assert {queue: "together"} | placements == {"bull:": "together", queue: "together", "rq:": "spread"}
        connection.call("DBSIZE")
        with spanning_requests(node) as counted:
            run_job(connection, queue)
            run_job(connection, "bull:later:")
        assert counted == [0]


def test_a_cluster_leaves_the_move_of_a_large_library_to_its_operator(make_cluster):
    node = make_cluster(1, cluster__shards=2).start().nodes[0]
    client = node.client()
    for number in range(400):
        client.setrange(f"rq:job:{number}", 400_000, "x")
        client.setrange(f"other:{number}", 500_000, "x")
    with node.connect(timeout=60) as connection:

        def has_declined():
            run_job(connection, "rq:")
            return "run `piccolo shard resize 2`" in node.log_text()

        wait_until(has_declined, "the log names the command", 60, interval=0.01)
    assert not families(node)


def test_the_cluster_port_stays_hashed_until_a_rule_is_added_and_then_forwards(make_cluster):
    cluster = with_ports(make_cluster(3, cluster__shards=3)).start().wait_until_balanced()
    node, keys = cluster.nodes[0], [f"rq:job:{number}".encode() for number in range(200)]
    with node.connect(timeout=60) as connection:

        def is_advised():
            run_job(connection, "rq:")
            return all(cluster.status(each)["spanning"] for each in cluster.nodes)

        wait_until(is_advised, "all nodes name the prefix", 40, interval=0.01)
    assert not families(node) and cluster.status(cluster.leader(0))["resize"] is None
    wait_until_leaders_are_primaries(cluster)
    with redis.RedisCluster("127.0.0.1", port(node)) as client:
        assert all(client.set(key, 1) for key in keys)
        succeed(node, "family", "add", "rq:")
        assert families(node)["rq:"]["shard"] is not None
        assert [client.incr(key) for key in keys] == [2] * len(keys)
        assert client.mset({"{rq:a}1": 1, "{rq:a}2": 2}) and client.mget("{rq:a}1", "{rq:a}2") == [b"1", b"2"]
        assert sorted(client.scan_iter("rq:job:*", count=20)) == sorted(keys)
        assert sorted(client.keys("rq:job:*", target_nodes=client.PRIMARIES)) == sorted(keys)


@pytest.mark.quick
def test_a_rule_that_was_added_with_one_shard_is_measured(node):
    fill(node, 2000)
    assert succeed(node, "family", "add", "key:1", "--dry-run").startswith("no keys move\n")
    succeed(node, "family", "add", "key:1")
    (family,) = json.loads(succeed(node, "shard", "resize", "2", "--dry-run", "--json"))["families"]
    # Its 1,111 keys have values of 32 bytes.
    assert family["prefixes"] == ["key:1"] and family["bytes"] > 1111 * 32


def test_a_resize_during_a_change_of_rules_applies_its_own_choices(make_cluster):
    cluster = make_cluster(3, cluster__shards=2).start()
    node = cluster.nodes[0]
    with node.connect(timeout=60) as connection:
        connection.call("SET", "rq:workers", "")

        def accepted(*words):
            return json.loads(connection.call("PICCOLO", *words))["accepted"]

        wait_until(lambda: accepted("FAMILY", "ADD", *QUEUES), "the change begins", interval=0)
        wait_until(lambda: accepted("SHARD", "RESIZE", 2) or "rq:" in families(node), "the resize begins")
    assert "rq:" in families(node)


def test_bad_rules_are_refused(node):
    with node.connect() as connection:
        for words, error in [
            (["ADD", ""], "1 to 64 bytes"),
            (["ADD", "x" * 65], "1 to 64 bytes"),
            (["ADD", "{jobs}"], "without braces"),
            (["SPREAD", "jobs:*"], "not a pattern"),
            (["ADD", *map(str, range(257))], "the limit is 256"),
            (["ADD", "jobs:", "DRYRUN"], "DRYRUN goes before"),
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


def test_removed_families_leave_room_for_others(make_node):
    node = make_node(cluster__shards=2).start()
    fill(node, 300)
    succeed(node, "family", "add", "key:1", "key:2")
    succeed(node, "family", "remove", "key:1", "key:2")
    succeed(node, "family", "add", "--dry-run", *(f"p{number}:" for number in range(256)))
    # Keys still move, also to a shard that has never seen the earlier map.
    succeed(node, "family", "add", "key:1")
    succeed(node, "shard", "resize", 3)
    node.client().save()
    node.kill()
    check_keys(node.start(), 300)
