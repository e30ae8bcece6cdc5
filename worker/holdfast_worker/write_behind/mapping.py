"""The mapping from parts of keys and values to columns, and the parsers for its syntax."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from holdfast_worker.sql_names import NAME, PATH, QUOTING, names_of

SECTIONS: Final = ("desired", "reported", "labels")
DEVICE_FIELDS: Final = (*SECTIONS, "name", "delta", "created", "heard")
TYPES: Final = ("text", "integer", "number", "boolean", "json", "timestamp", "bytes")
"""The column types that are available for a table that the job creates."""
RISKS: Final = {
    "missing-as-null": "a field that a value lacks or misspells empties its column",
    "unloaded-defaults": "the default of a field that a loader of `Cached` leaves out replaces its column",
    "untyped-key": "a key is stored as text, so it misses a row that has it as a number",
    "base64": "a string for a binary column is decoded as base64, and a text column gets bytes as base64",
    "text-as-bytes": "a string for a binary column is stored as text, even if it is base64",
    "json-strings": "a string is stored with JSON quotes, and gains more at each load and save",
    "other-spellings": "a time, UUID or JSON is not spelled as the ORM does in SQLite, whose queries miss it",
    "cascades": "the database may delete or change rows whose keys stay cached, even after a refused move",
    "late-removals": "a row that is written just after its parent's removal may escape the cascade",
    "soft-deletes": "a removal counts as stored though its row stays, and a later write gets that old row",
    "spreading-triggers": "a trigger may change a job's rows without changing their keys, and out of order",
    "hidden-rows": "the removal of a row that the worker cannot see counts as stored",
    "inheritance": "a key may have several rows, which are all changed",
}
"""The risks that a job refuses unless `--accept` names them."""

_SOURCE: Final = re.compile(rf"\s*(?P<column>{NAME})(?::(?P<type>\w+))?(?:=(?P<path>{PATH}))?(?:,(?=.)|\Z)")


class Source(msgspec.Struct, frozen=True):
    """The source of one column's value.

    `path` names a JSON field, or is empty for the whole value. `type` is one of TYPES, or empty.
    """

    column: str
    path: tuple[str, ...] = ()
    type: str = ""


class Mapping(msgspec.Struct, frozen=True):
    """Describes how keys and values are stored in a table.

    Attributes:
        schema: The table's schema, or an empty string to let the database find the table.
        key: The column for the key, or one for each of its parts. None means the primary key.
        sources: The other columns. If empty, the column `value` or the sections of a device are used.
        devices: Whether the values are device documents.
        rounds: Whether SQLite's integer columns round fractions, and a number that is too small becomes 0.
            Only jobs that earlier releases have stored can have it.
        only_updates: Whether rows are only updated, and never added or deleted.
        accepts: The accepted RISKS, or None if the job predates these checks and only reports its risks.
            A stored job may also name risks that no longer exist.
    """

    table: str
    schema: str = ""
    key: Source | tuple[Source, ...] | None = None
    sources: tuple[Source, ...] = ()
    keeps_prefix: bool = False
    devices: bool = False
    rounds: bool = False
    only_updates: bool = False
    accepts: tuple[str, ...] | None = None

    def allows(self, risk: str) -> bool:
        return self.accepts is None or risk in self.accepts

    @property
    def keys(self) -> tuple[Source, ...]:
        return (self.key,) if isinstance(self.key, Source) else self.key or ()

    @property
    def label(self) -> str:
        return f"{self.schema}.{self.table}" if self.schema else self.table

    @property
    def default_sources(self) -> tuple[Source, ...]:
        if self.devices:
            return tuple(Source(name, (name,), "json") for name in SECTIONS)
        return (Source("value"),)


def has_columns(value: object, paths: Sequence[tuple[str, ...]]) -> bool:
    """Returns whether these field paths cover the whole JSON value."""
    if () in paths:
        return True
    return isinstance(value, dict) and all(
        has_columns(field, [path[1:] for path in paths if path[0] == name]) for name, field in value.items()
    )


def fields_of(texts: Iterable[str]) -> tuple[Source, ...]:
    """Parses lists of `COLUMN[:TYPE][=FIELD]`, or raises ValueError."""
    return tuple(
        Source(source.column, source.path or (source.column,), source.type)
        for text in texts
        for source in _sources(text)
    )


def column_of(text: str) -> Source:
    """Parses one `COLUMN[:TYPE]`, or raises ValueError."""
    first, *others = _sources(text)
    if others or first.path:
        raise ValueError(f"{text!r} is not one COLUMN; {QUOTING}")
    return first


def key_of(text: str) -> Source | tuple[Source, ...]:
    """Parses the key columns from a list of `COLUMN[:TYPE]`, or raises ValueError."""
    sources = _sources(text)
    if any(source.path for source in sources):
        raise ValueError(f"{text!r} is not COLUMN,...; {QUOTING}")
    return tuple(sources) if len(sources) > 1 else sources[0]


def _sources(text: str) -> list[Source]:
    sources: list[Source] = []
    at = 0
    while at < len(text) or not sources:
        if not (match := _SOURCE.match(text, at)):
            raise ValueError(f"{text!r} is not COLUMN[:TYPE][=FIELD]; {QUOTING}")
        if match["type"] not in (None, *TYPES):
            raise ValueError(f"the type {match['type']!r} is not one of {', '.join(TYPES)}")
        sources.append(
            Source(names_of(match["column"])[0], names_of(match["path"] or ""), match["type"] or "")
        )
        at = match.end()
    return sources
