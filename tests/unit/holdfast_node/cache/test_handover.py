"""The states with which the targets of a reshape start. tests/property/test_handover.py uses random logs."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace import history
from holdfast_node.cache.keyspace.history import CompactedError, Event, RemainingEvents
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import REJOINED_LEVEL

from tests.entries import SESSION, STAMP, apply, copy_of, keys_of, operation, put

ADD = {"by": 1}


def sealed(state: State, plan: int = 100, stamp: int = STAMP) -> State:
    """Seals the state and returns it."""
    target = Target(99, b"", b"", (1,))
    ((result,),) = state.apply(commands.encode_seal(stamp, Seal(plan, True, (target,))), None, (9, 2))
    assert not result.error
    return state


def filled(*keys: bytes, stamp: int = STAMP) -> State:
    state = State()
    for key in keys:
        put(state, key, stamp=stamp)
    return state


def revisions(events: list[Event]) -> list[tuple[bytes, int]]:
    return [(event.key, event.revision) for event in events]


# ---- cut -------------------------------------------------------------------------------------------------


def test_a_target_continues_where_its_source_stopped() -> None:
    """It has the same revision, stamp and policy, and its part of the keys.

    It is not sealed and has no aborted plans.
    """
    state = State(Policy(5000))
    for key in (b"a", b"b", b"c"):
        put(state, key, ttl_ms=50)
    state.apply(commands.encode_abort(STAMP, 7))
    sealed(state, stamp=STAMP + 5)

    part = state.cut(b"b", b"", 4)

    assert keys_of(part) == [b"b", b"c"]
    assert (part.revision, part.stamp_ms, part.policy) == (3, STAMP + 5, Policy(5000))
    assert (part.sealed, part.max_aborted_plan, part.next_deadline()) == (None, 0, STAMP + 50)
    assert put(part, b"d", stamp=STAMP + 6).revision == 4


def test_only_a_sealed_state_is_cut() -> None:
    """A part of a state that still changes would miss later writes."""
    with pytest.raises(AssertionError):
        filled(b"a").cut(b"", b"", 4)
    with pytest.raises(AssertionError):
        State.joined([sealed(filled(b"a")), filled(b"b")], [4, 5], Policy())


@pytest.mark.parametrize("released", ["source", "target", "before"])
def test_an_image_released_at_any_time_unshares_nothing(released: str) -> None:
    """Pages and sessions that two states share stay marked, whenever images of either are released."""
    state = filled(b"a", b"b")
    apply(state, operation("increment", b"n", 1, **ADD), session=SESSION)
    early = state.freeze()
    sealed(state)
    digest = state.digest()
    part = state.cut(b"", b"", 4)
    image = {"source": state.freeze, "target": part.freeze, "before": lambda: early}[released]()
    image.release()
    early.release()

    apply(part, operation("put", b"a", 2, value=b"new"), session=SESSION, below=2)

    assert state.digest() == digest
    assert copy_of(state).digest() == digest


def test_a_part_keeps_an_eviction_hand_within_its_range() -> None:
    """Otherwise eviction starts at the part's first key."""
    state = State(Policy(68 * 3))
    for key in (b"a", b"b", b"c", b"d"):
        put(state, key, b"123")
    hand = state._space.hand
    assert b"a" < hand < b"d"
    sealed(state)
    assert state.cut(b"", hand + b"x", 4)._space.hand == hand
    assert state.cut(hand, b"", 4)._space.hand == hand
    assert state.cut(b"", hand, 4)._space.hand == b""
    assert state.cut(b"d", b"", 4)._space.hand == b""


def test_repeats_are_answered_in_every_target() -> None:
    """Each part gets the session table. Records that it adds later are its own."""
    state = State()
    first = operation("increment", b"n", 1, **ADD)
    apply(state, first, session=SESSION)
    sealed(state)
    left, right = state.cut(b"", b"m", 4), state.cut(b"m", b"", 4)
    apply(left, operation("put", b"a", 2), session=SESSION)

    for part in (left, right):
        (again,) = apply(part, first, session=SESSION)
        assert (again.error, again.number, again.revision) == (0, 1, 1)
    assert [part.stats()["session_records"] for part in (state, left, right)] == [1, 2, 1]


def test_history_is_cut_with_the_keys() -> None:
    """A part keeps the events of its keys, with the revisions of the source."""
    state = sealed(filled(b"a", b"x", b"b", b"y"))
    part = state.cut(b"", b"m", 4)
    assert revisions(part.events_after(0)) == [(b"a", 1), (b"b", 3)]
    assert part.resume(4, 3, 8) == 3
    assert part.resume(8, 3, 8) == 3


def test_events_of_other_keys_are_filtered_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """The hand-over visits none of them, each entry filters some, and nothing is trimmed until all are
    filtered.
    """
    monkeypatch.setattr(history, "FILTERED_EVENTS_PER_ENTRY", 3)
    state = sealed(filled(b"a", b"x", b"b", b"y"))
    part = state.cut(b"", b"m", 4)
    assert part.stats()["history_bytes"] == 0
    apply(part, operation("put", b"c", 9))
    assert part.stats()["history_events"] == 1
    apply(part, operation("put", b"d", 10))
    assert part.stats()["history_events"] == 4
    events = revisions(part.events_after(0))
    assert events == [(b"a", 1), (b"b", 3), (b"c", 5), (b"d", 6)]


def test_unfiltered_events_survive_another_reshape(monkeypatch: pytest.MonkeyPatch) -> None:
    """A target that is split or merged right away keeps every event of its keys."""
    monkeypatch.setattr(history, "FILTERED_EVENTS_PER_ENTRY", 1)
    state = sealed(filled(b"a", b"x", b"b", b"y"))
    left, right = sealed(state.cut(b"", b"m", 4), plan=8), sealed(state.cut(b"m", b"", 4), plan=8)
    again = left.cut(b"", b"b", 5)
    whole = State.joined([left, right], [5, 6], Policy())

    assert revisions(again.events_after(0)) == [(b"a", 1)]
    rests = [whole.resume(group, 0, 9) for group in (5, 6)]
    assert [revisions(rest.events) for rest in rests if isinstance(rest, RemainingEvents)] == [
        [(b"a", 1), (b"b", 3)],
        [(b"x", 2), (b"y", 4)],
    ]


# ---- join ------------------------------------------------------------------------------------------------


def test_joined_states_take_the_greater_revision_and_stamp() -> None:
    """The keys of both sources are in order; the caller sets the policy."""
    left, right = filled(b"a"), filled(b"x", b"y", b"z", stamp=STAMP + 40)

    whole = State.joined([sealed(left), sealed(right)], [4, 5], Policy(7777))

    assert keys_of(whole) == [b"a", b"x", b"y", b"z"]
    assert (whole.revision, whole.stamp_ms, whole.policy) == (3, STAMP + 40, Policy(7777))
    assert put(whole, b"b", stamp=STAMP + 40).revision == 4


def test_states_are_joined_in_key_order_only() -> None:
    """Another order is a defect in the caller."""
    with pytest.raises(ValueError, match="order"):
        State.joined([sealed(filled(b"x")), sealed(filled(b"a"))], [4, 5], Policy())


def test_joined_keys_keep_their_remaining_time() -> None:
    """The deadlines and not_afters of the source with the earlier clock move by the difference."""
    behind, ahead = State(), State()
    put(behind, b"a", ttl_ms=500)
    write = operation("increment", b"n", 1, STAMP + 300, **ADD)
    apply(behind, write, session=SESSION)
    put(ahead, b"x", ttl_ms=500, stamp=STAMP + 100)

    whole = State.joined([sealed(behind), sealed(ahead, stamp=STAMP + 100)], [4, 5], Policy())

    assert [whole.get(key).deadline_ms for key in (b"a", b"x")] == [STAMP + 600, STAMP + 600]
    assert behind.get(b"a").deadline_ms == STAMP + 500
    whole.apply(commands.encode_expire(STAMP + 400))
    assert whole.stats()["sessions"] == 1
    whole.apply(commands.encode_expire(STAMP + 401))
    assert whole.stats()["sessions"] == 0


def test_sessions_are_joined_operation_by_operation() -> None:
    """Records of both sources answer repeats, the higher mark counts, and a record in both counts once."""
    source = State()
    shared = operation("increment", b"n", 5, **ADD)
    apply(source, shared, session=SESSION)
    sealed(source)
    left, right = source.cut(b"", b"m", 4), source.cut(b"m", b"", 4)
    in_left = operation("increment", b"a", 6, **ADD)
    in_right = operation("put", b"n", 7, value=b"w", return_previous=True)
    apply(left, in_left, operation("put", b"a", 2), session=SESSION)
    apply(right, in_right, session=SESSION, below=4)

    whole = State.joined([sealed(left), sealed(right)], [4, 5], Policy())

    a, b, c, below = apply(whole, shared, in_left, in_right, operation("put", b"a", 2), session=SESSION)
    assert (a.number, b.number, c.value) == (1, 1, b"1")
    assert below.error == Reason.SEQUENCE_REUSED
    stats = whole.stats()
    assert (stats["sessions"], stats["session_records"]) == (1, 3)
    assert stats["session_bytes"] == limits.REPEAT_SESSION_BYTES + 3 * limits.REPEAT_RECORD_BYTES + 1
    assert copy_of(whole).stats() == stats


@pytest.mark.parametrize("longer", ["left", "right"])
def test_of_two_records_the_later_not_after_is_kept(longer: str) -> None:
    """That operation can still be repeated for longer."""
    source = sealed(filled(b"a"))
    left, right = source.cut(b"", b"m", 4), source.cut(b"m", b"", 4)
    ends = {"left": STAMP + 10, "right": STAMP + 10} | {longer: STAMP + 900}
    writes = {
        "left": operation("put", b"a", 3, ends["left"]),
        "right": operation("put", b"n", 3, ends["right"]),
    }
    apply(left, writes["left"], session=SESSION)
    apply(right, writes["right"], session=SESSION)

    whole = State.joined([sealed(left), sealed(right)], [5, 6], Policy())

    (again,) = apply(whole, writes.pop(longer), session=SESSION)
    (reused,) = apply(whole, *writes.values(), session=SESSION)
    assert (again.error, reused.error) == (0, Reason.SEQUENCE_REUSED)


# ---- lineage ---------------------------------------------------------------------------------------------


def merged() -> State:
    """Group 6, merged from 4 (a at revision 1, b at 2) and 5 (x at 1), then c at revision 3."""
    left, right = sealed(filled(b"a", b"b")), sealed(filled(b"x"))
    whole = State.joined([left, right], [4, 5], Policy())
    put(whole, b"c")
    return whole


def test_a_point_of_a_merged_group_leads_to_the_new_line() -> None:
    """First the rest of that source's events, with its revisions, then the target's line from its start."""
    whole = merged()

    rest = whole.resume(4, 1, 6)

    assert isinstance(rest, RemainingEvents)
    assert (rest.group, revisions(rest.events), rest.revision, rest.then) == (4, [(b"b", 2)], 2, (6, 2))
    assert revisions(whole.events_after(2)) == [(b"c", 3)]
    other = whole.resume(5, 0, 6)
    assert isinstance(other, RemainingEvents)
    assert (revisions(other.events), other.then) == ([(b"x", 1)], (6, 2))


def test_closed_lines_lead_on_through_later_reshapes() -> None:
    """After another merge and a split, a watch can still continue from a point of the first group."""
    second = State.joined([sealed(merged()), sealed(filled(b"z"))], [6, 7], Policy())
    put(second, b"d")
    state = sealed(second).cut(b"", b"y", 8)
    put(state, b"e")
    for twin in (state, copy_of(state)):
        point, told = (4, 0), []
        while isinstance(rest := twin.resume(*point, 9), RemainingEvents):
            told += revisions([event for event in rest.events if event.key < b"x"])  # the keys of group 4
            point = rest.then
        told += revisions(twin.events_after(rest))
        assert told == [(b"a", 1), (b"b", 2), (b"c", 3), (b"d", 4), (b"e", 5)]
        assert twin.resume(8, 4, 9) == 4


def test_a_point_of_an_unknown_group_is_compacted() -> None:
    with pytest.raises(CompactedError):
        merged().resume(3, 1, 6)


def test_closed_lines_are_trimmed_first_and_the_bounds_hold_over_all() -> None:
    """The oldest line is trimmed first. A point before the remaining events is compacted."""
    whole = merged()
    whole.apply(commands.encode_policy(STAMP, Policy(history_events=3)))
    with pytest.raises(CompactedError):
        whole.resume(4, 0, 6)
    assert isinstance(whole.resume(4, 1, 6), RemainingEvents)
    whole.apply(commands.encode_policy(STAMP, Policy(history_events=1)))
    assert revisions(whole.events_after(2)) == [(b"c", 3)]
    assert whole.resume(4, 2, 6).then == (6, 2)
    assert whole.stats()["history_events"] == 1
    assert copy_of(whole).stats() == whole.stats()
    whole.apply(commands.encode_policy(STAMP, Policy(history_events=0)))
    with pytest.raises(CompactedError):
        whole.resume(4, 2, 6)


def test_bytes_of_trimmed_lines_are_counted_right_through_later_reshapes() -> None:
    """A live replica and a restored one always trim at the same entry."""
    for events in range(1, 8):
        whole = State.joined(
            [sealed(filled(b"a", b"bb", b"ccc")), sealed(filled(b"x", b"yy"))], [4, 5], Policy()
        )
        for key in (b"dddd", b"z"):
            put(whole, key)
        whole.apply(commands.encode_policy(STAMP, Policy(history_events=events)))
        twins = []
        for source in (whole, copy_of(whole)):
            other = State.joined([sealed(source), sealed(filled(b"zz"))], [6, 7], Policy())
            part = sealed(other).cut(b"b", b"zzz", 8)
            put(part, b"e")
            again = copy_of(part)
            assert again.stats() == part.stats()
            twins.append((part.stats(), part.digest()))
        assert twins[0] == twins[1]


def test_sixteen_groups_are_remembered() -> None:
    """The oldest group is dropped, and its line if no other group counted it."""
    state = merged()
    for group in range(7, 7 + limits.LINEAGE_GROUPS_MAX - 2):
        state = sealed(state, plan=group).cut(b"", b"", group - 1)
    assert isinstance(state.resume(4, 0, 999), RemainingEvents)
    before = state.stats()["history_events"]

    state = sealed(state).cut(b"", b"", 500)

    with pytest.raises(CompactedError):
        state.resume(4, 0, 999)
    assert isinstance(state.resume(5, 0, 999), RemainingEvents)
    assert state.stats()["history_events"] == before - 2
    assert copy_of(state).stats() == state.stats()
    assert copy_of(state).digest() == state.digest()


def rejoined(level: int) -> State:
    """Group 7. Group 4 wrote a and x, and was split into 5 (b at revision 3, c at 4) and 6 (y at 3)."""
    source = filled(b"a", b"x")
    source.apply(commands.encode_level(STAMP, level))
    left, right = sealed(source).cut(b"", b"m", 4), source.cut(b"m", b"", 4)
    for part, key in ((left, b"b"), (left, b"c"), (right, b"y")):
        put(part, key)
    return State.joined([sealed(left), sealed(right)], [5, 6], Policy())


def test_a_point_from_before_a_split_and_its_merge_gets_the_events_of_both_parts() -> None:
    """By revision, and under its own group, so that the watch can resume after any of them."""
    whole = rejoined(REJOINED_LEVEL)

    for twin in (whole, copy_of(whole)):
        rest = twin.resume(4, 1, 7)
        assert (rest.group, rest.revision, rest.then) == (4, 4, (7, 4))
        assert revisions(rest.events) == [(b"x", 2), (b"b", 3), (b"y", 3), (b"c", 4)]
        assert revisions(twin.resume(4, 3, 7).events) == [(b"c", 4)]


@pytest.mark.parametrize(("kept", "oldest_point"), [(4, 1), (3, 2), (2, 3), (1, 3), (0, 4)])
def test_the_parts_of_a_split_lose_their_oldest_events_first(kept: int, oldest_point: int) -> None:
    """So a point lasts as long as if the shard had not been split. One that lacks an event is compacted."""
    whole = rejoined(REJOINED_LEVEL)

    whole.apply(commands.encode_policy(STAMP, Policy(history_events=kept)))

    assert isinstance(whole.resume(4, oldest_point, 7), RemainingEvents)
    with pytest.raises(CompactedError):
        whole.resume(4, oldest_point - 1, 7)
    assert copy_of(whole).stats() == whole.stats()


def test_before_level_5_a_group_that_was_split_and_merged_again_is_forgotten() -> None:
    """As in the replicas of older releases, which also trim line by line."""
    whole = rejoined(REJOINED_LEVEL - 1)

    with pytest.raises(CompactedError):
        whole.resume(4, 2, 7)
    whole.apply(commands.encode_policy(STAMP, Policy(history_events=2)))
    assert revisions(whole.resume(6, 0, 7).events) == [(b"x", 2), (b"y", 3)]


def test_points_of_the_parts_of_a_split_are_known_after_their_merge() -> None:
    """Each leads to the events of its own part."""
    source = sealed(filled(b"a", b"x"))
    left, right = source.cut(b"", b"m", 4), source.cut(b"m", b"", 4)
    put(left, b"b")
    put(right, b"y")

    whole = State.joined([sealed(left), sealed(right)], [5, 6], Policy())

    rest = whole.resume(6, 0, 7)
    assert isinstance(rest, RemainingEvents)
    assert revisions(rest.events) == [(b"x", 2), (b"y", 3)]
    assert copy_of(whole).digest() == whole.digest()


def test_a_gap_in_a_later_line_is_compacted_too() -> None:
    """A point at the end of a line cannot be used if the start of the next line is gone."""
    second = State.joined([sealed(merged()), sealed(filled(b"z"))], [6, 7], Policy())
    assert isinstance(second.resume(4, 2, 8), RemainingEvents)
    second.apply(commands.encode_policy(STAMP, Policy(history_events=1)))  # all but z of group 7
    assert isinstance(second.resume(6, 3, 8), RemainingEvents)
    with pytest.raises(CompactedError):
        second.resume(4, 2, 8)
