"""Turns failed calls of a `Connection` into errors.

Nodes attach their own error to a failed call (metadata `holdfast-error-bin`). The errors here are for calls
that have none.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from grpc import StatusCode, aio

from holdfast._shared import retry
from holdfast._shared.network.channels import refusal_of
from holdfast.errors import (
    HoldfastError,
    InvalidError,
    Reason,
    RefusedError,
    TlsError,
    UnavailableError,
    error,
)
from holdfast.types import Outcome

TLS_FAILED: Final = "cannot be connected to: "

# Status codes that prove that a change was not applied.
_REFUSALS: Final = {
    StatusCode.INVALID_ARGUMENT: Reason.INVALID,
    StatusCode.NOT_FOUND: Reason.INVALID,
    StatusCode.ALREADY_EXISTS: Reason.INVALID,
    StatusCode.FAILED_PRECONDITION: Reason.INVALID,
    StatusCode.OUT_OF_RANGE: Reason.INVALID,
    StatusCode.PERMISSION_DENIED: Reason.PERMISSION_DENIED,
    StatusCode.UNAUTHENTICATED: Reason.UNAUTHENTICATED,
}


class UnansweredError(RefusedError):
    """No node has considered the request, so the cluster has neither applied nor refused it."""

    why = ""
    """What was wrong with the first node, to follow its name in a sentence."""


class UnreachableError(UnansweredError, UnavailableError):
    """No endpoint answers."""


class HandshakeError(UnansweredError, TlsError):
    """TLS prevents a connection to every endpoint."""


class UnsupportedError(UnansweredError, InvalidError):
    """The endpoints that answer run a release that lacks the method."""


class Failures:
    """Why the endpoints did not answer one request."""

    def __init__(self) -> None:
        self._refused: HoldfastError | None = None
        self.too_old: list[str] = []
        self.unreachable: dict[str, str] = {}  # address -> why

    def add_of_query(self, address: str, failure: aio.AioRpcError, why: str) -> None:
        """Notes a failed query. Raises HoldfastError if other endpoints would refuse it too."""
        if failure.code() is StatusCode.UNIMPLEMENTED:
            self.too_old.append(address)
        elif (refusal := refusal_of(failure)) is not None:
            if refusal.leader or not retry.may_pass(refusal.reason):
                raise refusal from None
            self._refused = retry.more_telling(self._refused, refusal)
        else:
            self.unreachable[address] = why

    def error(self, method: str) -> HoldfastError:
        """The error that helps most."""
        if self._refused is not None:
            return self._refused
        return _unsupported(method, self.too_old) if self.too_old else unreachable(self.unreachable)


def _unsupported(method: str, addresses: Sequence[str]) -> UnansweredError:
    subject = "node at {} does" if len(addresses) == 1 else "nodes at {} do"
    problem = UnsupportedError(
        Reason.INVALID,
        f"the {subject.format(', '.join(addresses))} not support {method}. `holdfast node list` shows the"
        " version of each node; upgrade the node, or choose another endpoint",
        field="method",
    )
    problem.why = f"does not support {method}"
    return problem


def unreachable(causes: Mapping[str, str]) -> UnansweredError:
    """The error for endpoints that did not answer. causes: the `why` of each address."""
    sentences = [f"{address} {why}" for address, why in causes.items()]
    problem: UnansweredError
    if all(why.startswith(TLS_FAILED) for why in causes.values()):
        problem = HandshakeError(Reason.INVALID, sentences[0], field="tls")
    else:
        message = f"no endpoint answers: {'; '.join(sentences)}. Is the cluster running?"
        problem = UnreachableError(Reason.STOPPED, message)
    problem.why = next(iter(causes.values()))
    return problem


def error_of_change(address: str, failure: aio.AioRpcError) -> HoldfastError:
    """A failed change: refused if the node's error or the status code proves it, otherwise unknown."""
    if (refusal := refusal_of(failure)) is not None:
        return refusal
    code = failure.code()
    text = f"{address}: {failure.details() or code.name}"
    if code in _REFUSALS:
        return error(_REFUSALS[code], text)
    reason = Reason.DEADLINE if code is StatusCode.DEADLINE_EXCEEDED else Reason.STOPPED
    return error(reason, text, outcome=Outcome.UNKNOWN)


def why_unanswered(problem: HoldfastError) -> str:
    """Why a call at one node failed, to follow the node's name in a sentence."""
    return problem.why if isinstance(problem, UnansweredError) else f"did not answer: {problem.message}"
