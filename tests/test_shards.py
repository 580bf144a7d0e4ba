"""Several shards behave as one Redis: multi-key commands, transactions, scripts and pipelines."""

import contextlib
import hashlib
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.resp import command
from support.sizes import FULL, full_only
from support.waiting import wait_until

SHARDS = 16
KEYS = [f"key:{number}" for number in range(10)]

TRANSFER = """
local from, to = 'key:' .. ARGV[1], 'key:' .. ARGV[2]
if tonumber(redis.call('get', from)) < 3 then return 0 end
redis.call('decrby', from, 3)
redis.call('incrby', to, 3)
return 1
"""


def shard_of(key):
    return redis.crc.key_slot(key.encode()) * SHARDS // 16384


@pytest.fixture
def cluster(shared_cluster):
    assert len({shard_of(key) for key in KEYS}) > 3
    return shared_cluster(3, cluster__shards=SHARDS)


def run_all(count, work):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(work, range(count)))


def test_transfers_of_every_kind_keep_the_total_and_all_clients_progress(cluster):
    cluster.nodes[0].client().mset(dict.fromkeys(KEYS, 100))
    completed, has_ended = [0] * (64 if FULL else 24), threading.Event()
    deadline = time.monotonic() + 180

    def request(client, kind, one, other):
        match kind:
            case 0:
                client.pipeline().decrby(KEYS[one], 7).incrby(KEYS[other], 7).execute()
            case 1:
                client.eval(TRANSFER, 0, one, other)
            case 2:
                assert sum(map(int, client.mget(KEYS))) == 1000
            case 3:
                client.incrby(KEYS[one], 0)

    def work(number):
        client, rng = cluster.nodes[number % 3].client(socket_timeout=120), random.Random(number)
        try:
            # No client stops before the slowest one has progressed, so that the keys stay hot.
            while min(completed) < 4 and not has_ended.is_set() and time.monotonic() < deadline:
                # On a slow machine, the queue for the locks can outlast the limit of 10 s.
                with contextlib.suppress(redis.exceptions.TryAgainError):
                    request(client, number % 4, *rng.sample(range(len(KEYS)), 2))
                    completed[number] += 1
        finally:
            has_ended.set()

    run_all(len(completed), work)
    assert min(completed) >= 4
    assert sum(map(int, cluster.nodes[1].client().mget(KEYS))) == 1000


def test_a_pipelines_writes_become_visible_in_order(cluster):
    done = threading.Event()

    def write():
        client = cluster.nodes[0].client()
        try:
            for first in range(0, 400, 8):
                pipeline = client.pipeline(transaction=False)
                for number in range(first, first + (8 if first % 16 else 1)):
                    pipeline.set(f"job:{number}", 1).set("latest", number)
                pipeline.execute()
        finally:
            done.set()

    def read(number):
        client, seen = cluster.nodes[number].client(), set()
        while not done.is_set():
            if (latest := client.get("latest")) is not None:
                assert client.exists(f"job:{int(latest)}")
                seen.add(latest)
        return seen

    writer = threading.Thread(target=write)
    writer.start()
    seen = run_all(3, read)
    writer.join()
    assert len(set.union(*seen)) > 5


@pytest.mark.quick
def test_a_watched_key_of_any_shard_aborts_the_transaction(cluster):
    client, other = cluster.nodes[0].client(), cluster.nodes[1].client()
    for changed in [*KEYS[:4], None]:
        with client.pipeline() as transaction:
            transaction.watch(*KEYS[:4])
            if changed:
                other.incr(changed)
            transaction.multi()
            transaction.incr(KEYS[5]).incr(KEYS[6])
            if changed:
                with pytest.raises(redis.WatchError):
                    transaction.execute()
            else:
                assert transaction.execute() == [1, 1]


@pytest.mark.quick
def test_a_transaction_has_one_time(cluster):
    client = cluster.nodes[0].client()
    transaction = client.pipeline()
    for key in KEYS:
        transaction.set(key, 1, px=100_000)
    transaction.execute()
    assert len({client.pexpiretime(key) for key in KEYS}) == 1


@pytest.mark.quick
def test_a_script_that_leaves_its_shard_runs_once_and_sees_its_own_writes(cluster):
    client = cluster.nodes[0].client()
    script = """
        redis.call('rpush', KEYS[1], 'once')
        for number = 0, 9 do redis.call('set', 'key:' .. number, number) end
        redis.call('del', 'key:0', 'old')
        redis.call('publish', 'news', 'done')
        return {redis.call('dbsize'), #redis.call('keys', 'key:*'), redis.call('lrange', KEYS[1], 0, -1)}
    """
    client.set("old", 1)
    subscriber = cluster.nodes[1].client().pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=10)["type"] == "subscribe"
    assert client.eval(script, 1, "list") == [10, 9, ["once"]]
    assert client.lrange("list", 0, -1) == ["once"]
    assert subscriber.get_message(timeout=10)["data"] == "done"


def test_evalsha_finds_a_script_that_eval_cached_on_another_shard(cluster):
    client, script = cluster.nodes[0].client(), "return redis.call('incr', KEYS[1])"
    client.eval(script, 1, KEYS[0])
    digest = client.register_script(script).sha
    assert [client.evalsha(digest, 1, key) for key in KEYS] == [2] + [1] * 9
    with pytest.raises(redis.exceptions.NoScriptError):
        client.evalsha("0" * 40, 1, KEYS[0])


@full_only
def test_a_script_may_change_shards_at_every_call(cluster):
    client = cluster.nodes[0].client(socket_timeout=200)
    client.mset({f"key:{number}": number + 1 for number in range(6000)})
    script = "local at, n = 0, 0 while at do at, n = redis.call('getdel', 'key:' .. at), n + 1 end return n"
    assert client.eval(script, 0) == 6001
    assert client.dbsize() == 0


@pytest.mark.quick
def test_a_dead_coordinator_leaves_no_lock_and_no_partial_transaction(make_cluster):
    cluster = make_cluster(3, cluster__shards=SHARDS).start()
    victim, survivor = cluster.nodes[0], cluster.nodes[1].client()
    survivor.mset(dict.fromkeys(KEYS, 0))

    def write(number):
        client = victim.client()
        with pytest.raises(redis.RedisError):
            for value in range(100_000):
                client.mset(dict.fromkeys(KEYS, f"{number}:{value}"))

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write, number) for number in range(4)]
        wait_until(lambda: int(survivor.get(KEYS[0]).split(":")[-1]) > 3, "the writers are under way")
        victim.kill()
        for writer in writers:
            writer.result()

    def values():
        try:
            return survivor.mget(KEYS)
        except redis.ResponseError:
            return None

    assert len(set(wait_until(values, "the keys can be read"))) == 1
    assert survivor.mset(dict.fromkeys(KEYS, "after"))


@pytest.mark.quick
def test_blocked_clients_get_each_element_once_and_keys_keep_their_priority(cluster):
    client, queues = cluster.nodes[0].client(), KEYS[:3]
    assert client.brpop(queues, timeout=0.05) is None
    for queue in reversed(queues):
        client.lpush(queue, "first")
    assert [client.brpop(queues)[0] for _ in queues] == queues

    def work(number):
        own, taken = cluster.nodes[number % 3].client(socket_timeout=60), []
        if number == 0:
            wait_until(lambda: sum("b" in each["flags"] for each in own.client_list()) == 4, "all are blocked")
            for job in range(60):
                own.lpush(queues[job % 3], job)
            own.lpush(queues[-1], *["end"] * 4)
        while number and (job := own.brpop(queues)[1]) != "end":
            taken.append(int(job))
        return taken

    assert sorted(job for taken in run_all(5, work) for job in taken) == list(range(60))


@pytest.mark.parametrize(
    ("call", "write", "expected"),
    [
        ("BLMOVE key:1 key:2 LEFT LEFT 0", "RPUSH key:1 a", "a"),
        ("BZPOPMIN key:0 key:1 0", "ZADD key:1 1 a", ["key:1", "a", "1"]),
        ("XREAD BLOCK 0 STREAMS key:3 key:4 $ $", "XADD key:4 5-0 a b", [["key:4", [["5-0", ["a", "b"]]]]]),
        (
            "XREADGROUP GROUP g c BLOCK 0 STREAMS key:3 key:4 > >",
            "XADD key:4 5-0 a b",
            [["key:4", [["5-0", ["a", "b"]]]]],
        ),
    ],
)
def test_a_blocked_client_is_woken_by_any_of_its_shards(make_node, call, write, expected):
    node = make_node(**{"cluster.shards": SHARDS}).start()
    client, blocked = node.client(), node.client(protocol=2)
    blocked.response_callbacks.clear()
    for stream in KEYS[3:5]:
        client.xadd(stream, {"old": 1}, id="1-0")
        client.xgroup_create(stream, "g")
    with ThreadPoolExecutor(1) as pool:
        reply = pool.submit(blocked.execute_command, *call.split())
        wait_until(lambda: client.info("clients")["blocked_clients"] == 1, "the client is blocked")
        client.execute_command(*write.split())
        assert reply.result() == expected


def test_a_pipeline_across_shards_stops_at_maxmemory(make_node):
    client = make_node(**{"cluster.shards": SHARDS}).start().client()
    client.config_set("maxmemory", "32mb")
    pipeline = client.pipeline(transaction=False)
    for number in range(300):
        pipeline.setrange(f"key:{number}", 1_000_000, "x")
    stored = pipeline.execute(raise_on_error=False).count(1_000_001)
    assert 10 < stored < 100 and client.dbsize() == stored


def test_the_patterns_of_sort_do_not_read_past_a_transaction(make_node):
    node = make_node(**{"cluster.shards": SHARDS}).start()
    writer, reader = node.client(), node.client()
    reader.rpush("{b}list", 1)
    reader.mset({"a": 0, "{b}w1": 0})
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(lambda: [writer.mset({"a": number, "{b}w1": number}) for number in range(100)])
        while not writing.done():
            first = reader.get("a")
            [later] = reader.execute_command("SORT_RO", "{b}list", "BY", "nosort", "GET", "{b}w*")
            assert int(later) >= int(first)
        writing.result()


def test_the_reads_of_scripts_are_tracked(make_node):
    node = make_node(**{"cluster.shards": SHARDS}).start()
    script = "for _, key in ipairs(KEYS) do redis.call('get', key) end"
    for name, keys in [("EVAL_RO", KEYS[:1]), ("EVAL", KEYS[1:5])]:
        with node.connect() as connection:
            for call in [("HELLO", "3"), ("CLIENT", "TRACKING", "ON"), (name, script, str(len(keys)), *keys)]:
                connection.send(command(*call))
                connection.reply()
            node.client().set(keys[-1], 1)
            assert keys[-1] in str(connection.reply())


def test_a_readonly_connection_reads_several_shards_without_their_leaders(make_cluster):
    cluster = make_cluster(3, cluster__shards=SHARDS).start().wait_until_balanced()
    cluster.nodes[0].client().mset(dict.fromkeys(KEYS, 1))
    client = cluster.nodes[0].client(single_connection_client=True)
    client.readonly()
    wait_until(lambda: client.mget(KEYS) == ["1"] * 10, "the replicas have the keys")
    for node in cluster.nodes[1:]:
        node.kill()
    assert client.exists(*KEYS) == 10
    assert client.eval_ro("return redis.call('get', KEYS[1])", 1, KEYS[0]) == "1"


def test_scripts_and_libraries_can_be_loaded_inside_multi(make_node):
    client = make_node(**{"cluster.shards": SHARDS}).start().client()
    digest = hashlib.sha1(b"return 7").hexdigest()
    assert client.pipeline().script_load("return 7").evalsha(digest, 1, "a").execute() == [digest, 7]
    library = "#!lua name=one\nredis.register_function('one', function() return 1 end)"
    with pytest.raises(redis.ResponseError, match="cannot call a function after"):
        client.pipeline().set("a", 1).function_load(library).fcall("one", 0).execute()
    assert client.function_list() == [] and not client.exists("a")

    written, name, listed = client.pipeline().set("a", 1).function_load(library).function_list().execute()
    assert (written, name, len(listed)) == (True, "one", 1)
    assert [client.fcall("one", 1, key) for key in KEYS] == [1] * 10
    assert client.pipeline().eval("return redis.call('get', 'a')", 0).function_flush().execute() == ["1", True]
    for key in KEYS:
        with pytest.raises(redis.ResponseError, match="Function not found"):
            client.fcall("one", 1, key)


def test_xread_reports_the_first_bad_stream_or_id(make_node):
    client = make_node(**{"cluster.shards": SHARDS}).start().client()
    text, stream = KEYS[:2]
    client.set(text, 1)
    client.xgroup_create(stream, "group", mkstream=True)
    for streams, error in [
        ({text: "0", stream: "bad"}, "WRONGTYPE"),
        ({stream: "bad", text: "0"}, "Invalid stream ID"),
    ]:
        with pytest.raises(redis.ResponseError, match=error):
            client.xread(streams)
        with pytest.raises(redis.ResponseError, match=error):
            client.xreadgroup("group", "consumer", streams)
    with pytest.raises(redis.ResponseError, match="NOGROUP"):
        client.xreadgroup("group", "consumer", {KEYS[2]: ">", stream: "bad"})
