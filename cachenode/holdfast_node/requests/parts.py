"""Divides a GetMany that has been decoded, so that its parts need no decoding. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.op import Columns, Op

_new = tuple.__new__  # the constructors cost three times as much


def divided(operation: pb.Operation, op: Op, ends: Iterable[int]) -> Iterator[tuple[bytes, Op]]:
    """The bytes of each part, and what the decoder would make of them. ends: of the parts, in rows.

    The sequences of the parts count up from that of the whole.
    """
    assert op.many is not None
    keys, places, shared, start = operation.get_many.keys[:], op.many.keys, op[1:-1], 0
    part = pb.Operation(get_many=pb.GetMany(get=operation.get_many.get))
    column = part.get_many.keys
    for sequence, end in enumerate(ends, op.sequence):
        part.sequence, column[:] = sequence, keys[start:end]
        many = _new(Columns, (places[start:end], (), (), (), (), ()))
        yield part.SerializeToString(), _new(Op, (sequence, *shared, many))
        start = end
