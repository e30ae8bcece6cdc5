"""Reads the rows of `holdfast device history`."""

from __future__ import annotations

from typing import Final

from holdfast._admin.clients import call_devices
from holdfast._shared.documents import patches
from holdfast._shared.protocol.argument_types import text
from holdfast.client import Client
from holdfast.v1.devices_pb2 import DeviceFieldChange, DevicesHistoryRequest, DevicesHistoryResponse

from holdfast_cli.output import Fields

ROWS_MAX: Final = 1000
"""The highest `limit` of Devices.History."""


async def read(client: Client, device: str, section: str, limit: int) -> DevicesHistoryResponse | None:
    """Returns the latest changes of a device, or None if it has neither a document nor a history.

    An empty `section` means all of them.
    """
    request = DevicesHistoryRequest(
        device=text(device, "device"), section=section, limit=min(limit, ROWS_MAX)
    )
    history: DevicesHistoryResponse = await call_devices(client, request)
    if history.changes or await client.devices.get(device) is not None:
        return history
    # Another section may show that the device was deleted.
    of_all_sections = await call_devices(client, DevicesHistoryRequest(device=device, limit=1))
    return history if of_all_sections.changes else None


def row_of(change: DeviceFieldChange) -> Fields:
    row: Fields = {
        "revision": change.revision,
        "time_ms": change.time_ms or None,
        "section": change.section,
        "path": change.path,
        "value": patches.loads(change.value),
    }
    if change.previous:  # the shard still has the write
        row |= {"author": change.author, "previous": patches.loads(change.previous)}
    if change.rollout:
        row |= {"rollout": change.rollout, "taken_back": change.taken_back}
    return row


def made_by(row: Fields) -> str:
    """Describes the user and the rollout that made a change, as far as they are known."""
    name = row.get("rollout")
    rollout = name and f"(rollout {patches.printable(name)}{', taken back' * row['taken_back']})"
    return " ".join(filter(None, (row.get("author"), rollout)))
