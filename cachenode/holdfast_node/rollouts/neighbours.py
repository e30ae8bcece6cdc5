"""Looks up the other rollouts that affect a rollout's devices. See docs/internals/rollouts.md."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from holdfast._shared.documents import marks
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.marks import Mark

from holdfast_node.rollouts.change import Change, mark_id
from holdfast_node.rollouts.records import Record, Records


class _Neighbour(NamedTuple):
    change: Change
    is_active: bool


class Neighbours:
    """Looks up other rollouts during one call, reading each job when it is first needed.

    Methods raise Lacking until `inputs` has what they need.
    """

    def __init__(
        self, inputs: Inputs, records: Records, own: Record, change_of: Callable[[Record], Change]
    ) -> None:
        self._inputs, self._records, self._own, self._change_of = inputs, records, own, change_of

    def _find(self, mark: Mark) -> _Neighbour | None:
        """Returns the rollout that made the mark, or None if its job was deleted."""
        return self._inputs.fetched((self, mark.id), partial(self._read, mark))

    async def _read(self, mark: Mark) -> _Neighbour | None:
        record = await self._records.find(mark.name)
        is_same = record and mark_id(record.job.id) == mark.id
        return _Neighbour(self._change_of(record), record.is_active) if record and is_same else None

    def is_active(self, mark: Mark) -> bool:
        neighbour = self._find(mark)
        return neighbour is not None and neighbour.is_active

    def older_groups(self) -> list[Change]:
        """Returns the active standing rollouts that were started before this one."""
        return self._inputs.fetched(self, self._read_older_groups)

    async def _read_older_groups(self) -> list[Change]:
        older = [it for it in await self._records.active() if it.seniority < self._own.seniority]
        return [self._change_of(each) for each in older if each.plan.standing]

    def replaced(self, document: Document, own: Mark | None) -> list[tuple[Mark, Change | None]]:
        """Returns the ended standing rollouts to take back when a device leaves this rollout's group.

        `own` is this rollout's mark. The oldest rollout comes first, and a rollout whose job was deleted has
        None as its change.
        """
        ended: list[tuple[Mark, Change | None]] = []
        given = marks.paths_of(own) if own is not None else []
        for mark in document.record.marks[:]:
            if not mark.standing or mark.withdrawn or self.is_active(mark) or mark == own:
                continue
            is_covered = any(marks.overlap(at, path) for at in marks.paths_of(mark) for path in given)
            if (other := self._find(mark)) is None:
                if is_covered:
                    ended.append((mark, None))
            elif other.change.plan.selection == self._own.plan.selection or (
                is_covered and not other.change.selects(document)
            ):
                ended.append((mark, other.change))
        return ended
