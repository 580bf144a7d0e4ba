"""A glob pattern that takes too long to match gives an error or a disconnect, never a shorter result."""

import pytest

from support.node import binary
from support.resp import ReplyError

NAME = "a" * 40_000 + "b"
PATTERN = "*[" + "b-b" * 2500 + "]"
"""It matches `NAME`, after more steps than a match may take."""
COUNT_KEYS = "return redis.call('set', 'count', #redis.call('keys', ARGV[1]))"


@pytest.mark.parametrize(
    "write, read",
    [
        (("SET", NAME, 1), ("KEYS", PATTERN)),
        (("SET", NAME, 1), ("SCAN", 0, "MATCH", PATTERN, "COUNT", 100)),
        (("SET", NAME, 1), ("EVAL", COUNT_KEYS, 0, PATTERN)),
        (("HSET", "k", NAME, 1), ("HSCAN", "k", 0, "MATCH", PATTERN)),
        (("SADD", "k", NAME), ("SSCAN", "k", 0, "MATCH", PATTERN)),
        (("ZADD", "k", 1, NAME), ("ZSCAN", "k", 0, "MATCH", PATTERN)),
        (
            ("FUNCTION", "LOAD", f"#!lua name={NAME}\nredis.register_function('f', function() end)"),
            ("FUNCTION", "LIST", "LIBRARYNAME", PATTERN),
        ),
    ],
    ids=lambda words: words[0],
)
def test_a_command_fails_rather_than_leave_a_name_out(make_node, write, read):
    with make_node(cluster__shards=2).start().connect(timeout=60) as connection:
        connection.call("CONFIG", "SET", "request-max-steps", 100_000_000)
        connection.call(*write)
        with pytest.raises(ReplyError, match="takes too long" if read[0] == "FUNCTION" else "request-max-steps"):
            connection.call(*read)


def test_a_subscriber_is_disconnected_rather_than_miss_a_message(node):
    with node.connect(timeout=60) as admin, node.connect(timeout=60) as exact, node.connect(timeout=60) as matching:
        exact.call("SUBSCRIBE", NAME)
        matching.call("PSUBSCRIBE", PATTERN)
        assert admin.call("PUBLISH", NAME, "news") == 1
        assert exact.reply() == [b"message", NAME.encode(), b"news"]
        with pytest.raises(ReplyError, match="takes too long"):
            admin.call("PUBSUB", "CHANNELS", PATTERN)
        assert matching.closed() == b""


def test_a_script_of_format_4_is_replayed_with_its_shorter_result(make_node, released):
    node = make_node()
    node.program = released(4)
    with node.start().connect(timeout=60) as connection:
        connection.call("SET", NAME, 1)
        connection.call("EVAL", COUNT_KEYS, 0, PATTERN)
    node.kill()
    node.program = binary()
    assert node.start().client().get("count") == "0"
