"""Turns the `page` and `until` of a request into places, and a place into the `next` of its response.

Any bytes are a place, so a wrong `page` would silently leave out the devices before it. A `next` therefore
ends with a checksum. Only a caller that sets `until` divides the places itself, and deals in plain ones.
"""

from __future__ import annotations

import zlib
from typing import Any, Final, Protocol

from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast.keys import KeyRange

CHECKSUM_BYTES: Final = 4


class Paged(Protocol):
    """A request of Devices.Find, Devices.Count or Rollouts.Survey."""

    page: bytes
    until: bytes

    def HasField(self, field_name: Any) -> bool: ...  # noqa: N802 - protobuf's name


def places_of(store: Store, request: Paged) -> KeyRange:
    """Returns the places that a request has still to read. Raises INVALID if its `page` is made up."""
    place, checksum = request.page[:-CHECKSUM_BYTES], request.page[-CHECKSUM_BYTES:]
    if checksum == _checksum(store, place):
        return KeyRange(place, request.until)
    if request.page and _needs_checksum(store, request):
        shard_starts = {places.start for places in store.ranges_of("")}
        if request.page not in shard_starts:
            problem = f"is not the `next` of a page in namespace {store.namespace}"
            raise invalid("page", f"{problem}. Leave it out for the first page")
    return KeyRange(request.page, request.until)


def next_for(store: Store, request: Paged, place: bytes) -> bytes:
    """Returns the `next` with which a caller continues at a place. It is empty after the last page."""
    if place and _needs_checksum(store, request):
        return place + _checksum(store, place)
    return place


def _needs_checksum(store: Store, request: Paged) -> bool:
    """Until the upgrade is finalized, another page may be served by a node that knows only places."""
    is_finalized = store.groups.is_adopted or store.lacks_groups
    return is_finalized and not request.HasField("until")


def _checksum(store: Store, place: bytes) -> bytes:
    return zlib.crc32(store.namespace.encode() + b"\0" + place).to_bytes(CHECKSUM_BYTES)
