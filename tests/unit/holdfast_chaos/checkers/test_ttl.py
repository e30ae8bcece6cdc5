"""The checker of times to live: neither early nor late."""

from __future__ import annotations

from typing import Any

from holdfast_chaos.checkers import ttl
from holdfast_chaos.checkers.ttl import Bounds, Span

from tests.unit.holdfast_chaos.records import NS, Script, rules


def given(ttl_ms: int = 1000) -> Script:
    return Script().put("a", at=(0, 10), revision=1, ttl_ms=ttl_ms)


def violations(script: Script, leaderless: tuple[Span, ...] = (), **bounds: Any) -> list[str]:
    return rules(ttl.check(script.operations, leaderless, Bounds(**bounds)))


def test_a_key_does_not_disappear_early():
    """Its time to live counts from the start of the write. The drift of the clocks is tolerated."""
    assert violations(given().get(None, at=(900, 950))) == ["early"]
    assert violations(given().get(None, at=(900, 995))) == []
    assert violations(given().get(None, at=(900, 995)), drift=0.0) == ["early"]
    assert violations(given().get("a", at=(900, 950), revision=1)) == []


def test_a_key_disappears_in_time():
    """After its time to live, the bound and the slack, counted from the acknowledgement."""
    assert violations(given().get("a", at=(1310, 1311), revision=1)) == []
    assert violations(given().get("a", at=(1330, 1331), revision=1)) == ["late"]
    assert violations(given().get("a", at=(1330, 1331), revision=1), bound_ms=200.0) == []


def test_nothing_expires_without_a_leader():
    """The bound starts again when there is a leader."""
    spans = (Span(1000 * NS, 3000 * NS), Span(3200 * NS, 4000 * NS))

    assert violations(given().get("a", at=(4200, 4201), revision=1), spans) == []
    assert violations(given().get("a", at=(4400, 4401), revision=1), spans) == ["late"]
    assert violations(given().get("a", at=(4400, 4401), revision=1), (Span(5000 * NS, 6000 * NS),)) == [
        "late"
    ]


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


def test_the_remaining_time_is_at_most_the_time_to_live():
    """In the answer of a read."""
    assert violations(given().get("a", at=(20, 21), revision=1, left_ms=990)) == []
    assert violations(given().get("a", at=(20, 21), revision=1, left_ms=1001)) == ["remaining"]
