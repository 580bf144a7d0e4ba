"""Searches find all that was stored, and return it as it was stored."""

import json
import random
import re
import shlex
import struct
from decimal import Decimal

import pytest

from support.importing import imports
from support.node import ROOT
from support.resp import ReplyError, command
from support.tiering import pipelined
from support.waiting import wait_until
from test_search import error, keys
from test_search_copies import export

MIB = 1 << 20
NUMBERS = ["01234", "1e4", "19.90", "-0", "1700000000.123456", "1234567890123456789", "1234567890123456790"]


@pytest.fixture(params=[1, 4], ids=["one shard", "four shards"])
def db(request, make_node):
    with make_node(cluster__shards=request.param).start().connect(timeout=120) as connection:
        yield connection


def run(db, line, *more):
    return db.call(*shlex.split(line), *more)


def replies_to(db, calls):
    db.send(b"".join(command(*it) for it in calls))
    return [db.reply() for _ in calls]


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def column(rows, name):
    return [pairs(row)[name.encode()].decode() for row in rows]


def doubles(*numbers):
    return struct.pack(f"<{len(numbers)}d", *numbers)


def test_a_filter_needs_only_one_of_its_alternatives(db):
    run(db, "FT.CREATE i FILTER @x==1||@y==1 SCHEMA t TAG")
    for line in ["x x 1", "y y 1", "text x text y 1", "neither t a", "other x 2"]:
        run(db, f"HSET {line}")
    assert keys(db) == "text x y"


@pytest.mark.parametrize("sign", ["", "-", "+"])
def test_a_filter_tells_neighboring_ids_apart(db, sign):
    run(db, f"FT.CREATE i FILTER @id=={sign}1234567890123456789 SCHEMA t TAG")
    for digit in "89":
        run(db, f"HSET {digit} id {sign}123456789012345678{digit}")
    assert keys(db) == "9"


@pytest.mark.parametrize("sortable", ["", "SORTABLE"])
def test_numbers_are_returned_as_they_are_stored(db, sortable):
    run(db, f"FT.CREATE i SCHEMA price NUMERIC {sortable}")
    for key, text in enumerate(NUMBERS[::-1]):
        db.call("HSET", key, "price", text)
    ascending = sorted(NUMBERS, key=Decimal)
    for options in ["", "RETURN 1 price"]:
        assert column(run(db, f"FT.SEARCH i * SORTBY price {options}")[2::2], "price") == ascending
    sort_keys = run(db, "FT.SEARCH i * SORTBY price WITHSORTKEYS NOCONTENT")[2::2]
    assert [Decimal(it[1:].decode()) for it in sort_keys] == list(map(Decimal, ascending))
    for steps in ["LOAD 1 @price", "LOAD *", "", "GROUPBY 1 @price", "APPLY @price AS price"]:
        assert column(run(db, f"FT.AGGREGATE i * {steps} SORTBY 2 @price DESC")[1:], "price") == ascending[::-1], steps
    (_, *rows), _ = run(db, "FT.AGGREGATE i * GROUPBY 0 REDUCE TOLIST 1 @price AS all WITHCURSOR")
    assert rows == [[b"all", [it.encode() for it in ascending]]]
    reducers = "REDUCE MIN 1 @price AS a REDUCE QUANTILE 2 @price 0.4 AS b REDUCE MAX 1 @price AS c"
    assert run(db, f"FT.AGGREGATE i * GROUPBY 0 {reducers}")[1][1::2] == [b"-0", b"01234", ascending[-1].encode()]
    assert column(run(db, f"FT.AGGREGATE i * FILTER @price=={ascending[-1]}")[1:], "price") == ascending[-1:]
    assert column(run(db, "FT.AGGREGATE i '@price:[19 20]' APPLY @price*2 AS twice")[1:], "twice") == ["39.8"]


@pytest.mark.parametrize("sortable", ["", "SORTABLE"])
def test_aggregations_do_not_depend_on_where_their_rows_are_reduced(db, sortable):
    run(db, f"FT.CREATE i SCHEMA g TAG {sortable} n NUMERIC {sortable}")
    numbers = ["1e17", "0.1", "-1e17", "1.0", "1", "0.2", "7"] * 30
    replies_to(db, [("HSET", f"{at:03}", "g", f"g{at % 2}", "n", text) for at, text in enumerate(numbers)])
    groups = "GROUPBY 1 @g REDUCE SUM 1 n AS sum REDUCE QUANTILE 2 n 0.5 AS median REDUCE TOLIST 1 n AS all"
    assert run(db, f"FT.AGGREGATE i * {groups}")[1][:6] == b"g g0 sum 139.5 median 1".split()
    for steps in [groups, "GROUPBY 1 @n REDUCE COUNT 0", "LOAD 1 __key FILTER @n<7 SORTBY 2 @n DESC LIMIT 20 20"]:
        # No shard reduces the rows after a `LIMIT`.
        assert run(db, f"FT.AGGREGATE i * {steps}") == run(db, f"FT.AGGREGATE i * LIMIT 0 999 FILTER 1 {steps}"), steps
    run(db, "HSET 0 g first")
    assert error(db, "FT.AGGREGATE", "i", "*", "APPLY", "@g+1", "GROUPBY", 0).endswith("'first'")


def test_ids_of_thirty_digits_stay_apart(db):
    run(db, "FT.CREATE i SCHEMA id NUMERIC SORTABLE")
    ids = [f"12345678901234567890123456789{digit}" for digit in "123"]
    for text in ids:
        db.call("HSET", text, "id", text)
    assert column(run(db, "FT.AGGREGATE i * GROUPBY 1 @id SORTBY 1 @id")[1:], "id") == ids
    assert column(run(db, "FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT_DISTINCT 1 @id AS n")[1:], "n") == ["3"]


def test_large_sort_keys_keep_their_fraction(db):
    run(db, "FT.CREATE i SCHEMA n NUMERIC SORTABLE")
    numbers = [f"1700000000000000.{fraction}" for fraction in (25, 5, 75)]
    for text in numbers:
        db.call("HSET", text, "n", text)
    sort_keys = run(db, "FT.SEARCH i * SORTBY n WITHSORTKEYS NOCONTENT")[2::2]
    assert [float(it[1:]) for it in sort_keys] == list(map(float, numbers))


def test_json_numbers_are_returned_as_they_are_stored(db):
    run(db, "FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC SORTABLE")
    texts = ["1.0", "98.66999999999999", "18446744073709551614", "18446744073709551615"]
    for key, text in enumerate(texts[::-1]):
        db.call("JSON.SET", key, "$", f'{{"n":{text}}}')
    assert column(run(db, "FT.SEARCH i * SORTBY n")[2::2], "n") == texts
    for options in ["", "LOAD 3 $.n AS n", "DIALECT 3"]:
        assert column(run(db, f"FT.AGGREGATE i * {options} SORTBY 1 @n")[1:], "n") == texts


def test_a_score_field_ranks_with_any_value(db):
    run(db, "FT.CREATE i SCORE_FIELD likes SCHEMA body TEXT t TAG")
    for key, likes in zip("abc", [3, 500, 40], strict=True):
        run(db, f"HSET {key} body text t x likes {likes}")
    assert [keys(db, query) for query in ["text", "*", "@t:{x}"]] == ["b c a"] * 3


def test_a_weight_boosts_any_clause(db):
    run(db, "FT.CREATE i SCHEMA t TAG INDEXMISSING n NUMERIC p GEO")
    run(db, "HSET a t x n 1 p 0,0")
    run(db, "HSET b n 2 p 9,9")
    for clause in ["@n:[2 2]", "@p:[9 9 1 km]", "ismissing(@t)", "-@t:{x}"]:
        for weight, first in [(10, b"b"), (0.1, b"a")]:
            query = f"@t:{{x}} | ({clause})=>{{$weight: {weight}}}"
            assert db.call("FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", 2)[:2] == [2, first], query
    run(db, "HSET b t y")
    assert keys(db, "(@t:{x})=>{$weight: 1} | (@t:{y})=>{$weight: 5}") == "b a"


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
@pytest.mark.parametrize("kind", ["HASH", "JSON"])
def test_vectors_of_doubles_keep_their_precision(db, algorithm, kind):
    for name, metric in [("i", "L2"), ("products", "IP")]:
        field = "v" if kind == "HASH" else "$.v AS v"
        run(db, f"FT.CREATE {name} ON {kind} SCHEMA {field} VECTOR {algorithm} 6 TYPE FLOAT64 DIM 2 DISTANCE_METRIC {metric}")
    for key, point in [("a", [1700000000, 0]), ("b", [1700000050, 0])]:
        db.call(*(("HSET", key, "v", doubles(*point)) if kind == "HASH" else ("JSON.SET", key, "$", json.dumps({"v": point}))))
    options = "RETURN 1 d DIALECT 2 PARAMS 2 q"
    probe = doubles(1700000049, 0)
    assert run(db, f"FT.SEARCH i '*=>[KNN 1 @v $q AS d]' {options}", probe) == [1, b"b", [b"d", b"1"]]
    assert run(db, f"FT.SEARCH i '@v:[VECTOR_RANGE 2400 $q]' {options}", probe) == [1, b"b", []]
    probe = doubles(1700000049.7, 0)
    radius = run(db, f"FT.SEARCH i '*=>[KNN 1 @v $q AS d]' {options}", probe)[2][1].decode()
    assert run(db, f"FT.SEARCH i '@v:[VECTOR_RANGE {radius} $q]' {options}", probe) == [1, b"b", []]
    nearest = run(db, f"FT.SEARCH products '*=>[KNN 1 @v $q AS d]' {options}", doubles(1, 0))
    assert nearest == [1, b"b", [b"d", b"-1700000049"]]


def test_the_type_of_a_vector_decides_the_digits_of_its_distance(db):
    for key, kind, code, distance in [("i", "FLOAT64", "d", b"1.0019540786743164"), ("j", "FLOAT32", "f", b"1.00195407867")]:
        run(db, f"FT.CREATE {key} PREFIX 1 {key} SCHEMA v VECTOR FLAT 6 TYPE {kind} DIM 1 DISTANCE_METRIC L2")
        db.call("HSET", key, "v", struct.pack(code, 0))
        options = "DIALECT", 2, "PARAMS", 2, "q", struct.pack(code, 1 + 2**-10)
        nearest = f"{key} '*=>[KNN 1 @v $q AS d]'"
        found = run(db, f"FT.SEARCH {nearest} RETURN 1 d SORTBY d WITHSORTKEYS", *options)
        assert found[2:] == [b"#" + distance, [b"d", distance]]
        assert run(db, f"FT.AGGREGATE {nearest}", *options)[1] == [b"d", distance]
        assert run(db, f"FT.SEARCH {key} '@v:[VECTOR_RANGE {distance.decode()} $q]' NOCONTENT", *options)[0] == 1


@pytest.mark.parametrize("others", [["{x}p"], list("abcd")], ids=["one slot", "several slots"])
@pytest.mark.parametrize("verb", ["RENAME", "COPY"])
def test_a_transaction_that_moves_a_document_in_and_outgrows_the_index_is_undone(db, verb, others):
    run(db, "FT.CREATE i PREFIX 1 d: SCHEMA t TAG body TEXT more TEXT")
    db.call("HSET", "{x}big", "t", "a", "body", (("x" * 1023 + " ") * 16 * 1024)[:-100])
    writes = [(verb, "{x}big", "d:{x}"), ("HSET", "d:{x}", "more", "y" * 200), *(("SET", key, 1) for key in others)]
    assert re.match("EXECABORT .* would exceed 16 MiB", str(replies_to(db, [("MULTI",), *writes, ("EXEC",)])[-1]))
    assert db.call("KEYS", "*") == [b"{x}big"]


PARTIAL_WRITES = {
    "JSON": (
        "$.tags[*] AS t TAG $.o.n AS n NUMERIC $.items[1].v AS v NUMERIC $.m.*.x AS x TAG",
        """JSON.NUMINCRBY k $.count 1; JSON.NUMINCRBY k $.o.* 1; JSON.NUMINCRBY k $.items[*].v 1; JSON.NUMINCRBY k $.items[#].v 1
        JSON.ARRAPPEND k $.tags '"#"'; JSON.ARRPOP k $.tags 0; JSON.STRAPPEND k $.tags[0] '"x"'; JSON.SET k $.o.n #; JSON.SET k $.o.other #
        JSON.ARRINSERT k $.items 0 '{"v":#}'; JSON.DEL k $.items[0]; JSON.DEL k $.o.n; JSON.DEL k $.m.a#; JSON.SET k $.m.a# '{"x":"#"}'
        JSON.MERGE k $ '{"o":{"n":#}}'; JSON.MERGE k $ '{"o":{"other":#}}'; JSON.MERGE k $ '{"o":null}'; JSON.CLEAR k $.m
        JSON.MERGE k $ '{"items":{"v":#}}'; JSON.SET k $.items '[{"v":1},{"v":2}]'; JSON.MSET k $.count # k $.o.n #
        JSON.SET k $.hidden 1; JSON.DEL k $.hidden; JSON.DEL k $.hidden; JSON.SET k $.o.n '"text"'; EXPIRE k 1000; PERSIST k
        JSON.SET k $ '{"count":0,"tags":["LONG","a"],"o":{"n":1},"items":[{"v":1},{"v":2}],"m":{}}'""",
    ),
    "HASH": (
        "t TAG n NUMERIC v NUMERIC x TAG",
        """HINCRBY k count 1; HINCRBY k n 1; HSET k other # t LONG,#; HSET k t a; HSET k other #; HDEL k t; HDEL k other; HSETNX k x #
        HGETDEL k FIELDS 1 x; HSETEX k EX 1000 FIELDS 1 v #; HEXPIRE k 0 FIELDS 1 v; HEXPIRE k 1000 FIELDS 1 count; HSET k n text
        HSET k n #; HSET k hidden 1; HDEL k hidden; HDEL k hidden; EXPIRE k 1000; PERSIST k; DEL k""",
    ),
}


@pytest.mark.parametrize("key_type", PARTIAL_WRITES)
def test_a_key_that_is_changed_in_parts_is_indexed_like_its_copy(db, key_type):
    schema, writes = PARTIAL_WRITES[key_type]
    lines, rng = re.split(r"[;\n]", writes), random.Random(83)
    for name in "kc":
        run(db, f"FT.CREATE {name} ON {key_type} PREFIX 1 {name} FILTER !exists(@hidden) SCHEMA {schema}")

    def indexed(name):
        calls = [("FT.TAGVALS", name, field) for field in "tx"]
        calls += [("FT.SEARCH", name, f"@{field}:[{at} +inf]", "LIMIT", 0, 0) for field in "nv" for at in range(6)]
        return replies_to(db, calls)

    for _ in range(300):
        chosen = [it.replace("#", str(rng.randrange(4))) for it in rng.choices(lines, k=rng.choice([1, 1, 3]))]
        # Only a large document has its numbers and tags changed in place.
        calls = [shlex.split(it.replace("LONG", "x" * 5000)) for it in chosen]
        replies_to(db, [("MULTI",), *calls, ("EXEC",), ("DEL", "c"), ("COPY", "k", "c")])
        assert indexed("k") == indexed("c"), chosen


@pytest.mark.parametrize("field", ["$.tags[*] AS t TAG", "$.tags AS t TAG SEPARATOR , INDEXEMPTY", "$.tags[*] AS t TAG CASESENSITIVE"])
def test_a_long_array_that_is_changed_in_parts_is_indexed_like_its_copy(node, field):
    rng = random.Random(83)
    lines = """ARRAPPEND k $.tags #; ARRAPPEND k $.tags # #; ARRINSERT k $.tags @ #; ARRINSERT k $.tags 0 #; ARRPOP k $.tags
        ARRPOP k $.tags 0; ARRPOP k $.tags @; DEL k $.tags[@]; SET k $.tags[@] #; SET k $.state #""".replace("\n", ";").split(";")

    def value():
        return rng.choice([None, True, "", "A", "a,b"]) if rng.random() < 0.1 else f"t{rng.randrange(40)}"

    def indexed(name):
        row = ("FT.AGGREGATE", name, "*", "GROUPBY", 2, "@t", "@s")
        return replies_to(db, [("FT.TAGVALS", name, "t"), ("FT.TAGVALS", name, "s"), row])

    def word(text):
        return json.dumps(value()) if text == "#" else text.replace("@", str(rng.randrange(20)))

    with node.connect() as db:
        for name in "kc":
            run(db, f"FT.CREATE {name} ON JSON PREFIX 1 {name} SCHEMA {field} SORTABLE $.state AS s TAG SORTABLE $.body AS b TEXT")
        db.call("JSON.SET", "k", "$", json.dumps({"tags": [value() for _ in range(60)], "state": "a", "body": "x" * 5000}))
        for _ in range(400):
            calls = [[word(it) for it in f"JSON.{line.strip()}".split()] for line in rng.choices(lines, k=rng.choice([1, 1, 3]))]
            replies_to(db, [("MULTI",), *calls, ("EXEC",), ("DEL", "c"), ("COPY", "k", "c")])
            assert indexed("k") == indexed("c"), calls


def test_a_large_document_is_found_or_refused(db):
    run(db, "FT.CREATE i PREFIX 1 d: FILTER !exists(@hidden) SCHEMA t TAG body TEXT more TEXT")
    run(db, "FT.CREATE j ON JSON PREFIX 1 j: SCHEMA $.body AS body TEXT")
    text = ("x" * 1023 + " ") * 5 * 1024 + "last"
    db.call("HSET", "d:1", "t", "a", "body", text)
    db.call("JSON.SET", "j:1", "$", json.dumps({"body": [text]}))
    assert keys(db, "@t:{a} last") == "d:1"
    assert run(db, "FT.SEARCH j last NOCONTENT") == [1, b"j:1"]

    large = "y" * 12 * MIB
    for words in [
        ("HSET", "d:1", "t", "b", "more", large),
        ("HSETNX", "d:1", "more", large),
        ("HSETEX", "d:1", "FIELDS", 1, "more", large),
        ("HSET", "d:2", "t", "," * MIB),
        ("EVAL", "return redis.call('hset', 'd:1', 'more', ARGV[1])", 0, large),
        ("EVAL", "redis.call('hset', KEYS[1], 'more', ARGV[1]) redis.call('mset', unpack(KEYS, 2))", 5, "d:1", *"abcd", large),
        ("JSON.ARRAPPEND", "j:1", "$.body", f'"{large}"'),
        ("JSON.STRAPPEND", "j:1", "$.body[0]", f'"{large}"'),
        ("JSON.MERGE", "j:2", "$", json.dumps({"body": large + text})),
        ("JSON.MSET", "j:3", "$", "1", "j:1", "$.body", json.dumps(large + text), "j:4", "$", "1"),
    ]:
        assert "would exceed 16 MiB" in error(db, *words), words[:2]
    sets = [("SET", key, 1) for key in "abcd"]
    replies = replies_to(db, [("MULTI",), *sets, ("HSET", "d:1", "more", large), ("EXEC",)])
    assert re.match("EXECABORT .* would exceed 16 MiB", str(replies[-1]))
    # On several shards, these would share a commit.
    db.call("HSET", "d:1", "more", "y" * (11 * MIB - 200))
    others = [("DEL", key) for key in "abcd"] * 3
    assert "would exceed 16 MiB" in str(replies_to(db, [*others, ("HSET", "d:1", "t", "x" * 200), *others])[12])
    db.call("HDEL", "d:1", "more")
    assert (db.call("DBSIZE"), db.call("HLEN", "d:1"), db.call("JSON.STRLEN", "j:1", "$.body[*]")) == (2, 2, [len(text)])
    assert db.call("HSET", "d:1", "unindexed", large) == db.call("HSET", "other", "body", large + text) == 1
    assert db.call("HSET", "d:3", "hidden", 1, "body", large + text) == 2
    assert keys(db, "@t:{a} last") == "d:1"


def test_a_document_that_is_too_large_can_be_imported_and_shortened(make_node, tmp_path):
    source, target = make_node().start(), make_node(cluster__shards=4).start()
    with source.connect() as db:
        db.call("HSET", "k", "a", "x" * 9 * MIB, "b", "y" * 9 * MIB)
        run(db, "FT.CREATE i SCHEMA a TEXT b TEXT")
    export(source, tmp_path / "dump.rdb")
    imports(tmp_path / "dump.rdb", target)
    with target.connect() as db:
        assert (db.call("HSTRLEN", "k", "b"), keys(db)) == (9 * MIB, "")
        assert "16 MiB" in str(db.call("FT.INFO", "i"))
        assert (db.call("HSET", "k", "c", 1), db.call("HSET", "k", "b", "y" * 8 * MIB)) == (1, 0)
        db.call("HSET", "k", "b", "short")
        assert keys(db, "short") == "k"


def test_chinese_queries_are_divided_into_words(db):
    run(db, "FT.CREATE i LANGUAGE chinese SCHEMA body TEXT")
    for key, text in [("grid", "内存数据网格"), ("turn", "地球的旋轉"), ("mixed", "存内格网")]:
        db.call("HSET", key, "body", text)
    queries = ["内存网格", "內存網格", "旋转", "旋轉", '"内存网格"', "据网", "内存数据网格"]
    assert [keys(db, it) for it in queries] == ["grid", "grid", "turn", "turn", "", "grid", "grid"]
    assert run(db, "FT.SEARCH i 旋转 HIGHLIGHT")[2] == [b"body", "地球的<b>旋轉</b>".encode()]


@pytest.mark.parametrize("kind", ["HASH", "JSON"])
def test_the_key_can_be_returned(db, kind):
    run(db, f"FT.CREATE i ON {kind} SCHEMA {'t' if kind == 'HASH' else '$.t AS t'} TAG")
    run(db, "HSET k t a" if kind == "HASH" else """JSON.SET k $ '{"t":"a"}'""")
    assert run(db, "FT.SEARCH i * RETURN 4 t __key AS id") == [1, b"k", [b"t", b"a", b"id", b"k"]]


def test_matched_terms_and_indexall(db):
    run(db, "FT.CREATE i INDEXALL ENABLE SCHEMA body TEXT t TAG n NUMERIC")
    assert pairs(pairs(db.call("FT.INFO", "i"))["index_definition"])["indexes_all"] == b"true"
    run(db, "HSET a body 'beta alpha bean' t x n 2")
    run(db, "HSET b body runs n 1")

    def terms(query, steps="APPLY matched_terms() AS terms"):
        rows = run(db, f"FT.AGGREGATE i '{query}' DIALECT 2 {steps}")[1:]
        return [row[-1] and b" ".join(row[-1]).decode() for row in rows]

    assert terms("alpha|gamma|beta|running") == ["alpha beta", "+run"]
    assert terms("be* @t:{x|y} -runs ~alpha @n:[2 2]") == ["bean beta x alpha"]
    assert terms("alpha|beta|run", "SORTBY 1 @n APPLY matched_terms(1) AS terms") == ["+run", "alpha"]
    assert terms("*") == [None, None]
    assert terms("alpha", "GROUPBY 1 @n APPLY matched_terms() AS terms") == [None]


VECTOR = "TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
OPTIONS = {
    "FT.CREATE new ? SCHEMA a TEXT": """ON JSON|PREFIX 1 p|FILTER 1|LANGUAGE german|LANGUAGE_FIELD l|SCORE 0.5|SCORE_FIELD s|PAYLOAD_FIELD p
        |MAXTEXTFIELDS|NOOFFSETS|TEMPORARY 9|NOHL|NOFIELDS|NOFREQS|STOPWORDS 0|SKIPINITIALSCAN|INDEXALL ENABLE|ASYNC""",
    "FT.CREATE new SCHEMA a TEXT ?": "SORTABLE UNF|NOSTEM|NOINDEX|PHONETIC dm:en|WEIGHT 2|WITHSUFFIXTRIE|INDEXEMPTY|INDEXMISSING",
    "FT.CREATE new SCHEMA a TAG ?": "SEPARATOR ;|CASESENSITIVE",
    "FT.CREATE new SCHEMA a ?": "NUMERIC|GEO|GEOSHAPE",
    f"FT.CREATE new SCHEMA a VECTOR ? 6 {VECTOR}": "FLAT|HNSW|SVS-VAMANA",
    f"FT.CREATE new SCHEMA a VECTOR HNSW 8 {VECTOR} ?": "M 8|EF_CONSTRUCTION 9|EF_RUNTIME 9|EPSILON 1|INITIAL_CAP 9|BLOCK_SIZE 9",
    "FT.SEARCH i '@p:[? $q]' PARAMS 2 q abcd DIALECT 3": "WITHIN|CONTAINS|INTERSECTS|DISJOINT",
    "FT.SEARCH i 'x=>[KNN 1 @v $q]=>{$?}' PARAMS 2 q abcd DIALECT 2": """EF_RUNTIME : 9|BATCH_SIZE : 9|HYBRID_POLICY : BATCHES
        |YIELD_DISTANCE_AS : d|SHARD_K_RATIO : 0.5""",
    "FT.SEARCH i x ?": """NOCONTENT|VERBATIM|NOSTOPWORDS|WITHSCORES|WITHPAYLOADS|WITHSORTKEYS|FILTER n 0 1|GEOFILTER p 0 0 1 m|INKEYS 1 k
        |INFIELDS 1 a|RETURN 1 a|SUMMARIZE|HIGHLIGHT|SLOP 1|TIMEOUT 900|INORDER|LANGUAGE german|EXPANDER SYNONYM|EXPLAINSCORE|PAYLOAD p
        |SORTBY n|WITHCOUNT|WITHOUTCOUNT|LIMIT 0 1|PARAMS 2 a b|DIALECT 4|FORMAT STRING|FORMAT EXPAND|WITHRAWIDS|BM25STD_TANH_FACTOR 4""",
    "FT.SEARCH i x SCORER ?": "TFIDF|TFIDF.DOCNORM|BM25|BM25STD|BM25STD.NORM|BM25STD.TANH|DISMAX|DOCSCORE|HAMMING",
    "FT.AGGREGATE i x ?": """VERBATIM|LOAD *|TIMEOUT 900|SORTBY 1 @n MAX 1|APPLY 1 AS b|LIMIT 0 1|FILTER 1|WITHCURSOR|PARAMS 2 a b|ADDSCORES
        |SCORER BM25|WITHCOUNT|WITHOUTCOUNT|DIALECT 2|FORMAT STRING|FORMAT EXPAND|EXPANDER SYNONYM""",
    "FT.AGGREGATE i x GROUPBY 0 REDUCE ?": """COUNT 0|COUNT_DISTINCT 1 n|COUNT_DISTINCTISH 1 n|SUM 1 n|MIN 1 n|MAX 1 n|AVG 1 n|STDDEV 1 n
        |QUANTILE 2 n 0.5|TOLIST 1 n|FIRST_VALUE 1 n|RANDOM_SAMPLE 2 n 1|COLLECT 3 FIELDS 1 @n""",
}
"""The options of Redis 8, each in place of the `?` of a call."""


@pytest.mark.quick
def test_the_manual_lists_exactly_the_refused_options(node):
    listed = set(re.findall(r"`(.+?)`", (ROOT / "docs/search.md").read_text().split("### Refused options")[1]))
    refused = set()
    with node.connect() as db:
        run(db, f"FT.CREATE i SCHEMA a TEXT n NUMERIC p GEO v VECTOR HNSW 6 {VECTOR}")
        for call, options in OPTIONS.items():
            for option in map(str.strip, options.split("|")):
                name = option if option.startswith("FORMAT") else option.split()[0]
                try:
                    run(db, call.replace("?", option))
                except ReplyError as refusal:
                    assert name in str(refusal)
                    refused.add(name)
                if db.call("FT._LIST") != [b"i"]:
                    db.call("FT.DROPINDEX", "new")
    assert refused == listed


def condition(rng, depth):
    """The text of a `FILTER`, and its meaning."""
    if depth and rng.randrange(4):
        (one, first), (other, second) = condition(rng, depth - 1), condition(rng, depth - 1)
        return rng.choice(
            [
                (f"({one})||({other})", lambda it: first(it) or second(it)),
                (f"({one})&&({other})", lambda it: first(it) and second(it)),
                (f"!({one})", lambda it: not first(it)),
            ]
        )
    name, number, tag = rng.choice("mn"), rng.randrange(4), rng.choice("xy")
    return rng.choice(
        [
            (f"@{name}>{number}", lambda it: name in it and float(it[name]) > number),
            (f"@{name}!={number}", lambda it: name in it and float(it[name]) != number),
            (f"@t=='{tag}'", lambda it: it.get("t") == tag),
            (f"exists(@{name})", lambda it: name in it),
        ]
    )


def clause(rng, fields, depth):
    """The text of a query on these fields, and its meaning."""
    if depth and rng.randrange(3):
        (one, first), (other, second) = clause(rng, fields, depth - 1), clause(rng, fields, depth - 1)
        return rng.choice(
            [
                (f"({one})|({other})", lambda it: first(it) or second(it)),
                (f"({one}) ({other})", lambda it: first(it) and second(it)),
                (f"-({one})", lambda it: not first(it)),
                (f"({one})=>{{$weight: 3}}", first),
            ]
        )
    name, low, word = rng.choice(fields), rng.randrange(4), rng.choice("xy")
    if name in "mn":
        return f"@{name}:[{low} {low + 1}]", lambda it: name in it and low <= float(it[name]) <= low + 1
    if name == "t":
        return f"@t:{{{word}}}", lambda it: word in it.get("t", "").lower().replace(" ", "").split(",")
    return f"@w:{word}", lambda it: word in it.get("w", "").lower().split()


@pytest.mark.parametrize("kind", ["HASH", "JSON"])
def test_random_indexes_give_what_a_scan_gives(db, kind):
    rng = random.Random(81)
    numbers = ["0", "1", "1.5", "2.0", "3.0000000000000004"] + ["01", "2.50", "3e0", "+4"] * (kind == "HASH")
    values = {"m": numbers, "n": numbers, "t": ["x", "y", "X, y"], "w": ["x", "Y  z", "y X"]}
    types = {"m": "NUMERIC", "n": "NUMERIC", "t": "TAG SEPARATOR ,", "w": "TEXT"}
    documents = {}

    def write():
        key = f"{rng.choice(['a', 'ab', 'b'])}:{rng.randrange(20)}"
        it = documents[key] = {name: rng.choice(values[name]) for name in rng.sample("mntw", rng.randint(1, 4))}
        db.call("DEL", key)
        if kind == "HASH":
            return db.call("HSET", key, *(word for pair in it.items() for word in pair))
        members = (f'"{name}":{text if name in "mn" else json.dumps(text)}' for name, text in it.items())
        return db.call("JSON.SET", key, "$", f"{{{','.join(members)}}}")

    for index in range(25):
        prefixes, (text, holds) = tuple(rng.sample(["a", "ab", "b:", "b:1"], 2)), condition(rng, 2)
        fields = rng.sample("mntw", 4 if kind == "JSON" else rng.randint(1, 4))
        path = "$.{0} AS {0}" if kind == "JSON" else "{0}"
        schema = " ".join(f"{path.format(it)} {types[it]} {rng.choice(['', 'SORTABLE', 'SORTABLE UNF'])}" for it in fields)
        db.call("FT.CREATE", index, "ON", kind, "PREFIX", 2, *prefixes, "FILTER", text, "SCHEMA", *schema.split())
        for _ in range(6):
            write()
            query, matches = clause(rng, fields, 2)
            expected = {
                key.encode(): {name.encode(): it[name].encode() for name in fields if name in it}
                for key, it in documents.items()
                if key.startswith(prefixes) and holds(it) and matches(it)
            }
            options = "LIMIT", 0, 100, "DIALECT", 2
            found = db.call("FT.SEARCH", index, query, "RETURN", len(fields), *fields, "SORTBY", fields[0], *options)
            assert {key: pairs(row) for key, row in pairs(found[1:]).items()} == expected, (text, schema, query)
            rows = map(pairs, db.call("FT.AGGREGATE", index, query, "LOAD", len(fields) + 1, "__key", *fields, *options)[1:])
            assert {row.pop(b"__key"): row for row in rows} == expected, (text, schema, query)


@pytest.mark.parametrize("shards", [1, 4])
def test_each_of_many_tenants_has_an_index(make_cluster, shards):
    cluster, count = make_cluster(3, cluster__shards=shards).start(), 1100
    one, other, _ = cluster.nodes
    # Together they exceed the limit of the other settings.
    schema = "SCHEMA", "t", "TAG", "x" * 1000, "TAG"
    assert set(pipelined(one, [("FT.CREATE", at, "PREFIX", 1, f"{at}:", *schema) for at in range(count)])) == {"OK"}
    assert set(pipelined(one, [("HSET", f"{at}:k", "t", "a") for at in range(count)])) == {1}
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    found = pipelined(other, [("FT.SEARCH", at, "@t:{a}", "NOCONTENT") for at in range(count)])
    assert list(found) == [[1, b"%d:k" % at] for at in range(count)]
    assert other.client().acl_setuser("late", enabled=True)


def test_the_indexes_and_documents_of_format_4_get_the_new_meaning(make_node, released):
    node = make_node(cluster__shards=2)
    node.program = released(4)
    with node.start().connect() as db:
        vector = "v VECTOR HNSW 6 TYPE FLOAT64 DIM 2 DISTANCE_METRIC L2"
        run(db, f"FT.CREATE i FILTER @x==1||@y==1 LANGUAGE chinese SCORE_FIELD likes SCHEMA body TEXT {vector}")
        run(db, "HSET a x 1 likes 3 body 旋轉 v", doubles(1700000000, 0))
        run(db, "HSET b y 1 likes 40 body 旋轉 v", doubles(1700000050, 0))
        run(db, "HSET c x 1 likes 5 v", doubles(1700000030, 0), "body", ("x" * 1023 + " ") * 5 * 1024)
        assert keys(db) == "a"
        wait_until(lambda: pairs(db.call("FT.INFO", "i"))["unlinked_vectors"] == 0, "the graph is built")
        db.call("SAVE")
        run(db, "JSON.SET j $ [98.66999999999999]")
    node.kill()
    node.program = None
    with node.start().connect(timeout=60) as db:
        assert (keys(db), keys(db, "旋转"), db.call("JSON.GET", "j")) == ("b c a", "b a", b"[98.67]")
        nearest = run(db, "FT.SEARCH i '*=>[KNN 3 @v $q]' NOCONTENT DIALECT 2 PARAMS 2 q", doubles(1700000049, 0))
        assert nearest == [3, b"b", b"c", b"a"]
