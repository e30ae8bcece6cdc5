"""Entries, time and properties of the state machine."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import Run, UnknownEntryError
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_node.cache.state import State
from msgspec.structs import replace

from tests.entries import STAMP, apply, batch, operation, put


def test_the_stamp_never_decreases() -> None:
    """An entry with an older stamp is applied at the state's stamp."""
    state = State()
    put(state, b"a", stamp=STAMP + 100)
    put(state, b"b", stamp=STAMP, ttl_ms=50)
    assert state.stamp_ms == STAMP + 100
    assert state.next_deadline() == STAMP + 150


def test_the_size_of_a_read_leaves_out_hidden_keys() -> None:
    """Otherwise the miss of an expired large value would wait for memory."""
    state = State()
    put(state, b"a", b"12345", ttl_ms=50)
    get = decode_operation(operation("get", b"a"))

    assert [state.read_bytes(get, STAMP + ms) for ms in (49, 50)] == [5, 0]


def test_a_write_past_its_not_after_is_refused() -> None:
    """It can take effect up to its not_after; one ms later it is TOO_LATE."""
    state = State()
    on_time, late = apply(
        state, operation("put", b"a", not_after=STAMP), operation("put", b"b", not_after=STAMP - 1)
    )
    assert (on_time.error, late.error) == (0, Reason.TOO_LATE)
    assert state.key_count == 1


def test_a_write_too_far_ahead_is_refused() -> None:
    """not_after may be at most ten minutes after the stamp, because records are kept until then."""
    far = STAMP + limits.NOT_AFTER_AHEAD_MS_MAX
    last, beyond = apply(
        State(), operation("put", b"a", not_after=far), operation("put", b"a", not_after=far + 1)
    )
    assert last.error == 0
    assert (beyond.error, beyond.field) == (Reason.INVALID, "not_after_ms")


@pytest.mark.slow
@pytest.mark.parametrize(("count", "left"), [(0, None), (1, None), (2, 1), (7, 3), (600, None), (5000, None)])
def test_the_middle_key_divides_any_two_keys(count: int, left: int | None) -> None:
    """There are keys on both sides of it. Keys of a single page are divided into equal halves."""
    state = State()
    for number in range(count):
        put(state, b"%06d" % number)
    middle = state.middle_key()
    if count < 2:
        assert middle is None
        return
    assert middle is not None
    before = int(middle)
    assert 0 < before < count
    assert left in (None, before)


def test_decoded_operations_give_the_same_result() -> None:
    """Operations that the proposer has decoded save work and change nothing."""
    data = [operation("put", b"k%d" % i, i + 1, value=b"v" * i) for i in range(5)]
    entry = batch(*data, session=b"s" * 16)
    leader, follower = State(), State()
    opened = commands.decode_entry(entry)
    run = replace(opened.runs[0], decoded=[decode_operation(item) for item in data])
    assert leader.apply(entry, replace(opened, runs=[run])) == follower.apply(entry)
    assert leader.digest() == follower.digest()


def test_an_invalid_operation_has_a_result() -> None:
    """It is answered INVALID with the field, and the rest of the batch is applied."""
    bad, read, good = apply(State(), operation("put", b""), operation("get", b"a"), operation("put", b"a"))
    assert (bad.error, bad.field) == (Reason.INVALID, "key")
    assert (read.error, read.field) == (Reason.INVALID, "kind")
    assert good.error == 0


def test_runs_apply_in_order_with_their_own_results() -> None:
    state = State()
    entry = commands.encode_batch(
        STAMP,
        [
            Run(b"s" * 16, 0, [operation("increment", b"n", 1, by=1), operation("increment", b"n", 2, by=1)]),
            Run(b"", 0, []),
            Run(b"t" * 16, 0, [operation("increment", b"n", 1, by=1)]),
        ],
    )
    assert [[result.number for result in run] for run in state.apply(entry)] == [[1, 2], [], [3]]


def test_an_unknown_entry_changes_nothing() -> None:
    """It stops the replica and leaves the state as it was."""
    state = State()
    put(state, b"a")
    digest = state.digest()
    with pytest.raises(UnknownEntryError):
        state.apply(b"\x63\x01" + (STAMP + 5).to_bytes(8, "little"))
    assert state.digest() == digest


def test_events_are_collected_only_for_watchers() -> None:
    """Without watchers no events are collected. With them each is returned once."""
    state = State()
    put(state, b"a")
    assert state.pop_events() == []
    state.keep_events = True
    put(state, b"b", b"1")
    put(state, b"b", b"2")
    first, second = state.pop_events()
    assert (first.key, first.value, first.previous_value, first.revision) == (b"b", b"1", None, 2)
    assert (second.value, second.previous_value) == (b"2", b"1")
    assert state.pop_events() == []
    state.keep_events = False
    put(state, b"c")
    assert state.pop_events() == []


def test_the_policy_is_part_of_the_state() -> None:
    """SetPolicy changes the policy and the digest, and takes no revision."""
    state = State()
    digest = state.digest()
    policy = Policy(12345, Eviction.NOEVICT, 7, 8)
    assert state.apply(commands.encode_policy(STAMP, policy)) == []
    assert (state.policy, state.revision) == (policy, 0)
    assert state.digest() != digest


def test_touch_samples_are_wanted_near_the_budget_only() -> None:
    """That is above 80 % of the budget, and never with noevict."""
    state = State(Policy(1000))
    put(state, b"a", bytes(735))
    assert not state.wants_touch()
    put(state, b"a", bytes(736))
    assert state.wants_touch()
    state.apply(commands.encode_policy(STAMP, Policy(1000, Eviction.NOEVICT)))
    assert not state.wants_touch()


def test_repr_shows_the_content() -> None:
    state = State()
    put(state, b"a")
    assert repr(state) == f"<State revision=1 stamp={STAMP} keys=1 bytes=66 sessions=0 events=1>"
