"""What a stream needs from the service Devices, and which operations it leaves to that service.

device_router.py decides which way each operation of a session takes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.devices_pb2 import DevicesUpdateRequest

from holdfast_node.cache.op import DeviceCall, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.requests.batch import Batch
from holdfast_node.requests.call import Call
from holdfast_node.shard.origin import Origin

KINDS: Final = {"get_device": "Get", "update_device": "Update", "delete_device": "Delete"}
"""The method of Devices for each kind of operation."""
LABELS: Final = {kind: f"Devices/{method}" for kind, method in KINDS.items()}
"""For the metrics."""

Done = Callable[[pb.Result | HoldfastError, Origin | None], None]
"""Receives the outcome, and the origin of the latest answer about the device's key, if there was one."""


class Reader(Protocol):
    """Answers the gets of one frame."""

    def response(self, op: Op, call: DeviceCall, found: OpResult, origin: Origin) -> bytes | None:
        """Encodes the response from the value of the device's key. None: the operation needs `start`."""


class Prepared(Protocol):
    """An update that was computed from the leader's copy of its document.

    Attributes:
        data, op: the compare-and-set that stores it, and thereby proves that the copy was current.
    """

    data: bytes
    op: Op

    def end(self) -> None:
        """Call it once, when the compare-and-set has any outcome."""

    def result(self, revision: int) -> bytes:
        """Encodes the Result, after the compare-and-set has succeeded with this revision."""


class Updater(Protocol):
    """Prepares the updates of one frame."""

    def wait(self, op: Op, then: Callable[[], None]) -> bool:
        """Returns whether the update should wait for a prepared one of its device, whose end calls `then`."""

    def prepare(self, op: Op, request: DevicesUpdateRequest) -> Prepared | None:
        """None: the operation needs `start`."""


class DeviceOperations(Protocol):
    """Carries out the device operations of streams."""

    def start(self, operation: pb.Operation, frame: Batch, call: Call, done: Done) -> None:
        """Authorizes the operation and starts it. Raises HoldfastError."""

    def reader(self, frame: Batch) -> Reader:
        """Checks what the gets of a frame share. The result is valid until other work of the node runs."""

    def updater(self, frame: Batch) -> Updater:
        """The same for its updates."""
