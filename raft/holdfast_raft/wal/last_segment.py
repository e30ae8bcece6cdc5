"""Continues in the last segment of a WAL, so that a node can start on a disk without room for a new segment.

Invariants:
- Records above the highest mark may exist only in the page cache
  (docs/internals/replication.md#commit-and-durability). They are written again at the same offset and synced
  before anything depends on them.
- Bytes below the highest mark are not touched.
- Bytes after the last valid record are replaced by zeros, so that they can never continue a later record.
- If a crash interrupted the start of the segment, some group states are missing in it. They are written
  before the older segments, which hold the only copy, may be deleted.

The result is the same as if one process had written the whole file.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast_raft.platform.disk import Disk, File
from holdfast_raft.wal.records import (
    COPYING,
    CRC,
    CREATED,
    HEAD,
    HEADER_BYTES,
    MARK,
    STATE,
    SegmentScan,
    is_blank,
    segment_name,
)
from holdfast_raft.wal.replay import SegmentFile, read_segment_bytes


class SegmentEnd(NamedTuple):
    """The position in the last segment where the WAL continues.

    Attributes:
        file: the open segment file.
        offset: offset of the next record.
        crc: CRC that the next record continues.
        stated: groups whose state is in the segment.
    """

    file: File
    offset: int
    crc: int
    stated: set[int]


def make_end_durable(disk: Disk, folder: str, last: SegmentFile, marked: int) -> SegmentEnd:
    """Makes the last segment durable beyond `marked`, the highest mark's LSN. May raise OSError."""
    assert last.header is not None, "the last segment of a chain has a header"
    data = read_segment_bytes(disk, folder, last.id)
    scan = SegmentScan(data, last.header)
    crc_at = HEADER_BYTES - CRC.size
    safe_to = 0  # everything below this offset was synced
    has_more = False  # there are records above the highest mark
    stated: set[int] = set()
    for record in scan:
        if record.kind == MARK:
            continue  # a mark needs no rewrite: the next batch starts with a new one
        if record.kind in (STATE, CREATED, COPYING):
            stated.add(record.group)
        end = record.offset + HEAD.size + len(record.body) + CRC.size
        crc_at = end - CRC.size
        if record.lsn <= marked:
            safe_to = end
        else:
            has_more = True
    goes_on_at = scan.offset if has_more or not safe_to else safe_to
    rewritten = data[safe_to : scan.offset] if goes_on_at == scan.offset else b""
    file = disk.open(f"{folder}/{segment_name(last.id)}")
    try:
        if not is_blank(data, scan.offset):
            rewritten = data[safe_to : scan.offset] + bytes(len(data.rstrip(b"\0")) - scan.offset)
        if rewritten:
            file.write_at(safe_to, [rewritten])
            file.sync()
    except BaseException:
        file.close()
        raise
    (crc,) = CRC.unpack_from(data, crc_at)
    return SegmentEnd(file, goes_on_at, crc, stated)
