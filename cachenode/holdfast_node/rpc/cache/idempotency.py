"""Turns an idempotency key into the request id of a write.

The session is derived from the caller's identity, so no user can get another's response. The sequence is
derived from the idempotency key and the key that is written. The record of the write is therefore always in
the shard of that key, however shards are split.

See docs/internals/state-machine.md#idempotency-keys.
"""

from __future__ import annotations

from functools import lru_cache, partial
from hashlib import blake2b
from typing import Final

from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.requests.call import IDEMPOTENCY_KEY, Call
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.request import RequestSpec

_ATTEMPT_S_MAX: Final = limits.IDEMPOTENCY_ATTEMPT_MS_MAX / 1000
_hasher = partial(blake2b, digest_size=8)


def with_idempotency_key(request: RequestSpec, call: Call, key: bytes = b"") -> RequestSpec:
    """Derives the write's request id from the call's idempotency key, and shortens the deadline.

    `key` is needed for the write of a device. Raises HoldfastError if the write already has a request id.
    """
    if request.session:
        raise invalid(IDEMPOTENCY_KEY, "excludes a request id: send one of them")
    request.operation.sequence = _begin(call, key or request.operation.key or _first_key(request.operation))
    request.session = _session_of(call.caller.name, call.caller.device)
    return request


def _begin(call: Call, written_key: bytes) -> int:
    """Shortens the deadline of a call with an idempotency key. Returns the sequence of its write."""
    metadata = call.metadata
    assert metadata is not None, "it has the key"
    assert metadata.idempotency_key is not None, "it has the key"
    if call.deadline > metadata.arrived + _ATTEMPT_S_MAX:  # noqa: PLR1730 - min() costs more
        call.deadline = metadata.arrived + _ATTEMPT_S_MAX
    scope = metadata.idempotency_key.encode() + b"\0" + written_key
    return int.from_bytes(_hasher(scope).digest()) >> 1 or 1


@lru_cache(maxsize=256)
def _session_of(user: str, device: str) -> bytes:
    """Returns the session that all of a caller's writes with idempotency keys share."""
    return IDEMPOTENT + _hasher(f"{user}/{device}".encode()).digest()


def _first_key(operation: pb.Operation) -> bytes:
    """Returns the lowest key that a transaction writes, or the prefix or start of a deleted range."""
    if operation.HasField("txn"):
        steps = (*operation.txn.then, *operation.txn.otherwise)
        return min((step.key for step in steps if not step.HasField("get")), default=b"")
    return operation.delete.range.prefix or operation.delete.range.start
