"""The data that begins with format 4, for fixtures and upgrades: extension types, search indexes and cold values."""

import json
import struct

from .resp import Connection
from .waiting import wait_until

CENTURY_SECONDS = 100 * 365 * 86400
QUANTIZATIONS = ("NOQUANT", "Q8", "BIN")
COLD_KINDS = ("string", "hash", "set", "zset", "list", "stream", "json", "array", "bloom", "vectors")
"""Each has a key that is large enough to spill."""
DOCUMENTS = 12


def vector(number: int, dimensions: int = 8) -> tuple:
    return ("VALUES", dimensions, *((number * (axis + 3) + axis * axis) % 17 - 8.5 for axis in range(dimensions)))


def write_extension_types(connection: Connection, name: str) -> None:
    call = connection.call
    # Versions differ in how they round 98.66999999999999, so a replay must parse it as this release did.
    numbers = "[0.1,98.66999999999999,1e300,-7,9007199254740993,9223372036854775808]"
    call("JSON.SET", f"{name}:json", "$", f'{{"text":"é\\n","none":null,"in":{{"on":true,"n":1}},"numbers":{numbers}}}')
    call("JSON.NUMINCRBY", f"{name}:json", "$.numbers[3:]", 1)
    call("JSON.MERGE", f"{name}:json", "$", '{"none":[],"text":null}')
    call("JSON.MSET", f"{name}:json:scalar", "$", "1.0", f"{name}:json:deep", "$", "[" * 100 + "]" * 100)
    call("ARSET", f"{name}:array", 5, "short", 7, "3.5", "007", "long" * 30)
    call("ARMSET", f"{name}:array", 1_000_000, "far", 2**64 - 2, "last")
    call("ARDEL", f"{name}:array", 6)
    call("ARRING", f"{name}:ring", 7, *range(40))
    call("BF.RESERVE", f"{name}:bloom", 0.2, 5)
    call("BF.MADD", f"{name}:bloom", *range(40))
    call("BF.INSERT", f"{name}:bloom:fixed", "CAPACITY", 50, "NONSCALING", "ITEMS", 1, 2)
    for quantization in QUANTIZATIONS:
        key = f"{name}:vectors:{quantization}"
        for number in range(12):
            call("VADD", key, *vector(number), f"e{number}", quantization, "SETATTR", f'{{"n":{number}}}')
        call("VADD", key, *vector(15), "e0", quantization)
        call("VREM", key, "e1")
    for number in range(3):
        call("VADD", f"{name}:vectors:reduced", "REDUCE", 4, *vector(number), f"e{number}")
    for key in ("json", "array", "bloom", "vectors:Q8"):
        call("EXPIRE", f"{name}:{key}", CENTURY_SECONDS)


def write_indexes(connection: Connection, name: str) -> None:
    """An index of hashes and one of JSON documents, with keys from before and after each, and a dropped index."""
    call = connection.call
    hashes, documents, dropped = (f"{name}-{index}" for index in ("hashes", "documents", "dropped"))
    at = ("TYPE", "FLOAT32", "DIM", 2, "DISTANCE_METRIC", "L2")

    def write(numbers: range) -> None:
        for n in numbers:
            fields = {"title": "running rivers" if n % 2 else "still lakes", "tag": f"t{n % 3}", "n": n}
            words = (word for field in fields.items() for word in field)
            call("HSET", f"{name}:book:{n}", *words, "place", f"{n},0", "at", struct.pack("<2f", n, 0))
            call("JSON.SET", f"{name}:note:{n}", "$", json.dumps(fields | {"at": [n, 0]}))

    write(range(DOCUMENTS // 2))
    schema = ("title", "TEXT", "WEIGHT", 2, "tag", "TAG", "n", "NUMERIC", "SORTABLE", "at", "VECTOR", "HNSW", 6, *at)
    call("FT.CREATE", hashes, "PREFIX", 1, f"{name}:book:", "FILTER", "@n > 0", "SCHEMA", *schema)
    call("FT.ALTER", hashes, "SCHEMA", "ADD", "place", "GEO")
    schema = ("$.title", "AS", "title", "TEXT", "$.tag", "AS", "tag", "TAG", "$.at", "AS", "at", "VECTOR", "FLAT", 6)
    call("FT.CREATE", documents, "ON", "JSON", "PREFIX", 1, f"{name}:note:", "SCHEMA", *schema, *at)
    call("FT.CREATE", dropped, "PREFIX", 1, f"{name}:book:", "SCHEMA", "n", "NUMERIC")
    call("FT.ALIASADD", f"{name}-books", hashes)
    call("FT.ALIASADD", f"{name}-notes", dropped)
    call("FT.ALIASUPDATE", f"{name}-notes", documents)
    call("FT.DROPINDEX", dropped)
    write(range(DOCUMENTS // 2, DOCUMENTS))


def check_indexes(node, name: str) -> None:
    """Each field of `write_indexes` finds its keys, through the aliases."""

    def found(kind: str, query: str) -> list[int]:
        options = ("NOCONTENT", "LIMIT", 0, DOCUMENTS, "PARAMS", 2, "q", struct.pack("<2f", 7.2, 0), "DIALECT", 2)
        _, *keys = connection.call("FT.SEARCH", f"{name}-{kind}s", query, *options)
        return sorted(int(key.removeprefix(f"{name}:{kind}:".encode())) for key in keys)

    with node.connect(timeout=60) as connection:
        assert found("book", "*") == [*range(1, DOCUMENTS)]
        assert found("note", "*") == [*range(DOCUMENTS)]
        assert found("book", "@n:[3 5]") == [3, 4, 5]
        assert found("book", "@place:[4 0 150 km]") == [3, 4, 5]
        for kind in ("book", "note"):
            assert found(kind, "run @tag:{t1}") == [1, 7]
            assert found(kind, "*=>[KNN 2 @at $q]") == [7, 8]


def write_cold_values(connection: Connection, name: str) -> None:
    """Creates or changes a value of each kind that spills. A change of a cold one reads it, also in a replay."""
    call = connection.call
    key = {kind: f"{name}:cold:{kind}" for kind in COLD_KINDS}
    call("APPEND", key["string"], "text " * 100)
    length = call("STRLEN", key["string"])
    items = [f"item {length + number:015}" for number in range(40)]
    call("HSET", key["hash"], *(word for item in items for word in (item, length)))
    call("SADD", key["set"], *items)
    call("ZADD", key["zset"], *(word for item in items for word in (length, item)))
    call("RPUSH", key["list"], *(item * 10 for item in items * 8))
    call("LSET", key["list"], 160, length)
    for number in range(16):
        call("XADD", key["stream"], f"{length}-{number}", "items", " ".join(items))
    call("JSON.SET", key["json"], "$", "[]", "NX")
    call("JSON.ARRAPPEND", key["json"], "$", *map(json.dumps, items))
    call("ARINSERT", key["array"], *items)
    call("BF.INSERT", key["bloom"], "CAPACITY", 1000, "ITEMS", *range(length // 50, length // 25))
    for number in range(length, length + 5):
        call("VADD", key["vectors"], *vector(number, 32), number, "NOQUANT")
    call("EXPIRE", key["string"], CENTURY_SECONDS)


def wait_until_cold(node) -> None:
    """Waits until the node has as many cold keys as `write_cold_values` writes, at least."""
    with node.client() as client:
        wait_until(lambda: client.info("tiering")["tiering_cold_keys"] >= len(COLD_KINDS), "values are on disk", 60)
