"""Sends requests to any of the given endpoints. It needs no session, so it works on a broken cluster.

- A query changes nothing, so it goes to one endpoint after the other until one answers. An endpoint that is
  silent delays the next one by HEDGE_S only. The one that answers is asked first from then on.
- A change goes to the first endpoint that can be reached. It goes to the next one only after a
  refusal for lack of a majority: after any other failure it may have been applied.
- A node outside the majority is asked only if no endpoint inside it answers.
- A refusal that names the leader is followed to the leader.
- Requests go only to the cluster that an endpoint has named first. Any address may lead to another one, so
  each new connection is checked before it gets a request.
- A cluster below the floor gets only the requests that finalize its upgrade.
- An address that is silent gets the whole timeout. One that refuses the connection fails at once.
"""

from __future__ import annotations

import asyncio
import copy
import math
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Self

from grpc import StatusCode

from holdfast._admin.failures import Failures
from holdfast._admin.hedging import HEDGE_S, Hedge
from holdfast._admin.identity import Identity, Pin
from holdfast._admin.links import BelowFloorError, ConnectError, Link, Links
from holdfast._admin.methods import Admin, Method, Request, Response
from holdfast._shared import retry, system
from holdfast._shared.following import Origin, cluster_to_follow
from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.endpoints import find_credentials, find_token, parse_endpoints
from holdfast._shared.network.settings import Tls
from holdfast._shared.network.transport_error import TransportError, error_of
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1.backup_pb2 import ReadShardRequest, ReadShardResponse

SILENCE_S: Final = 2.0
"""How long a silent node may delay a result that other nodes can provide."""
NO_MAJORITY_S: Final = 5.0
"""How long calls skip waiting for silent endpoints after a failed search for the majority."""
PROXY_CHECK_S: Final = 0.5
MOVES_MAX: Final = 2
"""How often a query or an unsent change is retried on a new connection after its own has closed."""
# Nodes wait for an election themselves.
_POLICY: Final = retry.Policy(repeats_unknown=False, election_wait_ms=0.0)

_MAJORITY: Final = ((wire.MAJORITY_METADATA, "1"),)
_UPGRADE_METHODS: Final = (Admin.get_upgrade, Admin.finalize_upgrade)

NEEDS_DIRECT: Final = (
    "This needs a direct connection to the node, and its address cannot be reached from here"
)


@dataclass
class _AddressBook:
    """What a connection and its copies have learned about addresses.

    Attributes:
        clusters: The identity that the latest connection attempt found at each address, or None if the
            attempt failed.
        nodes: The addresses that the cluster lists for its nodes.
        connected_at: When there was last a working connection to the pinned cluster.
    """

    clusters: dict[str, Identity | None] = field(default_factory=dict)
    nodes: set[str] = field(default_factory=set)
    connected_at: float = 0.0


class Connection(Admin):
    """An admin client that connects directly to endpoints. Use it as an async context manager.

    Without endpoints it belongs to no cluster, and `at` calls whichever node has the address.

    Attributes:
        endpoints: The endpoints, in the order in which they are tried.
        routes: Maps a node's address to another way of reaching the node, such as its admin.sock.
        pin: The cluster that calls are restricted to. Share it with another connection to keep both in one
            cluster.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        timeout_s: float,
        credentials: Callable[[], Credentials] | None = None,
        token: ApiToken | None = None,
        pin: Pin | None = None,
    ) -> None:
        self.endpoints = list(endpoints)
        self.timeout_s = timeout_s
        self.routes: dict[str, str] = {}
        self.pin = pin or Pin()
        self._is_for_one_node = False
        self._no_majority_at = -math.inf
        self._given = tuple(endpoints)
        self._address_book = _AddressBook()
        self._token = token or ApiToken()
        self._links = Links(timeout_s, credentials, self._token, identifies=bool(endpoints))

    @classmethod
    def to(
        cls,
        endpoints: str | Iterable[str],
        timeout_s: float,
        tls: Tls | bool = False,
        api_token: str | os.PathLike[str] = "",
        pin: Pin | None = None,
    ) -> Self:
        """Creates a connection from the arguments of `holdfast.connect`, ignoring the environment.

        Raises InvalidError if an argument is invalid.
        """
        addresses, credentials = parse_endpoints(endpoints), find_credentials(tls, endpoints)
        return cls(addresses, timeout_s, credentials, find_token(api_token, has_tls=bool(tls)), pin)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} to {','.join(self.endpoints)}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes all channels and ends their calls."""
        await self._links.close()

    @property
    def silence_s(self) -> float:
        """The short timeout for a node whose response is optional. A distant cluster gets more time."""
        return min(self.timeout_s, round(SILENCE_S + 2 * (self._links.connect_s or 0.0), 1))

    def at(self, address: str) -> Self:
        """Returns a copy that calls only this node and makes a single attempt.

        The copy shares this connection's channels, so do not close it.
        """
        one = copy.copy(self)
        one.endpoints, one._is_for_one_node = [self.routes.get(address, address)], True
        return one

    # ---- which cluster is where ----

    async def record_nodes(self, addresses: Mapping[int, str]) -> None:
        """Records the address of each node by its id. Call this before calling any of the nodes.

        If the node behind the endpoint cannot be reached at its own address, the endpoint becomes its route.
        This method never raises.
        """
        endpoint, address_book = self.endpoints[0], self._address_book
        behind = address_book.clusters.get(endpoint) if endpoint in self._given else None
        own = addresses.get(behind.node, endpoint) if behind else endpoint
        is_new = own not in address_book.nodes
        address_book.nodes = set(addresses.values())
        if is_new and own != endpoint and not endpoint.startswith("unix:"):
            try:
                await self._connect(own, PROXY_CHECK_S)
            except TransportError:
                self.routes[own] = endpoint

    async def check_endpoints(self) -> None:
        """Checks that all endpoints belong to the same cluster, and raises InvalidError otherwise.

        A silent endpoint is most likely a node that is down, especially if the cluster lists its address.
        """
        own = self.pin.cluster
        if own is None or self.pin.endpoints_agree or len(self._given) < 2:
            return
        identities = await self._identify_endpoints(quickly=own.addresses)
        if identities and not any(map(own.is_same_cluster, identities.values())):
            identities = await self._identify_endpoints(quickly=())  # the cluster may be slow or replaced
        answering_own = [each for each in identities.values() if own.is_same_cluster(each)]
        first = next(iter(answering_own or identities.values()), own)
        for address, other in identities.items():
            if not first.is_same_cluster(other):
                message = (
                    f"the endpoints lead to two clusters: {address} belongs to {other.origin}, and another"
                    f" endpoint to {first.origin}. Give only the endpoints of the cluster that you mean"
                )
                raise error(Reason.INVALID, message, field="endpoints")
        self.pin.endpoints_agree = True

    async def _identify_endpoints(self, quickly: Collection[str]) -> dict[str, Identity]:
        """Returns the identity of the node at each endpoint that answers.

        The endpoints in `quickly` get only a short time to connect, and only once.
        """
        limits_s = (
            max(0.0, HEDGE_S - self._links.connecting_s(each)) if each in quickly else self.silence_s
            for each in self._given
        )
        results = await asyncio.gather(
            *map(self.identify, self._given, limits_s, strict=False), return_exceptions=True
        )
        answers = zip(self._given, results, strict=True)
        return {address: each for address, each in answers if isinstance(each, Identity)}

    async def identify(self, address: str, timeout_s: float) -> Identity | None:
        """Returns the identity of the node at an address, or None if nothing answers there.

        The node may belong to any cluster. If it refuses the request, its error is raised.
        """
        try:
            link = await self._open(self.routes.get(address, address), timeout_s)
        except TransportError:
            return None
        if link.refusal and (refusal := link.refusal.node_error or link.refusal.proxy_denial(address)):
            raise refusal
        return link.identity

    def successor(self) -> Self | None:
        """Returns a connection to the cluster that has replaced this one, if any. It shares the channels."""
        own, address_book = self.pin.cluster, self._address_book
        if own is None:
            return None

        def origin_at(address: str) -> Origin | None:
            identity = address_book.clusters.get(address, own)
            if identity is not None and identity.origin == own.origin and not own.is_same_cluster(identity):
                return identity.origin._replace(incarnation=0)  # neither is known to be the later one
            return identity and identity.origin

        origins = list(map(origin_at, self._given))
        silent_s = system.monotonic() - address_book.connected_at
        chosen = cluster_to_follow(own.origin, origins, list(map(origin_at, address_book.nodes)), silent_s)
        if chosen is None:
            return None
        new = copy.copy(self)
        new.pin = Pin(address_book.clusters[self._given[origins.index(chosen)]], endpoints_agree=True)
        new.endpoints, new.routes = list(self._given), {}
        new._address_book = _AddressBook(connected_at=system.monotonic())
        return new

    async def _open(self, address: str, limit_s: float) -> Link:
        """Returns a link to whichever node has the address. Raises ConnectError."""
        try:
            async with asyncio.timeout(None if limit_s == math.inf else limit_s):
                link = await self._links.open(address)
        except (TimeoutError, ConnectError) as failure:
            self._address_book.clusters[address] = None
            raise (failure if isinstance(failure, ConnectError) else _timed_out(limit_s)) from None
        self._address_book.clusters[address] = link.identity
        return link

    async def _connect(self, address: str, limit_s: float, *, is_upgrade: bool = False) -> Link:
        """Returns a link to a node of the pinned cluster. Raises ConnectError.

        The cluster may be below the floor only with `is_upgrade`.
        """
        link, pin, is_endpoint = await self._open(address, limit_s), self.pin, address in self._given
        if not self._given:
            return link
        if link.refusal is not None:
            if not is_endpoint:  # a refusal from an unknown node must not end the call
                details = link.refusal.details
                raise ConnectError(link.refusal, why=f"does not say which cluster it belongs to: {details}")
            if pin.cluster is not None:
                raise ConnectError(link.refusal)
            return link  # for example an empty node before `cluster init`; no cluster is pinned yet
        assert link.identity is not None
        if (too_old := link.identity.floor_refusal(address)) and not is_upgrade:
            self._links.forget(address)  # the upgrade may be finalized at any moment
            raise BelowFloorError(too_old)
        if pin.cluster is None and not is_endpoint:
            raise _unusable("cannot be checked, because no endpoint has said which cluster it belongs to")
        if not pin.accepts(link.identity):
            raise _unusable(f"belongs to another cluster ({link.identity.origin})")
        self._address_book.connected_at = system.monotonic()
        return link

    # ---- calls ----

    async def call(
        self, method: Method[Request, Response], request: Request, *, timeout_s: float | None = None
    ) -> Response:
        """Sends a request to the endpoints, following redirects to the leader.

        Args:
            method: The method to call.
            request: The request message.
            timeout_s: How long one node may take, or `math.inf` for no limit. Defaults to the connection's
                timeout.

        Raises:
            HoldfastError: The call failed. The error is a `failures.UnansweredError` if no node considered
                the request.
        """
        timeout_s = self.timeout_s if timeout_s is None else timeout_s
        send = self._send_once if method.changes(request) else self._send_query
        attempts = retry.Attempts(_POLICY, began=0.0, deadline=math.inf, is_write=True)
        while True:
            try:
                return await send(method, request, timeout_s)
            except HoldfastError as refusal:
                if self._is_for_one_node or not (refusal.reason is Reason.NOT_LEADER and refusal.leader):
                    raise
                if attempts.failed(refusal, now=0.0, jitter=0.0, has_hint=True) == retry.GiveUp():
                    raise
                self._prefer(refusal.leader)

    async def read_shard(self, request: ReadShardRequest) -> AsyncGenerator[ReadShardResponse]:
        """Yields the pages of Backup.ReadShard from the first endpoint, allowing `timeout_s` for each.

        Raises HoldfastError, and does so early if the node is silent, so that the caller can try another
        replica. Use it with `contextlib.aclosing`, which ends the call.
        """
        address = self.endpoints[0]
        failures = Failures(is_for_one_node=self._is_for_one_node)
        try:
            link = await self._connect(address, self.silence_s)
        except TransportError as failure:
            self._record_failure(failures, address, failure, self.silence_s)
            raise failures.error("backups") from None
        call = link.channel.stream(rpc_of(request).path, self._token.metadata(), request.SerializeToString())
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
            self._record_failure(failures, address, failure, self.timeout_s)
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
        """Sends the request to one address, reconnecting if that is safe. Raises TransportError."""
        await self._look_up(address)
        deadline, data, moves = system.monotonic() + timeout_s, request.SerializeToString(), 0
        is_upgrade = method in _UPGRADE_METHODS
        while True:
            link = await self._connect(address, min(timeout_s, self.timeout_s), is_upgrade=is_upgrade)
            left_s = None if timeout_s == math.inf else max(0.0, deadline - system.monotonic())
            try:
                answer = await link.channel.call(method.path, data, left_s, self._token.metadata() + headers)
            except TransportError as failure:
                may_repeat = not (failure.was_sent and method.changes(request)) and not failure.node_error
                if not may_repeat or moves == MOVES_MAX or await link.is_open():
                    raise
                moves += 1
            else:
                self._address_book.connected_at = system.monotonic()
                return method.response.FromString(answer)

    async def _first[T](
        self, left: list[str], attempt: Callable[[str], Awaitable[T]], failures: Failures, timeout_s: float
    ) -> tuple[str, T] | None:
        """Returns the first address at which the attempt succeeds, and its result.

        Addresses that fail are removed from `left`. Once a node has refused, addresses that are silent get
        only `silence_s` to connect.
        """
        overdue_at = system.monotonic() + self.silence_s

        def record_failure(address: str, failure: TransportError) -> None:
            self._record_failure(failures, address, failure, timeout_s)

        def gives_up(silent: Collection[str]) -> bool:
            is_overdue = failures.has_refusal and system.monotonic() >= overdue_at
            if not (is_overdue and all(map(self._links.is_connecting, silent))):
                return False
            for address in silent:
                self._address_book.clusters[address] = None
                record_failure(address, _timed_out(self.silence_s))
            return True

        return await Hedge(left, attempt, record_failure).first(min(timeout_s, self.timeout_s), gives_up)

    def _headers(self) -> Metadata:
        """Returns the header that asks for a node in the majority, if there is a choice of endpoints.

        The header is omitted for a while after a search for the majority has failed.
        """
        is_outage = system.monotonic() < self._no_majority_at + NO_MAJORITY_S
        return _MAJORITY if len(self.endpoints) > 1 and not is_outage else ()

    async def _send_query(
        self, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        failures = Failures(is_for_one_node=self._is_for_one_node)
        attempt = partial(self._attempt, method, request, timeout_s)
        success = await self._first(
            list(self.endpoints), partial(attempt, self._headers()), failures, timeout_s
        )
        if success is None and failures.outside_majority:
            self._no_majority_at = system.monotonic()
            success = await self._first(failures.outside_majority, partial(attempt, ()), failures, timeout_s)
        if success is None:
            raise failures.error(method.name)
        self._prefer(success[0])
        return success[1]

    async def _send_once(
        self, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        failures = Failures(is_for_one_node=self._is_for_one_node)
        is_upgrade = method in _UPGRADE_METHODS

        async def connect(address: str) -> Link:
            await self._look_up(address)
            return await self._connect(address, min(timeout_s, self.timeout_s), is_upgrade=is_upgrade)

        for left, headers in ((list(self.endpoints), self._headers()), (failures.outside_majority, ())):
            while connected := await self._first(left, connect, failures, timeout_s):
                address = connected[0]
                left.remove(address)
                if not self._is_for_one_node:
                    await self.check_endpoints()
                try:
                    answer = await self._attempt(method, request, timeout_s, headers, address)
                except TransportError as failure:
                    if failure.was_sent and not failure.lacks_method and not _lacks_quorum(failure):
                        raise error_of(failure, address, is_write=True, trusts_status=True) from None
                    self._record_failure(failures, address, failure, timeout_s)
                else:
                    self._prefer(address)
                    return answer
        raise failures.error(method.name)

    async def _look_up(self, address: str) -> None:
        """Resolves the address in advance, so that slow DNS does not use up the timeout of a call."""
        await self._links.lookups.wait_for(address, self.timeout_s + SILENCE_S)

    def _explained(self, address: str, why: str) -> str:
        """Adds a hint to `why` if the node is behind a proxy, where it may be running but unreachable."""
        nodes, is_local = self._address_book.nodes, any(each.startswith("unix:") for each in self._given)
        is_behind_proxy = address in nodes and nodes.isdisjoint(self._given) and not is_local
        return f"{why}. {NEEDS_DIRECT}" if is_behind_proxy else why

    def _record_failure(
        self, failures: Failures, address: str, failure: TransportError, timeout_s: float
    ) -> None:
        """Records a failed attempt that had no effect.

        Raises the node's error if the other endpoints would refuse the request too.
        """
        if isinstance(failure, BelowFloorError):
            failures.below_floor = failure.refusal
        elif isinstance(failure, ConnectError) and (failure.why or failure.tls_error):
            failures.add_silence(address, self._explained(address, failure.why), failure.tls_error)
        elif _is_outside_majority(failure):
            failures.outside_majority.append(address)
        elif failure.lacks_method:
            failures.lacking_method.append(address)
        elif (refusal := failure.node_error) is not None:
            failures.add_refusal(refusal)
        elif (denial := failure.proxy_denial(address)) is not None:
            failures.add_denial(address, denial)
        elif failure.status is StatusCode.DEADLINE_EXCEEDED:
            failures.add_silence(
                address, self._explained(address, f"did not answer within {seconds_text(timeout_s)}")
            )
        elif isinstance(failure.cause, ConnectionRefusedError):
            why = "refuses connections: it is stopped or still starting"
            failures.add_silence(address, self._explained(address, why))
        else:
            why = f"did not answer: {failure.details or failure.status.name}"
            failures.add_silence(address, self._explained(address, why))


def _is_outside_majority(failure: TransportError) -> bool:
    """Returns whether the node refused the call, unread, because it is outside the majority."""
    return failure.node_error is not None and failure.node_error.field == wire.MAJORITY_METADATA


def _lacks_quorum(failure: TransportError) -> bool:
    """Returns whether a change was refused for lack of a leader, which another node may reach."""
    refusal = failure.node_error
    return refusal is not None and refusal.reason is Reason.NO_QUORUM and refusal.outcome is Outcome.REFUSED


def _timed_out(limit_s: float) -> ConnectError:
    return _unusable(f"did not answer within {seconds_text(limit_s)}")


def _unusable(why: str) -> ConnectError:
    return ConnectError(TransportError(StatusCode.UNAVAILABLE, why), why=why)
