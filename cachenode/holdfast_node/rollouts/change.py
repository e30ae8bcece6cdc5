"""Applies a rollout's change to one document, and takes it back."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import confirmation, crash_signals, layers, marks, patches, rows, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Field, Holder, Mark, Restored
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.selection import Selection
from holdfast._shared.rollouts import mark_id
from holdfast.errors import InvalidError
from holdfast.v1 import rollouts_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

from holdfast_node.rollouts.verdicts import undo_soak_ms

SMALL_CHARS: Final = 4 * patches.FIELDS_MAX
"""JSON up to this length cannot exceed a document's limits on fields and bytes."""
PATCH_CHARS: Final = 200
"""The length of a patch beyond which the work on a document grows with it."""


class Draft(NamedTuple):
    """The effect that applying the change would have on a document.

    Attributes:
        fields: The fields that the document would get, which may be none.
        again: The paths that already have the rollout's value, although the device does not report it.
        is_unchanged: Whether the device has nothing to do, so that its answer would prove nothing.
        doubted: The paths for which the device's stored report proves nothing.
        is_move: Whether the same write must take back the groups that the device has left.
    """

    desired: Json
    fields: list[Field]
    again: list[Path]
    is_unchanged: bool
    doubted: list[Path]
    is_move: bool


class Rebuilt(NamedTuple):
    """The desired values of a changed stack, which has not been saved yet."""

    desired: Json
    stack: layers.Stack

    def store(self, document: Document) -> None:
        self.stack.save()
        document.patch("desired", self.desired, replace=True)


class Conditions(NamedTuple):
    """What a change must know of its namespace.

    Attributes:
        rules: The namespace's schema.
        has_bridge: Whether the namespace has had an MQTT bridge.
    """

    rules: str = ""
    has_bridge: bool = False


ANY: Final = Conditions()
"""For a change that only selects devices, and judges them."""


def scaled(count: int, plan: pb.RolloutPlan) -> int:
    """Returns how many documents take as long with this plan as `count` do with a short patch."""
    return max(1, min(count, count * PATCH_CHARS // len(plan.desired)))


class Change:
    """The change that one rollout makes to device documents.

    Methods raise INVALID, before they change anything, if the result would violate the schema or a limit.
    """

    def __init__(self, plan: pb.RolloutPlan, name: str, job_id: str, conditions: Conditions = ANY) -> None:
        self._rules, self._has_bridge = conditions
        self.plan, self.name, self.id = plan, name, mark_id(job_id)
        self.values = patches.fields(patches.loads(plan.desired))
        self._selection, self._names = Selection(plan.selection), frozenset(plan.devices)

    @property
    def mark_bytes(self) -> int:
        """An estimate from above for a mark that keeps all defaults."""
        return 2 * len(patches.dumps([*self.values.items()]).encode()) + 16 * len(self.values) + 200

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
        return bool(self.plan.standing or document.record.marks or size > SMALL_CHARS)

    def draft(self, document: Document, remaining: Json | None = None) -> Draft:
        """`remaining` has the desired values, if the same write has lifted other rollouts."""
        before = document.values("desired") if remaining is None else remaining
        untried = confirmation.untried(document.record)
        untried += crash_signals.unrecovered(document.record, document.now_ms)
        stated, reported = document.values("reported"), marks.trusted_report(document.record, untried)
        fields = [layers.field_over(before, path) for path in self.values]
        if self.plan.standing:
            fields = [each for each in fields if layers.takes_default(document, each)]
        given = {each.path: self.values[each.path] for each in fields}
        desired = layers.laid_over(before, given)
        same = {
            path for path, value in given.items() if patches.is_identical(patches.at(before, path), value)
        }
        _check_limits(desired)
        if self._rules and (len(same) < len(given) or remaining is not None):
            schema.check(self._rules, desired)
        lacking = [path for path in given if not self._is_reported(reported, path)]
        deleted = [path for path, value in given.items() if value is None and path not in same]
        doubted = [path for path in lacking if self._is_reported(stated, path)]
        doubted += [path for path in deleted if patches.at(stated, path) is None]
        again = [path for path in lacking if path in same]
        return Draft(desired, fields, again, not (lacking or deleted), doubted, remaining is not None)

    def give(self, document: Document, draft: Draft, step: int, covered: Collection[Path] = ()) -> None:
        """Applies a draft. The mark keeps the defaults at the paths in `covered`."""
        plan, earlier = self.plan, marks.find(document, self.id)
        mark = Mark(
            id=self.id, name=self.name, step=step, standing=plan.standing, unchanged=draft.is_unchanged
        )
        mark.given_ms = document.now_ms - document.record.created_ms
        mark.listen_ms = (2 * plan.deadline_ms + plan.soak_ms) * plan.heard_again
        mark.trial.CopyFrom(DeviceRecord.Trial(soak_ms=plan.soak_ms))
        given = {each.path for each in draft.fields}
        exceptions = [each for each in marks.fields_of(earlier) if each.path not in given] if earlier else []
        fields = [*exceptions, *draft.fields]
        if plan.standing:
            known = [each.path for each in fields if each.holder not in layers.NOTES]
            fields += [Field(path, len(path), None, Holder.OWN) for path in self.values if path not in known]
            mark.covered = patches.dumps([(path, self.values[path]) for path in covered]) if covered else ""
            mark.knows_unsets = True
            mark.labels.extend(sorted(marks.checksums_of(plan.selection.labels)))
        mark.has_refused = earlier is not None and earlier.has_refused
        if earlier is not None and earlier.HasField("owed_ms"):
            mark.owed_ms = earlier.owed_ms
            doubts = marks.paths_of(earlier, Holder.UNCONFIRMED) if not earlier.trial.received_ms else ()
            fields += [marks.doubt(path) for path in given.intersection(doubts)]
        for path in draft.doubted:
            marks.add_doubt(document.record, fields, path)
        marks.store_fields(mark, fields)
        if fallbacks := self._fallbacks(document, draft.fields):
            mark.fallbacks = patches.dumps([*fallbacks.items()])
        document.patch("desired", draft.desired, replace=True, again=draft.again)
        layers.add(document, mark)

    def lacking(self, mark: Mark) -> list[Path]:
        """Returns the defaults that a mark neither holds nor keeps. An earlier release may have stored it."""
        if not self.plan.standing:
            return []
        known = {*marks.paths_of(mark), *marks.covered_of(mark)}
        return [path for path in self.values if path not in known]

    def completed(self, document: Document, mark: Mark, paths: Collection[Path]) -> Rebuilt:
        """Returns the document as it would be if the mark had these defaults too."""
        stack = layers.Stack(document, document.values("desired"), mark)
        stack.add_defaults({path: self.values[path] for path in paths})
        return self._checked(document, stack)

    def _fallbacks(self, document: Document, fields: list[Field]) -> dict[Path, Any]:
        """Returns the values to restore for fields that had no desired value of their own.

        An undo needs them because a delta carries no deletions.
        """
        reported, fallbacks = document.values("reported"), {}
        for path, _, predecessor, _ in fields:
            if predecessor is not None:
                if marks.has_fallback(document, path, predecessor):
                    fallbacks[path] = predecessor
            elif (value := patches.at(reported, path)) is not None and not self._is_reported(reported, path):
                fallbacks[path] = value
        return _trusted(document, fallbacks)

    # ---- taking back ----

    def restored(self, document: Document, mark: Mark, present: Json, *, is_final: bool = True) -> Rebuilt:
        """Returns the document as it would be without this rollout.

        `present` holds its current desired values. Unless `is_final`, the same write gives other values, and
        the schema is not checked.
        """

        def without(fallbacks: dict[Path, Any]) -> Rebuilt:
            (stack := layers.Stack(document, present, mark)).remove(fallbacks)
            return self._checked(document, stack) if is_final else Rebuilt(stack.settings(), stack)

        # A row and its groups decide the settings, but no delta tells an MQTT device of a deletion.
        follows_row = mark.standing and document.record.HasField("row_version")
        may_fall_back = mark.HasField("fetched_ms") and (self._has_bridge or not follows_row)
        if may_fall_back and (fallbacks := _trusted(document, marks.fallbacks_of(mark))):
            with suppress(InvalidError):  # the device then keeps the rollout's value, and its verdict says so
                return without(fallbacks)
        return without({})

    def _checked(self, document: Document, stack: layers.Stack) -> Rebuilt:
        _check_limits(desired := stack.settings())
        if self._rules and self._is_valid(document.values("desired")):  # else the schema is newer than both
            schema.check(self._rules, desired)
        return Rebuilt(desired, stack)

    def _is_valid(self, desired: Json) -> bool:
        try:
            schema.check(self._rules, desired)
        except InvalidError:
            return False
        return True

    def take_back(self, document: Document, step: int) -> None:
        """Takes the change back from a document.

        A document without a mark gets one too, so that no earlier step can write it later.
        """
        mark = marks.find(document, self.id)
        if mark is None:
            layers.add(document, Mark(id=self.id, name=self.name, step=step, withdrawn=True))
        else:
            desired = self.lift(document, mark, document.values("desired"), step)
            if document.patch("desired", desired, replace=True) and not mark.restored:
                document.record_unsent()

    def withdraw_unsent(self, document: Document, mark: Mark, step: int) -> None:
        """Takes back only the defaults that the device has not received, covered or not."""
        (stack := layers.Stack(document, document.values("desired"), mark)).drop_unsent()
        self._checked(document, stack).store(document)
        mark.step = step

    def lift(
        self, document: Document, mark: Mark, present: Json, step: int, *, is_final: bool = True
    ) -> Json:
        """Withdraws the rollout, and returns the remaining desired values for the caller to store."""
        held = layers.held_paths(document, mark)
        desired, stack = self.restored(document, mark, present, is_final=is_final)
        reported, kept = document.values("reported"), []
        has_it = not mark.withdrawn and (mark.unchanged or mark.HasField("fetched_ms"))
        # The device may also still run another rollout's value, which was taken back while this rollout
        # covered it.
        has_other = not mark.withdrawn and any(
            each.restored_ms and self.shared_path(marks.paths_of(each, Holder.LATER_ROLLOUT))
            for each in document.record.marks[:]
        )
        changed = self._to_confirm(mark, held, desired)
        restored = changed if has_it or has_other else []
        for field in marks.fields_of(mark):
            if field.holder not in (Holder.ROLLOUT, Holder.UNSENT):
                kept.append(field)
            elif field.holder == Holder.ROLLOUT and field.path not in held:
                kept.append(Field(field.path, field.depth, None, Holder.LATER_ROLLOUT))
        for path, value, _ in changed:  # the report is from before the rollout, or has no such field
            if value is None:
                is_doubtful = bool(restored) and not _is_reported(reported, path, self.values.get(path))
            else:
                is_doubtful = _is_reported(reported, path, value) or marks.may_be_queued(
                    document.record, path
                )
            if is_doubtful:
                marks.add_doubt(document.record, kept, path)
        if has_it or restored:
            mark.restored = patches.dumps(restored) if restored else ""
            mark.restored_ms = document.now_ms - document.record.created_ms
            mark.trial.CopyFrom(DeviceRecord.Trial(soak_ms=undo_soak_ms(self.plan)))
        stack.save()
        marks.store_fields(mark, kept)
        mark.step, mark.withdrawn = step, True
        mark.ClearField("fetched_ms")
        mark.ClearField("fallbacks")
        mark.ClearField("covered")
        return desired

    def _to_confirm(self, mark: Mark, held: list[Path], desired: Json) -> list[Restored]:
        """Returns the restored values that the device must confirm.

        `desired` holds the desired values without the rollout.
        """
        fallbacks, by_path = marks.fallbacks_of(mark), {}
        for field in marks.fields_of(mark):
            path = field.path if field.predecessor is None else field.path[: field.depth]
            value = patches.at(desired, path)
            is_same = path == field.path and patches.is_identical(value, self.values.get(path))
            is_held = field.holder == Holder.ROLLOUT and field.path in held
            if is_held and not is_same and not (mark.unchanged and value is None):
                by_path[path] = Restored(path, value, value is not None and path in fallbacks)
        return [*by_path.values()]

    def _is_reported(self, reported: Json, path: Path) -> bool:
        """Returns whether the device reports the rollout's value for a path.

        As with the delta, a deleted setting may stay in the report.
        """
        return self.values[path] is None or _is_reported(reported, path, self.values[path])


def _trusted(document: Document, fallbacks: dict[Path, Any]) -> dict[Path, Any]:
    """Filters out fallbacks that may be the value of another rollout that was taken back."""
    doubted: list[Path] = []
    for mark in document.record.marks[:] if fallbacks else ():
        doubted += [each.path for each in marks.restored_of(mark) if each.value is None]
        doubted += marks.paths_of(mark, Holder.LATER_ROLLOUT)
    return {path: it for path, it in fallbacks.items() if not any(marks.overlap(path, at) for at in doubted)}


def _is_reported(reported: Json, path: Path, value: Any) -> bool:
    return patches.agrees(value, patches.at(reported, path))


def _check_limits(desired: Json) -> None:
    patches.within_size(patches.dumps(desired), "desired", "would have")
    patches.check_count(len(patches.fields(desired)), "desired", "would have")
