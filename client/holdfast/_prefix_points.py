"""Converts between the resume point of `Watch.WatchPrefix` and a watch's per-shard resume points.

The format is PrefixPoint of proto/holdfast_node/v1/prefix_point.proto, followed by a checksum. The SDK does
not have that package, so it describes the fields that it needs itself. All others are kept as they came.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from functools import cache
from itertools import pairwise
from typing import Any, Final, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from holdfast.keys import KeyRange
from holdfast.units import Units

CRC_BYTES: Final = 4


class RangePoint(NamedTuple):
    """A watch's progress in one range of places. `group` is 0 while its snapshot is incomplete."""

    places: KeyRange
    group: int = 0
    revision: int = 0


@cache
def _message_class() -> Any:
    field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="prefix_point.proto", syntax="proto3")
    add = file.message_type.add(name="PrefixPoint").field.add
    add(name="cluster_id", number=1, type=field.TYPE_STRING, label=field.LABEL_OPTIONAL)
    add(name="incarnation", number=2, type=field.TYPE_UINT64, label=field.LABEL_OPTIONAL)
    add(name="units", number=4, type=field.TYPE_BYTES, label=field.LABEL_OPTIONAL)
    add(name="cuts", number=5, type=field.TYPE_BYTES, label=field.LABEL_REPEATED)
    add(name="groups", number=6, type=field.TYPE_UINT64, label=field.LABEL_REPEATED)
    add(name="revisions", number=7, type=field.TYPE_UINT64, label=field.LABEL_REPEATED)
    add(name="partial_snapshots", number=8, type=field.TYPE_BOOL, label=field.LABEL_OPTIONAL)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("PrefixPoint"))


class PrefixPoint:
    """A decoded resume point of a `WatchPrefix` call. `places` is the range of the whole prefix."""

    def __init__(self, data: bytes, places: KeyRange) -> None:
        self._message = message = _message_class().FromString(data[:-CRC_BYTES])
        self.cluster_id: str = message.cluster_id
        self.incarnation: int = message.incarnation
        ranges = [KeyRange(*bounds) for bounds in pairwise((places.start, *message.cuts, places.end))]
        self.chunks = [
            RangePoint(*each) for each in zip(ranges, message.groups, message.revisions, strict=True)
        ]

    def has_units(self, units: Units) -> bool:
        """Returns whether this resume point was created with the same key hashing settings as `units`."""
        return bool(
            self._message.units == (b"%b%d" % (units.separator, units.parts) if units.hashed else b"")
        )

    def moved_to(self, chunks: Sequence[RangePoint], *, with_snapshots: bool) -> bytes:
        """Encodes this resume point with `chunks` as its ranges. They must cover the prefix in order."""
        message = self._message
        message.cuts[:] = [chunk.places.start for chunk in chunks[1:]]
        message.groups[:] = [chunk.group for chunk in chunks]
        message.revisions[:] = [chunk.revision for chunk in chunks]
        message.partial_snapshots = with_snapshots
        content: bytes = message.SerializeToString()
        return content + zlib.crc32(content).to_bytes(CRC_BYTES)
