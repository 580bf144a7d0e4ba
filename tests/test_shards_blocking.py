"""Blocking commands over keys of several shards behave as on one shard."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from support.resp import command
from support.sizes import FULL
from support.waiting import wait_until
from test_shards import SHARDS, shard_of

KEYS = ["key:3", "key:4"]


@pytest.fixture
def node(make_node):
    assert len({shard_of(key) for key in KEYS}) == 2
    return make_node(**{"cluster.shards": SHARDS}).start()


def block(node, connection, count, *words):
    connection.send(command(*words))
    client = node.client()
    wait_until(lambda: client.info("clients")["blocked_clients"] == count, "the client is blocked")
    # These writes outlast the blocked client's first attempt, so that its probes stand in the queues.
    for _ in range(10):
        client.mset({f"{{{key}}}other": 1 for key in KEYS})


def test_clients_are_served_in_arrival_order(node):
    client = node.client()
    with ExitStack() as stack:
        workers = [stack.enter_context(node.connect()) for _ in range(6)]
        for count, worker in enumerate(workers, 1):
            block(node, worker, count, "BRPOP", *KEYS, 0)
        for job, worker in enumerate(workers):
            client.lpush(KEYS[job % 2], job)
            assert worker.reply() == [KEYS[job % 2].encode(), b"%d" % job]


def send_until_blocked(client, connection, count, *words):
    """Polls without a pause, so that the caller acts as soon as INFO reports the client."""
    connection.send(command(*words))
    deadline = time.monotonic() + 30
    while client.info("clients")["blocked_clients"] != count:
        assert time.monotonic() < deadline, "the client is not blocked"


def test_a_client_that_is_reported_as_blocked_does_not_overtake_earlier_ones(make_cluster):
    for node in make_cluster(5, cluster__shards=SHARDS).start().wait_until_balanced().nodes:
        client = node.client()
        with node.connect() as first, node.connect() as second:
            for _ in range(20 if FULL else 5):
                send_until_blocked(client, first, 1, "BLPOP", *KEYS, 0)
                send_until_blocked(client, second, 2, "BLPOP", *KEYS, 0)
                client.rpush(KEYS[0], "a")
                assert first.reply()[1] == b"a"
                client.rpush(KEYS[0], "b")
                assert second.reply()[1] == b"b"


def test_circular_moves_keep_exactly_one_element(make_cluster):
    nodes = make_cluster(3, cluster__shards=SHARDS).start().wait_until_balanced().nodes
    client = nodes[2].client()

    def lists():
        return client.pipeline().lrange(KEYS[0], 0, -1).lrange(KEYS[1], 0, -1).execute()

    with nodes[0].connect() as forth, nodes[1].connect() as back:
        for _ in range(5):
            block(nodes[0], forth, 1, "BRPOPLPUSH", *KEYS, 0)
            block(nodes[1], back, 1, "BRPOPLPUSH", *reversed(KEYS), 0)
            client.rpush(KEYS[0], "job")
            for mover in forth, back:
                assert sorted(lists()) == [[], ["job"]]
                assert mover.reply() == b"job"
            assert lists() == [["job"], []]
            client.delete(*KEYS)


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        ("DEL key:4", "NOGROUP"),
        ("XGROUP DESTROY key:4 g", "NOGROUP"),
        ("SET key:4 1", "WRONGTYPE"),
        ("XCLAIM key:4 g other 0 1-0 IDLE 599800", "1-0"),
    ],
)
def test_a_group_reader_is_woken_without_a_new_entry(node, write, expected):
    with node.connect() as writer, node.connect() as reader:
        for key in KEYS:
            writer.call("XADD", key, "1-0", "a", "b")
            writer.call("XGROUP", "CREATE", key, "g", 0)
            writer.call("XREADGROUP", "GROUP", "g", "other", "STREAMS", key, ">")
        block(
            node, reader, 1, "XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "CLAIM", 600_000, "STREAMS", *KEYS, ">", ">"
        )
        writer.call(*write.split())
        assert expected in str(reader.reply())


def test_many_workers_of_one_node_do_not_compete_for_locks(make_node):
    node = make_node(**{"cluster.shards": SHARDS}).start()
    client = node.client()
    with ExitStack() as stack:
        workers = [stack.enter_context(node.connect()) for _ in range(100)]
        client.rpush(KEYS[1], *range(len(workers)))
        for worker in workers:
            worker.send(command("BRPOP", *KEYS, 0))
        assert sorted(int(worker.reply()[1]) for worker in workers) == list(range(len(workers)))
    assert client.info("everything")["transaction_conflicts"] == 0


def test_no_job_is_lost_to_workers_that_time_out(make_node):
    node, jobs, popped = make_node(**{"cluster.shards": SHARDS}).start("--threads", "2"), 2000, []
    is_pushed = threading.Event()

    def work():
        with node.connect() as connection:
            while True:
                was_pushed = is_pushed.is_set()
                if reply := connection.call("BRPOP", *KEYS, 0.001):
                    popped.append(int(reply[1]))
                elif was_pushed and not connection.call("EXISTS", *KEYS):
                    return

    with ThreadPoolExecutor(20) as pool, node.connect() as producer:
        workers = [pool.submit(work) for _ in range(20)]
        try:
            for first in range(0, jobs, 20):
                producer.call("LPUSH", KEYS[first // 20 % 2], *range(first, first + 20))
        finally:
            is_pushed.set()
        for worker in workers:
            worker.result()
    assert sorted(popped) == list(range(jobs))
