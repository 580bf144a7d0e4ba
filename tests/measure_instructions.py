"""Counts a node's user-space instructions per command with callgrind, at 8 connections.

    PICCOLO_BIN=target/dist/piccolo python tests/measure_instructions.py [--pipeline N] DIRECTORY [COMMAND ...]

It leaves one profile per command in DIRECTORY, for `callgrind_annotate`. `cargo xtask test` installs the Python
environment under target/test-tools/.

The counts do not depend on the machine's speed or load:
- Requests arrive in waves. The node has one thread for clients, and is suspended while every connection sends one
  pipeline. So the same requests always share a wake-up and a log entry.
- The node's monotonic clock stands still (support/frozen_clock.c, which needs `cc`). So no timer fires, and no command
  takes long enough to cause a snapshot. The slow log has another clock, so its threshold is raised.
- The cheapest of several equal rounds counts, because the first one allocates buffers.
"""

import argparse
import random
import re
import signal
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support.node import ROOT, Node
from support.resp import ReplyError, command
from support.waiting import wait_until

KEYS = 10_000
CONNECTIONS = 8
ROUNDS = 3
WAVES = 125
TIMEOUT_SECONDS = 120
# What is counted, and what creates its keys. The commands of a transaction count as one.
LOADS = {
    "GET": ("GET {key}", "SET {key} {value}"),
    "SET": ("SET {key} {value}",) * 2,
    "INCR": ("INCR counter:{key}",) * 2,
    "HSET": ("HSET hash {key} {value}",) * 2,
    "HGET": ("HGET hash {key}", "HSET hash {key} {value}"),
    "SADD": ("SADD set {key}",) * 2,
    "ZADD": ("ZADD zset {digits} {key}",) * 2,
    "MULTI": ("MULTI; SET {key} {value}; INCR counter:{key}; EXEC",) * 2,
    "PUBLISH": ("PUBLISH news {value}",) * 2,
}


def run(*words):
    done = subprocess.run(words, check=False, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 0, done.stderr


@contextmanager
def profiled_node(directory):
    """A node under callgrind with a frozen clock. Its files are in a temporary subdirectory."""
    with tempfile.TemporaryDirectory(dir=directory) as scratch:
        clock = f"{scratch}/frozen_clock.so"
        run("cc", "-O2", "-shared", "-fPIC", "-o", clock, ROOT / "tests/support/frozen_clock.c")
        # Raft reads another clock, without libc, so its ticks can only be made rare.
        node = Node(scratch, storage__fsync="never", cluster__heartbeat_ms=2000, cluster__election_ms=6000)
        node.enter = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file=out"]
        node.enter.append(f"--vgdb-prefix={node.folder}/vgdb")
        try:
            node.spawn("--threads", "1", LD_PRELOAD=clock).wait_until_ready(TIMEOUT_SECONDS)
            # The first write may wait for timers.
            with node.connect(TIMEOUT_SECONDS) as connection:
                connection.call("DEL", "key")
                connection.call("CONFIG", "SET", "slowlog-log-slower-than", TIMEOUT_SECONDS * 10**6)
            node.signal(signal.SIGUSR2)
            yield node
        finally:
            node.kill()


def callgrind(node, *words):
    run("vgdb", f"--vgdb-prefix={node.folder}/vgdb", f"--pid={node.process.pid}", *words)


def requests(template, numbers):
    """One request per key, as `piccolo bench` expands the template."""
    lines = (template.format(key=f"key:{number:012}", digits=f"{number:012}", value="v" * 64) for number in numbers)
    return b"".join(command(*call.split()) for line in lines for call in line.split(";"))


def read_replies(connection, number):
    for _ in range(number):
        reply = connection.reply()
        assert reply is not None and not isinstance(reply, ReplyError), f"unexpected reply: {reply!r}"


def is_idle(node):
    """Whether the thread that serves clients is blocked in a system call."""
    return Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(") ")[2].startswith("S")


def profile_round(node, connections, waves, pipeline):
    """Sends the waves, and returns callgrind's profile of them."""
    callgrind(node, "zero")
    for wave in waves:
        node.pause()
        for connection, data in zip(connections, wave, strict=True):
            connection.send(data)
        node.resume()
        for connection in connections:
            read_replies(connection, pipeline)
        wait_until(lambda: is_idle(node), "the node is idle", TIMEOUT_SECONDS, interval=0.001)
    callgrind(node, "dump")
    [dump] = node.folder.glob("out.*")
    profile = dump.read_text()
    dump.unlink()
    return profile


def instructions(profile):
    return int(re.search(r"^summary: (\d+)", profile, re.MULTILINE)[1])


def count(node, name, pipeline, directory):
    """The instructions per command of one load. Its profile is saved in the directory, as NAME-PIPELINE."""
    counted, creating = LOADS[name]
    rng, calls = random.Random(0), counted.count(";") + 1
    waves = [
        [requests(counted, rng.choices(range(KEYS), k=pipeline)) for _ in range(CONNECTIONS)] for _ in range(WAVES)
    ]
    with ExitStack() as stack:
        connections = [stack.enter_context(node.connect(TIMEOUT_SECONDS)) for _ in range(CONNECTIONS)]
        for first in range(0, KEYS, 100):
            connections[0].send(requests(creating, range(first, first + 100)))
            read_replies(connections[0], 100 * calls)
        callgrind(node, "instrumentation", "on")
        profiles = [profile_round(node, connections, waves, pipeline * calls) for _ in range(ROUNDS)]
        callgrind(node, "instrumentation", "off")
    profile = min(profiles, key=instructions)
    (directory / f"{name}-{pipeline}").write_text(profile)
    return instructions(profile) // (WAVES * CONNECTIONS * pipeline)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pipeline", type=int, default=16, metavar="N", help="from 1 to 256 (default: 16)")
    parser.add_argument("directory", type=lambda path: Path(path).resolve())
    parser.add_argument("commands", nargs="*", default=list(LOADS), help=f"{', '.join(LOADS)} (default: all)")
    options = parser.parse_args()
    # A pipeline must fit the socket buffer of the suspended node.
    if not 1 <= options.pipeline <= 256:
        parser.error("--pipeline must be from 1 to 256")
    if unknown := [name for name in options.commands if name not in LOADS]:
        parser.error(f"unknown commands: {', '.join(unknown)}")
    options.directory.mkdir(parents=True, exist_ok=True)
    with profiled_node(options.directory) as node:
        for name in options.commands:
            each = count(node, name, options.pipeline, options.directory)
            commands = WAVES * CONNECTIONS * options.pipeline
            print(f"{name}, pipeline {options.pipeline}: {each:,} instructions, over {commands:,} commands", flush=True)


if __name__ == "__main__":
    main()
