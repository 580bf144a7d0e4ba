"""Memory limits: which keys go, and that all replicas agree on it."""

import itertools
from collections import Counter

import pytest
import redis
from redis.crc import key_slot

from support.cluster import voters
from support.resp import ReplyError
from support.sizes import FULL
from support.waiting import wait_until

SPARE = 3 << 20
VALUE = "x" * 400


def limit(client, policy):
    """Fills the tables and allows some megabytes more than they take."""
    client.mset({f"base:{number}": "" for number in range(50_000)})
    client.flushall()
    most = client.info("memory")["used_memory"] + SPARE
    assert client.config_set("maxmemory", most, "maxmemory-policy", policy)
    return most


def fill(client, kind, count, **options):
    with client.pipeline(transaction=False) as pipeline:
        for number in range(count):
            pipeline.set(f"{kind}:{number}", VALUE, **options)
        return sum(isinstance(reply, redis.ResponseError) for reply in pipeline.execute(raise_on_error=False))


def keys(client, kind):
    return set(client.scan_iter(f"{kind}:*", count=10_000))


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-ttl"])
def test_the_data_stays_within_its_limit_and_replicas_agree(make_cluster, policy):
    cluster = make_cluster(3).start()
    clients = [node.client() for node in cluster.nodes]
    client = clients[0]
    most = limit(client, policy)
    if policy.startswith("volatile"):
        assert fill(client, "safe", 1000) == 0
    for turn in range(8):
        assert fill(clients[turn % 3], f"filled{turn}", 2500, ex=3600 + turn) == 0
    # What is on its way may be too much; then another write makes room.
    wait_until(lambda: client.set("last", 1, ex=9999) and client.info("memory")["used_memory"] <= most, "it fits")
    if policy.startswith("volatile"):
        assert len(keys(client, "safe")) == 1000

    def agreed_evictions():
        states = {(node.read_local("DBSIZE"), node.client().info("stats")["evicted_keys"]) for node in cluster.nodes}
        return len(states) == 1 and states.pop()[1]

    assert wait_until(agreed_evictions, "all replicas have as many keys and evictions") > 5000


@pytest.mark.quick
def test_keys_in_use_stay(make_cluster):
    cluster = make_cluster(1).start()
    client = cluster.nodes[0].client()
    limit(client, "allkeys-lfu")
    assert fill(client, "used", 1000) == 0
    for turn in range(30):
        client.mget([f"used:{number}" for number in range(1000)])
        assert fill(client, f"filled{turn}", 1000) == 0
    assert len(keys(client, "used")) > 900


@pytest.mark.quick
def test_what_adds_is_refused_when_nothing_may_go(make_cluster):
    cluster = make_cluster(3).start()
    clients = [node.client() for node in cluster.nodes]
    client = clients[1]
    limit(client, "noeviction")
    assert fill(client, "filled", 20_000) > 1000
    for each in clients:
        with pytest.raises(redis.OutOfMemoryError, match="command not allowed when used memory > 'maxmemory'"):
            each.set("more", VALUE)
        # The leader can refuse the command when it is queued; other nodes refuse the EXEC.
        with pytest.raises(redis.ResponseError, match="used memory > 'maxmemory'"), each.pipeline() as transaction:
            transaction.delete("filled:1").set("more", VALUE).execute()
        assert each.get("filled:1") == VALUE
    assert client.delete(*keys(client, "filled")) > 1000
    assert client.set("more", VALUE)


def test_evictions_are_heard_of(make_cluster):
    cluster = make_cluster(1).start()
    client = cluster.nodes[0].client()
    assert client.config_set("notify-keyspace-events", "Ee")
    listening = client.pubsub(ignore_subscribe_messages=True)
    listening.subscribe("__keyevent@0__:evicted")
    assert listening.get_message(timeout=10) is None
    limit(client, "allkeys-random")
    assert fill(client, "filled", 20_000) == 0
    message = wait_until(lambda: listening.get_message(timeout=1), "an eviction is heard of")
    assert message["data"].startswith("filled:")
    assert not client.exists(message["data"])


def test_the_leader_refuses_to_queue_a_write_when_it_is_full(node):
    with node.connect() as connection:
        connection.call("CONFIG", "SET", "maxmemory", 1)
        connection.call("MULTI")
        assert connection.call("DEL", "a") == "QUEUED"
        with pytest.raises(ReplyError, match="^OOM"):
            connection.call("SET", "a", 1)
        with pytest.raises(ReplyError, match="^EXECABORT"):
            connection.call("EXEC")


def test_keys_are_evicted_with_the_write_that_needs_their_memory(node):
    client = node.client()
    client.set("volatile", 1, ex=1000)
    client.config_set("maxmemory", client.info("memory")["used_memory"] + 100_000)
    client.config_set("maxmemory-policy", "volatile-random")
    client.setbit("large", 1_600_000, 1)
    assert client.keys() == ["large"]


def test_an_emptied_database_takes_no_memory(node):
    client = node.client()
    empty = client.info("memory")["used_memory"]
    client.set("a", 1)
    client.delete("a")
    wait_until(lambda: client.info("memory")["used_memory"] == empty, "its tables are freed")


def named(kind, count):
    return [f"{kind}:{number}" for number in range(count)]


@pytest.mark.parametrize(("policy", "shards"), [("noeviction", 1), ("noeviction", 4), ("allkeys-lru", 1)])
def test_data_that_only_a_snapshot_holds_does_not_count_for_maxmemory(make_node, policy, shards):
    client = make_node(cluster__shards=shards).start().client()
    client.config_set("maxmemory", "100mb", "maxmemory-policy", policy)

    def refill():
        with client.pipeline(transaction=False) as pipeline:
            for name in named("key", 900):
                pipeline.setrange(name, 95_000, "x")
            pipeline.execute()

    refill()
    for _ in range(3):
        wait_until(lambda: not client.info("persistence")["rdb_bgsave_in_progress"], "no snapshot is running")
        client.bgsave()
        client.flushall()
        refill()
        assert client.dbsize() == 900


def write(client, names, size_bytes=4096, batch=100):
    """Sets the keys in pipelines. A refusal raises."""
    for start in range(0, len(names), batch):
        with client.pipeline(transaction=False) as pipeline:
            for name in names[start : start + batch]:
                pipeline.set(name, "x" * size_bytes)
            pipeline.execute()


def used(node):
    return node.client().info("memory")["used_memory"]


def fair_shares(status):
    """Each shard's part of a node's memory. They are equal, except that a shard may use what the others cannot on its nodes."""
    held = [{it["shard"] for it in status["shards"] if node["name"] in voters(it, status)} for node in status["nodes"]]
    shares = {}
    while rests := [(own - shares.keys(), own) for own in held if own - shares.keys()]:
        level, rest = min(((1 - sum(shares.get(it, 0) for it in own)) / len(rest), sorted(rest)) for rest, own in rests)
        shares |= dict.fromkeys(rest, level)
    return shares


@pytest.mark.parametrize("nodes", [3, 5] if FULL else [5])
def test_eviction_keeps_the_newest_keys_and_the_shards_even(make_cluster, nodes):
    cluster = make_cluster(nodes, cluster__shards=4).start()
    cluster.wait_until_balanced()
    client = cluster.nodes[0].client()
    client.config_set("maxmemory", "20mb", "maxmemory-policy", "allkeys-lru")
    names = named("key", 30_000)
    write(client, names)
    wait_until(lambda: all(used(node) <= 20 << 20 for node in cluster.nodes), "the data fits on every node")
    kept = keys(client, "key")
    shards = Counter(key_slot(name.encode()) // 4096 for name in kept)
    assert len(set(names[-500:]) - kept) <= 50
    assert len(kept) > 3500
    relative = [shards[shard] / share for shard, share in fair_shares(cluster.status()).items()]
    assert len(relative) == 4 and max(relative) <= 2 * min(relative)


def test_a_shard_with_unused_keys_yields_its_memory_to_a_busy_one(make_cluster):
    cluster = make_cluster(3, cluster__shards=4).start()
    cluster.wait_until_balanced()
    client = cluster.nodes[0].client()
    client.config_set("maxmemory", "20mb", "maxmemory-policy", "allkeys-lru")
    write(client, named("unused", 3500))
    wait_until(lambda: client.object("idletime", "unused:3499") >= 4, "the keys have aged")
    rounds = itertools.count()

    def has_yielded():
        write(client, named(f"{{busy}}:{next(rounds)}", 500))
        return len(keys(client, "unused")) < 350

    wait_until(has_yielded, "the unused keys are evicted", seconds=30)


@pytest.mark.parametrize("policy", ["allkeys-lrm", "volatile-lrm"])
def test_lrm_evicts_by_the_last_write_and_ignores_reads(node, policy):
    client = node.client()
    assert fill(client, "safe", 500) == 0
    for kind in "rewritten", "read", "later":
        assert fill(client, kind, 2000, ex=3600) == 0
    assert fill(client, "rewritten", 2000, ex=3600) == 0
    wait_until(lambda: client.object("idletime", "rewritten:1999") >= 1, "the reads have a later access time")
    client.mget(named("read", 2000))
    most = used(node) - 1000 * len(VALUE)
    # With this many samples, each pick finds a key that is due.
    client.config_set("maxmemory", most, "maxmemory-policy", policy, "maxmemory-samples", 64)
    assert client.config_get("maxmemory-policy") == {"maxmemory-policy": policy}
    wait_until(lambda: used(node) <= most, "the data fits")
    assert len(keys(client, "rewritten")) == len(keys(client, "later")) == 2000
    assert len(keys(client, "read")) < 1700
    assert (len(keys(client, "safe")) == 500) == (policy == "volatile-lrm")
