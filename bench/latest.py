"""Keeps the results of `make bench` in a file, from which readme_chart.py publishes them."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.driving import ROOT
from bench.result import RowResult

PLACE = ROOT / ".cache" / "bench"


class Latest:
    """Keeps the results so far in latest.json."""

    def __init__(self, metadata: Mapping[str, Any], place: Path = PLACE) -> None:
        self._facts, self._place = metadata, place
        self._rows: dict[str, dict[str, Any]] = {}

    def keep(self, results: Sequence[RowResult]) -> None:
        self._rows |= {result.row: result.as_json() for result in results}
        self._place.mkdir(parents=True, exist_ok=True)
        document = {**self._facts, "rows": [*self._rows.values()]}
        (self._place / "latest.json").write_text(json.dumps(document, indent=1, allow_nan=False) + "\n")
