"""A script that a budget ends has no effect, on one shard and across shards."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support.waiting import wait_until

# With 16 shards, the first set of keys is in one, and the second in three.
KEY_SETS = [["{t}a", "{t}b", "{t}c"], ["a", "b", "c"]]
WRITE = "redis.call('incr', KEYS[1]) redis.call('del', KEYS[2]) redis.call('rpush', KEYS[3], 'x') redis.call('publish', 'm', 'x') "
ENDINGS = {
    # Long enough to continue on the worker thread.
    "script-max-steps": "while true do end",
    "script-max-memory": "local text = ('x'):rep(5e6)",
    "publish at most": "local text = ('x'):rep(1e6) for i = 1, 40 do redis.pcall('publish', 'm', text) end",
}


@pytest.mark.parametrize("shards", [1, 16])
def test_no_budget_leaves_a_write_an_event_or_a_message(make_node, shards):
    node = make_node(cluster__shards=shards).start()
    client = node.client(socket_timeout=60)
    client.config_set("script-max-steps", 3_000_000, "script-max-memory", "4mb", "notify-keyspace-events", "KA")
    for keys in KEY_SETS:
        client.mset({keys[0]: 1, keys[1]: 2})
        with client.pubsub() as listener, client.pipeline() as watcher, ThreadPoolExecutor(1) as pool:
            listener.psubscribe("*")
            assert listener.get_message(timeout=30)["type"] == "psubscribe"
            watcher.watch(*keys[:2])
            popped = pool.submit(node.client(socket_timeout=60).blpop, keys[2], 50)
            wait_until(lambda: client.info("clients")["blocked_clients"] == 1, "the client is blocked")
            for limit, ending in ENDINGS.items():
                with pytest.raises(redis.ResponseError, match=limit) as ended:
                    client.eval(WRITE + ending, 3, *keys)
                assert "rolled back" in str(ended.value)
            body = f"function(KEYS) {WRITE} {ENDINGS['script-max-memory']} end"
            client.function_load(f"#!lua name=l\nredis.register_function('f', {body})", replace=True)
            with pytest.raises(redis.ResponseError, match="rolled back"):
                client.fcall("f", 3, *keys)
            watcher.multi()
            assert watcher.mget(keys).execute() == [["1", "2", None]]
            client.rpush(keys[2], "later")
            assert list(popped.result()) == [keys[2], "later"]
            message = listener.get_message(timeout=30)
            assert (message["channel"], message["data"]) == (f"__keyspace@0__:{keys[2]}", "rpush")
            assert listener.get_message(timeout=30)["data"] == "lpop"


@pytest.mark.parametrize("shards", [1, 16])
def test_a_limit_rolls_back_the_whole_transaction_and_an_error_nothing(make_node, shards):
    client = make_node(cluster__shards=shards).start().client()
    client.config_set("script-max-steps", 10_000)
    for keys in KEY_SETS:
        client.mset({keys[0]: 1, keys[1]: 2})
        transaction = client.pipeline().incr(keys[0]).eval(WRITE + "while true do end", 3, *keys).incr(keys[0])
        with pytest.raises(redis.exceptions.ExecAbortError, match="rolled back"):
            transaction.execute(raise_on_error=False)
        assert (client.mget(keys[:2]), client.llen(keys[2])) == (["1", "2"], 0)
        transaction = client.pipeline().incr(keys[0]).eval(WRITE + "error('raised')", 3, *keys)
        count, raised = transaction.execute(raise_on_error=False)
        assert (count, "raised" in str(raised)) == (2, True)
        assert (client.mget(keys[:2]), client.llen(keys[2])) == (["3", None], 1)
