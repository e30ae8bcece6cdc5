"""The result of a row: its main figure, further figures, and CPU time by process.

Pure: it converts the rounds of both sides to what is printed and written.
"""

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
    """One figure of a row. Without a peer, peer, ratio and pairs are None.

    pairs: the ratios of the rounds. Their median is published, because one disturbed round does not move it.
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
    """A figure from its rounds."""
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
    """The result of a row. The first measure is the main one. skipped: why the peer (or all) is missing."""

    row: str
    measures: list[Measure]
    cpu: dict[str, float] = field(default_factory=dict)
    """Process -> microseconds of CPU time per operation."""
    latency: dict[str, dict[str, float]] = field(default_factory=dict)
    """Side -> percentiles in ms."""
    notes: list[str] = field(default_factory=list)
    details: dict[str, Any] = field(default_factory=dict)
    skipped: str = ""

    @property
    def verdict(self) -> str:
        """Whether the row was measured, or else the reason why it has no result."""
        return f"NOT SHOWN: {self.skipped}" if self.skipped else "measured"

    def as_json(self) -> dict[str, Any]:
        """The row as JSON: the main figure's fields directly, the other figures under `also`."""
        headline = self.measures[0].as_json() if self.measures else dict.fromkeys(HEADLINE)
        return {
            "row": self.row,
            **headline,
            "verdict": self.verdict,
            "also": [each.as_json() for each in self.measures[1:]],
            "cpu_us_per_operation": self.cpu,
            "latency_ms": self.latency,
            "notes": self.notes,
            "details": self.details,
        }

    def summary(self) -> str:
        """One line with the main figure and the verdict."""
        if not self.measures:
            return f"{self.row:<22}{self.verdict}"
        main = self.measures[0]
        text = f"{main.what} {spread.shown(main.ours.median)} {main.unit}"
        if main.peer and main.pairs:
            text += f"; {main.peer_name} {spread.shown(main.peer.median)}; ratio {main.pairs}"
        return f"{self.row:<22}{text}: {self.verdict}"

    def lines(self) -> list[str]:
        """The lines to print."""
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
    """Process -> median over the rounds that have this process."""
    names = dict.fromkeys(name for each in rounds for name in each)
    return {name: spread.of([each[name] for each in rounds if name in each]).median for name in names}
