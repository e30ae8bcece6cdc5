"""Five nodes on four hosts, as the placement group lists them, for tests of cordons and hosts."""

from __future__ import annotations

from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1 import types_pb2

ADDRESSES = {1: "a:7400", 2: "b:7400", 3: "Cache-3:7400", 4: "cache-3:7401", 5: "[fd00::5]:7400"}
FOREVER_MS = 2**62


def nodes(changes=None):
    usual = {"state": "STATE_UP", "incarnation": 1, "weight": 100}
    return [
        pb.Node(id=node, address=address, **usual | (changes or {}).get(node, {}))
        for node, address in ADDRESSES.items()
    ]


def overview(changes=None, applied=(9, 9, 9), committed=9):
    """One shard that node 1 leads, with a replica on each of the first nodes."""
    shard = types_pb2.Shard(namespace="n", group=2, replicas=[{"node": n + 1} for n in range(len(applied))])
    replicas = [
        NodeReplica(
            node,
            pb.ReplicaStatus(
                shard=shard, role="ROLE_FOLLOWER" if node > 1 else "ROLE_LEADER", has_quorum=True,
                commit_index=committed, applied_index=index,
            ),
        )
        for node, index in enumerate(applied, 1)
    ]  # fmt: skip
    return Overview("test", 1, [shard_of(shard)], nodes(changes), replicas, None, {})
