"""Counts a node's user-space instructions per command with callgrind, at 8 connections and a pipeline of 16.

    PICCOLO_BIN=target/release/piccolo python tests/measure_instructions.py DIRECTORY [COMMAND ...]

It leaves one profile per command in DIRECTORY, for `callgrind_annotate`. About a second of applying writes triggers a
snapshot, which is counted too: measure one write command per run. `cargo xtask test` installs the Python environment
under target/test-tools/.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

from support.node import Node, binary

KEYS = 10_000
# What is counted, and what creates its keys.
LOADS = {
    "GET": ("GET {key}", "SET {key} {value}"),
    "SET": ("SET {key} {value}",) * 2,
    "INCR": ("INCR counter:{key}",) * 2,
    "HSET": ("HSET hash {key} {value}",) * 2,
    "HGET": ("HGET hash {key}", "HSET hash {key} {value}"),
    "SADD": ("SADD set {key}",) * 2,
    "ZADD": ("ZADD zset {digits} {key}",) * 2,
    "PUBLISH": ("PUBLISH news {value}",) * 2,
}


def run(*words):
    words = list(map(str, words))
    done = subprocess.run(words, check=False, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr


def processed(connection):
    return int(re.search(rb"total_commands_processed:(\d+)", connection.call("INFO", "stats"))[1])


def count(node, name, dump):
    """The instructions and the commands of one load, whose profile callgrind writes to `dump`."""
    counted, creating = LOADS[name]
    address = "{}:{}".format(*node.redis_address)
    bench = [binary(), "bench", "--address", address, "--keys", KEYS, "--clients", 8, "--pipeline", 16]
    with node.connect(timeout=60) as connection:
        start = processed(connection)
        while processed(connection) < start + 5 * KEYS:
            run(*bench, "--seconds", 1, "--command", creating)
        start = processed(connection)
        run("callgrind_control", "--instr=on", node.process.pid)
        run("callgrind_control", "--zero", node.process.pid)
        while processed(connection) < start + 2 * KEYS:
            run(*bench, "--seconds", 0.7, "--command", counted)
        run("callgrind_control", "--dump", node.process.pid)
        run("callgrind_control", "--instr=off", node.process.pid)
        commands = processed(connection) - start
    return int(re.search(r"^summary: (\d+)", dump.read_text(), re.MULTILINE)[1]), commands


def main(directory, *names):
    directory = Path(directory).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory) as scratch:
        node = Node(scratch, storage__fsync="never")
        node.enter = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file=out"]
        try:
            node.start()
            # Under valgrind, commands are slow enough for the slow log.
            with node.connect(timeout=60) as connection:
                connection.call("CONFIG", "SET", "slowlog-log-slower-than", 60_000_000)
            for number, name in enumerate(names or LOADS, 1):
                dump = Path(scratch) / f"out.{number}"
                instructions, commands = count(node, name, dump)
                dump.rename(directory / name)
                print(f"{name}: {instructions // commands:,} instructions, over {commands:,} commands", flush=True)
        finally:
            node.kill()


if __name__ == "__main__":
    main(*sys.argv[1:])
