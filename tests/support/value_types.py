"""JSON documents, arrays and Bloom filters to move between servers.

Run as a module in `tests/`, with `PICCOLO_ORACLE_MODULES` set, it records `fixtures/modules` from that server.
"""

import json
import os
import shutil
import tempfile
from pathlib import Path

from .content import text
from .redis_server import RedisServer
from .resp import Connection
from .waiting import wait_until

RECORDED = Path(__file__).parent.parent / "fixtures" / "modules"
LAST_INDEX = 2**64 - 2
ITEMS = " ".join(f"item{number}" for number in range(40))
DOCUMENT = (
    '{"z":null,"id":9007199254740993,"text":"é\\n<b>","floats":[0.1,1e300],"bytes":[1,2,3],"in":{"on":true,"n":1}}'
)

# Each pair has the commands before a snapshot, and those after it. No argument has a space.
ARRAYS = (
    [
        "SET plain text",
        f"ARSET sparse 5 short 7 3.5 007 {'long' * 30}",
        f"ARSET sparse {LAST_INDEX} last",
        "PEXPIREAT sparse 4102444800000",
        f"ARRING ring 7 {ITEMS}",
    ],
    [
        "ARRING ring 7 more",
        "ARMSET sparse 1 a 1000000 b",
        "ARDEL sparse 6",
        f"ARINSERT log {ITEMS}",
        "ARDELRANGE log 3 30",
        "ARSEEK log 100",
        "RENAME log renamed",
    ],
)
MODULES = (
    [
        f"JSON.SET doc $ {DOCUMENT}",
        "PEXPIREAT doc 4102444800000",
        "JSON.SET scalar $ 1.0",
        f"JSON.SET deep $ {'[' * 100}{']' * 100}",
        "BF.RESERVE grown 0.2 5",
        f"BF.MADD grown {ITEMS}",
    ],
    [
        "JSON.NUMINCRBY doc $..n 2",
        "JSON.ARRAPPEND doc $.bytes 4",
        "JSON.ARRPOP doc $.bytes 0",
        "JSON.TOGGLE doc $.in.on",
        'JSON.MERGE doc $ {"z":null,"new":[]}',
        "JSON.MSET a $ 1 b $ [2] c $ {} doc $.new 4",
        "JSON.DEL a",
        "BF.ADD grown more",
        "BF.INSERT fixed CAPACITY 50 NONSCALING ITEMS item1 item2",
    ],
)


def connect(server):
    return Connection(("127.0.0.1", server.port)) if isinstance(server, RedisServer) else server.connect(timeout=60)


def write(server, lines):
    with connect(server) as connection:
        for line in lines:
            connection.call(*line.split())


def content(server):
    """Each key's type, value and whether it expires. That includes the false positives of a Bloom filter."""
    with connect(server) as connection:
        call = connection.call
        read = {
            "string": lambda key: call("GET", key),
            "array": lambda key: [call("ARSCAN", key, 0, LAST_INDEX), call("ARNEXT", key)],
            "ReJSON-RL": lambda key: call("JSON.GET", key),
            "MBbloom--": lambda key: [
                call("BF.INFO", key),
                "".join(map(str, call("BF.MEXISTS", key, *(f"item{number}" for number in range(200))))),
            ],
        }
        kinds = {key.decode(): call("TYPE", key) for key in sorted(call("KEYS", "*"))}
        return {key: [kind, call("TTL", key) > 0, text(read[kind](key))] for key, kind in kinds.items()}


def start_aof(server):
    """Returns the directory, once the present keys are in its base file."""
    client = server.client()
    client.config_set("appendfsync", "always", "appendonly", "yes")
    busy = "aof_rewrite_in_progress", "aof_rewrite_scheduled"
    wait_until(lambda: not any(map(client.info("persistence").get, busy)), "the AOF is written")
    return server.folder / "appendonlydir"


def record():
    with tempfile.TemporaryDirectory() as directory:
        server = RedisServer(os.environ["PICCOLO_ORACLE_MODULES"], Path(directory) / "redis")
        try:
            write(server, ARRAYS[0] + MODULES[0])
            aof = start_aof(server)
            write(server, ARRAYS[1] + MODULES[1])
            shutil.copytree(aof, RECORDED / aof.name, dirs_exist_ok=True)
            shutil.copy(server.save(), RECORDED)
            (RECORDED / "content.json").write_text(json.dumps(content(server)) + "\n")
        finally:
            server.kill()


if __name__ == "__main__":
    record()
