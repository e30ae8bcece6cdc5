"""The checker of counters: each sum lies within its bounds."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import counter

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def violations(script: Script) -> list[str]:
    return rules(counter.check(script.operations))


def read(
    script: Script, number: int, at: tuple[float, float] = (20, 21), level: str = "LINEARIZABLE"
) -> Script:
    return script.op("read", at=at, result=number, level=level)


def test_every_acknowledged_addition_counts_once():
    """A sum that is too small lost an addition; one that is too large applied an addition twice."""

    def script() -> Script:
        return Script().op("add", 2, at=(0, 1)).op("add", 3, at=(2, 3))

    assert violations(read(script(), 5)) == []
    assert violations(read(script(), 2)) == ["too small"]
    assert violations(read(script(), 8)) == ["too large"]
    assert violations(read(script(), 2, level="ANY")) == []


def test_uncertain_additions_widen_the_bounds():
    """Unknown or concurrent additions may count or not; refused ones do not count."""

    def script() -> Script:
        made = Script().op("add", 2, at=(0, 1)).op("add", 10, at=(0, None)).op("add", 100, at=(15, 25))
        return made.refused("add", 1000, at=(0, 1))

    for number in (2, 12, 102, 112):
        assert violations(read(script(), number)) == []
    assert violations(read(script(), 1)) == ["too small"]
    assert violations(read(script(), 1002)) == ["too large"]


def test_a_sum_does_not_decrease():
    """Not between two reads during an addition. With negative additions it may."""

    def script(*more: int) -> Script:
        made = Script().op("add", 2, at=(0, 100))
        for by in more:
            made.op("add", by, at=(0, None))
        return read(read(made, 2, at=(10, 11)), 0, at=(12, 13))

    assert violations(script()) == ["went back"]
    assert violations(script(-2)) == []


def test_negative_additions():
    """Possible ones lower the minimum, certain ones lower the maximum."""

    def script() -> Script:
        return Script().op("add", 10, at=(0, 1)).op("add", -3, at=(2, 3)).op("add", -5, at=(4, None))

    assert [violations(read(script(), n)) for n in (7, 2, 1, 8)] == [[], [], ["too small"], ["too large"]]


def test_answers_of_additions_are_sums():
    """Each includes its own amount. Two additions of the same sign never return the same sum."""
    good = Script().op("add", 1, at=(0, 9), result=2).op("add", 1, at=(0, 9), result=1)
    same = Script().op("add", 1, at=(0, 9), result=1).op("add", 1, at=(0, 9), result=1)
    own = Script().op("add", 5, at=(0, 9), result=4)
    down = Script().op("add", -5, at=(0, 9), result=0)

    assert [violations(script) for script in (good, same, own, down)] == [
        [],
        ["same sum"],
        ["too small"],
        ["too large"],
    ]
