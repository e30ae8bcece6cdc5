"""The interface through which a stream passes device operations to the Devices service.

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
"""The metrics label for each kind of operation."""

Done = Callable[[pb.Result | HoldfastError, Origin | None], None]
"""Receives the outcome, and the origin of the latest answer about the device's key, if there was one."""


class Reader(Protocol):
    """Builds the responses to the device gets of one frame."""

    def response(self, op: Op, call: DeviceCall, found: OpResult, origin: Origin) -> bytes | None:
        """Encodes the response from the value of the device's key.

        Returns None if the operation must go through `start`.
        """


class Prepared(Protocol):
    """An update that was computed from the leader's copy of its document.

    Attributes:
        data, op: The compare-and-set that stores the update, encoded and decoded. Its success proves that the
            copy was current.
    """

    data: bytes
    op: Op

    def end(self) -> None:
        """Ends the update. Call this once, when the compare-and-set has an outcome of any kind."""

    def result(self, revision: int) -> bytes:
        """Encodes the Result, after the compare-and-set has succeeded with this revision."""


class Updater(Protocol):
    """Turns the device updates of one frame into compare-and-set operations."""

    def wait(self, op: Op, then: Callable[[], None]) -> bool:
        """Returns whether the update must wait for a prepared update of the same device.

        If so, `then` is called when that update ends.
        """

    def prepare(self, op: Op, request: DevicesUpdateRequest) -> Prepared | None:
        """Computes the compare-and-set for a device update.

        Returns None if the operation must go through `DeviceOperations.start` instead.
        """


class DeviceOperations(Protocol):
    """Carries out the device operations of streams."""

    def start(self, operation: pb.Operation, frame: Batch, call: Call, done: Done) -> None:
        """Authorizes the operation and starts it. Raises HoldfastError."""

    def reader(self, frame: Batch) -> Reader:
        """Returns a reader for the frame's gets, after making the checks that they share.

        The reader is valid only until other work of the node runs.
        """

    def updater(self, frame: Batch) -> Updater:
        """Returns an `Updater` that prepares the frame's device updates.

        It is valid only until other work of the node runs.
        """
