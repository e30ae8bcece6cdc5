"""Unary calls that any node answers. `retry.py` decides about retries.

They go only to addresses whose stream is ready, because any other may be a black hole. The channel checks
the cluster on each of its connections.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import AsyncGenerator, Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from holdfast._session.binding import CURRENT_BINDING, Binding
from holdfast._session.router import Router
from holdfast._session.streams.stream_pool import StreamPool
from holdfast._shared.any_node import call_any
from holdfast._shared.following import Origin
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.transport_error import TransportError, error_of
from holdfast._shared.protocol.wire import trace_headers
from holdfast._shared.retry import Policy
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

if TYPE_CHECKING:
    from holdfast._session.tracing import Tracer

POLICY: Final = Policy(busy_spread=0.0)
ONCE_POLICY: Final = Policy(busy_spread=0.0, repeats_unknown=False)
ATTEMPT_SHARE: Final = 0.4  # of the timeout; a frozen node must leave time for another one
ATTEMPT_S_MIN, ATTEMPT_S_MAX = 1.0, 20.0
REACH_S: Final = 1.0  # the wait for a stream while none is ready; connecting continues afterwards


class Session(Protocol):
    """The interface that a unary call needs from `session.Session`."""

    closed: bool
    binding: Binding | None
    router: Router
    channels: Channels
    streams: StreamPool
    tracer: Tracer | None

    @property
    def origin(self) -> Origin: ...
    def check_usable(self) -> None: ...
    def refresh_map(self) -> None: ...
    async def wait_for_cluster(self, timeout_s: float | None) -> None: ...


class _ClusterReplacedError(Exception):
    """Ends a call without a retry, because the session has moved to another cluster.

    A HoldfastError with the reason STOPPED would be retried.
    """


async def call(
    session: Session,
    method: str,
    request: bytes,
    timeout_s: float,
    *,
    node: int = 0,
    repeated: Callable[[int], bytes] | None = None,
    once: bool = False,
    follows: bool = False,
    waits_s: float = 0.0,
) -> bytes:
    """Makes a unary call to any node, with retries, and returns the response or raises HoldfastError.

    `node` is tried first if it is alive. `waits_s` is added to the timeout of each attempt.

    For a write that nodes deduplicate, pass `repeated`. It receives the milliseconds since an attempt with an
    unknown outcome began, and returns the request to send next. For any other write, set `once`: the call
    then waits until the deadline, and is retried only after a refusal.

    If `follows` is set, the call continues in a cluster that replaces the session's, unless an attempt is in
    doubt or the call is bound to the old cluster.
    """
    session.check_usable()
    clock = asyncio.get_running_loop().time
    tracer, is_write = session.tracer, once or repeated is not None
    deadline, lacking = clock() + timeout_s, set[str]()
    doubt_began = 0.0  # when the first attempt with an unknown outcome began
    await session.wait_for_cluster(timeout_s)
    origin, binding = session.origin, session.binding or CURRENT_BINDING.get() or Binding()

    def check_cluster() -> None:
        nonlocal origin
        if not binding.allows(session.origin) or (session.origin != origin and (doubt_began or not follows)):
            raise _ClusterReplacedError
        origin = session.origin

    async def send(address: str, left_s: float) -> bytes:
        nonlocal doubt_began
        check_cluster()
        await reach(session, address, left_s)
        check_cluster()
        began, channels = clock(), session.channels
        left_s = max(0.0, deadline - began)
        share_s = _attempt_s(session, timeout_s)
        data = repeated(1 + int(1000 * (began - doubt_began))) if repeated and doubt_began else request
        headers = _trace_metadata(tracer)
        try:
            if once:
                return await channels.call_once(address, method, data, left_s, headers, connect_s=share_s)
            return await channels.call(address, method, data, min(left_s, waits_s + share_s), headers)
        except TransportError as exc:
            failure = record_failure(session, address, exc, is_write=is_write)
            if exc.lacks_method:
                lacking.add(address)
                if lacking.issuperset(within_reach(session)):  # waiting would not help
                    raise error_of(exc, address, is_write=False) from None
        if failure.outcome is Outcome.UNKNOWN:
            doubt_began = doubt_began or began
        raise failure

    policy, left_s = ONCE_POLICY if once else POLICY, deadline - clock()
    with tracer.span(method.rpartition(".")[2]) if tracer else contextlib.nullcontext():
        try:
            answer = await call_any(lambda: addresses(session, node), send, policy, left_s, is_write=is_write)
        except _ClusterReplacedError:
            raise _replaced(binding.origin or origin, session.origin, is_in_doubt=bool(doubt_began)) from None
    binding.record_answer(origin)
    return answer


def _replaced(old: Origin, new: Origin, *, is_in_doubt: bool) -> HoldfastError:
    message = f"{old} was replaced by {new} during the call, which was not sent there"
    return error(Reason.STOPPED, message, outcome=Outcome.UNKNOWN if is_in_doubt else Outcome.REFUSED)


def _trace_metadata(tracer: Tracer | None) -> tuple[tuple[str, str], ...]:
    traced = trace_headers(tracer.traceparent()) if tracer else {}
    return tuple((name, value.decode()) for name, value in traced.items())


def _attempt_s(session: Session, timeout_s: float) -> float:
    return min(ATTEMPT_S_MAX, max(ATTEMPT_S_MIN, ATTEMPT_SHARE * timeout_s)) + session.streams.connect_s()


async def responses(session: Session, address: str, method: str, request: Any) -> AsyncGenerator[bytes]:
    """Yields the responses of a server-streaming call.

    Raises TransportError if the call fails or the node stops answering.
    """
    stream = session.channels.open_responses(address, method, request.SerializeToString())
    try:
        with session.streams.probing(address):
            async for data in stream:
                session.streams.open(address).has_served_watch = True
                yield data
    finally:
        stream.cancel()


def addresses(session: Session, preferred: int) -> list[str]:
    """Returns the addresses to try, best first, or an empty list if the session is closed."""
    if session.closed:
        return []
    router, streams, now = session.router, session.streams, asyncio.get_running_loop().time()
    nodes = _nodes_by_address(session)

    def rank(address: str) -> tuple[bool, ...]:
        node, is_open = nodes[address], address in streams.by_address
        is_out_of_reach, is_suspect = not streams.is_within_reach(node), router.is_suspect(node, now)
        return is_out_of_reach, is_suspect, node != preferred, node not in router.ready, not is_open

    if preferred not in router.ready and (address := router.nodes().get(preferred)):
        streams.dial(preferred, address)  # for later calls
    return sorted(nodes, key=rank)


def within_reach(session: Session) -> list[str]:
    """Returns the addresses of the nodes that have a stream, or may have one in a moment."""
    nodes = _nodes_by_address(session)
    return [address for address, node in nodes.items() if session.streams.is_within_reach(node)]


def _nodes_by_address(session: Session) -> dict[str, int]:
    """Maps addresses to node ids. A connected node appears only under the address of its stream."""
    router = session.router
    nodes = {address: node for node, address in router.nodes().items() if node not in router.ready}
    nodes |= {stream.address: stream.node for stream in session.streams.ready()}
    return nodes or dict.fromkeys(session.streams.endpoints, 0)


async def reach(session: Session, address: str, timeout_s: float = REACH_S) -> None:
    """Waits until a node of this cluster has answered at the address. Raises HoldfastError (refused)."""
    stream = session.streams.by_address.get(address)
    if stream is not None and stream.ready:
        return
    session.check_usable()
    try:
        async with asyncio.timeout(min(timeout_s, REACH_S)):
            stream = await session.streams.reach(address, _nodes_by_address(session).get(address, 0))
    except TimeoutError:
        if timeout_s < REACH_S:
            raise error(Reason.DEADLINE, f"{address} did not answer in the rest of the call's time") from None
    if stream is None or not stream.ready:
        rejection = stream.rejection if stream is not None else None
        raise copy.copy(rejection) or error(Reason.STOPPED, f"{address} did not answer: it cannot be reached")


def record_failure(session: Session, address: str, exc: TransportError, *, is_write: bool) -> HoldfastError:
    """Converts a failed attempt to the error for the retry logic, and marks a silent node as suspect."""
    failure = error_of(exc, address, is_write=is_write)
    if exc.lacks_method:  # INVALID would be final, but another node may have the method
        return error(Reason.STOPPED, failure.message, field=failure.field)
    if (denial := exc.proxy_denial(address, is_write=is_write)) is not None:
        return denial
    if exc.node_error is None:
        session.refresh_map()
        for node, known in session.router.nodes().items():
            if known == address and node not in session.router.ready:
                session.router.mark_lost(node, asyncio.get_running_loop().time(), was_unresponsive=True)
        if stream := session.streams.by_address.get(address):
            stream.probe()
    elif failure.reason is Reason.NO_QUORUM:
        session.streams.rebalance(address)
    return failure
