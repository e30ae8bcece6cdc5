"""Finalizes the upgrade of a dev cluster whose data an earlier release has written.

All its nodes run one program, so there is nothing to roll, and new features should work at once.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

from holdfast._admin.connection import Connection
from holdfast._shared import system
from holdfast.errors import HoldfastError
from holdfast.v1.placement_pb2 import FinalizeUpgradeRequest, GetUpgradeRequest, Upgrade

from holdfast_cli.commands import note
from holdfast_cli.tools.dev.layout import Shape
from holdfast_cli.tools.dev.security import as_administrator

TIMEOUT_S: Final = 15.0
POLL_S: Final = 0.1


async def finalize(folder: Path, shape: Shape) -> None:
    """Brings the cluster to the highest feature level. If that fails, says why, and lets the cluster run."""
    try:
        async with as_administrator(folder, shape, shape.first) as admin:
            upgrade = await _once_nodes_have_met(admin)
            if upgrade.active_level == upgrade.next_level:
                return
            await admin.finalize_upgrade(FinalizeUpgradeRequest(), timeout_s=TIMEOUT_S)
    except HoldfastError as error:
        note(f"the cluster continues without the newest features: {error}")
        return
    note(f"the data in {folder} is upgraded to this release, and earlier ones cannot open it any more")


async def _once_nodes_have_met(admin: Connection) -> Upgrade:
    """Returns the state of the upgrade as soon as it waits for nothing, or else after TIMEOUT_S.

    Nodes are ready before all of them are connected.
    """
    deadline = system.monotonic() + TIMEOUT_S
    while True:
        upgrade = (await admin.get_upgrade(GetUpgradeRequest())).upgrade
        if not upgrade.waits_for or system.monotonic() > deadline:
            return upgrade
        await asyncio.sleep(POLL_S)
