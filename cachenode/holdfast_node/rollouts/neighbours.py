"""Looks up the other rollouts that affect a rollout's devices. See docs/internals/rollouts.md."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from holdfast._shared.documents import marks
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Mark

from holdfast_node.rollouts.change import Change, mark_id
from holdfast_node.rollouts.records import Record, Records


class _Neighbour(NamedTuple):
    change: Change
    is_active: bool


class Neighbours:
    """Looks up other rollouts during one call, reading each job when it is first needed.

    Methods raise HoldfastError.
    """

    def __init__(self, records: Records, own: Record, change_of: Callable[[Record], Change]) -> None:
        self._records, self._own, self._change_of = records, own, change_of
        self._by_mark: dict[int, _Neighbour | None] = {}
        self._older: list[Change] | None = None
        self._listing = asyncio.Lock()

    async def _find(self, mark: Mark) -> _Neighbour | None:
        """Returns the rollout that made the mark, or None if its job was deleted."""
        if mark.id not in self._by_mark:
            record = await self._records.find(mark.name)
            if record and mark_id(record.job.id) == mark.id:
                self._by_mark[mark.id] = _Neighbour(self._change_of(record), record.is_active)
        return self._by_mark.setdefault(mark.id, None)

    async def is_active(self, mark: Mark) -> bool:
        neighbour = await self._find(mark)
        return neighbour is not None and neighbour.is_active

    async def older_groups(self) -> list[Change]:
        """Returns the active standing rollouts that were started before this one."""
        async with self._listing:
            if self._older is None:
                older = [it for it in await self._records.active() if it.seniority < self._own.seniority]
                self._older = [self._change_of(each) for each in older if each.plan.standing]
        return self._older

    async def replaced(self, document: Document, own: Mark | None) -> list[tuple[Mark, Change | None]]:
        """Returns the ended standing rollouts to take back when a device leaves this rollout's group.

        `own` is this rollout's mark. The oldest rollout comes first, and a rollout whose job was deleted has
        None as its change.
        """
        ended: list[tuple[Mark, Change | None]] = []
        given = marks.paths_of(own) if own is not None else []
        for mark in document.record.marks[:]:
            if not mark.standing or mark.withdrawn or await self.is_active(mark) or mark == own:
                continue
            is_covered = any(marks.overlap(at, path) for at in marks.paths_of(mark) for path in given)
            if (other := await self._find(mark)) is None:
                if is_covered:
                    ended.append((mark, None))
            elif other.change.plan.selection == self._own.plan.selection or (
                is_covered and not other.change.selects(document)
            ):
                ended.append((mark, other.change))
        return ended
