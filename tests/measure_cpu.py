"""Measures the CPU time per operation of every data command and interface against Redis 8.8, and lists the worst first.

    PICCOLO_BIN=... PICCOLO_ORACLE_8=... python tests/measure_cpu.py [PATTERN ...]

The loads are in tests/cpu/loads, and benches/README.md describes the method. The exit code is 1 if a load fails.
"""

import argparse
import json
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from cpu.catalog import Load, read_loads
from cpu.chart import draw
from cpu.datasets import DATASETS, Dataset
from cpu.results import Result, report
from cpu.running import Lineup, run_loads
from cpu.servers import piccolo, redis
from support.node import ROOT


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("patterns", nargs="*", metavar="PATTERN", help="regular expressions for names, such as '^hash: HGET$'")
    add("--list", action="store_true", help="print the loads and their data, and measure nothing")
    add("--seconds", type=float, default=0.03, help="CPU time per load, size and server (default: 0.03)")
    add("--sizes", type=lambda text: list(map(int, text.split(","))), metavar="N,...", help="instead of the usual ones")
    add("--baseline", type=Path, metavar="PATH", help="another build, for the loads that the given Redis cannot run")
    add("--worst", type=int, metavar="N", help="print only that many ratios")
    add("--json", type=Path, metavar="FILE", help="save the results")
    add("--read", type=Path, metavar="FILE", help="take saved results, and measure nothing")
    add("--chart", type=Path, metavar="FILE", help="draw the ratios to Redis as SVG")
    return parser.parse_args()


def measure_dataset(dataset: Dataset, loads: Sequence[Load], options: argparse.Namespace) -> Iterator[Result]:
    program = os.environ.get("PICCOLO_ORACLE_MODULES" if dataset.needs_modules else "PICCOLO_ORACLE_8")
    (ROOT / "target").mkdir(exist_ok=True)
    for n in options.sizes or dataset.sizes:
        print(f"{dataset.name}, n = {n}", file=sys.stderr)
        with ExitStack() as stack:
            # Not in /tmp, which may be in memory.
            directory = Path(stack.enter_context(TemporaryDirectory(dir=ROOT / "target")))
            lineup = Lineup(stack.enter_context(piccolo(directory / "ours", None, dataset.fsync)))
            if program:
                lineup.redis = stack.enter_context(redis(directory / "redis", Path(program), dataset.fsync))
            if options.baseline:
                baseline = piccolo(directory / "baseline", options.baseline.resolve(), dataset.fsync)
                lineup.baseline = stack.enter_context(baseline)
            yield from run_loads(loads, lineup, n, options.seconds)


def main() -> int:
    options = parse_options()

    def is_chosen(name: str) -> bool:
        return any(re.search(pattern, name, re.IGNORECASE) for pattern in options.patterns or [""])

    loads = [load for load in read_loads() if is_chosen(load.name)]
    if not loads:
        sys.exit("no load matches; --list prints their names")
    groups = {it: own for it in DATASETS.values() if (own := [load for load in loads if load.dataset is it])}
    if options.list:
        for dataset, own in groups.items():
            print(f"\n{dataset.name}, n in {dataset.sizes}. {dataset.description}")
            print(*(f"    {load.name:50} {load.text}" for load in own), sep="\n")
        return 0
    if options.read:
        results = [Result(**it) for it in json.loads(options.read.read_text()) if is_chosen(it["name"])]
    else:
        results = [result for dataset, own in groups.items() for result in measure_dataset(dataset, own, options)]
    print(report(results, options.worst))
    if options.json:
        options.json.write_text(json.dumps([asdict(result) for result in results], indent=1))
    if options.chart:
        options.chart.write_text(draw(results))
    return int(any(result.failure for result in results))


if __name__ == "__main__":
    sys.exit(main())
