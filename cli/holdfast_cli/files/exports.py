"""Recognises what etcd and Consul export as JSON, and gives its rows the fields of `holdfast scan -o json`.

Both write values in base64 under the name `value`, so their rows must never be read as ours. An export is
recognised by the names and the order of its first fields, and its values are base64 without exception.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from holdfast._shared.row_errors import RowError
from holdfast._shared.text_files import LINE_CHARACTERS_MAX

from holdfast_cli.files.json_rows import Parsed
from holdfast_cli.files.rows import BadRow, bad_row, decode_base64

_ETCD_HEAD: Final = re.compile(r'\{\s*"header"\s*:\s*\{[^{}]*\}\s*(?:,\s*"kvs"\s*:\s*\[|\})')
_ETCD_END: Final = re.compile(r'\]\s*(?:,\s*"(?:more|count)"\s*:\s*"?\w+"?\s*)*\}')
_VALUE: Final = re.compile(r'"value"\s*:\s*"([^"]*)"', re.IGNORECASE)
_STRING: Final = r'"(?:[^"\\]|\\.)*"'
_LEASES: Final = (
    "to turn leases into TTLs, see docs/guide/importing.md#migrate-from-etcd. To keep such keys for good,"
    " filter the export with jq -c '.kvs[] | del(.lease)'"
)


class Export(NamedTuple):
    """Describes how to read the export of another product.

    Attributes:
        name: The human-readable name of the format.
        begins: Matches the beginning of such a file.
        fields: Renames a row's fields to those of `holdfast scan -o json`, or returns None if the row does
            not belong to this format.
        chunks: Rewrites the text as a JSON array.
    """

    name: str
    begins: re.Pattern[str]
    fields: Callable[[dict[str, Any]], dict[str, Any] | None]
    chunks: Callable[[Iterable[str]], Iterable[str]] = iter

    def rows(self, items: Iterable[Parsed]) -> Iterator[Parsed]:
        """Yields each row of the export with Holdfast's field names, or a BadRow."""
        for item in items:
            if isinstance(item, BadRow):
                yield item
                continue
            line, value = item
            fields = self.fields(value) if isinstance(value, dict) else None
            if fields is None:
                text = f"this is not a row of {self.name}: {str(value)[:80]}"
                yield BadRow(line, text, f"not a row of {self.name}")
                continue
            if value.get("lease", "0") != "0":
                yield bad_row(line, RowError("the key has a lease, whose time the export lacks", _LEASES))
                continue
            yield line, fields


def recognise(text: str) -> Export | None:
    """Returns the export format that begins with this text, or None."""
    export = next((export for export in _EXPORTS if export.begins.match(text)), None)
    return export if export is not None and all(map(_is_base64, _VALUE.findall(text))) else None


def _is_base64(text: str) -> bool:
    try:
        decode_base64(text, "value")
    except RowError:
        return False
    return True


def _etcd_fields(row: dict[str, Any]) -> dict[str, Any] | None:
    """Converts a row of an etcd export to Holdfast's fields, or returns None for any other row.

    The etcd API omits empty values.
    """
    if not {"key", "mod_revision"} <= row.keys():
        return None
    return {"key_b64": row["key"], "value_b64": row.get("value", ""), "revision": row["mod_revision"]}


def _consul_fields(row: dict[str, Any]) -> dict[str, Any] | None:
    """Converts a row from `consul kv export` or Consul's HTTP API to Holdfast's fields.

    The two capitalize names differently, and the API writes null for an empty value.
    """
    row = {name.lower(): value for name, value in row.items()}
    if not {"key", "flags", "value"} <= row.keys():
        return None
    return {"key": row["key"], "value_b64": row["value"] or "", "revision": row.get("modifyindex")}


def _etcd_rows(chunks: Iterable[str]) -> Iterator[str]:
    """Turns {"header": ..., "kvs": [...], "count": 2} into the array of rows, as a stream.

    Each yielded chunk ends just before a row, so the text before and after the array is never split. Rows
    contain only base64 and numbers, which cannot be mistaken for that text.
    """
    text = ""
    for chunk in chunks:
        text += chunk
        last = text.rfind('"key"', max(len(text) - len(chunk) - len('"key"'), 0))
        cut = text.rfind("{", 0, max(last, 0))
        if len(text) > LINE_CHARACTERS_MAX:  # no row is so long: the reader of the array reports it
            cut = len(text)
        if cut > 0:
            yield _without_frame(text[:cut])
            text = text[cut:]
    yield _without_frame(text)


def _without_frame(text: str) -> str:
    text = _ETCD_HEAD.sub(lambda head: ("[" if head[0][-1] == "[" else "") + "\n" * head[0].count("\n"), text)
    return _ETCD_END.sub(lambda end: "]" + "\n" * end[0].count("\n"), text)


_EXPORTS: Final = (
    Export("an etcdctl export", re.compile(rf"\s*{_ETCD_HEAD.pattern}"), _etcd_fields, _etcd_rows),
    Export(  # one row per line, after jq -c '.kvs[]'
        "an etcdctl export",
        re.compile(rf'\s*\{{\s*"key"\s*:\s*{_STRING}\s*,\s*"create_revision"'),
        _etcd_fields,
    ),
    Export(
        "a Consul export",
        re.compile(rf'\s*\[\s*\{{\s*"key"\s*:\s*{_STRING}\s*,\s*"flags"\s*:\s*\d+\s*,\s*"value"'),
        _consul_fields,
    ),
    Export(
        "an answer of Consul's HTTP API",
        re.compile(r'\s*\[\s*\{\s*"(?:Lock|Create|Modify)Index"\s*:\s*\d+\s*,'),
        _consul_fields,
    ),
)
