"""Reads from a stored document what the index keeps of it, and names the terms under which it is listed.

A *term* is a hash of a mark's id, or of a field's path and the `kin_of` its value. Different things can have
the same term, so a term only proposes candidates.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate
from json.encoder import encode_basestring
from typing import Final, NamedTuple

from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.device_values import record_in
from holdfast._shared.documents import patches, rows
from holdfast._shared.documents.conditions import kin_of
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.search import VALUE_BYTES_MAX
from holdfast._shared.documents.selection import DAMAGE, reader_of
from msgspec import Struct

from holdfast_node.cache.keyspace.record import HEADER_BYTES

TERM_BYTES: Final = 3
LABELS_MAX: Final = 32
"""A document with more labels is irregular, because listing it would hold up the shard."""
DEPTH_MAX: Final = 400
"""So is one with deeper JSON in an indexed section, which only a raw put can store."""
LONG_KIN: Final = "\0long"
"""Values that are too long to count have a second term, with this in place of their `kin_of`."""
IRREGULAR: Final = b"\x01" * TERM_BYTES
"""The term of documents that are damaged or too large to list. They are candidates of every search."""
DELETED_ROW: Final = b"\x02" * TERM_BYTES
"""The term of documents whose row is deleted."""
_PREFIXES: Final = (PLAIN, DEFLATED)
_TEXT: Final = frozenset([str])
_ALL_BUT_BRACKETS: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[^][{}"]++', re.DOTALL)


def term_of(path: Path, kin: str) -> bytes:
    return zlib.crc32("\0".join((*path, kin)).encode(errors="replace")).to_bytes(4)[:TERM_BYTES]


def term_of_mark(mark_id: int) -> bytes:
    return mark_id.to_bytes(8)[:TERM_BYTES]  # it is a hash already


class Facts(Struct, gc=False):
    """All that the index needs of a document, in a form that is quick to get and to compare.

    Attributes:
        labels: The JSON of its labels, or None if a named path cannot be read.
        marks: The ids of its marks.
        values: The JSON of the value at each named path.
        is_deleted: Whether its row is deleted.
    """

    labels: str | None
    marks: list[int]
    values: list[str]
    is_deleted: bool

    def has_fields_of(self, other: Facts) -> bool:
        """Returns whether the two differ at most in their marks."""
        return (self.labels, self.values, self.is_deleted) == (other.labels, other.values, other.is_deleted)


class Field(NamedTuple):
    """A label or a named path, with the JSON of its value."""

    path: Path
    text: str
    term: bytes


class Reader:
    """Reads documents for an index with these named paths."""

    def __init__(self, paths: Sequence[Path]) -> None:
        self._paths = paths
        self._readers = [reader_of(path) for path in paths]
        self._sections = {path[0] for path in paths}

    def facts(self, record: bytes | None) -> Facts | None:
        """Returns None unless a key's record holds a document. It runs twice for each write."""
        if record is None or not record.startswith(_PREFIXES, HEADER_BYTES):  # before a value is copied
            return None
        stored = record_in(record[HEADER_BYTES:])
        if stored is None:
            return None
        marks = [each.id for each in stored.marks[:]] if stored.marks else []
        is_deleted = rows.is_gone(stored)
        if self._sections and any(_is_too_deep(getattr(stored, name).json) for name in self._sections):
            return Facts(None, marks, [], is_deleted)
        try:
            values = [_json_of(read(stored)) for read in self._readers] if self._readers else []
        except DAMAGE:
            return Facts(None, marks, [], is_deleted)
        return Facts(stored.labels.json, marks, values, is_deleted)

    def fields(self, facts: Facts) -> set[Field] | None:
        """Returns a document's labels and named paths, or None if it is irregular."""
        labels = facts.labels
        if labels is None:
            return None
        try:
            named = patches.loads(labels or "{}")
            if len(named) > LABELS_MAX:
                return None
            # No node writes other labels than these, and a search may read such ones in two ways.
            if patches.encoded(named) != (labels or "{}") or not _TEXT.issuperset(map(type, named.values())):
                return None
            fields = {_field_of(("labels", name), encode_basestring(value)) for name, value in named.items()}
            return fields.union(map(_field_of, self._paths, facts.values, strict=False))
        except DAMAGE:
            return None


def terms_of(facts: Facts, fields: set[Field] | None) -> set[bytes]:
    terms = {IRREGULAR} if fields is None else set()
    for field in fields or ():
        terms.add(field.term)
        if len(field.text) > VALUE_BYTES_MAX:
            terms.add(term_of(field.path, LONG_KIN))
    if facts.is_deleted:
        terms.add(DELETED_ROW)
    return terms


def terms_of_marks(facts: Facts | None) -> set[bytes]:
    if facts is None:
        return set()
    return set(map(term_of_mark, facts.marks))


def _is_too_deep(text: str) -> bool:
    if len(text) <= DEPTH_MAX or text.count("[") + text.count("{") <= DEPTH_MAX:
        return False
    brackets = _ALL_BUT_BRACKETS.sub("", text)
    depths = accumulate(1 if bracket in "[{" else -1 for bracket in brackets)
    return max(depths, default=0) > DEPTH_MAX


def _json_of(value: object) -> str:
    if type(value) is str:
        return encode_basestring(value)
    return patches.dumps(value)


def _field_of(path: Path, text: str) -> Field:
    if len(text) + len(path[-1]) <= VALUE_BYTES_MAX:
        return _remembered_field(path, text)
    return _remembered_field.__wrapped__(path, text)


@lru_cache(maxsize=1024)
def _remembered_field(path: Path, text: str) -> Field:
    return Field(path, text, term_of(path, kin_of(patches.loads(text))))
