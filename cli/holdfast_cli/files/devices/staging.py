"""Validates the devices of an import as the nodes will, and stores them until all are validated.

The devices are kept in a temporary SQLite database, so that a pipe is read only once and memory does not grow
with the fleet.
"""

from __future__ import annotations

import re
import sqlite3
import statistics
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from holdfast._shared.documents import checks, patches, rows, schema
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.documents.exporting import add_inheritance
from holdfast._shared.documents.groups import GROUPS_MAX
from holdfast._shared.documents.imported import IMPORTED_VERSION_MAX
from holdfast._shared.row_errors import RowError
from holdfast.errors import HoldfastError
from holdfast.v1 import devices_pb2 as pb

from holdfast_cli.files.devices.entries import Entry, WarningCallback, shown

_DAY_MS: Final = 86_400_000
_CACHE_KIB: Final = 16 << 10


class Staging:
    """Holds the validated requests of an import. Methods raise sqlite3.Error if the disk is full.

    Attributes:
        forms: The number of devices in each format.
        inherited: The names of the groups from which devices have values.
    """

    def __init__(self, rules: str, warn: WarningCallback, *, as_patches: bool = False) -> None:
        """Opens the temporary database.

        Args:
            rules: The namespace's schema, or an empty string if it has none.
            warn: Receives warnings.
            as_patches: Whether to keep nulls. The caller must then check the merged document against the
                schema.
        """
        self._rules, self._warn, self._as_patches = "" if as_patches else rules, warn, as_patches
        self._latest_ms = round(1000 * time.time()) + _DAY_MS
        self.forms: Counter[str] = Counter()
        self.inherited: set[str] = set()
        # The empty name makes a file that is gone when the process ends, however it ends.
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
        self._database.execute(
            "CREATE TABLE devices (name TEXT UNIQUE, place TEXT, request BLOB, message_version INTEGER)"
        )

    def close(self) -> None:
        self._database.close()

    def add(self, entry: Entry, place: str) -> None:
        """Validates a device and stores its request. Raises RowError if it is invalid or a duplicate."""
        if type(entry.name) is not str or not entry.name:
            raise RowError("a device needs a name that is text", f"not {shown(entry.name)}")
        try:
            request = self._request(entry)
        except HoldfastError as error:
            raise RowError(f"device {shown(entry.name)}", error.message) from None
        except UnicodeError:
            raise RowError(f"device {shown(entry.name)} has half a character (a lone surrogate)") from None
        except RecursionError:
            raise RowError(f"device {shown(entry.name)} has more than {patches.LEVELS_MAX} levels") from None
        version = request.document.version if entry.is_message else 0
        row = entry.name, place, request.SerializeToString(), version
        if self._database.execute("INSERT OR IGNORE INTO devices VALUES (?, ?, ?, ?)", row).rowcount:
            self.forms[entry.form] += 1
            return
        first_place, first_version = self._database.execute(
            "SELECT place, message_version FROM devices WHERE name = ?", (entry.name,)
        ).fetchone()
        if not (version and first_version):
            raise RowError(f"device {shown(entry.name)} is given twice", f"first in {first_place}")
        self._warn("left out: all messages about a device except the one with the highest version")
        if version > first_version:
            self._database.execute("REPLACE INTO devices VALUES (?, ?, ?, ?)", row)

    def outer_names(self) -> set[str]:
        """Returns the lowest and the highest device name."""
        # The query avoids the index so that a full disk shows now: SQLite writes its last pages when it reads
        # others.
        row = self._database.execute("SELECT min(name), max(name) FROM devices NOT INDEXED").fetchone()
        return set(filter(None, row))

    def __iter__(self) -> Iterator[tuple[str, pb.DevicesImportRequest]]:
        """Yields each staged import request with its location in the input files, in file order."""
        for place, data in self._database.execute("SELECT place, request FROM devices ORDER BY rowid"):
            yield place, pb.DevicesImportRequest.FromString(data)

    def _request(self, entry: Entry) -> pb.DevicesImportRequest:
        request, version = pb.DevicesImportRequest(device=entry.name), entry.version
        checks.check_request(request)
        if entry.name != entry.name.strip():
            self._warn("names that begin or end with blanks keep them")
        if isinstance(version, str | float) and re.fullmatch(r"[0-9]{1,10}(\.0)?", str(version)):
            version = int(float(version))
        if version is not None and not (type(version) is int and 0 <= version <= IMPORTED_VERSION_MAX):
            raise RowError(
                f"device {shown(entry.name)}",
                f"version must be from 0 to {IMPORTED_VERSION_MAX}, not {shown(version)}",
            )
        request.document.version = version or 0
        _add_row_version(request.document, entry)
        for name in SECTIONS:
            values, section = getattr(entry, name), getattr(request.document, name)
            if values is None:
                continue
            if not self._as_patches and _has_null(values):
                self._warn("left out: fields that are null")
                values = patches.merged({}, values)
            section.json = patches.text_of(values, name)
            if values and (times := entry.times.get(name)):
                self._add_times(section, values, times)
            if values and name == "desired" and self._rules:
                schema.check(self._rules, values)
        request.partial = entry.is_partial
        self._add_inheritance(request.document, entry)
        return request

    def _add_inheritance(self, document: pb.DeviceDocument, entry: Entry) -> None:
        if entry.inheritance is not None and entry.desired is not None:
            add_inheritance(document, entry.desired, entry.inheritance)
            if len(self.inherited) < GROUPS_MAX:
                self.inherited.update(each.group for each in document.defaults)

    def _add_times(self, section: pb.DeviceSection, values: patches.Json, times: dict[str, Any]) -> None:
        valid = {path: at for path, at in times.items() if type(at) is int and 0 < at < self._latest_ms}
        if len(valid) < len(times):
            self._warn("left out: times of fields that are not between 1970 and now")
        if valid and len(valid) == len(patches.fields(values)):
            # The most common time is sent once for the whole section, because each path is work for the node.
            usual = statistics.mode(valid.values())
            valid = {"": usual} | {path: at for path, at in valid.items() if at != usual}
        for path, time_ms in valid.items():
            section.fields.add(path=path, time_ms=time_ms)


def _add_row_version(document: pb.DeviceDocument, entry: Entry) -> None:
    if entry.row_version is not None and entry.desired is not None:
        document.row_version = rows.version_of(entry.row_version)
        if entry.is_live:
            document.row_deleted = False


def _has_null(values: patches.Json) -> bool:
    for value in values.values():  # noqa: SIM110 - a generator takes twice as long
        if value is None or (type(value) is dict and _has_null(value)):
            return True
    return False
