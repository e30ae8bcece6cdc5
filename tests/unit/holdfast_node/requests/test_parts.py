"""holdfast_node.requests.parts: a part is what the decoder would make of its bytes."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.requests.parts import divided

KEYS = [b"a", b"b/1", b"b/2", b"c"]


@pytest.mark.parametrize("units", [None, Units(hashed=True)])
@pytest.mark.parametrize(
    ("kind", "sequences"),
    [
        ({"get_many": {"keys": KEYS}}, [7, 8, 9]),
        ({"get_many": {"keys": KEYS, "get": {"level": "LEVEL_BOUNDED", "bound_ms": 5}}}, [7, 8, 9]),
    ],
)
def test_the_bytes_of_a_part_decode_to_its_operation(kind: Any, sequences: list[int], units: Any) -> None:
    """This node reads by the operation, and another one by the bytes."""
    whole = pb.Operation(sequence=7, **kind)
    op = decode_operation(whole.SerializeToString(), units)

    data, ops = zip(*divided(whole, op, (1, 3, 4)), strict=True)

    assert [decode_operation(each, units) for each in data] == [*ops]
    assert [each.sequence for each in ops] == sequences
    assert [[value for each in ops for value in each.many[at]] for at in range(6)] == [*map(list, op.many)]
