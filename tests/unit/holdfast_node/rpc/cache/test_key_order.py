"""The turns of a stream's operations, against the rule that they implement."""

from __future__ import annotations

from collections import deque

import pytest
from holdfast.errors import Reason, error
from holdfast_node.rpc.cache.key_order import Access, KeyOrder
from hypothesis import given
from hypothesis import strategies as st

RANGES = (Access.READ_RANGE, Access.WRITE_RANGE)
KEYS = st.sampled_from("abc")
OPERATIONS = st.one_of(
    st.tuples(st.sampled_from((Access.READ, Access.PUT, Access.INCREMENT)), st.tuples(KEYS)),
    st.tuples(st.just(Access.WRITE), st.frozensets(KEYS, min_size=1)),
    st.tuples(st.sampled_from(RANGES), st.just(())),
)


def must_follow(earlier, later):
    may_share = earlier.access is later.access and later.access not in (Access.WRITE, Access.WRITE_RANGE)
    has_range = earlier.access in RANGES or later.access in RANGES
    return not may_share and (has_range or not set(earlier.keys).isdisjoint(later.keys))


@pytest.mark.slow
@given(st.lists(OPERATIONS | st.integers(0, 9), max_size=40))
def test_an_operation_starts_once_and_after_the_earlier_ones_of_its_keys(steps):
    """A number ends an operation, even one that still waits. Afterwards the order holds nothing."""
    ready, turns, started = deque(), {}, set()
    order = KeyOrder(ready)

    def start_ready():
        while ready:
            number = ready.popleft()
            assert number not in started
            assert not any(must_follow(turns[each], turns[number]) for each in turns if each < number)
            started.add(number)

    def end(number):
        order.end(number, turns.pop(number))

    for number, step in enumerate(steps):
        if not isinstance(step, int):
            turns[number] = order.add(number, *step)
            if not turns[number].blockers:
                ready.append(number)
        elif turns:
            end(list(turns)[step % len(turns)])
        start_ready()
    while turns:
        assert min(turns) in started
        end(min(turns))
        start_ready()
    assert order.size == 0


def test_a_refusal_holds_for_the_later_writes_of_its_keys_and_for_ranges():
    order, busy = KeyOrder(deque()), error(Reason.BUSY, "full")
    failed = order.add(1, Access.PUT, ["a"])
    order.refuse_writes(failed, busy)
    order.end(1, failed)

    later = [(Access.WRITE, ["b", "a"]), (Access.PUT, ["b"]), (Access.WRITE_RANGE, ())]

    assert [order.refusal_of(order.add(2, *each)) for each in later] == [busy, None, busy]
