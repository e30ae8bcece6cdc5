"""The change of one rollout, on one document: gives it, takes it back, and judges the device."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import marks, patches, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Field, Holder, Mark, Restored
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.selection import Selection
from holdfast._shared.rollouts import Outcome
from holdfast.errors import InvalidError
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.rollouts import layers

DETAIL_CHARS_MAX: Final = 200
SMALL_CHARS: Final = 4 * patches.FIELDS_MAX
"""JSON of this length has neither too many fields nor too many bytes."""


class Verdict(NamedTuple):
    """As RolloutDevice."""

    outcome: Outcome
    detail: str = ""


class Draft(NamedTuple):
    """What giving the change would do to a document.

    Attributes:
        fields: empty if it gets none.
        again: those that have their values already, which the device does not report.
        is_unchanged: the device has nothing to do, so its answer would prove nothing.
        doubted: those about which its stored report says nothing.
    """

    desired: Json
    fields: list[Field]
    again: list[Path]
    is_unchanged: bool
    doubted: list[Path]


def mark_id(job_id: str) -> int:
    return int.from_bytes(hashlib.blake2s(job_id.encode(errors="replace"), digest_size=8).digest())


class Change:
    """Methods raise INVALID, before they change anything, if a result violates the schema or a limit."""

    def __init__(self, plan: pb.RolloutPlan, name: str, job_id: str, rules: str = "") -> None:
        """rules: the schema of the namespace."""
        self.plan, self.name, self.id, self._rules = plan, name, mark_id(job_id), rules
        self.values = patches.fields(patches.loads(plan.desired))
        self._selection, self._names = Selection(plan.selection), frozenset(plan.devices)

    def selects(self, document: Document) -> bool:
        return (not self._names or document.device in self._names) and self._selection.matches(document)

    def shared_path(self, paths: Iterable[Path]) -> Path | None:
        """One of its fields that overlaps one of these paths."""
        return next((own for path in paths for own in self.values if marks.overlap(own, path)), None)

    # ---- giving ----

    def may_refuse(self, document: Document) -> bool:
        """False if the document is sure to get all fields, which is much cheaper to tell than a draft."""
        size = len(document.record.desired.json) + len(self.plan.desired)
        return bool(self._rules or self.plan.standing or document.record.marks or size > SMALL_CHARS)

    def draft(self, document: Document) -> Draft:
        before, untried = document.values("desired"), marks.unreported(document.record)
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
        if self._rules and len(same) < len(given):
            schema.check(self._rules, desired)
        lacking = [path for path in given if not self._is_reported(reported, path)]
        deleted = [path for path, value in given.items() if value is None and path not in same]
        doubted = [path for path in lacking if self._is_reported(stated, path)]
        doubted += [path for path in deleted if patches.at(stated, path) is None]
        again = [path for path in lacking if path in same]
        return Draft(desired, fields, again, not (lacking or deleted), doubted)

    def give(self, document: Document, draft: Draft, step: int) -> None:
        plan, earlier = self.plan, marks.find(document, self.id)
        mark = Mark(
            id=self.id, name=self.name, step=step, standing=plan.standing, unchanged=draft.is_unchanged
        )
        mark.given_ms = document.now_ms - document.record.created_ms
        mark.listen_ms = (2 * plan.deadline_ms + plan.soak_ms) * plan.heard_again
        given = {each.path for each in draft.fields}
        exceptions = [each for each in marks.fields_of(earlier) if each.path not in given] if earlier else []
        marks.store_fields(mark, [*exceptions, *draft.fields, *map(marks.doubt, draft.doubted)])
        if fallbacks := self._fallbacks(document, draft.fields):
            mark.fallbacks = patches.dumps([*fallbacks.items()])
        document.patch("desired", draft.desired, replace=True, again=draft.again)
        marks.add(document, mark)

    def _fallbacks(self, document: Document, fields: list[Field]) -> dict[Path, Any]:
        """A delta carries no deletion, so an undo needs a value also where `desired` has none of its own."""
        reported, found = document.values("reported"), {}
        for path, _, predecessor, _ in fields:
            if predecessor is not None:
                if marks.has_fallback(document, path, predecessor):
                    found[path] = predecessor
            elif (value := patches.at(reported, path)) is not None and not self._is_reported(reported, path):
                found[path] = value
        return _trusted(document, found)

    # ---- taking back ----

    def restored(self, document: Document, mark: Mark) -> layers.Remainder:
        """The document without this rollout."""
        if mark.HasField("fetched_ms") and (fallbacks := _trusted(document, marks.fallbacks_of(mark))):
            with suppress(InvalidError):  # the device then keeps the rollout's value, and its verdict says so
                return self._checked(document, layers.without(document, mark, fallbacks))
        return self._checked(document, layers.without(document, mark, {}))

    def _checked(self, document: Document, remainder: layers.Remainder) -> layers.Remainder:
        _check_limits(remainder.desired)
        if self._rules and self._is_valid(document.values("desired")):  # else the schema is newer than both
            schema.check(self._rules, remainder.desired)
        return remainder

    def _is_valid(self, desired: Json) -> bool:
        try:
            schema.check(self._rules, desired)
        except InvalidError:
            return False
        return True

    def take_back(self, document: Document, step: int) -> None:
        """Also leaves a mark on a document that has none, so that no earlier step can write it later."""
        mark = marks.find(document, self.id)
        if mark is None:
            marks.add(document, Mark(id=self.id, name=self.name, step=step, withdrawn=True))
            return
        held, before = layers.held_paths(document, mark), document.values("desired")
        desired, later = self.restored(document, mark)
        reported, kept = document.values("reported"), []
        has_it = not mark.withdrawn and (mark.unchanged or mark.HasField("fetched_ms"))
        # Or it may still run a value that was taken back while this one covered it.
        has_other = not mark.withdrawn and any(
            each.restored_ms and self.shared_path(marks.paths_of(each, Holder.LATER_ROLLOUT))
            for each in document.record.marks[:]
        )
        restored = self._to_confirm(mark, held, desired) if has_it or has_other else []
        for field in marks.fields_of(mark):
            if field.holder != Holder.ROLLOUT:
                kept.append(field)
            elif field.path not in held:
                kept.append(Field(field.path, field.depth, None, Holder.LATER_ROLLOUT))
            elif _is_hidden(path := field.path[: field.depth], before, desired, reported):
                kept.append(Field(path, field.depth, None, Holder.UNCONFIRMED))
        for path, value, _ in restored:  # the report is from before the rollout, or has no such field
            is_shown = patches.agrees(self.values.get(path), patches.at(reported, path))
            if (value is None and not is_shown) or (
                value is not None and _is_reported(reported, path, value)
            ):
                unconfirmed = marks.doubt(path)
                kept += [] if unconfirmed in kept else [unconfirmed]
        if has_it or restored:
            mark.restored = patches.dumps(restored) if restored else ""
            mark.restored_ms = document.now_ms - document.record.created_ms
        document.patch("desired", desired, replace=True)
        for each, fields in [*later, (mark, kept)]:
            marks.store_fields(each, fields)
        mark.step, mark.withdrawn = step, True
        mark.ClearField("fetched_ms")
        mark.ClearField("fallbacks")

    def _to_confirm(self, mark: Mark, held: list[Path], desired: Json) -> list[Restored]:
        """desired: without the rollout."""
        fallbacks, found = marks.fallbacks_of(mark), {}
        for field in marks.fields_of(mark):
            path = field.path if field.predecessor is None else field.path[: field.depth]
            value = patches.at(desired, path)
            is_same = path == field.path and patches.is_identical(value, self.values.get(path))
            if field.path in held and not is_same and not (mark.unchanged and value is None):
                found[path] = Restored(path, value, value is not None and path in fallbacks)
        return [*found.values()]

    # ---- judging ----

    def judge(self, document: Document, mark: Mark) -> Verdict:
        """For a device that was given the change."""
        held = layers.held_paths(document, mark)
        if not mark.withdrawn and (refused := marks.paths_of(mark, Holder.DEVICE)):
            return Verdict(Outcome.FAILED, f"it has set {patches.where(refused[0])} to a value of its own")
        if not held:
            return self._reverting(document, mark) or _lost(mark)
        if mark.unchanged:
            return self._undeleted(document, held) or Verdict(Outcome.UNCHANGED)
        if not mark.HasField("fetched_ms"):
            return Verdict(Outcome.PENDING)
        return self._tried(document, mark, held)

    def _tried(self, document: Document, mark: Mark, held: list[Path]) -> Verdict:
        """For a device that has fetched these fields."""
        reported = marks.trusted_report(document.record)
        fetched_ms = document.record.created_ms + mark.fetched_ms
        is_due = document.now_ms >= fetched_ms + self.plan.deadline_ms
        wrong = [path for path in held if not self._is_reported(reported, path)]
        agreed_ms = 0 if wrong else self._reported_since(document, held)
        if not wrong and (mark.answered or agreed_ms >= fetched_ms):
            verdict = self._soaking(document, max(agreed_ms, fetched_ms))
            if verdict.outcome is not Outcome.SUCCEEDED:
                return verdict
            if not is_due and set(held) & set(marks.paths_of(mark, Holder.UNCONFIRMED)):
                return Verdict(Outcome.TRYING)
            return self._undeleted(document, held) or verdict
        if not is_due:
            return Verdict(Outcome.TRYING)
        return _failure(reported, wrong if mark.answered else [])

    def _undeleted(self, document: Document, held: list[Path]) -> Verdict | None:
        """If the device's report of a field is older than its deletion, by this rollout or an earlier one."""
        if not (deleted := [path for path in held if self.values[path] is None]):
            return None
        if unsure := [path for path in marks.unconfirmed(document.record) if path in deleted]:
            return Verdict(Outcome.KEPT, f"it has not confirmed the deletion of {patches.where(unsure[0])}")
        reported, stamps = document.values("reported"), document.section("reported").stamps()
        for mark in reversed(document.record.marks[:]):
            for path, depth, predecessor, _ in marks.fields_of(mark) if mark.HasField("fetched_ms") else ():
                actual = patches.at(reported, path)
                if path in deleted and depth == len(path) and None not in (predecessor, actual):
                    deleted.remove(path)  # earlier marks have set it
                    times_ms = [it.time_ms for at, it in stamps.items() if at[:depth] == path]
                    is_old = max(times_ms, default=0) <= document.record.created_ms + mark.fetched_ms
                    if is_old or patches.agrees(predecessor, actual):
                        return Verdict(Outcome.KEPT, _report_text(reported, path))
        return None

    def _reverting(self, document: Document, mark: Mark) -> Verdict | None:
        """If the device may still run a value that was taken back."""
        desired, reported = document.values("desired"), document.values("reported")
        unconfirmed = marks.paths_of(mark, Holder.UNCONFIRMED)
        for path, value, _ in marks.restored_of(mark):
            actual, own, present = (
                patches.at(reported, path),
                self.values.get(path),
                patches.at(desired, path),
            )
            if present is not None and patches.is_identical(present, own):  # it was set again since
                return Verdict(Outcome.OVERRIDDEN, f"set again after the undo: {patches.where(path)}")
            wanted = [each for each in (present, value) if each is not None]
            if path in unconfirmed:
                detail = f"it has not reported {patches.where(path)} since the undo"
            elif wanted and not any(patches.agrees(each, actual) for each in wanted):
                detail = _report_text(reported, path)
            elif not wanted and actual is not None and patches.agrees(own, actual):
                detail = f"{_report_text(reported, path)}, and no earlier value can be restored: set one"
            else:
                continue
            return self._unrestored(document, mark, detail)
        doubted = marks.unconfirmed(document.record) if mark.restored_ms else []
        for path in (*marks.paths_of(mark, Holder.HAND), *marks.paths_of(mark, Holder.LATER_ROLLOUT)):
            is_set_again = patches.is_identical(patches.at(desired, path), self.values.get(path))
            if not is_set_again and any(marks.overlap(path, each) for each in doubted):
                return self._unrestored(
                    document, mark, f"it has not reported the value that {patches.where(path)} has now"
                )
        return None

    def _unrestored(self, document: Document, mark: Mark, detail: str) -> Verdict:
        is_due = document.now_ms >= document.record.created_ms + mark.restored_ms + self.plan.deadline_ms
        return Verdict(Outcome.KEPT if is_due else Outcome.REVERTING, detail)

    def _soaking(self, document: Document, since_ms: int) -> Verdict:
        soaked_ms = since_ms + self.plan.soak_ms
        if document.now_ms < soaked_ms:
            return Verdict(Outcome.TRYING)
        if not self.plan.heard_again or document.heard_ms > soaked_ms:
            return Verdict(Outcome.SUCCEEDED)
        if document.now_ms < soaked_ms + self.plan.deadline_ms:
            return Verdict(Outcome.TRYING)
        return Verdict(Outcome.FAILED, "it has reported the change, but was not heard after the soak time")

    def _is_reported(self, reported: Json, path: Path) -> bool:
        """A deleted setting may stay in the report, as for the delta."""
        return self.values[path] is None or _is_reported(reported, path, self.values[path])

    def _reported_since(self, document: Document, paths: list[Path]) -> int:
        stamps = document.section("reported").stamps()
        times_ms = [
            stamps[path].time_ms for path in paths if path in stamps and self.values[path] is not None
        ]
        return max(times_ms, default=0)


def _trusted(document: Document, fallbacks: dict[Path, Any]) -> dict[Path, Any]:
    """Without those that may be the value of another rollout, which was taken back."""
    doubted: list[Path] = []
    for mark in document.record.marks[:] if fallbacks else ():
        doubted += [each.path for each in marks.restored_of(mark) if each.value is None]
        doubted += marks.paths_of(mark, Holder.LATER_ROLLOUT)
    return {path: it for path, it in fallbacks.items() if not any(marks.overlap(path, at) for at in doubted)}


def _failure(reported: Json, wrong: list[Path]) -> Verdict:
    if not wrong:
        return Verdict(Outcome.FAILED, "it has been silent since it fetched the change")
    return Verdict(Outcome.FAILED, _report_text(reported, wrong[0]))


def _is_reported(reported: Json, path: Path, value: Any) -> bool:
    return patches.agrees(value, patches.at(reported, path))


def _report_text(reported: Json, path: Path) -> str:
    actual = patches.at(reported, path)
    said = "nothing" if actual is None else patches.printable(patches.dumps(actual)[:DETAIL_CHARS_MAX])
    return f"it reports {said} for {patches.where(path)}"


def _lost(mark: Mark) -> Verdict:
    """For a device on which the rollout holds no field."""
    fields = [each for each in marks.fields_of(mark) if each.holder != Holder.UNCONFIRMED]
    if not fields:
        return Verdict(Outcome.UNDONE)
    by = {Holder.HAND: "by hand", Holder.DEVICE: "by the device"}.get(
        Holder(fields[0].holder), "by a later rollout"
    )
    paths = ", ".join(patches.where(each.path) for each in fields)
    return Verdict(Outcome.OVERRIDDEN, f"set {by}: {paths[:DETAIL_CHARS_MAX]}")


def _is_hidden(path: Path, before: Json, after: Json, reported: Json) -> bool:
    """Whether desired gets another value at the path, which a plain delta would not show."""
    value = patches.at(after, path)
    has_changed = value is not None and not patches.is_identical(patches.at(before, path), value)
    return has_changed and patches.agrees(value, patches.at(reported, path))


def _check_limits(desired: Json) -> None:
    patches.within_size(patches.dumps(desired), "desired", "would have")
    patches.check_count(len(patches.fields(desired)), "desired", "would have")
