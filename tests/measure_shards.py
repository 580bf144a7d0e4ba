"""Measures requests whose keys span shards, on one shard and on eight, at their usual size and at ten times that.

    PICCOLO_BIN=... PICCOLO_NODE_MODULES=... python tests/measure_shards.py [ROW ...]

No key has a hash tag or a job library's default prefix. The exit code is 1 if a request fails or exceeds the time limit.
`cargo xtask lint` installs the Python environment and the Node.js packages under target/test-tools/.
"""

import itertools
import os
import selectors
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from dramatiq import Message
from dramatiq.brokers.redis import RedisBroker
from redis.crc import key_slot

from support.comparison import SHARDS, bounded, comparing, encode, milliseconds, parser, ratio
from support.juicefs import create_file
from support.node import ROOT, environment
from support.resp import ReplyError, command
from support.waiting import wait_until

GROWTH_BOUND = 15
"""How many times as long ten times the size may take."""


def shard_of(key):
    return key_slot(key.encode()) * SHARDS // 16384


def apart(count):
    """Keys on that many different shards."""
    return list({shard_of(key): key for key in map("app:{}".format, range(100))}.values())[:count]


def timed(work):
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def send(node, commands):
    """The seconds that one pipeline takes, without encoding it. Any error reply fails the measurement."""
    request = encode(commands)
    with node.connect(None) as connection:
        start = time.perf_counter()
        connection.send(request)
        replies = [connection.reply() for _ in commands]
        seconds = time.perf_counter() - start
    for reply in replies:
        for part in reply if isinstance(reply, list) else [reply]:
            if isinstance(part, ReplyError):
                raise part
    return seconds


def call(node, *words):
    with node.connect(None) as connection:
        return connection.call(*words)


def fill(node, head, elements):
    """Adds the elements, each a tuple of words, to one collection."""
    elements = iter(elements)
    with node.connect(None) as connection:
        while some := list(itertools.islice(elements, 1000)):
            connection.call(*head, *itertools.chain(*some))


def create_hashes(node, keys):
    """Shard by shard, so that the setup does not depend on what is measured."""
    for _, own in itertools.groupby(sorted(keys, key=shard_of), shard_of):
        send(node, [("HSET", key, "name", "job", "data", "{}") for key in own])


def concurrently(work, arguments):
    with ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(work, arguments))


def javascript(program, node, *arguments):
    words = ["node", ROOT / "tests/programs" / program, *map(str, (*node.redis_address, *arguments))]
    env = environment(NODE_PATH=os.environ["PICCOLO_NODE_MODULES"])
    ended = subprocess.run(words, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    return float(ended.stdout)


def dramatiq(size, nodes):
    """Dramatiq fetches delayed jobs as a worker with eight threads does at its start"""
    broker = RedisBroker(client=nodes[0].client(socket_timeout=None, decode_responses=False), namespace="tasks")
    broker.broker_id, broker.maintenance_chance = "worker", 0
    assert shard_of("tasks:default.DQ") != shard_of("tasks:__acks__.worker.default.DQ")
    message = Message("default.DQ", "note", (), {}, {"eta": 2**42}).encode()
    fill(nodes[0], ("HSET", "tasks:default.DQ.msgs"), ((job, message) for job in range(size)))
    fill(nodes[0], ("RPUSH", "tasks:default.DQ"), zip(range(size)))
    # This loads the scripts.
    assert broker.do_qsize("default") == size
    fetched = []
    seconds = timed(lambda: fetched.extend(iter(lambda: len(broker.do_fetch("default.DQ", 8000)), 0)))
    assert sum(fetched) == size
    return seconds


def drain(size, nodes):
    """BullMQ's `drain()` of waiting jobs"""
    create_hashes(nodes[0], [f"app:jobs:{job}" for job in range(1, size + 1)])
    fill(nodes[0], ("LPUSH", "app:jobs:wait"), zip(range(1, size + 1)))
    seconds = javascript("bullmq_drain.js", nodes[0], "app")
    assert call(nodes[0], "DBSIZE") < 10
    return seconds


def delete(size, nodes):
    """a script deletes the keys named in a list"""
    keys = [f"app:{number}" for number in range(size)]
    create_hashes(nodes[0], keys)
    fill(nodes[0], ("RPUSH", "app:list"), zip(keys))
    script = "for _, key in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do redis.call('DEL', key) end"
    seconds = send(nodes[0], [("EVAL", script, 1, "app:list")])
    assert call(nodes[0], "DBSIZE") == 1
    return seconds


def brpop(size, nodes):
    """200 workers `BRPOP` jobs from the same three queues"""
    queues, popped = apart(3), []
    pop = command("BRPOP", *queues, 0)
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for node in itertools.islice(itertools.cycle(nodes), 200):
            worker = stack.enter_context(node.connect(None))
            worker.send(pop)
            selector.register(worker.socket, selectors.EVENT_READ, worker)
        clients = [node.client() for node in nodes]
        wait_until(lambda: sum(it.info("clients")["blocked_clients"] for it in clients) == 200, "all block", 60)

        def work():
            while len(popped) < size:
                for key, _ in selector.select():
                    reply = key.data.reply()
                    assert isinstance(reply, list), reply
                    popped.append(int(reply[1]))
                    key.data.send(pop)

        producer = stack.enter_context(nodes[0].connect(None))
        pushes = encode(("LPUSH", queues[job % 3], job) for job in range(size))
        seconds = timed(lambda: (producer.send(pushes), work()))
    assert sorted(popped) == list(range(size))
    return seconds


def evalsha(size, nodes):
    """pipelined `EVALSHA`s with one key each"""
    digest = call(nodes[0], "SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])")
    return send(nodes[0], [("EVALSHA", digest, 1, f"app:{number}") for number in range(size)])


def pipelines(size, nodes):
    """two concurrent pipelines, in which every hundredth command uses one shared key"""

    def write(client):
        keys = (f"app:{client}:{number}" if number % 100 else "app:shared" for number in range(size))
        return nodes[client], [("INCR", key) for key in keys]

    seconds = max(concurrently(lambda each: send(*each), [write(0), write(1)]))
    assert int(call(nodes[0], "GET", "app:shared")) == 2 * len(range(0, size, 100))
    return seconds


def pottery(size, nodes):
    """a `MULTI` of so many times `COPY`, `PFADD`, `UNLINK`, as pottery tests members of a HyperLogLog"""
    call(nodes[0], "PFADD", "app:seen", *range(100))
    commands = []
    for number in range(size):
        copy = f"app:copy:{number}"
        commands += [("COPY", "app:seen", copy), ("PFADD", copy, number), ("UNLINK", copy)]
    return send(nodes[0], [("MULTI",), *commands, ("EXEC",)])


def counters(size, nodes):
    """8 clients create files as JuiceFS does: `WATCH` of their own keys, and two shared counters in each `MULTI`"""

    def create(client):
        with nodes[client % len(nodes)].connect(None) as connection:
            for inode in range(8 + client, 8 + size, 8):
                create_file(connection, client, inode)

    seconds = timed(lambda: concurrently(create, range(8)))
    assert int(call(nodes[0], "GET", "totalInodes")) == size
    return seconds


def small_side(size, nodes):
    """`SINTER` of 10 members with a large set, and `ZRANGESTORE` of 10 from a large sorted set"""
    small, large, ranked, top = apart(4)
    call(nodes[0], "SADD", small, *(f"m{number}" for number in range(10)))
    fill(nodes[0], ("SADD", large), ((f"m{number}",) for number in range(size)))
    fill(nodes[0], ("ZADD", ranked), ((number, f"m{number}") for number in range(size)))
    seconds = send(nodes[0], [("SINTER", small, large)]) + send(nodes[0], [("ZRANGESTORE", top, ranked, 0, 9)])
    assert call(nodes[0], "ZCARD", top) == 10
    return seconds


def lmove(size, nodes):
    """100 `LMOVE`s between two long lists"""
    lists = apart(2)
    for key in lists:
        fill(nodes[0], ("RPUSH", key), zip(range(size)))
    with nodes[0].connect(None) as connection:
        return timed(lambda: [connection.call("LMOVE", *lists, "LEFT", "RIGHT") for _ in range(100)])


def bullmq(size, nodes):
    """BullMQ adds and completes jobs"""
    return size / javascript("bullmq_rate.js", nodes[0], "app", size)


ROWS = {
    row.__name__: (row, size, bound)
    # The bound is relative to one shard. It is 50 for scripts that change shard at almost every call.
    for row, size, bound in [
        (dramatiq, 2500, 50),
        (drain, 6000, 50),
        (delete, 5000, 50),
        (brpop, 1000, 10),
        (evalsha, 3000, 10),
        (pipelines, 5000, 10),
        (pottery, 800, 10),
        (counters, 500, 5),
        (small_side, 300_000, 10),
        (lmove, 100_000, 10),
        (bullmq, 200, 50),
    ]
}


def main():
    options = parser(__doc__)
    options.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)} (default: all)")
    options.add_argument("--scale", type=float, default=1, help="multiplies all sizes (default: 1)")
    options.add_argument("--once", action="store_true", help="leaves out the tenfold size")
    arguments = options.parse_args()
    if unknown := set(arguments.rows) - set(ROWS):
        options.error(f"unknown rows: {', '.join(unknown)}")
    print(f"| row | request | size | 1 shard, ms | {SHARDS} shards, ms | ratio | ratio to a tenth of the size |")
    print("| --- | --- | --: | --: | --: | --: | --: |")
    has_failed = False
    with comparing(arguments) as comparison:
        for name in arguments.rows or ROWS:
            row, usual, bound = ROWS[name]
            usual, smaller = int(usual * arguments.scale), None
            for size in [usual] if arguments.once else [usual, 10 * usual]:
                one, many = comparison.medians(partial(row, size))
                cells = [name, "" if smaller else row.__doc__, f"{size:,}", milliseconds(one), milliseconds(many)]
                cells += [bounded(ratio(many, one), bound), bounded(smaller and ratio(many, smaller), GROWTH_BOUND)]
                print("|", " | ".join(cells), "|", flush=True)
                if ratio(many, one) is None:
                    has_failed = True
                    break
                smaller = many
    return has_failed


if __name__ == "__main__":
    sys.exit(main())
