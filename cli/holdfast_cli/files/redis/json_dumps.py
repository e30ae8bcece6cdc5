"""Reads the JSON of Redis's dump tools.

redis-dump for Ruby, RIOT and HDT3213/rdb write an object for each key. redis-dump-load and redis-dump for
Node.js write one object, in which each key is the name of such an object. Collections keep the tool's form.
"""

from __future__ import annotations

import base64
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from itertools import chain
from typing import Any, Final

from holdfast._shared.row_errors import RowError
from holdfast._shared.text_files import TextLines

from holdfast_cli.files import json_rows
from holdfast_cli.files.expiry import deadline_ms
from holdfast_cli.files.redis.keys import STORED_TYPES, RedisKey
from holdfast_cli.files.rows import BadRow, Number, RepeatedFields, bad_row, json_text, ttl_of

_DOCUMENTS: Final = ("json", "rejson-rl")  # RedisJSON's types, which are stored as text
_TYPES: Final = (*STORED_TYPES, *_DOCUMENTS, "stream", "timeseries", "tsdb-type", "none")
_TOOL_FIELDS: Final = {"db", "memoryUsage", "mem", "event", "absoluteTTL"}
_VALUES: Final = ("value", "hash", "values", "members", "entries")
_FIELDS: Final = {
    *_TOOL_FIELDS, *_VALUES,
    "key", "type", "ttl", "expireat", "expiration", "time", "timestamp", "size", "encoding", "lru", "lfu",
}  # fmt: skip
# A greater `ttl` is a point in time, in milliseconds since 1970, as RIOT writes it.
_SECONDS_MAX: Final = 10**11
_NAMED: Final = re.compile(
    r'\s*\{\s*"(?:[^"\\]|\\.)*"\s*:\s*\{\s*(?:"(?:ttl|expireat)"\s*:\s*[-+.\w]+\s*,\s*)*'
    rf'"type"\s*:\s*"(?:{"|".join(_TYPES)})"\s*,\s*"(?:value|ttl|expireat)"'
)


def read(lines: TextLines, block: str, ttls_from: str | None) -> Iterator[RedisKey | BadRow] | None:
    """Returns the keys of a dump that begins with `block`, or None if the file is not a dump."""
    first = next(json_rows.across_lines([block], is_all=False), None)
    fields = first[1] if first and not isinstance(first, BadRow) and isinstance(first[1], dict) else {}
    if any(isinstance(value, str) for value in fields.values()):
        if not _is_from_dump_tool(fields):
            return None
        items = json_rows.across_lines(lines)
    elif _NAMED.match(block) or any(map(_has_type_and_value, fields.values())):
        items = _with_names(lines)
    else:
        return None
    lines.read_in_chunks()
    return (_key(item, ttls_from) for item in items)


def _is_from_dump_tool(fields: dict[str, Any]) -> bool:
    """Returns whether an object comes from a dump tool.

    A field `type` is not enough, because users' own files may have one too.
    """
    kind, ttl = fields.get("type"), fields.get("ttl")
    has_type = isinstance(kind, str) and kind.lower() in _TYPES
    if "key" not in fields or fields.keys() - _FIELDS or not has_type:
        return False
    return bool(_TOOL_FIELDS & fields.keys()) or (
        isinstance(ttl, Number) and math.isfinite(float(ttl)) and not 0 <= float(ttl) < _SECONDS_MAX
    )


def _has_type_and_value(item: Any) -> bool:
    return isinstance(item, dict) and item.get("type") in _TYPES and "value" in item


def _with_names(chunks: Iterator[str]) -> Iterator[json_rows.Parsed]:
    """Turns {"a": {...}, "b": {...}} into objects with a field `key`, without holding all of it."""
    start = ""
    while "{" not in start:
        start += next(chunks)
    items = json_rows.across_lines(chain([start.replace("{", "[", 1)], chunks), in_object=True)
    for name in items:
        item = name if isinstance(name, BadRow) else next(items, None)
        if isinstance(item, BadRow):  # after an error, a hash field might be mistaken for a key
            yield item._replace(message=f"{item.message}; the rest of the file is not read")
            return
        if item is None or not isinstance(item[1], dict):
            yield bad_row(name[0], RowError("this is not a Redis key; the rest of the file is not read"))
            return
        yield name[0], {**item[1], "key": name[1]}


def _key(item: json_rows.Parsed, ttls_from: str | None) -> RedisKey | BadRow:
    if isinstance(item, BadRow):
        return item
    line, fields = item
    try:
        if isinstance(fields, RepeatedFields):
            raise fields.error()
        name, kind = _bytes(fields["key"]), fields["type"].lower()
        db = int(fields.get("db", 0))
        if kind == "none":  # it was gone when the tool read it
            return RedisKey(line, db, name, kind, None, 0)
        value = next((fields[field] for field in _VALUES if field in fields), None)
        if kind in ("string", *_DOCUMENTS):
            kind, value = "string", _string(value, fields)
        elif kind == "hash" and fields.get("expire"):
            kind = "hash whose fields expire"
        elif kind in STORED_TYPES and not isinstance(value, list | dict):
            raise TypeError(kind)  # noqa: TRY301 - like a missing field
        return RedisKey(line, db, name, kind, value, _expires_ms(fields, ttls_from), is_from_text=True)
    except RowError as error:
        return bad_row(line, error)
    except LookupError, TypeError, AttributeError, ValueError, OverflowError:
        return bad_row(line, RowError("this is not a Redis key with type, value and time", str(fields)[:80]))


def _bytes(text: Any) -> bytes:
    """Encodes text, restoring the raw binary data that redis-dump for Ruby writes."""
    return str.encode(text, "utf-8", "surrogateescape")


def _string(value: Any, fields: dict[str, Any]) -> bytes:
    """Returns the bytes of a string value, decoding base64 where necessary.

    With --base64, redis-dump for Ruby writes lines of base64, and `size` is their decoded size.
    """
    data = _bytes(json_text(value) if isinstance(value, dict | list | bool) else value)
    if data.endswith(b"\n") and "db" in fields and int(fields.get("size", len(value))) < len(value):
        with suppress(ValueError):
            decoded = base64.b64decode(data.replace(b"\n", b""), validate=True)
            if int(fields["size"]) in (len(decoded), len(decoded.decode("utf-8", "surrogateescape"))):
                return decoded
    return data


def _expires_ms(fields: dict[str, Any], ttls_from: str | None) -> int | None:
    """Returns the expiry in ms since 1970, or None if the key never expires."""
    end_ms = round(float(fields["expireat"]) * 1000) if fields.get("expireat") else None
    ttl = next((fields[name] for name in ("ttl", "absoluteTTL", "expiration") if name in fields), None)
    if ttl is None:
        return end_ms
    if not isinstance(ttl, Number):
        if re.match(r"\d{4}-", ttl):
            return round(datetime.fromisoformat(ttl).timestamp() * 1000)
        ttl_ms = ttl_of(ttl)
        return ttl_ms and deadline_ms(ttl_ms, ttls_from)
    seconds = float(ttl)
    # redis-dump-load divides the -1 of PTTL by 1000. Only RIOT, which names no database, writes 0 for never.
    if seconds in (-1, -0.001) or (seconds == 0 and fields.keys() & _TOOL_FIELDS and "db" not in fields):
        return None
    if seconds >= _SECONDS_MAX:
        return round(seconds)
    left_ms = round(seconds * 1000)
    return deadline_ms(left_ms, ttls_from, None if end_ms is None else end_ms - left_ms)
