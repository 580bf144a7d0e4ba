"""What a node tells operators and client libraries about itself, through redis-py."""

import threading

import pytest
import redis

from support.waiting import wait_until


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def client(request, node):
    return node.client(protocol=request.param)


def test_info_counts_what_was_done(client):
    client.config_resetstat()
    client.set("a", 1, ex=100)
    assert client.get("a") == "1"
    assert client.get("none") is None
    with pytest.raises(redis.ResponseError):
        client.incr("a", "x")
    stats = client.info("stats")
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == (1, 1)
    assert stats["total_error_replies"] == 1
    assert stats["total_net_input_bytes"] > 0 and stats["total_net_output_bytes"] > 0
    commands = client.info("commandstats")
    assert commands["cmdstat_get"]["calls"] == 2
    assert commands["cmdstat_set"]["usec_per_call"] > 0
    assert commands["cmdstat_incrby"]["failed_calls"] == 1
    latencies = client.info("latencystats")["latency_percentiles_usec_set"]
    assert 0 < latencies["p50"] <= latencies["p99.9"]
    keys = client.info("keyspace")["db0"]
    assert (keys["keys"], keys["expires"]) == (1, 1)
    assert 90_000 < keys["avg_ttl"] <= 100_000


def test_reads_in_transactions_and_scripts_are_counted(client):
    client.config_resetstat()
    client.set("a", 1)
    client.pipeline().get("a").get("none").set("b", 2).execute()
    assert client.eval("return redis.call('get', KEYS[1])", 1, "a") == "1"
    stats = client.info("stats")
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == (2, 1)


def test_waiting_for_a_key_is_no_work(client):
    client.config_set("slowlog-log-slower-than", 500_000)
    client.config_resetstat()
    client.slowlog_reset()
    assert client.blpop("none", timeout=1) is None
    assert client.slowlog_len() == 0
    assert client.info("commandstats")["cmdstat_blpop"]["usec"] < 500_000


def test_expired_keys_are_counted(client):
    before = client.info("stats")["expired_keys"]
    client.set("short", 1, px=20)
    wait_until(lambda: client.info("stats")["expired_keys"] == before + 1, "it is counted")


def test_slow_calls_and_latencies(client):
    client.config_set("slowlog-log-slower-than", 0)
    client.slowlog_reset()
    client.set("a", "b")
    assert b"SET a b" in [entry["command"] for entry in client.slowlog_get()]
    client.config_set("slowlog-log-slower-than", 250_000)
    client.slowlog_reset()
    assert client.slowlog_len() == 0
    client.config_set("latency-monitor-threshold", 250)
    client.execute_command("DEBUG", "SLEEP", "0.3")
    assert client.slowlog_get()[0]["duration"] >= 300_000
    assert client.latency_latest()[0][0] == "command"
    assert client.latency_reset() == 1
    client.config_set("latency-monitor-threshold", 0)


def test_memory_and_roles(client):
    client.set("a", "x" * 1000)
    assert 1000 < client.memory_usage("a") < 1300
    assert client.memory_stats()["keys.count"] == 1
    assert client.role()[0] == "master"
    assert client.lastsave()
    assert client.save() is True
    assert sorted(module["name"] for module in client.module_list()) == ["ReJSON", "bf", "search", "vectorset"]
    with pytest.raises(redis.ResponseError, match="piccolo import"):
        client.replicaof("localhost", 6379)
    with pytest.raises(redis.ResponseError, match="piccolo export"):
        client.execute_command("SYNC")


def test_a_pause_holds_up_writes_until_it_is_ended(node):
    client, writer = node.client(), node.client()
    client.client_pause(60_000, all=False)
    assert client.get("a") is None
    write = threading.Thread(target=writer.set, args=("a", 1))
    write.start()
    write.join(0.1)
    assert write.is_alive()
    client.client_unpause()
    write.join(10)
    assert client.get("a") == "1"


def test_a_monitor_sees_all_clients(node):
    client = node.client()
    with node.client().monitor() as monitor:
        client.set("a", "b c")
        seen = iter(monitor.listen())
        command = next(call["command"] for call in seen if call["command"].startswith("SET"))
        assert command == "SET a b c"


def test_shutdown_stops_the_node(node):
    node.client().shutdown()
    assert node.process.wait(30) == 0
    node.start()
