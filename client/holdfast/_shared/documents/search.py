"""Examines the documents of one page of a scan, and adds up what such pages have found.

Invariant: the work for a page is bounded, whatever the documents and conditions are. A page that would take
more ends early, and the next one starts at the first key that was not examined.
"""

from __future__ import annotations

import json
import zlib
from collections import Counter
from collections.abc import Mapping, Sequence
from json.encoder import encode_basestring
from typing import Any, Final, NamedTuple, Protocol

from google.protobuf.message import DecodeError

from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.device_values import parsed, unpacked
from holdfast._shared.documents import connections, copied_reports, patches, rows
from holdfast._shared.documents.conditions import CLEAR, INCOMPARABLE, Doubt, path_of
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.selection import DAMAGE, Selection, reader_of
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.device_record_pb2 import DeviceRecord, DeviceSearch

BY_MAX: Final = 4
BUCKETS_MAX: Final = 1000
"""A *bucket* of a count holds the devices that have the same values for `by`. The API calls it a group."""
VALUE_BYTES_MAX: Final = 256
"""The maximum size of a value that names a bucket or appears in a doubt."""
WORK_MAX: Final = 512 << 10
"""The work limit for a page, about 4 ms, measured in bytes of JSON parsed in the same time."""
KEY_WORK: Final = 400
DELTA_WEIGHT: Final = 3


def _plain(value: Any) -> Any:
    if type(value) is dict:
        return {name: _plain(value[name]) for name in sorted(value)}
    if type(value) is list:
        return [*map(_plain, value)]
    if type(value) is float and value.is_integer() and abs(value) < 1e21:
        return int(value)
    return value


def _bucket_text(value: Any) -> str:
    """Returns the JSON text by which a value is counted, or "" if it is too long.

    Equal values, such as 1 and 1.0, get the same text.
    """
    text = encode_basestring(value) if type(value) is str else patches.dumps(value)
    if len(text) > VALUE_BYTES_MAX or (not text.isascii() and len(text.encode()) > VALUE_BYTES_MAX):
        return ""
    if type(value) is str:
        return text
    return patches.dumps(_plain(value))


class Tally:
    """Accumulates the device counts and uncertain comparisons (doubts) from the pages of a search."""

    def __init__(self) -> None:
        self.total = 0
        self.buckets: Counter[tuple[str, ...]] = Counter()
        self._doubts: dict[tuple[str, Doubt], pb.DeviceDoubt] = {}
        self._doubted: Counter[tuple[str, Doubt]] = Counter()
        self._scan = pb.DeviceScan()

    def doubt(self, about: str, kind: Doubt, device: str, value: Any) -> None:
        if (about, kind) not in self._doubts:
            shown = _bucket_text(value) or json.dumps(patches.dumps(value)[:40] + "...")
            self._doubts[about, kind] = pb.DeviceDoubt(about=about, kind=kind, device=device, value=shown)
        self._doubted[about, kind] += 1

    def add(self, other: pb.DevicesCountResponse) -> None:
        """Adds the counts and doubts of another page. Raises INVALID if there are too many buckets."""
        self.total += other.total
        for bucket in other.groups:
            self.buckets[tuple(bucket.values[:])] += bucket.count
        self.add_doubts(other.doubts)
        self.add_scan(other.scan)
        if len(self.buckets) > BUCKETS_MAX:
            raise invalid(
                "by", f"finds more than {BUCKETS_MAX} different values: select fewer devices, or list them"
            )

    def add_doubts(self, doubts: Sequence[pb.DeviceDoubt]) -> None:
        for each in doubts:
            known = self._doubts.setdefault((each.about, each.kind), each)
            if each.device < known.device:  # so that the example does not depend on which shard was quickest
                self._doubts[each.about, each.kind] = each
            self._doubted[each.about, each.kind] += each.count

    def add_scan(self, scan: pb.DeviceScan) -> None:
        self._scan.devices += scan.devices
        self._scan.reason = self._scan.reason or scan.reason

    def message(self) -> pb.DevicesCountResponse:
        scan = self._scan if self._scan.devices else None
        response = pb.DevicesCountResponse(total=self.total, scan=scan)
        for values, count in sorted(self.buckets.items(), key=lambda bucket: (-bucket[1], bucket[0])):
            response.groups.add(values=values, count=count)
        for name in sorted(self._doubts):
            response.doubts.append(self._doubts[name])
            response.doubts[-1].count = self._doubted[name]
        return response


class PageResult(NamedTuple):
    """The result of searching one page.

    Attributes:
        matches: The indexes of the items for the caller. It is empty if the search only counts.
        tally: A message with the counts.
        examined: The number of items examined, starting from the first.
        work: The work done, in the unit of `WORK_MAX`.
    """

    matches: list[int]
    tally: Any
    examined: int
    work: int


class Examiner(Protocol):
    """Examines the pages of one search, at their shards or at the caller."""

    def run(
        self, items: Sequence[tuple[Any, ...]], now_ms: int, limit: int, key_offset: int = 0
    ) -> PageResult:
        """Examines a page of items, skipping any that are not documents.

        Args:
            items: Tuples that begin with a key, its value and its revision.
            now_ms: The current time.
            limit: The number of matches after which to stop, or 0 to only count them.
            key_offset: The number of bytes in each key before the device's name.
        """

    def listed_in(self, tally: bytes, /) -> int:
        """Returns how many devices an encoded tally lists. They count towards the limit, like matches."""


class Search:
    """The `Examiner` for lists and counts: a validated `DeviceSearch`.

    Attributes:
        by: The paths by which matches are grouped.
        reads_connections: Whether the result depends on `DeviceSearch.run`.
    """

    def __init__(self, message: DeviceSearch) -> None:
        """Validates the search. Raises INVALID if it is malformed."""
        if len(message.by) > BY_MAX:
            raise invalid("by", f"has {len(message.by)} paths, at most {BY_MAX} are allowed")
        self.selection = Selection(message.selection, message.run)
        self._by = message.by[:]
        self._home = Home(message.home) if message.HasField("home") else None
        self.by = [path_of(each, "by") for each in self._by]
        self._readers = [reader_of(path, message.run) for path in self.by]
        paths = self.by + self.selection.paths
        self.reads_connections = any(path[0] == connections.ROOT for path in paths)
        deltas = message.selection.differs + sum(path[0] == "delta" for path in paths)
        self._weight = max(1, len(paths) // 2) + DELTA_WEIGHT * (deltas + len(self.selection.comparisons))

    def run(
        self, items: Sequence[tuple[Any, ...]], now_ms: int, limit: int, key_offset: int = 0
    ) -> PageResult:
        tally = Tally()
        matches = list[int]()
        buckets = []
        size = 0
        examined = 0
        size_max = WORK_MAX // self._weight
        is_open = self.selection.is_open
        takes_live = self.selection.takes_live
        takes_deleted = self.selection.takes_deleted
        for item in items:
            if size >= size_max or 0 < limit <= len(matches):
                break
            examined += 1
            if not item[1].startswith((DEFLATED, PLAIN)):
                continue
            try:
                device = item[0][key_offset:].decode()
                data = unpacked(item[1])
                size += KEY_WORK + len(data)
                record = parsed(data)
                if not record.created_ms:
                    continue
                is_taken = takes_deleted if rows.is_gone(record) else takes_live
                if not is_taken:
                    continue
                if not is_open and not self._judge(record, item, now_ms, device, tally):
                    continue
                if self._readers:
                    bucket = tuple([_bucket_text(read(record)) for read in self._readers])
                    if "" in bucket:
                        at = bucket.index("")
                        tally.doubt(self._by[at], INCOMPARABLE, device, self._readers[at](record))
                    else:
                        buckets.append(bucket)
            except (DecodeError, zlib.error, *DAMAGE):
                continue
            matches.append(examined - 1)
        tally.total = len(matches)
        tally.buckets = Counter(buckets)
        return PageResult(matches if limit else [], tally.message(), examined, size * self._weight)

    def listed_in(self, _tally: bytes, /) -> int:
        return 0

    def tally_of(self, counts: Mapping[str, int]) -> pb.DevicesCountResponse | None:
        """Counts without documents, for a search that reads at most one field.

        `counts` has the number of devices for the JSON of each value. Returns None if there is a doubt, which
        needs a device as its example.
        """
        assert self.selection.is_by_values, "anything else needs the documents"
        tally = Tally()
        selection = self.selection
        for text, count in counts.items():
            value = patches.loads(text)
            verdicts = [each.judge(value) for each in selection.conditions]
            verdicts += [(value == each, CLEAR) for each in selection.labels.values()]
            if (False, CLEAR) in verdicts:
                continue
            bucket = (_bucket_text(value),) * len(self.by)
            if "" in bucket or any(doubt for _, doubt in verdicts):
                return None
            tally.total += count
            if bucket:
                tally.buckets[bucket] += count
        return tally.message()

    def _judge(
        self, record: DeviceRecord, item: tuple[Any, ...], now_ms: int, device: str, tally: Tally
    ) -> bool:
        _, value, revision, *_ = item
        if self._home and record.version and not value.endswith(self._home.seal(device, revision)):
            copied_reports.record_copy(record, now_ms - record.created_ms)  # as its next write will
        is_match, doubts = self.selection.judge(record, now_ms)
        for about, kind, doubted in doubts:
            tally.doubt(about, kind, device, doubted)
        return is_match
