"""Reads a WAL without changing it, for `holdfast wal dump` and `holdfast wal verify`.

The node may be running and change the files during the read. Therefore `verify` retries a read that found
damage. Use it with a ReadOnlyDisk.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple
from zlib import crc32

from holdfast_raft.platform.disk import Disk
from holdfast_raft.wal.records import (
    BASE,
    COPY,
    COPYING,
    CREATED,
    ENTRY,
    HARD,
    KEEP_SUFFIX,
    KIND_NAMES,
    MARK,
    STATE,
    TRUNCATE,
    LogShortened,
    Record,
    SegmentScan,
    WalDamaged,
    is_blank,
    parse_copying,
    parse_created,
    parse_hard,
    parse_header,
    parse_state,
    segment_name,
    segment_number,
)
from holdfast_raft.wal.replay import Replay, read_segment_bytes, replay_wal
from holdfast_raft.wal.wal import FOLDER

_ATTEMPTS_MAX = 3

Fields = Mapping[str, object]


class Line(NamedTuple):
    """One record, mark or header in a segment. `lsn` is 0 for headers, marks and unreadable bytes."""

    segment: str
    offset: int
    lsn: int
    kind: str
    group: int
    fields: Fields


@dataclass(frozen=True, slots=True)
class WalCheck:
    """The result of checking whether a node could start with a WAL.

    Attributes:
        damage: The error that `Wal.open` would raise, if any.
        segments, records, groups: The number of valid segments, records and groups.
        last_lsn: The LSN of the last readable record.
        synced_to: The LSN of the highest mark. A node refuses to start if anything up to it is damaged.
        torn: Where unreadable bytes follow the last record, if they do. The next start removes them.
    """

    damage: str = ""
    segments: int = 0
    records: int = 0
    groups: int = 0
    last_lsn: int = 0
    synced_to: int = 0
    torn: str = ""

    @property
    def ok(self) -> bool:
        return not self.damage


def dump(disk: Disk, folder: str = FOLDER) -> Iterator[Line]:
    """Yields everything readable in each segment, oldest first, including replaced records."""
    for name in disk.names(folder):
        number = segment_number(name)
        if number is None:
            continue
        try:
            data = read_segment_bytes(disk, folder, number)
        except FileNotFoundError:
            continue  # deleted since it was listed
        header = parse_header(data)
        if header is None:
            kind = "spare" if is_blank(data, 0) else "damaged"
            yield Line(name, 0, 0, kind, 0, {"bytes": len(data)})
            continue
        state = header._asdict() | {"wal_id": header.wal_id.hex()}
        yield Line(name, 0, 0, "header", 0, state)
        scan = SegmentScan(data, header)
        for record in scan:
            yield _line(name, record)
        if scan.ended_by != "zeros":
            yield Line(name, scan.offset, 0, "unreadable", 0, {"why": scan.ended_by})


def first_wal_id(disk: Disk) -> bytes:
    """Returns the WAL id in the oldest valid header, or b'' if there is none."""
    headers = (line for line in dump(disk) if line.kind == "header")
    return next((bytes.fromhex(str(header.fields["wal_id"])) for header in headers), b"")


def verify(disk: Disk, folder: str = FOLDER, check: Callable[[Replay], None] = lambda _: None) -> WalCheck:
    """Reads the whole WAL as a starting node would. `check` sees the replay and may raise LogShortened."""
    damage = ""
    for _ in range(_ATTEMPTS_MAX):
        try:
            return _verify_once(disk, folder, check)
        except (WalDamaged, LogShortened, FileNotFoundError) as error:
            damage = str(error)
    return WalCheck(damage=damage)


def _verify_once(disk: Disk, folder: str, check: Callable[[Replay], None]) -> WalCheck:
    kinds: Counter[int] = Counter()

    def visit(_segment: int, record: Record) -> None:
        kinds[record.kind] += 1

    replay = replay_wal(disk, folder, visit)
    check(replay)
    return _result(replay, kinds.total() - kinds[MARK])


def _result(replay: Replay, records: int) -> WalCheck:
    torn = ""
    if replay.torn is not None:
        segment, offset = replay.torn
        torn = f"{segment_name(segment)} from offset {offset} on"
    return WalCheck(
        segments=len(replay.chain),
        records=records,
        groups=sum(not log.state.retired for log in replay.groups.values()),
        last_lsn=replay.last_lsn,
        synced_to=replay.marked,
        torn=torn,
    )


def _line(name: str, record: Record) -> Line:
    kind = KIND_NAMES[record.kind] if record.kind < len(KIND_NAMES) else f"kind {record.kind}"
    if record.kind == MARK:
        return Line(name, record.offset, 0, kind, 0, {"synced_to": record.lsn})
    return Line(name, record.offset, record.lsn, kind, record.group, _fields(record))


def _fields(record: Record) -> Fields:
    read = _READERS.get(record.kind)
    return {} if read is None else read(record)


def _entry_fields(record: Record) -> Fields:
    """Returns an entry's fields, with the CRC-32 of its content for comparing the logs of two nodes."""
    crc = crc32(record.body)
    return {"index": record.index, "term": record.term, "bytes": len(record.body), "crc": crc}


def _base_fields(record: Record) -> Fields:
    return {"index": record.index, "term": record.term, "keep_suffix": record.body == KEEP_SUFFIX}


def _created_fields(record: Record) -> Fields:
    created = parse_created(record.group, record.body)
    return {
        "members": list(created.members),
        "base_index": created.base_index,
        "base_term": created.base_term,
        "term": created.first_term,
        "vote": created.first_vote,
        "snapshot_crc": created.snapshot_crc,
        "about_bytes": len(created.about),
    }


def _state_fields(record: Record) -> Fields:
    state = parse_state(record)
    return {
        "term": state.term,
        "vote": state.vote,
        "base_index": state.base_index,
        "base_term": state.base_term,
        "last": state.last,
        "retired": state.retired,
        "members": list(state.created.members) if state.created else [],
        "born_term": state.created.first_term if state.created else 0,
        "born_index": state.created.base_index if state.created else 0,
        "about_bytes": len(state.created.about) if state.created else 0,
        "copying": state.copying or 0,
    }


_READERS: dict[int, Callable[[Record], Fields]] = {
    BASE: _base_fields,
    CREATED: _created_fields,
    COPY: _entry_fields,
    COPYING: lambda record: {"source": parse_copying(record.body)},
    ENTRY: _entry_fields,
    HARD: lambda record: {"term": record.term, "vote": parse_hard(record.body)},
    STATE: _state_fields,
    TRUNCATE: lambda record: {"from_index": record.index},
}
