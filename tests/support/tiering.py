"""Nodes that keep values on disk, and data for them."""

import random

from support.resp import command
from support.waiting import wait_until

MIB = 1 << 20
COLD = {"PICCOLO_TEST_TIERING": "cold"}
"""The environment in which a node moves every value to disk."""


def tiered(memory_mib=8, disk_mib=256):
    """Settings for `make_node` and `make_cluster`."""
    return {"tiering.disk_limit": f"{disk_mib}MiB", "settings.maxmemory": f"{memory_mib}mb"}


def value(number, size=2048, version=0):
    """The incompressible value of `key:<number>`."""
    return random.Random(version << 32 | number).randbytes(size)


def pipelined(node, calls, batch=100):
    """The replies to the calls, in order."""
    calls = iter(calls)
    with node.connect(timeout=60) as connection:
        while sent := [command(*call) for _, call in zip(range(batch), calls, strict=False)]:
            connection.send(b"".join(sent))
            yield from [connection.reply() for _ in sent]


def fill(node, numbers, size=2048, version=0):
    replies = pipelined(node, (("SET", f"key:{number}", value(number, size, version)) for number in numbers))
    for reply in replies:
        assert reply == "OK", reply


def check(node, numbers, size=2048, version=0):
    replies = zip(numbers, pipelined(node, (("GET", f"key:{number}") for number in numbers)), strict=True)
    assert [number for number, reply in replies if reply != value(number, size, version)] == []


def segments(node):
    return sorted((node.data / "values").glob("*.val"))


def disk_bytes(node):
    """The size of the node's value segments."""
    try:
        return sum(path.stat().st_size for path in segments(node))
    except FileNotFoundError:
        return disk_bytes(node)


def wait_until_spilled(node, least_bytes):
    wait_until(lambda: disk_bytes(node) >= least_bytes, f"{least_bytes} bytes are on disk")
