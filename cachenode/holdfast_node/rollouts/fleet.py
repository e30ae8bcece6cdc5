"""Scans a rollout's devices, determines the outcome for each, and applies steps to their documents."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import partial
from typing import Any, Final

from holdfast._shared.documents import marks, patches, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.listing import scanned_range
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import RANK_MAX, Action, Outcome
from holdfast.errors import HoldfastError, InvalidError, Reason, RefusedError
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.gather_all import gather_all
from holdfast_node.rollouts import layers
from holdfast_node.rollouts.change import Change, Draft
from holdfast_node.rollouts.neighbours import Neighbours
from holdfast_node.rollouts.ranks import rank_of
from holdfast_node.rollouts.records import Record, Records
from holdfast_node.rollouts.verdicts import Judge, Judgment

SCAN_KEYS, WRITES_AT_ONCE = 100, 128
"""The number of documents in a scan and in a group of writes. Other work runs between two scans or groups."""
PATCH_CHARS: Final = 200
"""The patch length beyond which scans and write groups have fewer documents.

The work on a document grows with the patch.
"""
INDEX_BYTES: Final = 4


def _scaled(count: int, plan: pb.RolloutPlan) -> int:
    return max(1, min(count, count * PATCH_CHARS // len(plan.desired)))


async def documents(
    store: Store, plan: pb.RolloutPlan, start: bytes = b"", until: bytes = b""
) -> AsyncGenerator[tuple[bytes, Document | None], None]:
    """Yields every document that the plan can select, with its place, in ascending order.

    The document is None if the key is missing or holds another kind of value.
    """
    size = _scaled(SCAN_KEYS, plan)
    if plan.devices:
        for first in range(int.from_bytes(start), len(plan.devices), size):
            names = plan.devices[first : first + size]
            for index, listed in enumerate(await gather_all(_listed(store, name) for name in names), first):
                yield index.to_bytes(INDEX_BYTES), listed
        return
    while True:
        scan: Any = {
            "range": scanned_range(store, plan.selection.prefix, until),
            "limit": size,
            "from": start,
        }
        page = (await store.ask(cache.Operation(sequence=1, scan=scan))).page
        for item in page.items:
            document = None
            with suppress(RefusedError, UnicodeDecodeError):
                document = Document(item.key.decode(), item.value, item.revision, store.now_ms, store.home)
            yield store.place_of(item.key), document
        if not (start := page.next):
            return


async def _listed(store: Store, device: str) -> Document | None:
    value, revision = await store.read(device.encode())
    with suppress(RefusedError):
        return Document(device, value, revision, store.now_ms, store.home) if revision else None
    return None


class Fleet:
    """Judges and writes a rollout's devices during one call.

    Methods raise HoldfastError. The synchronous ones also raise Lacking.
    """

    def __init__(self, inputs: Inputs, records: Records, record: Record, rules: str) -> None:
        """Prepares the rollout's change. `rules` is the namespace's schema."""
        self._inputs, self._store, self._rules, self.began_ms = (
            inputs,
            inputs.store,
            rules,
            record.job.created_ms,
        )
        self._is_active, self._is_undone = record.is_active, record.state == "undone"
        self.change = self._change_of(record)
        self._neighbours = Neighbours(inputs, records, record, self._change_of)

    def _change_of(self, record: Record) -> Change:
        job = record.job
        return Change(record.plan, job.name, job.id, self._rules, has_trials=self._store.has_trials)

    def _is_outside_group(self, document: Document) -> bool:
        return self._is_active and self.change.plan.standing and not self.change.selects(document)

    async def judgment(self, document: Document, *, must_prove: bool = False) -> Judgment | None:
        """Judges a device, or returns None if the rollout has nothing to do with it.

        With `must_prove`, a device that already reports the values is UNCHANGED even before it is written.
        """
        try:
            return await self._inputs.supply(partial(self._judgment, document, must_prove=must_prove))
        except InvalidError as error:
            return Judgment(Outcome.REFUSED, error.message)
        except HoldfastError as error:
            if error.reason is not Reason.WRONG_TYPE:
                raise
            return None

    def _judgment(self, document: Document, *, must_prove: bool) -> Judgment | None:
        change = self.change
        mark = marks.find(document, change.id)
        if document.record.marks and self._is_outside_group(document):
            has_it = mark is not None and not mark.withdrawn
            if has_it or self._neighbours.replaced(document, mark):
                return Judgment(Outcome.LEFT, "it has left the group, and is about to get its earlier values")
        if mark is not None and not mark.withdrawn:
            if self._is_undone:
                self._make_way()
                change.restored(document, mark, document.values("desired"))  # raises if the undo is invalid
            return self._judge(document, mark)
        if mark is not None and mark.HasField("given_ms") and not self._is_active:
            return self._judge(document, mark)
        if not change.selects(document):  # it may have left a standing rollout
            judgment = self._judge(document, mark) if mark is not None and mark.restored else None
            return judgment if judgment and judgment.outcome in (Outcome.REVERTING, Outcome.KEPT) else None
        if self._is_active and (must_prove or change.may_refuse(document)):
            judgment = self._prospect(document)
            if must_prove or judgment.outcome is Outcome.OVERRIDDEN:
                return judgment
        return Judgment(Outcome.WAITING)

    async def prospect(self, document: Document) -> Judgment:
        """Judges a selected device that does not have the change yet. Raises the same errors as `draft`."""
        return await self._inputs.supply(partial(self._prospect, document))

    def _prospect(self, document: Document) -> Judgment:
        if not (draft := self.draft(document)).fields:
            return Judgment(Outcome.OVERRIDDEN, "it has values of its own")
        return Judgment(Outcome.UNCHANGED if draft.is_unchanged else Outcome.WAITING)

    def _judge(self, document: Document, mark: marks.Mark) -> Judgment | None:
        run = self._inputs.bridge_run() if document.record.connection.run else 0
        try:
            return Judge(self.change.plan, self.change.values, document, mark, run).judgment()
        except DAMAGE:
            return None

    async def candidate(self, document: Document, rank_max: int) -> Judgment | None:
        """Returns the device's judgment if it is waiting and its rank is at most `rank_max`, or None."""
        mark = marks.find(document, self.change.id)
        if (mark is not None and not mark.withdrawn) or rank_of(document, self.began_ms) > rank_max:
            return None
        judgment = await self.judgment(document, must_prove=rank_max <= RANK_MAX)
        return judgment if judgment and judgment.outcome is Outcome.WAITING else None

    def draft(self, document: Document) -> Draft:
        """Returns what the change would do to a document.

        Raises INVALID if `Change.draft` does, or if an active rollout has a prior claim to a field.
        """
        for mark in document.record.marks:
            path = self.change.shared_path(marks.paths_of(mark))
            if path and mark.id != self.change.id and self._neighbours.is_active(mark):
                raise overlap_error(mark.name, path, document.device)
        self._make_way()
        draft = self.change.draft(document)
        if self.change.plan.standing and draft.fields:
            for older in self._neighbours.older_groups():
                if older.selects(document) and (path := older.shared_path(it.path for it in draft.fields)):
                    raise overlap_error(older.name, path, document.device)
        return draft

    def _make_way(self) -> None:
        """Lets other work run if the schema is slow. Call this before validating against the schema."""
        if self._rules and schema.is_slow(self._rules):
            self._inputs.make_way()

    async def step(self, request: pb.RolloutsStepRequest, devices: list[str]) -> pb.RolloutsStepResponse:
        """Has each device's writer apply a step (steps.py), and counts their outcomes.

        Repeating the step changes nothing, and returns the same `given`.
        """
        response, written = pb.RolloutsStepResponse(), []
        for first in range(0, len(devices), size := _scaled(WRITES_AT_ONCE, self.change.plan)):
            part = devices[first : first + size]
            written += await gather_all(self._write(device, request) for device in part)
        for document in written:
            if document is None:
                response.given += 1  # an earlier attempt may have written it before it was deleted
            elif judgment := await self.judgment(document):
                response.counts[judgment.outcome] += 1
                mark = marks.find(document, self.change.id)
                response.given += bool(mark and mark.step == request.step and not mark.withdrawn)
        return response

    async def _write(self, device: str, request: pb.RolloutsStepRequest) -> Document | None:
        store = self._store
        try:
            item = await store.write(
                cache.DeviceStep(device=device, name=request.name, id=request.id, step=request.step)
            )
        except HoldfastError as error:
            if error.reason is not Reason.WRONG_TYPE:
                raise
            return None
        return (
            Document(device, item.value, item.revision, store.now_ms, store.home) if item.revision else None
        )

    def act(self, document: Document, mark: marks.Mark | None, step: int, action: Action) -> bool:
        """Applies a step to a document that has this mark of the rollout. Returns whether it has changed."""
        change, has_it = self.change, mark is not None and not mark.withdrawn
        if action is Action.GIVE:
            if has_it or not change.selects(document) or not (draft := self.draft(document)).fields:
                return False
            change.give(document, draft, step)
            return True
        if action is Action.UNDO and self._is_outside_group(document):
            return self._leave_group(document, mark if has_it else None, step)
        is_unreceived = (
            mark is None or mark in marks.unfetched(document.record) or marks.may_have_missed(mark)
        )
        if action is Action.WITHDRAW and has_it and not is_unreceived:
            return False
        change.take_back(document, step)
        return True

    def _leave_group(self, document: Document, own: marks.Mark | None, step: int) -> bool:
        """Takes back a group's current and replaced defaults from a device that has left the group.

        Returns whether there were any.
        """
        replaced = self._neighbours.replaced(document, own)
        leaving = [mark for mark, _ in replaced] + ([] if own is None else [own])
        layers.merge_defaults(document, leaving)
        desired = document.values("desired")
        if own is not None:
            desired = self.change.lift(document, own, desired, step)
        for mark, change in reversed(replaced):
            if change is not None:
                with suppress(InvalidError):  # the schema requires the field, so its default stays
                    desired = change.lift(document, mark, desired, mark.step)
        if document.patch("desired", desired, replace=True) and not any(mark.restored for mark in leaving):
            document.record_unsent()
        return any(mark.withdrawn for mark in leaving)


def overlap_error(other: str, path: patches.Path, device: str) -> HoldfastError:
    return invalid(
        "overlap",
        f"rollout {other} has not ended, and also sets {patches.where(path)} of device {device!r}:"
        f" wait for it, or run `holdfast rollout abort {other}`",
    )
