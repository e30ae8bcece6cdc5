"""Checks write-behind by comparing the callers' records with the table's history, without I/O."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast_chaos.history.key_writes import Write, last_acknowledged, source_of
from holdfast_chaos.verdict import CheckResult, Finding, conclude

NEEDED: Final = (
    "splits",
    "merges",
    "expired_before_stored",
    "evicted_before_stored",
    "rows_deleted",
    "invalidations",
    "waits",
    "loads",
)
"""The stats that must be above zero, or the run is void."""


class Commit(NamedTuple):
    """A committed change to a row. `value` is None if the row was deleted."""

    value: str | None
    at_ms: float


class Wait(NamedTuple):
    """A completed wait, which confirmed that the key's write at `position` was in the database."""

    key: str
    position: int
    ended_ms: float


class Read(NamedTuple):
    """A value that a key's writer read through `Cached`, between its write at `position` and the next."""

    key: str
    position: int
    value: str | None


class Departure(NamedTuple):
    """A key that the cluster dropped, as reported by a watch. `how` is "expired" or "evicted"."""

    key: str
    how: str
    seen_ms: float


@dataclass
class Observed:
    """The observations of the callers, the harness and the database during one run.

    Attributes:
        commits: The committed changes of each row, in order.
        rows: The content of the table once the queue was empty, or None if the run did not get that far.
        counts: The number of faults, plans and calls that took effect, by name.
        failures: The steps of the run that failed.
    """

    writes: dict[str, list[Write]] = field(default_factory=lambda: defaultdict(list))
    waits: list[Wait] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    departures: list[Departure] = field(default_factory=list)
    commits: dict[str, list[Commit]] = field(default_factory=dict)
    rows: dict[str, str] | None = None
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)

    def is_stored(self, key: str, position: int, at_ms: float) -> bool:
        """Returns whether the key's row held the write at `position`, or a later one, at `at_ms`."""
        committed = [commit.value for commit in self.commits.get(key, ()) if commit.at_ms <= at_ms]
        return source_of(self.writes[key], committed[-1] if committed else None, position, at_ms) is not None


def judge(seen: Observed) -> CheckResult:
    """Checks the observations of a write-behind run, and returns the verdict with its stats."""
    stats = stats_of(seen)
    missing = [
        Finding("too little", f"no {name.replace('_', ' ')}") for name in NEEDED if not stats.get(name)
    ]
    return conclude("write-behind", violations=_findings(seen), missing=missing, stats=stats)


def _findings(seen: Observed) -> Iterator[Finding]:
    yield from (Finding("run", failure) for failure in seen.failures)
    for key, commits in seen.commits.items():
        yield from _of_history(key, seen.writes[key], commits)
    if seen.rows is not None:
        for key, writes in seen.writes.items():
            last, row = last_acknowledged(writes), seen.rows.get(key)
            if source_of(writes, row, last) is None:
                expected = writes[last].value if last >= 0 else None
                yield Finding("lost", f"the row ends as {row}, but the last write was {expected}", key)
    for key, position, ended_ms in seen.waits:
        if not seen.is_stored(key, position, ended_ms):
            value = seen.writes[key][position].value
            yield Finding("early", f"the wait for {value} ended before the row was committed", key)
    for key, position, value in seen.reads:
        if value != (expected := seen.writes[key][position].value):
            yield Finding("stale", f"Cached returned {value} after the write of {expected}", key)


def _of_history(key: str, writes: Sequence[Write], commits: Sequence[Commit]) -> Iterator[Finding]:
    """Checks that the commits of a row follow the order of the key's writes, possibly skipping some."""
    reached, before = 0, None
    for value, at_ms in commits:
        source = source_of(writes, value, reached, at_ms)
        if source is not None:
            reached = source
        elif value is None:
            yield Finding("deleted", f"the row with {before} was deleted, but nobody removed it", key)
        elif any(write.value == value for write in writes):
            yield Finding("older", f"the older {value} was stored over {before}", key)
        else:
            yield Finding("invented", f"the row got {value}, which was refused or never written", key)
        before = value


def stats_of(seen: Observed) -> dict[str, int]:
    """Counts the writes, waits, commits, expiries and other events of a run."""
    writes = [write for own in seen.writes.values() for write in own]
    commits = [commit for own in seen.commits.values() for commit in own]
    stats = seen.counts + Counter(
        keys=len(seen.writes),
        writes=sum(write.value is not None for write in writes),
        removals=sum(write.value is None for write in writes),
        unknown_outcomes=sum(write.acked_ms == math.inf for write in writes),
        waits=len(seen.waits),
        reads=len(seen.reads),
        rows_written=sum(commit.value is not None for commit in commits),
        rows_deleted=sum(commit.value is None for commit in commits),
    )
    stored = Counter(commit.value for commit in commits if commit.value is not None)
    stats["rows_written_again"] = stored.total() - len(stored)
    for key, cause, seen_ms in seen.departures:
        stats[cause] += 1
        own = seen.writes.get(key, ())
        # The event may be late, so it is certain only for a key that was written once.
        if len(own) == 1 and not seen.is_stored(key, 0, seen_ms):
            stats[f"{cause}_before_stored"] += 1
    return dict(sorted(stats.items()))
