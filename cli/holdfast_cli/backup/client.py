"""The client of the service Backup. It repeats steps while elections and reshapes make them fail."""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, TypeVar

import grpc
from holdfast._shared import retry
from holdfast._shared.network.channels import describe, refusal_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast.v1.placement_pb2 import ListReplicasRequest
from holdfast.v1.placement_pb2_grpc import PlacementStub

from holdfast_cli.commands import CommandError, note
from holdfast_cli.placement.client import PlacementClient

PATIENCE_TIMEOUTS = 6
"""A step is repeated for this many times --timeout."""
ELECTION_S = 3.0
"""A failure that lasts longer is reported while the step is still repeated."""
POLICY = replace(
    retry.PERSISTENT, disk_full_patience_ms=retry.DEFAULT.disk_full_patience_ms, pause_ms_max=500.0
)
T = TypeVar("T")


class BackupClient(PlacementClient):
    """Use as an async context manager."""

    services = (PlacementStub, BackupStub, AccessStub)
    _socket = ("", "")
    """The address of the node whose admin.sock is the endpoint, and that endpoint."""

    async def find_socket(self) -> None:
        """Lets calls to that node take the socket: the local administrator has no certificate."""
        endpoint = self._endpoints[0]
        if self._endpoints == [endpoint] and endpoint.startswith("unix:") and not self._socket[0]:
            request = ListReplicasRequest(digests=ListReplicasRequest.DIGESTS_OMITTED)
            own = (await self.query("ListReplicas", request)).node
            self._socket = next((node.address for node in await self.nodes() if node.id == own), ""), endpoint

    def stub(self, address: str) -> Any:
        return super().stub(self._socket[1] if address and address == self._socket[0] else address)

    async def catalog(self) -> pb.GetCatalogResponse:
        answer: pb.GetCatalogResponse = await self.query("GetCatalog", pb.GetCatalogRequest())
        return answer

    async def record(self, request: pb.RecordBackupRequest) -> None:
        """Tells every node of a finished backup, for its metrics. A failure is only a warning."""
        answers: list[Any] = []
        with contextlib.suppress(HoldfastError, CommandError):
            stubs = [self.stub(node.address) for node in await self.nodes() if node.address]
            calls = (stub.RecordBackup(request, timeout=self.query_timeout_s) for stub in stubs)
            answers = await asyncio.gather(*calls, return_exceptions=True)
        if all(isinstance(answer, BaseException) for answer in answers):
            note("warning: no node has recorded this backup in its metrics: they are down, or too old for it")

    async def patiently(self, step: Callable[[int], Awaitable[T]]) -> T:
        """Repeats a step, which gets the number of its attempt, while its failure may pass."""
        attempts: retry.Attempts | None = None  # its time starts at the first failure
        explain_at, patience_s = math.inf, PATIENCE_TIMEOUTS * self.timeout_s
        while True:
            try:
                return await step(attempts.count if attempts else 0)
            except grpc.aio.AioRpcError as failure:
                problem = refusal_of(failure) or error(
                    Reason.STOPPED, f"a node does not answer: {describe(failure)}"
                )
            except TimeoutError as late:
                problem = (
                    late
                    if isinstance(late, HoldfastError)
                    else error(Reason.DEADLINE, "a node has stopped answering")
                )
            except HoldfastError as refusal:
                problem = refusal
            now = time.monotonic()
            if attempts is None:
                attempts = retry.Attempts(POLICY, began=now, deadline=now + patience_s, is_write=True)
                explain_at = now + min(self.timeout_s, ELECTION_S)
            decision = attempts.failed(problem, now, random.random())
            if isinstance(decision, retry.GiveUp):
                raise attempts.error()
            if now >= explain_at:
                explain_at = math.inf
                note(f"still trying, for {patience_s:g} s in all: {attempts.error().message}")
            await asyncio.sleep(decision.after_ms / 1000)

    async def repeatable(self, method: str, request: Any) -> Any:
        """Sends a change that does no harm if it takes effect twice."""
        return await self.patiently(lambda _: as_temporary(self.change(method, request, 3 * self.timeout_s)))


async def as_temporary(request: Awaitable[T]) -> T:
    """For `patiently`: endpoints that have answered before may do so again."""
    try:
        return await request
    except CommandError as problem:
        raise error(Reason.STOPPED, problem.message) from None
