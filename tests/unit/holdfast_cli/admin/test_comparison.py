"""holdfast_cli.admin.comparison: replicas are compared at one index, also during writes."""

from __future__ import annotations

import asyncio
from typing import Any

from holdfast._admin.connection import Connection
from holdfast._shared.status.digests import Comparison
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli.admin.comparison import compare_all

from tests.unit.holdfast_cli.console import ScriptedPlacement, serving, shard

UP = pb.Node.STATE_UP
INCLUDED = pb.ListReplicasRequest.DIGESTS_INCLUDED


class BusyNode(ScriptedPlacement):
    """A node whose log grows with every request. Its digest depends on the index only, or is always other."""

    def __init__(self, number: int, *, is_broken: bool = False) -> None:
        super().__init__([shard()], [], [])
        self.number = number
        self.is_broken = is_broken
        self.index = 100 * number

    def ListReplicas(self, request: Any, context: Any) -> Any:  # noqa: N802 gRPC's names
        self.index += 7
        status = pb.ReplicaStatus(shard=shard(), last_index=self.index, applied_index=self.index)
        if request.digests == INCLUDED:
            status.applied_index = max(request.digest_at[2], self.index)
            status.digest = f"{self.number if self.is_broken else 0}-{status.applied_index}"
        return pb.ListReplicasResponse(node=self.number, replicas=[status])


def compare(*nodes: BusyNode) -> Comparison:
    async def main(endpoint: str) -> Comparison:
        async with Connection.to(endpoint, 5.0) as admin:
            _, (comparison,) = await compare_all(admin, 0.0)
            return comparison

    with serving(nodes[0]) as one, serving(nodes[1]) as two, serving(nodes[2]) as three:
        nodes[0]._nodes = [
            pb.Node(id=node.number, address=address, state=UP)
            for node, address in zip(nodes, (one, two, three), strict=True)
        ]
        return asyncio.run(main(one))


def test_replicas_that_never_rest_are_compared_at_an_index_ahead_of_all() -> None:
    """Without it, digests of a busy shard would hardly ever belong to one index."""
    found = compare(BusyNode(1), BusyNode(2), BusyNode(3))

    assert (found.state, sorted(found.digests)) == ("equal", [1, 2, 3])
    assert found.applied_index > 300


def test_a_difference_is_found_during_writes() -> None:
    """Node 2 has another state at the same index."""
    found = compare(BusyNode(1), BusyNode(2, is_broken=True), BusyNode(3))

    assert found.state == "different"
