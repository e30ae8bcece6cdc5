"""Encodes the MQTT 5 packets that a bridge sends, and parses the ones that it receives.

Paho's client needs more time for the packets of a report than all the rest of the bridge, so it is not used.
"""

from __future__ import annotations

import struct
from typing import Final

CONNACK, PUBLISH, PUBACK, SUBACK, PINGRESP, DISCONNECT = 2, 3, 4, 9, 13, 14
"""The packet types, which are the upper four bits of a packet's first byte."""
DUP, QOS, RETAIN = 8, 6, 1
"""Masks for the first byte of PUBLISH."""
NO_SUBSCRIBERS, FAILURE = 0x10, 0x80
"""Reason codes. All codes from FAILURE upwards are failures."""
PING, GOODBYE = b"\xc0\x00", b"\xe0\x00"
_WITHOUT_RETAINED: Final = 0x20


def _packet(first: int, body: bytes) -> bytes:
    head, size = bytearray((first,)), len(body)
    while size > 0x7F:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    return b"%b%c%b" % (bytes(head), size, body)


def _text(text: str) -> bytes:
    data = text.encode()
    return len(data).to_bytes(2) + data


def connect(client_id: str, user: str, password: str, keepalive_s: int, properties: bytes) -> bytes:
    """Encodes a CONNECT that keeps the session. `properties` must include their length prefix."""
    login = [user, password] if user and password else [user] if user else []
    head = _text("MQTT") + struct.pack(">BBH", 5, (0, 0x80, 0xC0)[len(login)], keepalive_s) + properties
    return _packet(0x10, head + b"".join(map(_text, (client_id, *login))))


def subscribe(number: int, qos_by_filter: dict[str, int]) -> bytes:
    """Encodes a SUBSCRIBE that excludes retained messages, which would take effect again at each start."""
    subscriptions = (_text(each) + bytes((qos | _WITHOUT_RETAINED,)) for each, qos in qos_by_filter.items())
    return _packet(0x82, number.to_bytes(2) + b"\0" + b"".join(subscriptions))


def publish(number: int, topic: str, payload: bytes) -> bytes:
    """Encodes a PUBLISH with QoS 1."""
    return _packet(0x32, b"%b%b\0%b" % (_text(topic), number.to_bytes(2), payload))


def puback(number: int) -> bytes:
    return b"\x40\x02" + number.to_bytes(2)


def sized(data: bytes | bytearray, at: int) -> tuple[int, int]:
    """Decodes the length at `at`, and returns the start and end of the data that follows it.

    Raises IndexError if the length is incomplete.
    """
    if (size := data[at]) <= 0x7F:
        return at + 1, at + 1 + size
    size &= 0x7F
    for count in (1, 2, 3):
        size |= (data[at + count] & 0x7F) << 7 * count
        if data[at + count] <= 0x7F:
            return at + count + 1, at + count + 1 + size
    raise ValueError("a length has more than 4 bytes")


def published(first: int, body: bytes) -> tuple[str, bytes, int]:
    """Returns the topic, payload and packet id of a PUBLISH. The id is 0 with QoS 0."""
    at = 2 + int.from_bytes(body[:2])
    topic, number = body[2:at].decode(), 0
    if first & QOS:
        number, at = int.from_bytes(body[at : at + 2]), at + 2
    return topic, body[sized(body, at)[1] :], number
