"""Exactly-once writes."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache import handover, sessions
from holdfast_node.cache.encoding.commands import encode_level
from holdfast_node.cache.state import State

from tests.entries import SESSION, STAMP, apply, copy_of, operation

ADD = {"by": 1}


def test_a_repeated_write_takes_effect_once() -> None:
    """The repeat gets the recorded answer, in the same entry or a later one."""
    state = State()
    data = operation("increment", b"n", 5, **ADD)
    first, again = apply(state, data, data, session=SESSION)
    (later,) = apply(state, data, session=SESSION, stamp=STAMP + 1000)
    assert first == again == later
    assert (first.number, state.revision) == (1, 1)


def test_sequences_belong_to_their_session() -> None:
    """The same sequence in two sessions identifies two operations. Without a session nothing is recorded."""
    state = State()
    data = operation("increment", b"n", 5, **ADD)
    results = [apply(state, data, session=session)[0].number for session in (SESSION, b"t" * 16, b"", b"")]
    assert results == [1, 2, 3, 4]
    assert state.stats()["session_records"] == 2


def test_a_used_sequence_refuses_another_operation() -> None:
    """It is neither executed nor answered from the record."""
    state = State()
    apply(state, operation("put", b"a", 5, value=b"1"), session=SESSION)
    (reused,) = apply(state, operation("put", b"a", 5, value=b"2"), session=SESSION)
    assert reused.error == Reason.SEQUENCE_REUSED
    assert state.get(b"a") == (b"1", 1, 0)


def test_a_refused_write_leaves_no_record() -> None:
    """It can be retried with the same sequence, and may then take effect."""
    state = State()
    data = operation("put", b"a", 5, if_present=True, value=b"2")
    (refused,) = apply(state, data, session=SESSION)
    apply(state, operation("put", b"a", 6, value=b"1"), session=SESSION)
    (done,) = apply(state, data, session=SESSION)
    assert (refused.error, done.error, done.revision) == (Reason.CONDITION_FAILED, 0, 2)


def test_a_delete_without_effect_is_recorded() -> None:
    """Its repeat must not delete a key that was written later."""
    state = State()
    data = operation("delete", b"a", 5)
    apply(state, data, session=SESSION)
    apply(state, operation("put", b"a", 6, value=b"v"), session=SESSION)
    (again,) = apply(state, data, session=SESSION)
    assert (again.revision, again.deleted) == (0, 0)
    assert state.key_count == 1


def test_sequences_below_answered_below_are_refused() -> None:
    """answered_below drops the earlier records, and their sequences are refused from then on."""
    state = State()
    one, two = operation("increment", b"n", 1, **ADD), operation("increment", b"n", 2, **ADD)
    apply(state, one, two, session=SESSION)
    assert state.stats()["session_records"] == 2
    below, at = apply(state, one, two, session=SESSION, below=2)
    assert (below.error, at.number) == (Reason.SEQUENCE_REUSED, 2)
    assert state.stats()["session_records"] == 1
    (lowered,) = apply(state, one, session=SESSION, below=0)
    assert lowered.error == Reason.SEQUENCE_REUSED


def test_a_far_mark_costs_no_more_than_the_records() -> None:
    """A very high mark drops all records without counting up to it."""
    state = State()
    apply(state, operation("increment", b"n", 1, **ADD), session=SESSION)
    apply(state, session=SESSION, below=2**62)
    assert state.stats()["session_records"] == 0


def test_a_session_is_forgotten_after_its_last_not_after() -> None:
    """Until then its records and mark are kept. After that a repeat is TOO_LATE."""
    state = State()
    data = operation("increment", b"n", 1, STAMP + 100, **ADD)
    refused = operation("put", b"n", 2, STAMP + 200, if_absent=True)
    apply(state, data, refused, session=SESSION)
    (repeat,) = apply(state, data, session=SESSION, stamp=STAMP + 100)
    assert repeat.number == 1
    (late,) = apply(state, data, session=SESSION, stamp=STAMP + 101)
    assert late.error == Reason.TOO_LATE
    assert state.stats()["sessions"] == 1, "the refused write's not_after still counts"
    apply(state, stamp=STAMP + 200)
    assert state.stats()["sessions"] == 1
    apply(state, stamp=STAMP + 201)
    assert (state.stats()["sessions"], state.stats()["session_bytes"]) == (0, 0)


def test_a_session_stays_for_the_latest_of_its_runs() -> None:
    """A later run with a later not_after keeps the session and its mark up to that millisecond."""
    state = State()
    apply(state, operation("put", b"a", 1, STAMP + 100), session=SESSION)
    apply(state, operation("put", b"a", 5, STAMP + 300), session=SESSION, below=5)
    apply(state, stamp=STAMP + 300)
    (below,) = apply(state, operation("put", b"a", 4, STAMP + 300), session=SESSION, stamp=STAMP + 300)
    assert below.error == Reason.SEQUENCE_REUSED
    apply(state, stamp=STAMP + 301)
    assert state.stats()["sessions"] == 0


def test_a_client_that_slept_cannot_write_twice() -> None:
    """When its session was dropped, its write is too late, not new."""
    state = State()
    data = operation("increment", b"n", 1, STAMP + 100, **ADD)
    apply(state, data, session=SESSION)
    (woken,) = apply(state, data, session=SESSION, stamp=STAMP + 11 * 60_000)
    assert woken.error == Reason.TOO_LATE
    assert state.get(b"n") == (b"1", 1, 0)


def test_a_refused_not_after_does_not_keep_a_session() -> None:
    """A not_after in the far future does not prolong the session."""
    state = State()
    apply(state, operation("put", b"a", 1, 2**62), session=SESSION)
    apply(state, stamp=STAMP + limits.NOT_AFTER_AHEAD_MS_MAX + 1)
    assert state.stats()["sessions"] == 0


def previous(state: State, sequence: int, size: int) -> bytes:
    """A put that returns a previous value of `size` bytes."""
    apply(state, operation("put", b"a", 1, value=bytes(size)))
    data = operation("put", b"a", sequence, value=b"", return_previous=True)
    apply(state, data, session=SESSION)
    return data


@pytest.mark.parametrize(("size", "error"), [(1024, 0), (1025, Reason.PREVIOUS_NOT_KEPT)])
def test_previous_values_are_kept_up_to_1_kib(size: int, error: int) -> None:
    """A repeat gets a small value. For a larger one it gets PREVIOUS_NOT_KEPT."""
    state = State()
    data = previous(state, 7, size)
    revision = state.revision
    (repeat,) = apply(state, data, session=SESSION)
    assert (repeat.error, repeat.revision) == (error, revision)
    assert repeat.value == (bytes(size) if not error else None)


def test_values_of_a_transaction_count_together() -> None:
    """The values that a transaction has read are kept up to 1 KiB in total."""
    state = State()
    apply(state, operation("put", b"a", 1, value=bytes(600)))
    steps = [pb.TxnOperation(key=b"a", get=pb.Get())] * 2
    data = operation("txn", sequence=3, then=steps)
    (first,) = apply(state, data, session=SESSION)
    (repeat,) = apply(state, data, session=SESSION)
    assert (first.error, repeat.error) == (0, Reason.PREVIOUS_NOT_KEPT)


def test_a_session_keeps_values_up_to_its_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond that bound repeats get PREVIOUS_NOT_KEPT."""
    monkeypatch.setattr(sessions, "REPEAT_SESSION_VALUE_BYTES_MAX", 1500)
    state = State()
    kept, gone = previous(state, 7, 1000), previous(state, 8, 1000)
    results = [apply(state, data, session=SESSION)[0].error for data in (kept, gone)]
    assert results == [0, Reason.PREVIOUS_NOT_KEPT]


def test_a_full_table_refuses_new_writes_but_answers_repeats(monkeypatch: pytest.MonkeyPatch) -> None:
    """New writes with a session are refused BUSY. Repeats and unary calls still work."""
    state = State()
    first = operation("increment", b"n", 1, **ADD)
    apply(state, first, session=SESSION)
    monkeypatch.setattr(limits, "REPEAT_TABLE_BYTES_MAX", state.stats()["session_bytes"])
    new, repeat = apply(state, operation("increment", b"n", 2, **ADD), first, session=SESSION)
    assert (new.error, new.retry_after_ms > 0, repeat.number) == (Reason.BUSY, True, 1)
    assert apply(state, operation("increment", b"n", **ADD))[0].error == 0


KEYED = sessions.IDEMPOTENT + b"somebody"


def at_level(level: int) -> State:
    state = State()
    state.apply(encode_level(STAMP, level))
    return state


def attempt(state: State, after_ms: int, sequence: int = 7, kind: str = "increment", **fields):
    while (due_ms := state.next_expiry()) and due_ms < STAMP + after_ms:  # as a leader does
        apply(state, stamp=due_ms)
    data = operation(kind, b"n", sequence, STAMP + after_ms + 1000, **(fields or ADD))
    return apply(state, data, session=KEYED, stamp=STAMP + after_ms)[0]


def test_the_record_of_an_idempotency_key_outlives_its_attempts() -> None:
    """Each has its own not_after. The record survives a snapshot, and is dropped in the end."""
    state = at_level(5)
    assert [attempt(state, ms).number for ms in (0, 500, 30_000)] == [1, 1, 1]
    state = copy_of(state)
    assert attempt(state, 100_000, by=2).error == Reason.SEQUENCE_REUSED
    assert attempt(state, 105_000).number == 1
    assert attempt(state, 105_250, sequence=8).number == 2
    assert state.stats()["session_records"] == 1


@pytest.mark.parametrize("event", ["restart", "merge"])
def test_a_jump_of_the_clocks_ends_no_idempotency_key(event) -> None:
    """No replica needs to have seen it. In a merge it comes between the two seals."""
    state, hour_ms = at_level(5), 3_600_000
    attempt(state, 0)
    if event == "restart":
        apply(state := copy_of(state), stamp=STAMP + hour_ms)
    else:
        apply(other := at_level(5), stamp=STAMP + hour_ms)
        state._space, state._sessions = handover.joined(
            [state._space, other._space], [state._sessions, other._sessions], [0, 0], [1, 2], state.policy
        )
    assert [attempt(state, hour_ms + ms).number for ms in (0, 105_000, 105_001)] == [1, 1, 2]


def test_plain_puts_with_idempotency_keys_are_recognised_alone_and_together() -> None:
    """Followers decode a run of them as columns."""
    state = at_level(5)
    apply(state, *(operation("put", b"n", n, value=b"v") for n in range(1, 41)), session=KEYED)
    assert attempt(state, 70_000, 7, "put", value=b"v").revision == 7
    assert attempt(state, 70_000, 7, "put", value=b"v", ttl_ms=50).error == Reason.SEQUENCE_REUSED


@pytest.mark.slow
def test_repeats_get_their_values_however_much_their_user_has_written() -> None:
    """No mark frees these records, so the limit of a session's values would soon be reached."""
    state, swap = at_level(5), {"value": b"v" * 1000, "return_previous": True}
    for sequence in range(1, 1101):
        attempt(state, 0, sequence, "put", **swap)
    assert attempt(copy_of(state), 0, 1100, "put", **swap).value == swap["value"]


def test_a_restored_replica_drops_idempotency_keys_when_the_others_do() -> None:
    """They are dropped together, several times a second. Their number decides about BUSY."""
    state, restored = at_level(5), at_level(5)
    for sequence, after_ms in enumerate((*range(0, 700, 70), *range(105_000, 106_050, 70)), 1):
        restored = copy_of(restored)
        assert attempt(state, after_ms, sequence) == attempt(restored, after_ms, sequence)
        assert state.digest() == restored.digest()
    assert state.stats()["session_records"] == 15


def test_idempotency_keys_leave_room_for_request_ids(monkeypatch) -> None:
    """Repeats are still answered, and there is room again when the records have expired."""
    monkeypatch.setattr(limits, "IDEMPOTENCY_TABLE_BYTES_MAX", 512 + 2 * 192)
    state = at_level(5)
    assert [attempt(state, 0, n).error for n in (1, 2, 3, 1)] == [0, 0, Reason.BUSY, 0]
    assert apply(state, operation("increment", b"n", **ADD), session=SESSION)[0].number == 3
    assert attempt(state, 105_001, 3).number == 4


@pytest.mark.parametrize("ttl_ms", [0, 5000])
@pytest.mark.parametrize("first_level", [4, 5])
def test_a_row_is_repeated_only_with_its_time_to_live(ttl_ms, first_level) -> None:
    """As a row or as a put. A record from before the upgrade still recognises its repeat."""

    def row(ttl_ms):
        many = pb.PutMany(keys=[b"k"], values=[b"v"], sequences=[1], not_after_ms=[STAMP + 60_000])
        many.ttl_ms.extend([ttl_ms] if ttl_ms else [])
        data = pb.Operation(sequence=1, put_many=many).SerializeToString()
        return apply(state, data, session=SESSION)[0].many.revisions[0]

    def put(**fields):
        return apply(state, operation("put", b"k", value=b"v", **fields), session=SESSION)[0].revision

    state = at_level(first_level)
    row(ttl_ms)
    state.apply(encode_level(STAMP, 5))
    assert [row(ttl_ms), put(ttl_ms=ttl_ms), state.revision] == [1, 1, 1]
    if first_level == 5:
        assert [row(9000), put(ttl_ms=9000), put(ttl_ms=ttl_ms, if_absent=True)] == [0, 0, 0]
