"""Keys of a backup in the state machine."""

from __future__ import annotations

import pytest
from holdfast_node.cache.encoding.commands import RestoredKeys, encode_restored
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.state import State

from tests.entries import STAMP, copy_of, put

RECORDS = [pack_record(0, 7, deadline_ms, b"v") for deadline_ms in (0, 100, 130)]
KEYS = RestoredKeys([b"a", b"b", b"c"], RECORDS, stamp_ms=100, revision=900)


def test_keys_get_a_new_revision_and_the_time_they_had_left():
    """One that had expired stays away. A repeated entry changes nothing."""
    state = State()
    state.apply(encode_restored(STAMP, KEYS))
    digest = state.digest()
    state.apply(encode_restored(STAMP, KEYS))

    assert state.scan(limit=9, max_bytes=99).items == ((b"a", b"v", 900, 0), (b"c", b"v", 900, 30))
    assert state.next_deadline() == STAMP + 30
    assert copy_of(state).digest() == digest
    assert put(state, b"d").revision == 901


@pytest.mark.parametrize(
    "wrong",
    [
        {"places": [b"a"]},
        {"places": [b"", b"b", b"c"]},
        {"records": [b"x"] * 3},
        {"revision": 0},
        {"revision": 2**63},
    ],
)
def test_data_that_replicas_cannot_store_never_becomes_a_log_entry(wrong):
    """It would stop all of them."""
    with pytest.raises(ValueError, match=r"record|length|range"):
        encode_restored(STAMP, KEYS._replace(**wrong))
