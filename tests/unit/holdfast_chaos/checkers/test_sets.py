"""The checker of sets that only grow."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import sets
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def added(*elements: str) -> Script:
    script = Script()
    for element in elements:
        script.op("add", element, at=(0, 5))
    return script


def violations(script: Script) -> list[str]:
    return rules(sets.check(script.operations))


def read(
    script: Script, *elements: str, at: tuple[float, float] = (10, 11), level: str = "LINEARIZABLE"
) -> Script:
    return script.op("read", at=at, result=list(elements), level=level)


def test_acknowledged_elements_stay():
    """Lost: added, but not in the set. Gone: read, but missing later. Unknown additions may be missing."""
    maybe = added("a").op("add", "b", at=(0, None))
    gone = added("a").op("add", "b", at=(0, None))

    assert violations(read(added("a", "b"), "b", "a")) == []
    assert violations(read(read(maybe, "a"), "a", "b", at=(12, 13))) == []
    assert violations(read(added("a", "b"), "a")) == ["lost"]
    assert violations(read(read(gone, "a", "b"), "a", at=(12, 13))) == ["gone"]


def test_an_addition_during_the_read_need_not_be_seen():
    """And a weaker read does not prove a loss."""
    assert violations(read(read(added("a"), at=(3, 7)), "a")) == []
    assert violations(read(read(added("a"), at=(8, 9), level="SESSION"), "a")) == []


def test_other_elements_are_violations():
    """Elements that were never added, were refused, appear too early, or are there twice."""
    assert violations(read(added("a"), "a", "z")) == ["never added"]
    assert violations(read(added("a").refused("add", "z", at=(0, 1)), "a", "z")) == ["refused"]
    assert violations(
        read(read(added("a").op("add", "z", at=(20, 21)), "a", "z"), "a", "z", at=(30, 31))
    ) == ["from the future"]
    assert violations(read(added("a"), "a", "a")) == ["twice"]


def test_a_run_without_a_final_read_is_void():
    """No read could have missed the acknowledged element."""
    assert sets.check(added("a").operations).verdict is Verdict.VOID
