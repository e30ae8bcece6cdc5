"""The connection state that an MQTT bridge records in a document, and the device's last rejection.

Invariant: a note about a connection counts only while BRIDGE_KEY names the run of the bridge that made it,
and only in the home where it was made. Otherwise the state is unknown. See docs/internals/devices.md.
"""

from __future__ import annotations

import struct
from typing import Any, Final

from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord

RUN: Final = struct.Struct("<Q")
"""The format of the run id at the start of `BRIDGE_KEY`'s value. The bridge's job id follows it."""
ROOT: Final = "connection"
FIELDS: Final = ("state", "since_ms", "rejected", "rejection", "rejection_ms")
STATES = CONNECTED, DISCONNECTED, UNKNOWN = "connected", "disconnected", "unknown"
REJECTION_CHARS_MAX: Final = 200


def run_in(value: bytes, home: int) -> int:
    """Returns the run id that marks a device's connection state as current, or 0 if no bridge is running.

    `value` is the value of `BRIDGE_KEY`.
    """
    if len(value) < RUN.size:
        return 0
    stored: int = RUN.unpack_from(value)[0]
    return stored ^ home


def fields_of(record: DeviceRecord, run: int) -> dict[str, Any]:
    """Returns the `DeviceConnection` fields that have a value. `run` is the result of `run_in`."""
    connection = record.connection
    fields: dict[str, Any] = {"state": UNKNOWN, "rejected": False}
    if run and connection.run == run:
        fields["state"] = CONNECTED if connection.connected else DISCONNECTED
        fields["since_ms"] = connection.since_ms
    if connection.rejection:
        # A bridge that has restarted does not know which devices it has rejected before.
        was_heard = (
            record.HasField("heard_ms") and record.created_ms + record.heard_ms > connection.rejection_ms
        )
        fields["rejected"] = not (connection.accepted_since or was_heard)
        fields["rejection"] = connection.rejection
        fields["rejection_ms"] = connection.rejection_ms
    return fields


def apply(record: DeviceRecord, note: pb.DeviceConnectionNote, now_ms: int, home: int) -> bool:
    """Applies a bridge's report about a connection, and returns whether the record changed.

    A report that is no newer than the stored connection state changes nothing.
    """
    connection = record.connection
    run = note.run ^ home
    if connection.run == run and note.number <= connection.number:
        return False
    if note.HasField("connected"):
        connection.run = run
        connection.number = note.number
        connection.connected = note.connected
        connection.since_ms = max(1, now_ms - note.since_ago_ms)
    if note.rejection:
        connection.rejection = note.rejection[:REJECTION_CHARS_MAX]
        connection.accepted_since = note.accepted_since
        connection.rejection_ms = max(1, now_ms - note.rejection_ago_ms)
    return note.HasField("connected") or bool(note.rejection)
