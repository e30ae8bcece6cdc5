"""A program with caches, for any version of the SDK: `python -m tests.release.caching ENDPOINTS ROW STEP...`.

It prints the result of `run`.
"""

from __future__ import annotations

import enum
import json
import sys
import uuid
from datetime import date
from typing import Any

import holdfast
from holdfast.patterns import BlockingCached, cached


class Color(enum.Enum):
    RED = "red"


ARGUMENTS = (17, "é", None, 1.5, date(2026, 1, 2), uuid.UUID(int=1), {"b": 1, "a": {2}}, "long" * 100)
SHAPED = ((1, 2), [[1], (2,)], Color.RED)


def run(endpoints: str, row: str, *steps: str) -> dict[str, Any]:
    """The steps are "invalidate" and "read". Returns what was read. row: what the database holds."""
    with holdfast.connect_blocking(endpoints, timeout_s=30) as client:
        options = {"ttl": 600} | ({"cache_timeout": 30} if hasattr(holdfast.patterns, "PICKLE") else {})
        rows = BlockingCached(client, prefix="rows/", load=lambda _: {"row": [row]}, **options)

        @cached(client, prefix="plain/", **options)
        def plain(argument, page=1) -> str:
            return row

        @cached(client, prefix="pairs/", **options)
        def pairs() -> dict[int, tuple[str, int]]:
            return {17: (row, 1)}

        if "invalidate" in steps:
            rows.invalidate(17)
            pairs.invalidate()
            for argument in ARGUMENTS + SHAPED:
                plain.invalidate(argument)
        if "read" not in steps:
            return {}
        return {
            "plain": sorted({*rows.get(17)["row"], *map(plain, ARGUMENTS)}),
            "shaped": sorted(set(map(plain, SHAPED))),
            "pairs": repr(pairs()),
        }


if __name__ == "__main__":
    json.dump(run(*sys.argv[1:]), sys.stdout)
