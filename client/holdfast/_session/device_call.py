"""The call of a device, as an operation of a stream.

From feature level 8, the session recognises the retry of a write, as it does for a put. Below that level, the
request has a `request_id` or `created_ms`, so that it can continue as a unary call at any attempt.
"""

from __future__ import annotations

from holdfast._session.call import Call
from holdfast._shared.protocol import wire

_NEWER_KINDS = (b"\xe2\x01", b"\xea\x01")  # the tags of Operation.sync_device and import_device


class OlderNodeError(Exception):
    """Ends a call whose node does not accept device operations on the stream.

    `doubt_began` has the same meaning as in `unary.call`.
    """

    def __init__(self, doubt_began: float) -> None:
        self.doubt_began = doubt_began


class DeviceCall(Call):
    """A call that reads or writes the document of a device.

    Its `key` is the device's name, which routes and orders the call but is not sent as Operation.key.
    """

    __slots__ = ("_has_deadline", "_sent_at")
    _sent_at: float
    """When the first attempt with an unknown outcome was sent, or else the latest attempt."""

    def fits(self, *, takes_devices: bool, writes_devices: bool) -> bool:
        """Prepares an attempt at a node with these fields in its welcome. Returns whether it can be made."""
        self._has_deadline = writes_devices and not self.level
        return writes_devices or (takes_devices and not wire.encoded(self.kind).startswith(_NEWER_KINDS))

    def encode(self) -> bytes:
        kind, now = wire.encoded(self.kind), self.get_loop().time()
        if not self.in_doubt:
            self._sent_at = now
        else:
            message = wire.OperationMessage.FromString(kind)
            if hasattr(request := getattr(message, message.WhichOneof("kind") or ""), "waited_ms"):
                request.waited_ms += 1 + int(1000 * (now - self._sent_at))
                kind = message.SerializeToString()
        return wire.operation(
            self.sequence, b"", wire.not_after(self.not_after) if self._has_deadline else b"", kind
        )

    def leave_stream(self) -> None:
        """Ends the call with `OlderNodeError`, so that the caller repeats it as a unary call."""
        self.table.pop(self.sequence, None)
        self.set_exception(OlderNodeError(self._sent_at if self.in_doubt else 0.0))
