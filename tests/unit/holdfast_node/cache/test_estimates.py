"""The estimated size of a write's answer equals the real one on the same state."""

from __future__ import annotations

import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.estimates import returns_values
from holdfast_node.cache.sessions import value_bytes

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1

GET = pb.Get()
STEPS = pb.TxnOperation


def write(**fields: object) -> pb.Operation:
    return pb.Operation(sequence=5, not_after_ms=WALL_MS + 10_000, **fields)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("operation", "size"),
    [
        (write(key=b"a", put=pb.Put(value=b"x")), 0),
        (write(key=b"a", put=pb.Put(value=b"x", return_previous=True)), 100),
        (write(key=b"none", put=pb.Put(value=b"x", return_previous=True)), 0),
        (write(key=b"b", delete=pb.Delete(return_previous=True)), 30),
        (write(txn=pb.Txn(then=[STEPS(key=b"a", get=GET)] * 3)), 300),
        (
            write(
                txn=pb.Txn(
                    compares=[pb.Compare(key=b"a", exists=False)],
                    then=[STEPS(key=b"a", get=GET)],
                    otherwise=[
                        STEPS(key=b"b", put=pb.Put(value=b"1234567", return_previous=True)),
                        STEPS(key=b"b", get=GET),
                        STEPS(key=b"b", delete=pb.Delete()),
                        STEPS(key=b"b", get=GET),
                    ],
                )
            ),
            37,
        ),
    ],
)
def test_the_size_is_that_of_the_answer(operation: pb.Operation, size: int) -> None:
    """Each step sees the keys as the earlier steps leave them, in the list that the compares choose."""
    replica = Replica1()
    replica.put(b"a", b"x" * 100)
    replica.put(b"b", b"x" * 30)
    op = decode_operation(operation.SerializeToString())

    assert replica.shard.state.answer_bytes(op) == size
    told = replica.write(operation)
    replica.turn()
    replica.group.committed()
    [((result,), _)] = told
    assert value_bytes(result) == size
    assert returns_values(op) or not size
