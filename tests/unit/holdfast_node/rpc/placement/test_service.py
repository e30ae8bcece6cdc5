"""The placement service on a real node: map, nodes, replicas, transfer of leadership."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import grpc
import pytest
from holdfast.errors import Reason
from holdfast.v1 import placement_pb2 as pb

from tests.one_node import error_of
from tests.unit.holdfast_node.rpc.placement.served import INCLUDED, on_node


def test_the_map_can_be_limited_to_a_namespace(tmp_path: Path) -> None:
    """An unknown namespace is NOT_FOUND."""

    async def scenario(stub: Any) -> None:
        whole = await stub.GetMap(pb.GetMapRequest())
        part = await stub.GetMap(pb.GetMapRequest(namespace="other"))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await stub.GetMap(pb.GetMapRequest(namespace="nope"))

        assert (whole.cluster_id, whole.map.epoch) == ("test", 1)
        assert [(s.namespace, s.start, s.end) for s in whole.map.shards] == [
            ("default", b"", b"m"), ("default", b"m", b""), ("other", b"", b""),
        ]  # fmt: skip
        assert [s.namespace for s in part.map.shards] == ["other"]
        assert error_of(caught.value).reason == Reason.UNKNOWN_NAMESPACE

    on_node(tmp_path, scenario)


def test_the_node_describes_itself(tmp_path: Path) -> None:
    """The answer contains its address, pid and version."""

    async def scenario(stub: Any) -> None:
        (node,) = (await stub.ListNodes(pb.ListNodesRequest())).nodes

        assert (node.id, node.state, node.pid) == (1, pb.Node.STATE_UP, os.getpid())
        assert node.address
        assert node.http
        assert node.version

    on_node(tmp_path, scenario)


def test_replicas_come_with_index_and_digest(tmp_path: Path) -> None:
    """Every local replica has a shard, a role and the digest of its state, including the placement group."""

    async def scenario(stub: Any) -> None:
        found = await stub.ListReplicas(pb.ListReplicasRequest(digests=INCLUDED))

        assert found.node == 1
        assert [r.shard.group for r in found.replicas] == [2, 3, 4]
        assert all(len(r.digest) == 64 for r in found.replicas)
        assert [(r.shard.namespace, len(r.digest)) for r in found.placement] == [("", 64)]
        assert all(r.applied_index <= r.commit_index for r in (*found.replicas, *found.placement))

    on_node(tmp_path, scenario)


def test_an_impossible_transfer_is_refused(tmp_path: Path) -> None:
    """An unknown group and a timeout over the limit are named by field.

    A group of one has no other member.
    """

    async def scenario(stub: Any) -> None:
        problems = []
        for request in (
            pb.TransferLeaderRequest(group=99),
            pb.TransferLeaderRequest(group=2, timeout_ms=700_000),
            pb.TransferLeaderRequest(group=2, to_node=9),
        ):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.TransferLeader(request)
            problems.append(error_of(caught.value))

        assert [p.field for p in problems] == ["group", "timeout_ms", ""]
        assert problems[2].reason in {Reason.NO_QUORUM, Reason.NOT_LEADER}
        assert {p.outcome for p in problems} == {1}

    on_node(tmp_path, scenario)
