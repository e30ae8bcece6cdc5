"""One section of a document: its values, when each field was set or deleted, and patches for devices.

The *trail* lists the earlier revisions of the section from which a patch can be made.

Invariants:
- Every field that was deleted after the oldest revision of the trail is remembered.
- A revision must be *in* the trail, not merely above its start. Shards never use a revision twice. So the
  trail cannot contain a revision of a deleted document, or one that a restore has undone.
"""

from __future__ import annotations

import operator
from bisect import bisect_right
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate, count, pairwise
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json, Path, is_identical
from holdfast._shared.varints import varint
from holdfast.v1.device_record_pb2 import DeviceRecord

UNCONFIRMED_MAX: Final = 1000
"""How many updates of `desired` a device may miss and still get a patch. Each takes 1 to 4 bytes."""
TRAIL_MIN: Final = 8
"""How many revisions every section keeps for watchers."""
TRAIL_MAX: Final = {"desired": UNCONFIRMED_MAX, "reported": TRAIL_MIN, "labels": TRAIL_MIN}
DELETED_BYTES_MAX: Final = 16 << 10
PENDING: Final = 1 << 64
"""The revision of a change that is not written yet. It is stored as 0."""


class Stamp(NamedTuple):
    """The revision and the time, in ms since 1970, at which a field got its value."""

    revision: int
    time_ms: int


class Removal(NamedTuple):
    """A field that a patch has deleted. It got its value at `set_ms`, from the document's creation."""

    path: Path
    value: Any
    set_ms: int


Tree = dict[str, Any]
"""A dict shaped like a section's values, with the index of its stamp in place of each field."""


def _tree(values: Json, indexes: Iterator[int]) -> Tree:
    tree = values.copy()
    for name, value in values.items():
        tree[name] = _tree(value, indexes) if type(value) is dict and value else next(indexes)
    return tree


def _indexes(tree: Tree) -> list[int]:
    indexes = []
    for each in tree.values():
        if type(each) is dict:
            indexes += _indexes(each)
        else:
            indexes.append(each)
    return indexes


@lru_cache(maxsize=4096)
def _field_start(above: Path, name: str, stamp_bytes: int) -> bytes:
    """Encodes an element of DeviceSection.fields up to its stamp. A fleet repeats its paths."""
    path = patches.pointer((*above, name)).encode()
    start = b"\x0a" + varint(len(path)) + path
    return b"\x22" + varint(len(start) + stamp_bytes) + start


def _add_fields(parts: list[bytes], tree: Tree, stamps: list[bytes], above: Path) -> None:
    for name, each in tree.items():
        if type(each) is dict:
            _add_fields(parts, each, stamps, (*above, name))
        else:
            parts += _field_start(above, name, len(stamps[each])), stamps[each]


def _stamped_from(first: int, tree: Tree, values: Json) -> Json:
    """Returns the fields that were set at or after the stamp with the index `first`, as a patch."""
    fields: Json = {}
    for name, each in tree.items():
        if type(each) is dict:
            inner = _stamped_from(first, each, values[name])
            if inner:
                fields[name] = inner
        elif each >= first:
            fields[name] = {} if values[name] == {} else values[name]
    return fields


def _patched(before: Json, tree: Tree, patch: Json, index: int, replace: bool) -> tuple[Json, Tree]:
    """Returns the values after a patch, and their tree, in which each changed field has the stamp `index`.

    It visits only the fields that the patch names.
    """
    if replace:
        values = {}
        stamps = {}
    else:
        values = before.copy()
        stamps = tree.copy()
    for name, given in patch.items():
        if given is None:
            values.pop(name, None)
            stamps.pop(name, None)
            continue
        each = tree.get(name)
        if type(given) is dict:
            if type(each) is dict:
                old = before[name]
                old_stamps = each
            else:
                old = {}
                old_stamps = {}
            given, inner_stamps = _patched(old, old_stamps, given, index, replace)  # noqa: PLW2901 - merged
            if given:
                values[name] = given
                stamps[name] = inner_stamps
                continue
        values[name] = given
        if each is not None and is_identical(before[name], given):
            stamps[name] = each
        else:
            stamps[name] = index
    return values, stamps


def _may_remove(tree: Tree, patch: Json) -> bool:
    """Returns False if a patch only sets fields, none of which is or was an object."""
    for name, given in patch.items():
        if given is None or type(given) is dict or type(tree.get(name)) is dict:
            return True
    return False


def _lost(before: Tree, after: Tree, above: Path = ()) -> list[Path]:
    """Returns the paths of the fields that `before` has and `after` no longer has, in order."""
    paths: list[Path] = []
    for name, old in before.items():
        new = after.get(name)
        if new is old:
            continue
        if type(old) is dict:
            paths += _lost(old, new if type(new) is dict else {}, (*above, name))
        elif type(new) is not int:
            paths.append((*above, name))
    return paths


class Section:
    """The decoded form of one section of a document: desired, reported or labels.

    `patch` and `confirm` write their changes back to the stored record.

    Inside, a stamp is an index of `_revisions` and `_times_ms`, as it is stored. Revisions ascend.

    Attributes:
        removals: The fields that `patch` has deleted.
    """

    removals: Sequence[Removal] = ()

    def __init__(self, name: str, stored: DeviceRecord.Section, created_ms: int) -> None:
        self._name = name
        self._stored = stored
        self._created_ms = created_ms
        self.values: Json = {}
        self._tree: Tree = {}
        self._deleted: dict[Path, int] = {}
        self._revisions: list[int] = []
        self._times_ms: list[int] = []
        text = stored.json
        if text:
            self._decode(text)

    def _decode(self, text: str) -> None:
        stored = self._stored
        self.values = patches.loads(text)
        # Slicing is faster than iterating over protobuf's lists.
        self._revisions = stored.revisions[:]
        self._times_ms = stored.times_ms[:]
        used = stored.stamps[:]
        if len(self._revisions) != len(self._times_ms) or (used and max(used) >= len(self._revisions)):
            raise ValueError("a stamp is missing")
        indexes = iter(used)
        self._tree = _tree(self.values, indexes)
        deleted = stored.deleted
        if deleted:
            self._deleted = {tuple(path): next(indexes) for path in patches.loads(deleted)}

    @property
    def _trail(self) -> list[int]:
        """Newest first. It is stored as the newest revision, and then the step down to each earlier one."""
        return list(accumulate(self._stored.trail[:], operator.sub))

    def stamps(self) -> dict[Path, Stamp]:
        """Returns the revision and time at which each field was last set, by path and in order."""
        return {
            path: Stamp(self._revisions[index], self._created_ms + self._times_ms[index])
            for path, index in patches.fields(self._tree).items()
        }

    def changed_ms(self, path: Path) -> int:
        """Returns the stored time at which a field was last set or deleted, or 0 if that is not known."""
        stamps = (patches.fields(self._tree) | self._deleted).items()
        meant = (index for at, index in stamps if at[: len(path)] == path[: len(at)])
        return max((self._times_ms[index] for index in meant), default=0)

    def encoded_fields(self) -> bytes:
        """Encodes the stamps as DeviceSection.fields. Joining bytes is five times as fast as protobuf."""
        parts: list[bytes] = []
        stamps = [
            b"\x10%b\x18%b" % (varint(revision), varint(max(0, self._created_ms + time_ms)))
            for revision, time_ms in zip(self._revisions, self._times_ms, strict=True)
        ]
        _add_fields(parts, self._tree, stamps, ())
        return b"".join(parts)

    def deletions(self) -> dict[Path, int]:
        """Returns the revisions of the recently deleted fields that are still missing."""
        return {path: self._revisions[at] for path, at in self._deleted.items() if self._missing_part(path)}

    def changes_since(self, revision: int) -> Json | None:
        """Returns the patch from an earlier revision to the current one, or None if it is unknown."""
        if revision not in self._trail:
            return None
        first = bisect_right(self._revisions, revision)
        patch = _stamped_from(first, self._tree, self.values)
        for path, index in self._deleted.items():
            if index < first:
                continue
            gone = self._missing_part(path)
            if gone:
                patches.put(patch, gone, None)
        return patch

    def overlay_since(self, revision: int, unsent: Collection[int]) -> Json:
        """Returns the patch since a revision, for a device that has settings which this document lacks.

        For an unknown revision, the patch has everything that is known. `unsent` lists revisions whose next
        change deleted only values that the device never got. Those deletions are skipped, so the device keeps
        its own values.
        """
        first = bisect_right(self._revisions, revision) if revision in self._trail else 0
        skipped = self._revisions_after(unsent)
        patch = _stamped_from(first, self._tree, self.values)
        for path, index in self._deleted.items():
            if index >= first and self._revisions[index] not in skipped and self._missing_part(path):
                patches.put(patch, self._missing_part(path), None)
        return patch

    def forget_unsent(self, unsent: Collection[int]) -> None:
        """Drops the deletions that `overlay_since` skips for `unsent`."""
        skipped = self._revisions_after(unsent)
        self._deleted = {path: at for path, at in self._deleted.items() if self._revisions[at] not in skipped}
        self._stored.deleted = patches.dumps(list(self._deleted)) if self._deleted else ""
        self._stored.stamps[:] = [*_indexes(self._tree), *self._deleted.values()]

    def _revisions_after(self, revisions: Collection[int]) -> set[int]:
        """Returns the revisions of the changes that came next after each of these."""
        steps = pairwise([*self._revisions[-1:], *self._trail])
        return {later for later, earlier in steps if earlier in revisions}

    def _missing_part(self, path: Path) -> Path:
        """Returns the shortest missing prefix of a deleted path, or () if a newer value has replaced it."""
        value = self.values
        for depth, name in enumerate(path, 1):
            if name not in value:
                return path[:depth]
            value = value[name]
            if not isinstance(value, dict):
                break
        return ()

    def patch(
        self,
        patch: Json,
        now_ms: int,
        *,
        replace: bool,
        again: Collection[Path] = (),
        times_ms: Mapping[Path, int] | None = None,
    ) -> bool:
        """Applies a patch, and returns whether anything changed.

        The fields and deletions in `again` always count as changes. `times_ms` overrides `now_ms` for the
        changed fields at or below its paths. Raises INVALID if the result exceeds a limit.
        """
        index = len(self._revisions)
        values, tree = _patched(self.values, self._tree, patch, index, replace)
        if tree == self._tree and not again:
            return False
        for path in again:
            if patches.at(values, path) is not None:
                patches.at(tree, path[:-1])[path[-1]] = index
            else:
                self._deleted.pop(path, None)  # the newest deletions come last
                self._deleted[path] = index
        last = self._revisions[-1] if index else 0
        if times_ms:
            self._backdate(tree, index, times_ms, now_ms)
        used = _indexes(tree)
        patches.check_count(len(used), self._name, "would have")
        self._stored.json = patches.within_size(patches.encoded(values), self._name, "would have")
        if self._deleted:
            present = patches.fields(tree)
            self._deleted = {path: at for path, at in self._deleted.items() if path not in present}
        if self._tree and (replace or _may_remove(self._tree, patch)):
            lost = _lost(self._tree, tree)
            self._deleted |= dict.fromkeys(lost, index)
            self.removals = [self._removal(path) for path in lost if patches.at(values, path) is None]
        self._revisions.append(PENDING)
        self._times_ms.append(now_ms - self._created_ms)
        self.values = values
        self._tree = tree
        trail = self._stored.trail[:]
        if trail:
            trail[0] = last - trail[0]
        self._store(used, [last, *trail][: TRAIL_MAX[self._name]])
        return True

    def _removal(self, path: Path) -> Removal:
        return Removal(path, patches.at(self.values, path), self._times_ms[patches.at(self._tree, path)])

    def _backdate(self, tree: Tree, index: int, times_ms: Mapping[Path, int], now_ms: int) -> None:
        """Gives the fields just changed (stamp `index`) their change time from `times_ms`, if it has one."""
        indexes = {now_ms: index}
        for path in [path for path, each in patches.fields(tree).items() if each == index]:
            above = (path[:depth] for depth in range(len(path), -1, -1))
            time_ms = next((times_ms[each] for each in above if each in times_ms), now_ms)
            patches.at(tree, path[:-1])[path[-1]] = indexes.setdefault(time_ms, index + len(indexes))
        self._revisions += [PENDING] * len(indexes)
        self._times_ms += [time_ms - self._created_ms for time_ms in indexes]

    def confirm(self, revision: int) -> None:
        """Drops the section's history before `revision`, because the device has applied that revision."""
        if revision in self._revisions[-1:] or revision in self._trail:
            length = max(TRAIL_MIN, sum(each >= revision for each in self._trail))
            self._store(_indexes(self._tree), self._stored.trail[:length])

    def _store(self, used: list[int], steps: list[int]) -> None:
        """Writes the section's stamps, trail and deletions back to the stored record.

        `used` holds the stamp index of each field, and `steps` the trail in its stored form.
        """
        stored = self._stored
        revisions = self._revisions
        times_ms = self._times_ms
        stored.trail[:] = steps
        if self._deleted:
            self._forget_deletions()
            used = [*used, *self._deleted.values()]
        stored.deleted = patches.dumps(list(self._deleted)) if self._deleted else ""
        kept = {*used, len(revisions) - 1}  # the last stamp has the section's revision
        if len(kept) < len(revisions):
            order = sorted(kept)
            used = list(map(dict(zip(order, count(), strict=False)).__getitem__, used))
            revisions = [revisions[at] for at in order]
            times_ms = [times_ms[at] for at in order]
        stored.stamps[:] = used
        stored.times_ms[:] = times_ms
        stored.revisions[:] = [revision % PENDING for revision in revisions]

    def _forget_deletions(self) -> None:
        """Drops the deletions that do not fit or that the trail does not need, and shortens it to match."""
        floor = self._forgotten_at()
        trail = [revision for revision in self._trail if revision >= floor]
        del self._stored.trail[len(trail) :]
        self._deleted = {
            path: index
            for path, index in self._deleted.items()
            if trail and self._revisions[index] > trail[-1]
        }

    def _forgotten_at(self) -> int:
        """Returns the revision of the newest deletion that does not fit in `DELETED_BYTES_MAX`, or 0."""
        bytes_left = DELETED_BYTES_MAX
        for path, index in reversed(self._deleted.items()):
            bytes_left = bytes_left - len(patches.dumps(path).encode())
            if bytes_left < 0:
                return self._revisions[index]
        return 0
