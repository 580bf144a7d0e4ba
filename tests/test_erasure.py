"""After BGREWRITEAOF, no file of any node holds a deleted value."""

import struct

import pytest

from support.archive import EACH_SECOND, Archive, wait_for_point
from support.erasure import holders, rewrite
from support.resp import ReplyError
from support.tiering import COLD, check, fill, pipelined, segments, value
from support.waiting import wait_until

SECRET = b"a-personal-detail"
VECTOR = struct.pack("<4f", 0.5, -0.5, 0.5, -0.5)
"""It has the length 1, so a set stores these very bytes."""
PADDING = b"." * 300


def run_all(node, calls):
    for reply in pipelined(node, calls):
        assert not isinstance(reply, ReplyError), reply


def assert_erases(node, nodes, *contents):
    assert all(holders([each], content) for each in nodes for content in contents)
    info = rewrite(node.client())
    assert [path for content in contents for path in holders(nodes, content)] == []
    assert info["aof_last_bgrewrite_status"] == "ok"


WRITES = [
    ("SET", "deleted", SECRET + PADDING),
    ("SET", "overwritten", SECRET + PADDING),
    ("SET", "expired", SECRET + PADDING),
    ("SET", SECRET, "in the key"),
    ("SET", "{a}taken", SECRET),
    ("HSET", "hash", "kept", PADDING, "deleted", SECRET),
    ("HSET", "expiring", "kept", PADDING, "expired", SECRET),
    ("SADD", "set", PADDING, SECRET),
    ("ZADD", "sorted", 1, PADDING, 2, SECRET),
    ("RPUSH", "list", SECRET, *[PADDING] * 100, SECRET + b"!", *[PADDING] * 100),
    *[("XADD", "stream", f"{at}-0", "field", SECRET if at in (1, 30) else PADDING) for at in range(1, 60)],
    ("JSON.SET", "json", "$", b'{"kept":"%s","deleted":"%s"}' % (PADDING, SECRET)),
    *[("VADD", "vectors", "VALUES", 4, at, 1, 2, 3, at, "NOQUANT") for at in range(40)],
    ("VADD", "vectors", "FP32", VECTOR, SECRET, "NOQUANT"),
]
DELETIONS = [
    ("DEL", "deleted", SECRET),
    ("SET", "overwritten", "new"),
    ("PEXPIRE", "expired", 1),
    ("HDEL", "hash", "deleted"),
    ("HPEXPIRE", "expiring", 1, "FIELDS", 1, "expired"),
    ("SREM", "set", SECRET),
    ("ZREM", "sorted", SECRET),
    ("LPOP", "list"),
    ("LREM", "list", 0, SECRET + b"!"),
    ("XDEL", "stream", "1-0", "30-0"),
    ("JSON.DEL", "json", "$.deleted"),
    ("VREM", "vectors", SECRET),
    # Shards keep the replies of such a transaction for a while.
    *[("MULTI",), ("GETDEL", "{a}taken"), ("INCR", "{b}count"), ("INCR", "{c}count"), ("EXEC",)],
]


def check_survivors(node):
    check(node, range(20))
    reads = [("LLEN", "list"), ("XLEN", "stream"), ("VCARD", "vectors"), ("HGET", "hash", "kept")]
    assert list(pipelined(node, reads)) == [200, 57, 40, PADDING]
    (nearest,) = pipelined(node, [("VSIM", "vectors", "ELE", 7, "COUNT", 100)])
    assert len(nearest) == 40


@pytest.mark.parametrize("size, env", [(1, {}), (3, COLD)], ids=["one node", "three tiered nodes"])
def test_no_file_keeps_a_deleted_value_of_any_type(make_cluster, size, env):
    cluster = make_cluster(size, cluster__shards=2)
    for node in cluster.nodes:
        node.spawn(**env)
    cluster.wait_until_ok()
    first = cluster.nodes[0]
    run_all(first, WRITES)
    fill(first, range(20))
    for node in cluster.nodes if env else []:
        wait_until(lambda node=node: set(holders([node], SECRET)) & set(segments(node)), "a secret has spilled")
    first.client().save()
    run_all(first, DELETIONS)
    assert_erases(cluster.nodes[-1], cluster.nodes, SECRET, VECTOR)
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.spawn(**env)
    cluster.wait_until_ok()
    check_survivors(first)


def test_log_files_that_are_kept_for_reuse_are_erased(make_node):
    node = make_node(storage__segment_size="1MiB", storage__fsync="never").start()
    client = node.client()
    for _ in range(3):
        run_all(node, [("SET", "key", SECRET * 4000)] * 60)
        client.save()
    wait_until(lambda: list(node.data.rglob("parked-*")), "a file waits for reuse")
    client.delete("key")
    assert_erases(node, [node], SECRET)
    assert client.info("persistence")["aof_rewrites"] == 1
    client.set("later", 1)
    node.kill()
    assert node.start().client().keys() == ["later"]


def test_the_backup_gets_the_log_before_it_is_erased(make_node, node, tmp_path):
    archive = Archive(tmp_path / "archive")
    source = make_node(**archive.settings, **EACH_SECOND, storage__fsync="everysec").start()
    source.client().set("key", SECRET)
    wait_for_point(source)
    run_all(source, [("DEL", "key"), ("SET", "later", value(0))])
    assert_erases(source, [source], SECRET)
    archive.restore(node)
    assert node.client().keys() == ["later"]


def test_it_fails_while_a_node_may_keep_the_value(make_cluster):
    cluster = make_cluster(3, cluster__shards=1).start()
    cluster.wait_until_ok()
    asked = cluster.leader()
    down, other = cluster.others(asked)
    asked.client().set("key", SECRET)
    cluster.wait_until_caught_up()
    down.kill()
    asked.client().delete("key")
    info = rewrite(asked.client())
    assert (info["aof_last_bgrewrite_status"], info["rdb_last_bgsave_status"]) == ("err", "ok")
    assert f"node {cluster.name(down)}: it cannot be reached" in str(asked.wait_for_text("deleted data may be left"))
    assert holders([asked, other], SECRET) == []

    down.start()
    cluster.wait_until_ok()
    (kept := other.data / "set-aside").mkdir()
    (kept / "old.snap").write_bytes(SECRET)
    assert rewrite(asked.client())["aof_last_bgrewrite_status"] == "err"
    assert holders(cluster.nodes, SECRET) == [kept / "old.snap"]
    (kept / "old.snap").unlink()
    info = rewrite(asked.client())
    assert (info["aof_last_bgrewrite_status"], info["aof_rewrites"]) == ("ok", 1)
