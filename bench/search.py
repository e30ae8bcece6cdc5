"""Finds the highest rate of an open load at which nearly all calls are quick, by bisection. Pure."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from bench.driving import Run


class Search(NamedTuple):
    """A rate is kept if `share` of the timed calls take at most `within_s`. A failed call counts as slow."""

    within_s: float = 0.005
    share: float = 0.99
    lowest: float = 125.0
    highest: float = 64_000.0
    turns: int = 7
    """They narrow the rate down to 5 %."""

    def is_kept(self, run: Run) -> bool:
        quick = bisect_right(run.samples, self.within_s)
        return quick > 0 and quick >= self.share * (len(run.samples) + run.errors)

    def next_rate(self, runs: Sequence[Run]) -> float:
        """runs: those at the rates that it has chosen so far."""
        low, high = self.lowest, self.highest
        for run in runs:
            rate = math.sqrt(low * high)
            low, high = (rate, high) if self.is_kept(run) else (low, rate)
        return math.sqrt(low * high)

    def best(self, runs: Sequence[Run]) -> Run:
        """The run at the highest rate that was kept. If there is none, its rate is 0."""
        return next(filter(self.is_kept, reversed(runs)), replace(runs[-1], operations=0))
