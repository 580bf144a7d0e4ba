"""How much CPU time the default `script-max-steps` is worth, on Redis and on Piccolo, for loops of different kinds.

Run it with `tests` in PYTHONPATH, and PICCOLO_BIN and PICCOLO_ORACLE_8 set. It starts both servers itself.
"""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

from support.node import Node
from support.redis_server import RedisServer

FILL = """for i = 1, 10000 do
    redis.call('rpush', 'l', 'job:' .. i) redis.call('sadd', 's', 'm' .. i) redis.call('zadd', 'z', i / 10, i)
    redis.call('hset', 'h', 'f' .. i % 100, i) redis.call('set', 'k' .. i, i) redis.call('pfadd', 'p', i)
end redis.call('setrange', 'b', 1e5, 'x')"""

LOOPS = [
    "",
    "x = (x + i * 3) % 7",
    "t[i % 1000] = {i, i}",
    "x = 'key:' .. i",
    "x = i / 7 .. ''",
    "x = string.format('%d:%s', i, 'a')",
    "x = text:gsub('%a+', 'b')",
    "x = cjson.decode(cjson.encode({id = i, text = text}))",
    "redis.call('get', 'k1')",
    "redis.call('get', 'b')",
    "redis.call('set', 'n' .. i, text) redis.call('del', 'n' .. i)",
    "redis.call('hincrby', 'h', 'f99', 1)",
    "redis.call('hgetall', 'h')",
    "redis.call('incrbyfloat', 'f', 0.1)",
    "redis.call('zadd', 'z', i % 977, i % 10000)",
    "redis.call('zrange', 'z', 0, 99, 'withscores')",
    "redis.call('xadd', 'x', 'maxlen', '~', 1000, '*', 'f', i)",
    "redis.call('lrem', 'l', 0, 'job:none')",
    "redis.call('lindex', 'l', i % 10000)",
    "redis.call('scan', 0, 'match', 'k1*', 'count', 1000)",
    "redis.call('sunionstore', 's2', 's')",
    "redis.call('zinterstore', 'z2', 2, 'z', 'z')",
    "redis.call('sort', 'l', 'alpha', 'limit', 0, 1)",
    "redis.call('bitcount', 'b')",
    "redis.call('pfcount', 'p')",
]
SAMPLE_STEPS = 30_000_000


def cpu_seconds(server):
    user, system = Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def run(server, body, rounds):
    """The CPU seconds of a loop, and on Piccolo its steps."""
    script = f"local x, t, text = 0, {{}}, ('word '):rep(20) for i = 1, {rounds} do {body} end return os.clock() * 1e8"
    before = cpu_seconds(server)
    steps = server.client(socket_timeout=60).eval(script, 0)
    return cpu_seconds(server) - before, steps


def main():
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        piccolo = Node(folder / "piccolo")
        stack.callback(piccolo.kill)
        piccolo.start()
        redis = RedisServer(os.environ["PICCOLO_ORACLE_8"], folder / "redis", "--bind", "127.0.0.1")
        stack.callback(redis.kill)
        budget = int(piccolo.client().config_get("script-max-steps")["script-max-steps"])
        for server in piccolo, redis:
            server.client().eval(FILL, 0)
        print("| loop body | steps | Redis, s | Piccolo, s |\n| --- | --: | --: | --: |")
        for body in LOOPS:
            each = (run(piccolo, body, 20)[1] - run(piccolo, body, 10)[1]) / 10
            rounds = int(SAMPLE_STEPS / each)
            (ours, steps), (theirs, _) = run(piccolo, body, rounds), run(redis, body, rounds)
            print(f"| `{body}` | {steps / rounds:.0f} | {theirs * budget / steps:.1f} | {ours * budget / steps:.1f} |")


if __name__ == "__main__":
    main()
