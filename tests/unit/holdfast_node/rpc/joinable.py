"""A scripted member of a cluster, for tests of nodes that join or move."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import Any

import grpc
from holdfast._shared.floor import LEVEL_MIN
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1 import types_pb2 as types

from tests.one_node import free_ports
from tests.unit.holdfast_node.statuses import abort


class Cluster:
    """A member of a cluster that accepts or refuses nodes. It records the requests that could join."""

    def __init__(self, *problems: HoldfastError, node: int = 4, level: int = LEVEL_MIN) -> None:
        self.level = level
        self.problems = list(problems)
        self.asked: list[pb.JoinClusterRequest] = []
        self.node = node
        self.nodes: list[pb.Node] = []
        self.address = f"127.0.0.1:{free_ports(1)[0]}"

    async def join(self, request: pb.JoinClusterRequest, context: Any) -> pb.JoinClusterResponse:
        if request.program_level < self.level:
            await abort(context, error(Reason.INVALID, "the program is too old", field="program_level"))
        if not request.incarnation:
            await abort(context, error(Reason.INVALID, "the node has no incarnation", field="incarnation"))
        self.asked.append(request)
        if self.problems:
            await abort(context, self.problems.pop(0))
        return pb.JoinClusterResponse(
            cluster_id="prod",
            node=self.node,
            nodes=[pb.Node(id=1, address=self.address), pb.Node(id=self.node, address=request.address)],
            map={"epoch": 3, "shards": [types.Shard(namespace="default", group=2, epoch=1)]},
            placement=[types.Replica(node=1, address=self.address)],
            placement_group=9,
        )

    async def list_nodes(self, _request: Any, _context: Any) -> pb.ListNodesResponse:
        return pb.ListNodesResponse(nodes=self.nodes)

    @asynccontextmanager
    async def serving(self) -> Any:
        server = grpc.aio.server()
        row = grpc.unary_unary_rpc_method_handler(
            self.join, pb.JoinClusterRequest.FromString, pb.JoinClusterResponse.SerializeToString
        )
        listing = grpc.unary_unary_rpc_method_handler(
            self.list_nodes, pb.ListNodesRequest.FromString, pb.ListNodesResponse.SerializeToString
        )
        rows = {"JoinCluster": row, "ListNodes": listing}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("holdfast.v1.Placement", rows),)
        )
        server.add_insecure_port(self.address)
        await server.start()
        try:
            yield
        finally:
            await server.stop(None)
