"""The commands behind `fixtures/search`.

`python -m support.search_files PROGRAM`, run in `tests/`, records the files. The program starts a Redis with its search and
JSON modules. The present files are from Redis 7.4.1 with search 2.10.
"""

import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from .resp import Connection
from .waiting import wait_until

RECORDED = Path(__file__).parent.parent / "fixtures" / "search"

# dump.rdb, and the base of the AOF.
SUPPORTED = """
FT.CREATE hashes PREFIX 2 d: 12 FILTER '@n > 0' LANGUAGE german LANGUAGE_FIELD l SCORE 0.5 SCORE_FIELD s PAYLOAD_FIELD p \
    NOFREQS NOHL MAXTEXTFIELDS STOPWORDS 2 x y SCHEMA body AS text TEXT WEIGHT 2.5 NOSTEM PHONETIC dm:en SORTABLE \
    tag TAG SEPARATOR ; CASESENSITIVE WITHSUFFIXTRIE INDEXEMPTY n NUMERIC SORTABLE NOINDEX \
    v VECTOR HNSW 12 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 40 EF_RUNTIME 50
FT.ALTER hashes SCHEMA ADD place GEO
FT.CREATE documents ON JSON NOFIELDS NOOFFSETS NOHL STOPWORDS 0 SCHEMA $.tag AS tag TAG INDEXMISSING $..t AS t TEXT \
    $.v AS v VECTOR FLAT 6 TYPE BFLOAT16 DIM 3 DISTANCE_METRIC IP
FT.ALIASADD current hashes
HSET d:1 body apple n 1
"""
# The rest of the AOF.
CHANGES = """
FT.CREATE new PREFIX 1 n: SCHEMA t TEXT
FT.ALIASADD next new
FT.ALTER next SCHEMA ADD year NUMERIC
FT.ALTER hashes SCHEMA ADD more TAG
FT.ALIASUPDATE current new
FT.ALIASDEL next
FT.ALIASADD old documents
FT.DROPINDEX old
FT.CREATE gone PREFIX 1 g: SCHEMA t TEXT
HSET g:1 t pear
FT.DROPINDEX gone DD
HSET n:1 t plum year 1990
"""
# unsupported.rdb
UNSUPPORTED = """
FT.CREATE plain SCHEMA t TEXT
FT.CREATE shapes SCHEMA s GEOSHAPE FLAT
FT.ALIASADD map shapes
FT.CREATE temporary TEMPORARY 1000 SCHEMA t TEXT
FT.CREATE unscanned SKIPINITIALSCAN SCHEMA t TEXT
FT.CREATE similar SCHEMA t TEXT
FT.SYNUPDATE similar group big large
FT.DICTADD words piccolo
SET k v
"""


def play(connection, script):
    for line in script.strip().splitlines():
        connection.call(*shlex.split(line))


def record(program, directory):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = probe.getsockname()
    options = f"--bind 127.0.0.1 --port {address[1]} --appendonly yes --logfile log".split()
    server = subprocess.Popen([program, *options], cwd=directory)
    log = directory / "log"
    try:
        wait_until(lambda: log.exists() and "Ready to accept" in log.read_text(), "the server listens")
        with Connection(address) as connection:
            for name, script in ("unsupported.rdb", UNSUPPORTED), ("dump.rdb", SUPPORTED):
                play(connection, f"FLUSHALL\n{script.strip()}\nSAVE")
                shutil.copy(directory / "dump.rdb", RECORDED / name)
            connection.call("BGREWRITEAOF")
            wait_until(lambda: b"aof_rewrite_in_progress:0" in connection.call("INFO"), "the AOF is rewritten")
            play(connection, CHANGES)
    finally:
        server.terminate()
        server.wait()
    shutil.copytree(directory / "appendonlydir", RECORDED / "appendonlydir", dirs_exist_ok=True)


if __name__ == "__main__":
    RECORDED.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        record(sys.argv[1], Path(scratch))
