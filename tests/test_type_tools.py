"""JSON documents, arrays and Bloom filters in imports, exports, introspection and clusters of two versions."""

import json
import os

import pytest

from support.importing import Follower, imports, url
from support.node import run
from support.resp import ReplyError, command
from support.value_types import ARRAYS, MODULES, RECORDED, connect, content, start_aof, write
from support.waiting import wait_until
from support.web import metrics, result
from test_dumps import address
from test_upgrade import NEW, switch, wait_for_current_format
from test_verify import verify

EXPECTED = json.loads((RECORDED / "content.json").read_text())
ONLY_CLASSIC = {"plain": EXPECTED["plain"]}
COUNTS = {
    "values of the module type MBbloom--": 2,
    "values of the module type ReJSON-RL": 5,
    "values of the type array": 3,
}
# CI has no modules, and relies on the recorded files.
SERVERS = ["redis-8.8", *(["modules"] if os.environ.get("PICCOLO_ORACLE_MODULES") else [])]


@pytest.fixture
def target(make_node):
    return make_node(cluster__shards=4).start()


@pytest.fixture
def follow(request, tmp_path):
    def start(source, node, *options):
        follower = Follower(tmp_path / "follow.log", url(source), [node], *options)
        request.addfinalizer(follower.kill)
        return follower.wait_for("caught up")

    return start


def export(node, path, *options, code=0):
    done = run("export", path, "--replace", "--json", "--address", address(node), *options, cwd=path.parent)
    assert done.returncode == code, done
    return json.loads(done.stdout)


def losses(report):
    return {each["reason"]: each["count"] for each in report["not_taken"]}


def not_imported(source, node, *options, **more):
    return losses(json.loads(imports(source, node, "--json", *options, code=3, **more).splitlines()[0]))


@pytest.mark.quick
@pytest.mark.parametrize("name", ["dump.rdb", "appendonlydir"])
def test_files_of_a_redis_with_modules_import_equal(target, name):
    imports(RECORDED / name, target)
    assert content(target) == EXPECTED
    assert "are equal" in imports(RECORDED / "dump.rdb", target, "--verify")
    write(target, ["JSON.SET doc $.id 9007199254740992", "ARSEEK ring 0", "BF.ADD fixed other"])
    assert "different values: 3" in imports(RECORDED / "dump.rdb", target, "--verify", code=3)


@pytest.mark.quick
@pytest.mark.parametrize("options", [[], ["--no-snapshot"]], ids=["snapshot", "scan"])
def test_an_export_keeps_the_types_or_lists_their_keys(target, tmp_path, options):
    path = tmp_path / "export.rdb"
    for flavor, keeps in {"piccolo": True, "redis-8": True, "redis-7": False, "valkey-9": False}.items():
        imports(RECORDED / "dump.rdb", target)
        report = export(target, path, "--flavor", flavor, *options, code=0 if keeps else 3)
        dropped = {f"{reason} (the keys are left out)": count for reason, count in COUNTS.items() if not keeps}
        assert (losses(report), report["keys"]) == (dropped, len(EXPECTED) if keeps else 1)
        target.client().flushall()
        imports(path, target)
        assert content(target) == (EXPECTED if keeps else ONLY_CLASSIC)


@pytest.mark.quick
def test_only_items_that_the_source_has_added_count_as_lost(node):
    """Redis also replicates the calls that a full filter refuses. The second layer of `huge` exceeds our limit."""
    lines = ["BF.RESERVE full 0.001 1 NONSCALING", "BF.MADD full a b", "BF.ADD full c"]
    lines += ["BF.RESERVE huge 1e-300 100 EXPANSION 32768", "BF.MADD huge " + " ".join(map(str, range(101)))]
    aof = b"".join(command(*line.split()) for line in lines)
    report = json.loads(imports("-", node, "--json", stdin=aof, code=3).splitlines()[0])
    assert [each["examples"] for each in report["not_taken"]] == [["huge"]]


@pytest.mark.quick
def test_a_rescue_and_a_stopped_node_yield_the_types(target, node):
    imports(RECORDED / "appendonlydir", target)
    imports(address(target), node, "--rescue")
    assert content(node) == EXPECTED
    node.client().flushall()
    target.kill()
    imports(target.data, node)
    assert content(node) == EXPECTED


@pytest.mark.parametrize("way", ["file", "live", "aof", "follow"])
@pytest.mark.parametrize("version", SERVERS)
def test_data_moves_from_redis_and_back_unchanged(make_redis, target, follow, tmp_path, version, way):
    source = make_redis("--repl-diskless-sync-delay", "0", version=version)
    before, after = MODULES if version == "modules" else ARRAYS
    write(source, before)
    follower = way == "follow" and follow(source, target)
    aof = way == "aof" and start_aof(source)
    write(source, after)
    if follower:
        follower.stop()
    else:
        imports({"file": source.save(), "live": url(source), "aof": aof}[way], target)
    assert content(target) == content(source)
    assert "are equal" in imports(url(source), target, "--verify")
    for flavor in "piccolo", "redis-8":
        export(target, tmp_path / "dump.rdb", "--flavor", flavor)
        assert content(make_redis("--dir", tmp_path, version=version)) == content(source)


def test_large_values_are_restored_in_pieces(node, target, tmp_path):
    """Each exceeds 16 MiB. A command after the RDB data makes the file an AOF, which is loaded in another way."""
    path, element = tmp_path / "export.rdb", "x" * (64 << 10)
    with connect(node) as connection:
        connection.call("ARINSERT", "array", *[element] * 270)
        connection.call("JSON.SET", "doc", "$", json.dumps([element] * 270))
    write(node, ["BF.RESERVE filter 0.001 10000000", "BF.MADD filter item1 item7", "EXPIRE filter 9000"])
    expected = content(node)
    export(node, path)
    assert "warning" not in imports(path, target)
    assert content(target) == expected
    assert {"cmdstat_armset", "cmdstat_bf.loadchunk"} <= target.client().info("commandstats").keys()
    target.client().flushall()
    imports("-", target, stdin=path.read_bytes() + command("DEL", "none"))
    assert content(target) == expected


@pytest.mark.quick
def test_clients_find_the_modules_and_their_commands(node):
    with connect(node) as connection:
        call = connection.call
        modules = call("HELLO", 3)["modules"]
        assert modules == call("MODULE", "LIST")
        versions = {"ReJSON": 80800, "bf": 80800, "vectorset": 1, "search": 80800}
        names = list(versions)
        assert modules == [{"name": name.encode(), "ver": versions[name], "path": b"", "args": []} for name in names]
        assert [each["name"] for each in node.client().info("modules")["modules"]] == names
        for module, pattern in ("rejson", "json.*"), ("bf", "bf.*"), ("vectorset", "v*"), ("search", "ft.*"):
            names = call("COMMAND", "LIST", "FILTERBY", "MODULE", module)
            assert len(names) > 10
            assert names == call("COMMAND", "LIST", "FILTERBY", "PATTERN", pattern)
        docs = call("COMMAND", "DOCS", "json.get", "bf.add", "arget")
        assert [doc.get("module") for doc in docs.values()] == [b"ReJSON", b"bf", None]


@pytest.mark.quick
def test_http_returns_a_deep_document_and_counts_its_commands(node):
    assert result(node, "/json.set/doc/$", b"[" * 127 + b"]" * 127) == "OK"
    assert json.dumps(result(node, "/json.resp/doc")).count('["["') == 127
    assert metrics(node)['redis_commands_total{cmd="json.resp"}'] == 1


@pytest.fixture
def mixed(make_cluster, released, request):
    """A cluster in format 3. Its first node runs that release."""
    cluster = make_cluster(getattr(request, "param", 2), cluster__shards=4)
    cluster.nodes[0].program = released(3)
    cluster.start()
    cluster.wait_for(lambda status: status["cluster"]["format"] == 3, "format 3 is in use", node=cluster.nodes[1])
    return cluster


def upgrade(cluster):
    switch(cluster, cluster.nodes[0], NEW)
    wait_for_current_format(cluster)


def test_an_old_node_gets_no_rule_or_setting_that_it_cannot_read(mixed):
    def rules(connection):
        categories = [b"@" + name for name in connection.call("ACL", "CAT")]
        return {b"+" + name for name in categories + connection.call("COMMAND", "LIST")}

    events = "notify-keyspace-events"
    with connect(mixed.nodes[0]) as old, connect(mixed.nodes[1]) as new:
        newer = rules(new) - rules(old)
        assert newer > {b"+@json", b"+@array", b"+@bloom", b"+json.set", b"+arset"}
        new.call("ACL", "SETUSER", "app", *rules(old))
        new.call("ACL", "DELUSER", "app")
        refused = [("ACL", "SETUSER", "app", rule) for rule in [*newer, "(~a -@JSON)", "+arget|key"]]
        refused.append(("CONFIG", "SET", events, "Ka"))
        for words in refused:
            with pytest.raises(ReplyError, match="upgrade all nodes first"):
                new.call(*words)
        for letters in b"AK", b"g$lshzxetdK":
            new.call("CONFIG", "SET", events, letters)
            assert new.call("CONFIG", "GET", events)[1] == letters
        assert new.call("MODULE", "LIST") == new.call("HELLO")[-1] == []
        assert new.call("COMMAND", "LIST", "FILTERBY", "MODULE", "ReJSON") == []
        assert b"module:" not in new.call("INFO", "modules")
        upgrade(mixed)
        wait_until(lambda: new.call("MODULE", "LIST"), "the modules are listed")
        for words in refused:
            assert new.call(*words) == "OK"


def test_imports_skip_the_types_until_all_nodes_have_them(mixed, make_redis, follow):
    old, new = mixed.nodes
    source = make_redis("--repl-diskless-sync-delay", "0", version="redis-8.8")
    write(source, ARRAYS[0])
    reports = []
    for node in old, new:
        assert not_imported(RECORDED / "dump.rdb", node) == COUNTS
        assert not_imported(url(source), node) == {"values of the type array": 2}
        reports.append(not_imported(RECORDED / "appendonlydir", node, "--flush"))
        assert content(node) == ONLY_CLASSIC
    assert reports[0] == reports[1]
    assert reports[0]["JSON.MSET commands (not supported)"] == 1
    # To an old node the command is unknown, so no node may refuse its batch for lack of memory.
    new.client().config_set("maxmemory", 1)
    unknown = command("ARSET", "plain", 0, "x")
    assert not_imported("-", new, "--replace", stdin=unknown) == {"ARSET commands (not supported)": 1}
    new.client().config_set("maxmemory", 0)
    assert verify(new) == (0, ["consistent"] * 4)
    assert "values of the type array: 2" in follow(source, new, "--flush").stop(code=3)
    upgrade(mixed)
    assert "more value types" in follow(source, new).stop()
    assert content(new) == content(source)


@pytest.mark.parametrize("mixed", [3], indirect=True)
def test_a_script_across_shards_stores_no_type_that_an_old_node_lacks(mixed, node):
    old, new, _ = mixed.nodes
    assert run("node", "drain", mixed.name(old), "--address", address(new), cwd=new.folder).returncode == 0
    script = "redis.call('set', 'a', 1) redis.call('set', 'b', 1) return redis.call(unpack(ARGV))"
    with connect(node) as current, connect(new) as connection:
        current.call("ARSET", "c", 0, "x")
        for words, error in (
            (["ARSET", "c", 0, "x"], "Unknown"),
            (["RESTORE", "c", 0, current.call("DUMP", "c")], "Bad data"),
        ):
            with pytest.raises(ReplyError, match=error):
                connection.call("EVAL", script, 2, "a", "b", *words)
        with pytest.raises(ReplyError, match="uses format 3"):
            connection.call("ARSET", "c", 0, "x")
    assert verify(new) == (0, ["consistent"] * 4)
