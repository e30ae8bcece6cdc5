"""The checker of lists: a hand-made violation of each rule, and valid runs beside them."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import append_list
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def appended(*elements: str) -> Script:
    script = Script()
    for n, element in enumerate(elements):
        script.op("append", element, at=(10 * n, 10 * n + 5))
    return script


def read(
    script: Script, elements: list[str], at: tuple[float, float], level: str = "LINEARIZABLE", **more: object
) -> Script:
    return script.op("read", at=at, result=elements, level=level, **more)


def violations(script: Script) -> list[str]:
    return rules(append_list.check(script.operations))


def test_a_valid_list_has_no_findings():
    """Appends in order, read at several lengths. An append of unknown outcome may be in the list or not."""
    script = appended("a", "b", "c").op("append", "x", at=(1, None)).op("append", "y", at=(1, None))
    read(script, ["a"], at=(6, 7))
    read(script, ["a", "x", "b", "c"], at=(40, 41))

    assert violations(script) == []


def test_a_missing_acknowledged_element_is_lost():
    assert violations(read(appended("a", "b", "c"), ["a", "b"], at=(40, 41))) == ["lost"]
    assert violations(read(appended("a", "b", "c"), ["a", "c"], at=(40, 41))) == ["lost"]
    assert violations(read(appended("a"), [], at=(40, 41))) == ["lost"]


def test_a_later_element_in_an_earlier_read_shows_a_loss():
    """The read began earlier, but shows an append that began after the lost one was acknowledged."""
    script = appended("a").op("append", "b", at=(10, None))

    assert violations(read(script, ["b"], at=(1, 20))) == ["lost"]


def test_an_element_twice_is_duplicated():
    """A retry was applied again."""
    assert violations(read(appended("a", "b"), ["a", "b", "a"], at=(40, 41))) == ["duplicated"]


def test_reads_that_contradict_each_other_are_forked():
    """Neither list is a prefix of the other."""
    script = Script().op("append", "a", at=(0, 9)).op("append", "b", at=(0, 9))
    read(script, ["a", "b"], at=(1, 20), level="ANY")
    read(script, ["b", "a"], at=(1, 20), level="ANY")

    assert violations(script) == ["forked"]


def test_elements_need_an_append():
    """Elements that were never appended, whose append was refused, or that appear before their append."""
    stranger = read(appended("a"), ["a", "z"], at=(40, 41))
    refused = read(appended("a").refused("append", "z", at=(10, 11)), ["a", "z"], at=(40, 41))
    early = read(appended("a"), ["a", "z"], at=(40, 41)).op("append", "z", at=(50, None))

    assert [violations(script) for script in (stranger, refused, early)] == [
        ["never appended"],
        ["refused"],
        ["from the future", "reordered"],
    ]


def test_an_early_element_is_found_in_a_short_read_too():
    """The element appears before its append began, although longer lists contain it correctly."""
    script = (
        read(appended("a"), ["a", "z"], at=(20, 21))
        .op("append", "z", at=(50, 55))
        .op("append", "y", at=(60, 61))
    )

    assert violations(read(script, ["a", "z", "y"], at=(70, 71))) == ["from the future", "reordered"]


def test_elements_keep_the_order_of_their_appends():
    """If one append ended before another began, its element must come first."""
    assert "reordered" in violations(read(appended("a", "b"), ["b", "a"], at=(40, 41)))


def test_a_linearizable_read_shows_everything_known_before_it():
    """What was read or acknowledged before it began. A SESSION read must show this only for its session."""

    def script(level: str, **more: object) -> Script:
        made = read(appended("a", "b"), ["a", "b"], at=(40, 41), session="s")
        return read(made, ["a"], at=(42, 43), level=level, **more)

    assert violations(script("LINEARIZABLE")) == ["stale"]
    assert violations(script("SESSION", session="s")) == ["stale"]
    assert violations(script("SESSION", session="other")) == []
    assert violations(script("ANY")) == []


def test_a_workload_that_repeats_an_element_is_reported():
    """Otherwise a duplicate would prove nothing."""
    assert "not unique" in violations(appended("a", "a"))


def test_appends_after_the_last_read_are_counted():
    """They prove nothing, and the figures show their number."""
    told = append_list.check(read(appended("a"), [], at=(0, 1)).operations)

    assert told.verdict is Verdict.VALID
    assert told.figures["never_read"] == 1


class CountedStr(str):
    """An element that counts comparisons of elements, and fails if there are too many."""

    __slots__ = ()
    count = 0
    count_max = 0

    def __hash__(self) -> int:
        CountedStr.add()
        return super().__hash__()

    def __eq__(self, other: object) -> bool:
        CountedStr.add()
        return super().__eq__(other)

    @classmethod
    def add(cls) -> None:
        cls.count += 1
        assert cls.count <= cls.count_max, "the time of the check is not linear"


def test_long_runs_are_checked_in_linear_time():
    """With twenty thousand operations on one list, each element in a result is compared a few times."""
    script = Script()
    elements: list[str] = []
    shown_count = 0
    for n in range(10_000):
        elements.append(CountedStr(f"e{n}"))
        script.op("append", elements[n], at=(2 * n, 2 * n + 0.5))
        shown = elements[: n + 1] if n % 200 == 0 else []
        shown_count += 1 + len(shown)
        read(script, shown, (2 * n + 1, 2 * n + 1.5), level="ANY")
    operations = script.operations
    CountedStr.count, CountedStr.count_max = 0, 3 * shown_count

    assert append_list.check(operations).verdict is Verdict.VALID
    assert CountedStr.count >= shown_count  # the counter works
