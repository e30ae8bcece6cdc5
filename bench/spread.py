"""The median of several rounds with minimum and maximum, and ratios of two such series.

The speed of the machine changes within minutes. So a ratio is computed for each pair of consecutive rounds,
and then the median is taken: changes that affect both rounds of a pair cancel out.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from typing import NamedTuple


class Spread(NamedTuple):
    """Median, minimum and maximum of some rounds."""

    median: float
    least: float
    greatest: float

    def __str__(self) -> str:
        if self.least == self.greatest:
            return shown(self.median)
        return f"{shown(self.median)} ({shown(self.least)}..{shown(self.greatest)})"


def of(rounds: Sequence[float]) -> Spread:
    """The spread of one or more rounds."""
    return Spread(statistics.median(rounds), min(rounds), max(rounds))


def of_ratios(ours: Sequence[float], theirs: Sequence[float]) -> Spread:
    """Ours / theirs, pair by pair. Rounds without a partner, and divisions by zero, are left out."""
    return of([mine / other for mine, other in zip(ours, theirs, strict=False) if other])


def shown(figure: float) -> str:
    """A figure with three significant digits and separated thousands."""
    if figure == 0 or abs(figure) >= 100:
        return f"{figure:,.0f}".replace(",", " ")
    return f"{figure:.3g}"


def amount(figure: float) -> str:
    """1500000 as 1.5M."""
    for size, letter in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if figure >= size:
            return f"{figure / size:g}{letter}"
    return f"{figure:g}"
