"""Turns a unary write into an operation, and handles the retries that gRPC clients make with the same bytes.

Invariant: such a retry is served only if it cannot count twice. Any other write tells the policy not to
retry, so that its caller sees the first error.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.cache_pb2 import Operation

from holdfast_node.requests import messages
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.methods import Done
from holdfast_node.requests.request import RequestSpec
from holdfast_node.rpc import errors
from holdfast_node.rpc.cache.idempotency import with_idempotency_key

ASSUMED_WAIT_MS: Final = 45_000
"""The assumed age of a retry's first attempt, which the retry does not state.

The policy in service_config.json gives up after 10 s.
"""
_FIELDS: Final = {
    each.message_type.full_name: each.name for each in Operation.DESCRIPTOR.fields if each.message_type
}


def operation_of(request: Any) -> Operation:
    """Returns the operation that carries a device's request."""
    return Operation(**{_FIELDS[request.DESCRIPTOR.full_name]: request})


def lacking_field(request: Any) -> str:
    """Returns the field that the request would need to be safe to retry, or '' if it is safe."""
    match request:
        case pb.DevicesDeleteRequest():
            if request.created_ms:
                return ""
            return "created_ms"
        case pb.DevicesSyncRequest():
            is_harmless = not request.reported
        case pb.DevicesUpdateRequest():
            is_harmless = request.HasField("connection")  # Connection notes are numbered.
        case _:
            is_harmless = request.dry_run
    if is_harmless or request.request_id:
        return ""
    return "request_id"


def spec_of(request: Any, call: Call) -> RequestSpec:
    """Returns the operation for a unary write, under the call's idempotency key if it has one.

    A Sync uses the key as its request id, because a fleet would exceed the rate at which shards record keys.
    """
    key = call.idempotency_key
    if not key:
        return RequestSpec(request.namespace, operation_of(request))
    # Any attempt may be a retry that has overtaken the first, so it is recorded like one.
    if isinstance(request, pb.DevicesUpdateRequest | pb.DevicesSyncRequest):
        request.first_attempt = False
    elif isinstance(request, pb.DevicesImportRequest):
        request.waited_ms = max(request.waited_ms, 1)
    if not isinstance(request, pb.DevicesSyncRequest):
        spec = RequestSpec(request.namespace, operation_of(request))
        return with_idempotency_key(spec, call, request.device.encode())
    if not request.request_id:
        request.request_id = hashlib.blake2s(key.encode(), digest_size=8).hexdigest()
        if call.is_repeated:
            request.waited_ms = ASSUMED_WAIT_MS
    return RequestSpec(request.namespace, operation_of(request))


def accept(request: Any) -> None:
    """Sets `waited_ms` on an automatic gRPC retry, so that it is handled like an explicit one.

    Raises INVALID if the request is not safe to retry.
    """
    field = lacking_field(request)
    if field:
        why = (
            "the gRPC client is retrying this write automatically, and an earlier attempt may have taken"
            " effect"
        )
        raise messages.invalid(field, f"is needed: {why}").under(Outcome.UNKNOWN)
    if isinstance(request, pb.DevicesUpdateRequest | pb.DevicesSyncRequest) and request.request_id:
        request.waited_ms = max(request.waited_ms, ASSUMED_WAIT_MS)
        request.first_attempt = False


def status_of(request: Any, call: Call, error: HoldfastError) -> StatusError:
    """Returns the gRPC status of a failed write. Its outcome covers the policy's earlier attempts too."""
    code = errors.code_of(error)
    if call.is_repeated and error.reason is not Reason.INVALID:
        error = error.under(Outcome.UNKNOWN)
    return errors.status_of(error, code, may_repeat=bool(call.idempotency_key) or not lacking_field(request))


def finish(request: Any, call: Call, done: Done, outcome: bytes | Exception) -> None:
    """Passes a write's outcome to `done`, after converting a HoldfastError to its status."""
    if isinstance(outcome, HoldfastError):
        done(status_of(request, call, outcome))
    else:
        done(outcome)
