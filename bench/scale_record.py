"""The measured points of scale curves: a file with one JSON object per line.

An interrupted run can continue: points that the file has for the same commit are skipped. Only reading and
appending the file is not pure.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

Figures = dict[str, float]


class Record:
    """The file, and the points of one commit in it."""

    def __init__(self, path: Path, commit: str) -> None:
        self._path = path
        self._commit = commit
        self._lines = parsed(path.read_text()) if path.exists() else []

    def left(self, curve: str, points: Iterable[float]) -> list[float]:
        """Returns the points of a curve that are not measured yet for this commit."""
        done = {x for x, _ in self.points(curve)}
        return [x for x in points if x not in done]

    def points(self, curve: str) -> list[tuple[float, Figures]]:
        """Returns the measured points of a curve in ascending order, each with its latest result."""
        latest = {
            line["x"]: line["figures"]
            for line in self._lines
            if line["curve"] == curve and line["commit"] == self._commit
        }
        return sorted(latest.items())

    def add(self, curve: str, x: float, figures: Mapping[str, float], metadata: Mapping[str, Any]) -> None:
        """Appends a point. It is in the file when this returns."""
        line = {"curve": curve, "x": x, "figures": dict(figures), "commit": self._commit, **metadata}
        self._lines.append(line)
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("a") as file:
            file.write(json.dumps(line, allow_nan=False) + "\n")


def parsed(text: str) -> list[dict[str, Any]]:
    """Parses the lines of a record, skipping incomplete ones."""
    lines = []
    for line in text.splitlines():
        try:
            lines.append(json.loads(line))
        except ValueError:
            continue
    return lines


def series(
    points: Sequence[tuple[float, Figures]], names: Mapping[str, str]
) -> dict[str, list[tuple[float, float]]]:
    """Returns the (x, y) points for each label of a chart, without missing or non-positive values."""
    lines = {}
    for shown, name in names.items():
        line = [(x, figures[name]) for x, figures in points if figures.get(name, 0) > 0]
        if line:
            lines[shown] = line
    return lines
