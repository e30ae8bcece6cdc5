"""Writes a document as the line of JSON that `holdfast device export` has for it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

import msgspec

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.patches import Json
from holdfast._shared.documents.stored import StoredDocument

_CACHED_NAMES_MAX: Final = 100


@lru_cache(maxsize=128)
def _pointers_of(above: str, names: tuple[str, ...]) -> list[str]:
    """The devices of a fleet share the names of their fields."""
    return [above + patches.pointer((name,)) for name in names]


def _pointers(values: Json, above: str = "") -> list[str]:
    """Returns the JSON Pointer of each field, in order."""
    is_small = len(values) <= _CACHED_NAMES_MAX
    pointers = (_pointers_of if is_small else _pointers_of.__wrapped__)(above, tuple(values))
    if dict not in map(type, values.values()):
        return pointers
    leaves = []
    for pointer, value in zip(pointers, values.values(), strict=True):
        if type(value) is dict and value:
            leaves += _pointers(value, pointer)
        else:
            leaves.append(pointer)
    return leaves


def _line(device: str, version: int, source: Any, times: Mapping[str, Mapping[str, int]]) -> str:
    """`source` has the sections and the row version. The sections are JSON already, so they are copied."""
    line: Json = {"device": device, "version": version}
    if source.HasField("row_version"):
        line["row_version"] = source.row_version
    if source.HasField("row_deleted"):
        line["row_deleted"] = source.row_deleted
    if source.is_partial:
        line["partial"] = True
    for name in SECTIONS:
        line[name] = msgspec.Raw(getattr(source, name).json or "{}")
    line["times"] = times
    return msgspec.json.format(msgspec.json.encode(line), indent=0).decode()


def line_of_stored(device: str, value: bytes, revision: int, now_ms: int, home: Home) -> str:
    """Exports the value of a key. Raises WRONG_TYPE if it is not a document, or is damaged."""
    document = StoredDocument(device, value, revision, home)
    if not document.is_sealed:
        document = Document(device, value, revision, now_ms, home)
    record, times = document.record, {}
    try:
        for name in SECTIONS:
            section = getattr(record, name)
            stamped = [record.created_ms + each for each in section.times_ms[:]]
            pointers, stamps = _pointers(patches.loads(section.json or "{}")), section.stamps[:]
            times[name] = dict(zip(pointers, map(stamped.__getitem__, stamps[: len(pointers)]), strict=True))
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        raise document.foreign() from None
    return _line(device, document.version, record, times)
