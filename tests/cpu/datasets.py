"""The data that loads run on. Each dataset is a function of a size `n`, and is the same in every run."""

import hashlib
import json
import random
import struct
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, islice

Word = str | bytes | int | float
Command = Sequence[Word]
Value = Word | list[Word] | Callable[[random.Random], Word]
"""A placeholder's value: one word, several, or a function that draws one for each operation."""

DIMENSIONS = 384
COLLECTION_SIZES = (10, 100, 1_000, 10_000)
STRING_SIZES = (10, 100, 10_000, 100_000)
SCRIPTS = {
    "constant": "return 1",
    "get": "return redis.call('GET', KEYS[1])",
    "set": "return redis.call('SET', KEYS[1], ARGV[1])",
    "limiter": "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 600000) return n % 1",
    "calls": "for i = 0, ARGV[1] - 1 do redis.call('HSET', KEYS[1], 'f' .. i, i) end return 1",
    "reads": "for i = 0, ARGV[1] - 1 do redis.call('HGET', KEYS[1], 'f' .. i) end return 1",
    "table": "return redis.call('HGETALL', KEYS[1])",
    "arithmetic": "local sum = 0 for i = 1, ARGV[1] * 10 do sum = sum + i % 7 end return sum",
    "strings": "local t = {} for i = 1, ARGV[1] do t[i] = string.format('%d:%s', i, 'x') end return #table.concat(t)",
    "patterns": "return select(2, string.gsub(ARGV[1], '%d+', '#'))",
    "sort": "local t = {} for i = 1, ARGV[1] do t[i] = i * 7919 % 10007 end table.sort(t) return t[1]",
    "cjson": "return #cjson.encode(cjson.decode(ARGV[1]))",
    "cmsgpack": "return #cmsgpack.unpack(cmsgpack.pack(redis.call('HGETALL', KEYS[1])))",
    "sha": "return redis.sha1hex(ARGV[1])",
}
LIBRARY = """#!lua name=loads
redis.register_function('set', function(keys, args) return redis.call('SET', keys[1], args[1]) end)
redis.register_function{
    function_name = 'get', flags = {'no-writes'}, callback = function(keys) return redis.call('GET', keys[1]) end
}"""


@dataclass
class Data:
    commands: list[Command]
    """They create the data on an empty server."""
    values: dict[str, Value] = field(default_factory=dict)


@dataclass(frozen=True)
class Dataset:
    name: str
    build: Callable[[int], Data]
    sizes: tuple[int, ...]
    needs_modules: bool
    fsync: str

    @property
    def description(self) -> str:
        return " ".join((self.build.__doc__ or "").split())


DATASETS: dict[str, Dataset] = {}


def dataset(
    sizes: tuple[int, ...] = COLLECTION_SIZES, *, needs_modules: bool = False, fsync: str = "everysec"
) -> Callable[[Callable[[int], Data]], Callable[[int], Data]]:
    """Registers a function under its name, without a trailing underscore."""

    def register(build: Callable[[int], Data]) -> Callable[[int], Data]:
        name = build.__name__.rstrip("_").replace("_", "-")
        DATASETS[name] = Dataset(name, build, sizes, needs_modules, fsync)
        return build

    return register


def fill(head: Command, items: Iterable[Command]) -> list[Command]:
    """Commands that begin with `head`, and take the items 500 at a time."""
    rest = iter(items)
    return [[*head, *chunk] for chunk in iter(lambda: [word for item in islice(rest, 500) for word in item], [])]


def overlapping(name: str, n: int, item: Callable[[int], Command]) -> list[Command]:
    """Fills `k` and `other` with `n` items each, half of which they share, and `few` with five of those of `k`."""
    ranges = {"k": range(n), "other": range(n // 2, n // 2 + n), "few": range(5)}
    shuffled = {key: random.Random(1).sample(numbers, len(numbers)) for key, numbers in ranges.items()}
    return [words for key, numbers in shuffled.items() for words in fill([name, key], map(item, numbers))]


def letters(count: int, seed: int = 1) -> str:
    return "".join(random.Random(seed).choices("abcdefghijklmnopqrstuvwxyz", k=count))


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def vector(rng: random.Random) -> bytes:
    """A point near a subspace of 16 dimensions. Like embeddings and unlike uniform noise, these have near neighbours."""
    latent = [rng.gauss(0, 1) for _ in range(16)]
    return struct.pack(f"<{DIMENSIONS}f", *(latent[at % 16] + rng.random() * 0.4 - 0.2 for at in range(DIMENSIONS)))


@dataset(STRING_SIZES)
def string(n: int) -> Data:
    """`k`, `s0` to `s99` and `t0` to `t99` hold `n` random letters, as does <value>."""
    value = letters(n)
    keys = ["k", *(f"{prefix}{at}" for prefix in "st" for at in range(100))]
    return Data([["SET", key, value] for key in keys], {"value": value})


@dataset(STRING_SIZES, fsync="never")
def no_fsync(n: int) -> Data:
    """As `string`, with fsync `never` against `appendfsync no`."""
    return string(n)


@dataset((10, 100, 1_000))
def lcs(n: int) -> Data:
    """`k` and `other` hold `n` random letters."""
    return Data([["MSET", "k", "a" + letters(n - 1), "other", "a" + letters(n - 1, 2)]])


@dataset((100, 1_000, 10_000, 100_000))
def keys(n: int) -> Data:
    """`n` keys `key:0`... with an integer each, and 100 keys `timed:0`... with an expiry time."""
    timed: list[Command] = [["SET", f"timed:{at}", at, "EX", 100_000] for at in range(100)]
    return Data([*fill(["MSET"], ((f"key:{at}", 10**6 + at) for at in range(n))), *timed])


@dataset((10, 100, 1_000))
def many_keys(n: int) -> Data:
    """`n` keys of 16 bytes; <keys> names them all, and <pairs> adds their values."""
    names: list[Word] = [f"key:{at}" for at in range(n)]
    pairs = [word for name in names for word in (name, letters(16))]
    return Data([["MSET", *pairs]], {"keys": names, "pairs": pairs})


@dataset((100, 1_000, 100_000, 1_000_000))
def bitmap(n: int) -> Data:
    """`k` and `other` hold `n` random bytes; `zeros` has only its last bit set."""
    rng = random.Random(1)
    return Data([["MSET", "k", rng.randbytes(n), "other", rng.randbytes(n)], ["SETBIT", "zeros", 8 * n - 1, 1]])


@dataset((10, 100, 10_000, 100_000))
def hyperloglog(n: int) -> Data:
    """`k` and `other` count `n` elements each; they are dense from 10,000."""
    return Data(overlapping("PFADD", n, lambda at: [f"m{at}"]))


@dataset()
def hash_(n: int) -> Data:
    """`k` has `n` fields `f0`... of 16 bytes, which <pairs> lists; `numbers` has integers."""
    pairs = [(f"f{at}", letters(16, at)) for at in range(n)]
    numbers = fill(["HSET", "numbers"], ((f"f{at}", 10**6 + at) for at in range(n)))
    return Data([*fill(["HSET", "k"], pairs), *numbers], {"pairs": [word for pair in pairs for word in pair]})


@dataset()
def expiring_hash(n: int) -> Data:
    """`k` has `n` fields `f0`... of 16 bytes, each with an expiry time."""
    return Data([["HSETEX", "k", "EX", 100_000 + at, "FIELDS", 1, f"f{at}", letters(16, at)] for at in range(n)])


@dataset()
def list_(n: int) -> Data:
    """`k` has `n` elements `m0`..., which <members> lists; `numbers` has `n` shuffled integers."""
    members: list[Word] = [f"m{at}" for at in range(n)]
    numbers = random.Random(1).sample(range(n), n)
    return Data([["RPUSH", "k", *members], ["RPUSH", "numbers", *numbers]], {"members": members})


@dataset()
def set_(n: int) -> Data:
    """`k` has `n` members `m0`..., which <members> lists; `other` shares half, and `few` has five."""
    return Data(overlapping("SADD", n, lambda at: [f"m{at}"]), {"members": [f"m{at}" for at in range(n)]})


@dataset()
def integer_set(n: int) -> Data:
    """`k` has the integers below `n`, which <members> lists; `other` shares half, and `few` has five."""
    return Data(overlapping("SADD", n, lambda at: [at]), {"members": list(random.Random(1).sample(range(n), n))})


@dataset()
def sorted_set(n: int) -> Data:
    """`k` has `n` members `m0`... with the scores 0.5, 1.5..., which <pairs> lists; `other` shares half, and `few` has
    five. `lex` has the same members with the score 0."""
    pairs: list[Word] = [word for at in random.Random(1).sample(range(n), n) for word in (f"{at}.5", f"m{at}")]
    lex = fill(["ZADD", "lex"], ((0, f"m{at}") for at in range(n)))
    return Data([*overlapping("ZADD", n, lambda at: [at + 0.5, f"m{at}"]), *lex], {"pairs": pairs})


@dataset()
def geo(n: int) -> Data:
    """`k` has `n` members `m0`... around 13,48, one per square kilometre; `m0` is in the middle."""
    rng, side = random.Random(1), n**0.5
    points = [(13 + (rng.random() - 0.5) * side / 74, 48 + (rng.random() - 0.5) * side / 111) for _ in range(n - 1)]
    return Data(fill(["GEOADD", "k"], ((*point, f"m{at}") for at, point in enumerate([(13.0, 48.0), *points]))))


@dataset()
def stream(n: int) -> Data:
    """`k` and `log` have `n` entries `1-1`, `1-2`... of two fields. In the group `g` of `k`, all are pending for `c`.
    `queue` is empty, with a group `g`."""
    commands: list[Command] = [["XGROUP", "CREATE", key, "g", 0, "MKSTREAM"] for key in ("k", "queue")]
    for key in "k", "log":
        commands += [["XADD", key, f"1-{at + 1}", "user", at, "text", letters(16, at)] for at in range(n)]
    commands += [["XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">"]]
    return Data(commands, {"id": lambda rng: f"1-{rng.randrange(n) + 1}"})


@dataset()
def array(n: int) -> Data:
    """`k` and the ring buffer `ring` have `n` strings `m0`...; `numbers` has integers, and `sparse` every 1000th index."""
    members = [f"m{at}" for at in range(n)]
    sparse = fill(["ARMSET", "sparse"], ((at * 1000, member) for at, member in enumerate(members)))
    dense: list[Command] = [["ARSET", "k", 0, *members], ["ARSET", "numbers", 0, *range(n)]]
    return Data([*dense, ["ARRING", "ring", n, *members], *sparse])


@dataset((10, 100, 1_000))
def script(n: int) -> Data:
    """The `SCRIPTS`, whose digests are <constant> and so on, and the `LIBRARY`. `k` is a hash of `n` fields, `s` a
    string, and <json> an array of `n` objects."""
    commands: list[Command] = [["SCRIPT", "LOAD", text] for text in SCRIPTS.values()]
    commands += [["FUNCTION", "LOAD", "REPLACE", LIBRARY], ["SET", "s", "value"]]
    commands += fill(["HSET", "k"], ((f"f{at}", at) for at in range(n)))
    values: dict[str, Value] = {name: hashlib.sha1(text.encode()).hexdigest() for name, text in SCRIPTS.items()}
    return Data(
        commands, {**values, "library": LIBRARY, "json": compact([{"id": at, "name": f"item {at}"} for at in range(n)])}
    )


def vector_set_of(n: int, quantization: str) -> Data:
    rng = random.Random(1)
    commands: list[Command] = [
        ["VADD", "k", "FP32", vector(rng), f"m{at}", quantization, "SETATTR", compact({"year": 1950 + at % 70})]
        for at in range(n)
    ]
    # The element `v` of a binary set with two dimensions, without links.
    chunk = b"\0\0\1" + bytes(7) + struct.pack("<f", 1) + b"\1v\0"
    return Data(commands, {"vector": vector, "quantization": quantization, "chunk": chunk})


@dataset((500, 5_000))
def vector_set(n: int) -> Data:
    """`k` has `n` vectors `m0`... of 384 dimensions, with `NOQUANT` and an attribute `year`."""
    return vector_set_of(n, "NOQUANT")


@dataset((500, 5_000))
def q8_vector_set(n: int) -> Data:
    """As `vector-set`, with `Q8`."""
    return vector_set_of(n, "Q8")


@dataset((100, 1_000, 10_000, 100_000), needs_modules=True)
def bloom(n: int) -> Data:
    """`k` is a filter for `2n` items with an error rate of 0.1 %, and holds `n` items `m0`...."""
    return Data([["BF.RESERVE", "k", 0.001, 2 * n], *fill(["BF.MADD", "k"], ([f"m{at}"] for at in range(n)))])


@dataset(needs_modules=True)
def json_(n: int) -> Data:
    """`k` holds <document>: `items` has `n` objects, `map` `n` members `f0`..., `list` `n` integers, and `text` `10n`
    letters; `count`, `one`, `flag` and `name` are scalars."""
    items = [{"id": at, "name": f"item {at}", "price": at % 100 + 0.25, "tags": ["a", "b"]} for at in range(n)]
    parts = {"items": items, "map": {f"f{at}": at for at in range(n)}, "list": list(range(n)), "text": letters(10 * n)}
    document = compact({"count": 10**6, "one": 1, "flag": True, "name": "a name", **parts})
    return Data([["JSON.SET", "k", "$", document]], {"document": document})


@dataset((30, 300, 3_000, 30_000), needs_modules=True)
def indexed_json(n: int) -> Data:
    """The document `k` has `n` indexed `tags`, an indexed `rank`, and a `count` that is not indexed."""
    schema = "$.tags[*] AS tags TAG $.rank AS rank NUMERIC"
    document = compact({"count": 10**6, "rank": 10**6, "tags": [f"t{at}" for at in range(n)]})
    return Data([f"FT.CREATE idx ON JSON PREFIX 1 k SCHEMA {schema}".split(), ["JSON.SET", "k", "$", document]])


@dataset((2_000, 20_000), needs_modules=True)
def search(n: int) -> Data:
    """The index `idx` of `n` hashes `doc:0`...: a `body` of 65 words out of 30,000 by Zipf's law, one of 20 `category`
    tags, a `price` and a `place`. <common> is one of the words of rank 5 to 15, <medium> of 100 to 300, <rare> of
    1,000 to 2,000; <phrase> is two words of a document."""
    rng = random.Random(1)
    alphabet = letters(9 * 30_000)
    words = [alphabet[9 * at : 9 * at + 5 + at % 5] for at in range(30_000)]
    weights = list(accumulate(1 / rank for rank in range(1, len(words) + 1)))

    def text(rng: random.Random) -> str:
        return " ".join(rng.choices(words, cum_weights=weights, k=65))

    schema = "body TEXT category TAG SORTABLE price NUMERIC SORTABLE place GEO"
    commands: list[Command] = [f"FT.CREATE idx PREFIX 1 doc: SCHEMA {schema}".split()]
    texts = [text(rng) for _ in range(n)]
    for at, body in enumerate(texts):
        place = f"{12 + 2 * rng.random():.5f},{47 + 2 * rng.random():.5f}"
        fields: Command = ["body", body, "category", f"c{at % 20}", "price", rng.randrange(1000), "place", place]
        commands.append(["HSET", f"doc:{at}", *fields])
    values: dict[str, Value] = {
        "common": lambda rng: rng.choice(words[5:15]),
        "medium": lambda rng: rng.choice(words[100:300]),
        "rare": lambda rng: rng.choice(words[1000:2000]),
        "prefix": lambda rng: rng.choice(words[100:300])[:3],
        "suffix": lambda rng: rng.choice(words[100:300])[-4:],
        "phrase": lambda rng: " ".join(rng.choice(texts).split()[10:12]),
        "frequent_phrase": f"{words[1]} {words[2]}",
        "text": text,
    }
    return Data(commands, values)


def vector_index_of(n: int, algorithm: str) -> Data:
    rng = random.Random(1)
    schema = f"category TAG v VECTOR {algorithm} 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
    hashes: list[Command] = [["HSET", f"doc:{at}", "category", f"c{at % 20}", "v", vector(rng)] for at in range(n)]
    return Data([f"FT.CREATE idx PREFIX 1 doc: SCHEMA {schema}".split(), *hashes], {"vector": vector})


@dataset((500, 5_000), needs_modules=True)
def flat(n: int) -> Data:
    """The `FLAT` index `idx` of `n` hashes `doc:0`..., with a vector `v` of 384 dimensions and one of 20 categories."""
    return vector_index_of(n, "FLAT")


@dataset((500, 5_000), needs_modules=True)
def hnsw(n: int) -> Data:
    """As `flat`, with `HNSW`."""
    return vector_index_of(n, "HNSW")


@dataset((55_000, 550_000))
def transfer(n: int) -> Data:
    """`n` keys: of eleven, ten are strings of 64 bytes, and one is a hash, list, set or sorted set of ten elements."""
    rng = random.Random(1)
    commands = fill(["MSET"], ((f"key:{at}", rng.randbytes(32).hex()) for at in range(n - n // 11)))
    members = [f"member:{at}" for at in range(10)]
    pairs = [word for at, member in enumerate(members) for word in (str(at), member)]
    kinds = [("HSET", pairs), ("RPUSH", members), ("SADD", members), ("ZADD", pairs)]
    return Data(commands + [[kinds[at % 4][0], f"collection:{at}", *kinds[at % 4][1]] for at in range(n // 11)])
