"""Converts errors to gRPC status codes and trailing metadata.

A generic gRPC client may retry UNAVAILABLE by itself. So a write with an unknown outcome never ends with that
status; it could take effect twice. The full error is in the trailing metadata: as google.rpc.Status for any
client (grpc-status-details-bin), and as holdfast.v1.Error for the SDK (holdfast-error-bin).

Invariant: the trailers of a call stay below 8 KiB, the default limit of gRPC clients. Above it a client
gets neither reason nor outcome. So long messages are cut, and map entries are included only while they fit.
The error says so.
"""

from __future__ import annotations

from google.protobuf.any_pb2 import Any as AnyMessage
from holdfast._shared import retry
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node.requests import messages
from holdfast_node.requests.call import PUSHBACK_KEY, Code, StatusError, Trailers
from holdfast_node.v1 import frame_pb2 as private

ERROR_KEY = "holdfast-error-bin"
RETRY_KEY = "holdfast-retry-after-ms"  # as text, for clients that decode no error
SEQUENCE_KEY = "holdfast-sequence"  # as text, after the late report of a device
DETAILS_KEY = "grpc-status-details-bin"
ERROR_TYPE_URL = "type.googleapis.com/holdfast.v1.Error"

# The message is sent four times; once percent-encoded, where a byte can take three characters. Base64 makes
# binary trailers a third larger. holdfast-error-bin has room for the largest map entry (two keys of 1 KiB).
MESSAGE_BYTES_MAX = 400
ERROR_BYTES_MAX = 2900
DETAIL_BYTES_MAX = 900

_RETRIED = (Code.UNAVAILABLE, Code.ABORTED, Code.UNKNOWN, Code.RESOURCE_EXHAUSTED)  # by service_config.json
_CODES: dict[Reason, Code] = {
    Reason.INVALID: Code.INVALID_ARGUMENT,
    Reason.NOT_LEADER: Code.UNAVAILABLE,
    Reason.WRONG_SHARD: Code.UNAVAILABLE,
    Reason.BUSY: Code.RESOURCE_EXHAUSTED,
    Reason.LAGGING: Code.UNAVAILABLE,
    Reason.NO_QUORUM: Code.UNAVAILABLE,
    Reason.CONDITION_FAILED: Code.FAILED_PRECONDITION,
    Reason.UNKNOWN_NAMESPACE: Code.NOT_FOUND,
    Reason.TOO_LATE: Code.DEADLINE_EXCEEDED,
    Reason.SEQUENCE_REUSED: Code.INVALID_ARGUMENT,
    Reason.PREVIOUS_NOT_KEPT: Code.FAILED_PRECONDITION,
    Reason.OUT_OF_SPACE: Code.RESOURCE_EXHAUSTED,
    Reason.DISK_FULL: Code.RESOURCE_EXHAUSTED,
    Reason.DEADLINE: Code.DEADLINE_EXCEEDED,
    Reason.STOPPED: Code.UNAVAILABLE,
    Reason.CROSS_SHARD: Code.INVALID_ARGUMENT,
    Reason.BAD_TOKEN: Code.INVALID_ARGUMENT,
    Reason.WRONG_TYPE: Code.FAILED_PRECONDITION,
    Reason.TOO_MANY_KEYS: Code.FAILED_PRECONDITION,
    Reason.COMPACTED: Code.OUT_OF_RANGE,
    Reason.UNKNOWN_CONSUMER: Code.NOT_FOUND,
    Reason.NOT_STORED: Code.FAILED_PRECONDITION,
    Reason.READ_ONLY: Code.FAILED_PRECONDITION,
    Reason.INTERNAL: Code.INTERNAL,
    Reason.LEADERSHIP_LOST: Code.ABORTED,
    Reason.UNAUTHENTICATED: Code.UNAUTHENTICATED,
    Reason.PERMISSION_DENIED: Code.PERMISSION_DENIED,
}


def code_of(exc: HoldfastError) -> Code:
    """Returns the gRPC status code for an error."""
    code = _CODES[exc.reason]
    if exc.outcome is Outcome.UNKNOWN and code is Code.UNAVAILABLE:
        return Code.UNKNOWN
    return code


def status_of(exc: HoldfastError, code: Code | None = None, *, may_repeat: bool = True) -> StatusError:
    """Returns the status that ends a call with this error.

    `code` overrides the error's own status code. If `may_repeat` is False, the status tells retry policies
    not to send the call again.
    """
    status, message = code or code_of(exc), _cut(str(exc))
    trailers = _trailers(exc, status, message)
    may_repeat = may_repeat and not retry.is_unstored(exc)  # its value would be just as old later
    if status in _RETRIED and not (may_repeat and (exc.retry_after_ms or retry.is_transient(exc.reason))):
        trailers += ((PUSHBACK_KEY, "-1"),)
    elif exc.retry_after_ms:
        trailers += ((PUSHBACK_KEY, str(exc.retry_after_ms)),)
    return StatusError(status, message, trailers, exc.reason)


def unimplemented(path: str) -> StatusError:
    """Returns the status for a call to a method that the port does not have."""
    name = path.removeprefix("/holdfast.v1.")[:200]
    message = (
        f"holdfast.v1 has no method {name} on this port; server reflection lists the methods of the main port"
    )
    return status_of(error(Reason.INVALID, message, field="method"), Code.UNIMPLEMENTED)


def _trailers(exc: HoldfastError, code: int, message: str) -> Trailers:
    """Encodes the full error as trailing metadata, with as many map entries as fit."""
    detail = AnyMessage(type_url=ERROR_TYPE_URL, value=encode_within(exc, DETAIL_BYTES_MAX))
    details = private.RpcStatus(code=code, message=message, details=[detail])
    is_late = exc.field == "sequence" and exc.reason is Reason.CONDITION_FAILED
    return (
        (ERROR_KEY, encode_within(exc, ERROR_BYTES_MAX)),
        (DETAILS_KEY, details.SerializeToString()),
        *([(RETRY_KEY, str(exc.retry_after_ms))] if exc.retry_after_ms else ()),
        *([(SEQUENCE_KEY, str(exc.revision))] if is_late else ()),
    )


def encode_within(exc: HoldfastError, bytes_max: int) -> bytes:
    """Encodes the error with as many map entries as fit into `bytes_max`."""
    message = messages.error_message(exc)
    message.message, message.field = _cut(message.message), _cut(message.field)
    message.text_truncated = any(map(_is_cut, (message.message, message.field)))
    free_bytes = bytes_max - message.ByteSize()
    if free_bytes < 0:
        entries = list(message.shards)
        del message.shards[:]
        message.shards_omitted += len(entries)
        free_bytes = bytes_max - message.ByteSize()
        for entry in entries:
            free_bytes -= entry.ByteSize() + 4  # its tag and length
            if free_bytes < 0:
                break
            message.shards.append(entry)
            message.shards_omitted -= 1
    return message.SerializeToString()


def _is_cut(text: str) -> bool:
    """Returns whether `_cut` has shortened the text, here or on the node that the error came from."""
    return text.endswith("...") and len(text.encode()) >= MESSAGE_BYTES_MAX - 3  # a character may be dropped


def _cut(text: str) -> str:
    """Truncates text that is too long for a trailer."""
    data = text.encode(errors="replace")
    if len(data) <= MESSAGE_BYTES_MAX:
        return data.decode()
    return data[: MESSAGE_BYTES_MAX - 3].decode(errors="ignore") + "..."
