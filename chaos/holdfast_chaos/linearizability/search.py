"""Searches for a linearization, with the algorithm of Wing and Gong and the cache of Lowe.

The input is a list of calls and a model. A call is a closed interval, and it either must take effect or may.
The search looks for an order in which every call takes effect within its interval and the model accepts every
answer. It picks a call that begins before the first end that is still due, and backtracks when it reaches the
end of a call that was not picked. It visits each combination of picked calls and resulting state only once.

Four rules make it fast. None of them excludes a valid order:
- calls may have a number from the server's revisions. A call is only picked if no remaining required call has
  a lower number, because that one could not follow any more;
- a required call that is possible now and changes nothing is picked immediately: every continuation without
  it is also possible after it;
- of several optional calls with the same effect, only the earliest is tried;
- required calls are tried before optional ones.

The problem is NP-hard, so a search has a budget. A search that exhausts it proves nothing.
Source: Wing & Gong 1993; Lowe 2016, "Testing for linearizability"; porcupine's checker.go.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from enum import Enum
from typing import Any, Final, NamedTuple

STEPS_MAX: Final = 2_000_000
"""The default number of model steps for one search.

They take about ten seconds, and up to a few hundred MB for the cache.
"""

_TIME_CHECK_STEPS: Final = 1024
"""The number of search steps between two checks of the timeout."""


class Call(NamedTuple):
    """One operation in a search.

    Attributes:
        start, end: The closed interval in which the call takes effect. An optional call never ends.
        required: Whether the call is known to have taken effect.
        order: The call's rank by revision, or None if it may go anywhere.
        op: The input for the model.
    """

    start: int
    end: int
    required: bool
    order: int | None
    op: Any


class SearchResult(Enum):
    LINEARIZABLE = "linearizable"
    VIOLATION = "violation"
    OUT_OF_BUDGET = "out of budget"


Step = Callable[[Any, Any], tuple[Any, ...]]
"""A function that maps a state and an operation to every possible next state."""


class Budget:
    """The limits of a search: steps, and a function that reports when the time is up."""

    __slots__ = ("_is_over", "steps")

    def __init__(self, steps: int = STEPS_MAX, is_over: Callable[[], bool] | None = None) -> None:
        self.steps = steps
        self._is_over = is_over

    def spend(self) -> bool:
        """Uses up one step, or returns False if none is left."""
        if self.steps <= 0:
            return False
        self.steps -= 1
        if self._is_over is not None and self.steps % _TIME_CHECK_STEPS == 0 and self._is_over():
            self.steps = 0
        return True

    def __repr__(self) -> str:
        return f"<Budget {self.steps} steps>"


class _Orders:
    """Tracks the lowest `Call.order` among the required calls that are not yet linearized."""

    __slots__ = ("_at", "_left", "_values")

    def __init__(self, calls: Sequence[Call]) -> None:
        counts: dict[int, int] = {}
        for call in calls:
            if call.required and call.order is not None:
                counts[call.order] = counts.get(call.order, 0) + 1
        self._values = sorted(counts)
        self._left = counts
        self._at = 0

    def allows(self, order: int | None) -> bool:
        return order is None or self._at == len(self._values) or order <= self._values[self._at]

    def mark_picked(self, order: int) -> None:
        self._left[order] -= 1
        while self._at < len(self._values) and not self._left[self._values[self._at]]:
            self._at += 1

    def given_back(self, order: int) -> None:
        self._left[order] += 1
        while self._at and self._left[self._values[self._at - 1]]:
            self._at -= 1


class _Search:
    """The state of one search. Unpicked calls form a doubly linked list, so that picks can be undone."""

    def __init__(self, calls: Sequence[Call], step: Step, budget: Budget) -> None:
        self._calls = calls
        self._step = step
        self._budget = budget
        self._orders = _Orders(calls)
        self._due = sum(call.required for call in calls)
        ends = [(call.start, 0, i) for i, call in enumerate(calls)]
        # When times are equal, a start sorts before an end, because intervals are closed.
        ends += [(call.end, 1, i) for i, call in enumerate(calls) if call.required]
        ends.sort()
        self._count = len(calls)
        # Entries of the list: the start of call i is i + 1, its end is i + 1 + count; 0 is the head.
        entries = [i + 1 + is_return * self._count for _, is_return, i in ends]
        self._next = [0] * (2 * self._count + 1)
        self._before = [0] * (2 * self._count + 1)
        for left, right in zip([0, *entries], [*entries, 0], strict=True):
            self._next[left], self._before[right] = right, left

    def run(self, initial: Sequence[Hashable]) -> SearchResult:
        seen: set[tuple[int, Hashable]] = set()
        # For every picked call: its index, and the alternatives that are left at that point.
        path: list[int] = []
        waiting: list[list[tuple[int, Hashable]]] = []
        taken = 0
        for state in initial:
            waiting.append(self._choices(state))
            if not self._due:
                return SearchResult.LINEARIZABLE
            while waiting:
                if not waiting[-1]:
                    waiting.pop()
                    if path:
                        taken ^= self._give_back(path.pop())
                    continue
                i, after = waiting[-1].pop()
                name = (taken | 1 << i, after)
                if name in seen:
                    continue
                seen.add(name)
                taken = name[0]
                self._pick(i)
                if not self._due:
                    return SearchResult.LINEARIZABLE
                path.append(i)
                waiting.append(self._choices(after))
                if not self._budget.steps:
                    return SearchResult.OUT_OF_BUDGET
        return SearchResult.VIOLATION

    def _choices(self, state: Hashable) -> list[tuple[int, Hashable]]:
        """Returns the calls that the search may linearize next, each with the resulting model state.

        The last one is tried first.
        """
        required: list[tuple[int, Hashable]] = []
        optional: list[tuple[int, Hashable]] = []
        alike: set[Any] = set()
        entry = self._next[0]
        while 0 < entry <= self._count:
            i = entry - 1
            call = self._calls[i]
            entry = self._next[entry]
            if not self._orders.allows(call.order) or (not call.required and call.op in alike):
                continue
            if not self._budget.spend():
                return []
            next_states = self._step(state, call.op)
            if not call.required:
                alike.add(call.op)
                optional.extend((i, after) for after in next_states if after != state)
            elif next_states == (state,):
                return [(i, state)]
            else:
                required.extend((i, after) for after in next_states)
        required.reverse()
        return optional + required

    def _pick(self, i: int) -> None:
        call = self._calls[i]
        self._unlink(i + 1)
        if call.required:
            self._unlink(i + 1 + self._count)
            self._due -= 1
            if call.order is not None:
                self._orders.mark_picked(call.order)

    def _give_back(self, i: int) -> int:
        """Backtracks by undoing the last `_pick`, and returns the bit mask of that call."""
        call = self._calls[i]
        if call.required:
            if call.order is not None:
                self._orders.given_back(call.order)
            self._due += 1
            self._link(i + 1 + self._count)
        self._link(i + 1)
        return 1 << i

    def _unlink(self, entry: int) -> None:
        left, right = self._before[entry], self._next[entry]
        self._next[left], self._before[right] = right, left

    def _link(self, entry: int) -> None:
        left, right = self._before[entry], self._next[entry]
        self._next[left] = self._before[right] = entry


def search(calls: Sequence[Call], step: Step, initial: Sequence[Hashable], budget: Budget) -> SearchResult:
    """Searches for an order of the calls that explains every response.

    Args:
        calls: The calls on one object.
        step: The model's transition function.
        initial: Every possible initial state.
        budget: The budget from which the search subtracts its steps.
    """
    if not budget.steps:
        return SearchResult.OUT_OF_BUDGET
    answer = _Search(calls, step, budget).run(initial)
    # If the budget ran out, missing alternatives can look like a violation.
    if answer is SearchResult.VIOLATION and not budget.steps:
        return SearchResult.OUT_OF_BUDGET
    return answer
