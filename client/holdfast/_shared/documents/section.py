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
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json, Path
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
    """Decodes a stored section. `patch` and `confirm` write it back."""

    def __init__(self, name: str, stored: DeviceRecord.Section, created_ms: int) -> None:
        self._name, self._stored, self._created_ms = name, stored, created_ms
        self.values: Json = json.loads(stored.json or "{}")
        self._fields = patches.fields(self.values)
        known = [Stamp(r, created_ms + t) for r, t in zip(stored.revisions, stored.times_ms, strict=True)]
        stamps = map(known.__getitem__, stored.stamps)
        self.stamps = {path: next(stamps) for path in self._fields}
        self._deleted = {tuple(path): next(stamps) for path in json.loads(stored.deleted or "[]")}
        self._last = known[-1] if known else Stamp(0, 0)
        self._trail = list(accumulate(stored.trail, operator.sub))  # newest first

    def changes_since(self, revision: int) -> Json | None:
        """The patch from an earlier revision to this one. None: that revision is not known."""
        if revision not in self._trail:
            return None
        patch: Json = {}
        for path, value in self._fields.items():
            if self.stamps[path].revision > revision:
                patches.put(patch, path, {} if value == {} else value)
        for path, stamp in self._deleted.items():
            if stamp.revision > revision and (gone := self._missing_part(path)):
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
        before, after, new = self._fields, patches.fields(values), Stamp(PENDING, now_ms)
        stamps = {
            path: self.stamps[path] if patches.is_identical(before.get(path), value) else new
            for path, value in after.items()
        }
        if stamps == self.stamps:
            return False
        patches.check_count(len(after), self._name, "would have")
        self._stored.json = patches.within_size(patches.dumps(values), self._name, "would have")
        deleted = self._deleted | dict.fromkeys(before, new)
        self._deleted = {path: stamp for path, stamp in deleted.items() if path not in after}
        self._trail.insert(0, self._last.revision)
        self.values, self._fields, self.stamps, self._last = values, after, stamps, new
        self._store(UNCONFIRMED_MAX if self._name == "desired" else TRAIL_MIN)
        return True

    def confirm(self, revision: int) -> None:
        """Drops the revisions before this one, which the device has applied."""
        if revision == self._last.revision or revision in self._trail:
            self._store(max(TRAIL_MIN, sum(each >= revision for each in self._trail)))

    def _store(self, trail_max: int) -> None:
        floor, room = 0, DELETED_BYTES_MAX
        for path, stamp in reversed(self._deleted.items()):  # newest first
            if (room := room - len(patches.dumps(path).encode())) < 0:
                floor = stamp.revision
                break
        trail = self._trail = [revision for revision in self._trail[:trail_max] if revision >= floor]
        self._deleted = {path: at for path, at in self._deleted.items() if trail and at.revision > trail[-1]}
        used, stored = [*self.stamps.values(), *self._deleted.values()], self._stored
        known = {stamp: index for index, stamp in enumerate(sorted({*used, self._last}))}
        stored.deleted = patches.dumps(list(self._deleted)) if self._deleted else ""
        stored.stamps[:] = [known[stamp] for stamp in used]
        stored.revisions[:] = [0 if stamp.revision == PENDING else stamp.revision for stamp in known]
        stored.times_ms[:] = [stamp.time_ms - self._created_ms for stamp in known]
        stored.trail[:] = [*trail[:1], *(newer - older for newer, older in pairwise(trail))]
