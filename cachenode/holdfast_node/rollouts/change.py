"""Applies a rollout's change to the own values of one document, and takes it back."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import (
    confirmation,
    crash_signals,
    evidence,
    layers,
    marks,
    patches,
    rows,
    schema,
    withdrawal,
)  # fmt: skip
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.fitting import SMALL_CHARS, check_limits
from holdfast._shared.documents.marks import Field, Holder, Mark, Restored
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.selection import Selection
from holdfast._shared.documents.settings import Composition, Conditions, Settings
from holdfast._shared.rollouts import mark_id
from holdfast.errors import InvalidError
from holdfast.v1 import rollouts_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

from holdfast_node.rollouts.verdicts import undo_soak_ms

PATCH_CHARS: Final = 200
"""The length of a patch beyond which the work on a document grows with it."""
_ANY: Final = Conditions()


class Draft(NamedTuple):
    """The effect that applying the change would have on a document.

    Attributes:
        fields: The fields that the document would get, which may be none.
        again: The paths that already have the rollout's value, although the device does not report it.
        is_unchanged: Whether the device has nothing to do, so that its answer would prove nothing.
        doubted: The paths for which the device's stored report proves nothing.
    """

    settings: Settings
    composition: Composition
    fields: list[Field]
    again: list[Path]
    is_unchanged: bool
    doubted: list[Path]


class Rebuilt(NamedTuple):
    """A document's settings without a rollout, which have not been stored yet."""

    settings: Settings
    composition: Composition
    stack: layers.Stack


def scaled(count: int, plan: pb.RolloutPlan) -> int:
    """Returns how many documents take as long with this plan as `count` do with a short patch."""
    return max(1, min(count, count * PATCH_CHARS // len(plan.desired)))


class Change:
    """The change that one rollout makes to device documents.

    Methods raise INVALID, before they change anything, if the result would violate the schema or a limit.
    """

    def __init__(self, plan: pb.RolloutPlan, name: str, job_id: str) -> None:
        self.plan = plan
        self.name = name
        self.id = mark_id(job_id)
        self.values = patches.fields(patches.loads(plan.desired))
        self._selection = Selection(plan.selection)
        self._names = frozenset(plan.devices)

    def selects(self, document: Document) -> bool:
        is_named = not self._names or document.device in self._names
        return is_named and self._selection.matches(document) and not rows.is_deleted(document.record)

    def may_collide(self, other: Change) -> bool:
        """Returns whether the two set a common field, and some device could be selected by both."""
        shares_devices = not self._selection.excludes(other._selection)
        return shares_devices and self.shared_path(other.values) is not None

    def shared_path(self, paths: Iterable[Path]) -> Path | None:
        """Returns a path of this change that overlaps one of `paths`, or None."""
        return next((own for path in paths for own in self.values if marks.overlap(own, path)), None)

    # ---- giving ----

    def may_refuse(self, document: Document) -> bool:
        """Returns whether the document might not accept all of the rollout's fields, even without a schema.

        False means that it is sure to get them all. This check is much cheaper than `draft`.
        """
        size = len(document.record.desired.json) + len(self.plan.desired)
        return bool(document.record.marks or size > SMALL_CHARS)

    def is_unreported(self, document: Document) -> bool:
        """Returns whether the device's report lacks one of the values, so that it would have work to do."""
        reported = document.values("reported")
        return not all(_is_reported(reported, path, value) for path, value in self.values.items())

    def draft(self, document: Document, conditions: Conditions = _ANY) -> Draft:
        settings = Settings(document, conditions)
        own = settings.own
        held = [*layers.ordinary_paths(document), *self.values]
        composition = settings.compose(layers.laid_over(own, self.values), held=held)
        check_limits(composition.desired)
        text = conditions.schema()
        if text and patches.difference(settings.before, composition.desired):
            schema.check(text, composition.desired)
        fields = [layers.field_over(own, path) for path in self.values]
        return draft_of(document, settings, composition, fields, self.values, self.id)

    def give(self, document: Document, draft: Draft, step: int, group: str = "") -> None:
        """Applies a draft. With `group`, its mark is a trial record."""
        plan = self.plan
        fields = draft.fields[:]
        mark = Mark(id=self.id, name=self.name, step=step, group=group, unchanged=draft.is_unchanged)
        mark.given_ms = document.now_ms - document.record.created_ms
        mark.listen_ms = 0
        if plan.heard_again:
            mark.listen_ms = 2 * plan.deadline_ms + plan.soak_ms
        mark.trial.CopyFrom(DeviceRecord.Trial(soak_ms=plan.soak_ms, is_mute=plan.mute_firmware))
        for path in draft.doubted:
            marks.add_doubt(document.record, fields, path)
        marks.store_fields(mark, fields)
        if not group:
            fallbacks = self._fallbacks(document, draft)
            if fallbacks:
                mark.fallbacks = patches.dumps([*fallbacks.items()])
        draft.settings.add_mark(mark)
        draft.settings.store(draft.composition, again=draft.again)
        if draft.is_unchanged:
            evidence.begin_unchanged(document.record, document.record.marks[-1])

    def _fallbacks(self, document: Document, draft: Draft) -> dict[Path, Any]:
        """Returns the values to restore for fields that had no desired value of their own.

        An undo needs them because a delta carries no deletions.
        """
        reported = document.values("reported")
        fallbacks = {}
        restored = marks.restored_fallbacks(document.record)
        for path, _, predecessor, _ in draft.fields:
            if predecessor is not None:
                if patches.is_identical(restored.get(path), predecessor):
                    fallbacks[path] = predecessor
                continue
            value = patches.at(reported, path)
            is_reported = _is_reported(reported, path, self.values[path])
            if value is not None and not is_reported and draft.settings.trusts_report(path):
                fallbacks[path] = value
        return _trusted(document, fallbacks)

    # ---- taking back ----

    def restored(self, document: Document, mark: Mark, conditions: Conditions) -> Rebuilt:
        """Returns the document as it would be without this rollout."""
        settings = Settings(document, conditions)

        def without(fallbacks: dict[Path, Any], *, makes_way: bool = False) -> Rebuilt:
            stack = layers.Stack(document, settings.own, mark)
            stack.remove(fallbacks)
            composition = settings.compose(
                stack.own(), held=stack.held(), fallbacks=fallbacks, makes_way=makes_way
            )
            check_limits(composition.desired)
            check_unless_broken(conditions.schema(), settings.before, composition.desired)
            return Rebuilt(settings, composition, stack)

        fallbacks = {}
        if mark.HasField("fetched_ms"):
            fallbacks = _trusted(document, marks.fallbacks_of(mark))
        if fallbacks:
            with suppress(InvalidError):  # the device then keeps the rollout's value, and its verdict says so
                return without(fallbacks)
        with suppress(InvalidError):
            return without({})
        return without({}, makes_way=True)  # an undo never fails because of a default

    def block(self, document: Document, step: int, conditions: Conditions, group: str = "") -> None:
        """Gives a document that has no mark a withdrawn one, so that no earlier step can write it later."""
        mark = Mark(id=self.id, name=self.name, step=step, group=group, withdrawn=True)
        settings = Settings(document, conditions)
        composition = settings.compose(settings.own)
        settings.add_mark(mark)
        if not document.is_unknown("desired"):
            settings.store(composition)

    def take_back(self, document: Document, step: int, conditions: Conditions = _ANY) -> None:
        mark = marks.find(document, self.id)
        if mark is None:
            self.block(document, step, conditions)
            return
        held = layers.held_paths(document, mark)
        fields = mark.fields
        settings, composition, stack = self.restored(document, mark, conditions)
        changed = self._to_confirm(mark, held, composition.desired)
        stack.save()
        mark.fields = fields  # `withdraw` decides which of them stay
        mark.step = step
        withdrawal.withdraw(document, mark, self.values, held, changed)
        if mark.restored_ms:
            mark.trial.soak_ms = undo_soak_ms(self.plan)
        has_changed = settings.store(composition)
        if has_changed and not mark.restored:
            document.record_unsent()

    def _to_confirm(self, mark: Mark, held: list[Path], desired: Json) -> list[Restored]:
        """Returns the restored values that the device must confirm.

        `desired` holds the desired values without the rollout.
        """
        fallbacks = marks.fallbacks_of(mark)
        by_path = {}
        for field in marks.fields_of(mark):
            path = field.path if field.predecessor is None else field.path[: field.depth]
            value = patches.at(desired, path)
            is_same = path == field.path and patches.is_identical(value, self.values.get(path))
            is_held = field.holder == Holder.ROLLOUT and field.path in held
            if is_held and not is_same and not (mark.unchanged and value is None):
                is_fallback = value is not None and patches.is_identical(fallbacks.get(path), value)
                by_path[path] = Restored(path, value, is_fallback)
        return [*by_path.values()]


def draft_of(
    document: Document, settings: Settings, composition: Composition, fields: list[Field],
    given: Mapping[Path, Any], rollout_id: int,
) -> Draft:  # fmt: skip
    """Returns the draft for new settings. `given` has the values that they have for `fields`."""
    stated = document.values("reported")
    deletions = dict.fromkeys(_untrusted(document, rollout_id))
    reported = layers.laid_over(stated, deletions)
    same = {path for path, it in given.items() if patches.is_identical(patches.at(settings.before, path), it)}
    lacking = [path for path, value in given.items() if not _is_reported(reported, path, value)]
    deleted = [path for path, value in given.items() if value is None and path not in same]
    doubted = [path for path in lacking if _is_reported(stated, path, given[path])]
    doubted += [path for path in deleted if patches.at(stated, path) is None]
    again = [path for path in lacking if path in same]
    is_unchanged = not (lacking or deleted)
    return Draft(settings, composition, fields, again, is_unchanged, doubted)


def _untrusted(document: Document, rollout_id: int) -> list[Path]:
    """Returns the fields in which the device may run neither its report nor this rollout's value."""
    record = document.record
    paths = confirmation.untried(record) + crash_signals.unrecovered(record, document.now_ms)
    for mark in record.marks[:]:
        if mark.id != rollout_id:  # the doubts of its earlier trial are about the value that it gives again
            paths += marks.paths_of(mark, Holder.UNCONFIRMED)
    return paths


def check_unless_broken(text: str, before: Json, after: Json) -> None:
    """Raises INVALID if settings break a schema, unless it is newer than those before, which break it too."""
    if not text:
        return
    try:
        schema.check(text, before)
    except InvalidError:
        return
    schema.check(text, after)


def _trusted(document: Document, fallbacks: dict[Path, Any]) -> dict[Path, Any]:
    """Filters out fallbacks that may be the value of another rollout that was taken back."""
    if not fallbacks:
        return {}
    doubted: list[Path] = []
    for mark in document.record.marks[:]:
        doubted += [each.path for each in marks.restored_of(mark) if each.value is None]
        doubted += marks.paths_of(mark, Holder.LATER_ROLLOUT)
    return {path: it for path, it in fallbacks.items() if not any(marks.overlap(path, at) for at in doubted)}


def _is_reported(reported: Json, path: Path, value: Any) -> bool:
    """As with the delta, a deleted setting may stay in the report."""
    return value is None or patches.agrees(value, patches.at(reported, path))
