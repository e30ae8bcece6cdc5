"""Makes the cells of a row from a key and its value."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import unquote_to_bytes
from uuid import UUID

import msgspec
from holdfast._shared.documents import document, patches
from holdfast.errors import HoldfastError

from holdfast_worker.write_behind.cells import JSON_DECODER, Column, Misfit, converter_of, json_text
from holdfast_worker.write_behind.mapping import SECTIONS, Mapping, Source

_DOCUMENT: Final = (document.PLAIN, document.DEFLATED)
_INTEGER: Final = re.compile(r"\s*[+-]?\d{1,100}\s*", re.ASCII)
_BAD_ESCAPE: Final = re.compile(rb"%(?!2F|25)")
_TAKE_TEXT: Final = ("text", "padded", "untyped", "loose")
"""These kinds of columns get a whole value as it is. Others get what it means as JSON."""


class Rows:
    """The rows of one table, for as long as its columns stay as they are."""

    def __init__(
        self,
        mapping: Mapping,
        prefix: bytes,
        keys: Sequence[Column],
        targets: Sequence[tuple[Source, Column]],
    ) -> None:
        self.unsafe: list[str] = []
        self._keys, self._skipped = keys, 0 if mapping.keeps_prefix else len(prefix)
        self._rounds, self._devices = mapping.rounds, mapping.devices
        self._targets = [(source.path, column, converter_of(column)) for source, column in targets]
        self._fields = {source.path[0] for source, _ in targets if source.path}

    def key_cells(self, key: bytes) -> list[Any]:
        """Raises Misfit if no row can have this key. The database checks that it keeps the spelling."""
        name = key[self._skipped :]
        if len(self._keys) == 1:
            return [_key_cell(name, self._keys[0])]
        parts = name.split(b"/")
        if len(parts) != len(self._keys) or _BAD_ESCAPE.search(name):
            shown, form = _shown(name.decode(errors="replace")), "/".join(each.name for each in self._keys)
            raise Misfit(f"the key {shown} is not {form}, with %2F for a / and %25 for a % inside a part")
        return list(map(_key_cell, map(unquote_to_bytes, parts), self._keys))

    def cells(self, key: bytes, value: bytes) -> list[Any]:
        """The key, and a cell for each source. Raises Misfit."""
        cells = self.key_cells(key)
        if self._devices:
            root = self._device(key, value)
            value = b""
        else:
            root = _object(value) if self._fields else {}
        for path, column, convert in self._targets:
            if not path:
                cells.append(self._whole(value or (json_text(root).encode() if root else b""), column))
                continue
            if path[0] not in root:
                self._check_is_absent(root, path, column)
            field = root.get(path[0]) if len(path) == 1 else _field(root, path)
            try:
                cells.append(None if field is None else convert(field, column, self._rounds))
            except Misfit as why:
                raise _misfit(column, f"{_shown(field)} {why}") from None
        return cells

    def _check_is_absent(self, root: dict[str, Any], path: tuple[str, ...], column: Column) -> None:
        """`createdAt` for `created_at` is a mistake, which would silently empty the column."""
        wanted = _letters(path[0])
        for name in root:
            if _letters(name) == wanted and name not in self._fields:
                advice = f"--column {column.name}={'.'.join((name, *path[1:]))}"
                raise _misfit(column, f"the value has no field {path[0]}, but {name}: give the job {advice}")

    def _whole(self, value: bytes, column: Column) -> Any:
        kind = "array" if column.is_array else column.kind
        if kind == "bytes":
            return value
        try:
            text = content = _decoded(value)
            if kind in ("json", "loose json"):
                content = _parsed(value)
                if kind == "json" or isinstance(content, dict | list):
                    return text
            elif kind not in _TAKE_TEXT:
                with contextlib.suppress(Misfit):
                    content = _parsed(value)
            return None if content is None else converter_of(column)(content, column, self._rounds)
        except Misfit as why:
            raise _misfit(column, f"the value {why}") from None

    def _device(self, key: bytes, value: bytes) -> dict[str, Any]:
        name = key.decode(errors="replace")
        try:
            found = document.Document(name, value, 1 << 62, 0)
        except HoldfastError:
            raise Misfit("the value is no device document") from None
        texts = {section: getattr(found.record, section).json or "{}" for section in SECTIONS}
        if "delta" in self._fields:
            texts["delta"] = patches.dumps(found.delta())
        root = {section: _parsed(text.encode()) for section, text in texts.items()}
        return {"name": name, "created": _iso(found.record.created_ms), "heard": _iso(found.heard_ms)} | root


def _key_cell(name: bytes, column: Column) -> str | bytes:
    if column.kind == "bytes":
        return name
    try:
        text = _decoded(name)
        if column.kind == "integer" and _INTEGER.fullmatch(text):
            converter_of(column)(int(text), column, False)
        elif column.type == "uuid" and column.kind == "other":
            UUID(text)
        else:
            converter_of(column)(text, column, False)
    except (Misfit, ValueError) as why:
        shown = _shown(name.decode(errors="replace"))
        raise _misfit(column, f"the key {shown} {why if type(why) is Misfit else 'is no UUID'}") from None
    return text


def _letters(name: str) -> str:
    return name.lower().replace("_", "").replace("-", "")


def _decoded(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise Misfit(_other_format(data) or "is not UTF-8") from None


def _parsed(data: bytes) -> Any:
    try:
        return JSON_DECODER.decode(data)
    except (msgspec.DecodeError, ValueError, ArithmeticError, RecursionError) as why:
        raise Misfit(_other_format(data) or f"is no JSON ({why})") from None


def _other_format(data: bytes) -> str:
    return "is a device document, which needs a job with --devices" if data.startswith(_DOCUMENT) else ""


def _object(value: bytes) -> dict[str, Any]:
    try:
        root = _parsed(value)
    except Misfit as why:
        raise Misfit(f"the value {why}") from None
    if type(root) is not dict:
        raise Misfit(f"the value {_shown(root)} is no JSON object")
    return root


def _field(value: Any, path: tuple[str, ...]) -> Any:
    for depth, name in enumerate(path):
        if type(value) is dict:
            value = value.get(name)
        elif type(value) is list and name.isdecimal():
            value = value[int(name)] if int(name) < len(value) else None
        elif value is not None:
            raise Misfit(f"the field {'.'.join(path[:depth])} is {_shown(value)}, and no JSON object")
    return value


def _iso(time_ms: int) -> str | None:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds") if time_ms else None


def _misfit(column: Column, why: str) -> Misfit:
    return Misfit(f"column {column.name} ({column.type or 'no type'}): {why}")


def _shown(value: Any) -> str:
    text = json_text(value)
    return text if len(text) <= 40 else text[:37] + "..."
