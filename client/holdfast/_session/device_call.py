"""The call of a device, as an operation of a stream.

The session recognises the retry of a write, as it does for a put.
"""

from __future__ import annotations

from holdfast._session.call import Call
from holdfast._shared.protocol import wire


class DeviceCall(Call):
    """A call that reads or writes the document of a device.

    Its `key` is the device's name, which routes and orders the call but is not sent as Operation.key.
    """

    __slots__ = ("_sent_at",)
    _sent_at: float
    """When the first attempt with an unknown outcome was sent, or else the latest attempt."""

    def encode(self) -> bytes:
        kind, now = wire.encoded(self.kind), self.get_loop().time()
        if not self.in_doubt:
            self._sent_at = now
        else:
            message = wire.OperationMessage.FromString(kind)
            if hasattr(request := getattr(message, message.WhichOneof("kind") or ""), "waited_ms"):
                request.waited_ms += 1 + int(1000 * (now - self._sent_at))
                kind = message.SerializeToString()
        tail = b"" if self.level else wire.not_after(self.not_after)
        return wire.operation(self.sequence, b"", tail, kind)
