"""The checker of times to live: neither early nor late."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import ttl
from holdfast_chaos.checkers.ttl import CLOSE_MIN, SETTLE_MS, Clocks, Span
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import NS, Script, rules

pytestmark = pytest.mark.extended


def given(ttl_ms: int = 1000) -> Script:
    return Script().put("a", at=(0, 10), revision=1, ttl_ms=ttl_ms)


def violations(script: Script, *wrong_ms: tuple[float, float]) -> list[str]:
    clocks = Clocks(Span(int(begin * NS), int(end * NS)) for begin, end in wrong_ms)
    return [rule for rule in rules(ttl.check(script.operations, clocks)) if rule != "too little"]


def test_a_key_lives_its_whole_time_from_the_sending_of_its_write():
    """A touch that finds nothing shows as much as a read."""
    assert violations(given().get(None, at=(900, 998))) == ["early"]
    assert violations(given().op("touch", at=(900, 998), revision=0, ttl_ms=5)) == ["early"]
    assert violations(given().get(None, at=(900, 1000))) == []
    assert violations(given().get("a", at=(900, 950), revision=1)) == []


def test_a_key_is_missed_200_ms_after_its_time_from_the_answer_of_its_write():
    """Only the start of the call counts, not its answer."""
    assert violations(given().get("a", at=(1209, 5000), revision=1)) == []
    assert violations(given().get("a", at=(1210, 1211), revision=1)) == ["late"]
    assert violations(given().op("touch", at=(1210, 1211), revision=2, ttl_ms=5000)) == ["late"]


def test_only_certain_cases_are_checked():
    """Not after another possible change, for weaker reads, or after a write of unknown outcome."""
    other = given().delete(at=(20, None)).get(None, at=(30, 31))
    overwritten = given().put("b", at=(20, 30), revision=2).get("b", at=(5000, 5001), revision=2)
    weak = given().get("a", at=(5000, 5001), revision=1, level="ANY")
    unknown = Script().put("a", at=(0, None), ttl_ms=50).get("a", at=(5000, 5001), revision=1)
    during = given().get(None, at=(5, 15))
    # Two overlapping writes have no known order.
    either = given().put("b", at=(5, 15), revision=2, ttl_ms=5000).get(None, at=(1100, 1101))

    assert [violations(script) for script in (other, overwritten, weak, unknown, during, either)] == [[]] * 6


def test_a_touch_sets_a_new_time_to_live():
    """It counts from the touch."""

    def touched() -> Script:
        return given(50).op("touch", at=(20, 30), revision=2, ttl_ms=5000)

    assert violations(touched().get("a", at=(1000, 1001), revision=1)) == []
    assert violations(touched().get(None, at=(1000, 1001))) == ["early"]


def test_a_touch_of_unknown_outcome_excuses_only_what_it_could_cause():
    """It may take effect at any later time, but not before it was sent."""

    def touched() -> Script:
        return given().op("touch", at=(20, None), ttl_ms=700)

    assert violations(touched().get(None, at=(600, 601))) == ["early"]
    assert violations(touched().get(None, at=(800, 801))) == []
    assert violations(touched().get("a", at=(9000, 9001), revision=1)) == []


def test_the_remaining_time_is_at_most_the_time_to_live():
    """In the answer of a read."""
    assert violations(given().get("a", at=(20, 21), revision=1, left_ms=990)) == []
    assert violations(given().get("a", at=(20, 21), revision=1, left_ms=1001)) == ["remaining"]


def test_one_wrong_clock_excuses_a_small_error_for_a_while():
    """Not before the fault, and not long after it."""
    a_little, much = given().get(None, at=(900, 901)), given().get(None, at=(100, 101))

    assert violations(a_little, (-2000, -1000)) == violations(a_little, (800, 5000)) == []
    assert violations(a_little, (1000, 2000)) == violations(a_little, (-1e6, -SETTLE_MS - 1)) == ["early"]
    assert violations(much, (0, 50), (60, 90)) == ["early"]


def test_two_wrong_clocks_excuse_any_error():
    """They may be the majority."""
    assert violations(given().get(None, at=(100, 101)), (0, 50), (40, 90)) == []


def test_a_run_is_void_without_answers_close_to_both_limits():
    """Answers far from them would pass with a wrong clock too."""

    def verdict(*times_ms: int) -> Verdict:
        script = given()
        for at in times_ms * CLOSE_MIN:
            script.get("a" if at < 1000 else None, at=(at, at + 1), revision=1)
        return ttl.check(script.operations).verdict

    assert verdict(950, 1250) is Verdict.VALID
    assert verdict(500, 1250) is verdict(950, 1100, 2000) is Verdict.VOID
