"""The median of several rounds with minimum and maximum, and the ratio of two such series with its noise.

The speed of the machine changes within seconds. So a ratio is computed for each round, in which both sides
took turns: changes that affect both cancel out. The noise is the 95 % confidence interval of the geometric
mean of these ratios, by Student's t. With that mean, it does not matter which side is divided by which.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from typing import NamedTuple

T_95 = (12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262)
"""Student's t for 2, 3, ... 10 rounds."""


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
    """Returns the median, minimum and maximum of one or more rounds."""
    return Spread(statistics.median(rounds), min(rounds), max(rounds))


class Ratio(NamedTuple):
    """A mean ratio, and the factor by which the true ratio may differ from it (None if unknown)."""

    mean: float
    noise: float | None

    @property
    def least(self) -> float:
        return self.mean / (self.noise or 1)

    @property
    def greatest(self) -> float:
        return self.mean * (self.noise or 1)

    def may_be(self, value: float) -> bool:
        """Returns whether a value is within the confidence interval, or True if the noise is unknown."""
        return self.noise is None or self.least <= value <= self.greatest

    def with_noise(self) -> str:
        mean = f"{self.mean:#.4g}"
        return f"{mean} ± ?" if self.noise is None else f"{mean} ± {100 * (self.noise - 1):.1f} %"

    def __str__(self) -> str:
        if self.noise is None:
            return f"{self.mean:.3g}, noise unknown"
        return self.with_noise() + (", within the noise" if self.may_be(1) else "")


def of_ratios(ours: Sequence[float], theirs: Sequence[float]) -> Ratio:
    """Returns the mean of ours / theirs over the rounds, with its noise.

    Rounds without a partner, and divisions by zero, are left out.
    """
    ratios = [mine / other for mine, other in zip(ours, theirs, strict=False) if other]
    if len(ratios) == 1 or min(ratios) <= 0:
        return Ratio(statistics.mean(ratios), None)
    error = statistics.stdev(map(math.log, ratios)) / math.sqrt(len(ratios))
    return Ratio(statistics.geometric_mean(ratios), math.exp(t_95(len(ratios)) * error))


def t_95(rounds: int) -> float:
    """Returns Student's t for a 95 % interval.

    Beyond the table it uses an approximation, which is at most 0.5 % too large.
    """
    return T_95[rounds - 2] if rounds - 2 < len(T_95) else 1.96 + 2.7 / (rounds - 1)


def shown(figure: float) -> str:
    """Formats a number with three significant digits, or from 100 on as a whole number."""
    if figure == 0 or abs(figure) >= 100:
        return f"{figure:,.0f}".replace(",", " ")
    return f"{figure:.3g}"
