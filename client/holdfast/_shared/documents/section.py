"""One section of a document: its values, when each field was set or deleted, and patches for devices.

The *trail* lists the earlier revisions of the section from which a patch can be made.

Invariants:
- Every field that was deleted after the oldest revision of the trail is remembered.
- A revision must be *in* the trail, not merely above its start. Shards never use a revision twice. So the
  trail cannot contain a revision of a deleted document, or one that a restore has undone.
"""

from __future__ import annotations

import json
import operator
from itertools import accumulate, filterfalse, islice
from typing import Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json, Path, is_identical
from holdfast.v1.device_record_pb2 import DeviceRecord

UNCONFIRMED_MAX: Final = 1000
"""Updates of `desired` that a device may miss and still get a patch. Each takes 1 to 4 bytes."""
TRAIL_MIN: Final = 8
"""Revisions that are kept for watchers, in all sections."""
DELETED_BYTES_MAX: Final = 16 << 10
PENDING: Final = 1 << 64
"""The revision of a change that is not written yet."""


class Stamp(NamedTuple):
    """When a field got its value. time_ms: since 1970."""

    revision: int
    time_ms: int


class Section:
    """Decodes a stored section. `patch` and `confirm` write it back.

    Inside, a stamp is a plain tuple as it is stored: the revision, and the time since `created_ms`.
    """

    def __init__(self, name: str, stored: DeviceRecord.Section, created_ms: int) -> None:
        self._name, self._stored, self._created_ms = name, stored, created_ms
        self.values: Json = json.loads(stored.json or "{}")
        self._fields = fields = patches.fields(self.values)
        # Slices, because protobuf's lists are slow to iterate.
        known = list(zip(stored.revisions[:], stored.times_ms[:], strict=True))
        stamps = map(known.__getitem__, stored.stamps[:])
        self._stamps = dict(zip(fields, islice(stamps, len(fields)), strict=True))
        deleted = stored.deleted
        self._deleted = {tuple(path): next(stamps) for path in json.loads(deleted)} if deleted else {}
        self._last = known[-1] if known else (0, 0)
        self._trail = list(accumulate(stored.trail[:], operator.sub))  # newest first

    def stamps(self) -> dict[Path, Stamp]:
        """Of each field, in order."""
        return {path: Stamp(revision, self._created_ms + ms) for path, (revision, ms) in self._stamps.items()}

    def changes_since(self, revision: int) -> Json | None:
        """The patch from an earlier revision to this one. None: that revision is not known."""
        if revision not in self._trail:
            return None
        patch: Json = {}
        for path, (set_at, _) in self._stamps.items():
            if set_at > revision:
                value = self._fields[path]
                patches.put(patch, path, {} if value == {} else value)
        for path, (deleted_at, _) in self._deleted.items():
            if deleted_at > revision and (gone := self._missing_part(path)):
                patches.put(patch, gone, None)
        return patch

    def _missing_part(self, path: Path) -> Path:
        """The path up to its first name that is missing. Empty: a newer value has replaced it."""
        value = self.values
        for depth, name in enumerate(path, 1):
            if name not in value:
                return path[:depth]
            value = value[name]
            if not isinstance(value, dict):
                break
        return ()

    def patch(self, patch: Json, now_ms: int, *, replace: bool) -> bool:
        """Applies a patch. Returns whether anything changed. Raises INVALID if the result exceeds a limit."""
        values = patches.merged({} if replace else self.values, patch)
        before, after, new = self._fields, patches.fields(values), (PENDING, now_ms - self._created_ms)
        stamps, old_value = self._stamps, before.get
        # `merged` keeps the objects that it does not replace, so `is` decides for most fields.
        stamps = {
            path: stamps[path] if (old := old_value(path)) is value or is_identical(old, value) else new
            for path, value in after.items()
        }
        if stamps == self._stamps:
            return False
        patches.check_count(len(after), self._name, "would have")
        self._stored.json = patches.within_size(patches.dumps(values), self._name, "would have")
        self._deleted = {path: stamp for path, stamp in self._deleted.items() if path not in after}
        self._deleted |= dict.fromkeys(filterfalse(after.__contains__, before), new)
        self._trail.insert(0, self._last[0])
        self.values, self._fields, self._stamps, self._last = values, after, stamps, new
        self._store(UNCONFIRMED_MAX if self._name == "desired" else TRAIL_MIN)
        return True

    def confirm(self, revision: int) -> None:
        """Drops the revisions before this one, which the device has applied."""
        if revision == self._last[0] or revision in self._trail:
            self._store(max(TRAIL_MIN, sum(each >= revision for each in self._trail)))

    def _store(self, trail_max: int) -> None:
        stored, trail = self._stored, self._trail[:trail_max]
        if self._deleted:
            floor = self._forgotten_at()
            trail = [revision for revision in trail if revision >= floor]
            self._deleted = {path: at for path, at in self._deleted.items() if trail and at[0] > trail[-1]}
        self._trail = trail
        used = [*self._stamps.values(), *self._deleted.values()]
        known = sorted({*used, self._last})
        index_of = {stamp: index for index, stamp in enumerate(known)}
        stored.deleted = patches.dumps(list(self._deleted)) if self._deleted else ""
        stored.stamps[:] = map(index_of.__getitem__, used)
        stored.revisions[:] = [0 if revision == PENDING else revision for revision, _ in known]
        stored.times_ms[:] = [time_ms for _, time_ms in known]
        stored.trail[:] = [*trail[:1], *map(operator.sub, trail, trail[1:])]

    def _forgotten_at(self) -> int:
        """The revision of the newest deletion that there is no room for; 0: all fit."""
        room = DELETED_BYTES_MAX
        for path, (revision, _) in reversed(self._deleted.items()):
            if (room := room - len(patches.dumps(path).encode())) < 0:
                return revision
        return 0
