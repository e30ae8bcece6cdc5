"""Operations as the decoder makes them."""

from __future__ import annotations

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache import op
from holdfast_node.cache.encoding.operations import decode_operation


def test_a_take_is_a_read_of_its_own_kind():
    """What only queues read is in `feature`."""
    take = pb.Take(consumer=7, refused=True, copy_number=2, page_bytes=500)

    found = decode_operation(pb.Operation(sequence=1, take=take).SerializeToString())

    assert (found.kind, found.is_write, found.consumer) == (op.TAKE, False, 7)
    assert found.feature == op.Take(7, is_set_aside=True, copy_number=2, page_bytes=500)


def test_a_confirm_is_a_write_of_its_own_kind():
    """What only queues read is in `feature`."""
    confirm = pb.Confirm(consumer=7, revision=40, refusals=[{"key": b"k", "reason": "too long"}])

    found = decode_operation(pb.Operation(sequence=1, not_after_ms=5, confirm=confirm).SerializeToString())

    assert (found.kind, found.is_write, found.consumer) == (op.CONFIRM, True, 7)
    assert found.feature == op.Confirm(7, 40, refusals=((b"k", "too long"),))
