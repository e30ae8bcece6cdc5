"""Makes the cells of a row from a key and its value."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes
from uuid import UUID

from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.row_json import (
    AS_BASE64,
    AS_TEXT,
    AS_TIME,
    DEFAULT,
    UNLOADED,
    FieldPath,
    defaults_in,
    joined_key,
    split_zone,
)
from holdfast.changes import Change

from holdfast_worker.write_behind.mapping import RISKS, Mapping, Source
from holdfast_worker.write_behind.values.cells import Column, Converter, Misfit, Rounded, converter_of
from holdfast_worker.write_behind.values.devices import DeviceWrites, Patch, writes_of
from holdfast_worker.write_behind.values.json_values import (
    MISSING,
    Marked,
    json_text,
    json_value,
    python_json_text,
)

_DOCUMENT: Final = (PLAIN, DEFLATED)
_INTEGER: Final = re.compile(r"\s*[+-]?\d{1,100}\s*", re.ASCII)
_BAD_ESCAPE: Final = re.compile(rb"%(?!2F|25)")
_TAKE_TEXT: Final = ("text", "padded", "untyped", "loose", "hex uuid")
"""The kinds of columns that store a whole value verbatim. Other kinds parse it as JSON."""
_TAKE_LITERALS: Final = ("exact", "other", "range")
"""The kinds of columns that store a whole value verbatim unless it is a JSON string or null."""
_STRICT: Final = Mapping("", accepts=())


class Default(NamedTuple):
    """A field that has its class's default value.

    `at` is the index of its cell, and `inside` is its path within that cell.
    """

    at: int
    field: FieldPath
    inside: FieldPath


class Inexact(list[Any]):
    """A row's cells, for a value that has missing, defaulted or rounded fields.

    Attributes:
        missing: The paths of the fields that the value lacks, by cell index. No statement names their
            columns.
        defaults: The fields that a loader may have left out.
        rounded: The names of the columns that will round their values.
        is_loaded: Whether a missing field may be one that a loader has left out.
    """

    missing: dict[int, FieldPath]
    defaults: list[Default]
    rounded: list[str]
    is_loaded: bool


class Rows:
    """Converts keys and values to rows of one table. It is valid until the table's columns change.

    Attributes:
        unsafe: Warnings about the risks that a job runs because it predates `Mapping.accepts`.
    """

    def __init__(
        self,
        mapping: Mapping,
        prefix: bytes,
        keys: Sequence[Column],
        targets: Sequence[tuple[Source, Column]],
    ) -> None:
        self.unsafe = _risks(mapping, keys, targets) if mapping.accepts is None else []
        if not mapping.allows("other-spellings"):
            keys, targets = [*map(_as_orm, keys)], [(source, _as_orm(each)) for source, each in targets]
        self._keys, self._skipped = keys, b"" if mapping.keeps_prefix else prefix
        self._mapping = mapping
        self._targets = [(source.path, column, converter_of(column)) for source, column in targets]
        self._fields = {source.path[: at + 1] for source, _ in targets for at in range(len(source.path))}
        # SQLite compares times as text, and it and its drivers write a blank for the T.
        self._times = [
            at
            for at, (_, column) in enumerate(targets, len(keys))
            if column.kind == "loose" and mapping.accepts is not None
        ]

    def key_cells(self, key: bytes) -> list[Any]:
        """Converts a key to the values of the key columns, or raises Misfit if no row can have it.

        The database checks later that the key keeps its spelling.
        """
        name = key[len(self._skipped) :]
        if len(self._keys) == 1:
            return [_key_cell(name, self._keys[0])]
        parts = name.split(b"/")
        if len(parts) != len(self._keys) or _BAD_ESCAPE.search(name):
            given, form = shown(name.decode(errors="replace")), "/".join(each.name for each in self._keys)
            raise Misfit(f"the key {given} is not {form}, with %2F for a / and %25 for a % inside a part")
        return list(map(_key_cell, map(unquote_to_bytes, parts), self._keys, strict=False))

    def key_of(self, cells: Sequence[str | bytes]) -> bytes:
        """Rebuilds a key from its cells, as the inverse of `key_cells`."""
        parts = [cell.encode() if isinstance(cell, str) else cell for cell in cells]
        return self._skipped + (joined_key(parts) if len(parts) > 1 else parts[0])

    def cells(self, key: bytes, value: bytes, *, may_be_loaded: bool = False) -> list[Any]:
        """Converts a key and its value to a row's cells, with the key columns first, or raises Misfit."""
        cells, missing, rounded = self.key_cells(key), {}, list[str]()
        value, zone = split_zone(value)
        root = _object(value) if self._fields else {}
        if not self._targets:
            self._check_is_empty(value)
        for path, plain, convert in self._targets:
            column = plain if zone is None else plain._replace(zone=zone)
            if not path:
                cells.append(self._cell(self._whole, value, column, rounded))
                continue
            field = root[path[0]] if len(path) == 1 and path[0] in root else self._field(root, path, column)
            if field is MISSING:
                field, missing[len(cells)] = None, path
            cells.append(None if field is None else self._cell(convert, field, column, rounded))
        for at in self._times:
            if type(cells[at]) is str and b'"%b"%b' % (cells[at].encode(), AS_TIME) in value:
                with contextlib.suppress(ValueError):
                    cells[at] = str(datetime.fromisoformat(cells[at]))
        if self._mapping.allows("missing-as-null") and not may_be_loaded:
            missing = {}
        defaults = self._defaults(value, cells) if DEFAULT in value else []
        if not (missing or defaults or rounded):
            return cells
        inexact = Inexact(cells)
        inexact.missing, inexact.defaults, inexact.rounded = missing, defaults, rounded
        inexact.is_loaded = UNLOADED in value
        return inexact

    def device(self, change: Change) -> DeviceWrites:
        """Returns what a device's change writes to its row, or raises Misfit."""
        return writes_of(change, with_delta=("delta",) in self._fields)

    def patched(self, key: bytes, patch: Patch, stored: Sequence[Any] | None) -> Inexact:
        """Returns a device's cells after applying the patch to its `stored` row from `Statements.texts`."""
        cells = Inexact(self.key_cells(key))
        cells.missing, cells.defaults, cells.rounded, cells.is_loaded = {}, [], [], False
        for at, (path, column, convert) in enumerate(self._targets, len(cells)):
            field = self._field(patch.values, path, column)
            if not patch.replaces(path):
                if patch.reaches_into(path):
                    field = patch.merged(path, _stored_json(stored[at] if stored else None))
                else:
                    field, cells.missing[at] = None, path
            if field is None or field is MISSING:
                cells.append(None)
            elif path:
                cells.append(self._cell(convert, field, column, cells.rounded))
            else:
                cells.append(self._cell(self._whole, json_text(field).encode(), column, cells.rounded))
        return cells

    def _cell(self, convert: Converter, given: Any, column: Column, rounded: list[str]) -> Any:
        """Converts a value, and adds its column to `rounded` if the database will round it."""
        try:
            return convert(given, column, self._mapping)
        except Rounded:
            rounded.append(column.name)
            return self._cell(convert, given, column._replace(may_round=True), rounded)
        except Misfit as why:
            raise _misfit(column, f"{'the value' if type(given) is bytes else shown(given)} {why}") from None

    def _defaults(self, value: bytes, cells: list[Any]) -> list[Default]:
        """Returns the fields that `Cached` has marked as defaults.

        A cell that is None counts as missing instead.
        """
        try:
            marked = defaults_in(value)
        except ValueError, RecursionError:  # not from `Cached`
            return []
        defaults = [
            Default(at, field, field[len(path) :])
            for at, (path, _, _) in enumerate(self._targets, len(self._keys))
            for field in marked
            if field[: len(path)] == path[: len(field)] and cells[at] is not None
        ]
        if defaults and self._mapping.accepts is None:
            _, column, _ = self._targets[defaults[0].at - len(self._keys)]
            self._record_risk("unloaded-defaults", column)
        return [] if self._mapping.allows("unloaded-defaults") else defaults

    def _check_is_empty(self, value: bytes) -> None:
        with contextlib.suppress(Misfit):
            if value in (b"", b"1", b"true") or _object(value).keys() <= {key.name for key in self._keys}:
                return
        raise Misfit("the job has columns only for the key: write {}, or give the job --column or --value")

    def _field(self, value: Any, path: tuple[str, ...], column: Column) -> Any:
        for depth, name in enumerate(path):
            if type(value) is dict:
                if name not in value:
                    self._check_spelling(value, path, depth, column)
                    return MISSING
                value = value[name]
            elif type(value) is list and name.isdecimal():
                value = value[int(name)] if int(name) < len(value) else None
            elif value is not None and value is not MISSING:
                raise Misfit(f"the field {'.'.join(path[:depth])} is {shown(value)}, not a JSON object")
        return value

    def _check_spelling(
        self, fields: dict[str, Any], path: tuple[str, ...], depth: int, column: Column
    ) -> None:
        """Raises Misfit if a missing field is present in another spelling.

        `createdAt` for `created_at` is a mistake even where the column is still empty.
        """
        wanted = _letters(path[depth])
        for name in fields:
            if _letters(name) == wanted and (*path[:depth], name) not in self._fields:
                advice = f"--column {column.name}={'.'.join((*path[:depth], name, *path[depth + 1 :]))}"
                raise _misfit(
                    column, f"the value has no field {path[depth]}, but {name}: give the job {advice}"
                )

    def _whole(self, value: bytes, column: Column, mapping: Mapping) -> Any:
        kind, convert = "array" if column.is_array else column.kind, converter_of(column)
        if marked := _marked(value):
            if marked.is_base64 or not mapping.allows("json-strings"):
                is_bytes = marked.is_base64 or kind == "bytes"
                return convert(marked if is_bytes else marked.text, column, mapping)
            value = value.removeprefix(AS_TEXT)
        if mapping.accepts is None and value[:1] == b'"' == value[-1:] and kind in _TAKE_TEXT:
            self._record_risk("json-strings", column)
        if kind == "bytes":
            return value
        if kind == "django json":
            return python_json_text(_parsed(value))
        text = _decoded(value)
        content: Any = text
        if kind in ("json", "loose json"):
            content = _parsed(value)
            if kind == "json" or isinstance(content, dict | list | str):
                return text
        elif kind not in _TAKE_TEXT and (kind not in _TAKE_LITERALS or text.lstrip()[:1] in '"n'):
            with contextlib.suppress(Misfit):
                content = _parsed(value)
        return None if content is None else convert(content, column, mapping)

    def _record_risk(self, name: str, column: Column) -> None:
        """Adds a warning to `unsafe`, once, for a risk that shows in a value rather than in the schema."""
        if (risk := _risk(name, column)) not in self.unsafe:
            self.unsafe.append(risk)


def _as_orm(column: Column) -> Column:
    return column._replace(kind=column.orm_kind or column.kind)


def _key_cell(name: bytes, column: Column) -> str | bytes:
    if column.kind == "bytes":
        return name
    try:
        text = _decoded(name)
        if column.kind == "integer" and _INTEGER.fullmatch(text):
            converter_of(column)(int(text), column, _STRICT)
        elif column.type == "uuid" and column.kind == "exact":
            UUID(text)
        else:
            _check_key(text, column)
    except (Misfit, ValueError) as why:
        given = shown(name.decode(errors="replace"))
        raise _misfit(
            column, f"the key {given} {why if isinstance(why, Misfit) else 'is not a UUID'}"
        ) from None
    return text


def _check_key(text: str, column: Column) -> None:
    cell = converter_of(column)(text, column, _STRICT)
    if cell != text and column.kind == column.orm_kind:
        raise Misfit(f"is {shown(cell)} to an ORM: write that, or give the job --accept other-spellings")


def _letters(name: str) -> str:
    return name.lower().replace("_", "").replace("-", "")


def _decoded(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise Misfit(_other_format(data) or "is not UTF-8") from None


def _parsed(data: bytes) -> Any:
    try:
        return json_value(data)
    except ValueError as why:
        raise Misfit(_other_format(data) or f"is not JSON ({why})") from None


def _stored_json(cell: object) -> Any:
    """Parses a stored cell as JSON, or returns None if it is not JSON."""
    with contextlib.suppress(ValueError):
        if isinstance(cell, str | bytes):
            return json_value((cell.encode() if isinstance(cell, str) else cell).replace(b"\r", b" "))
    return None


def _other_format(data: bytes) -> str:
    return "is a device document, which needs a job with --devices" if data.startswith(_DOCUMENT) else ""


def _object(value: bytes) -> dict[str, Any]:
    try:
        root = _parsed(value)
    except Misfit as why:
        raise Misfit(f"the value {why}") from None
    if type(root) is not dict:
        raise Misfit(f"the value {shown(root)} is not a JSON object")
    return root


def _marked(value: bytes) -> Marked | None:
    if value.startswith((AS_TEXT, AS_BASE64)):
        with contextlib.suppress(ValueError):
            return parsed if type(parsed := json_value(value)) is Marked else None
    return None


def _risks(mapping: Mapping, keys: Sequence[Column], targets: Sequence[tuple[Source, Column]]) -> list[str]:
    fields = [column for source, column in targets if source.path and not mapping.devices]
    columns = {
        "untyped-key": [key for key in keys if key.kind == "untyped"],
        "missing-as-null": [each for each in fields if not each.is_required],
        "text-as-bytes": [each for each in fields if each.kind == "bytes"],
        "json-strings": [each for each in fields if each.kind.endswith("json")],
        "other-spellings": [each for each in (*keys, *(each for _, each in targets)) if each.orm_kind],
    }
    return [_risk(risk, affected[0]) for risk, affected in columns.items() if affected]


def _risk(name: str, column: Column) -> str:
    return f"{RISKS[name]}, as in {column.label} (risk {name})"


def _misfit(column: Column, why: str) -> Misfit:
    return Misfit(f"{column.label}: {why}")


def shown(value: Any) -> str:
    text = json_text(value)
    return text if len(text) <= 40 else text[:37] + "..."
