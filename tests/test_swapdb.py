"""SWAPDB on real nodes: several shards, transactions, blocked clients and client-side caches."""

from support.resp import command
from support.waiting import wait_until


def test_every_shard_swaps_and_a_restart_replays_it(make_node):
    node = make_node(cluster__shards=4).start()
    keys = {f"key:{number}" for number in range(50)}
    for key in keys:
        node.client().set(key, "v")
    node.client(db=3).set("other", "v")
    assert node.client().swapdb(0, 3)
    node.kill()
    node.start()
    assert (node.client().keys(), set(node.client(db=3).keys())) == (["other"], keys)


def test_a_swap_serves_blocked_clients_and_ends_group_reads(node):
    client = node.client()
    node.client(db=1).rpush("jobs", "job")
    client.xgroup_create("stream", "group", "$", mkstream=True)
    with node.connect() as popper, node.connect() as reader:
        popper.send(command("BLPOP", "jobs", 0))
        reader.send(command("XREADGROUP", "GROUP", "group", "me", "BLOCK", 0, "STREAMS", "stream", ">"))
        wait_until(lambda: client.info("clients")["blocked_clients"] == 2, "both clients are blocked")
        client.swapdb(0, 1)
        assert popper.reply() == [b"jobs", b"job"]
        assert str(reader.reply()).startswith(("UNBLOCKED", "NOGROUP"))


def test_a_swap_in_a_transaction_aborts_watchers_and_flushes_caches(node):
    node.client().set("k", "zero")
    node.client(db=1).set("k", "one")
    with node.connect() as watcher, node.connect() as cache:
        watcher.call("WATCH", "k")
        cache.call("HELLO", 3)
        cache.call("CLIENT", "TRACKING", "ON")
        assert cache.call("GET", "k") == b"zero"
        assert node.client().pipeline().swapdb(0, 1).get("k").execute() == [True, "one"]
        assert cache.reply() == [b"invalidate", None]
        watcher.call("MULTI")
        watcher.call("SET", "k", "lost update")
        assert watcher.call("EXEC") is None
