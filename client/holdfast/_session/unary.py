"""Unary calls that any node answers, and that are safe to repeat. `retry.py` decides about repeats."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from holdfast._session.router import Router
from holdfast._session.streams.stream_pool import StreamPool
from holdfast._shared.any_node import call_any
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.transport_error import TransportError, error_of
from holdfast._shared.protocol.wire import trace_headers
from holdfast._shared.retry import Policy
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

if TYPE_CHECKING:
    from holdfast._session.tracing import Tracer

POLICY: Final = Policy(busy_spread=0.0)
ATTEMPT_SHARE: Final = 0.4  # of the timeout; a frozen node must leave time for another one
ATTEMPT_S_MIN, ATTEMPT_S_MAX = 1.0, 20.0


class Session(Protocol):
    """What a unary call needs of `session.Session`."""

    closed: bool
    router: Router
    channels: Channels
    streams: StreamPool
    tracer: Tracer | None

    def check_usable(self) -> None: ...
    def refresh_map(self) -> None: ...
    async def wait_for_cluster(self, timeout_s: float | None) -> None: ...


async def call(
    session: Session,
    method: str,
    request: bytes,
    timeout_s: float,
    *,
    node: int = 0,
    repeated: Callable[[int], bytes] | None = None,
    waits_s: float = 0.0,
) -> bytes:
    """Returns the response. Raises HoldfastError.

    node: the one to ask first, if it is alive. repeated: of a write: its request after an attempt with an
    unknown outcome, given the ms since that began. waits_s: is added to the time of each attempt.
    """
    session.check_usable()
    clock, doubt_began = asyncio.get_running_loop().time, 0.0
    tracer = session.tracer
    deadline, lacking = clock() + timeout_s, set[str]()
    await session.wait_for_cluster(timeout_s)

    async def send(address: str, left_s: float) -> bytes:
        nonlocal doubt_began
        began = clock()
        limit_s = min(left_s, waits_s + min(ATTEMPT_S_MAX, max(ATTEMPT_S_MIN, ATTEMPT_SHARE * timeout_s)))
        data = repeated(1 + int(1000 * (began - doubt_began))) if repeated and doubt_began else request
        traced = trace_headers(tracer.traceparent()) if tracer else {}
        try:
            return await session.channels.call(
                address,
                method,
                data,
                limit_s,
                tuple((name, value.decode()) for name, value in traced.items()),
            )
        except TransportError as problem:
            failure = note_failure(session, address, problem, is_write=bool(repeated))
            if problem.lacks_method:
                lacking.add(address)
                if lacking.issuperset(addresses(session, node)):  # waiting would not help
                    raise error_of(problem, address, is_write=False) from None
        if failure.outcome is Outcome.UNKNOWN:
            doubt_began = doubt_began or began
        raise failure

    left_s = deadline - clock()
    with tracer.span(method.rpartition(".")[2]) if tracer else contextlib.nullcontext():
        return await call_any(lambda: addresses(session, node), send, POLICY, left_s, is_write=bool(repeated))


def addresses(session: Session, preferred: int) -> list[str]:
    """The nodes that can be asked, the best first. There are none once the session is closed."""
    router, now = session.router, asyncio.get_running_loop().time()
    nodes = {address: node for node, address in router.nodes().items()}
    nodes |= {stream.address: stream.node for stream in session.streams.ready()}
    nodes = nodes or dict.fromkeys(session.streams.endpoints, 0)

    def rank(address: str) -> tuple[bool, ...]:
        node, is_open = nodes[address], address in session.streams.by_address
        return router.is_suspect(node, now), node != preferred, node not in router.ready, not is_open

    return [] if session.closed else sorted(nodes, key=rank)


def note_failure(session: Session, address: str, problem: TransportError, *, is_write: bool) -> HoldfastError:
    """Makes the session suspect a node that has not answered. Returns the error for the retry table."""
    failure = error_of(problem, address, is_write=is_write)
    if problem.lacks_method:  # INVALID would be final, but another node may have the method
        return error(Reason.STOPPED, failure.message, field=failure.field)
    if problem.node_error is None:
        session.refresh_map()
        for node, known in session.router.nodes().items():
            if known == address and node not in session.router.ready:
                session.router.mark_lost(node, asyncio.get_running_loop().time(), was_unresponsive=True)
        if stream := session.streams.by_address.get(address):
            stream.probe()
    return failure
