"""Turns the `page` and `until` of a request into places, and a place into the `next` of its response.

Any bytes are a place, so a wrong `page` would silently leave out the devices before it. A `next` therefore
ends with a checksum of its place and its search. Only a caller that sets `until` divides the places itself,
and deals in plain ones.
"""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Final

from google.protobuf.message import Message

from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast.keys import KeyRange

if TYPE_CHECKING:
    from holdfast.v1.devices_pb2 import DevicesCountRequest, DevicesFindRequest
    from holdfast.v1.rollouts_pb2 import RolloutsSurveyRequest

    type Paged = DevicesFindRequest | DevicesCountRequest | RolloutsSurveyRequest

CHECKSUM_BYTES: Final = 4


class Paging:
    """The pages of one search."""

    def __init__(self, store: Store, request: Paged, search: Message) -> None:
        """`search` has the fields of the request that decide what the pages contain."""
        self._store = store
        self._request = request
        kind = f"{store.namespace}\0{search.DESCRIPTOR.name}\0"
        self._search = kind.encode() + search.SerializeToString(deterministic=True)

    def places(self) -> KeyRange:
        """Returns the places that are still to be read. Raises INVALID if `page` is not of this search."""
        page = self._request.page
        until = self._request.until
        place = page[:-CHECKSUM_BYTES]
        checksum = page[-CHECKSUM_BYTES:]
        if checksum == self._checksum(place):
            return KeyRange(place, until)
        if page and self._needs_checksum() and not self._is_start_of_shard(page):
            raise invalid(
                "page", "is not the `next` of a page of this search. Leave it out for the first page"
            )
        return KeyRange(page, until)

    def next_at(self, place: bytes) -> bytes:
        """Returns the `next` with which a caller continues at a place. It is empty after the last page."""
        if place and self._needs_checksum():
            return place + self._checksum(place)
        return place

    def _needs_checksum(self) -> bool:
        """Until the upgrade is finalized, another page may be served by a node that knows only places."""
        is_finalized = self._store.groups.is_adopted or self._store.lacks_groups
        return is_finalized and not self._request.HasField("until")

    def _is_start_of_shard(self, place: bytes) -> bool:
        return any(places.start == place for places in self._store.ranges_of(""))

    def _checksum(self, place: bytes) -> bytes:
        return zlib.crc32(self._search + place).to_bytes(CHECKSUM_BYTES)
