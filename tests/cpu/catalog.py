"""Reads the loads from `loads/*.txt`, whose format `benches/README.md` describes."""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from .datasets import DATASETS, Dataset

GROWTH_BOUNDS = {"1": 3, "n": 20, "nn": 200}
"""By the size of the job, the most that ten times the data may cost. The margins cover logarithms and caches."""
OPTIONS = {"empty", "few", "own", "once", "single", "http", "resp3", "settle", "tool"}
LINE = re.compile(r"(?P<job>\w+)(?P<options>(?:,\w+)*) (?:(?P<label>[\w .,]+): )?(?P<commands>.+)")

Template = tuple[tuple[str, ...], ...]


@dataclass(frozen=True)
class Load:
    dataset: Dataset
    label: str
    job: str
    options: frozenset[str]
    text: str
    before: Template
    timed: Template
    after: Template

    @property
    def name(self) -> str:
        return f"{self.dataset.name}: {self.label}"

    @property
    def uses_replies(self) -> bool:
        """Whether its commands can only be encoded once earlier ones have run."""
        return re.search(r"<\d", self.text) is not None


def parse_commands(text: str) -> Template:
    return tuple(tuple(shlex.split(part)) for part in text.split(" ; ") if part.strip())


def parse_load(dataset: Dataset, line: str) -> Load:
    match = LINE.fullmatch(line)
    assert match, line
    options = frozenset(match["options"].split(",")[1:])
    assert match["job"] in GROWTH_BOUNDS and options <= OPTIONS, line
    before, _, rest = match["commands"].rpartition(" |> ")
    middle, _, after = rest.partition(" <| ")
    parts = [parse_commands(part) for part in (before, middle, after)]
    label = match["label"] or ", ".join(words[0] for words in parts[1])
    return Load(dataset, label, match["job"], options, match["commands"], *parts)


def read_loads() -> list[Load]:
    loads: list[Load] = []
    for path in sorted((Path(__file__).parent / "loads").glob("*.txt")):
        datasets: list[Dataset] = []
        for line in path.read_text().splitlines():
            if line.startswith("["):
                datasets = [DATASETS[name] for name in line.strip("[]").split()]
            elif line and not line.startswith("#"):
                loads += [parse_load(dataset, line) for dataset in datasets]
    names = [load.name for load in loads]
    assert len(set(names)) == len(names), f"several loads are named { ({it for it in names if names.count(it) > 1}) }"
    return loads
