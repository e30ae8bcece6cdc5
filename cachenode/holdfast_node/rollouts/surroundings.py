"""What a rollout must know besides a document: other rollouts, the schema and the MQTT bridge.

The node that serves a call can look all of it up. A shard knows only what that node has told it, and leaves
the other documents to the node. See docs/internals/rollouts.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple, NoReturn, Protocol

from holdfast._shared.documents import marks, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inputs import Inputs, Lacking
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.patches import Path
from holdfast._shared.rollouts import mark_id

from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.records import Record, Records
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch


class Surroundings(Protocol):
    """Methods raise Lacking if the answer is not at hand."""

    has_schema: bool

    def before_schema(self) -> None:
        """Call this before validating against the schema, which may be slow."""

    def bridge_run(self) -> int: ...

    def is_active(self, mark: Mark) -> bool:
        """Returns whether the rollout that made a mark is still active."""

    def older_group(self, document: Document, paths: Sequence[Path], /) -> Change | None:
        """Returns an older standing rollout that is active, and gives the device one of these fields."""

    def replaced(self, document: Document, own: Mark | None, /) -> list[tuple[Mark, Change | None]]:
        """Returns the ended standing rollouts to take back when a device leaves this rollout's group.

        `own` is this rollout's mark. The oldest rollout comes first, and a rollout whose job was deleted has
        None as its change.
        """


class _Neighbour(NamedTuple):
    change: Change
    is_active: bool


class LookedUp:
    """The surroundings during one call. Each job is read when it is first needed.

    Attributes:
        run, ended: What it has found out so far, for `RolloutSearch`.
    """

    def __init__(self, inputs: Inputs, records: Records, own: Record, rules: str) -> None:
        """`rules` is the namespace's schema."""
        self.inputs, self._records, self._own, self._rules = inputs, records, own, rules
        self.has_schema, self.ended = bool(rules), set[int]()
        self.run: int | None = None

    def change_of(self, record: Record) -> Change:
        job = record.job
        return Change(record.plan, job.name, job.id, self._rules, has_trials=self.inputs.store.has_trials)

    def before_schema(self) -> None:
        if self._rules and schema.is_slow(self._rules):
            self.inputs.make_way()

    def bridge_run(self) -> int:
        self.run = self.inputs.bridge_run()
        return self.run

    def _find(self, source: Mark | Change) -> _Neighbour | None:
        """Returns the rollout that a mark or a change belongs to, or None if its job was deleted."""
        return self.inputs.fetched((self, source.id), partial(self._read, source))

    async def _read(self, source: Mark | Change) -> _Neighbour | None:
        record = await self._records.find(source.name)
        is_same = record and mark_id(record.job.id) == source.id
        return _Neighbour(self.change_of(record), record.is_active) if record and is_same else None

    def is_active(self, mark: Mark | Change) -> bool:
        if (neighbour := self._find(mark)) is not None and neighbour.is_active:
            return True
        self.ended.add(mark.id)
        return False

    def older_group(self, document: Document, paths: Sequence[Path]) -> Change | None:
        for seniority, other in self.inputs.fetched(self, self._records.groups):
            if seniority >= self._own.seniority:
                break
            if other.selects(document) and other.shared_path(paths) and self.is_active(other):
                return other
        return None

    async def marks_of_group(self) -> list[int]:
        """Returns the marks of the standing rollouts with this selection, which it may have replaced."""
        groups = await self.inputs.supply(partial(self.inputs.fetched, self, self._records.groups))
        return [it.change.id for it in groups if it.change.plan.selection == self._own.plan.selection]

    def replaced(self, document: Document, own: Mark | None) -> list[tuple[Mark, Change | None]]:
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


class Told:
    """The surroundings at a shard."""

    def __init__(self, search: RolloutSearch) -> None:
        self._search, self._ended, self.has_schema = search, set(search.ended), search.has_schema

    def before_schema(self) -> None:
        if self.has_schema:
            leave_to_caller()

    def bridge_run(self) -> int:
        return self._search.run if self._search.HasField("run") else leave_to_caller()

    def is_active(self, mark: Mark) -> bool:
        return False if mark.id in self._ended else leave_to_caller()

    def older_group(self, _document: Document, _paths: Sequence[Path], /) -> NoReturn:
        leave_to_caller()

    def replaced(self, _document: Document, _own: Mark | None, /) -> NoReturn:
        leave_to_caller()


def leave_to_caller() -> NoReturn:
    async def never() -> None:
        raise AssertionError("a shard waits for nothing")

    raise Lacking(never)
