"""The cluster client of redis-py with default settings. See `Programs` in test_cluster_port.py for the arguments and the output."""

import itertools
import sys
import threading

import redis

LIBRARY = "#!lua name=lib\nredis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)"


def check(client):
    keys = [f"key:{number}".encode() for number in range(50)]
    pipeline = client.pipeline()
    for key in keys:
        pipeline.set(key, key)
    assert all(pipeline.execute())
    assert client.mget_nonatomic(keys) == keys
    assert client.dbsize(target_nodes=client.PRIMARIES) == len(keys)
    assert sorted(client.keys(target_nodes=client.PRIMARIES)) == sorted(client.scan_iter(count=3)) == sorted(keys)
    assert client.cluster_get_keys_in_slot(client.keyslot(keys[0]), 5) == ["key:0"]
    with client.pipeline(transaction=True) as transaction:
        transaction.watch("{n}a")
        transaction.multi()
        assert transaction.incr("{n}a").incr("{n}b", 2).execute() == [1, 2]

    digest = client.script_load("return redis.call('GET', KEYS[1])")
    client.function_load(LIBRARY)
    assert all(client.evalsha(digest, 1, key) == client.fcall("get", 1, key) == key for key in keys[:10])
    client.function_delete("lib")

    subscriber = client.pubsub()
    subscriber.ssubscribe("news")
    assert subscriber.get_sharded_message(timeout=15)["type"] == "ssubscribe"
    assert client.spublish("news", "text") == 1
    assert subscriber.get_sharded_message(timeout=15)["data"] == b"text"
    client.flushall()
    assert client.dbsize(target_nodes=client.PRIMARIES) == 0


def produce(client, prefix):
    never = threading.Event()
    for number in itertools.count():
        try:
            client.set(f"{prefix}:{number}", number)
            print(f"ok {number}", flush=True)
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            print(f"error {number} {error}", flush=True)
        never.wait(0.02)


if __name__ == "__main__":
    library, mode, address = sys.argv[1:]
    cluster = redis.RedisCluster.from_url(f"redis://{address}")
    if mode == "check":
        check(cluster)
    else:
        produce(cluster, library)
