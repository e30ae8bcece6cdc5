"""Defines the ticket with which a Fill identifies the loading marker that it may replace.

A ticket grants no permission.
"""

from __future__ import annotations

import base64
import struct
import zlib
from typing import Final, NamedTuple

from holdfast_node.requests.messages import invalid

_FIELDS: Final = struct.Struct(">QQQ")


class Ticket(NamedTuple):
    """Identifies a key's loading marker by its revision, shard and cluster incarnation."""

    incarnation: int
    group: int
    revision: int

    def encode(self, namespace: str, key: bytes) -> str:
        fields = _FIELDS.pack(*self)
        checksum = zlib.crc32(b"%b%b\0%b" % (fields, namespace.encode(), key))
        return base64.urlsafe_b64encode(fields + checksum.to_bytes(4)).decode()

    @classmethod
    def decode(cls, text: str, namespace: str, key: bytes) -> Ticket:
        """Decodes a ticket. Raises INVALID if it is damaged or belongs to another key."""
        try:
            ticket = cls(*_FIELDS.unpack_from(base64.urlsafe_b64decode(text)))
        except (ValueError, struct.error):
            ticket = None
        if ticket is None or ticket.encode(namespace, key) != text:
            raise invalid("ticket", f"must come from a Load of this key and namespace, but is {text!r:.60}")
        return ticket
