"""Handles writes that a gRPC client's retry policy resends automatically, with the same bytes.

Invariant: such a retry is served only if it cannot count twice. Any other write tells the policy not to
retry, so that its caller sees the first error.
"""

from __future__ import annotations

from typing import Any, Final

from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast.v1 import devices_pb2 as pb

from holdfast_node.requests import messages
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.methods import Done
from holdfast_node.rpc import errors

ASSUMED_WAIT_MS: Final = 45_000
"""The assumed age of a retry's first attempt, which the retry does not state.

The policy in service_config.json gives up after 10 s.
"""


def lacking_field(request: Any) -> str:
    """Returns the field that the request would need to be safe to retry, or '' if it is safe."""
    match request:
        case pb.DevicesDeleteRequest():
            return "" if request.created_ms else "created_ms"
        case pb.DevicesSyncRequest():
            is_harmless = not request.reported
        case pb.DevicesUpdateRequest():
            is_harmless = request.HasField("connection")  # Connection notes are numbered.
        case _:
            is_harmless = request.dry_run
    return "" if is_harmless or request.request_id else "request_id"


def accept(request: Any) -> None:
    """Sets `waited_ms` on an automatic gRPC retry, so that it is handled like an explicit one.

    Raises INVALID if the request is not safe to retry.
    """
    if field := lacking_field(request):
        why = (
            "the gRPC client is retrying this write automatically, and an earlier attempt may have taken"
            " effect"
        )
        raise messages.invalid(field, f"is needed: {why}").under(Outcome.UNKNOWN)
    if isinstance(request, pb.DevicesUpdateRequest | pb.DevicesSyncRequest) and request.request_id:
        request.waited_ms, request.first_attempt = max(request.waited_ms, ASSUMED_WAIT_MS), False


def status_of(request: Any, call: Call, error: HoldfastError) -> StatusError:
    """Returns the gRPC status of a failed write. Its outcome covers the policy's earlier attempts too."""
    code = errors.code_of(error)
    if call.is_repeated and error.reason is not Reason.INVALID:
        error = error.under(Outcome.UNKNOWN)
    return errors.status_of(error, code, may_repeat=not lacking_field(request))


def finish(request: Any, call: Call, done: Done, outcome: bytes | Exception) -> None:
    """Passes a write's outcome to `done`, after converting a HoldfastError to its status."""
    done(status_of(request, call, outcome) if isinstance(outcome, HoldfastError) else outcome)
