"""Requests about the feature levels of the cluster."""

from __future__ import annotations

from typing import Any

from holdfast.v1 import placement_pb2 as pb

from holdfast_cli.placement.client import PlacementClient

FINALIZE_S = 15.0


async def status(placement: PlacementClient) -> dict[str, Any]:
    """The levels, as JSON fields."""
    return _fields((await placement.query("GetUpgrade", pb.GetUpgradeRequest())).upgrade, changed=False)


async def finalize(placement: PlacementClient) -> dict[str, Any]:
    """Activates the next level. Returns the levels afterwards, as JSON fields."""
    timeout_s = max(placement.timeout_s, FINALIZE_S)
    answer = await placement.change("FinalizeUpgrade", pb.FinalizeUpgradeRequest(), timeout_s)
    return _fields(answer.upgrade, changed=answer.changed)


def _fields(upgrade: pb.Upgrade, *, changed: bool) -> dict[str, Any]:
    return {
        "active_level": upgrade.active_level,
        "next_level": upgrade.next_level if upgrade.next_level > upgrade.active_level else None,
        "changed": changed,
        "brings": list(upgrade.brings),
        "waits_for": list(upgrade.waits_for),
        "groups_behind": list(upgrade.groups_behind),
        "incarnation": upgrade.incarnation,
        "nodes": [
            {
                "id": node.id,
                "address": node.address,
                "state": "up" if node.up else "down",
                "version": node.version or None,
                "program_level": node.program_level if node.HasField("program_level") else None,
                "stored_level": node.stored_level if node.HasField("stored_level") else None,
            }
            for node in upgrade.nodes
        ],
    }
