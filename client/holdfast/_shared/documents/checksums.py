"""Checksums by which a document recognises a field or a value without keeping it. They are stored."""

from __future__ import annotations

import unicodedata
from functools import lru_cache
from typing import Any
from zlib import crc32

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Path


@lru_cache(maxsize=4096)
def of_path(path: Path) -> int:
    return crc32(patches.pointer(path).encode())


def of_field(path: Path, value: Any) -> int:
    """Returns 64 bits, with the checksum of the path above that of the value."""
    return of_path(path) << 32 | crc32(_text_of(value).encode())


def path_in(field_checksum: int) -> int:
    """Returns the checksum of the path within a result of `of_field`."""
    return field_checksum >> 32


def _text_of(value: Any) -> str:
    """Returns a text that stays the same if firmware sorts fields, rounds a number or composes accents."""
    if type(value) is dict:
        return f"[{','.join(sorted(f'{_text_of(name)}:{_text_of(it)}' for name, it in value.items()))}]"
    if type(value) is list:
        return f"[{','.join(map(_text_of, value))}]"
    if type(value) is float:
        if value.is_integer():
            return str(int(value))
        return f"{value:.6g}"
    if type(value) is str:
        return f'"{unicodedata.normalize("NFC", value)}"'
    return str(value)
