"""What a rollout must know besides a document: other rollouts, the schema and the MQTT bridge.

The node that serves a call can look all of it up. A shard knows only what that node has told it, and leaves
the other documents to the node. See docs/internals/rollouts.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import takewhile
from typing import NamedTuple, NoReturn, Protocol

from holdfast._shared.documents import marks, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inputs import Inputs, Lacking
from holdfast._shared.documents.marks import Mark
from holdfast._shared.rollouts import ACTIVE, mark_id

from holdfast_node.rollouts.change import Change, Conditions
from holdfast_node.rollouts.records import Record, Records
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch


class Neighbour(NamedTuple):
    """Another rollout, and its `Record.phase`."""

    change: Change
    phase: str


Leaving = list[tuple[Mark, Change | None]]
"""Standing rollouts to take back, oldest first. One whose job was deleted has None as its change."""


class Surroundings(Protocol):
    """Methods raise Lacking if the answer is not at hand."""

    namespace: str
    has_schema: bool

    def before_schema(self) -> None:
        """Call this before validating against the schema, which may be slow."""

    def bridge_run(self) -> int: ...

    def active(self, mark: Mark) -> Change | None:
        """Returns the rollout that made a mark, if it is still active."""

    def groups_of(self, document: Document, /) -> Iterator[Neighbour]:
        """Yields the active standing rollouts that select a device, oldest first."""

    def older_rivals_of(self, document: Document, group: Change, /) -> Iterator[Change]:
        """Yields those of them that are older than one of the device's groups, and share a field with it."""

    def replaced(self, document: Document, group: Change, /) -> Leaving:
        """Returns the ended standing rollouts to take back when a device leaves this group."""


class LookedUp:
    """The surroundings during one call. Each job is read when it is first needed.

    Attributes:
        run, ended: What it has found out so far, for `RolloutSearch`.
    """

    def __init__(self, inputs: Inputs, records: Records, own: Record, rules: str) -> None:
        """`rules` is the namespace's schema."""
        self.inputs, self._records, self._own, self._rules = inputs, records, own, rules
        self.has_schema, self.ended = bool(rules), set[int]()
        self.namespace = own.job.namespace
        self.run: int | None = None
        self._older_rivals: dict[int, list[Change]] = {}

    def change_of(self, record: Record) -> Change:
        conditions = Conditions(self._rules, has_bridge=self.inputs.rules.keeps_versions)
        return Change(record.plan, record.job.name, record.job.id, conditions)

    def before_schema(self) -> None:
        if self._rules and schema.is_slow(self._rules):
            self.inputs.make_way()

    def bridge_run(self) -> int:
        self.run = self.inputs.bridge_run()
        return self.run

    def _find(self, source: Mark | Change) -> Neighbour | None:
        """Returns the rollout that a mark or a change belongs to, or None if its job was deleted."""
        return self.inputs.fetched((self, source.id), partial(self._read, source))

    async def _read(self, source: Mark | Change) -> Neighbour | None:
        record = await self._records.find(source.name)
        is_same = record and mark_id(record.job.id) == source.id
        return Neighbour(self.change_of(record), record.phase) if record and is_same else None

    def active(self, mark: Mark) -> Change | None:
        if (neighbour := self._find(mark)) is not None and neighbour.phase in ACTIVE:
            return neighbour.change
        self.ended.add(mark.id)
        return None

    def _groups(self) -> list[Change]:
        return [each.change for each in self.inputs.fetched(self, self._records.groups)]

    def _selecting(self, document: Document, groups: list[Change]) -> Iterator[Neighbour]:
        for other in groups:
            if other.selects(document) and (neighbour := self._find(other)) and neighbour.phase in ACTIVE:
                yield neighbour

    def groups_of(self, document: Document) -> Iterator[Neighbour]:
        return self._selecting(document, self._groups())

    def older_rivals(self, group: Change) -> list[Change]:
        """Returns the older groups that may collide with one. Groups by site or model usually have none."""
        if group.id not in self._older_rivals:
            older = takewhile(lambda other: other.id != group.id, self._groups())
            self._older_rivals[group.id] = [*filter(group.may_collide, older)]
        return self._older_rivals[group.id]

    def older_rivals_of(self, document: Document, group: Change) -> Iterator[Change]:
        return (each.change for each in self._selecting(document, self.older_rivals(group)))

    async def marks_of_group(self) -> list[int]:
        """Returns the marks of the standing rollouts with this selection, which it may have replaced."""
        groups = await self.inputs.supply(self._groups)
        return [each.id for each in groups if each.plan.selection == self._own.plan.selection]

    def replaced(self, document: Document, group: Change) -> Leaving:
        ended: Leaving = []
        given = marks.paths_of(own) if (own := marks.find(document, group.id)) else []
        for mark in document.record.marks[:]:
            if not mark.standing or mark.withdrawn or mark.id == group.id or self.active(mark):
                continue
            is_covered = any(marks.overlap(at, path) for at in marks.paths_of(mark) for path in given)
            if (other := self._find(mark)) is None:
                if is_covered:
                    ended.append((mark, None))
            elif other.change.plan.selection == group.plan.selection or (
                is_covered and not other.change.selects(document)
            ):
                ended.append((mark, other.change))
        return ended


class Told:
    """The surroundings at a shard."""

    namespace = "NAMESPACE"  # a search is not told it

    def __init__(self, search: RolloutSearch) -> None:
        self._search, self._ended, self.has_schema = search, set(search.ended), search.has_schema

    def before_schema(self) -> None:
        if self.has_schema:
            leave_to_caller()

    def bridge_run(self) -> int:
        return self._search.run if self._search.HasField("run") else leave_to_caller()

    def active(self, mark: Mark) -> Change | None:
        return None if mark.id in self._ended else leave_to_caller()

    def groups_of(self, _document: Document, /) -> NoReturn:
        leave_to_caller()

    def older_rivals_of(self, _document: Document, _group: Change, /) -> Iterator[Change]:
        return iter(()) if self._search.has_no_older_rivals else leave_to_caller()

    def replaced(self, _document: Document, _group: Change, /) -> NoReturn:
        leave_to_caller()


def leave_to_caller() -> NoReturn:
    async def never() -> None:
        raise AssertionError("a shard waits for nothing")

    raise Lacking(never)
