"""Records deletions and replacements for write-behind, which cannot infer them from a document's fields.

A row may have settings that its document lacks. Deleting one of them changes no field, and a replacement
looks like a patch. See docs/internals/write-behind.md#devices.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from holdfast._shared.documents import patches
from holdfast.v1.device_record_pb2 import DeviceRecord

BYTES_MAX: Final = 16 << 10
"""The maximum total size of the erased paths. Beyond it, the oldest are forgotten."""


def complete(intents: DeviceRecord.Intents, key_revision: int, *, is_copy: bool) -> None:
    """Assigns the key's revision to the write-behind intents that have no revision yet.

    In a copy it replaces all revisions, because they come from elsewhere.
    """
    for erasure in intents.erasures:
        if is_copy or not erasure.revision:
            erasure.revision = key_revision
    if is_copy:
        intents.ClearField("initial_revision")
    elif intents.HasField("initial_revision") and not intents.initial_revision:
        intents.initial_revision = key_revision


def erased(
    given: Mapping[str, patches.Json], replace: bool, replace_paths: Sequence[str] = ()
) -> Iterator[str]:
    """Yields the JSON Pointers that the patches of these sections delete or replace."""
    paths = given if replace else replace_paths
    yield from (f"/{path}" for path in paths)
    if not replace:
        yield from (patches.pointer(at) for at, value in patches.fields(dict(given)).items() if value is None)


def record(intents: DeviceRecord.Intents, paths: Sequence[str], *, has_changed: bool) -> bool:
    """Records the paths that a write erases, for write-behind, and returns whether it did.

    It skips a write that changes nothing and whose paths are all recorded already.
    """
    known = {each.path: each.revision for each in intents.erasures}
    if not paths or (not has_changed and known.keys() >= set(paths)):
        return False
    for path in paths:
        known.pop(path, None)
        known[path] = 0
    del intents.erasures[:]
    size = sum(map(len, known))
    for path, revision in known.items():
        if size <= BYTES_MAX:
            intents.erasures.add(path=path, revision=revision)
        size -= len(path)
    return True
