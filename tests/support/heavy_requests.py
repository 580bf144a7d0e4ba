"""Heavy requests for any command, drawn from the argument grammar that the server reports."""

import json
import math

MIB = 1 << 20
# Of four shards, each tag is in another one.
TAGS = ["{a}", "{b}", "{c}", "{d}"]
REQUEST_BYTES = 24 * MIB
# A call may take seconds on a large value, as in Redis, and a transaction holds its shards until the last one ends.
PASSES_MAX = 16
KINDS = {"bitmap": "string", "sorted-set": "zset", "hyperloglog": "hll"}
MODULE_KINDS = {"json.": "json", "bf.": "filter", "v": "vectors"}
ANY_KINDS = ["string", "list", "set", "hash", "zset", "stream", "json", "filter", "array", "geo"]
INDEXES = {
    "hashes": "ON HASH PREFIX 2 {a}hash doc: SCHEMA 1 TEXT 2 TAG 3 NUMERIC SORTABLE",
    "documents": "ON JSON PREFIX 2 {b}json json: SCHEMA $.a AS 1 TEXT $.b[*] AS 2 TAG $..c AS 3 NUMERIC",
}
REPEAT = "local r for i = 1, ARGV[1] do r = redis.call(unpack(ARGV, 2)) end return r"


def as_map(pairs):
    return {name.decode(): value for name, value in zip(pairs[::2], pairs[1::2], strict=True)}


def text_of(value):
    return value.decode() if isinstance(value, bytes) else value


def grammar_of(connection):
    """For each command that has a key: its group, its arguments, and whether it may pass over a whole value."""
    commands = {}
    for name, described in as_map(connection.call("COMMAND", "DOCS")).items():
        command = as_map(described)
        variants = {sub: as_map(it) for sub, it in as_map(command.get("subcommands", [])).items()} or {name: command}
        for called, variant in variants.items():
            group, arguments = text_of(variant["group"]), variant.get("arguments", [])
            is_data = group not in ("scripting", "pubsub", "transactions", "server", "cluster") and name != "migrate"
            if is_data and "b'key'" in str(arguments):
                commands[called] = (group, arguments, not text_of(variant["complexity"]).startswith("O(1)"))
    return commands


class HeavyRequests:
    """Sizes and counts are as often small as large. Many calls are invalid, as the grammar says nothing about values."""

    def __init__(self, grammar, rng):
        self.grammar, self.names, self.rng = grammar, sorted(grammar), rng
        self.left = self.count = self.repeats_max = 0
        self.kind = self.tag = None

    def size(self, most):
        return int(math.exp(self.rng.uniform(0, math.log(max(most, 1) + 1))))

    def request(self):
        """A call by itself, or several in a pipeline, a transaction or a script."""
        rng, self.left = self.rng, REQUEST_BYTES
        self.tag = rng.choice([None, *TAGS])
        form = rng.randrange(10)
        if form == 0:
            return self.documents()
        if form == 1:
            return [self.search()]
        if form == 2:
            call = self.call()[:7000]
            return [("EVAL", REPEAT, 1, self.key(), self.size(1000), *call)]
        calls = []
        for _ in range(1 if form < 6 else self.size(20)):
            before, call = self.left, self.call()
            repeats = 1 if form < 6 else self.size(min(self.repeats_max, self.left // max(before - self.left, 1)))
            self.left -= (before - self.left) * (repeats - 1)
            calls += [call] * repeats
        return [("MULTI",), *calls, ("EXEC",)] if form > 7 else calls

    def call(self):
        name = self.rng.choice(self.names)
        group, arguments, is_linear = self.grammar[name]
        self.repeats_max = PASSES_MAX if is_linear else 1000
        of_module = [kind for prefix, kind in MODULE_KINDS.items() if name.startswith(prefix)]
        self.kind = of_module[0] if of_module else KINDS.get(group, group)
        if self.kind == "generic":
            self.kind = self.rng.choice(ANY_KINDS)
        self.count = self.size(self.rng.choice([3, 1000, 100_000]))
        words = name.split("|")
        for argument in arguments:
            self.add(as_map(argument), words)
        self.left -= 64
        return words

    def add(self, argument, words):
        flags, kind = [text_of(flag) for flag in argument.get("flags", [])], text_of(argument["type"])
        if "optional" in flags and self.rng.randrange(3):
            return
        parts, length = [as_map(it) for it in argument.get("arguments", [])], self.rng.choice([1, 1, 1000, 4 * MIB])
        for repeat in range(self.count if "multiple" in flags else 1):
            if repeat and self.left <= 0:
                return
            if "token" in argument and (repeat == 0 or "multiple_token" in flags):
                words.append(argument["token"])
            if kind in ("oneof", "block"):
                for part in parts if kind == "block" else [self.rng.choice(parts)]:
                    self.add(part, words)
            elif kind != "pure-token":
                words.append(self.value(text_of(argument["name"]), kind, length))
                self.left -= len(str(words[-1])) + 16

    def key(self):
        return f"{self.tag or self.rng.choice(TAGS)}{self.kind}{self.rng.randrange(2)}"

    def value(self, name, kind, length):
        rng = self.rng
        by_name = {
            "timeout": lambda: 0.01,
            "milliseconds": lambda: 1,
            "path": self.path,
            "json": lambda: json.dumps(self.document(self.size(min(self.left // 16, 100_000)))),
            "error-rate": lambda: 10.0 ** -self.size(300),
            "longitude": rng.random,
            "latitude": rng.random,
            "group": lambda: "g",
            "groupname": lambda: "g",
        }
        if name in by_name:
            return by_name[name]()
        if kind == "key":
            return self.key()
        if name.startswith("num") or self.kind == "vectors" and name == "count":
            return self.count
        if kind == "pattern" or name in ("glob", "regex"):
            return rng.choice(["*", "#", f"{self.key()[:3]}string*", "*x" * self.size(300) + "y"])
        if kind in ("integer", "double", "unix-time"):
            return rng.choice([0, -1, self.size(1 << 28), self.size(1 << 16), self.size(1 << 16), -self.size(1 << 22)])
        if name.endswith("id") or name in ("min", "max", "start", "stop", "end"):
            return rng.choice([0, "-", "+", -1, ">", "-inf", "+inf"])
        return str(self.size(100_000)).ljust(self.size(min(length, self.left)), "x")

    def path(self):
        steps = [".a", ".b", ".c", "[*]", ".*", "..*", "..c", "[0,0,0]", "[-1]", '[?(@=~"x{50}y")]']
        return "$" + "".join(self.rng.choices(steps, k=self.rng.choice([0, 0, 1, 2, 4])))

    def words(self, count):
        return [f"w{self.size(5000)}" for _ in range(count)]

    def document(self, count, depth=0):
        nested = self.document(count // 2, depth + 1) if depth < self.size(100) - 1 else None
        return {"a": " ".join(self.words(count // 2)), "b": self.words(count // 4), "c": count, "d": nested}

    def documents(self):
        """Many keys for the indexes, which also give tiering values to spill."""
        words, first = self.size(1000), self.rng.randrange(100_000)
        numbers = range(first, first + self.size(100_000 // words))
        if self.rng.randrange(2):
            return [("JSON.SET", f"json:{it}", "$", json.dumps(self.document(words))) for it in numbers]
        fields = (
            1,
            " ".join(self.words(words)),
            2,
            ",".join(self.words(words)),
            4,
            "x" * self.size(self.left // len(numbers)),
        )
        return [("HSET", f"doc:{it}", 3, it, *fields) for it in numbers]

    def search(self):
        rng, words = self.rng, self.words(self.size(300))
        queries = ["*", "w*", "|".join(words), f'"{" ".join(words)}"', f"%{words[0]}%", f"@2:{{{'|'.join(words)}}}"]
        call = [rng.choice(list(INDEXES)), rng.choice([*queries, "@3:[0 +inf]"]), "DIALECT", 2]
        if rng.randrange(2):
            return ["FT.SEARCH", *call, *rng.choice([(), ("SORTBY", 3), ("HIGHLIGHT",)]), "LIMIT", 0, self.size(10_000)]
        steps = [
            ("LOAD", "*"),
            ("LOAD", 1, "@1", "GROUPBY", 1, "@1"),
            ("GROUPBY", 1, "@2", "REDUCE", "TOLIST", 1, "@1"),
        ]
        return ["FT.AGGREGATE", *call, *rng.choice(steps), *rng.choice([(), ("WITHCURSOR", "MAXIDLE", 20_000)])]
