"""The get, update or delete of a device, as an operation of a stream.

Nodes recognise a retry by the request's `request_id` or `created_ms`, not by its sequence. So a call can
continue as a unary call at any attempt.
"""

from __future__ import annotations

from holdfast._session.call import Call
from holdfast._shared.protocol import wire


class OlderNodeError(Exception):
    """Ends a call whose node does not accept device operations on the stream.

    `doubt_began` has the same meaning as in `unary.call`.
    """

    def __init__(self, doubt_began: float) -> None:
        self.doubt_began = doubt_began


class DeviceCall(Call):
    """A call that gets, updates or deletes a device.

    Its `key` is the device's name, which routes and orders the call but is not sent as Operation.key.
    """

    __slots__ = ("_sent_at",)
    _sent_at: float
    """When the first attempt with an unknown outcome was sent, or else the latest attempt."""

    def encode(self) -> bytes:
        kind, now = wire.encoded(self.kind), self.get_loop().time()
        if not self.in_doubt:
            self._sent_at = now
        elif (message := wire.OperationMessage.FromString(kind)).HasField("update_device"):
            message.update_device.waited_ms += 1 + int(1000 * (now - self._sent_at))
            kind = message.SerializeToString()
        return wire.operation(self.sequence, b"", b"", kind)

    def leave_stream(self) -> None:
        """Ends the call with `OlderNodeError`, so that the caller repeats it as a unary call."""
        self.table.pop(self.sequence, None)
        self.set_exception(OlderNodeError(self._sent_at if self.in_doubt else 0.0))
