"""Commands that wait for a key, as redis-py's users call them: on one node, on three, and while nodes fail."""

import signal
import threading
import time

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from support.errors import is_outage
from support.resp import Closed, Connection, ReplyError, command
from support.waiting import wait_until


def blocked(node):
    return int(node.client().info("clients")["blocked_clients"])


def wait_until_blocked(node, count=1):
    wait_until(lambda: blocked(node) == count, f"{count} clients wait")


class Waiting(threading.Thread):
    """Calls something in a thread of its own, and keeps what came of it."""

    def __init__(self, call):
        super().__init__(daemon=True)
        self.call, self.result, self.error = call, None, None
        self.start()

    def run(self):
        try:
            self.result = self.call()
        except (redis.RedisError, OSError) as error:
            self.error = error

    def get(self, seconds=20):
        self.join(seconds)
        assert not self.is_alive(), "it still waits"
        if self.error is not None:
            raise self.error
        return self.result


@pytest.mark.quick
def test_a_timeout_and_its_forms(node):
    client = node.client()
    start = time.monotonic()
    assert client.blpop(["a", "b"], timeout=0.3) is None
    assert 0.3 <= time.monotonic() - start < 5
    assert client.blmove("a", "b", 0.01) is None
    assert client.bzpopmin("a", timeout=0.01) is None


def test_who_waits_for_the_end_of_what_is_no_stream_spoils_nothing(node):
    with node.connect() as connection:
        connection.call("SET", "string", "1")
        for _ in range(3):
            with pytest.raises(ReplyError, match="WRONGTYPE"):
                connection.call("XREAD", "BLOCK", "0", "STREAMS", "string", "$")
            assert connection.call("SET", "string", "1") == "OK"


def test_what_comes_behind_a_command_that_waits_waits_too(node):
    with node.connect() as connection:
        pop, count = command("BLPOP", "q", "0"), command("INCR", "a")
        connection.send(command("SET", "a", "1") + pop + count + pop + count)
        assert connection.reply() == "OK"
        wait_until_blocked(node)
        client = node.client()
        assert client.get("a") == "1"
        line = next(each for each in client.client_list() if "b" in each["flags"])
        assert line["cmd"] == "blpop"
        client.rpush("q", "x")
        assert connection.reply() == [b"q", b"x"]
        assert connection.reply() == 2
        wait_until_blocked(node)
        client.rpush("q", "y")
        assert [connection.reply(), connection.reply()] == [[b"q", b"y"], 3]
        assert blocked(node) == 0


@pytest.mark.quick
def test_whatever_fills_a_list_wakes_who_waits(node):
    with node.connect() as waiting, node.connect() as writer:
        writer.call("RPUSH", "kept", "x")
        payload = writer.call("DUMP", "kept")
        script = "return redis.call('rpush', KEYS[1], 'x')"
        ways = [
            [["MULTI"], ["RPUSH", "q", "x"], ["EXEC"]],
            [["EVAL", script, "1", "q"]],
            [["RESTORE", "q", "0", payload]],
            [["COPY", "kept", "q"]],
            [["SORT", "kept", "ALPHA", "STORE", "q"]],
            [["RENAME", "kept", "q"]],
        ]
        for way in ways:
            waiting.send(command("BLPOP", "q", "0"))
            wait_until_blocked(node)
            for words in way:
                writer.call(*words)
            assert waiting.reply() == [b"q", b"x"], way


def test_a_client_can_be_unblocked(node):
    client = node.client()
    for reason, expected in [("TIMEOUT", None), ("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK")]:
        waiting = node.client()
        number = waiting.client_id()
        assert client.execute_command("CLIENT UNBLOCK", number, reason) == 0
        call = Waiting(lambda waiting=waiting: waiting.blpop("q"))
        wait_until_blocked(node)
        assert client.execute_command("CLIENT UNBLOCK", number, reason) == 1
        if expected is None:
            assert call.get() is None
        else:
            with pytest.raises(redis.ResponseError, match=expected):
                call.get()
        client.rpush("q", "kept")
        assert client.lpop("q") == "kept"


def test_a_client_can_be_unblocked_and_killed_by_way_of_another_node(make_cluster):
    one, other, _ = make_cluster(3).start().nodes
    waiting = one.client()
    number = waiting.client_id()
    assert number != other.client().client_id()
    call = Waiting(lambda: waiting.blpop("q"))
    wait_until_blocked(one)
    assert other.client().execute_command("CLIENT UNBLOCK", number) == 1
    assert call.get() is None
    assert other.client().execute_command("CLIENT UNBLOCK", number) == 0, "it does not wait any more"
    with one.connect() as connection:
        number = connection.call("CLIENT", "ID")
        assert other.client().execute_command("CLIENT KILL", "ID", number) == 1
        with pytest.raises((Closed, ConnectionError)):
            connection.call("PING")


def test_nothing_is_taken_for_a_client_that_has_gone(node):
    client = node.client()
    # The second time more than the node reads while a client waits; the rest stays in the buffer of the socket.
    for behind in [b"", b"x" * ((1 << 20) + (32 << 10))]:
        connection = node.connect()
        connection.send(command("BLPOP", "q", "0"))
        wait_until_blocked(node)
        connection.socket.setblocking(False)
        try:
            connection.socket.send(behind)
        except BlockingIOError:
            pass
        connection.socket.close()
        wait_until_blocked(node, 0)
        client.rpush("q", "kept")
        assert client.lpop("q") == "kept"


@pytest.mark.quick
def test_who_reads_streams_waits_through_a_change_of_leader(make_cluster):
    cluster = make_cluster(3).start()
    leader = cluster.leader()
    others = cluster.others(leader)
    client = others[0].client()
    client.xadd("s", {"n": "before"})
    client.xgroup_create("s", "g", id="0")

    def wait_on(node):
        """Somebody reads whatever comes from now on, and a consumer of the group one entry."""
        reader, consumer = node.client(protocol=2), node.client(protocol=2)
        consume = lambda: consumer.xreadgroup("g", cluster.name(node), {"s": ">"}, count=1, block=60_000)
        return Waiting(lambda: reader.xread({"s": "$"}, block=60_000)), Waiting(consume)

    # What was there before is for the first of the group.
    assert client.xreadgroup("g", "first", {"s": ">"})
    waiting = [wait_on(node) for node in others]
    for node in others:
        wait_until_blocked(node, 2)
        # Once this is answered, the leader has said of what came before it that it waits. Before that its loss is uncertain.
        node.client().set("here", "1")
    leader.kill()
    cluster.leader(among=others)
    ids = [client.xadd("s", {"n": str(number)}) for number in range(2)]
    for reader, _ in waiting:
        assert reader.get()[0][1][0] == (ids[0], {"n": "0"})
    taken = [consumer.get()[0][1] for _, consumer in waiting]
    assert sorted(entries[0][0] for entries in taken) == ids


def test_a_node_that_stops_frees_all(node):
    with node.connect() as connection:
        connection.send(command("BLPOP", "q", "0"))
        wait_until_blocked(node)
        node.signal(signal.SIGTERM)
        with pytest.raises((Closed, OSError)):
            connection.reply()
        assert node.wait(20) == 0


class Worker(threading.Thread):
    """Takes jobs in its way, through any node that answers, until it is told to stop."""

    def __init__(self, cluster, number, take):
        super().__init__(daemon=True)
        self.cluster, self.number, self.take = cluster, number, take
        self.jobs, self.uncertain, self.done = [], 0, threading.Event()

    def run(self):
        turn = self.number
        while not self.done.is_set():
            turn += 1
            host, port = self.cluster.addresses()[turn % 3]
            client = redis.Redis(host, port, decode_responses=True, socket_timeout=20, retry=Retry(NoBackoff(), 0))
            try:
                while not self.done.is_set():
                    job = self.take(client, self.number)
                    if job is not None:
                        self.jobs.append(job)
            except redis.ResponseError as error:
                words = str(error).split()
                assert is_outage(error) or words[0] == "Connection", error
                self.uncertain += words[0] == "UNCERTAIN"
            except (redis.RedisError, OSError):
                # Whether something was taken for it, nobody can say.
                self.uncertain += 1
            finally:
                client.close()


def as_celery(client, _):
    taken = client.brpop(["urgent", "jobs", "later"], timeout=1)
    return taken and taken[1]


def as_rq(client, number):
    job = client.blmove("jobs", f"working:{number}", 1, "RIGHT", "LEFT")
    if job is not None:
        client.lrem(f"working:{number}", 1, job)
    return job


def as_bullmq(client, _):
    taken = client.bzpopmin("jobs", timeout=1)
    return taken and taken[1]


@pytest.mark.parametrize(
    ("take", "give"),
    [(as_celery, "LPUSH"), (as_rq, "LPUSH"), (as_bullmq, "ZADD")],
    ids=["celery", "rq", "bullmq"],
)
def test_jobs_run_once_while_the_leader_is_killed_and_a_node_is_stopped(make_cluster, take, give):
    cluster = make_cluster(3).start()
    workers = [Worker(cluster, number, take) for number in range(6)]
    for worker in workers:
        worker.start()
    given, unsure, last = set(), set(), 0

    def give_some(count):
        nonlocal last
        until = len(given) + count
        deadline = time.monotonic() + 60
        while len(given) < until:
            assert time.monotonic() < deadline, f"{len(given)} jobs were given"
            last += 1
            try:
                with Connection(cluster.addresses()[last % 3], timeout=10) as connection:
                    connection.call(give, "jobs", *[str(last)] * (2 if give == "ZADD" else 1))
                given.add(str(last))
            except ReplyError as error:
                if str(error).startswith("UNCERTAIN"):
                    unsure.add(str(last))
            except (Closed, OSError):
                unsure.add(str(last))

    def done():
        return [job for worker in workers for job in worker.jobs]

    def uncertain():
        return sum(worker.uncertain for worker in workers)

    give_some(40)
    leader = cluster.leader()
    leader.kill()
    give_some(40)
    cluster.restart(leader)
    cluster.wait_until_ok()
    give_some(20)
    cluster.stop(cluster.leader())
    give_some(40)
    wait_until(lambda: len(given - set(done())) <= uncertain(), "all jobs are done", 30)
    for worker in workers:
        worker.done.set()
    for worker in workers:
        worker.join(20)
    jobs = done()
    assert len(jobs) == len(set(jobs)), "a job was done twice"
    assert set(jobs) <= given | unsure
    lost = given - set(jobs)
    assert len(lost) <= uncertain(), f"{lost} were lost, and {uncertain()} workers cannot know"


def test_thousands_may_wait_at_little_cost(node):
    clients = [node.connect() for _ in range(1000)]
    for client in clients:
        assert client.call("PING") == "PONG"
    before = node.memory
    for client in clients:
        client.send(command("BLPOP", "queue", "0"))
    wait_until(lambda: blocked(node) == len(clients), "all wait")
    # A buffer for each, to read or to write, would be more.
    assert node.memory - before < len(clients) * 12_000
