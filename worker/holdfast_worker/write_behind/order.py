"""Decides how long to postpone a row that may have failed only because it came too early.

Invariants:
- A row is refused for its order only when no earlier change can be stored any more, in any job that it needs.
- A job waits only for another job's attempts, never for its final decisions, so jobs cannot deadlock.
- A row that was written before the removal of its parent is not stored under a new parent of that key.

See docs/internals/write-behind.md.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change, ChangePage

from holdfast_worker.write_behind.database.dialect import OF_REMOVAL, Refusal, Stage
from holdfast_worker.write_behind.database.links import Name

LOST_MS: Final = 60_000
"""The time after which a row that no page contains is assumed to have been taken out of the queue."""
PASSES_MAX: Final = 4096
"""The maximum age of a pass in `Tries.passes`, counted in passes."""
OUTLIVED: Final = "its parent may have been removed after this write, so write the key again: "
"""The prefix of the reason for a refused row that not even an operator can retry."""
RETRIED: Final = f"{NOT_YET}it is tried again on request"
"""The reason that `retry` gives to a refused row, which is the only way to have it tried again."""


class Tries(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a job reports to other jobs after each retry pass over its postponed rows.

    Attributes:
        tried_ms: Every change before this cluster time has been tried.
        passes: Pairs of the start of a pass, by the database's clock, and a cluster time. Since that start,
            no change from before that time was stored, was locked, or waited for a first try of others.
        needs: The tables that the job's postponed rows wait for.
        cascading_ms: No change before this time is waiting for its turn to cascade. None if no change at all
            is.
        writing_ms: No write before this time is postponed. None if no write at all is.
        held_ms: All held removals were made before this time. 0 if there are none.
    """

    tried_ms: int = 0
    passes: tuple[tuple[int, int], ...] = ()
    needs: frozenset[Name] = frozenset()
    cascading_ms: int | None = None
    writing_ms: int | None = None
    held_ms: int = 0


@dataclass(slots=True)
class _Wait:
    """A table row whose write or removal has been postponed.

    Its change was made between `after_ms` and `before_ms`, and `stage` is the stage of its last try.
    """

    revision: int
    refusal: Refusal
    after_ms: int
    before_ms: float = math.inf
    seen_ms: int = 0
    stage: Stage = Stage.FRESH
    needs: frozenset[Name] = frozenset()
    is_tried: bool = True
    is_write: bool = False


class Order:
    """Tracks the rows that one write-behind job has postponed, without doing any I/O.

    The job sets `tried_ms`, which `Tries` describes.
    """

    def __init__(self) -> None:
        self.tried_ms = 0
        self._waits: dict[bytes, _Wait] = {}
        self._own = Tries()
        self._others: Mapping[Name, Tries] = {}
        self._passes: dict[int, tuple[int, int]] = {}
        self._quiet_ms, self._is_in_cycle = 0, False
        self._jobs: Mapping[Name, Tries] = {}  # all jobs, including this one

    @property
    def is_waiting(self) -> bool:
        return bool(self._waits)

    def needed(self, others: Mapping[Name, Tries]) -> set[Name]:
        """Returns the tables that postponed rows wait for, directly or through other jobs."""
        return _closure({name for wait in self._waits.values() for name in wait.needs}, others)

    def begin_pass(self, name: Name, others: Mapping[Name, Tries], *, is_in_cycle: bool = False) -> None:
        """Begins a retry pass over the postponed rows of table `name`, given the other jobs' reports.

        `is_in_cycle` comes from `Neighbours`.
        """
        self._others, self._is_in_cycle = others, is_in_cycle
        self._jobs = {**others, name: self._own}
        for wait in self._waits.values():
            wait.is_tried = False

    def end_pass(self, began_ms: int) -> Tries:
        """Ends a retry pass over the postponed rows, and returns this job's report for other jobs.

        Every row set aside as postponed must have been tried since `began_ms`, by the database's clock.
        """
        for key, wait in list(self._waits.items()):
            if not wait.is_tried:  # its confirmation is on the way
                self._record_activity(wait)
                if wait.seen_ms + LOST_MS < self.tried_ms:
                    del self._waits[key]
        latest = max(self._passes, default=0) + 1
        self._passes[latest] = began_ms, self._quiet_ms
        self._passes = {  # thinned out with age: a slow job must still find one from before its own
            number: (at_ms, min(quiet_ms, self._quiet_ms))
            for number, (at_ms, quiet_ms) in self._passes.items()
            if latest - number < min(4 * (number & -number), PASSES_MAX)
        }
        self._quiet_ms, waits = self.tried_ms, self._waits.values()
        self._own = Tries(
            self.tried_ms,
            tuple(self._passes.values()),
            frozenset(name for wait in waits for name in wait.needs),
            min((wait.after_ms for wait in waits if wait.refusal.may_cascade), default=None),
            min((wait.after_ms for wait in waits if wait.is_write), default=None),
            max((int(min(it.before_ms, it.seen_ms)) for it in waits if it.refusal.is_held), default=0),
        )
        return self._own

    def stages(self, changes: Iterable[Change]) -> dict[bytes, Stage]:
        """Returns the `Stage` of each postponed change, by key. Call it just before retrying the changes."""
        waits = {each.key: wait for each in changes if (wait := self._wait_of(each))}
        times = {needs: self._times_of(needs) for needs in {wait.needs for wait in waits.values()}}
        return {key: Stage(sum(it.before_ms < ms for ms in times[it.needs])) for key, it in waits.items()}

    def is_clear(self, change: Change) -> bool:
        """Returns whether every job that a removal waits for has stored or refused all earlier writes."""
        if (wait := self._wait_of(change)) is None:
            # At its first try a removal passes only without a row. Then only a hidden write had children.
            return not (change.key in self._waits or change.refusal or change.hides_write)
        times = [ms for job in self._needed_by(wait) for ms in (job.tried_ms, job.writing_ms)]
        return bool(wait.needs) and all(
            ms is None or wait.before_ms < ms for ms in (self._own.tried_ms, *times)
        )

    def _needed_by(self, wait: _Wait) -> list[Tries]:
        return [self._jobs[name] for name in wait.needs if name in self._jobs]

    def _wait_of(self, change: Change) -> _Wait | None:
        wait = self._waits.get(change.key)
        return wait if wait and wait.revision == _revision(change) else None

    def _times_of(self, needs: frozenset[Name]) -> tuple[int, ...]:
        """Returns the cutoff time for each `Stage` after FRESH, for rows that wait for these tables.

        All changes made before a cutoff have reached that stage.
        """
        others = self._others
        tried_ms = min([self.tried_ms, *(others[name].tried_ms for name in needs if name in others)])
        jobs = [self._own, *(others[name] for name in _closure(needs | self._own.needs, others))]
        since_ms = min(job.passes[-1][0] if job.passes else 0 for job in jobs)
        settled_ms = min(
            max((ms for at_ms, ms in job.passes if at_ms <= since_ms), default=0) for job in jobs
        )
        cascading = [job.cascading_ms for job in jobs if job.cascading_ms is not None]
        return tried_ms, settled_ms, min([settled_ms, *cascading])

    def reasons(
        self,
        page: ChangePage,
        tried: Iterable[Change],
        stages: Mapping[bytes, Stage],
        refusals: Mapping[bytes, Refusal],
    ) -> dict[bytes, str]:
        """Records the outcome of an attempt to store changes, and returns the refusal reasons by key.

        The caller confirms the queue page with these reasons.
        """
        reasons = {}
        for change in tried if refusals or self._waits else ():
            key = change.key
            wait, refusal = self._waits.pop(key, None), refusals.get(key)
            if wait and (refusal is None or wait.revision != _revision(change)):
                self._record_activity(wait)
                wait = None
            if refusal is None:
                continue
            stage = stages.get(key, Stage.FRESH)
            is_final = stage is Stage.FINAL and (wait is None or refusal.needs <= wait.needs)
            if not (refusal.is_lock or refusal.is_held) and (is_final or not refusal.may_be_order):
                is_outlived = wait is not None and self._is_outlived(change, wait, refusal)
                reasons[key] = OUTLIVED + refusal.reason if is_outlived else refusal.reason
                continue
            if wait is None:
                wait = _Wait(_revision(change), refusal, 0 if change.refusal else self.tried_ms)
            else:  # the time of its first page may be a little before the change
                wait.before_ms = min(wait.before_ms, page.complete_ms)
            has_new_cause = refusal._replace(reason=wait.refusal.reason) != wait.refusal
            if refusal.is_lock or Stage.FRESH in (stage, wait.stage) or has_new_cause:
                self._record_activity(wait)
            wait.refusal, wait.stage, wait.needs = refusal, stage, wait.needs | refusal.needs
            wait.is_write = change.value is not None and not (refusal.is_held and self._is_in_cycle)
            wait.is_tried, wait.seen_ms = True, page.complete_ms
            self._waits[key], reasons[key] = wait, NOT_YET + refusal.reason
        return reasons

    def _is_outlived(self, change: Change, wait: _Wait, refusal: Refusal) -> bool:
        """Returns whether a write's missing parent row may have been removed after the write was made.

        This is the case while a possibly later removal is being held.
        """
        is_orphan = change.value is not None and bool(refusal.needs) and OF_REMOVAL not in refusal.reason
        return is_orphan and any(job.held_ms > wait.after_ms for job in self._needed_by(wait))

    def _record_activity(self, wait: _Wait) -> None:
        self._quiet_ms = min(self._quiet_ms, wait.after_ms)


def _revision(change: Change) -> int:
    """Returns the revision that identifies a waiting change.

    A removal keeps its revision when the key is written again, because otherwise a busy key would wait
    forever.
    """
    return change.removed_at or change.revision


def _closure(needs: Iterable[Name], others: Mapping[Name, Tries]) -> set[Name]:
    reached: set[Name] = set()
    while new := {name for name in needs if name in others} - reached:
        reached |= new
        needs = [name for each in new for name in others[each].needs]
    return reached
