"""JSON documents, arrays and Bloom filters in imports, exports and introspection."""

import json
import os

import pytest

from support.importing import Follower, imports, url
from support.node import run
from support.resp import command
from support.value_types import ARRAYS, MODULES, RECORDED, connect, content, start_aof, write
from support.web import metrics, result
from test_dumps import address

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
