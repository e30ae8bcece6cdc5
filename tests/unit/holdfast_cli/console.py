"""Runs real commands for the tests of the command line, over the SDK's in-memory fake.

Also a placement service on a loopback port, whose answers a test sets.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc
from click.testing import CliRunner, Result
from holdfast._connect import Connecting
from holdfast._shared.floor import LEVEL_MIN
from holdfast.testing import FakeClient
from holdfast.v1 import cache_pb2, placement_pb2, types_pb2
from holdfast.v1.cache_pb2_grpc import CacheServicer, add_CacheServicer_to_server
from holdfast.v1.cluster_pb2 import GetStatusResponse
from holdfast.v1.cluster_pb2_grpc import ClusterServicer, add_ClusterServicer_to_server
from holdfast.v1.placement_pb2_grpc import PlacementServicer, add_PlacementServicer_to_server
from holdfast_cli.app import root
from holdfast_cli.commands import Options


class Console:
    """Runs commands on one fake cluster."""

    def __init__(self) -> None:
        self.fake = FakeClient()
        self.asked: list[dict[str, Any]] = []

    def run(self, *arguments: str, stdin: str | bytes | None = None) -> Result:
        """Runs `holdfast ARGUMENTS`. An unexpected exception fails the test."""
        options = Options(connect=self._connect)
        result = CliRunner().invoke(root, list(arguments), input=stdin, obj=options, prog_name="holdfast")
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        return result

    def json(self, *arguments: str, stdin: str | bytes | None = None) -> Any:
        """Runs a command with -o json and returns its document."""
        return json.loads(self.run(*arguments, "-o", "json", stdin=stdin).stdout)

    def _connect(self, endpoints: str, **options: Any) -> Connecting:
        self.asked.append({"endpoints": endpoints, **options})

        async def make() -> FakeClient:
            client = FakeClient(
                namespace=options["namespace"], level=options["level"], timeout_s=options["timeout_s"]
            )
            # The cluster outlives its clients.
            client.backend = client._backend = self.fake.backend
            client._watches = self.fake.backend.watches
            self.fake.backend.closed = False
            if options["session"] is not None:
                client.merge_token(options["session"])
            return client

        return Connecting(make())


class ScriptedPlacement(PlacementServicer):
    """Returns fixed answers. Refuses to transfer a leadership if `leader_elsewhere` is set."""

    def __init__(self, shards: list[Any], nodes: list[Any], replicas: list[Any]) -> None:
        self._shards, self._nodes, self._replicas = shards, nodes, replicas
        self.leader_elsewhere = ""
        self.placement: Any = None
        """The placement group. None: the node does not know it."""
        self.placement_replicas: list[Any] = []

    def GetMap(self, request, context):  # noqa: N802 gRPC's names
        return placement_pb2.GetMapResponse(
            cluster_id="test", map=cache_pb2.ShardMap(epoch=1, shards=self._shards), placement=self.placement
        )

    def ListNodes(self, request, context):  # noqa: N802 gRPC's names
        return placement_pb2.ListNodesResponse(nodes=self._nodes)

    def ListReplicas(self, request, context):  # noqa: N802 gRPC's names
        return placement_pb2.ListReplicasResponse(
            node=1, replicas=self._replicas, placement=self.placement_replicas
        )

    def TransferLeader(self, request, context):  # noqa: N802 gRPC's names
        if self.leader_elsewhere:
            refusal = types_pb2.Error(
                reason=types_pb2.REASON_NOT_LEADER,
                outcome=types_pb2.OUTCOME_REFUSED,
                message="another leads",
                leader=self.leader_elsewhere,
            )
            context.set_trailing_metadata((("holdfast-error-bin", refusal.SerializeToString()),))
            context.abort(grpc.StatusCode.UNAVAILABLE, "another leads")
        return placement_pb2.TransferLeaderResponse(leader=request.to_node or 2)


class _Welcoming(CacheServicer):
    """Tells each new connection that this is a node of the cluster "test"."""

    def Stream(self, requests, context):  # noqa: N802 gRPC's names
        next(requests, None)
        yield cache_pb2.StreamResponse(
            welcome={"cluster_id": "test", "incarnation": 7, "feature_level": LEVEL_MIN}
        )


class _WithoutFindings(ClusterServicer):
    def GetStatus(self, request, context):  # noqa: N802 gRPC's names
        return GetStatusResponse()


@contextmanager
def serving(service: ScriptedPlacement, address: str = "127.0.0.1:0") -> Iterator[str]:
    """Serves on a loopback port, by default a free one, and yields the address."""
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads)
        add_PlacementServicer_to_server(service, server)
        add_CacheServicer_to_server(_Welcoming(), server)
        add_ClusterServicer_to_server(
            service if hasattr(service, "GetStatus") else _WithoutFindings(), server
        )
        port = server.add_insecure_port(address)
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(None).wait()


def shard(group: int = 2, start: bytes = b"", end: bytes = b"", leader: int = 1) -> Any:
    """A shard with replicas on nodes 1 to 3."""
    replicas = [types_pb2.Replica(node=n, address=f"127.0.0.1:{7399 + n}") for n in (1, 2, 3)]
    return types_pb2.Shard(
        namespace="default", start=start, end=end, group=group, epoch=1, replicas=replicas, leader=leader
    )
