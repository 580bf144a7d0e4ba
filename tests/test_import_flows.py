"""Batches of `PICCOLO IMPORT` in which data flows between shards, with commands that only some sources send."""

import shlex

import pytest
from redis.exceptions import ResponseError

from support.waiting import wait_until

# With this many names, some pairs are in different shards and some in the same.
PAIRS = [(f"from:{number}", f"to:{number}") for number in range(12)]


class Batches:
    def __init__(self, node):
        self.client, self.raw, self.sequence = node.client(), node.client(decode_responses=False), 0
        self.raw.execute_command("PICCOLO", "IMPORT", "test", "CLAIM", "token")

    def send(self, *lines, options="-", token="token", again=False):
        """Runs the lines for each pair, and returns how often the shards have refused each kind of command."""
        calls = [shlex.split(line.format(a=a, b=b)) for a, b in PAIRS for line in lines]
        encoded = [b"\0" + b"".join(bytes([len(word)]) + word.encode() for word in call) for call in calls]
        self.sequence += not again
        head = ["PICCOLO", "IMPORT", "test", "APPLY", token, self.sequence - 1, self.sequence, options, "position"]
        refused = {}
        for shard in self.raw.execute_command(*head, *encoded):
            for reason, count, _ in shard[5]:
                name = reason.split()[0].decode()
                refused[name] = refused.get(name, 0) + count
        return refused


@pytest.fixture
def sharded(make_node):
    return make_node(cluster__shards=4).start()


def test_keys_that_predate_the_import_are_not_read(sharded):
    client = sharded.client()
    for a, b in PAIRS:
        client.rpush(a, "older")
        client.sadd(f"set:{a}", "older")
        client.set(f"free:{b}", "older")
    lines = ["RPUSH {a} x", "LMOVE {a} {b} LEFT RIGHT", "SADD new:{a} y", "SUNIONSTORE union:{b} new:{a} set:{a}"]
    assert Batches(sharded).send(*lines, "SET text:{a} z", "RENAMENX text:{a} free:{b}", options="rm") == {}
    for a, b in PAIRS:
        assert (client.exists(a), client.lrange(b, 0, -1)) == (0, ["x"])
        assert (client.smembers(f"union:{b}"), client.smembers(f"set:{a}")) == ({"y"}, {"older"})
        assert client.get(f"free:{b}") == "z"


def test_an_older_key_that_has_expired_is_not_read_either(sharded):
    batches = Batches(sharded)
    # Expired keys are kept while an import runs.
    batches.send("SET first 1")
    for a, _ in PAIRS:
        batches.client.pipeline().rpush(a, "older").pexpire(a, 50).execute()
    wait_until(lambda: not batches.client.exists(*(a for a, _ in PAIRS)), "they have expired")
    assert batches.send("RPUSH {a} x", "LMOVE {a} {b} LEFT RIGHT", options="rm") == {}
    assert [batches.client.lrange(b, 0, -1) for _, b in PAIRS] == [["x"]] * len(PAIRS)


@pytest.mark.quick
def test_a_repeated_or_fenced_batch_changes_nothing(sharded):
    batches, move = Batches(sharded), "LMOVE {a} {b} LEFT RIGHT"
    batches.send("RPUSH {a} x y")
    assert batches.send(move) == batches.send(move, again=True) == {}
    with pytest.raises(ResponseError, match="FENCED"):
        batches.send(move, token="older")
    for a, b in PAIRS:
        assert (batches.client.lrange(a, 0, -1), batches.client.lrange(b, 0, -1)) == (["y"], ["x"])


def test_a_renamed_value_has_the_writes_and_times_of_its_batch(sharded):
    batches, years = Batches(sharded), 40 * 365 * 86_400
    client, now = batches.client, sharded.client().time()[0] * 1000
    stream = ["XADD s:{a} MAXLEN = 5 LIMIT 10 1-1 f v", "XGROUP CREATE s:{a} g 0", f"XCLAIM s:{{a}} g c 0 1-1 TIME {now} FORCE"]
    assert batches.send(f"SET {{a}} v EX {years}", "RENAME {a} {b}", *stream, "RENAME s:{a} s:{b}") == {}
    for _, b in PAIRS:
        assert years - 600 < client.ttl(b) <= years
        [pending] = client.xpending_range(f"s:{b}", "g", "-", "+", 10)
        assert pending["message_id"] == "1-1" and pending["time_since_delivered"] < 600_000


def test_sort_reads_the_keys_of_its_patterns_on_all_shards(sharded):
    batches = Batches(sharded)
    batches.send("RPUSH {{tag}}list {a}", "SET value:{a} {b}")
    assert batches.send("SORT {{tag}}list BY nosort GET value:* STORE {{tag}}result") == {}
    assert batches.client.lrange("{tag}result", 0, -1) == [b for _, b in PAIRS]


def test_a_failing_command_is_counted_once(sharded):
    refused = Batches(sharded).send("SET {a} text", "RENAME {a} {b}", "INCR {b}", "LMOVE {b} {a} LEFT LEFT")
    assert refused == {"INCR": len(PAIRS), "LMOVE": len(PAIRS)}
