"""What a node makes of an operation before it forwards it."""

from __future__ import annotations

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.rpc.cache.frame_operations import parsed


def test_the_keys_of_a_transaction_beyond_the_limits_are_not_collected():
    operation = pb.Operation(txn={"compares": [{"key": b"%d" % number} for number in range(300)]})

    assert not parsed(operation, has_session=False).keys
