"""The checker of runs in which no call may fail."""

from __future__ import annotations

import pytest
from holdfast_chaos.history.record import Type
from holdfast_chaos.record_check import check_record

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def test_every_call_without_a_definite_answer_has_failed():
    """A condition that did not hold is an answer, unless the outcome is unknown. Only on request."""
    script = Script().put("a", at=(0, 1), revision=1)
    script.refused("put", "b", at=(2, 3), expect="absent", error="CONDITION_FAILED")
    script.op("put", "c", at=(4, 5), told=Type.INFO, expect="absent", error="CONDITION_FAILED")
    script.refused("get", at=(6, 7), level="ANY").put("d", at=(8, None))
    script.put("e", at=(9, 10), error="PREVIOUS_NOT_KEPT")

    def broken(**settings):
        return [rules(r) for r in check_record(script.record(settings=settings)) if r.checker == "calls"]

    assert broken(no_errors=True) == [["failed call"] * 4]
    assert broken() == []


def test_a_call_that_only_ran_into_its_deadline_is_slow():
    script = Script().op("put", "a", at=(0, 3000), told=Type.INFO, error="DEADLINE")
    results = check_record(script.record(settings={"no_errors": True}))

    assert [result.verdict for result in results if result.checker == "calls"] == ["slow"]
