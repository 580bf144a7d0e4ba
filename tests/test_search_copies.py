"""Search indexes and their aliases come along with every copy of a store, or the copy reports them."""

import json
import shlex

import pytest

from support.archive import Archive, wait_for_point
from support.importing import imports
from support.node import run
from support.resp import command
from support.search_files import CHANGES, RECORDED, SUPPORTED, play

HASHES = shlex.split(
    "PREFIX 2 d: e: LANGUAGE german SCORE 0.5 NOFREQS STOPWORDS 2 x y FILTER '@n > 0' "
    "SCHEMA body AS text TEXT WEIGHT 2 NOSTEM SORTABLE tag TAG SEPARATOR ; CASESENSITIVE n NUMERIC "
    "v VECTOR HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 8 EF_RUNTIME 50"
)
DOCUMENTS = shlex.split("ON JSON PREFIX 1 j: SCHEMA $.tag AS tag TAG INDEXMISSING")
ALIASES = "aliases of search indexes"
USER = "on", ">secret", "~*", "+@all"


def address(node):
    return "{}:{}".format(*node.redis_address)


def call(node, *words):
    with node.connect() as connection:
        return connection.call(*words)


def fill(node):
    call(node, "FT.CREATE", "hashes", *HASHES)
    call(node, "FT.ALTER", "hashes", "SCHEMA", "ADD", "place", "GEO")
    call(node, "FT.CREATE", "documents", *DOCUMENTS)
    call(node, "FT.ALIASADD", "current", "hashes")
    for number in range(10):
        call(node, "HSET", f"d:{number}", "body", "apple", "n", number)
    return definitions(node)


def definitions(node):
    return {name: call(node, "FT.INFO", name)[:8] for name in call(node, "FT._LIST")}


def export(node, path, *options, code=0):
    done = run("export", path, "--replace", "--json", "--address", address(node), *options, cwd="/")
    assert done.returncode == code, done
    return json.loads(done.stdout)


def report(source, target, *options, code=0):
    return json.loads(imports(source, target, "--json", *options, code=code).splitlines()[0])


def counts(report):
    return report["search_indexes"], report["search_aliases"]


def not_taken(report):
    return {name: it["reason"] for it in report["not_taken"] for name in it["examples"]}


@pytest.mark.quick
def test_every_copy_has_the_indexes_and_aliases(make_node, tmp_path):
    archive, file = Archive(tmp_path / "archive"), tmp_path / "export.rdb"
    source = make_node(cluster__shards=2, backup__interval_seconds=1, **archive.settings).start()
    target = make_node().start()
    expected = fill(source)

    def check(copied):
        assert definitions(target) == expected
        assert call(target, "FT.SEARCH", "current", "apple", "LIMIT", 0, 0) == [9]
        assert counts(copied) == (2, 1)
        # This compares the exact arguments, of which FT.INFO lacks EF_RUNTIME.
        imports(file, target, "--verify")
        call(target, "FLUSHALL")
        assert definitions(target) == {}

    for options in [], ["--no-snapshot"]:
        exported = export(source, file, *options)
        check(report(file, target))
        assert counts(exported) == (2, 1)
    check(report(address(source), target))
    check(report(address(source), target, "--rescue"))
    assert counts(report(f"redis://{address(source)}/1", target)) == (0, 0)

    wait_for_point(source)
    assert counts(archive.restore(target, "--match", "d:1", "--json")) == (0, 0)
    call(target, "FT.CREATE", "hashes", "SCHEMA", "other", "TEXT")
    check(archive.restore(target, "--flush", "--json"))
    source.stop()
    check(report(source.data, target))


def test_an_existing_index_is_accepted_only_if_it_is_the_same(node, tmp_path):
    file = tmp_path / "export.rdb"
    fill(node)
    export(node, file)
    assert report(file, node)["present"]["count"] == 13

    call(node, "FT.ALIASUPDATE", "current", "documents")
    assert not_taken(report(file, node, code=3)) == {"current": f"{ALIASES}, refused with Alias already exists"}
    assert "imported 10 keys, 2 search indexes and 1 alias, " in imports(file, node, "--replace")
    assert call(node, "FT.INFO", "current")[1] == b"hashes"

    call(node, "ACL", "SETUSER", "limited", *USER, "-sync")
    login = "--user", "limited", "--password", "secret"
    assert "cannot be compared" in not_taken(report(file, node, *login, code=3))["hashes"]

    # Only EF_RUNTIME differs.
    call(node, "FT.DROPINDEX", "hashes")
    call(node, "FT.CREATE", "hashes", *HASHES[:-1], 51, "place", "GEO")
    refused = not_taken(report(file, node, "--replace", code=3))
    assert "other definitions" in refused.pop("hashes")
    assert refused == {"current": f"{ALIASES} that were not imported"}
    assert "search indexes and aliases: 2 (hashes, current)" in imports(file, node, "--verify", code=3)

    call(node, "FLUSHALL")
    call(node, "ACL", "SETUSER", "limited", "-ft.create")
    assert "NOPERM" in not_taken(report(file, node, *login, code=3))["documents"]


def test_without_sync_the_definitions_come_from_ft_info(node, make_node, tmp_path):
    target, expected = make_node().start(), fill(node)
    call(node, "ACL", "SETUSER", "limited", *USER, "-sync")
    source = f"redis://limited:secret@{address(node)}"
    copied = report(source, target, "--skip-users", code=3)
    assert definitions(target) == expected
    assert counts(copied) == (2, 0) and set(not_taken(copied)) == {"documents", "hashes"}
    assert "any aliases" in not_taken(copied)["hashes"]
    assert report(source, target, code=3)["present"]["count"] == 12

    # An index that FT._LIST hides stays hidden.
    call(node, "DEL", *(f"d:{number}" for number in range(10)))
    call(node, "ACL", "SETUSER", "limited", "resetkeys", "~j:*")
    export(node, tmp_path / "file", "--no-snapshot", "--user", "limited", "--password", "secret", code=3)
    content = (tmp_path / "file").read_bytes()
    assert b"documents" in content and b"hashes" not in content

    call(node, "ACL", "SETUSER", "limited", "-ft._list")
    assert "may not run FT._LIST" in not_taken(report(source, target, code=3))["all"]


def test_what_does_not_travel_between_piccolo_and_redis_is_listed(node, tmp_path):
    file = tmp_path / "file"
    export(node, file)
    assert b"piccolo-indexes" not in file.read_bytes()
    fill(node)
    assert set(not_taken(export(node, file, "--flavor", "redis-8", code=3))) == {"documents", "hashes"}
    call(node, "FLUSHALL")

    # The record of the module type ft_index0 with a count and a name, in a file without a checksum.
    record = b"\xf7\x81" + bytes.fromhex("7edfe29dd7b1d017") + b"\x02\x01" + b"\x02\x01\x05\x02i\x00" + b"\x00"
    file.write_bytes(b"REDIS0011" + record + b"\xff" + bytes(8))
    assert "search indexes in a file of Redis" in imports(file, node, code=3)
    file.write_bytes(command("FT.SYNUPDATE", "i", "group", "big", "large") + command("SET", "k", "v"))
    assert "search commands (repeat them on the target): 1 (FT.SYNUPDATE i)" in imports(file, node, code=3)
    assert call(node, "GET", "k") == b"v"


@pytest.mark.parametrize(
    ("name", "script"), [("dump.rdb", SUPPORTED), ("appendonlydir", SUPPORTED + CHANGES.lstrip())], ids=["rdb", "aof"]
)
def test_a_file_of_redis_has_the_effect_of_its_commands(node, name, script):
    def state():
        found = call(node, "FT.SEARCH", "current", "apple|plum", "NOCONTENT")
        return definitions(node), found, sorted(call(node, "KEYS", "*"))

    with node.connect() as connection:
        play(connection, script)
    expected = state()
    call(node, "FLUSHALL")
    assert counts(report(RECORDED / name, node)) == (2, 1)
    assert state() == expected
    assert counts(report(RECORDED / name, node)) == (0, 0)


def test_what_piccolo_lacks_in_a_file_of_redis_is_listed_by_name(node, tmp_path):
    assert not_taken(report(RECORDED / "unsupported.rdb", node, code=3)) == {
        "shapes": "search indexes, refused with GEOSHAPE is not supported",
        "temporary": "search indexes, refused with TEMPORARY is not supported",
        "unscanned": "search indexes, refused with SKIPINITIALSCAN is not supported",
        "similar": "synonyms of search indexes",
        "map": f"{ALIASES} that were not imported",
        "scdtype00": "what modules keep beside the keys",
    }
    assert set(definitions(node)) == {b"plain", b"similar"}
    assert call(node, "GET", "k") == b"v"

    call(node, "FLUSHALL")
    known = (RECORDED / "dump.rdb").read_bytes()
    (tmp_path / "file").write_bytes(known.replace(b"\xb1\xd0\x17", b"\xb1\xd0\x1c")[:-8] + bytes(8))
    assert "encoding version 28" in not_taken(report(tmp_path / "file", node, code=3))["all"]
    assert call(node, "KEYS", "*") == [b"d:1"]


def test_an_aof_keeps_only_the_indexes_that_are_left_at_its_end(node, tmp_path):
    lines = [
        "FT.CREATE flushed SCHEMA t TEXT",
        "SELECT 1",
        "FLUSHDB",
        "SELECT 0",
        "_FT._CREATEIFNX kept SCHEMA t TEXT",
        "_FT._CREATEIFNX kept SCHEMA other TAG",
        "FT.DROPINDEX kept DD",
        "_FT._ALTERIFNX unknown SCHEMA ADD t TEXT",
    ]
    (tmp_path / "file").write_bytes(b"".join(command(*line.split()) for line in lines))
    assert set(not_taken(report(tmp_path / "file", node, code=3))) == {"FT.DROPINDEX kept", "unknown"}
    assert list(definitions(node)) == [b"kept"]
    assert call(node, "FT.INFO", "kept")[7][0][1] == b"t"
