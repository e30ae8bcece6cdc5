"""What a node makes of an operation before it forwards it."""

from __future__ import annotations

import pytest
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.rpc.cache.frame_operations import parsed


@pytest.mark.parametrize("kind", ["get", "scan"])
@pytest.mark.parametrize(("has_token", "level"), [(False, Level.LINEARIZABLE), (True, Level.SESSION)])
def test_a_session_read_without_a_token_is_forwarded_as_linearizable(kind, has_token, level):
    """A replica of release 0.4.0 would serve it from any state."""
    operation = pb.Operation(sequence=1, **{kind: {"level": Level.SESSION}})

    found = parsed(operation, has_session=True, has_token=has_token)

    assert (getattr(found.operation, kind).level, found.is_changed) == (level, not has_token)


def test_the_keys_of_a_transaction_beyond_the_limits_are_not_collected():
    operation = pb.Operation(txn={"compares": [{"key": b"%d" % number} for number in range(300)]})

    assert not parsed(operation, has_session=False, has_token=False).keys
