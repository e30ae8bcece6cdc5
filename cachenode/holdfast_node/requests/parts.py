"""Divides a GetMany or PutMany that has been decoded, so that its parts need no decoding. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.op import GET_MANY, Columns, Op

_new = tuple.__new__  # the constructors cost three times as much


def divided(operation: pb.Operation, op: Op, ends: Iterable[int]) -> Iterator[tuple[bytes, Op]]:
    """The bytes of each part, and what the decoder would make of them. ends: of the parts, in rows.

    The parts of a GetMany count up from its sequence. That of a PutMany is the one of its first row.
    """
    return (_gets if op.kind == GET_MANY else _puts)(operation, op, ends)


def _gets(operation: pb.Operation, op: Op, ends: Iterable[int]) -> Iterator[tuple[bytes, Op]]:
    assert op.many is not None
    keys, places, shared, start = operation.get_many.keys[:], op.many.keys, op[1:-1], 0
    part = pb.Operation(get_many=pb.GetMany(get=operation.get_many.get))
    column = part.get_many.keys
    for sequence, end in enumerate(ends, op.sequence):
        part.sequence, column[:] = sequence, keys[start:end]
        many = _new(Columns, (places[start:end], (), (), (), (), ()))
        yield part.SerializeToString(), _new(Op, (sequence, *shared, many))
        start = end


def _puts(operation: pb.Operation, op: Op, ends: Iterable[int]) -> Iterator[tuple[bytes, Op]]:
    assert op.many is not None
    keys, shared, start = operation.put_many.keys[:], op[4:-1], 0
    for end in ends:
        many = _new(Columns, [column[start:end] for column in op.many])
        part = pb.Operation(sequence=many.sequences[0])
        columns = part.put_many
        columns.keys[:], columns.values[:] = keys[start:end], many.values
        columns.sequences[:], columns.not_after_ms[:] = many.sequences, many.not_afters
        if many.ttls:
            columns.ttl_ms[:] = many.ttls
        head = many.sequences[0], op.kind, op.key, max(many.not_afters)
        yield part.SerializeToString(), _new(Op, (*head, *shared, many))
        start = end
