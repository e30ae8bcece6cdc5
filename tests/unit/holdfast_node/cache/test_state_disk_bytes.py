"""A node reserves the room for a snapshot by the figures of the state."""

from __future__ import annotations

import pytest
from holdfast_node.cache.state import State

from tests.entries import SESSION, STAMP, apply, copy_of, operation


def snapshot_bytes(state: State) -> int:
    image = state.freeze()
    size = sum(map(len, image.chunks()))
    image.release()
    return size


@pytest.mark.slow
@pytest.mark.parametrize("keys", [1, 1000])
@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("put", {}),
        ("put", {"value": bytes(200), "ttl_ms": 10**9}),
        ("increment", {"by": -(1 << 50)}),
        ("txn", {"then": [{"key": b"n", "increment": {"by": 1}}] + [{"key": b"n", "get": {}}] * 20}),
    ],
)
def test_a_snapshot_is_no_larger_than_the_state_says(kind: str, fields: dict[str, object], keys: int) -> None:
    """With its history, and with the records of writes that the client has not confirmed."""
    state = State()
    for number in range(1000):
        key = b"" if kind == "txn" else b"%d" % (number % keys)
        (result,) = apply(state, operation(kind, key, number + 1, **fields), session=SESSION)
        assert not result.error

    assert snapshot_bytes(state) <= state.sizes.disk_bytes + state.sizes.history_disk_bytes


@pytest.mark.parametrize("end", [{"session": SESSION, "below": 2}, {"stamp": STAMP + 10**6}])
def test_the_record_of_a_transaction_counts_until_it_is_dropped(end: dict[str, object]) -> None:
    """Whether it is confirmed or expires. A restored state says the same."""
    state = State()
    apply(state, operation("txn", then=[{"key": b"k", "put": {}}] * 3), session=SESSION)
    before = state.sizes.disk_bytes
    assert copy_of(state).sizes.disk_bytes == before

    apply(state, operation("put", b"k", 2), **end)

    assert copy_of(state).sizes.disk_bytes == state.sizes.disk_bytes < before
