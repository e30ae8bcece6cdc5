"""Defines the ticket with which a Fill identifies the loading marker that it may replace.

A ticket grants no permission.
"""

from __future__ import annotations

import base64
import struct
import zlib
from typing import Final, NamedTuple

from holdfast_node.requests.messages import invalid

_MARKER: Final = struct.Struct(">QQQ")
_TIME_BYTES: Final = 8
_CHECKSUM_BYTES: Final = 4


class Ticket(NamedTuple):
    """Identifies a key's loading marker by its revision, shard and cluster incarnation.

    Attributes:
        claimed_ms: The shard's time at which the holder claimed the key, or 0 if it has no claim, or the
            cluster has nodes that could not read that time.
    """

    incarnation: int
    group: int
    revision: int
    claimed_ms: int = 0

    def encode(self, namespace: str, key: bytes) -> str:
        fields = _MARKER.pack(self.incarnation, self.group, self.revision)
        if self.claimed_ms:
            fields += self.claimed_ms.to_bytes(_TIME_BYTES)
        checksum = zlib.crc32(b"%b%b\0%b" % (fields, namespace.encode(), key))
        return base64.urlsafe_b64encode(fields + checksum.to_bytes(_CHECKSUM_BYTES)).decode()

    @classmethod
    def decode(cls, text: str, namespace: str, key: bytes) -> Ticket:
        """Decodes a ticket. Raises INVALID if it is damaged or belongs to another key."""
        try:
            fields = base64.b64decode(text, altchars=b"-_", ignorechars=b"")[:-_CHECKSUM_BYTES]
            incarnation, group, revision = _MARKER.unpack_from(fields)
            claimed_ms = int.from_bytes(fields[_MARKER.size : _MARKER.size + _TIME_BYTES])
            ticket = cls(incarnation, group, revision, claimed_ms)
        except ValueError, struct.error:
            ticket = None
        if ticket is None or ticket.encode(namespace, key) != text:
            raise invalid("ticket", f"must come from a Load of this key and namespace, but is {text!r:.60}")
        return ticket
