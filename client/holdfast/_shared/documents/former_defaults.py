"""Remembers the defaults that a device has had, so that a late echo of one cannot become its own value.

They may be the secrets of a former customer, so a document has only checksums (`Inheritance.former`). Those
of a field go once the device reports the field's present value. It has then caught up, and may choose any.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final
from zlib import crc32

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.patches import Json, Path
from holdfast.v1.device_record_pb2 import DeviceRecord

OF_A_FIELD_MAX: Final = 8
"""Beyond it, the first stays, which a device that is offline may still run, and so do the latest."""


def remember(record: DeviceRecord, values: Mapping[Path, Any]) -> None:
    if not values:
        return
    by_field: dict[int, list[int]] = {}
    added = (_checksum(path, value) for path, value in values.items())
    for each in dict.fromkeys([*record.inheritance.former, *added]):
        alike = by_field.setdefault(each >> 32, [])
        alike.append(each)
        if len(alike) > OF_A_FIELD_MAX:
            del alike[1]
    record.inheritance.former[:] = [it for alike in by_field.values() for it in alike][-patches.FIELDS_MAX :]


def has(record: DeviceRecord, path: Path, value: Any) -> bool:
    former = record.inheritance.former
    return bool(former) and _checksum(path, value) in former


def hear(record: DeviceRecord, report: Json) -> None:
    """Forgets the fields whose present values a device has just reported."""
    if not (former := record.inheritance.former[:]):
        return
    noted, desired = {each >> 32 for each in former}, marks.values_of(record.desired)
    caught_up = {
        _of_path(path)
        for path, value in patches.fields(report).items()
        if _of_path(path) in noted and value is not None and patches.agrees(patches.at(desired, path), value)
    }
    record.inheritance.former[:] = [each for each in former if each >> 32 not in caught_up]


@lru_cache(maxsize=4096)
def _of_path(path: Path) -> int:
    return crc32(patches.pointer(path).encode())


def _checksum(path: Path, value: Any) -> int:
    return _of_path(path) << 32 | crc32(_text_of(value).encode())


def _text_of(value: Any) -> str:
    """Returns a text that stays the same if firmware sorts fields, rounds a number or composes accents."""
    if type(value) is dict:
        return f"[{','.join(sorted(f'{_text_of(name)}:{_text_of(it)}' for name, it in value.items()))}]"
    if type(value) is list:
        return f"[{','.join(map(_text_of, value))}]"
    if type(value) is float:
        return str(int(value)) if value.is_integer() else f"{value:.6g}"
    return f'"{unicodedata.normalize("NFC", value)}"' if type(value) is str else str(value)
