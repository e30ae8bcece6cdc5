"""Keeps a series of calls in one cluster, even if the session follows another one meanwhile.

A cursor or a revision means nothing in another cluster. See
docs/internals/clients.md#cluster-identity.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

from holdfast._shared.following import Origin
from holdfast._shared.protocol.arguments import Compare
from holdfast.errors import HoldfastError, Reason, error

CURRENT_BINDING: ContextVar[Binding | None] = ContextVar("holdfast_binding", default=None)


@dataclass(slots=True)
class Binding:
    """Ties calls to one cluster. A session refuses them once it has moved to another cluster.

    Attributes:
        origin: The cluster. If none is given, the first cluster that answers one of the calls is used.
        is_broken: Whether the session has been seen in another cluster. It never becomes false again.
    """

    origin: Origin | None = None
    is_broken: bool = False

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Ties the calls and tasks started in the `with` block to this binding's cluster.

        A generator must not yield inside the block.
        """
        token = CURRENT_BINDING.set(self)
        try:
            yield
        finally:
            with suppress(ValueError):  # the garbage collector closes a coroutine in another context
                CURRENT_BINDING.reset(token)

    def record_answer(self, origin: Origin) -> None:
        self.origin = self.origin or origin

    def allows(self, present: Origin) -> bool:
        """Returns whether bound calls may continue now that the session belongs to the cluster `present`."""
        if self.origin not in (None, present):
            self.is_broken = True
        return not self.is_broken

    def refusal(self) -> HoldfastError:
        message = f"the work began in {self.origin}, which was replaced by another cluster: start it again"
        return error(Reason.STOPPED, message)


@dataclass(frozen=True, slots=True)
class Fence(Compare):
    """A condition that a lease is still held. It is valid only in the cluster that granted the lease."""

    origin: Origin | None = None
