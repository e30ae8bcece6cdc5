"""The preface of a stored record, with which a read of the settings needs neither parsing nor hashing.

It holds what that read cannot find at the record's start: the tag of the point, the revision of `desired`,
the version, the row version, and `is_partial`. It consists of fields that the record repeats, and in protobuf
the last one counts. So a parser of any release ignores it, and a writer that does not know it drops it,
rather than leaving it outdated. A record without a preface begins with `created_ms`.
"""

from __future__ import annotations

import re
import struct
from typing import Final

from holdfast._shared.device_prefixes import PLAIN
from holdfast._shared.device_values import SEAL_TAG, record_in
from holdfast._shared.documents.home import Home
from holdfast._shared.varints import VARINTS, varint
from holdfast.v1.device_record_pb2 import DeviceRecord

_AS_SEALS: Final = struct.Struct("<B8sBQ")
_IS_PARTIAL: Final = DeviceRecord(is_partial=True).SerializeToString()
_NUMBER: Final = rb"[\x80-\xff]{0,9}[\x00-\x7f]"
# The preface, and then DeviceRecord.created_ms, perhaps heard_ms, and desired up to the size of its json
_match_start = re.compile(
    rb"%b\x49([\w-]{6})\0\0\x49(.{8})(\x40%b)(?:\x88\x01(%b))?(\x98\x01\x01)?\x08(%b)(?:\x10%b)?\x1a%b\x0a(%b)"
    % (re.escape(PLAIN), *[_NUMBER] * 6),
    re.DOTALL,
).match


def preface_of(record: DeviceRecord, tag: bytes, revision: int) -> bytes:
    """Encodes the preface of a sealed record. A `revision` of 0 stands for that of the key."""
    preface = _AS_SEALS.pack(SEAL_TAG, tag, SEAL_TAG, revision) + b"\x40" + varint(record.version)
    if record.HasField("row_version"):
        preface += b"\x88\x01" + varint(record.row_version)
    if not record.is_partial:
        return preface
    return preface + _IS_PARTIAL


def tag_in(data: bytes) -> bytes:
    """Returns the tag of the point from an encoded record, or b'' if that has no preface."""
    if data and data[0] == SEAL_TAG:
        return data[1:7]
    return b""


def settings_response(device: str, value: bytes, key_revision: int, home: Home) -> bytes | None:
    """Encodes the response to a Get with VIEW_DESIRED. Returns None for a copy, or if there is no preface."""
    start = _match_start(value)
    if start is None or not value.endswith(home.seal(device, key_revision)):
        return None
    tag, stored_revision, version, row_version, is_partial, created_ms, encoded_size = start.groups()
    size = 0
    for byte in encoded_size[::-1]:
        size = size << 7 | byte & 127
    at = start.end()
    text = value[at : at + size]
    if len(text) != size or not (text.isascii() or _is_text(text)):  # a client would fail to parse its frame
        return None
    revision = int.from_bytes(stored_revision, "little") or key_revision
    name = device.encode()
    point = b"%x.%b" % (revision, tag)
    # DeviceSection.json, revision and point
    section = b"".join(
        (b"\x0a", varint(size), text, b"\x10", varint(revision), b"\x1a", VARINTS[len(point)], point)
    )
    if is_partial or (_IS_PARTIAL in value and _may_be_partial(value)):
        section += b"\x28\x01"  # DeviceSection.partial
    # DeviceDocument.device, desired, created_ms, version and row_version
    parts = [
        b"\x0a",
        VARINTS[len(name)],
        name,
        b"\x12",
        varint(len(section)),
        section,
        b"\x30",
        created_ms,
        version,
    ]
    if row_version:
        parts += (b"\x50", row_version)
    document = b"".join(parts)
    return b"\x0a" + varint(len(document)) + document


def _may_be_partial(value: bytes) -> bool:
    """Decodes the record. An older preface lacks `is_partial`, and a text or a number may have its bytes."""
    record = record_in(value)
    return record is None or record.is_partial


def _is_text(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeError:
        return False
    return True
