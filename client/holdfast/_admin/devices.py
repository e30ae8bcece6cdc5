"""Gives the bulk commands access to many devices at once."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Any

from holdfast.client import Client
from holdfast.devices._listing import Listing
from holdfast.devices._results import device_of
from holdfast.keys import KeyRange

__all__ = ["Listing", "call_many_devices", "device_of", "listable_ranges"]


def call_many_devices(client: Client, requests: Sequence[Any]) -> Awaitable[list[Any]]:
    """Sends writes of devices, or else gets, to all their shards at once. Returns each response or error."""
    return client.devices._service.call_many(client.namespace, requests, client.timeout_s)


async def listable_ranges(client: Client, prefix: str) -> list[KeyRange]:
    """Returns ranges of places, in order, whose devices with this prefix can be listed at once."""
    return await client.devices._service.listable_ranges(client.namespace, prefix, client.timeout_s)
