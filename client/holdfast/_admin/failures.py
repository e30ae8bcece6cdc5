"""Turns failed calls of a `Connection` into errors.

Nodes attach their own error to a failed call (metadata `holdfast-error-bin`). The errors here are for calls
that have none.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast._shared import retry
from holdfast.errors import (
    HoldfastError,
    MethodNotSupportedError,
    Reason,
    RefusedError,
    TlsError,
    UnavailableError,
)


class UnansweredError(RefusedError):
    """No node has considered the request, so the cluster has neither applied nor refused it."""

    why = ""
    """What went wrong with the first node, phrased to follow the node's name in a sentence."""


class UnreachableError(UnansweredError, UnavailableError):
    """No endpoint answers."""


class HandshakeError(UnansweredError, TlsError):
    """TLS prevents a connection to every endpoint."""


class UnsupportedError(UnansweredError, MethodNotSupportedError):
    """The endpoints that answer run a release that lacks the method."""


class Failures:
    """Collects the reasons why the endpoints did not answer a request."""

    def __init__(self, *, is_for_one_node: bool = False) -> None:
        """With `is_for_one_node`, the error blames only that node, because no other was asked."""
        self._is_for_one_node = is_for_one_node
        self._refused: HoldfastError | None = None
        self.below_floor: HoldfastError | None = None
        self.lacking_method: list[str] = []
        self.outside_majority: list[str] = []
        self._silent: dict[str, str] = {}  # address -> why
        self._denials: dict[str, HoldfastError] = {}  # errors from proxies, by address
        self._with_tls_error: set[str] = set()

    @property
    def has_refusal(self) -> bool:
        """Whether a node has answered, so that there is more to report than silence."""
        return bool(self._refused or self.below_floor or self.lacking_method or self.outside_majority)

    def add_refusal(self, refusal: HoldfastError) -> None:
        """Records a node's refusal of a query, or raises it if other endpoints would refuse too."""
        if refusal.leader or not retry.is_transient(refusal.reason):
            raise refusal from None
        self._refused = retry.more_informative(self._refused, refusal)

    def add_silence(self, address: str, why: str, tls_error: str = "") -> None:
        """Records an endpoint that did not answer. `why` follows the address in the error message."""
        self._silent[address] = f"cannot be connected to: {tls_error}" if tls_error else why
        if tls_error:
            self._with_tls_error.add(address)

    def add_denial(self, address: str, denial: HoldfastError) -> None:
        """Records that a proxy denied access. Another endpoint may still allow it."""
        self._denials[address] = denial
        self.add_silence(address, "is a proxy that denies access")

    def error(self, method: str) -> HoldfastError:
        """Returns the most helpful error for the recorded failures."""
        if self._refused is not None:
            return self._refused
        if self.below_floor is not None:
            return self.below_floor
        if self.lacking_method:
            return _unsupported(method, self.lacking_method)
        if self._denials and self._denials.keys() == self._silent.keys():
            return next(iter(self._denials.values()))
        return self._unreachable()

    def _unreachable(self) -> UnansweredError:
        sentences = [f"{address} {why}" for address, why in self._silent.items()]
        error: UnansweredError
        if self._with_tls_error.issuperset(self._silent):
            error = HandshakeError(Reason.INVALID, sentences[0], field="tls")
        elif self._is_for_one_node:
            error = UnreachableError(Reason.STOPPED, "; ".join(sentences))
        else:
            message = f"no endpoint answers: {'; '.join(sentences)}. Is the cluster running?"
            error = UnreachableError(Reason.STOPPED, message)
        error.why = next(iter(self._silent.values()))
        return error


def _unsupported(method: str, addresses: Sequence[str]) -> UnansweredError:
    subject = "node at {} does" if len(addresses) == 1 else "nodes at {} do"
    unsupported = UnsupportedError(
        Reason.INVALID,
        f"the {subject.format(', '.join(addresses))} not support {method}. `holdfast node list` shows the"
        " version of each node; upgrade the node, or choose another endpoint",
        field="method",
    )
    unsupported.why = f"does not support {method}"
    return unsupported


def why_unanswered(error: HoldfastError) -> str:
    """Returns why a call to one node failed, phrased to follow the node's name in a sentence."""
    return error.why if isinstance(error, UnansweredError) else f"did not answer: {error.message}"
