"""Defines `TransportError` for failed gRPC calls, and converts it to the error that the caller sees.

Invariant: `was_sent` is false only if the peer cannot have acted on the request. In doubt it is true.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Self

from google.protobuf.message import DecodeError
from grpc import StatusCode, aio

from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import types_pb2

_REFUSING_STATUSES: Final = {
    StatusCode.INVALID_ARGUMENT: Reason.INVALID,
    StatusCode.NOT_FOUND: Reason.INVALID,
    StatusCode.ALREADY_EXISTS: Reason.INVALID,
    StatusCode.FAILED_PRECONDITION: Reason.INVALID,
    StatusCode.OUT_OF_RANGE: Reason.INVALID,
    StatusCode.PERMISSION_DENIED: Reason.PERMISSION_DENIED,
    StatusCode.UNAUTHENTICATED: Reason.UNAUTHENTICATED,
}


class TransportError(Exception):
    """A call has ended with a status other than OK. `error_of` converts it before it reaches a user.

    Attributes:
        details: A message for people. Peers and libraries word it as they like, so no decision may depend on
            it.
        trailers: The binary trailers of the response.
        cause: The exception that prevented or ended the connection, if there is one.
        was_sent: Whether the peer may have acted on the request.
    """

    def __init__(
        self,
        status: StatusCode,
        details: str,
        *,
        trailers: Mapping[str, bytes] | None = None,
        cause: BaseException | None = None,
        was_sent: bool = True,
    ) -> None:
        super().__init__(f"{status.name}: {details}")
        self.status = status
        self.details = details
        self.trailers = trailers or {}
        self.cause = cause
        self.was_sent = was_sent

    @classmethod
    def from_grpcio(cls, failure: aio.AioRpcError) -> Self:
        """Converts a grpcio error. The call counts as sent, because grpcio does not say whether it was."""
        metadata: Any = failure.trailing_metadata() or ()
        trailers = {name: value for name, value in metadata if isinstance(value, bytes)}
        return cls(failure.code(), failure.details() or "", trailers=trailers, cause=failure)

    def unsent(self) -> Self:
        """Returns a copy of this error with `was_sent` false, for a call that was still queued."""
        return type(self)(self.status, self.details, trailers=self.trailers, cause=self.cause, was_sent=False)

    @property
    def lacks_method(self) -> bool:
        """Whether the peer does not know the method. Another node may."""
        return self.status is StatusCode.UNIMPLEMENTED

    @property
    def node_error(self) -> HoldfastError | None:
        """The error that a node has attached, or None if there is no readable one."""
        try:
            return wire.failure(types_pb2.Error.FromString(self.trailers[wire.ERROR_METADATA]))
        except KeyError, DecodeError, ValueError:
            return None

    def proxy_denial(self, address: str, *, is_write: bool = False) -> HoldfastError | None:
        """Returns an error if access was denied without a node's error, as by a proxy's 401 or 403.

        A proxy may also end a call that it has passed on, so a write stays in doubt.
        """
        is_denied = self.status in (StatusCode.UNAUTHENTICATED, StatusCode.PERMISSION_DENIED)
        if not is_denied or self.node_error is not None:
            return None
        message = f"a proxy at {address} denies access ({self.details}): check its rules and your credentials"
        outcome = Outcome.UNKNOWN if is_write else Outcome.REFUSED
        return error(_REFUSING_STATUSES[self.status], message, outcome=outcome)


def error_of(
    failure: TransportError,
    address: str,
    *,
    is_write: bool,
    if_lost: Reason = Reason.STOPPED,
    trusts_status: bool = False,
) -> HoldfastError:
    """Converts a transport failure to the error that the caller should see.

    That is the node's own error if it sent one. Otherwise, a write that was sent has an unknown outcome.

    Args:
        failure: The failure of one attempt.
        address: The node that was called.
        is_write: Whether the call can have an effect.
        if_lost: The reason to report for a write whose response was lost before its deadline.
        trusts_status: Whether a status such as INVALID_ARGUMENT counts as a refusal even without a node's
            error.
    """
    if failure.lacks_method:
        message = f"{address} runs an earlier release, which lacks this method: upgrade the cluster"
        return error(Reason.INVALID, message, field="method")
    if (attached := failure.node_error) is not None:
        return attached
    if trusts_status and failure.status in _REFUSING_STATUSES:
        return error(_REFUSING_STATUSES[failure.status], f"{address}: {failure}")
    message = f"{address} did not answer: {failure}"
    outcome = Outcome.UNKNOWN if is_write and failure.was_sent else Outcome.REFUSED
    if failure.status is StatusCode.DEADLINE_EXCEEDED:
        return error(Reason.DEADLINE, message, outcome=outcome)
    return error(if_lost if outcome is Outcome.UNKNOWN else Reason.STOPPED, message, outcome=outcome)


def describe(exc: BaseException) -> str:
    """Returns a short description of the exception that ended a call or a connection."""
    if isinstance(exc, TransportError):
        return str(exc)
    return f"{type(exc).__name__}: {exc}" if str(exc) else type(exc).__name__
