"""The search, with a simple model: a counter that can be read."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_chaos.history.operation import FOREVER
from holdfast_chaos.linearizability.search import Budget, Call, SearchResult, search

pytestmark = pytest.mark.extended


def step(state: int, op: tuple[str, int]) -> tuple[int, ...]:
    f, number = op
    return (state + number,) if f == "add" else (state,) if state == number else ()


def call(
    start: int, end: int, f: str, number: int, *, order: int | None = None, required: bool = True
) -> Call:
    return Call(start, end if required else FOREVER, required, order, (f, number))


def found(*calls: Call, initial: tuple[Any, ...] = (0,), steps: int = 10_000) -> SearchResult:
    return search(sorted(calls, key=lambda c: c.start), step, initial, Budget(steps))


def test_a_valid_order_is_found():
    """Concurrent calls may take effect in either order."""
    assert found(call(0, 9, "add", 1), call(0, 9, "read", 0)) is SearchResult.LINEARIZABLE
    assert found(call(0, 9, "add", 1), call(0, 9, "read", 1)) is SearchResult.LINEARIZABLE
    assert found(call(0, 1, "add", 1), call(2, 3, "read", 0)) is SearchResult.VIOLATION
    assert found() is SearchResult.LINEARIZABLE


def test_optional_calls_are_used_if_needed():
    """At any time after their start, each at most once."""
    maybe = call(0, 0, "add", 2, required=False)

    assert found(maybe, call(5, 6, "read", 0)) is SearchResult.LINEARIZABLE
    assert found(maybe, call(5, 6, "read", 2)) is SearchResult.LINEARIZABLE
    assert found(maybe, call(5, 6, "read", 4)) is SearchResult.VIOLATION
    assert found(maybe, maybe, call(5, 6, "read", 4)) is SearchResult.LINEARIZABLE
    assert found(call(7, 7, "add", 2, required=False), call(5, 6, "read", 2)) is SearchResult.VIOLATION
    assert found(maybe, call(0, 1, "add", 2), call(5, 6, "read", 2)) is SearchResult.LINEARIZABLE


def test_every_initial_state_is_tried():
    """For a part with an unknown beginning."""
    assert found(call(0, 1, "read", 7), initial=(5, 6, 7)) is SearchResult.LINEARIZABLE
    assert found(call(0, 1, "read", 7), initial=()) is SearchResult.VIOLATION


def test_order_numbers_are_respected():
    """A call never comes before a required one with a lower number."""
    first, second = call(0, 9, "add", 1, order=2), call(0, 9, "add", 2, order=1)

    assert found(first, second, call(0, 9, "read", 2)) is SearchResult.LINEARIZABLE
    assert found(first, second, call(0, 9, "read", 1)) is SearchResult.VIOLATION
    assert found(call(0, 1, "add", 1, order=2), call(2, 3, "add", 2, order=1)) is SearchResult.VIOLATION


def test_an_exhausted_budget_proves_nothing():
    """The result is neither a pass nor a violation."""
    calls = [call(0, 9, "add", 2**n) for n in range(10)] + [call(20, 21, "read", 0)]

    assert found(*calls, steps=500) is SearchResult.OUT_OF_BUDGET
    assert found(*calls, steps=0) is SearchResult.OUT_OF_BUDGET
    assert found(call(0, 9, "read", 5), call(0, 9, "read", 0), steps=1) is SearchResult.OUT_OF_BUDGET
    assert found(*calls, steps=1_000_000) is SearchResult.VIOLATION


def test_each_set_of_calls_is_visited_once():
    """Ten calls in any order are 2^10 sets, not 10! orders."""
    budget = Budget(1_000_000)
    calls = [call(0, 9, "add", 1) for _ in range(10)] + [call(20, 21, "read", 0)]

    assert search(calls, step, (0,), budget) is SearchResult.VIOLATION
    assert 1_000_000 - budget.steps < 10 * 2**10 + 100


def test_a_time_limit_exhausts_the_budget():
    """The caller provides the clock."""
    calls = [call(0, 9, "add", 2**n) for n in range(12)] + [call(20, 21, "read", 0)]

    assert search(calls, step, (0,), Budget(10**6, lambda: True)) is SearchResult.OUT_OF_BUDGET
