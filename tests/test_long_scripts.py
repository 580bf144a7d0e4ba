"""Scripts that run for long or for ever: `BUSY`, SCRIPT KILL, FUNCTION KILL and FUNCTION STATS."""

import json
from contextlib import ExitStack

import pytest

from support.resp import ReplyError, command
from support.waiting import wait_until
from support.web import fetch, metrics, wait_for_probe
from test_placement import ask

SECONDS = 120
# With two shards, the tag {b} is in shard 0 and {a} in shard 1.
FIRST, SECOND = "{b}", "{a}"
ENDLESS = "while true do end"
WRITES_FOREVER = "redis.call('del', KEYS[1]) for i = 1, 1e15 do redis.call('set', KEYS[1] .. i % 1000, i) end"
# It needs more than its slice.
LONG = "redis.call('incr', KEYS[1]) for i = 1, 1.5e7 do end return redis.call('incr', KEYS[1])"
LIBRARY = f"""#!lua name=spin
redis.register_function('spin', function() {ENDLESS} end)
redis.register_function{{function_name='spin_ro', callback=function() {ENDLESS} end, flags={{'no-writes'}}}}"""
# The load of the machine must not cause an election.
TIMEOUTS = {"cluster__election_ms": 3000, "cluster__patience_ms": 30_000}


def call(node, *words):
    """The reply, which may be an error."""
    with node.connect(SECONDS) as connection:
        connection.send(command(*words))
        return connection.reply()


def code(reply):
    return str(reply).split()[0] if isinstance(reply, ReplyError) else reply


def configure(node, threshold=50):
    assert call(node, "CONFIG", "SET", "script-max-steps", 10**15, "busy-reply-threshold", threshold) == "OK"
    return node


def wait_for_ping(node, expected):
    wait_until(lambda: code(call(node, "PING")) == expected, f"PING returns {expected}", 60)


def wait_for_any_shard(node, is_busy):
    wait_until(lambda: (code(call(node, "FUNCTION", "LIST")) == "BUSY") == is_busy, f"busy is {is_busy}", 60)


def assert_consistent(node):
    ended = ask(node, "verify", "--json")
    assert {shard["result"] for shard in json.loads(ended.stdout)["shards"]} == {"consistent"}, ended


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster(3, cluster__shards=2, **TIMEOUTS).start()
    cluster.wait_until_balanced()
    configure(cluster.nodes[0])
    return cluster


def test_a_new_cluster_answers_busy_by_default_and_shows_it(make_node):
    node = make_node().start()
    call(node, "CONFIG", "SET", "script-max-steps", 10**15)
    with node.connect(SECONDS) as caller:
        caller.send(command("EVAL", ENDLESS, 0))
        wait_until(lambda: node.busy_workers(), "the script runs")
        wait_for_ping(node, "BUSY")
        for words in ("GET key", "SET key 1", "CONFIG SET timeout 1", "ACL SETUSER worker on", "BLPOP queue 0"):
            assert code(call(node, *words.split())) == "BUSY", words
        assert b"redis_version" in call(node, "INFO")
        wait_for_probe(node, "not ready: the node is busy running a script")
        wait_until(lambda: metrics(node)['piccolo_shard_busy{shard="0"}'] == 1, "the metric shows it")
        assert "shard 0 is busy" in ask(node, "status").stdout
        node.wait_for_text("shard 0 is busy")
        assert call(node, "SCRIPT", "KILL") == "OK"
        assert call(node, "GET", "key") is None
        assert "killed by user" in str(caller.reply())
    assert fetch(node, "/readyz").status == 200
    assert code(call(node, "SCRIPT", "KILL")) == "NOTBUSY"
    assert call(node, "ACL", "USERS") == [b"default"]


@pytest.mark.parametrize(
    "words",
    [
        ("EVAL", ENDLESS, 0),
        ("EVAL", "while true do pcall(function() while true do redis.call('ping') end end) end", 0),
        ("EVAL", "string.find(('a'):rep(1000), ('a*'):rep(20) .. 'b')", 0),
        ("EVAL_RO", ENDLESS, 0),
        ("FCALL", "spin", 0),
        ("FCALL_RO", "spin_ro", 1, "key"),
    ],
    ids=["eval", "pcall", "pattern", "eval_ro", "fcall", "fcall_ro"],
)
def test_each_kind_is_killed_by_its_own_command_and_its_pipeline_goes_on(node, words):
    call(configure(node), "FUNCTION", "LOAD", LIBRARY)
    is_function = words[0].startswith("FCALL")
    own, other = ("FUNCTION", "SCRIPT") if is_function else ("SCRIPT", "FUNCTION")
    with node.connect(SECONDS) as caller:
        caller.send(command("INCR", "n") + command(*words) + command("INCR", "n"))
        wait_for_ping(node, "BUSY")
        assert code(call(node, other, "KILL")) == "BUSY"
        stats = call(node, "FUNCTION", "STATS")
        if is_function:
            name, shown = words[1].encode(), [str(word).lower().encode() for word in words]
            assert stats[1][:5] == [b"name", name, b"command", shown, b"duration_ms"]
            assert stats[1][5] >= 50
            assert stats[3] == [b"LUA", [b"libraries_count", 1, b"functions_count", 2]]
        else:
            assert code(stats) == "BUSY"
        assert call(node, own, "KILL") == "OK"
        assert [code(caller.reply()) for _ in range(3)] == [1, "ERR", 2]
    assert call(node, "FUNCTION", "STATS")[1] is None


def test_a_transaction_is_refused_while_busy_and_killed_as_a_whole(node):
    configure(node)
    with node.connect(SECONDS) as caller, node.connect(SECONDS) as early, node.connect(SECONDS) as late:
        early.call("MULTI")
        early.call("INCR", "n")
        for words in ("MULTI",), ("INCR", "n"), ("SCRIPT", "LOAD", "return 1"), ("EVAL", ENDLESS, 0):
            caller.call(*words)
        caller.send(command("EXEC"))
        wait_for_ping(node, "BUSY")
        with pytest.raises(ReplyError, match=r"^EXECABORT .* BUSY"):
            early.call("EXEC")
        for connection in early, late:
            connection.call("MULTI")
            with pytest.raises(ReplyError, match=r"^BUSY "):
                connection.call("INCR", "n")
        with pytest.raises(ReplyError, match=r"^EXECABORT .* BUSY"):
            early.call("EXEC")
        assert call(node, "SCRIPT", "KILL") == "OK"
        assert code(caller.reply()) == "EXECABORT"
        with pytest.raises(ReplyError, match="previous errors"):
            late.call("EXEC")
    assert call(node, "EXISTS", "n") == 0
    assert call(node, "SCRIPT", "EXISTS", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db") == [0]


@pytest.mark.parametrize("scripts", [1, 2])
def test_a_killed_read_only_script_rolls_its_transaction_back(node, scripts):
    with configure(node).connect(SECONDS) as caller:
        for words in ("MULTI",), ("INCR", "n"), *[("EVAL_RO", ENDLESS, 0)] * scripts, ("INCR", "n"):
            caller.call(*words)
        caller.send(command("EXEC"))
        wait_for_ping(node, "BUSY")
        assert call(node, "SCRIPT", "KILL") == "OK"
        assert code(caller.reply()) == "EXECABORT"
    assert call(node, "EXISTS", "n") == 0


def test_a_long_transaction_passes_its_own_watch_and_is_counted_once(node):
    with node.connect(SECONDS) as caller:
        caller.call("WATCH", "absent")
        for words in ("MULTI",), ("RPUSH", "absent", 1), ("LPOP", "absent"), ("EVAL", LONG, 1, "n"):
            caller.call(*words)
        assert caller.call("EXEC") == [1, b"1", 2]
    assert b"cmdstat_incr:calls=2," in call(node, "INFO", "commandstats")


def test_a_transaction_that_is_refused_as_busy_stops_its_pipeline(node):
    with configure(node).connect(SECONDS) as caller, node.connect(SECONDS) as other:
        caller.send(command("EVAL", ENDLESS, 0))
        wait_for_ping(node, "BUSY")
        pipeline = ("MULTI",), ("INCR", "a"), ("EXEC",), ("SCRIPT", "KILL"), ("INCR", "b")
        other.send(b"".join(command(*words) for words in pipeline))
        assert [code(other.reply()) for _ in pipeline] == ["OK", "BUSY", "EXECABORT", "BUSY", "BUSY"]
        assert other.call("SCRIPT", "KILL") == "OK"


def test_busy_ends_with_its_script_on_other_nodes_too(make_cluster):
    cluster = make_cluster(3, **TIMEOUTS).start()
    first, second = cluster.others(configure(cluster.leader()))
    with first.connect(SECONDS) as caller, second.connect(SECONDS) as killer:
        for name in "EVAL", "EVAL_RO":
            caller.send(command(name, ENDLESS, 0))
            for node in first, second:
                wait_for_ping(node, "BUSY")
            assert [killer.call("SCRIPT", "KILL"), killer.call("PING")] == ["OK", "PONG"]
            assert "killed by user" in str(caller.reply())
            replies = [caller.call(*words.split()) for words in ("PING", "MULTI", f"INCR {name}", "EXEC")]
            assert replies == ["PONG", "OK", "QUEUED", [1]]


def test_a_busy_shard_leaves_the_clients_of_others_alone(cluster):
    node = cluster.nodes[0]
    with node.connect(SECONDS) as caller:
        caller.send(command("EVAL", ENDLESS, 1, SECOND))
        wait_for_any_shard(node, True)
        for words in "FUNCTION STATS", "SCRIPT FLUSH":
            assert code(call(node, *words.split())) == "BUSY", words
        client = node.client()
        script, pipeline = client.register_script("return redis.call('incr', KEYS[1])"), client.pipeline()
        script([FIRST], client=pipeline)
        assert (client.ping(), pipeline.execute(), script([FIRST])) == (True, [1], 2)
        assert call(node, "SCRIPT", "KILL") == "OK"
    assert call(node, "EVALSHA", script.sha, 1, SECOND) == 1


def test_a_script_that_has_written_needs_force_and_leaves_no_trace(cluster):
    leader = cluster.leader(1)
    follower, third = cluster.others(leader)
    call(leader, "HSET", SECOND, "field", "value")
    with follower.connect(SECONDS) as caller, third.connect(SECONDS) as blocked:
        blocked.send(command("BLPOP", f"{SECOND}queue", 0))
        wait_until(lambda: b"blocked_clients:1" in call(third, "INFO", "clients"), "the client is blocked")
        caller.send(command("EVAL", WRITES_FOREVER, 1, SECOND))
        for node in cluster.nodes:
            wait_for_any_shard(node, True)
            assert code(call(node, "INCR", f"{SECOND}n")) == "BUSY"
            assert call(node, "SET", FIRST, 1) == "OK"
            assert fetch(node, "/readyz").status == (503 if node is leader else 200)
            cluster.wait_for(lambda status: [it["busy"] for it in status["shards"]] == [False, True], "busy", node=node)
        assert code(call(third, "SCRIPT", "KILL")) == "UNKILLABLE"
        assert code(call(third, "SCRIPT", "KILL", "NOW")) == "ERR"
        assert call(third, "SCRIPT", "KILL", "FORCE") == "OK"
        assert "killed by user" in str(caller.reply())
        assert call(leader, "RPUSH", f"{SECOND}queue", "job") == 1
        assert blocked.reply()[1] == b"job"
    for node in cluster.nodes:
        wait_for_any_shard(node, False)
    assert call(third, "KEYS", f"{SECOND}*") == [SECOND.encode()]
    assert call(third, "HGET", SECOND, "field") == b"value"
    assert_consistent(leader)


def test_scripts_across_shards_and_on_a_follower_are_killed(cluster):
    follower = cluster.others(cluster.leader(1))[0]
    across = f"redis.call('set', KEYS[1], 1) redis.call('set', KEYS[2], 1) {ENDLESS}"
    with follower.connect(SECONDS) as caller:
        caller.call("READONLY")
        for words in ("EVAL", across, 2, FIRST, SECOND), ("EVAL_RO", ENDLESS, 1, SECOND):
            caller.send(command(*words))
            cluster.wait_for(lambda status: any(it["busy"] for it in status["shards"]), "busy", node=follower)
            assert call(follower, "SCRIPT", "KILL", "FORCE") == "OK"
            assert "killed by user" in str(caller.reply())
            cluster.wait_for(lambda status: not any(it["busy"] for it in status["shards"]), "idle", node=follower)
    assert call(follower, "DBSIZE") == 0


@pytest.mark.parametrize("shards", [1, 2])
def test_a_long_script_that_ends_runs_once_and_in_order(make_cluster, shards):
    cluster = make_cluster(3, cluster__shards=shards, **TIMEOUTS).start()
    configure(cluster.nodes[0], threshold=0)
    alone = [("INCR", "n"), ("EVAL", LONG, 1, "n"), ("GET", "n"), ("INCR", "n")]
    queued = [("MULTI",), ("INCR", "n"), ("EVAL", LONG, 1, "n"), ("EXEC",), ("DEL", "n")]
    for node in cluster.leader(), cluster.others(cluster.leader())[0]:
        with node.connect(SECONDS) as caller:
            caller.send(b"".join(command(*words) for words in alone + queued))
            assert [caller.reply() for _ in alone + queued] == [1, 3, b"3", 4, "OK", "QUEUED", "QUEUED", [5, 7], 1]
    # A client that sends and closes is served too.
    with cluster.nodes[0].connect() as caller:
        caller.send(command("EVAL", LONG, 1, "n"))
    wait_until(lambda: call(cluster.nodes[0], "GET", "n") == b"2", "the script has run", SECONDS)
    assert_consistent(cluster.nodes[0])
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    assert call(cluster.nodes[0], "GET", "n") == b"2"


def test_concurrent_long_scripts_each_run_once(node):
    with ExitStack() as stack:
        configure(node, threshold=0)
        callers = [stack.enter_context(node.connect(SECONDS)) for _ in range(8)]
        for caller in callers:
            caller.send(command("EVAL", LONG, 1, "n") + command("INCR", "other"))
        replies = [(caller.reply(), caller.reply()) for caller in callers]
    assert [sorted(each) for each in zip(*replies, strict=True)] == [list(range(2, 17, 2)), list(range(1, 9))]


def test_a_restart_does_not_run_an_endless_script_again(node):
    with configure(node).connect(SECONDS) as caller:
        caller.call("SET", "key", "value")
        caller.send(command("EVAL", WRITES_FOREVER, 1, "key"))
        wait_for_ping(node, "BUSY")
        node.kill()
    node.start()
    assert call(node, "KEYS", "*") == [b"key"]


def is_busy(node):
    return any(value for name, value in metrics(node).items() if name.startswith("piccolo_shard_busy"))


def stop_during(node, caller, *commands, has_begun=is_busy):
    """Stops the node while the last command runs. A node that only outwaits the script closes the connection without a reply."""
    caller.send(b"".join(command(*words) for words in commands))
    wait_until(lambda: has_begun(node), "the script runs", 60)
    with node.connect(SECONDS) as operator:
        operator.send(command("SHUTDOWN", "NOSAVE"))
        replies = [code(caller.reply()) for _ in commands]
    assert node.wait(SECONDS) == 0
    return replies


WRITES_BOTH = f"redis.call('del', KEYS[1]) redis.call('set', KEYS[2], 1) {ENDLESS}"
UNENDING = {
    "eval": [("EVAL", WRITES_FOREVER, 1, FIRST)],
    "eval_ro": [("EVAL_RO", ENDLESS, 1, FIRST)],
    "fcall": [("FCALL", "spin", 1, FIRST)],
    "fcall_ro": [("FCALL_RO", "spin_ro", 1, FIRST)],
    "multi": [("MULTI",), ("DEL", FIRST), ("EVAL", ENDLESS, 1, FIRST), ("EXEC",)],
    "two_keys": [("EVAL", WRITES_BOTH, 2, FIRST, SECOND)],
    "two_keys_in_multi": [("MULTI",), ("DEL", FIRST), ("EVAL", WRITES_BOTH, 2, FIRST, SECOND), ("EXEC",)],
}


@pytest.mark.parametrize("shards", [1, 2])
def test_a_shutdown_ends_an_endless_script_without_effect(make_node, shards):
    node = configure(make_node(cluster__shards=shards).start())
    call(node, "FUNCTION", "LOAD", LIBRARY)
    for acknowledged, (kind, commands) in enumerate(UNENDING.items(), 1):
        with node.connect(SECONDS) as caller:
            assert caller.call("INCR", FIRST) == acknowledged
            assert stop_during(node, caller, *commands)[-1] in ("CLUSTERDOWN", "EXECABORT"), kind
        node.start()
        assert (call(node, "KEYS", "*"), int(call(node, "GET", FIRST))) == ([FIRST.encode()], acknowledged), kind


def test_a_shutdown_ends_a_script_that_keeps_changing_shards(make_node):
    node = configure(make_node(cluster__shards=2).start(), threshold=600_000)
    # Each key depends on the last reply, so the shards cannot run ahead.
    script = "local n = 0 while true do n = redis.call('incrby', KEYS[n % 2 + 1] .. n, n + 1) end"
    with node.connect(SECONDS) as caller, node.connect(SECONDS) as operator:
        caller.send(command("EVAL", script, 2, FIRST, SECOND))
        wait_until(lambda: b"cmd=eval" in operator.call("CLIENT", "LIST"), "the script has arrived")
        operator.send(command("SHUTDOWN", "NOSAVE"))
        assert code(caller.reply()) == "CLUSTERDOWN"
    assert node.wait(SECONDS) == 0
    assert call(node.start(), "DBSIZE") == 0


@pytest.mark.parametrize(
    ("kind", "has_begun"),
    [("eval", is_busy), ("eval_ro", is_busy), ("eval", lambda node: node.busy_workers())],
    ids=["trial", "read", "first_slice"],
)
def test_a_stopping_leader_does_not_pass_the_script_of_its_own_client_on(make_cluster, kind, has_begun):
    cluster = make_cluster(3, **TIMEOUTS).start()
    leader = configure(cluster.leader())
    with leader.connect(SECONDS) as caller:
        caller.call("INCR", FIRST)
        assert stop_during(leader, caller, *UNENDING[kind], has_begun=has_begun) == ["CLUSTERDOWN"]
    assert call(cluster.others(leader)[0], "INCR", FIRST) == 2


def test_a_stopping_leader_passes_the_script_of_another_nodes_client_on(make_cluster):
    cluster = make_cluster(3, **TIMEOUTS).start()
    leader = configure(cluster.leader())
    others = cluster.others(leader)
    with others[0].connect(SECONDS) as caller:
        caller.send(command(*UNENDING["eval"][0]))
        wait_until(lambda: is_busy(leader), "the script runs", 60)
        assert leader.stop() == 0
        wait_until(lambda: any(is_busy(node) and node.busy_workers() for node in others), "the next leader runs it", 60)


def test_a_new_leader_takes_over_a_script_that_can_still_be_killed(cluster):
    old = cluster.leader(1)
    new, other = cluster.others(old)
    with other.connect(SECONDS) as caller:
        caller.send(command("EVAL", WRITES_FOREVER, 1, SECOND))
        wait_for_any_shard(old, True)
        assert ask(other, "shard", "lead", 1, cluster.name(new)).returncode == 0
        wait_for_probe(new, "busy")
        assert call(old, "SCRIPT", "KILL", "FORCE") == "OK"
        assert "killed by user" in str(caller.reply())
    assert call(old, "DBSIZE") == 0
    assert_consistent(old)


def test_the_retries_of_a_client_that_gave_up_do_not_run(make_cluster):
    cluster = make_cluster(3, **TIMEOUTS).start()
    # Other clients wait, as in an upgraded cluster.
    follower = configure(cluster.others(cluster.leader())[0], threshold=0)
    with ExitStack() as stack:
        for _ in range(6):
            caller = stack.enter_context(follower.connect(0.3))
            with pytest.raises(TimeoutError):
                caller.call("EVAL", ENDLESS, 0)
            # The first call would not run either if its client left during its first slice.
            cluster.wait_for(lambda status: status["shards"][0]["busy"], "the script runs", 60)
            caller.socket.close()
    assert call(follower, "SCRIPT", "KILL") == "OK"
    assert call(follower, "INCR", "n") == 1
    wait_until(lambda: b"connected_clients:1\r" in call(follower, "INFO", "clients"), "all retries have ended", 60)
    assert code(call(follower, "SCRIPT", "KILL")) == "NOTBUSY"
