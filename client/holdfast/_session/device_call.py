"""The get, update or delete of a device, as an operation of a stream.

Nodes recognise a retry by the request's `request_id` or `created_ms`, not by its sequence. So a call can
continue as a unary call at any attempt.
"""

from __future__ import annotations

from typing import Any, Final

from holdfast._session.call import LINEARIZABLE, WRITE, Call
from holdfast._shared.protocol import wire
from holdfast.v1 import devices_pb2 as pb

FIELDS: Final[dict[type, str]] = {
    pb.DevicesGetRequest: "get_device",
    pb.DevicesUpdateRequest: "update_device",
    pb.DevicesDeleteRequest: "delete_device",
}
"""The field of Operation, and of Result, for each type of request."""


class OlderNodeError(Exception):
    """Ends a call whose node takes no device operations. doubt_began: as in `unary.call`."""

    def __init__(self, doubt_began: float) -> None:
        self.doubt_began = doubt_began


class DeviceCall(Call):
    """Its `key` is the device's name, which routes and orders the call but is not sent as Operation.key."""

    __slots__ = ("_sent_at",)
    _sent_at: float
    """When the first attempt in doubt was sent, or else the latest attempt."""

    def encode(self) -> bytes:
        kind, now = wire.encoded(self.kind), self.get_loop().time()
        if not self.in_doubt:
            self._sent_at = now
        elif (message := wire.OperationMessage.FromString(kind)).HasField("update_device"):
            message.update_device.waited_ms += 1 + int(1000 * (now - self._sent_at))
            kind = message.SerializeToString()
        return wire.operation(self.sequence, b"", b"", kind)

    def leave_stream(self) -> None:
        """Hands the call back to its caller, who continues with a unary call."""
        self.table.pop(self.sequence, None)
        self.set_exception(OlderNodeError(self._sent_at if self.in_doubt else 0.0))


def fits_stream(request: Any) -> bool:
    """Whether a session may send this request of the service Devices as an operation."""
    if isinstance(request, pb.DevicesUpdateRequest):
        return bool(request.request_id) and not request.with_documents
    if isinstance(request, pb.DevicesDeleteRequest):
        return bool(request.created_ms)
    return isinstance(request, pb.DevicesGetRequest)


def kind_of(request: Any) -> bytes:
    """Encodes Operation.kind, without the namespace, which the frame has."""
    field = FIELDS[type(request)]
    message = wire.OperationMessage(**{field: request})
    getattr(message, field).ClearField("namespace")
    return message.SerializeToString()


def level_of(request: Any) -> int:
    """Returns `Call.level`. A fetch may have to write, so it goes to the leader."""
    if not isinstance(request, pb.DevicesGetRequest):
        return WRITE
    return LINEARIZABLE if request.fetch else request.level or LINEARIZABLE
