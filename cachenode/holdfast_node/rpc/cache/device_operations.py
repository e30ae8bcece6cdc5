"""What a stream needs from the service Devices, and which operations it leaves to that service.

In a session, the get of a device travels as the get of its key, and its result is made from the key's value.
Whatever needs more than that one read goes through relay.py, which keeps the order of each device.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.op import Op
from holdfast_node.cache.results import OpResult
from holdfast_node.requests.batch import Batch
from holdfast_node.requests.call import Call
from holdfast_node.shard.origin import Origin

KINDS: Final = {"get_device": "Get", "update_device": "Update", "delete_device": "Delete"}
"""The method of Devices for each kind of operation."""

Done = Callable[[pb.Result | HoldfastError, Origin | None], None]
"""Receives the outcome, and the origin of the latest answer about the device's key, if there was one."""


class DeviceOperations(Protocol):
    """Carries out the device operations of streams."""

    def start(self, operation: pb.Operation, frame: Batch, call: Call, done: Done) -> None:
        """Authorizes the operation and starts it. Raises HoldfastError."""

    def response_to_get(self, frame: Batch, op: Op, found: OpResult, origin: Origin) -> bytes | None:
        """Encodes the response from the value of the device's key. None: the operation needs `start`."""
