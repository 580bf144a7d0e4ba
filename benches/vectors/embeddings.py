"""Real vectors: WordNet's glosses, embedded with all-MiniLM-L6-v2 on one thread.

`python embeddings.py COUNT` extends the cache to that many vectors and prints its path. The cache is rows of 384
little-endian 32-bit floats of unit length, in a fixed random order, so any prefix is a fair sample.
"""

import fcntl
import hashlib
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
ROW_BYTES = 4 * DIMENSIONS
BLOCK_ROWS = 1000
BATCH_ROWS = 32
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "piccolo" / "wordnet-minilm.f32"


def texts() -> list[str]:
    """The distinct definitions and usage examples of Debian's `wordnet-base`, ordered by their digests."""
    with tempfile.TemporaryDirectory() as directory:
        root = Path("/")
        if not (root / "usr/share/wordnet/data.noun").exists():
            root = Path(directory)
            subprocess.run(["apt-get", "download", "wordnet-base"], cwd=root, check=True, stdout=sys.stderr)
            subprocess.run(["dpkg-deb", "--extract", next(root.glob("*.deb")), root], check=True)
        lines = [line for path in root.glob("usr/share/wordnet/data.*") for line in path.read_text().splitlines()]
    # The model ignores case, so texts that differ only in case would give equal vectors.
    glosses = [line.partition(" | ")[2].lower() for line in lines]
    parts = {part.strip(' ;:"') for gloss in glosses for part in re.split(r'[;:] "', gloss)}
    return sorted(parts - {""}, key=lambda text: hashlib.sha256(text.encode()).digest())


def embed(wanted: list[str]) -> Iterator[np.ndarray]:
    """Yields the mean of each text's token vectors, normalized, in blocks."""
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    onnxruntime.disable_telemetry_events()
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
    for start in range(0, len(wanted), BLOCK_ROWS):
        tokens = [tokenizer.encode(text).ids for text in wanted[start : start + BLOCK_ROWS]]
        lengths = np.array([len(ids) for ids in tokens])
        block = np.empty((len(tokens), DIMENSIONS), "<f4")
        # Texts of one length need no padding.
        for length in np.unique(lengths):
            same = np.flatnonzero(lengths == length)
            for rows in np.split(same, range(BATCH_ROWS, len(same), BATCH_ROWS)):
                ids = np.array([tokens[row] for row in rows], np.int64)
                inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
                block[rows] = model.run(None, inputs)[0].mean(axis=1)
        yield block / np.linalg.norm(block, axis=1, keepdims=True)


def extend(count: int) -> None:
    """Appends to the cache until it has `count` rows. An interrupted run loses at most one block."""
    CACHE.parent.mkdir(parents=True, exist_ok=True)
    with CACHE.open("ab") as cache:
        if CACHE.stat().st_size >= count * ROW_BYTES:
            return
        fcntl.flock(cache, fcntl.LOCK_EX)
        done = CACHE.stat().st_size // ROW_BYTES
        cache.truncate(done * ROW_BYTES)
        available = texts()
        if count > len(available):
            sys.exit(f"{count} vectors are needed, but WordNet has only {len(available)} texts")
        for block in embed(available[done:count]):
            cache.write(block.tobytes())
            cache.flush()
            done += len(block)
            print(f"embedded {done} of {count}", file=sys.stderr)


if __name__ == "__main__":
    extend(int(sys.argv[1]))
    print(CACHE)
