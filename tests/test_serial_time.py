"""The time of work that more cores cannot share, in INFO and /metrics."""

import time

from support.web import metrics


def test_writes_add_to_each_serial_time(make_cluster):
    leader = make_cluster(3, cluster__election_ms=3000).start().leader()
    client, began = leader.client(), time.monotonic()
    before = client.info("cpu")
    for key in range(100):
        client.set(key, 1)
    after = client.info("cpu")
    elapsed = time.monotonic() - began
    spent = {name: after[name] - before[name] for name in after if name.startswith("serial_")}
    assert 0 < spent["serial_apply_seconds"] < spent["serial_shard_seconds"] < elapsed
    assert 0 < spent["serial_peer_seconds"] < elapsed
    exported = metrics(leader)
    assert all(exported[f"piccolo_{name}_total"] >= after[name] for name in spent)


def test_a_slow_script_counts_for_its_shard(node):
    client = node.client()
    client.eval("redis.call('incr', 'n') for i = 1, 1.5e7 do end", 0)
    spent = client.info("cpu")
    assert 0 < spent["serial_apply_seconds"] < spent["serial_shard_seconds"]
