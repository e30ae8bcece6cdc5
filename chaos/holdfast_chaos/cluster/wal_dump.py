"""The content of a node's write-ahead log, as `holdfast wal dump` prints it."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from holdfast_chaos.cluster.holdfast_cli import run_cli


@dataclass(frozen=True, order=True, slots=True)
class Entry:
    """A log entry, represented by its index, its term and the CRC of its content."""

    index: int
    term: int
    crc: int


@dataclass(slots=True)
class Log:
    """The log of one group, as rebuilt from the records of a WAL.

    Attributes:
        term: The latest term that the replica knew.
        last: The index of the last entry, or of the snapshot that replaces all entries.
        born: The term and index at the replica's creation, or (0, 0) if the dump no longer shows them or the
            replica has not been created yet.
        base: The index of the latest snapshot, which replaces all entries up to that index.
        is_copy: Whether the replica is still a copy that follows another group's log.
        is_retired: Whether the replica was removed.
    """

    term: int = 0
    last: int = 0
    born: tuple[int, int] = (0, 0)
    base: int = 0
    is_copy: bool = False
    is_retired: bool = False
    _entries: dict[int, Entry] = field(default_factory=dict)

    @property
    def entries(self) -> list[Entry]:
        """The valid entries, in order of index."""
        return sorted(self._entries.values())

    @property
    def terms(self) -> list[tuple[int, int]]:
        """The index and term of each entry that begins a new term."""
        entries = self.entries
        before = [0, *(entry.term for entry in entries)]
        return [(e.index, e.term) for e, term in zip(entries, before, strict=False) if e.term != term]

    def apply(self, kind: str, fields: dict[str, Any]) -> None:
        """Applies the next record. `GroupState` in the server's wal/records.py defines the kinds."""
        if (change := _CHANGES.get(kind)) is not None:
            change(self, fields)
        if kind in ("base", "state", "truncate", "retire"):
            self._prune()

    def _retire(self, _: dict[str, Any]) -> None:
        self.is_retired = True

    def _born(self, fields: dict[str, Any]) -> None:
        self.born = (fields["term"], fields["base_index"])
        self.term = fields["term"]
        if not self.is_copy:  # a copy keeps the entries that it has followed
            self.base = self.last = fields["base_index"]
        self.is_copy = False

    def _copying(self, _: dict[str, Any]) -> None:
        self.is_copy = True

    def _state(self, fields: dict[str, Any]) -> None:
        self.term, self.base, self.last = fields["term"], fields["base_index"], fields["last"]
        self.born = (fields["born_term"], fields["born_index"])
        self.is_retired, self.is_copy = fields["retired"], bool(fields["copying"])

    def _hard(self, fields: dict[str, Any]) -> None:
        self.term = fields["term"]

    def _rebase(self, fields: dict[str, Any]) -> None:
        self.base = fields["index"]
        if not fields["keep_suffix"] or self.base > self.last:
            self.last = self.base

    def _append(self, fields: dict[str, Any]) -> None:
        self.last = fields["index"]
        self._store(fields)

    def _store(self, fields: dict[str, Any]) -> None:
        if self.base < fields["index"] <= self.last:
            self._entries[fields["index"]] = Entry(fields["index"], fields["term"], fields["crc"])

    def _truncate(self, fields: dict[str, Any]) -> None:
        self.last = fields["from_index"] - 1

    def _prune(self) -> None:
        first, last = (self.base + 1, self.last) if not self.is_retired else (1, 0)
        self._entries = {index: entry for index, entry in self._entries.items() if first <= index <= last}


_CHANGES: Final[dict[str, Callable[[Log, dict[str, Any]], None]]] = {
    "base": Log._rebase,
    "born": Log._born,
    "copy": Log._store,  # an entry that was copied from a segment before its deletion
    "copying": Log._copying,
    "entry": Log._append,
    "hard": Log._hard,
    "retire": Log._retire,
    "state": Log._state,
    "truncate": Log._truncate,
}


async def dumped(folder: Path) -> bytes:
    """Runs `holdfast wal dump` on a folder and returns its output, or no bytes if it failed."""
    status, out = await run_cli("wal", "dump", str(folder), "-o", "json")
    return out if status == 0 else b""


def logs(dump: bytes) -> dict[int, Log]:
    """Parses a dump into the log of each group, sorted by group.

    If an entry was written several times, the last write wins.
    """
    logs_by_group: dict[int, Log] = {}
    for group, kind, fields in _records(dump):
        if kind == "copying":
            logs_by_group[group] = Log()  # a new copy replaces everything before
        logs_by_group.setdefault(group, Log()).apply(kind, fields)
    return dict(sorted(logs_by_group.items()))


def _records(dump: bytes) -> Iterator[tuple[int, str, dict[str, Any]]]:
    for line in dump.splitlines():
        record = json.loads(line)
        if record["group"]:
            yield record["group"], record["kind"], record["fields"]
