"""Fills in the placeholders of a load, and encodes its commands."""

import random
import re
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from support.comparison import encode

from .catalog import Load, Template
from .datasets import Command, Value, Word

PLACEHOLDER = re.compile(r"<([a-z_]+|\d[\d.]*)>")
VARIETY = 16


@cache
def split(word: str) -> list[str]:
    """Literal text and the names of placeholders, in turn."""
    return PLACEHOLDER.split(word)


class Operation:
    """One run of a load's commands."""

    def __init__(self, load: Load, values: Mapping[str, Value], rng: random.Random) -> None:
        self.values, self.rng, self.is_constant = values, rng, not load.uses_replies
        self.encoded: dict[Template, bytes] = {}
        self.replies: Sequence[Any] = []
        """To the commands that precede the timed ones."""

    def value(self, name: str) -> Word | list[Word]:
        if name[0].isdigit():
            reply: Any = self.replies
            for index in name.split("."):
                reply = reply[int(index)]
            assert isinstance(reply, bytes | int), f"<{name}> is {reply!r}"
            return reply
        value = self.values[name]
        return value(self.rng) if callable(value) else value

    def words(self, word: str) -> list[Word]:
        match split(word):
            case [_]:
                return [word]
            case ["", name, ""]:
                value = self.value(name)
                return value if isinstance(value, list) else [value]
            case parts:
                return ["".join(str(self.value(part)) if at % 2 else part for at, part in enumerate(parts))]

    def commands(self, template: Template) -> list[Command]:
        return [[part for word in words for part in self.words(word)] for words in template]

    def encode(self, template: Template) -> bytes:
        if not self.is_constant or template not in self.encoded:
            self.encoded[template] = encode(self.commands(template))
        return self.encoded[template]


class Operations:
    """Two batches that alternate. They write different values to the same places, so that writes change something."""

    def __init__(self, load: Load, values: Mapping[str, Value], n: int) -> None:
        self.load, self.values, self.n = load, values, n
        self.rng = random.Random(1)
        self.batches: tuple[list[Operation], list[Operation]] = ([], [])

    def batch(self, number: int, depth: int) -> list[Operation]:
        n, rng = self.n, self.rng
        # Short batches move on, so that a slow load is not judged by one query.
        start = number // 2 * depth % VARIETY
        for position in range(len(self.batches[0]), start + depth):
            shared = {"n": n, "half": n // 2, "i": position, "j": position % 100, "r": rng.randrange(n)}
            for turn, batch in enumerate(self.batches):
                own = {"x": rng.randrange(n), "bit": (turn + position // 100) % 2}
                batch.append(Operation(self.load, {**shared, **own, **self.values}, rng))
        return self.batches[number % 2][start : start + depth]
