"""The index of deadlines, and the entries that expire keys."""

from __future__ import annotations

import pytest
from holdfast.types import EventKind
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.state import State

from tests.entries import STAMP, keys_of, put


@pytest.mark.slow
def test_the_index_stays_small_however_often_one_key_is_written() -> None:
    """Changing the deadline of one key a thousand times leaves no stale entries behind."""
    pages = Pages()
    for i in range(20_000, 0, -1):
        pages.set(b"k", pack_record(0, 1, i, b""))
    assert len(pages.deadlines._marks) < 2000
    assert list(pages.deadlines.due_keys(10**6, 1)) == [b"k"]


def test_an_expire_entry_is_one_revision_earliest_first() -> None:
    """Due keys are removed in one revision, with one EXPIRED event each, earliest deadline first."""
    state = State()
    put(state, b"a", ttl_ms=60)
    put(state, b"b", ttl_ms=50)
    put(state, b"c", ttl_ms=70)
    state.apply(commands.encode_expire(STAMP + 60))
    events = [(event.kind, event.key, event.revision) for event in state.events_after(3)]
    assert events == [(EventKind.EXPIRED, b"b", 4), (EventKind.EXPIRED, b"a", 4)]
    assert keys_of(state) == [b"c"]
    assert state.next_deadline() == STAMP + 70
    assert state.stats()["expired_total"] == 2


def test_an_expire_entry_removes_at_most_keys_max() -> None:
    """Mass expiry takes many bounded entries."""
    state = State()
    for i in range(5):
        put(state, b"k%d" % i, ttl_ms=50)
    state.apply(commands.encode_expire(STAMP + 50, 2))
    assert keys_of(state) == [b"k2", b"k3", b"k4"]


def test_an_expire_entry_with_nothing_due_takes_no_revision() -> None:
    """It changes only the stamp."""
    state = State()
    put(state, b"a", ttl_ms=50)
    state.apply(commands.encode_expire(STAMP + 49))
    assert (state.revision, state.key_count, state.stamp_ms) == (1, 1, STAMP + 49)


def test_deadlines_follow_their_keys() -> None:
    """Overwriting, touching and deleting a key leave no stale deadline."""
    state = State()
    put(state, b"a", ttl_ms=50)
    put(state, b"a", ttl_ms=500)
    assert state.next_deadline() == STAMP + 500
    assert state.stats()["deadlines"] == 1
    put(state, b"a")
    assert state.stats()["deadlines"] == 0
