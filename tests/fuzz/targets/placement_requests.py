"""Administrative calls: an answer or a HoldfastError, and only entries that every replica can apply.

The handlers run on a state without a node, because a node would dial the addresses in the requests.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

from google.protobuf.message import DecodeError
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.placement import commands
from holdfast_node.placement.cluster import Namespace, Refusal
from holdfast_node.placement.node_messages import ClusterMetadata
from holdfast_node.placement.plan import Part
from holdfast_node.placement.policies.planner import NO_ROUND
from holdfast_node.placement.state import PlacementState
from holdfast_node.rpc.placement.admin import PlacementAdmin
from holdfast_node.rpc.placement.convert import convert_text, refusal
from holdfast_node.rpc.placement.leader import Leading

from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.samples import MAP
from tests.fuzz.served import in_loop
from tests.placement_world import World, cluster, move

_NODE = {"address": "new.invalid:7400", "zone": "z", "labels": {"k": "v"}, "weight": 50}
_REQUESTS = [
    pb.SplitShardRequest(group=2, key=b"0"),
    pb.MergeShardsRequest(group=2, other=3),
    pb.MoveShardRequest(group=2, from_node=1, to_node=4),
    pb.MoveShardRequest(group=1, nodes=[2, 3, 4], dry_run=True),
    pb.ListPlansRequest(ended=True, limit=5),
    pb.GetPlanRequest(id=1),
    pb.CancelPlanRequest(id=1),
    pb.JoinClusterRequest(**_NODE, http="[::1]:80", incarnation=7, program_level=1, peer_port=9),
    pb.AddNodeRequest(**_NODE),
    pb.SetNodeRequest(
        node=1, cordon_ms=1000, draining=True, weight=5, set_labels={"k": "v"}, drop_labels=["l"]
    ),
    pb.RemoveNodeRequest(node=7),
    pb.CreateNamespaceRequest(namespace={"name": "n", "budget_bytes": 1 << 30, "replicas": 1}, cuts=[b"m"]),
    pb.CreateNamespaceRequest(
        namespace={"name": "n", "hashed": True, "unit_parts": 1, "unit_separator": b"/"}, shards=2
    ),
    pb.SetNamespaceRequest(name="default", budget_bytes=1 << 30, eviction=2, replicas=5),
    pb.DeleteNamespaceRequest(name="spare", confirm="spare"),
    pb.SetPlanningRequest(pause=[1], resume=[2], limits={"plans_max": 3, "split_bytes": 1 << 30}),
]
_KINDS = list(dict.fromkeys(map(type, _REQUESTS)))
SEEDS = [pack(bytes([_KINDS.index(type(each))]), each.SerializeToString()) for each in _REQUESTS]


async def _propose(leading: Any, command: commands.Command, dry_run: bool) -> Any:
    state = leading.state
    result = state.preview(command) if dry_run else state.apply_entry(commands.encode(command))
    if isinstance(result, Refusal):
        raise refusal(result)
    return result


async def _confirmed(call: Any) -> Any:
    """The leader stays, while a call waits for fresh reports."""
    return call.leading


async def _answered(*_, **__):
    """A node that joins is reached at its address."""


_HANDLERS = PlacementAdmin(
    SimpleNamespace(cluster_id="test", node=1, is_connected=bool, address_of=str, now=float),
    SimpleNamespace(addresses=SimpleNamespace(replicas_of=lambda _: ())),
    SimpleNamespace(handler=lambda act: act, propose=_propose, confirmed=_confirmed),
    SimpleNamespace(ask=_answered),
    SimpleNamespace(lock=contextlib.nullcontext(), nodes=list),
).handlers()
_CONTROLLER = SimpleNamespace(
    progress={},
    last_round=NO_ROUND,
    last_reports={},
    ask_for_policy=lambda *_: [],
    loads=lambda: SimpleNamespace(shards={}),
    metadata=lambda: ClusterMetadata(MAP, (), ()),
)


@asynccontextmanager
async def _world(_: object) -> AsyncIterator[World]:
    world = cluster(nodes=7, shards=3)
    world.state.apply(commands.RaiseLevel(1, tuple(world.nodes)))
    world.state.apply(commands.CreateNamespace(Namespace("spare"), (Part(b"", b"", (1, 2, 3)),)))
    world.state.apply(move(world, 4, 4, 5, 6))
    world.state.shards[3] = world.state.shards[3]._replace(replicas=(1, 2, 3))  # as 2, for a merge
    yield world


async def check(world: World, data: bytes) -> bool:
    parts, state = unpack(data), PlacementState()
    kind = _KINDS[sum(parts[0]) % len(_KINDS)]
    world.state.copy_into(state)
    call = SimpleNamespace(began=0, deadline=0)
    call.leading = leading = Leading(_CONTROLLER, state, world.loads, world.now_ms, call)
    try:
        request = kind.FromString(parts[-1])
        convert_text(request)
        await _HANDLERS[kind.__name__.removesuffix("Request")](leading, request)
    except DecodeError, HoldfastError:
        return False
    await _HANDLERS["ExplainPlanning"](leading, None)
    assert state.digest()
    return True


running = partial(in_loop, _world, check)
