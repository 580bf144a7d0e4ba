"""The FT commands on real nodes. The engine's own tests, in `crates/search`, cover what queries mean."""

import itertools
import random
import re
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pytest
import redis
from redis.commands.search.field import NumericField, TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import Query

from support.node import run
from support.resp import ReplyError, command
from support.tiering import COLD, pipelined
from support.waiting import wait_until
from support.web import wait_for_probe

SCHEMA = ["PREFIX", "1", "d:", "SCHEMA", "body", "TEXT", "tag", "TAG", "n", "NUMERIC", "v", "VECTOR", "FLAT", "6", "TYPE", "FLOAT32", "DIM", "2", "DISTANCE_METRIC", "L2"]
WORDS = ["red", "green", "blue", "running", "runs", "apple", "apples", "pear", "stone", "river"]


def vector(*numbers):
    return struct.pack(f"{len(numbers)}f", *numbers)


def fill(node, count):
    rng = random.Random(62)

    def document(number):
        body = " ".join(rng.choices(WORDS, k=rng.randrange(1, 8)))
        point = vector(rng.random(), rng.random())
        return "HSET", f"d:{number}", "body", body, "tag", rng.choice("abc"), "n", rng.randrange(50), "v", point

    assert set(pipelined(node, map(document, range(count)))) == {4}


def keys(connection, query="*"):
    total, *found = connection.call("FT.SEARCH", "i", query, "NOCONTENT", "LIMIT", 0, 100)
    assert total == len(found)
    return b" ".join(found).decode()


def error(connection, *words):
    connection.send(command(*words))
    reply = connection.reply()
    assert isinstance(reply, ReplyError), reply
    return str(reply)


@pytest.mark.quick
def test_a_client_library_searches_documents(node):
    client = node.client(protocol=2)
    index = client.ft("books")
    options = {"TYPE": "FLOAT32", "DIM": 2, "DISTANCE_METRIC": "L2"}
    fields = [
        TextField("$.title", as_name="title"),
        TagField("$.tags[*]", as_name="tags"),
        NumericField("$.year", as_name="year"),
        VectorField("$.v", "HNSW", options, as_name="v"),
    ]
    client.json().set("book:1", "$", {"title": "Running rivers", "tags": ["a", "b"], "year": 1990, "v": [0, 1]})
    index.create_index(fields, definition=IndexDefinition(["book:"], index_type=IndexType.JSON))
    client.json().set("book:2", "$", {"title": "A river runs", "tags": ["b"], "year": 2001, "v": [3, 0]})
    client.json().set("book:3", "$", {"title": "Stones", "year": "unknown"})

    found = index.search(Query("river run @tags:{b}").sort_by("year", asc=False).return_fields("title").highlight())
    assert [(it.id, it.title) for it in found.docs] == [
        ("book:2", "A <b>river</b> <b>runs</b>"),
        ("book:1", "<b>Running</b> <b>rivers</b>"),
    ]
    nearest = Query("@year:[1900 +inf]=>[KNN 1 @v $p AS distance]").return_fields("distance")
    assert [(it.id, it.distance) for it in index.search(nearest, {"p": vector(1, 0)}).docs] == [("book:1", "2")]
    info = index.info()
    assert (info["num_docs"], info["indexing"], info["hash_indexing_failures"]) == (2, 0, 1)
    wait_until(lambda: client.info("search")["search_used_memory_indexes"] > 0, "the memory is counted")
    assert client.info("modules")["search_number_of_indexes"] == 1
    assert "search" in [it["name"] for it in client.module_list()]
    index.dropindex(delete_documents=True)
    assert client.keys() == ["book:3"]
    with pytest.raises(redis.ResponseError, match=r"^Unknown index name$"):
        index.info()


def test_a_phrase_spans_fields_but_not_the_values_of_an_array(node):
    with node.connect() as connection:
        connection.call("FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.a", "TEXT", "$.b", "TEXT")
        connection.call("JSON.SET", "k", "$", '{"b": "four", "a": ["one two", "three"]}')
        queries = ['"three four"', '"two three"', "(two three)=>{$slop: 98}", "(two three)=>{$slop: 99}"]
        assert [keys(connection, it) for it in queries] == ["k", "", "", "k"]


def test_the_earlier_scorers_count_tags_and_ranges_as_redis_does(make_node):
    with make_node(cluster__shards=4).start().connect() as connection:
        connection.call("FT.CREATE", "i", "SCHEMA", "a", "TEXT", "WEIGHT", 5, "t", "TAG", "n", "NUMERIC")
        for key, tags in [("1", "u"), ("2", "u,v"), ("3", "w")]:
            connection.call("HSET", key, "a", "x", "t", tags, "n", key)
        for query, expected in [("*", [0.2] * 3), ("@t:{u|v}", [0.6, 0.2]), ("x @n:[1 1]", [1.2])]:
            reply = connection.call("FT.SEARCH", "i", query, "SCORER", "TFIDF", "WITHSCORES", "NOCONTENT")
            assert [float(it) for it in reply[2::2]] == expected, query


def test_normalized_scores_are_fractions_of_the_best_one_on_any_page(make_node):
    node = make_node(cluster__shards=4).start()
    fill(node, 50)
    with node.connect() as connection:
        connection.call("FT.CREATE", "i", *SCHEMA)
        search = "FT.SEARCH", "i", "apple|river", "WITHSCORES", "NOCONTENT", "SCORER"
        best, *others = map(float, connection.call(*search, "BM25STD")[2::2])
        scores = connection.call(*search, "BM25STD.NORM", "LIMIT", 1, 9)[2::2]
        assert best != 1 and list(map(float, scores)) == pytest.approx([it / best for it in others])
        assert "without SORTBY" in error(connection, *search, "BM25STD.NORM", "SORTBY", "n")


def test_payloads_are_returned_and_compared(make_node):
    with make_node(cluster__shards=4).start().connect() as connection:
        connection.call("FT.CREATE", "i", "PAYLOAD_FIELD", "p", "SCHEMA", "a", "TEXT")
        for key, fields in [("1", ()), ("2", ("p", "abce")), ("3", ("p", "abcd"))]:
            connection.call("HSET", key, "a", "x", *fields)
        reply = connection.call("FT.SEARCH", "i", "*", "SCORER", "HAMMING", "PAYLOAD", "abcd", "WITHSCORES", "WITHPAYLOADS")
        content = [b"a", b"x"]
        assert reply == [3, b"3", b"1", b"abcd", content, b"2", b"0.5", b"abce", content, b"1", b"0", None, content]


def test_first_value_takes_the_best_match_unless_it_has_an_order(make_node):
    with make_node(cluster__shards=4).start().connect() as connection:
        connection.call("FT.CREATE", "i", *SCHEMA)
        for number, body in enumerate(["red stone river", "red", "red stone"]):
            connection.call("HSET", f"d:{number}", "body", body, "n", number)
        first = ("GROUPBY", 0, "REDUCE", "FIRST_VALUE", 1, "@n", "AS", "n")
        for words, expected in [(("red",), b"1"), (("*",), b"0"), (("red", "SORTBY", 2, "@n", "DESC"), b"2")]:
            assert connection.call("FT.AGGREGATE", "i", *words, *first)[1] == [b"n", expected], words


@pytest.mark.parametrize("shards", [1, 4])
def test_documents_by_key_and_profiles(make_node, shards):
    with make_node(cluster__shards=shards).start().connect() as connection:
        call = connection.call
        call("FT.CREATE", "i", *SCHEMA)
        for key, number in [("d:1", 1), ("d:2", 2), ("d:3", "no number"), ("other", 4)]:
            call("HSET", key, "n", number)
        one, two = [b"n", b"1"], [b"n", b"2"]
        assert call("FT.MGET", "i", "d:2", "d:3", "other", "d:1", "d:2") == [two, None, None, one, two]
        assert [call("FT.GET", "i", it) for it in ("d:1", "d:9")] == [one, None]

        for kind, *words in [("SEARCH", "*", "LIMIT", 0, 1), ("AGGREGATE", "*", "LOAD", 1, "n")]:
            results, (_, [profile], *_) = call("FT.PROFILE", "i", kind, "QUERY", *words)
            profile = dict(zip(profile[::2], profile[1::2], strict=True))
            assert results == call(f"FT.{kind}", "i", *words)
            _, name, _, time, _, count = profile["Result processors profile"][0]
            assert (name, count, profile["Query plan"]) == ("Index", 2, [b"<WILDCARD>"])
            assert 0 < float(time) <= float(profile["Total profile time"])
        assert "QUERY" in error(connection, "FT.PROFILE", "i", "SEARCH", "LIMITED", "QUERY")
        assert "cursor" in error(connection, "FT.PROFILE", "i", "AGGREGATE", "QUERY", "*", "WITHCURSOR")

        assert error(connection, "FT.DEL", "i", "d:1", "d:2") == "ERR syntax error"
        assert [call("FT.DEL", "i", it) for it in ("d:1", "d:1", "other")] == [1, 0, 0]
        assert (keys(connection), call("EXISTS", "d:1"), call("EXISTS", "other")) == ("d:2", 0, 1)


@pytest.mark.parametrize("shards", [1, 4])
def test_a_cursor_ends_when_it_is_deleted_or_its_index_is_dropped(make_node, shards):
    with make_node(cluster__shards=shards).start().connect() as connection:
        call = connection.call
        call("FT.CREATE", "i", *SCHEMA)
        for number in range(5):
            call("HSET", f"d:{number}", "n", number)
        one, two = (call("FT.AGGREGATE", "i", "*", "LOAD", 1, "n", "WITHCURSOR", "COUNT", 2)[1] for _ in range(2))
        assert call("FT.CURSOR", "DEL", "i", one) == "OK"
        assert error(connection, "FT.CURSOR", "DEL", "i", one) == "Cursor does not exist"
        assert error(connection, "FT.CURSOR", "READ", "i", one) == "Cursor not found"
        call("FT.ALIASADD", "alias", "i")
        assert call("FT.CURSOR", "READ", "alias", two) == [[2, [b"n", b"2"], [b"n", b"3"]], two]
        call("FT.DROPINDEX", "i")
        for verb in ("READ", "DEL"):
            assert error(connection, "FT.CURSOR", verb, "i", two) == "Unknown index name"


def test_each_document_has_its_language(node):
    with node.connect() as connection:
        call = connection.call
        call("FT.CREATE", "i", "LANGUAGE_FIELD", "language", "SCHEMA", "a", "TEXT")
        call("HSET", "1", "a", "Οι άνθρωποι ισαισα", "language", "greek")
        call("HSET", "2", "a", "我喜欢编程。", "language", "chinese")
        call("HSET", "3", "a", "程编", "language", "chinese")
        assert call("FT.SEARCH", "i", "άνθρωπος", "LANGUAGE", "greek", "NOCONTENT") == [1, b"1"]
        marked = "我喜欢<b>编程</b>。".encode()
        assert call("FT.SEARCH", "i", "编程", "LANGUAGE", "chinese", "HIGHLIGHT") == [1, b"2", [b"a", marked]]


def test_a_phonetic_field_matches_words_that_sound_alike(node):
    with node.connect() as connection:
        call = connection.call
        call("FT.CREATE", "i", "SCHEMA", "a", "TEXT", "PHONETIC", "dm:en", "b", "TEXT")
        for key, name in [("1", "John"), ("2", "Jon"), ("3", "Jack")]:
            call("HSET", key, "a", name, "b", name)
        queries = ["jon", "jon=>{$phonetic: true}", "jon=>{$phonetic: false}", "@b:jon", '"jon"']
        assert [keys(connection, it) for it in queries] == ["2 1", "2 1", "2", "2", "2"]
        assert call("FT.SEARCH", "i", "jon", "HIGHLIGHT")[4] == [b"a", b"<b>John</b>", b"b", b"John"]


def test_replies_in_resp3(node):
    with node.connect() as connection:
        connection.call("HELLO", 3)
        connection.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC", "SORTABLE")
        connection.call("HSET", "k", "n", 1)
    client = node.client(protocol=3)
    raw = client.connection_pool.get_connection()
    raw.send_command("FT.SEARCH", "i", "@n:[1 1]", "SORTBY", "n", "WITHSORTKEYS")
    assert raw.read_response() == {
        "attributes": [],
        "total_results": 1,
        "format": "STRING",
        "results": [{"id": "k", "sortkey": "#1", "extra_attributes": {"n": "1"}, "values": []}],
        "warning": [],
    }
    raw.send_command("FT.INFO", "i")
    attribute = {"identifier": "n", "attribute": "n", "type": "NUMERIC", "flags": ["SORTABLE", "UNF"]}
    assert raw.read_response()["attributes"] == [attribute]


def test_results_and_scores_do_not_depend_on_the_shards(node, make_cluster):
    cluster = make_cluster(3, cluster__shards=4, cluster__replicas=1).start()
    probe = ("PARAMS", 2, "p", vector(0.5, 0.5), "DIALECT", 2)
    calls = [
        ("FT.SEARCH", "i", "apple | run*", "WITHSCORES", "LIMIT", 5, 20),
        ("FT.SEARCH", "i", '"red stone" -@tag:{a}', "SORTBY", "n", "DESC", "RETURN", 1, "body"),
        ("FT.SEARCH", "i", "*", "SORTBY", "body", "LIMIT", 290, 20, "NOCONTENT"),
        ("FT.SEARCH", "i", "@n:[10 30]=>[KNN 15 @v $p AS d]", "SORTBY", "n", "LIMIT", 3, 5, *probe),
        ("FT.SEARCH", "i", "@v:[VECTOR_RANGE 0.02 $p]=>{$YIELD_DISTANCE_AS: d}", "SORTBY", "d", *probe),
        ("FT.AGGREGATE", "i", "river", "GROUPBY", 1, "@tag", "REDUCE", "AVG", 1, "@n", "REDUCE", "COUNT", 0),
        ("FT.TAGVALS", "i", "tag"),
    ]
    replies = []
    for writer, reader in [(node, node), cluster.nodes[:2]]:
        fill(writer, 300)
        replies.append(list(pipelined(reader, [("FT.CREATE", "i", *SCHEMA), *calls])))
    assert replies[0] == replies[1]
    assert all(len(it) > 2 for it in replies[0][1:]), replies[0]

    with cluster.nodes[0].connect() as connection:
        page, cursor = connection.call("FT.AGGREGATE", "i", "*", "LOAD", 1, "@__key", "WITHCURSOR", "COUNT", 70)
    rows, first = page[1:], cursor
    for other in cluster.nodes * 2:
        if cursor:
            [(page, cursor)] = pipelined(other, [("FT.CURSOR", "READ", "i", cursor)])
            rows += page[1:]
    assert cursor == 0 and [it[1] for it in rows] == sorted(b"d:%d" % it for it in range(300))
    with cluster.nodes[1].connect() as connection:
        assert error(connection, "FT.CURSOR", "READ", "i", first) == "Cursor not found"


def test_whatever_changes_a_key_changes_the_index(make_node):
    with make_node(cluster__shards=4).start().connect() as connection:
        call = connection.call
        call("FT.CREATE", "i", *SCHEMA)
        call("HSET", "other", "tag", "a", "n", 1)
        script = "redis.call('hset', 'd:5', 'tag', 'a') return redis.call('del', 'd:1', 'd:3')"
        for words, expected in [
            (("COPY", "other", "d:1"), "d:1"),
            (("RESTORE", "d:2", 0, call("DUMP", "other")), "d:1 d:2"),
            (("RENAME", "d:2", "d:3"), "d:1 d:3"),
            (("MOVE", "d:3", 1), "d:1"),
            (("SWAPDB", 0, 1), "d:3"),
            (("SWAPDB", 0, 1), "d:1"),
            (("EVAL", script, 0), "d:5"),
            (("HSET", "d:6", "tag", "a", "n", "no number"), "d:5"),
            (("HSET", "d:6", "n", 2), "d:5 d:6"),
        ]:
            call(*words)
            assert keys(connection, "@tag:{a}") == expected, words
        call("PEXPIRE", "d:5", 20)
        call("HPEXPIRE", "d:6", 20, "FIELDS", 1, "tag")
        wait_until(lambda: call("HEXISTS", "d:6", "tag") == 0, "both have expired")
        assert (keys(connection, "@tag:{a}"), keys(connection)) == ("", "d:6")


def test_definitions_and_aliases(make_cluster):
    one, other, _ = make_cluster(3, cluster__shards=2).start().nodes
    with one.connect() as writer, other.connect() as reader:
        writer.call("HSET", "d:1", "color", "red")
        writer.call("FT.CREATE", "real", *SCHEMA)
        assert error(reader, "FT.CREATE", "real", *SCHEMA) == "Index already exists"
        writer.call("FT.ALIASADD", "i", "real")
        writer.call("FT.ALTER", "i", "SCHEMA", "ADD", "color", "TAG")
        assert keys(reader, "@color:{red}") == "d:1"
        assert "TEMPORARY" in error(writer, "FT.CREATE", "x", "TEMPORARY", 5, *SCHEMA)
        assert error(reader, "FT.SEARCH", "i", "@color:{red").startswith("Syntax error")
        writer.call("MULTI")
        assert error(writer, "FT.GET", "i", "d:1") == "ERR Command not allowed inside a transaction"
        writer.call("DISCARD")
        writer.call("SELECT", 1)
        writer.call("FLUSHDB")
        assert error(writer, "FLUSHALL", "LATER") and reader.call("FT._LIST") == [b"real"]
        large = "PREFIX", 1000, *["p" * 4000] * 1000, "SCHEMA", "n", "TAG"
        assert [reader.call("FT.CREATE", name, *large) for name in "xy"] == ["OK", "OK"]
        assert "8 MiB" in error(reader, "FT.CREATE", "z", *large)
        assert list(pipelined(one, [("SET", "a", 1), ("FLUSHALL",), ("GET", "a")])) == ["OK", "OK", None]
        assert reader.call("FT._LIST") == []
        assert error(reader, "FT.SEARCH", "i", "*") == "Unknown index name"


@pytest.mark.parametrize("shards", [1, 3])
def test_pipelined_writes_have_the_effect_of_single_ones(make_node, shards):
    rng = random.Random(83)
    lines = """FT.CREATE # PREFIX 1 # SCHEMA n NUMERIC; FT.CREATE # PREFIX 1 # SCHEMA n TAG; FT.CREATE # SCHEMA n; FT.CREATE #
        FT.ALTER # SCHEMA ADD # TAG; FT.DROPINDEX #; FT.ALIASADD # #; FT.ALIASUPDATE # #; FT.ALIASDEL #; FT.CONFIG SET TIMEOUT 900@
        FT.CONFIG SET NOTHING 1; FT.CONFIG SET MAXEXPANSIONS -1"""
    runs = [lines] * 3 + ["FT.DEL # #@; FT.DEL # #@; FT.DEL # #@ NOW", "HSET #@ n 1", "FT.DROPINDEX # DD; SELECT 1; SELECT 0; SELECT 0"]
    checks = [("FT._LIST",), ("FT.CONFIG", "GET", "TIMEOUT"), ("DBSIZE",), *[("FT.EXPLAIN", name, "@n:[1 2]") for name in "abcd"]]
    calls = [("ACL", "SETUSER", "default", "resetkeys", "~a*", "~b*", "~c*")]
    for _ in range(60):
        for line in rng.choices(re.split(r"[;\n]", rng.choice(runs)), k=rng.randrange(1, 12)):
            calls.append(re.sub("[#@]", lambda it: rng.choice("abcd" if it[0] == "#" else "01"), line).split())
        calls += checks
    single, together = ([repr(it) for it in pipelined(make_node(cluster__shards=shards).start(), calls, batch)] for batch in (1, 1000))
    assert together == single


def test_defaults_hold_on_every_node(make_cluster):
    one, other, _ = make_cluster(3, cluster__shards=2).start().nodes
    fill(one, 3)
    with one.connect() as writer, other.connect() as reader:
        writer.call("FT.CREATE", "i", *SCHEMA)
        assert error(reader, "FT.SEARCH", "i", "(*)").startswith("Syntax error")
        assert writer.call("FT.CONFIG", "SET", "default_dialect", 2) == "OK"
        assert reader.call("CONFIG", "GET", "search-default-dialect") == [b"search-default-dialect", b"2"]
        assert keys(reader, "(*)") == "d:0 d:1 d:2"
        assert reader.call("FT.EXPLAIN", "i", "(*)") == b"<WILDCARD>\n"
        assert error(reader, "FT.AGGREGATE", "i", "(*)", "DIALECT", 1).startswith("Syntax error")
        assert "`x` at position 1 " in error(reader, "FT.SEARCH", "i", "(*)", "x")

        writer.call("CONFIG", "SET", "search-timeout", 1, "search-max-search-results", 20)
        assert reader.call("FT.CONFIG", "GET", "TIMEOUT") == [["TIMEOUT", b"1"]]
        slow = ("FT.SEARCH", "i", " | ".join(f"w{it}" for it in range(3000)))
        assert error(reader, *slow).startswith("Timeout limit was reached")
        assert reader.call(*slow, "TIMEOUT", 0) == [0]
        assert error(reader, "FT.SEARCH", "i", "*", "LIMIT", 1, 20) == "LIMIT exceeds maximum of 20"
        for option, value, reason in [
            ("DEFAULT_DIALECT", 0, "between 1 and 4"),
            ("ON_TIMEOUT", "return", "fail"),
            ("MAXEXPANSIONS", 200, "always unlimited"),
            ("*", 1, "Invalid option"),
        ]:
            assert reason in error(writer, "FT.CONFIG", "SET", option, value)


def test_a_user_needs_all_keys_of_an_index(node):
    with node.connect() as connection:
        call = connection.call
        call("FT.CREATE", "i", *SCHEMA)
        call("FT.CREATE", "all", "SCHEMA", "n", "NUMERIC")
        call("FT.ALIASADD", "alias", "all")
        call("HSET", "d:1", "n", 1)
        call("ACL", "SETUSER", "reader", "on", "nopass", "+@search", "%R~d:*", "(+get ~*)")
        call("AUTH", "reader", "")
        assert (keys(connection), call("FT._LIST")) == ("d:1", [b"i"])
        for words in [
            ("FT.SEARCH", "all", "*"),
            ("FT.AGGREGATE", "alias", "*"),
            ("FT.INFO", "alias"),
            ("FT.MGET", "all", "d:1"),
            ("FT.PROFILE", "all", "SEARCH", "QUERY", "*"),
            ("FT.ALIASDEL", "alias"),
            ("FT.CREATE", "wider", "PREFIX", 1, "d", "SCHEMA", "n", "NUMERIC"),
            ("FT.DROPINDEX", "i", "DD"),
            ("FT.DEL", "i", "d:1"),
        ]:
            assert error(connection, *words).startswith("NOPERM"), words


def test_the_categories_are_those_of_redis_but_every_change_is_a_write(node):
    def commands(category):
        return " ".join(sorted(it[3:] for it in node.client().acl_cat(category) if it.startswith("ft.")))

    assert commands("read") == "aggregate cursor|del cursor|read get mget profile search tagvals"
    assert commands("write") == "aliasadd aliasdel aliasupdate alter create del dropindex"
    assert commands("admin") == "_list config|get config|set del get mget"
    assert commands("dangerous") == "config|set dropindex tagvals"


def test_an_index_is_built_again_from_values_on_disk(make_node):
    node = make_node(cluster__shards=2).start(**COLD)
    fill(node, 500)
    calls = [("FT.SEARCH", "i", "@tag:{b} apple", "WITHSCORES"), ("FT.AGGREGATE", "i", "*", "LOAD", 1, "body")]
    wait_until(lambda: node.client().info("tiering")["tiering_cold_keys"] == 500, "all values are cold")
    _, *before = pipelined(node, [("FT.CREATE", "i", *SCHEMA), *calls])
    assert before[0][0] > 50 and len(before[1]) == 501
    node.kill()
    assert list(pipelined(node.start(**COLD), calls)) == before


def test_a_restarted_node_is_ready_once_it_has_built_its_indexes(make_cluster):
    cluster, body = make_cluster(3), " ".join(f"word{at}" for at in range(200))
    cluster.start()
    cluster.wait_until_balanced()
    leader = cluster.leader()
    calls = [("FT.CREATE", "i", *SCHEMA), *(("HSET", f"d:{at}", "body", body) for at in range(4000))]
    assert set(pipelined(leader, calls)) == {"OK", 1}
    node = cluster.others(leader)[0]
    cluster.wait_until_caught_up()
    node.client().save()
    built = node.client().info("search")["search_used_memory_indexes"]
    cluster.stop(node)
    wait_for_probe(node.start())
    assert node.client().info("search")["search_used_memory_indexes"] > 0.9 * built


def limited(make_node, policy):
    """A node with that eviction policy, its client, and the memory that it uses."""
    node = make_node().start()
    client = node.client()
    client.config_set("maxmemory-policy", policy)
    return node, client, client.info("memory")["used_memory"]


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
def test_eviction_takes_only_the_documents_that_it_must(make_node, algorithm):
    (node, client, empty), rng = limited(make_node, "allkeys-lru"), random.Random(62)
    field = ["v", "VECTOR", algorithm, 6, "TYPE", "FLOAT32", "DIM", 384, "DISTANCE_METRIC", "L2"]
    calls = [("HSET", at, "t", f"common own{at}", "v", vector(rng.random(), *[0] * 383)) for at in range(2000)]
    assert set(pipelined(node, [("FT.CREATE", "i", "SCHEMA", "t", "TEXT", *field), *calls])) == {"OK", 2}
    limit = (empty + client.info("memory")["used_memory"]) // 2
    client.config_set("maxmemory", limit)
    wait_until(lambda: client.info("memory")["used_memory"] <= limit, "the node is within its limit")
    assert client.dbsize() > 800


@pytest.mark.parametrize("others", [0, 20_000])
def test_eviction_with_tiering_takes_only_the_documents_that_it_must(make_node, others):
    node, rng = make_node().start(**COLD), random.Random(62)
    client = node.client()
    client.config_set("maxmemory-policy", "volatile-lru")
    field = ["v", "VECTOR", "FLAT", 6, "TYPE", "FLOAT32", "DIM", 1536, "DISTANCE_METRIC", "L2"]
    calls = [("SET", f"other:{at}", "x") for at in range(others)]
    calls += [("HSET", at, "v", vector(rng.random(), *[0] * 1535)) for at in range(1000)]
    calls += [("EXPIRE", at, 3600) for at in range(1000)]
    assert set(pipelined(node, [("FT.CREATE", "i", "SCHEMA", *field), *calls])) == {"OK", 1}
    wait_until(lambda: client.info("tiering")["tiering_cold_keys"] == 1000 + others, "all values are cold")
    limit = client.info("tiering")["tiering_pinned_bytes"] - client.info("search")["search_used_memory_indexes"] // 4
    client.config_set("maxmemory", limit)
    wait_until(lambda: client.info("tiering")["tiering_pinned_bytes"] <= limit, "the node is within its limit")
    assert client.dbsize() - others > 600


def test_updates_of_a_document_take_no_memory_and_a_full_node_refuses_an_index(make_node):
    node, client, empty = limited(make_node, "noeviction")
    client.config_set("maxmemory", empty + (2 << 20))
    client.execute_command("FT.CREATE", "i", *SCHEMA)
    client.hset("d:1", "body", " ".join(f"word{at}" for at in range(300)))
    assert list(pipelined(node, [("HINCRBY", "d:1", "n", 1)] * 2000)) == list(range(1, 2001))
    client.config_set("maxmemory", 1)
    with pytest.raises(redis.OutOfMemoryError):
        client.execute_command("FT.CREATE", "j", *SCHEMA)
    assert client.execute_command("FT.DROPINDEX", "i")


def test_errors_name_the_dialect_and_the_script(node):
    with node.connect() as connection:
        connection.call("FT.CREATE", "i", *SCHEMA)
        for query in "*=>[KNN 1 @v $p]", "@v:[VECTOR_RANGE 1 $p]":
            assert "needs DIALECT 2" in error(connection, "FT.SEARCH", "i", query, "PARAMS", 2, "p", vector(1, 2))
        assert "not allowed from script" in error(connection, "EVAL", "return redis.call('ft.search', 'i', '*')", 0)


def test_a_node_saves_its_graph_without_a_write(make_node):
    node, rng = make_node().start(), random.Random(62)
    points = [vector(*(rng.random() for _ in range(16))) for _ in range(4000)]
    field = ["v", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", 16, "DISTANCE_METRIC", "L2"]
    calls = [("FT.CREATE", "i", "SCHEMA", *field), *(("HSET", at, "v", it) for at, it in enumerate(points))]
    assert set(pipelined(node, calls)) == {"OK", 1}

    def is_linked():
        info = node.client(protocol=2).ft("i").info()
        return (int(info["num_docs"]), int(info["unlinked_vectors"])) == (len(points), 0)

    def has_graph():
        # A key takes under 25 bytes beside its vector, and its links over 40.
        with suppress(FileNotFoundError):
            return any(it.stat().st_size > len(points) * (len(points[0]) + 45) for it in node.folder.rglob("*.snap"))

    wait_until(is_linked, "all vectors are linked", 120)
    wait_until(has_graph, "the node saves the graph by itself", 120)
    node.kill()
    node.start()
    wait_until(is_linked, "all vectors are linked again", 120)
    query = "FT.SEARCH", "i", "*=>[KNN 1 @v $p]", "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "p"
    assert list(pipelined(node, [(*query, it) for it in points[:20]])) == [[1, b"%d" % it] for it in range(20)]


@pytest.mark.parametrize(("shards", "options"), [(1, {}), (4, {}), (4, COLD)], ids=["one", "four", "cold"])
def test_searches_run_at_their_place_in_a_transaction(make_node, shards, options):
    node = make_node(cluster__shards=shards).start(**options)
    tagged, count = ("FT.SEARCH", "i", "@tag:{x}", "RETURN", 1, "n"), ("FT.AGGREGATE", "i", "*", "GROUPBY", 0, "REDUCE", "COUNT", 0, "AS", "c")

    def transaction(*calls):
        return list(pipelined(node, [("MULTI",), *calls, ("EXEC",)]))[-1]

    both = [2, b"d:1", [b"n", b"1"], b"d:2", [b"n", b"2"]]
    writes = [("HSET", f"d:{it}", "tag", "x", "n", it) for it in [1, 2]]
    assert transaction(("FT.CREATE", "i", *SCHEMA), tagged, *writes, tagged) == ["OK", [0], 2, 2, both]
    if options:
        wait_until(lambda: node.client().info("tiering")["tiering_cold_keys"] == 2, "all values are cold")
    script = "EVAL", "return redis.call('hincrby', KEYS[1], 'n', 5)", 1, "d:3"
    assert transaction(tagged, ("PUBLISH", "c", "m"), ("RENAME", "d:1", "d:3"), ("PING",), script, tagged, ("DEL", "d:2"), count, ("FT.TAGVALS", "i", "tag"), ("FT._LIST",)) == [
        *[both, 0, "OK", "PONG", 6, [2, b"d:2", [b"n", b"2"], b"d:3", [b"n", b"6"]]],
        *[1, [1, [b"c", b"1"]], [b"x"], [b"i"]],
    ]
    texts = [("HSET", "t:1", "body", "red green blue"), ("HSET", "t:2", "body", "red red")]
    create = "FT.CREATE", "texts", "PREFIX", 1, "t:", "SCHEMA", "body", "TEXT"
    assert transaction(create, *texts, ("FT.SEARCH", "texts", "red", "NOCONTENT"))[-1] == [2, b"t:2", b"t:1"]
    unknown, found, dropped = transaction(("FT.SEARCH", "j", "*"), tagged, ("FT.DROPINDEX", "i"))
    assert (str(unknown), found, dropped) == ("Unknown index name", [1, b"d:3", [b"n", b"6"]], "OK")


def test_a_pipeline_of_short_searches_sees_its_writes_as_a_transaction_does(make_node):
    """Outside a transaction, a single shard is searched by the client's thread."""
    node = make_node(cluster__shards=1).start()
    node.client().execute_command("FT.CREATE", "i", *SCHEMA)
    fill(node, 200)
    reads = [
        ("FT.SEARCH", "i", "red|stone", "LIMIT", 5, 40, "HIGHLIGHT", "SORTBY", "n"),
        ("FT.SEARCH", "i", "*=>[KNN 20 @v $q]", "PARAMS", 2, "q", vector(0, 1), "LIMIT", 2, 17, "DIALECT", 2),
        ("FT.AGGREGATE", "i", "red", "GROUPBY", 1, "@tag", "REDUCE", "COUNT", 0, "AS", "c", "SORTBY", 1, "@tag"),
        ("FT.TAGVALS", "i", "tag"),
    ]
    writes = [("HSET", f"d:{it}", "body", "red", "tag", f"t{it}", "n", it) for it in range(30)]
    calls = [call for write in writes for call in (write, *reads)]
    piped = list(pipelined(node, calls))
    list(pipelined(node, [("DEL", f"d:{it}") for it in range(200)]))
    fill(node, 200)
    assert list(pipelined(node, [("MULTI",), *calls, ("EXEC",)]))[-1] == piped


def test_a_transaction_that_does_not_run_changes_no_index(node):
    create, search = ("FT.CREATE", "i", *SCHEMA), ("FT.SEARCH", "i", "*")
    for calls, last in [
        ([("WATCH", "k"), ("SET", "k", 1), ("MULTI",), create], None),
        ([("MULTI",), create, search, ("SET", "k")], "EXECABORT"),
        ([("WATCH", "k"), ("MULTI",), create, search], "EXECABORT"),
        ([("MULTI",), create, ("FT.DEL", "i", "d:1")], "EXECABORT"),
        ([("MULTI",), search, create, search], "EXECABORT"),
        ([("MULTI",), create, ("FT.DROPINDEX", "i", "DD")], "EXECABORT"),
    ]:
        *_, reply, indexes = pipelined(node, [*calls, ("EXEC",), ("FT._LIST",)])
        assert (reply and str(reply).split()[0], indexes) == (last, []), calls


@contextmanager
def repeating(*steps):
    """Repeats each (node, step) on a connection of its own. Yields a function that waits for so many further steps of each."""
    stop, counts = Event(), [0] * len(steps)

    def repeat(number, node, step):
        with node.connect(60) as connection:
            while not stop.is_set():
                step(connection)
                counts[number] += 1

    def advance(count):
        def has_advanced():
            assert not any(it.done() for it in futures), [it.exception() for it in futures if it.done()]
            return all(now >= then + count for now, then in zip(counts, before, strict=True))

        before = list(counts)
        wait_until(has_advanced, "all clients make progress", 120)

    with ThreadPoolExecutor(len(steps)) as pool:
        futures = [pool.submit(repeat, number, *step) for number, step in enumerate(steps)]
        try:
            yield advance
        finally:
            stop.set()
    for future in futures:
        future.result()


def test_searches_see_every_write_and_whole_transactions_through_a_resize_and_a_failover(make_cluster):
    # No request waits in vain on a busy machine.
    cluster = make_cluster(3, cluster__shards=3, cluster__patience_ms=20_000).start()
    leader = cluster.leader()
    one, other = cluster.others(leader)
    accounts = [f"d:{it}" for it in range(12)]
    calls = [("HSET", it, "n", 100, "tag", "token" if it == "d:0" else "idle") for it in accounts]
    assert list(pipelined(one, [("FT.CREATE", "i", *SCHEMA), *calls])) == ["OK"] + [2] * 12
    rng, moves = random.Random(62), ["d:0"]
    tickets = itertools.count()

    def pass_token(connection):
        source = moves[-1]
        target = rng.choice([it for it in accounts if it != source])
        calls = [
            ("MULTI",),
            ("HSET", source, "tag", "idle"),
            ("HSET", target, "tag", "token", "move", len(moves)),
            ("HINCRBY", source, "n", -7),
            ("HINCRBY", target, "n", 7),
            ("EXEC",),
        ]
        connection.send(b"".join(command(*it) for it in calls))
        assert isinstance([connection.reply() for _ in calls][-1], list)
        moves.append(target)

    def find_token(connection):
        acknowledged = len(moves) - 1
        total, _, fields = connection.call("FT.SEARCH", "i", "@tag:{token}", "RETURN", 1, "move")
        assert total == 1 and int(fields[1] if fields else 0) >= acknowledged

    def count_tickets(connection):
        ticket = f"d:ticket:{next(tickets)}"
        calls = [("MULTI",), ("HSET", ticket, "tag", "ticket"), ("FT.SEARCH", "i", "@tag:{ticket}", "NOCONTENT"), ("DEL", ticket), ("EXEC",)]
        connection.send(b"".join(command(*it) for it in calls))
        _, found, _ = [connection.reply() for _ in calls][-1]
        assert found == [1, ticket.encode()] or "not this search" in str(found)

    def add_balances(connection):
        reply = connection.call("FT.AGGREGATE", "i", "*", "GROUPBY", 0, "REDUCE", "SUM", 1, "@n", "AS", "sum")
        assert reply == [1, [b"sum", b"1200"]]

    with repeating((one, pass_token), (other, find_token), (other, add_balances), (one, count_tickets), (other, count_tickets)) as advance:
        advance(30)
        resized = run("shard", "resize", 4, "--address", "{}:{}".format(*one.redis_address), cwd="/", timeout=180)
        assert resized.returncode == 0, resized.stderr
        advance(10)
        leader.kill()
        advance(10)
