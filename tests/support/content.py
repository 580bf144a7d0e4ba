"""The whole content of a store as JSON, read with ordinary commands."""

import hashlib
import json

SETTINGS = ("maxmemory", "maxmemory-policy", "hash-max-listpack-entries", "notify-keyspace-events", "slowlog-max-len")
LONGEST = 600
"""A longer value is represented by its hash."""
NEW_STREAM_FIELDS = ("idmp-", "pids-", "iids-")
"""Format 1 lacks the fields of `XINFO STREAM` that start so."""


def text(reply):
    if isinstance(reply, bytes):
        return reply.decode("latin-1")
    if isinstance(reply, dict):
        return {name: text(value) for name, value in reply.items()}
    return [text(each) for each in reply] if isinstance(reply, list) else reply


def format_of(connection):
    """The format that the cluster uses. The release of format 1 does not report it."""
    return json.loads(connection.call("PICCOLO", "STATUS"))["cluster"].get("format", 1)


def family_rules(node):
    """The key families and their shards. `content` omits them: a resize changes them, and backups lack them."""
    with node.connect(timeout=60) as connection:
        families = json.loads(connection.call("PICCOLO", "FAMILY", "LIST"))["families"]
    rules = [{name: family[name] for name in ("prefixes", "observed", "placement", "shard")} for family in families]
    return sorted(rules, key=lambda rule: rule["prefixes"])


def read_array(call, key):
    return [call("ARSCAN", key, 0, 2**64 - 2), call("ARNEXT", key)]


def read_bloom_filter(call, key):
    """Includes false positives."""
    return [call("BF.INFO", key), [int(answer) for answer in call("BF.MEXISTS", key, *range(200))]]


def read_vector_set(call, key):
    """Includes the graph."""
    parts = ("VEMB", "VGETATTR", "VLINKS")
    return [[name, *(call(part, key, name) for part in parts)] for name in call("VRANGE", key, "-", "+")]


EXTENSION_TYPES = {
    "ReJSON-RL": lambda call, key: call("JSON.GET", key),
    "array": read_array,
    "MBbloom--": read_bloom_filter,
    "vectorset": read_vector_set,
}


def describe(connection, key, has_field_expiry):
    kind = connection.call("TYPE", key)
    read = {
        "string": ("GET", key),
        "list": ("LRANGE", key, 0, -1),
        "hash": ("HGETALL", key),
        "set": ("SMEMBERS", key),
        "zset": ("ZRANGE", key, 0, -1, "WITHSCORES"),
        "stream": ("XINFO", "STREAM", key, "FULL", "COUNT", 0),
    }
    value = text(connection.call(*read[kind]) if kind in read else EXTENSION_TYPES[kind](connection.call, key))
    if kind == "set":
        value.sort()
    if kind == "hash" and has_field_expiry:
        names = connection.call("HKEYS", key)
        times = connection.call("HPEXPIRETIME", key, "FIELDS", len(names), *names)
        value |= {name: [value[name], at] for name, at in zip(text(names), times, strict=True) if at != -1}
    if kind == "stream":
        value = {name: field for name, field in value.items() if not name.startswith(NEW_STREAM_FIELDS)}
        for group in value["groups"]:
            group.pop("nacked-count", None)
    encoded = json.dumps(value, sort_keys=True)
    if len(encoded) > LONGEST:
        value = "sha256 " + hashlib.sha256(encoded.encode()).hexdigest()
    return [kind, connection.call("PEXPIRETIME", key), value]


def content(node, pattern="*"):
    """Keys that match, as `db/key`: [type, expiry, value], and users, settings, functions and any search indexes.

    A hash field that expires is [value, expiry].
    """
    with node.connect(timeout=60) as connection:
        # Scores arrive as numbers, however they are formatted.
        connection.call("HELLO", 3)
        has_field_expiry = format_of(connection) >= 2
        found = {
            "users": text(connection.call("ACL", "LIST")),
            "settings": text(connection.call("CONFIG", "GET", *SETTINGS)),
            "functions": text(connection.call("FUNCTION", "LIST", "WITHCODE")),
        }
        for index in sorted(connection.call("FT._LIST")) if format_of(connection) >= 4 else ():
            info = text(connection.call("FT.INFO", index))
            found[f"index {text(index)}"] = [info["index_definition"], info["attributes"]]
        for db in range(int(connection.call("CONFIG", "GET", "databases")["databases"])):
            connection.call("SELECT", db)
            for key in sorted(connection.call("KEYS", pattern)):
                found[f"{db}/{text(key)}"] = describe(connection, key, has_field_expiry)
    return found
