"""Turns the rounds of a row into its result, for printing and for JSON files."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from bench import spread
from bench.spread import Ratio, Spread

HEADLINE = ("what", "unit", "ours", "min", "max", "peer_name", "peer", "ratio")
"""The fields that every row has in the JSON file, even if it could not run."""


@dataclass(frozen=True, slots=True)
class Measure:
    """One metric of a row. Without a peer, `peer`, `ratio` and `pairs` are None.

    Attributes:
        pairs: The ratios of the rounds. Their median is published, because one disturbed round does not move
            it.
    """

    what: str
    unit: str
    ours: Spread
    peer_name: str = ""
    peer: Spread | None = None
    ratio: Ratio | None = None
    pairs: Spread | None = None

    def as_json(self) -> dict[str, Any]:
        peer, ratio = self.peer, self.ratio
        return {
            "what": self.what,
            "unit": self.unit,
            "ours": self.ours.median,
            "min": self.ours.least,
            "max": self.ours.greatest,
            "peer_name": self.peer_name,
            "peer": peer and peer.median,
            "peer_min": peer and peer.least,
            "peer_max": peer and peer.greatest,
            "ratio": ratio and ratio.mean,
            "ratio_noise": ratio and ratio.noise,
            "ratio_min": ratio and ratio.least,
            "ratio_max": ratio and ratio.greatest,
            "pairs": self.pairs and self.pairs._asdict(),
        }


def measure(
    what: str, unit: str, ours: Sequence[float], theirs: Sequence[float] = (), peer_name: str = ""
) -> Measure:
    """Summarizes the rounds of one metric, and compares them with the peer's if there are any."""
    pairs = [mine / other for mine, other in zip(ours, theirs, strict=False) if other]
    return Measure(
        what,
        unit,
        spread.of(ours),
        peer_name if theirs else "",
        spread.of(theirs) if theirs else None,
        spread.of_ratios(ours, theirs) if any(theirs) else None,
        spread.of(pairs) if pairs else None,
    )


@dataclass(slots=True)
class RowResult:
    """The result of a row, whose first measure is the main one.

    If the peer or the whole row could not be measured, `skipped` says why.
    """

    row: str
    measures: list[Measure]
    cpu: dict[str, float] = field(default_factory=dict)
    """The CPU time per operation of each process, in microseconds."""
    latency: dict[str, dict[str, float]] = field(default_factory=dict)
    """The latency percentiles of each side, in milliseconds."""
    notes: list[str] = field(default_factory=list)
    skipped: str = ""

    @property
    def verdict(self) -> str:
        """Whether the row was measured, or else the reason why it has no result."""
        return f"NOT SHOWN: {self.skipped}" if self.skipped else "measured"

    def as_json(self) -> dict[str, Any]:
        """Returns the row as JSON, with the main measure at the top level and the others under `also`."""
        headline = self.measures[0].as_json() if self.measures else dict.fromkeys(HEADLINE)
        return {
            "row": self.row,
            **headline,
            "verdict": self.verdict,
            "also": [each.as_json() for each in self.measures[1:]],
            "cpu_us_per_operation": self.cpu,
            "latency_ms": self.latency,
            "notes": self.notes,
        }

    def summary(self) -> str:
        """Formats the main measure and the verdict as one line."""
        if not self.measures:
            return f"{self.row:<22}{self.verdict}"
        main = self.measures[0]
        text = f"{main.what} {spread.shown(main.ours.median)} {main.unit}"
        if main.peer and main.pairs:
            text += f"; {main.peer_name} {spread.shown(main.peer.median)}; ratio {main.pairs}"
        return f"{self.row:<22}{text}: {self.verdict}"

    def lines(self) -> list[str]:
        """Formats the whole result for the terminal."""
        made = [f"{self.row}: {self.verdict}"]
        for each in self.measures:
            text = f"  {each.what}: {each.ours} {each.unit}"
            if each.peer is not None:
                text += f"; {each.peer_name} {each.peer}"
            if each.ratio is not None:
                text += f"; ratio {each.pairs}, mean {each.ratio}"
            made.append(text)
        for side, points in self.latency.items():
            made.append(f"  {side}, ms: " + ", ".join(f"{k} {spread.shown(v)}" for k, v in points.items()))
        if self.cpu:
            shown = ", ".join(f"{name} {spread.shown(us)}" for name, us in self.cpu.items())
            made.append(f"  CPU, us per operation: {shown}")
        return made + [f"  {note}" for note in self.notes]


def cpu_medians(rounds: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """Returns each process's median CPU time, over the rounds in which it took part."""
    names = dict.fromkeys(name for each in rounds for name in each)
    return {name: spread.of([each[name] for each in rounds if name in each]).median for name in names}
