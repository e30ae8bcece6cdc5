"""The change of one rollout, on one document: gives it, takes it back, and judges the device."""

from __future__ import annotations

import hashlib
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import marks, patches, schema
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import Field, Holder, Mark
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.selection import Selection
from holdfast._shared.rollouts import Outcome
from holdfast.errors import InvalidError
from holdfast.v1 import rollouts_pb2 as pb

DETAIL_CHARS_MAX: Final = 200


class Verdict(NamedTuple):
    """As RolloutDevice."""

    outcome: Outcome
    detail: str = ""


class Draft(NamedTuple):
    """What giving the change would do to a document. fields: empty if it gets none."""

    desired: Json
    fields: list[Field]
    is_unchanged: bool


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

    def shared_path(self, paths: Any) -> Path | None:
        """One of its fields that overlaps one of these paths."""
        return next((own for path in paths for own in self.values if marks.overlap(own, path)), None)

    # ---- giving ----

    def draft(self, document: Document) -> Draft:
        before = document.values("desired")
        desired, fields = patches.merged({}, before), []
        for path, value in self.values.items():
            field = Field(path, *_predecessor(before, path))
            if not self.plan.standing or _takes_default(document, field):
                fields.append(field)
                _assign(desired, path, value)
        changed = [each.path for each in fields if not _has(before, each.path, self.values[each.path])]
        _check_limits(desired)
        if changed and self._rules:
            schema.check(self._rules, desired)
        reported = document.values("reported") if changed else {}
        is_news = any(self.values[path] is None or not self._is_reported(reported, path) for path in changed)
        return Draft(desired, fields, not is_news)

    def give(self, document: Document, draft: Draft, step: int) -> None:
        plan, earlier = self.plan, marks.find(document, self.id)
        mark = Mark(
            id=self.id, name=self.name, step=step, standing=plan.standing, unchanged=draft.is_unchanged
        )
        mark.given_ms = document.now_ms - document.record.created_ms
        mark.listen_ms = (2 * plan.deadline_ms + plan.soak_ms) * plan.heard_again
        given = {each.path for each in draft.fields}
        exceptions = [each for each in marks.fields_of(earlier or Mark()) if each.path not in given]
        marks.store_fields(mark, exceptions + draft.fields)
        document.patch("desired", draft.desired, replace=True)
        marks.add(document, mark)

    # ---- taking back ----

    def restored(self, document: Document, mark: Mark) -> Json:
        """The desired section with the predecessors of the fields that the rollout holds."""
        desired = patches.merged({}, present := document.values("desired"))
        for field in _held(document, mark):
            _restore(desired, field)
        _check_limits(desired)
        if self._rules and self._is_valid(present):  # otherwise the schema is newer than both
            schema.check(self._rules, desired)
        return desired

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
        document.patch("desired", self.restored(document, mark), replace=True)
        held, lost = _held(document, mark), []
        for field in marks.fields_of(mark):
            if field.holder != Holder.ROLLOUT:
                lost.append(field)
            elif field not in held:
                _hand_down(document, mark, field)
                lost.append(Field(field.path, field.depth, None, Holder.LATER_ROLLOUT))
        marks.store_fields(mark, lost)
        mark.step, mark.withdrawn = step, True
        mark.ClearField("fetched_ms")

    # ---- judging ----

    def judge(self, document: Document, mark: Mark) -> Verdict:
        """For a device that was given the change."""
        held = [each.path for each in _held(document, mark)]
        if not held:
            return _lost(mark) if mark.fields else Verdict(Outcome.UNDONE)
        if mark.unchanged:
            return Verdict(Outcome.UNCHANGED)
        reported, created_ms, plan = document.values("reported"), document.record.created_ms, self.plan
        wrong = [path for path in held if not self._is_reported(reported, path)]
        agreed_ms = 0 if wrong else self._reported_since(document, held)
        if mark.HasField("fetched_ms"):
            fetched_ms = created_ms + mark.fetched_ms
        elif agreed_ms >= created_ms + mark.given_ms:
            fetched_ms = agreed_ms  # in a way that no node has seen
        else:
            return Verdict(Outcome.PENDING)
        if not wrong and (mark.answered or agreed_ms >= fetched_ms):
            return self._soaking(document, max(agreed_ms, fetched_ms))
        if document.now_ms < fetched_ms + plan.deadline_ms:
            return Verdict(Outcome.TRYING)
        return _failure(reported, wrong if mark.answered else [])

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
        wanted = self.values[path]
        return wanted is None or patches.agrees(wanted, patches.at(reported, path))

    def _reported_since(self, document: Document, paths: list[Path]) -> int:
        stamps = document.section("reported").stamps()
        times_ms = [
            stamps[path].time_ms for path in paths if path in stamps and self.values[path] is not None
        ]
        return max(times_ms, default=0)


def _failure(reported: Json, wrong: list[Path]) -> Verdict:
    if not wrong:
        return Verdict(Outcome.FAILED, "it has been silent since it fetched the change")
    actual = patches.at(reported, wrong[0])
    said = "nothing" if actual is None else patches.printable(patches.dumps(actual)[:DETAIL_CHARS_MAX])
    return Verdict(Outcome.FAILED, f"it reports {said} for {patches.where(wrong[0])}")


def _lost(mark: Mark) -> Verdict:
    fields = marks.fields_of(mark)
    by = "by hand" if fields[0].holder == Holder.HAND else "by a later rollout"
    paths = ", ".join(patches.where(each.path) for each in fields)
    return Verdict(Outcome.OVERRIDDEN, f"set {by}: {paths[:DETAIL_CHARS_MAX]}")


# ---- who holds a field ----


def _later(document: Document, mark: Mark) -> list[Mark]:
    every = list(document.record.marks)
    return every[every.index(mark) + 1 :]


def _held(document: Document, mark: Mark) -> list[Field]:
    covered = [path for later in _later(document, mark) for path in live_paths(later)]
    return [
        each
        for each in marks.fields_of(mark)
        if each.holder == Holder.ROLLOUT and not any(marks.overlap(each.path, path) for path in covered)
    ]


def live_paths(mark: Mark) -> list[Path]:
    """Of the fields that it has neither taken back nor lost to a write by hand."""
    return [each.path for each in marks.fields_of(mark) if each.holder == Holder.ROLLOUT]


def _hand_down(document: Document, mark: Mark, field: Field) -> None:
    """Gives the predecessor to the next rollout of the field, whose undo must not bring this value back."""
    for later in _later(document, mark):
        if field.path in live_paths(later):
            marks.store_fields(
                later, [field if it.path == field.path else it for it in marks.fields_of(later)]
            )
            return


def _takes_default(document: Document, field: Field) -> bool:
    """Whether nobody but a standing rollout has set or deleted the field."""
    for mark in reversed(document.record.marks):
        for each in marks.fields_of(mark):
            if each.holder != Holder.LATER_ROLLOUT and marks.overlap(each.path, field.path):
                return each.holder == Holder.ROLLOUT and mark.standing
    return field.predecessor is None


# ---- values ----


def _check_limits(desired: Json) -> None:
    patches.within_size(patches.dumps(desired), "desired", "would have")
    patches.check_count(len(patches.fields(desired)), "desired", "would have")


def _predecessor(values: Json, path: Path) -> tuple[int, Any]:
    """`depth` and `predecessor` of a `Field`."""
    for depth, name in enumerate(path[:-1], 1):
        if type(values.get(name)) is not dict:
            return depth, values.get(name)
        values = values[name]
    return len(path), values.get(path[-1])


def _has(values: Json, path: Path, value: Any) -> bool:
    return patches.is_identical(patches.at(values, path), value)


def _assign(values: Json, path: Path, value: Any) -> None:
    """Sets a field, and makes the objects above it. None deletes it, and makes none."""
    for name in path[:-1]:
        if type(values.get(name)) is not dict:
            if value is None:
                return
            values[name] = {}
        values = values[name]
    if value is None:
        values.pop(path[-1], None)
    else:
        values[path[-1]] = value


def _restore(values: Json, field: Field) -> None:
    """Also removes the objects that were made for the field, unless they have others now."""
    path = field.path
    while len(path) > field.depth:
        _assign(values, path, None)
        path = path[:-1]
        if patches.at(values, path) != {}:
            return
    _assign(values, path, field.predecessor)
