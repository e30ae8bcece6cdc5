"""Large states are freed in steps, without what they share."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

from holdfast_node.cache.encoding.commands import encode_seal
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from holdfast_node.free_in_steps import STEP_ITEMS, free_in_steps

from tests.entries import SESSION, STAMP, apply, operation

A_FRAME = 500


def filled(keys: int) -> State:
    """A state with this many keys, each written in a session."""
    state = State()
    for low in range(0, keys, A_FRAME):
        puts = [
            operation("put", b"key/%09d" % n, sequence=n + 1, value=b"v")
            for n in range(low, min(keys, low + A_FRAME))
        ]
        apply(state, *puts, session=SESSION)
    return state


def left_of(state: State) -> tuple[int, int, int]:
    """What the state still has: pages, events and sessions."""
    space = state._space
    return len(space.pages._pages), len(space.history.events), len(state._sessions.table)


def steps_of(state: State) -> list[tuple[int, int, int]]:
    """The remaining items after each step, on a clock by which every step fills a slice."""
    later: list[Callable[[], None]] = []
    free_in_steps(state, count().__next__, lambda _, act: later.append(act))
    left = [left_of(state)]
    while later:
        later.pop()()
        left.append(left_of(state))
    return left


def test_a_large_state_is_freed_in_steps() -> None:
    """Its keys, events and session records."""
    state = filled(3 * STEP_ITEMS)

    steps = steps_of(state)

    assert len(steps) > 3
    assert steps == sorted(steps, reverse=True)
    assert steps[-1] == (0, 0, 0)


def test_a_small_state_is_freed_in_one_step() -> None:
    """No timer is set."""
    assert steps_of(filled(100)) == [(0, 0, 0)]


def test_shared_records_remain_in_the_other_state() -> None:
    """A target shares keys and session records with its source."""
    source = filled(100)
    source.apply(encode_seal(STAMP, Seal(7, True, (Target(9, b"", b"", (1,)),))), None, (9, 1))
    target = source.cut(b"", b"", 2)
    before = target.digest()

    steps_of(source)

    assert target.digest() == before
    assert target.key_count == 100
