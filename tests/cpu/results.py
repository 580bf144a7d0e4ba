"""Results, and their tables."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from .catalog import GROWTH_BOUNDS


@dataclass
class Result:
    """One load at one size."""

    name: str
    n: int
    job: str
    commands: str
    against: str
    """`Redis`, `modules`, `baseline`, `RESP`, or empty."""
    ours_us: float | None = None
    theirs_us: float | None = None
    failure: str | None = None

    @property
    def ratio(self) -> float | None:
        """Above 1, Piccolo takes less CPU time."""
        return self.theirs_us / self.ours_us if self.theirs_us and self.ours_us else None


def ranked(results: Sequence[Result], *against: str) -> list[tuple[float, Result]]:
    """The ratios to those references, worst first."""
    return sorted(((it.ratio, it) for it in results if it.ratio and it.against in against), key=lambda it: it[0])


def growths(results: Sequence[Result]) -> dict[tuple[str, int], tuple[float, float | None]]:
    """By name and size, our cost and the reference's as multiples of those at a tenth of the size."""
    by_size = {(it.name, it.n): it for it in results}
    return {
        (it.name, it.n): (it.ours_us / less.ours_us, it.theirs_us and less.theirs_us and it.theirs_us / less.theirs_us)
        for it in results
        if it.ours_us and (less := by_size.get((it.name, it.n // 10))) and less.ours_us
    }


def summary(ratios: Sequence[float]) -> str:
    below = ", ".join(f"{sum(ratio < bound for ratio in ratios)} under {bound}" for bound in (0.7, 1))
    return f"{len(ratios)} measurements: median {statistics.median(ratios):.2f}, {below}"


def number(value: float | None, digits: int = 2) -> str:
    return "" if value is None else f"{value:,.{digits}f}"


def report(results: Sequence[Result], worst: int | None) -> str:
    """Markdown tables. Each table of ratios has at most `worst` rows."""
    growth = growths(results)
    lines: list[str] = []

    def table(title: str, rows: Sequence[Result]) -> None:
        if not rows:
            return
        lines.append(f"\n{title}\n")
        lines.append("| ratio | load | n | Piccolo, µs | reference, µs | growth | the reference's | commands |")
        lines.append("| --: | --- | --: | --: | --: | --: | --: | --- |")
        for it in rows:
            factors = [number(factor, 1) for factor in growth.get((it.name, it.n), (None, None))]
            cells = [number(it.ratio), it.name, f"{it.n:,}", number(it.ours_us), number(it.theirs_us), *factors]
            commands = it.commands.replace("|", r"\|")
            lines.append(f"| {' | '.join(cells)} | `{commands}` |")

    for title, against in [
        ("Against Redis", ("Redis", "modules")),
        ("Against the baseline", ("baseline",)),
        ("HTTP against RESP", ("RESP",)),
    ]:
        if rows := ranked(results, *against):
            table(f"{title}, {summary([ratio for ratio, _ in rows])}", [it for _, it in rows[:worst]])
    table("Without a reference", [it for it in results if it.ours_us and not it.against][:worst])
    steep = [it for it in results if growth.get((it.name, it.n), (0, 0))[0] > GROWTH_BOUNDS[it.job]]
    steep.sort(key=lambda it: GROWTH_BOUNDS[it.job] / growth[it.name, it.n][0])
    table("Costs that grow faster than their job, from a tenth of n", steep)
    lines += [f"\nFAILED {it.name}, n = {it.n}: {it.failure}" for it in results if it.failure]
    return "\n".join(lines)
