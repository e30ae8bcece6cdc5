"""Requests that change nodes: register one before it joins, cordon, drain, reweight, remove."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from holdfast.v1 import placement_pb2 as pb

from holdfast_cli.placement.client import NodeFacts, PlacementClient, node_facts

Labels = Iterable[tuple[str, str]]


class NodeChange(NamedTuple):
    """A node after a change (or, in a dry run, as it would be), and the server's sentence about it."""

    node: NodeFacts
    explanation: str


async def add(
    placement: PlacementClient, address: str, *, zone: str, labels: Labels, weight: int, dry_run: bool
) -> NodeChange:
    """Registers a node before it joins."""
    request = pb.AddNodeRequest(
        address=address, zone=zone, labels=dict(labels), weight=weight, dry_run=dry_run
    )
    return _change(await placement.change("AddNode", request))


async def update(
    placement: PlacementClient, node: int, *, cordon_ms: int | None = None, draining: bool | None = None,
    weight: int | None = None, zone: str | None = None, labels: Labels = (), drop_labels: Iterable[str] = (),
    dry_run: bool = False,
) -> NodeChange:  # fmt: skip
    """Changes a node's settings. None leaves a setting as it is."""
    request = pb.SetNodeRequest(
        node=node, cordon_ms=cordon_ms, draining=draining, weight=weight, zone=zone,
        set_labels=dict(labels), drop_labels=tuple(drop_labels), dry_run=dry_run,
    )  # fmt: skip
    return _change(await placement.change("SetNode", request))


async def remove(placement: PlacementClient, node: int, *, dry_run: bool) -> NodeChange:
    """Removes a node that has no replicas."""
    return _change(await placement.change("RemoveNode", pb.RemoveNodeRequest(node=node, dry_run=dry_run)))


def _change(answer: Any) -> NodeChange:
    return NodeChange(node_facts(answer.node), answer.explanation)
