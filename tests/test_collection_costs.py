"""The cost of scripts, libraries, users and error counts does not grow with their number."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from support.resp import command
from support.sizes import FULL

BATCH = 500
MANY = 10_000


def run(node, commands):
    """Pipelines the commands. Returns their replies and the CPU seconds that the node has used for them."""
    replies, before = [], node.cpu_seconds()
    with node.connect(timeout=120) as connection:
        for start in range(0, len(commands), BATCH):
            batch = commands[start : start + BATCH]
            connection.send(b"".join(command(*words) for words in batch))
            replies += [connection.reply() for _ in batch]
    return replies, node.cpu_seconds() - before


def test_a_new_script_costs_the_same_beside_many_loaded_ones(node):
    def evaluate(numbers):
        replies, seconds = run(node, [("EVAL", f"return {number}", 0) for number in numbers])
        assert replies == list(numbers)
        return seconds

    alone = evaluate(range(5000))
    run(node, [("SCRIPT", "LOAD", f"return 'loaded {number}'") for number in range(50_000)])
    assert evaluate(range(5000, 10_000)) < 3 * alone + 0.2
    assert node.client().info("memory")["number_of_cached_scripts"] == 50_500


def test_error_codes_that_scripts_make_up_are_limited(node):
    client = node.client()
    # The client's handshake can cause errors.
    client.config_resetstat()
    fail = "return redis.error_reply(ARGV[1] .. ' failed')"
    codes = ["X" * 1000, *(f"CODE{number}" for number in range(5000)), "CODE0"]
    run(node, [*(("EVAL", fail, 0, code) for code in codes), ("EVALSHA", "0" * 40, 0)])
    counts = {name.removeprefix("errorstat_"): field["count"] for name, field in client.info("errorstats").items()}
    expected = {f"CODE{number}": 1 for number in range(128)}
    assert counts == expected | {"CODE0": 2, "ERR": 1, "NOSCRIPT": 1, "ERRORSTATS_OVERFLOW": 5000 - 128}
    assert client.info("stats")["total_error_replies"] == len(codes) + 1
    client.config_resetstat()
    run(node, [("EVAL", fail, 0, f"OTHER{number}") for number in range(128)])
    assert client.info("errorstats") == {f"errorstat_OTHER{number}": {"count": 1} for number in range(128)}


def test_restoring_libraries_costs_no_more_than_loading_them(node):
    source = "#!lua name=library{0}\nredis.register_function('function{0}', function() return {0} end)"
    _, loading = run(node, [("FUNCTION", "LOAD", source.format(number)) for number in range(1000)])
    (payload, _), _ = run(node, [("FUNCTION", "DUMP"), ("FUNCTION", "FLUSH")])
    replies, restoring = run(node, [("FUNCTION", "RESTORE", payload), ("FCALL", "function999", 0)])
    assert replies == ["OK", 999]
    assert restoring < 3 * loading + 0.2


def test_a_change_of_settings_does_not_parse_the_users_again(node):
    def change():
        replies, seconds = run(node, [("CONFIG", "SET", "timeout", 1000 + number) for number in range(200)])
        assert set(replies) == {"OK"}
        return seconds

    alone = change()
    replies, _ = run(node, [("ACL", "SETUSER", f"user{number}", "on", "+@all", "-@admin") for number in range(200)])
    assert set(replies) == {"OK"}
    assert change() < 3 * alone + 0.3


def library(name):
    return f"#!lua name=library{name}\nredis.register_function('function{name}', function() return '{name}' end)"


@pytest.mark.parametrize("shards", [1, 3] if FULL else [1])
def test_a_change_of_one_library_costs_the_same_beside_many(make_node, shards):
    node = make_node(**{"cluster.shards": shards, "storage.fsync": "never"}).start()

    def change():
        calls = []
        for name in (f"_{number}" for number in range(300)):
            call = ("FCALL", f"function{name}", 1, name)
            calls += [("FUNCTION", "LOAD", library(name)), call, ("FUNCTION", "LOAD", "REPLACE", library(name)), call]
            calls += [("FUNCTION", "DELETE", f"library{name}"), call]
        replies, seconds = run(node, calls)
        assert replies[3::6] == [f"_{number}".encode() for number in range(300)]
        assert all("Function not found" in str(reply) for reply in replies[5::6])
        return seconds

    alone = change()
    run(node, [("FUNCTION", "LOAD", library(number)) for number in range(MANY)])
    assert node.client().info("memory")["number_of_libraries"] == MANY
    assert change() < 3 * alone + 0.3


@pytest.mark.parametrize(("size", "users", "pattern_bytes"), [(1, MANY if FULL else 3000, 5), (3, 1000, 900)])
def test_adding_a_user_or_changing_a_setting_costs_the_same_beside_many_users(make_cluster, size, users, pattern_bytes):
    few, many = (make_cluster(size, **{"cluster.shards": size}).start() for _ in range(2))
    pattern = "~" + "x" * pattern_bytes
    replies, _ = run(many.nodes[-1], [("ACL", "SETUSER", f"user{number}", "on", pattern) for number in range(users)])
    assert set(replies) == {"OK"}
    assert all(len(each.client().acl_users()) == users + 1 for each in many.nodes)

    def change(cluster, numbers):
        calls = []
        for number in numbers:
            calls += [("ACL", "SETUSER", f"user{number}x", "on"), ("CONFIG", "SET", "maxmemory-samples", 1 + number % 2)]
        before = sum(each.cpu_seconds() for each in cluster.nodes)
        assert run(cluster.nodes[-1], calls)[0] == ["OK"] * len(calls)
        return sum(each.cpu_seconds() for each in cluster.nodes) - before

    # The clusters take turns, because the machine's load changes the CPU time of the same work.
    alone = beside = 0
    for first in range(0, 150, 30):
        alone += change(few, range(first, first + 30))
        beside += change(many, range(first, first + 30))
    assert beside < 3 * alone + 0.3
    assert run(many.nodes[-1], [("ACL", "DELUSER", *(f"user{number}x" for number in range(150)))])[0] == [150]


def test_users_beyond_the_limit_are_refused(node):
    replies, _ = run(node, [("ACL", "SETUSER", f"user{number}", "~" + "x" * 100_000) for number in range(11)])
    assert replies[:10] == ["OK"] * 10
    assert "would exceed 1 MiB, including ACL users" in str(replies[10])
    assert run(node, [("ACL", "DELUSER", "user0"), ("ACL", "SETUSER", "user10", "~" + "x" * 100_000)])[0] == [1, "OK"]


def test_concurrent_changes_of_users_all_take_effect(make_cluster):
    cluster = make_cluster(3).start()

    def change(client):
        calls = [("ACL", "SETUSER", f"user{client}.{number}", "on") for number in range(60)]
        return run(cluster.nodes[client % 3], [*calls, ("ACL", "SETUSER", "shared", f"~{client}")])[0]

    with ThreadPoolExecutor(24) as pool:
        assert {str(reply) for replies in pool.map(change, range(24)) for reply in replies} == {"OK"}
    for node in cluster.nodes:
        assert len(node.client().acl_users()) == 24 * 60 + 2
        assert len(node.client().acl_getuser("shared")["keys"]) == 24
