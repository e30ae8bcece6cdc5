"""Parses the stalls that a node recorded, and finds those that happened during a snapshot."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Stall(NamedTuple):
    """A delay of the event loop that lasted `seconds`, until the time `ended`.

    Attributes:
        ran: How long the loop's thread ran during the delay.
        without_core: How long the thread was ready but had no core.
        collected: How long garbage collections took.
    """

    ended: float
    seconds: float
    ran: float = 0.0
    without_core: float = 0.0
    collected: float = 0.0

    @property
    def began(self) -> float:
        return self.ended - self.seconds

    @property
    def own(self) -> float:
        """The delay without the time in which no core was available."""
        return max(0.0, self.seconds - self.without_core)


class Span(NamedTuple):
    began: float
    ended: float


def parsed(text: str) -> list[Stall]:
    """Parses the file of probed_node.py, without an incomplete last line."""
    stalls = []
    for line in text.splitlines(keepends=True):
        words = line.split()
        if line.endswith("\n") and len(words) == len(Stall._fields):
            stalls.append(Stall(*map(float, words)))
    return stalls


def within(stalls: Iterable[Stall], spans: Sequence[Span]) -> list[Stall]:
    """Returns the stalls that overlap one of the spans."""
    return [s for s in stalls if any(s.began <= span.ended and s.ended >= span.began for span in spans)]


def longest_ms(stalls: Iterable[Stall]) -> float:
    """Returns the duration of the longest stall, or 0 if there is none."""
    return max((stall.seconds for stall in stalls), default=0.0) * 1e3


def longest_own_ms(stalls: Iterable[Stall]) -> float:
    """Returns the duration of the longest stall, not counting waits for a core."""
    return max((stall.own for stall in stalls), default=0.0) * 1e3


def worst(stalls: Iterable[Stall], count: int) -> list[dict[str, float]]:
    """Returns the `count` longest stalls in ms, each broken down by cause."""
    longest = sorted(stalls, key=lambda stall: stall.seconds, reverse=True)[:count]
    return [
        {
            "ms": round(stall.seconds * 1e3, 2),
            "ran_ms": round(stall.ran * 1e3, 2),
            "without_core_ms": round(stall.without_core * 1e3, 2),
            "collected_ms": round(stall.collected * 1e3, 2),
        }
        for stall in longest
    ]


def joined(moments: Sequence[tuple[float, bool]], slack: float) -> list[Span]:
    """Returns the spans in which a polled condition held, extended by `slack` at both ends."""
    spans: list[Span] = []
    began: float | None = None
    for moment, holds in moments:
        if holds and began is None:
            began = moment
        elif not holds and began is not None:
            spans.append(Span(began - slack, moment + slack))
            began = None
    if began is not None:
        spans.append(Span(began - slack, moments[-1][0] + slack))
    return spans
