"""Measures every data command alone, pipelined, in a MULTI and in a script, on one shard and on eight, and lists the outliers.

    PICCOLO_BIN=... python tests/measure_commands.py [COMMAND ...]

The calls are those of the simulator (crates/sim/src/table/calls.txt), with each of their alternatives once. The exit code is 1
if a measurement fails: it exceeds the time limit, or gets an error that reports an outage.
"""

import random
import re
import sys
import time
from collections import defaultdict
from functools import partial

from support.comparison import SHARDS, bounded, comparing, encode, exchange, milliseconds, parser, ratio
from support.errors import is_outage
from support.node import ROOT
from support.resp import ReplyError

KEYS = 16
"""Of each type."""
SCRIPT = """
local at, errors = 1, {}
while at <= #ARGV do
    local reply = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
    if type(reply) == 'table' and reply.err then errors[#errors + 1] = reply end
    at = at + ARGV[at] + 1
end
return errors
"""
MODES = {
    # The bound of the ratio to one shard, and the pipelines that send the calls.
    "alone": (10, lambda calls: [[words] for words in calls]),
    "pipelined": (10, lambda calls: [calls]),
    "MULTI": (10, lambda calls: [[("MULTI",), *calls, ("EXEC",)]]),
    "script": (50, lambda calls: [[("EVAL", SCRIPT, 0, *(it for words in calls for it in (len(words), *words)))]]),
}
FILLERS = {
    "string": "for i = 1, ARGV[1] do redis.call('APPEND', KEYS[1], 'filler') end",
    "hash": "for i = 1, ARGV[1] do redis.call('HSET', KEYS[1], 'f' .. i, i) end",
    "list": "for i = 1, ARGV[1] do redis.call('RPUSH', KEYS[1], i) end",
    "set": "for i = 1, ARGV[1] do redis.call('SADD', KEYS[1], 'f' .. i) end",
    "zset": "for i = 1, ARGV[1] do redis.call('ZADD', KEYS[1], -i, 'f' .. i) end",
    "geo": "for i = 1, ARGV[1] do redis.call('GEOADD', KEYS[1], -i % 90 - 90, i % 80, 'f' .. i) end",
    "hyperloglog": "for i = 1, ARGV[1] do redis.call('PFADD', KEYS[1], i) end",
    "stream": "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '99999999999999-*', 'f', i) end",
}
CONSTANTS = {
    "%long": "short",
    "%ms": 10**9,
    "%s": 10**6,
    "%atms": 10**13,
    "%ats": 10**10,
    "%db": 1,
    "%client": "c",
    "%timeout": 0.001,
    "%block": 1,
    "%next": "99999999999999-*",
    "%debug": "encoding",
}


def variants(template):
    """For each command of the template, calls that together take each alternative of its arguments."""
    names, *parts = [part.strip("()").split("|") for part in template.removeprefix("+").split()]
    choices = [[part[number % len(part)] for part in parts] for number in range(max(map(len, parts), default=1))]
    return [" ".join(" ".join([name, *words]).replace(",", " ").split()) for name in names for words in choices]


def read_calls():
    """Returns the calls, each with the type of its keys, and by type the calls that create a key."""
    calls, creating = {}, defaultdict(list)
    for line in (ROOT / "crates/sim/src/table/calls.txt").read_text().splitlines():
        if line.startswith("["):
            kind = line.strip("[]").split()[-1]
            kind = kind if kind in FILLERS else "string"
        elif line and not line.startswith("#"):
            calls |= dict.fromkeys((kind, call) for call in variants(line))
            if line.startswith("+") and re.fullmatch(r"[^@$]*@[^@$]*", line):
                creating[kind].append(variants(line)[0])
    return list(calls), creating


def expand(call, kind, rng, payload, key=None):
    """Fills in the placeholders, as crates/sim/src/table/generate.rs does."""

    def word(text):
        if text.startswith("@"):
            return key or f"app:{text[1:] or kind}:{rng.randrange(KEYS)}"
        if text == "$payload":
            return payload
        if re.fullmatch(r"\$\w+", text):
            return "return redis.call('EXISTS', 'app:string:0', unpack(KEYS))"
        drawn = {"%u": rng.randrange(1000), "%m": f"m{rng.randrange(6)}", "%id": f"99999999999999-{rng.randrange(8)}"}
        text = re.sub("%n(?!ext)|%k", lambda _: str(rng.randint(1, 4)), text.replace("%p", "app:"))
        return (CONSTANTS | drawn).get(text, text)

    return [word(text) for text in call.split()]


def measure(arguments, creating, kind, call, mode, errors, nodes):
    """Returns the seconds, and adds the number of error replies to `errors`. Both clusters get the same calls."""
    rng = random.Random(call)
    with nodes[0].connect(None) as connection:
        connection.call("SET", "app:payload", 1)
        payload, setup = connection.call("DUMP", "app:payload"), []
        for each in sorted({kind, *re.findall(r"[@p](string|hash|set|list|zset)\b", call)}):
            for number in range(KEYS):
                key = f"app:{each}:{number}"
                setup += [expand(create, each, rng, payload, key) for create in creating[each] * 2]
                if arguments.elements and number % 4 == 0:
                    setup.append(("EVAL", FILLERS[each], 1, key, arguments.elements))
        exchange(connection, setup)
        batches = MODES[mode][1]([expand(call, kind, rng, payload) for _ in range(arguments.calls)])
        requests, replies = [(encode(batch), len(batch)) for batch in batches], []
        start = time.perf_counter()
        for request, count in requests:
            connection.send(request)
            replies += [connection.reply() for _ in range(count)]
        seconds = time.perf_counter() - start
    parts = [part for reply in replies for part in (reply if isinstance(reply, list) else [reply])]
    refused = [part for part in parts if isinstance(part, ReplyError)]
    assert not any(map(is_outage, refused)), next(filter(is_outage, refused))
    errors.add(len(refused))
    return seconds


def main():
    options = parser(__doc__)
    options.add_argument("commands", nargs="*", metavar="COMMAND", type=str.lower, help="default: all")
    options.add_argument("--mode", action="append", choices=MODES, help="may be repeated (default: all)")
    options.add_argument("--calls", type=int, default=20, help="of each measurement (default: 20)")
    options.add_argument("--elements", type=int, default=0, help="added to every fourth key (default: 0)")
    options.add_argument("--all", action="store_true", help="lists every measurement")
    arguments = options.parse_args()
    calls, creating = read_calls()
    if unknown := set(arguments.commands) - {call.split()[0] for _, call in calls}:
        options.error(f"calls.txt lacks {', '.join(unknown)}")
    calls = [(kind, call) for kind, call in calls if not arguments.commands or call.split()[0] in arguments.commands]
    print(f"| call | mode | 1 shard, ms | {SHARDS} shards, ms | ratio | error replies |")
    print("| --- | --- | --: | --: | --: | --: |")
    modes, outliers, failures = arguments.mode or list(MODES), 0, 0
    with comparing(arguments) as comparison:
        for kind, call in calls:
            for mode in modes:
                errors, bound = set(), MODES[mode][0]
                one, many = comparison.medians(partial(measure, arguments, creating, kind, call, mode, errors))
                factor = ratio(many, one)
                is_outlier = factor is None or factor > bound or len(errors) > 1
                outliers, failures = outliers + is_outlier, failures + (factor is None)
                if is_outlier or arguments.all:
                    cells = [f"`{call}`", mode, milliseconds(one), milliseconds(many), bounded(factor, bound)]
                    print("|", " | ".join([*cells, " or ".join(map(str, sorted(errors)))]), "|", flush=True)
    print(f"\n{outliers} outliers in {len(calls) * len(modes)} measurements, of which {failures} failed")
    return failures > 0


if __name__ == "__main__":
    sys.exit(main())
