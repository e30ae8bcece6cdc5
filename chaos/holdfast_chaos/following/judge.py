"""Compares documents and devices with a table. It shares no code with the job."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from holdfast_chaos.verdict import CheckResult, Finding, conclude

NEEDED: Final = (
    "waits",
    "rollbacks",
    "long_transactions",
    "changed_keys",
    "deletes",
    "inserts",
    "new_columns",
)
"""What must have happened for a seed to count."""

Json = dict[str, Any]


@dataclass
class Observed:
    """What one seed has found. `failures` are steps of the harness that did not succeed."""

    seed: int
    failures: list[str]
    violations: list[Finding] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)


def after_wait(
    settings: Mapping[str, Json], before: Mapping[str, int], history: Iterable[tuple[int, str, int | None]]
) -> Iterable[Finding]:
    """Each document must have the stamp that its row had when the wait began, or a later one.

    `before` has the number of each key's latest entry in the history by then. No stamp means no row.
    """
    allowed: dict[str, set[int | None]] = defaultdict(set)
    for number, key, stamp in history:
        if number >= before.get(key, 0):
            allowed[key].add(stamp)
    for key in allowed.keys() | settings.keys():
        stamp = settings.get(key, {}).get("stamp")
        if stamp not in allowed[key] and not (stamp is None and key not in before):
            yield Finding("stale", f"after a wait, it has the stamp {stamp}, not one of {allowed[key]}", key)


def at_end(what: str, found: Mapping[str, Json], wanted: Mapping[str, Json]) -> Iterable[Finding]:
    """An empty value counts like a missing one."""
    for key in found.keys() | wanted.keys():
        if found.get(key, {}) != wanted.get(key, {}):
            yield Finding(what, f"it has {found.get(key)!r:.200}, and its row {wanted.get(key)!r:.200}", key)


def judge(seen: Observed) -> CheckResult:
    return conclude(
        "follow",
        violations=seen.violations,
        undecided=[Finding("failed", failure) for failure in seen.failures],
        missing=[Finding("too-little", f"there were no {name}") for name in NEEDED if not seen.counts[name]],
        stats=dict(sorted(seen.counts.items())),
    )
