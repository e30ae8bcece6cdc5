"""Encodes and checks the opaque point of Watch.WatchPrefix (prefix_point.proto).

A point divides the places of a prefix into parts, and has a position for each. It names places as well as
groups, because after a split or merge the groups alone would not tell which keys a position is about.

These functions are pure, and raise only HoldfastError, whatever the input bytes are.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange, position
from holdfast.token import other_origin
from holdfast.units import EVERYWHERE, Units

from holdfast_node import limits
from holdfast_node.requests import field_count
from holdfast_node.requests.messages import invalid
from holdfast_node.v1.prefix_point_pb2 import PrefixPoint

CRC_BYTES: Final = 4

Position = tuple[int, int]
"""A group, and the last of its revisions that was sent."""
Parts = Sequence[tuple[KeyRange, Position | None]]
"""Ranges of places, each with its position, or with None if its snapshot is incomplete."""
_NOWHERE: Final = (0, 0)  # no group has this id


class Subject(NamedTuple):
    """The watched keys. If `is_exact` is set, only the key that equals the prefix is watched."""

    cluster_id: str
    incarnation: int
    namespace: str
    prefix: bytes
    units: Units
    is_exact: bool = False

    @property
    def keys(self) -> KeyRange:
        return keys_of(self.prefix, is_exact=self.is_exact)

    @property
    def places(self) -> KeyRange:
        """The range of places that contains all watched keys."""
        return self.units.places_of(self.keys) or EVERYWHERE


def keys_of(prefix: bytes, *, is_exact: bool) -> KeyRange:
    """Returns the range of keys that a request names."""
    return KeyRange(prefix, prefix + b"\0") if is_exact else KeyRange.of_prefix(prefix)


def encode(subject: Subject, parts: Parts) -> bytes:
    """Encodes a resume point from the positions of a prefix's parts, which must be in order."""
    return sealed(head(subject) + body(parts))


def head(subject: Subject, *, is_partial: bool = False) -> bytes:
    """Encodes the header that all resume points of a WatchPrefix call share.

    `is_partial` means that the client knows the places of its keys.
    """
    point = _without_parts(subject)
    point.partial_snapshots = is_partial
    return point.SerializeToString()


def body(parts: Parts) -> bytes:
    """Encodes the body of a resume point: the boundaries and positions of the prefix's parts.

    They are the same for all prefixes with these parts.
    """
    groups, revisions = zip(*(at or _NOWHERE for _, at in parts), strict=True)
    cuts = [places.start for places, _ in parts[1:]]
    return PrefixPoint(cuts=cuts, groups=groups, revisions=revisions).SerializeToString()


def sealed(content: bytes) -> bytes:
    """Returns an encoded resume point with its CRC-32 checksum appended."""
    return content + zlib.crc32(content).to_bytes(CRC_BYTES)


def decode(subject: Subject, data: bytes) -> Parts:
    """Decodes a resume point into ranges of places, each with its position.

    Raises INVALID, or COMPACTED if only a snapshot can continue from the point.
    """
    point, ours = _parsed(data), _without_parts(subject)
    if point.cluster_id != ours.cluster_id:
        raise _refused(f"belongs to cluster {point.cluster_id[:80]!r}, but this is {ours.cluster_id!r}")
    if point.subject != ours.subject:
        kind = "key" if subject.is_exact else "prefix"
        raise _refused(f"does not belong to this {kind} in namespace {subject.namespace!r}")
    if other := other_origin("", point.incarnation, "", ours.incarnation):
        raise compacted(f"the point is from {other}")
    if point.units != ours.units:
        raise created_again(subject.namespace)
    if not point.groups or (0 in point.groups and not point.partial_snapshots):
        raise compacted("the point is from the middle of a snapshot")
    if not len(point.cuts) + 1 == len(point.groups) == len(point.revisions) <= limits.WATCHES_PER_STREAM_MAX:
        raise _damaged()
    places = subject.places
    if not all(cut and cut in places and len(cut) <= limits.KEY_BYTES_MAX for cut in point.cuts):
        raise _damaged()
    ranges = [KeyRange(*bounds) for bounds in pairwise((places.start, *point.cuts, places.end))]
    if any(each.is_empty() for each in ranges):
        raise _damaged()
    positions = zip(point.groups, point.revisions, strict=True)
    return [(each, at if at[0] else None) for each, at in zip(ranges, positions, strict=True)]


def is_partial(data: bytes) -> bool:
    """Returns whether a point that `decode` has accepted allows partial snapshots."""
    return _parsed(data).partial_snapshots


def created_again(namespace: str) -> HoldfastError:
    """Returns the COMPACTED error for a watch whose namespace was recreated with other units."""
    return compacted(f"namespace {namespace!r} was deleted and created again")


def compacted(why: str) -> HoldfastError:
    """Returns the error for a watch that only a snapshot can continue."""
    return error(Reason.COMPACTED, f"{why}; start with a snapshot (or_snapshot)")


def _without_parts(subject: Subject) -> PrefixPoint:
    units, name = subject.units, position(subject.namespace, subject.prefix)
    return PrefixPoint(
        cluster_id=subject.cluster_id,
        incarnation=subject.incarnation,
        subject=hashlib.blake2b(name, digest_size=8, person=b"exact" if subject.is_exact else b"").digest(),
        units=b"%b%d" % (units.separator, units.parts) if units.hashed else b"",
    )


def _parsed(data: bytes) -> PrefixPoint:
    if len(data) > limits.PREFIX_POINT_BYTES_MAX:
        raise _refused(f"may have {limits.PREFIX_POINT_BYTES_MAX} bytes, this one has {len(data)}")
    content = data[:-CRC_BYTES]
    if not content or sealed(content) != data:
        raise _damaged()
    try:
        return field_count.parse(PrefixPoint, content)
    except DecodeError:
        raise _damaged() from None


def _damaged() -> HoldfastError:
    return _refused("is damaged, or was not made by WatchPrefix")


def _refused(why: str) -> HoldfastError:
    return invalid("point", f"{why}: send the point of this watch's last response, or none")
