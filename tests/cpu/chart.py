"""The distribution of the ratios to Redis as an SVG chart: all in order, and below them a row for each dataset."""

import math
import statistics
from collections import defaultdict
from collections.abc import Sequence
from html import escape

from .results import Result, ranked, summary

WIDTH, LEFT, RIGHT = 880, 150, 850
TOP, CURVE_HEIGHT, ROW_HEIGHT = 88, 200, 18
OCTAVES = 5
"""On each side of 1. Ratios beyond them are drawn at the edge."""
STYLE = """
svg{font:12px system-ui,-apple-system,'Segoe UI',Helvetica,Arial,sans-serif}
.page{fill:#fff;stroke:#d1d9e0}text{fill:#1f2328}.note{fill:#59636e}.title{font-size:15px;font-weight:600}
.end{text-anchor:end}.middle{text-anchor:middle}.grid{stroke:#d1d9e0}.axis{stroke:#1f2328}
.median{stroke:#1f2328;stroke-width:2}.win{fill:#218bff}.loss{fill:#d4600a}circle{fill-opacity:.5}
@media(prefers-color-scheme:dark){.page{fill:#0d1117;stroke:#3d444d}text{fill:#f0f6fc}.note{fill:#9198a1}
.grid{stroke:#3d444d}.axis,.median{stroke:#f0f6fc}.win{fill:#388bfd}.loss{fill:#f0883e}}
"""
TITLE = "Redis's CPU time per operation, divided by Piccolo's"


def x_of(ratio: float) -> float:
    octaves = max(-OCTAVES, min(OCTAVES, math.log2(ratio)))
    return LEFT + (RIGHT - LEFT) * (octaves + OCTAVES) / (2 * OCTAVES)


def text(style: str, x: float, y: float, content: str) -> str:
    return f'<text class="{style}" x="{x:.0f}" y="{y:.0f}">{escape(content)}</text>'


def line(style: str, x: float, top: float, bottom: float) -> str:
    return f'<path class="{style}" d="M{x:.1f} {top:.0f}V{bottom:.0f}"/>'


def curve(ratios: Sequence[float]) -> list[str]:
    """The areas between the sorted ratios and 1."""
    step, middle = CURVE_HEIGHT / len(ratios), x_of(1)
    parts = [text("end", LEFT - 12, TOP + CURVE_HEIGHT / 2, "all, worst first")]
    for style, is_win in ("loss", False), ("win", True):
        ranks = [rank for rank, ratio in enumerate(ratios) if (ratio >= 1) == is_win]
        if ranks:
            steps = "".join(f"H{x_of(ratios[rank]):.1f}V{TOP + (rank + 1) * step:.1f}" for rank in ranks)
            parts.append(f'<path class="{style}" d="M{middle} {TOP + ranks[0] * step:.1f}{steps}H{middle}Z"/>')
    return parts


def row(name: str, ratios: Sequence[float], y: float) -> list[str]:
    dots = [
        f'<circle class="{"win" if ratio >= 1 else "loss"}" cx="{x_of(ratio):.0f}" cy="{y + at % 3 * 3 - 3}" r="2.5"/>'
        for at, ratio in enumerate(ratios)
    ]
    return [text("end", LEFT - 12, y + 4, name), *dots, line("median", x_of(statistics.median(ratios)), y - 7, y + 7)]


def draw(results: Sequence[Result]) -> str:
    rows = ranked(results, "Redis", "modules")
    ratios = [ratio for ratio, _ in rows]
    datasets = defaultdict(list)
    for ratio, result in rows:
        datasets[result.name.partition(":")[0]].append(ratio)
    bottom = TOP + CURVE_HEIGHT + (len(datasets) + 1) * ROW_HEIGHT
    height = bottom + 28
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{TITLE}</title><style>{STYLE}</style>",
        f'<rect class="page" x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6"/>',
        text("title", 16, 26, TITLE),
        text("note", 16, 44, f"Right of the line Piccolo is better. {summary(ratios)}."),
        text("note", 16, 60, "A dot is one load at one size, and a bar the median of its row."),
    ]
    for octave in range(-OCTAVES, OCTAVES + 1):
        x, label = x_of(2.0**octave), f"1/{2**-octave}" if octave < 0 else str(2**octave)
        parts.append(line("grid" if octave else "axis", x, TOP, bottom))
        parts += [text("note middle", x, y, label) for y in (TOP - 6, bottom + 14)]
    parts += curve(ratios)
    for at, name in enumerate(sorted(datasets, key=lambda name: statistics.median(datasets[name])), 1):
        parts += row(name, datasets[name], TOP + CURVE_HEIGHT + at * ROW_HEIGHT)
    return "\n".join([*parts, "</svg>\n"])
