"""Takes a PutMany apart if its rows have different fates. A refusal would let later writes overtake them."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.op import PUT_MANY, Op
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.v1 import frame_pb2 as private


def take_apart(
    served: NodeContext, caller: Caller, frame: private.RawStreamRequest, ops: Sequence[object]
) -> bool:
    """Returns whether it has changed the frame, which must then be decoded again."""
    namespace, known, has_changed = frame.namespace or DEFAULT_NAMESPACE, served.routing.map, False
    for at, op in reversed(list(enumerate(ops))):
        if isinstance(op, Op) and op.kind == PUT_MANY and op.many:
            is_mixed = known.at(namespace, min(op.many.keys)) is not known.at(namespace, max(op.many.keys))
            if is_mixed or (
                served.gate.enabled and caller.lacks(namespace, op, served.key_offset(namespace))
            ):
                frame.operations[at : at + 1], has_changed = _rows(frame.operations[at]), True
    return has_changed


def _rows(data: bytes) -> list[bytes]:
    many = pb.Operation.FromString(data).put_many
    columns = {field.name: values for field, values in many.ListFields()}
    return [
        pb.Operation(
            sequence=sequence,
            put_many=pb.PutMany(**{name: values[at : at + 1] for name, values in columns.items()}),
        ).SerializeToString()
        for at, sequence in enumerate(many.sequences)
    ]
