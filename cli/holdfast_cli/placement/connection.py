"""Sends requests to the placement service of any endpoint, and turns failures into errors with an exit code.

- A query changes nothing, so it goes to one endpoint after the other until one answers. An endpoint that is
  silent delays the next one by HEDGE_S only. The one that answers is asked first from then on.
- A change goes to the first endpoint that can be reached, and only once: after a failure it may have been
  applied.
- A refusal that names the leader is followed to the leader.

Nodes attach their own error to a failed call (metadata `holdfast-error-bin`). It becomes a HoldfastError.
Requests and answers are made in client.py and the modules beside it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace, TracebackType
from typing import Any, Self

import grpc
import grpc.aio
from holdfast._shared import retry
from holdfast._shared.network.channel_pool import ChannelPool, keepalive
from holdfast._shared.network.channels import refusal_of
from holdfast._shared.network.direct import MESSAGE_BYTES_MAX
from holdfast._shared.network.endpoints import find_credentials, find_token, parse_endpoints
from holdfast._shared.network.settings import Tls
from holdfast.errors import HoldfastError, Reason
from holdfast.v1.placement_pb2_grpc import PlacementStub

from holdfast_cli.commands import EXIT_REFUSED, EXIT_UNKNOWN, CommandError

# How long one endpoint may take to answer a query, or to accept a connection.
ENDPOINT_TIMEOUT_S = 2.0
HEDGE_S = 0.5
# Nodes wait for an election themselves.
_POLICY = retry.Policy(repeats_unknown=False, election_patience_ms=0.0)
_TLS_FAILED = "cannot be connected to: "

CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    *keepalive(timeout_ms=15_000),  # on a slow link, a ping waits behind the pages of a backup
    # A command that polls keeps its connections. gRPC's usual pauses between attempts grow from 1 s to
    # 2 minutes, so the command would find a restarted node late.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", int(1000 * ENDPOINT_TIMEOUT_S)),  # in fact the timeout of an attempt
    ("grpc.max_reconnect_backoff_ms", 200),
)

# Status codes that prove that a change was not applied, when the node attached no error of its own.
_REFUSALS = {
    grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND, grpc.StatusCode.ALREADY_EXISTS,
    grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.OUT_OF_RANGE, grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.UNAUTHENTICATED,
}  # fmt: skip


class UnsupportedVerbError(CommandError):
    """No endpoint runs a version that supports the request."""

    def __init__(self, method: str, addresses: list[str]) -> None:
        nodes = "node" if len(addresses) == 1 else "nodes"
        super().__init__(
            f"the {nodes} at {', '.join(addresses)} do{'es' * (len(addresses) == 1)} not support {method}."
            " `holdfast node list` shows the version of each node; upgrade the node, or choose another with"
            " --endpoints"
        )


class PlacementConnection:
    """Connections to the endpoints. Use as an async context manager."""

    services: tuple[Any, ...] = (PlacementStub,)
    """The stubs whose methods it calls."""
    after_unknown = "Check `holdfast plan list` and `holdfast node list` before you retry"

    def __init__(
        self, endpoints: str, timeout_s: float, tls: Tls | bool = False, api_token: str | Path = ""
    ) -> None:
        try:
            self._endpoints = list(parse_endpoints(endpoints))
        except HoldfastError as problem:
            raise CommandError(f"--{problem.message}") from None
        self.timeout_s = timeout_s
        self._channels = ChannelPool(CHANNEL_OPTIONS, find_credentials(tls, endpoints))
        self._token = find_token(api_token, has_tls=bool(tls))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} to {','.join(self._endpoints)}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._channels.close()

    async def why_unanswered(self, address: str, failure: grpc.aio.AioRpcError) -> str:
        """Why a node gave no answer to a query, to follow the node's name in a sentence."""
        details = failure.details() or failure.code().name
        if failure.code() is grpc.StatusCode.DEADLINE_EXCEEDED or "timed out" in details:
            return f"did not answer within {self.query_timeout_s:g} s"
        if "Connection refused" in details:
            return "refuses connections: it is stopped or still starting"
        cause = await self._channels.diagnose(address, details)
        return f"{_TLS_FAILED}{cause}" if cause else f"did not answer: {details}"

    async def look_up(self, address: str) -> None:
        """Waits for the name server, so that a slow one does not use up the short time of a query."""
        await self._channels.lookups.wait_for(address, self.timeout_s + ENDPOINT_TIMEOUT_S)

    def stub(self, address: str) -> Any:
        """The methods of the services at one address."""
        channel, metadata = self._channels.channel(address), self._token.metadata()
        methods = (method for service in self.services for method in vars(service(channel)).items())
        return SimpleNamespace(**{name: partial(call, metadata=metadata) for name, call in methods})

    async def query(self, method: str, request: Any) -> Any:
        """Returns any endpoint's answer to a request that changes nothing.

        Raises HoldfastError, CommandError.
        """
        return await self._follow_leader(lambda: self._ask_each(method, request))

    async def change(self, method: str, request: Any, timeout_s: float | None = None) -> Any:
        """Sends a request that changes something, once. With `dry_run` set it is a query.

        Raises HoldfastError, or CommandError whose exit code tells a refusal from an unknown outcome.
        """
        if getattr(request, "dry_run", False):
            return await self.query(method, request)
        allowed_s = self.timeout_s if timeout_s is None else timeout_s
        return await self._follow_leader(lambda: self._send_once(method, request, allowed_s))

    async def _follow_leader(self, ask: Callable[[], Awaitable[Any]]) -> Any:
        """Repeats a refused request at the leader that the refusal names."""
        attempts = retry.Attempts(_POLICY, began=0.0, deadline=math.inf, is_write=True)
        while True:
            try:
                return await ask()
            except HoldfastError as refusal:
                has_hint = refusal.reason is Reason.NOT_LEADER and refusal.leader
                if (
                    not has_hint
                    or attempts.failed(refusal, now=0.0, jitter=0.0, has_hint=True) == retry.GiveUp()
                ):
                    raise
                self._endpoints = [refusal.leader, *(a for a in self._endpoints if a != refusal.leader)]

    async def _ask_each(self, method: str, request: Any) -> Any:
        failures = _Failures()
        left = list(self._endpoints)
        calls: dict[asyncio.Future[Any], str] = {}
        try:
            while left or calls:
                if left:
                    address = left.pop(0)
                    calls[self._start_query(address, method, request)] = address
                done, _ = await asyncio.wait(
                    calls, timeout=HEDGE_S if left else None, return_when=asyncio.FIRST_COMPLETED
                )
                for call in done:
                    address = calls.pop(call)
                    try:
                        answer = call.result()
                    except grpc.aio.AioRpcError as failure:
                        failures.add(address, failure, await self.why_unanswered(address, failure))
                    else:
                        self._endpoints = [address, *(a for a in self._endpoints if a != address)]
                        return answer
        finally:
            for call in calls:
                call.cancel()
        raise failures.error(method)

    @property
    def query_timeout_s(self) -> float:
        """How long one node may take to answer a query."""
        return min(self.timeout_s, ENDPOINT_TIMEOUT_S)

    def _start_query(self, address: str, method: str, request: Any) -> asyncio.Future[Any]:
        async def ask() -> Any:
            await self.look_up(address)
            return await getattr(self.stub(address), method)(request, timeout=self.query_timeout_s)

        return asyncio.ensure_future(ask())

    async def _send_once(self, method: str, request: Any, timeout_s: float) -> Any:
        failures = _Failures()
        for address in self._endpoints:
            if not await self._connects(address):
                cause = await self._channels.diagnose(address)
                failures.add_problem(
                    f"{address} {_TLS_FAILED}{cause}" if cause else f"{address}: cannot connect"
                )
                continue
            try:
                return await getattr(self.stub(address), method)(request, timeout=timeout_s)
            except grpc.aio.AioRpcError as failure:
                if failure.code() is not grpc.StatusCode.UNIMPLEMENTED:
                    raise _error_of_change(address, failure, self.after_unknown) from None
                failures.add_old(address)
        raise failures.error(method)

    async def _connects(self, address: str) -> bool:
        """Whether the endpoint can be reached. The first failed attempt decides."""
        await self.look_up(address)
        channel = self._channels.channel(address)
        try:
            async with asyncio.timeout(ENDPOINT_TIMEOUT_S):
                state = channel.get_state(try_to_connect=True)
                while state not in (
                    grpc.ChannelConnectivity.READY, grpc.ChannelConnectivity.TRANSIENT_FAILURE,
                ):  # fmt: skip
                    await channel.wait_for_state_change(state)
                    state = channel.get_state(try_to_connect=True)
        except TimeoutError:
            return False
        return state is grpc.ChannelConnectivity.READY


class _Failures:
    """Why the endpoints did not answer a request."""

    def __init__(self) -> None:
        self._refused: HoldfastError | None = None
        self._old: list[str] = []
        self._problems: list[str] = []

    def add(self, address: str, failure: grpc.aio.AioRpcError, why: str) -> None:
        """Notes a failed query. Raises HoldfastError if other endpoints would refuse it too."""
        if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
            self._old.append(address)
        elif (refusal := refusal_of(failure)) is not None:
            if refusal.leader or not retry.may_pass(refusal.reason):
                raise refusal from None
            self._refused = retry.more_telling(self._refused, refusal)
        else:
            self.add_problem(f"{address} {why}")

    def add_old(self, address: str) -> None:
        """Notes an endpoint that does not support the request."""
        self._old.append(address)

    def add_problem(self, text: str) -> None:
        """Notes an endpoint that cannot be reached."""
        self._problems.append(text)

    def error(self, method: str) -> Exception:
        """The error that helps most."""
        if self._refused is not None:
            return self._refused
        if self._old:
            return UnsupportedVerbError(method, self._old)
        if all(_TLS_FAILED in problem for problem in self._problems):
            return CommandError(self._problems[0])
        return CommandError(
            f"no endpoint answers: {'; '.join(self._problems)}. Is the cluster running? Use --endpoints"
            " HOST:PORT[,...] to choose other nodes"
        )


def _error_of_change(address: str, failure: grpc.aio.AioRpcError, advice: str) -> Exception:
    """A failed change: refused if the node's error or the status code proves it, otherwise unknown."""
    refusal = refusal_of(failure)
    if refusal is not None:
        return refusal
    text = f"{address}: {failure.details() or failure.code().name}"
    if failure.code() in _REFUSALS:
        return CommandError(f"{text}; nothing was changed", EXIT_REFUSED)
    return CommandError(f"{text}; outcome unknown: it may have been applied. {advice}", EXIT_UNKNOWN)
