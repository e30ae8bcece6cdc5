"""Finds the columns that hold the key, the value and the time to live in a file of keys.

Names are compared without case, whitespace and punctuation, so `TTL (ms)` is `ttl_ms`. Unknown columns are
reported to the user, and are refused if they may be misspelt: ignoring a column `tll` would make the keys
permanent.
"""

from __future__ import annotations

import difflib
import re
import unicodedata
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from holdfast._shared.row_errors import RowError

# How to read text that begins with `base64:`. It is decoded, kept as it is, or refused as ambiguous.
Base64Text = Literal["bytes", "text", "refused"]
Field = Literal["key", "key_b64", "value", "value_b64", "ttl", "ttl_ms"]
FIELDS: Final[tuple[Field, ...]] = ("key", "key_b64", "value", "value_b64", "ttl", "ttl_ms")

_NAMES: Final[dict[str, Field]] = {
    "key": "key", "keys": "key", "keyname": "key", "cachekey": "key",
    "keyb64": "key_b64", "keybase64": "key_b64",
    "value": "value", "values": "value", "val": "value",
    "valueb64": "value_b64", "valuebase64": "value_b64",
    "ttl": "ttl", "timetolive": "ttl", "ttls": "ttl", "ttlsec": "ttl", "ttlseconds": "ttl",
    "ttlsecs": "ttl", "ttlinseconds": "ttl", "expiresin": "ttl",
    "ttlms": "ttl_ms", "ttlmillis": "ttl_ms", "ttlmilliseconds": "ttl_ms", "ttlinms": "ttl_ms",
    "pttl": "ttl_ms",
}  # fmt: skip
# A column with one of these names holds the key if all other columns are known fields or only describe the
# row.
_KEY_IF_ALONE: Final = {"name", "path", "parameter", "setting", "property", "variable"}
_DESCRIPTIONS: Final = {"type", "datatype", "version", "lastmodifieddate", "arn", "description", "comment"}
# `holdfast scan -o json` prints these beside the fields. They describe the copy that was read.
_READ_METADATA: Final = {"revision", "level", "servedby", "appliedindex", "agems", "bylease"}
_POINTS_IN_TIME: Final = {
    "expires", "expiresat", "expireat", "expiry", "expirydate", "expiration", "expirationdate", "validuntil",
    "validto", "expiretime", "expirytime",
}  # fmt: skip
_EXPIRY_WORDS: Final = re.compile(r"\b(ttl|expir\w*|life ?time|time to live|max age)\b")
# The last words of column names that are too vague to load by, but tell a header from a row.
_KEY_WORDS: Final = {"key", "schlüssel", "clé", "clave", "chiave", "chave", "sleutel", "ключ", "键", "キー"}
_VALUE_WORDS: Final = {"value", "val", "wert", "valeur", "valor", "valore", "waarde", "значение", "值", "値"}
_VAGUE_KEY_WORDS: Final = _KEY_WORDS | _KEY_IF_ALONE | {"k", "id", "device", "field", "item"}
_VAGUE_VALUE_WORDS: Final = {
    "v",
    "data",
    "content",
    "payload",
    "json",
    "state",
    "status",
    "setting",
    "config",
}
_NUMBERED: Final = re.compile(r"(column|col|field|spalte)\d\Z")
# Consul exports values in base64, under the name `value`.
_CONSUL: Final = {"key", "value", "flags"}


class Columns[Place](NamedTuple):
    """The location of each field in a row: an index in a table, or a name in JSON.

    A location is None if the file has no such field. `unknown` lists the names of the unused columns.
    """

    key: Place | None
    key_b64: Place | None
    value: Place | None
    value_b64: Place | None
    ttl: Place | None
    ttl_ms: Place | None
    unknown: tuple[str, ...]
    base64_text: Base64Text

    def has_key_and_value(self) -> bool:
        return (self.key is not None or self.key_b64 is not None) and (
            self.value is not None or self.value_b64 is not None
        )


def plain(name: str) -> str:
    """Normalizes a column name's case and full-width letters, and drops spaces and punctuation."""
    return re.sub(r"[\W_]+", "", unicodedata.normalize("NFKC", name).casefold())


def are_names(cells: Sequence[str]) -> bool:
    """Returns whether a row names a key column and a value column, and so is a header."""
    fields = _fields([plain(cell) for cell in cells])
    return bool({"key", "key_b64"} & set(fields)) and bool({"value", "value_b64"} & set(fields))


def may_be_names(cells: Sequence[str]) -> bool:
    """Returns whether a row looks like a header, such as `device_id,setting_value`."""
    names = [_words(cell.partition("(")[0]) for cell in cells[:2]]
    if len(names) < 2 or not all(names) or re.search("[/:.]", cells[0]):
        return False
    first, second = (name.split()[-1] for name in names)
    return (
        names[0] in _KEY_WORDS | _VALUE_WORDS
        or second in _VALUE_WORDS
        or (first in _VAGUE_KEY_WORDS and second in _VAGUE_VALUE_WORDS)
        or all(_NUMBERED.match(plain(name)) for name in names)
    )


def _words(name: str) -> str:
    """Splits a name into lowercase words: `cacheTtl` and `CACHE_TTL` become `cache ttl`."""
    return re.sub(r"[\W_]+|(?<=[a-z])(?=[A-Z])", " ", name).strip().casefold()


def find_columns[Place](names: Sequence[str], places: Sequence[Place]) -> Columns[Place]:
    """Finds the key, value and TTL columns by name. Raises RowError if a name is ambiguous.

    Args:
        names: The names of all columns.
        places: The location of each column in a row.
    """
    simple = [plain(name) for name in names]
    if set(simple) >= _CONSUL:
        raise RowError(
            "the columns are those of a Consul export, whose values are base64",
            "call the column value_b64, or convert with jq: jq -c '.[] | {key, value_b64: .value}'",
        )
    fields = _fields(simple)
    locations: dict[Field, Place] = {}
    unknown = []
    for name, short, field, place in zip(names, simple, fields, places, strict=True):
        if field is None:
            if short and short not in _READ_METADATA:
                unknown.append(name)
        elif field in locations:
            raise RowError("two columns have the same meaning", f"{names[fields.index(field)]} and {name}")
        else:
            locations[field] = place
    for name in unknown:
        _refuse_similar(name, fields)
    # Revisions indicate the output of `holdfast scan -o json`, which has separate fields for bytes.
    base64_text: Base64Text = "text" if "revision" in simple else "refused"
    key, key_b64, value, value_b64, ttl, ttl_ms = (locations.get(field) for field in FIELDS)
    return Columns(key, key_b64, value, value_b64, ttl, ttl_ms, tuple(unknown), base64_text)


def _fields(simple: Sequence[str]) -> list[Field | None]:
    fields = [_NAMES.get(name) for name in simple]
    if "key" not in fields and "key_b64" not in fields and {"value", "value_b64"} & set(fields):
        others = [
            at for at, name in enumerate(simple) if name and not fields[at] and name not in _DESCRIPTIONS
        ]
        if len(others) == 1 and simple[others[0]] in _KEY_IF_ALONE:
            fields[others[0]] = "key"
    return fields


def _refuse_similar(name: str, fields: Sequence[Field | None]) -> None:
    """Raises RowError if an unknown column may be an expiry time or a misspelt missing field."""
    short = plain(name)
    if short in _POINTS_IN_TIME:
        raise RowError(
            f"column {name}: points in time are not supported",
            "give a time to live from now on, in a column ttl, or remove the column",
        )
    there = {field[:3] for field in fields if field}
    if "ttl" not in there and _EXPIRY_WORDS.search(_words(name)):
        raise RowError(
            f"{name}: unknown column, which may be a time to live",
            "call it ttl, with seconds or a unit in each row, such as 5min. Otherwise rename or remove it",
        )
    for near in difflib.get_close_matches(short, _NAMES, 3, 0.66):
        if abs(len(near) - len(short)) < 2 and _NAMES[near][:3] not in there:
            raise RowError(
                f"{name}: unknown column", f"did you mean {_NAMES[near]}? Otherwise rename or remove it"
            )
