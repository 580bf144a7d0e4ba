"""faiss as the reference, on the files `queries` and `vectors` of a directory. Prints JSON.

    python peer.py DIRECTORY exact                    the true neighbours of each query
    python peer.py DIRECTORY build M EF               saves an HNSW graph there
    python peer.py DIRECTORY search EF SECONDS        its neighbours, and the queries per CPU second
"""

import json
import sys
import time
from pathlib import Path

import faiss
import numpy as np

DIMENSIONS = 384
NEIGHBOURS = 10


def read(path: Path) -> np.ndarray:
    return np.fromfile(path, "<f4").reshape(-1, DIMENSIONS)


def search(index: faiss.Index, queries: np.ndarray, seconds: float) -> dict[str, object]:
    """Runs all queries at least once, and again until the time is over."""
    passes, start, cpu_start = 0, time.monotonic(), time.process_time()
    while passes == 0 or time.monotonic() - start < seconds:
        _, neighbours = index.search(queries, NEIGHBOURS)
        passes += 1
    return {"rate": passes * len(queries) / (time.process_time() - cpu_start), "neighbours": neighbours.tolist()}


def run(directory: Path, words: list[str]) -> dict[str, object]:
    # The vectors have unit length, so the inner product ranks them as the cosine does.
    match words:
        case ["exact"]:
            index = faiss.IndexFlatIP(DIMENSIONS)
            index.add(read(directory / "vectors"))
            return search(index, read(directory / "queries"), 0)
        case ["build", links, ef]:
            index = faiss.IndexHNSWFlat(DIMENSIONS, int(links), faiss.METRIC_INNER_PRODUCT)
            index.hnsw.efConstruction = int(ef)
            index.add(read(directory / "vectors"))
            faiss.write_index(index, str(directory / "graph"))
            return {}
        case ["search", ef, seconds]:
            index = faiss.read_index(str(directory / "graph"))
            index.hnsw.efSearch = int(ef)
            return search(index, read(directory / "queries"), float(seconds))
    sys.exit(__doc__)


if __name__ == "__main__":
    faiss.omp_set_num_threads(1)
    print(json.dumps(run(Path(sys.argv[1]), sys.argv[2:])))
