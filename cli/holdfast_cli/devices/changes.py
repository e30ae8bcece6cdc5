"""`holdfast device history`: compares the versions of a document that its shard still has."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from typing import Any

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast.devices import Device
from holdfast.errors import HoldfastError

from holdfast_cli.access.calls import Fields

_UNKNOWN_REVISION = 1 << 63


def of_history(device: str, history: Fields) -> Iterator[Fields]:
    """A row for each changed field, newest first. history: the answer of Cache.History."""
    for change in history["changes"]:
        event = change["event"]
        before, after = (_document(device, event.get(f"{name}_b64")) for name in ("previous", "value"))
        for name in SECTIONS if event["kind"] != "touched" else ():
            old, new = patches.fields(before.values(name)), patches.fields(after.values(name))
            times = getattr(after.record, name).times_ms
            time_ms = after.record.created_ms + times[-1] if times else change["stamp_ms"] or None
            for path in old | new:
                if not patches.is_identical(old.get(path), new.get(path)):
                    row = _row(event["revision"], time_ms, name, patches.pointer(path), new.get(path))
                    yield row | {"author": change["author"], "previous": old.get(path)}


def of_stamps(device: Device, up_to: int) -> list[Fields]:
    """The fields that have kept their value since a revision. Who set them, and from what, is not known."""
    rows = []
    for name in SECTIONS:
        section = getattr(device, name)
        for path, value in patches.fields(section).items():
            revision, time_ms = section.stamps[pointer := patches.pointer(path)]
            rows += [_row(revision, time_ms, name, pointer, value)] * (revision <= up_to)
    return sorted(rows, key=lambda row: -row["revision"])


def _row(revision: int, time_ms: int | None, section: str, path: str, value: Any) -> Fields:
    return {"revision": revision, "time_ms": time_ms, "section": section, "path": path, "value": value}


def _document(device: str, value: str | None) -> Document:
    try:
        return Document(device, base64.b64decode(value or ""), _UNKNOWN_REVISION, 0)
    except HoldfastError:
        return Document(device, b"", 0, 0)
