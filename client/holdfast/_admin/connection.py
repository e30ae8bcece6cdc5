"""Sends requests to any of the given endpoints. It needs no session, so it works on a broken cluster.

- A query changes nothing, so it goes to one endpoint after the other until one answers. An endpoint that is
  silent delays the next one by HEDGE_S only. The one that answers is asked first from then on.
- A change goes to the first endpoint that can be reached. It goes to the next one only after a
  refusal for lack of a majority: after any other failure it may have been applied.
- A node outside the majority is asked only if no endpoint inside it answers.
- A refusal that names the leader is followed to the leader.
- If the endpoints are a tunnel or a proxy, the address of a node may lead to another cluster. It is checked
  before it gets a request.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import math
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, Self, TypeVar

from grpc import StatusCode

from holdfast._admin.failures import Failures
from holdfast._admin.methods import Admin, Method, Request, Response
from holdfast._shared import retry, system
from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import EOF
from holdfast._shared.network.endpoints import find_credentials, find_token, parse_endpoints
from holdfast._shared.network.python_channel import Patience
from holdfast._shared.network.settings import Tls
from holdfast._shared.network.transport_error import TransportError, error_of
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast.v1.backup_pb2 import ReadShardRequest, ReadShardResponse
from holdfast.v1.cache_pb2 import Welcome

ENDPOINT_TIMEOUT_S: Final = 2.0
"""How long one endpoint may take to answer a query, or to accept a connection."""
HEDGE_S: Final = 0.25
NO_MAJORITY_S: Final = 5.0
"""After a search for the majority has failed, calls do not wait for the silent endpoints for so long."""
PROXY_CHECK_S: Final = 0.5
# Nodes wait for an election themselves.
_POLICY: Final = retry.Policy(repeats_unknown=False, election_patience_ms=0.0)

# On a slow link, a ping waits behind the pages of a backup.
_PATIENCE: Final = Patience(connect_s=ENDPOINT_TIMEOUT_S, ping_s=15.0)

_MAJORITY: Final = ((wire.MAJORITY_METADATA, "1"),)
T = TypeVar("T")

NEEDS_DIRECT: Final = (
    "This needs a direct connection to the node, and its address cannot be reached from here"
)


class _Origin(NamedTuple):
    """Which cluster a node belongs to."""

    cluster_id: str
    incarnation: int


class _Proxy:
    """What a connection and its copies know if its endpoints are not the addresses of nodes."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.origin: _Origin | None = None  # None: they are, or it is not known
        self.trusted = set(endpoints)


class Connection(Admin):
    """Connections to the endpoints. Use as an async context manager.

    Attributes:
        endpoints: the one that is asked first comes first.
        routes: for the address of a node, another way to it, such as its admin.sock.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        timeout_s: float,
        credentials: Callable[[], Credentials] | None = None,
        token: ApiToken | None = None,
    ) -> None:
        self.endpoints = list(endpoints)
        self.timeout_s = timeout_s
        self.routes: dict[str, str] = {}
        self._follows_leader = True
        self._no_majority_at = -math.inf
        self._given = tuple(endpoints)
        self._proxy = _Proxy(endpoints)
        self._channels = Channels(credentials, token, patience=_PATIENCE)

    @classmethod
    def to(
        cls,
        endpoints: str | Iterable[str],
        timeout_s: float,
        tls: Tls | bool = False,
        api_token: str | os.PathLike[str] = "",
    ) -> Self:
        """From arguments as `holdfast.connect` takes them, without the environment. Raises InvalidError."""
        addresses, credentials = parse_endpoints(endpoints), find_credentials(tls, endpoints)
        return cls(addresses, timeout_s, credentials, find_token(api_token, has_tls=bool(tls)))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} to {','.join(self.endpoints)}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes all channels and ends their calls."""
        await self._channels.close()

    def at(self, address: str) -> Self:
        """Calls only this node, with one attempt, over the same channels. Do not close it."""
        one = copy.copy(self)
        one.endpoints, one._follows_leader = [self.routes.get(address, address)], False
        return one

    async def note_nodes(self, addresses: Mapping[int, str]) -> None:
        """Takes the addresses of the nodes, by id, before any of them is called. Raises nothing.

        If no endpoint is among them, it finds out which cluster and which node the endpoint leads to.
        """
        endpoint, proxy = self.endpoints[0], self._proxy
        is_direct = not set(self._given).isdisjoint(addresses.values()) or endpoint.startswith("unix:")
        if is_direct or proxy.origin is not None or endpoint not in self._given:
            return
        with contextlib.suppress(TransportError):
            welcome = await self._welcome(endpoint)
            proxy.origin = _Origin(welcome.cluster_id, welcome.incarnation)
            if own := addresses.get(welcome.node):
                try:
                    await self._connect(own, PROXY_CHECK_S)
                except TransportError:
                    self.routes[own] = endpoint

    async def _welcome(self, address: str) -> Welcome:
        """The first message of a session, the only one that names the incarnation. Raises TransportError."""
        stream = self._channels.open_stream(address)
        try:
            async with asyncio.timeout(ENDPOINT_TIMEOUT_S):
                await stream.write(wire.hello(system.random_bytes(16), "an administrator"))
                first = await stream.read()
        except TimeoutError:
            raise _timed_out() from None
        finally:
            stream.cancel()
        if first is EOF:
            raise TransportError(StatusCode.UNAVAILABLE, "closed before the welcome", was_sent=False)
        return wire.StreamResponse.FromString(first).welcome

    async def call(
        self, method: Method[Request, Response], request: Request, *, timeout_s: float | None = None
    ) -> Response:
        """Raises HoldfastError; `failures.UnansweredError` if no node has considered the request.

        timeout_s: how long one node may take; math.inf: no limit. Default: that of the connection, but at
        most ENDPOINT_TIMEOUT_S for a query.
        """
        is_change = method.changes(request)
        if timeout_s is None:
            timeout_s = self.timeout_s if is_change else min(self.timeout_s, ENDPOINT_TIMEOUT_S)
        send = self._send_once if is_change else self._ask_each
        attempts = retry.Attempts(_POLICY, began=0.0, deadline=math.inf, is_write=True)
        while True:
            try:
                return await send(method, request, timeout_s)
            except HoldfastError as refusal:
                if not (self._follows_leader and refusal.reason is Reason.NOT_LEADER and refusal.leader):
                    raise
                if attempts.failed(refusal, now=0.0, jitter=0.0, has_hint=True) == retry.GiveUp():
                    raise
                self._prefer(refusal.leader)

    async def read_shard(self, request: ReadShardRequest) -> AsyncGenerator[ReadShardResponse]:
        """The pages of Backup.ReadShard from the first endpoint. Each may take `timeout_s`.

        Raises HoldfastError. Use it with `contextlib.aclosing`, which ends the call.
        """
        address = self.endpoints[0]
        failures = Failures()
        try:
            await self._connect(address)
        except TransportError as failure:
            await self._note_failed_query(failures, address, failure, ENDPOINT_TIMEOUT_S)
            raise failures.error("backups") from None
        call = self._channels.open_responses(address, rpc_of(request).path, request.SerializeToString())
        try:
            while True:
                async with asyncio.timeout(self.timeout_s):
                    page = await call.read()
                if not isinstance(page, bytes):
                    break
                yield ReadShardResponse.FromString(page)
        except TimeoutError:
            failures.add_silence(address, "has stopped answering")
            raise failures.error("backups") from None
        except TransportError as failure:
            await self._note_failed_query(failures, address, failure, self.timeout_s)
            raise failures.error("backups") from None
        finally:
            call.cancel()

    def _prefer(self, address: str) -> None:
        address = self.routes.get(address, address)
        self.endpoints = [address, *(other for other in self.endpoints if other != address)]

    async def _attempt(
        self,
        method: Method[Request, Response],
        request: Request,
        timeout_s: float,
        headers: Metadata,
        address: str,
    ) -> Response:
        """Raises TransportError."""
        # On a slow link, connecting takes several round trips. Only a short timeout includes them.
        await self._connect(address, timeout_s if timeout_s < ENDPOINT_TIMEOUT_S else None)
        limit_s = None if timeout_s == math.inf else timeout_s
        answer = await self._channels.call(
            address, method.path, request.SerializeToString(), limit_s, headers
        )
        return method.response.FromString(answer)

    async def _first(
        self,
        left: list[str],
        attempt: Callable[[str], Awaitable[T]],
        note: Callable[[str, TransportError], Awaitable[None]],
    ) -> tuple[str, T] | None:
        """The first address at which the attempt succeeds, and its result.

        left: the addresses. Those that fail are removed. note: receives each failure, and may raise.
        """
        waiting = list(left)
        calls: dict[asyncio.Future[T], str] = {}
        try:
            while waiting or calls:
                if waiting:
                    address = waiting.pop(0)
                    calls[asyncio.ensure_future(attempt(address))] = address
                await asyncio.wait(
                    calls, timeout=HEDGE_S if waiting else None, return_when=asyncio.FIRST_COMPLETED
                )
                for call in [call for call in calls if call.done()]:
                    address = calls.pop(call)
                    try:
                        return address, call.result()
                    except TransportError as failure:
                        left.remove(address)
                        await note(address, failure)
        finally:
            for call in calls:
                if not call.cancel() and not call.cancelled():
                    call.exception()  # or asyncio logs that it was never retrieved
        return None

    def _headers(self) -> Metadata:
        """With one endpoint there is no choice."""
        is_outage = system.monotonic() < self._no_majority_at + NO_MAJORITY_S
        return _MAJORITY if len(self.endpoints) > 1 and not is_outage else ()

    async def _ask_each(
        self, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        failures, outside = Failures(), []

        async def note(address: str, failure: TransportError) -> None:
            if _is_outside_majority(failure):
                outside.append(address)
            else:
                await self._note_failed_query(failures, address, failure, timeout_s)

        attempt = partial(self._attempt, method, request, timeout_s)
        found = await self._first(list(self.endpoints), partial(attempt, self._headers()), note)
        if found is None and outside:
            self._no_majority_at = system.monotonic()
            found = await self._first(outside, partial(attempt, ()), note)
        if found is None:
            raise failures.error(method.name)
        self._prefer(found[0])
        return found[1]

    async def _send_once(
        self, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        failures = Failures()
        outside: list[str] = []

        async def note(address: str, _: TransportError) -> None:
            why = self._explained(address, "accepts no connection")
            failures.add_silence(address, why, await self._channels.diagnose(address))

        for left, headers in ((list(self.endpoints), self._headers()), (outside, ())):
            while found := await self._first(left, self._connect, note):
                address = found[0]
                left.remove(address)
                try:
                    answer = await self._attempt(method, request, timeout_s, headers, address)
                except TransportError as failure:
                    if failure.lacks_method:
                        failures.too_old.append(address)
                    elif headers and _is_outside_majority(failure):
                        outside.append(address)
                    elif (refusal := failure.node_error) is not None and _lacks_quorum(refusal):
                        failures.add_refusal(refusal)
                    elif failure.was_sent:
                        raise error_of(failure, address, is_write=True, trusts_status=True) from None
                    else:
                        await note(address, failure)
                else:
                    self._prefer(address)
                    return answer
        raise failures.error(method.name)

    async def _look_up(self, address: str) -> None:
        """Waits for the name server, so that a slow one does not use up the short time of a query."""
        await self._channels.lookups.wait_for(address, self.timeout_s + ENDPOINT_TIMEOUT_S)

    async def _connect(self, address: str, limit_s: float | None = None) -> None:
        """Connects first, so that a call has all of its time for the answer. Raises TransportError."""
        await self._look_up(address)
        try:
            async with asyncio.timeout(limit_s):
                await self._channels.channel(address).connect()
                await self._check_origin(address)
        except TimeoutError:
            raise _timed_out() from None
        except TransportError as failure:
            if isinstance(failure.cause, TimeoutError):
                raise _timed_out() from None
            failure.was_sent = False
            raise

    async def _check_origin(self, address: str) -> None:
        proxy = self._proxy
        if proxy.origin is None or address in proxy.trusted:
            return
        welcome = await self._welcome(address)
        if _Origin(welcome.cluster_id, welcome.incarnation) != proxy.origin:
            raise TransportError(StatusCode.UNAVAILABLE, f"another cluster, {welcome.cluster_id!r}, is there")
        proxy.trusted.add(address)

    def _explained(self, address: str, why: str) -> str:
        """Behind a proxy, a node that does not answer may well be running."""
        is_behind_proxy = self._proxy.origin is not None and address not in self._proxy.trusted
        return f"{why}. {NEEDS_DIRECT}" if is_behind_proxy else why

    async def _note_failed_query(
        self, failures: Failures, address: str, failure: TransportError, timeout_s: float
    ) -> None:
        """Raises the node's error if other endpoints would refuse the query too."""
        if failure.lacks_method:
            failures.too_old.append(address)
        elif (refusal := failure.node_error) is not None:
            failures.add_refusal(refusal)
        elif (denial := failure.proxy_denial(address)) is not None:
            failures.add_denial(address, denial)
        elif failure.status is StatusCode.DEADLINE_EXCEEDED:
            failures.add_silence(address, self._explained(address, f"did not answer within {timeout_s:g} s"))
        elif isinstance(failure.cause, ConnectionRefusedError):
            why = "refuses connections: it is stopped or still starting"
            failures.add_silence(address, self._explained(address, why))
        else:
            why = f"did not answer: {failure.details or failure.status.name}"
            failures.add_silence(
                address, self._explained(address, why), await self._channels.diagnose(address)
            )


def _is_outside_majority(failure: TransportError) -> bool:
    """Whether the node has refused the call for its header, and so has not looked at the request."""
    return failure.node_error is not None and failure.node_error.field == wire.MAJORITY_METADATA


def _lacks_quorum(refusal: HoldfastError) -> bool:
    """Whether the change has had no effect for lack of a leader, which another node may reach."""
    return refusal.reason is Reason.NO_QUORUM and refusal.outcome is Outcome.REFUSED


def _timed_out() -> TransportError:
    return TransportError(StatusCode.DEADLINE_EXCEEDED, "no connection in time", was_sent=False)
