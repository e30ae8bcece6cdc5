"""The checker of node labels."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import labels
from holdfast_chaos.record_check import check_record
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


class Operator:
    """Makes the notes of an operator who sends one call after the other."""

    def __init__(self) -> None:
        self.script = Script()
        self._at = 0

    def sets(self, name: str, value: str, told: str = "ok") -> Operator:
        return self._noted("label", {"name": name, "value": value, "told": told})

    def finds(self, **found: str) -> Operator:
        return self._noted("labels", {"found": found})

    def _noted(self, f: str, value: object) -> Operator:
        self._at += 1
        self.script.note(f, value, at=self._at)
        return self


def test_acknowledged_labels_are_found():
    """Also one that was changed again, beside a label of another operator."""
    operator = Operator().sets("a", "1").sets("b", "2").finds(a="1", b="2", zone="x")
    told = labels.check(operator.sets("a", "3").finds(a="3", b="2").script.notes)

    assert told.verdict is Verdict.VALID
    assert told.figures == {"acknowledged": 3, "reads": 2}


def test_a_missing_or_older_label_is_lost():
    """Each is reported once, with the value found and the acknowledged one."""
    operator = Operator().sets("a", "1").sets("b", "2").sets("a", "3")
    told = labels.check(operator.finds(a="1").finds(a="1").script.notes)

    assert rules(told) == ["lost label", "lost label"]
    assert "but is '1'" in told.findings[0].message
    assert "must be '3'" in told.findings[0].message
    assert "but is None" in told.findings[1].message


def test_a_change_without_an_answer_may_take_effect_later():
    """Once, also after later acknowledged changes, or never. No other value may appear."""

    def operator() -> Operator:
        return Operator().sets("a", "1").sets("a", "2", "info").finds(a="1").sets("a", "3").finds(a="3")

    assert labels.check(operator().finds(a="2").finds(a="2").script.notes).verdict is Verdict.VALID
    assert labels.check(operator().finds(a="1").script.notes).verdict is Verdict.INVALID
    assert labels.check(operator().finds(a="2").finds(a="3").script.notes).verdict is Verdict.INVALID
    assert labels.check(operator().finds(a="2").sets("a", "4").finds(a="2").script.notes).verdict is (
        Verdict.INVALID
    )


def test_a_missing_final_answer_leaves_the_verdict_unknown():
    """An acknowledged change may be lost."""
    operator = Operator().sets("a", "1").finds(a="1")
    operator.script.note("labels", {"found": None}, at=9)
    told = labels.check(operator.script.notes)

    assert (rules(told), told.verdict) == (["no answer"], Verdict.UNKNOWN)


def test_labels_are_checked_if_the_record_has_notes_about_them():
    """Otherwise the checker does not run."""
    lost = Operator().sets("a", "1").finds()
    told = {j.checker: j.verdict for j in check_record(lost.script.record())}

    assert told["labels"] is Verdict.INVALID
    assert "labels" not in {j.checker for j in check_record(Script().record())}
