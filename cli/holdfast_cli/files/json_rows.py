"""Reads rows of JSON: one object per line, or an array of objects, with or without line breaks in them.

A row such as {"key": "a", "value": "1", "ttl": "1h"} has the fields of columns.py. A value that is not a
string is stored as JSON. What `holdfast scan -o json` prints is copied exactly.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, Final

from holdfast._shared.row_errors import RowError
from holdfast._shared.text_files import LINE_CHARACTERS_MAX, undecoded

from holdfast_cli.files.columns import Base64Text, Columns, find_columns
from holdfast_cli.files.errors import cause_of
from holdfast_cli.files.expiry import EXPIRED, deadline_ms, now_ms
from holdfast_cli.files.rows import (
    BLANKS,
    BadRow,
    Number,
    RepeatedFields,
    Row,
    WarningCallback,
    bad_row,
    bytes_of,
    check_sizes,
    decode_base64,
    fields_of,
    json_text,
    ttl_ms_of,
    ttl_of,
)

_DECODER: Final = json.JSONDecoder(
    parse_float=Number, parse_int=Number, parse_constant=Number, object_pairs_hook=fields_of
)
_BETWEEN: Final = re.compile(r"[\s,\[\]\ufeff]*")
_BETWEEN_IN_PAGE: Final = re.compile(r"[\s,]*")
_BETWEEN_FIELDS: Final = re.compile(r"[\s,:\[}]*")
# Parsing text that ends inside a value fails at its end, or at most one literal before the end.
_LITERAL: Final = len("false")
_OBJECT_ON_LINE: Final = re.compile(r"\n[\s,\[]*\{")
_OPENS_ALONE: Final = re.compile(r"\{[ \t]*\r?\n")
_STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?')
READ_AT: Final = "read_at_ms"
"""The field in which `holdfast scan -o json` records when the key had its `ttl_ms` left."""
Parsed = tuple[int, Any] | BadRow


def by_line(lines: Iterable[str]) -> Iterator[Parsed]:
    """Parses each line as JSON, and yields the line number and value, or a BadRow."""
    for line, text in enumerate(lines, 1):
        try:
            yield line, _DECODER.decode(text.removeprefix("\ufeff"))
        except ValueError as error:
            if text.strip(BLANKS):
                yield _not_json(line, error, text)
        except RecursionError:
            yield bad_row(line, RowError("not JSON: too many levels"))


def across_lines(
    chunks: Iterable[str], *, is_all: bool = True, in_object: bool = False,
    decoder: json.JSONDecoder = _DECODER, page: re.Pattern[str] | None = None,
) -> Iterator[Parsed]:  # fmt: skip
    """Yields the elements of arrays, or consecutive values, with the lines where they begin.

    After an error, reading resumes at the next line that begins with { and is not indented inside the row.

    Args:
        chunks: The text, split at arbitrary positions.
        is_all: Whether this is the whole text, so that an incomplete last row is an error.
        in_object: Whether the array is really an object whose { has been replaced. Its names and values then
            alternate.
        decoder: The JSON decoder, whose hooks may raise RowError.
        page: Matches an object up to the [ of its array of rows. The rows are yielded first, and then the
            object with null in their place.
    """
    reader = _ValueReader(_BETWEEN_FIELDS if in_object else _BETWEEN, decoder, page)
    for chunk in chunks:
        yield from reader.feed(chunk)
    yield from reader.values()
    if is_all:
        yield from reader.end()


class _ValueReader:
    """Splits JSON text into values incrementally, and tracks line numbers."""

    def __init__(
        self, between: re.Pattern[str], decoder: json.JSONDecoder, page: re.Pattern[str] | None
    ) -> None:
        self._between, self._decoder, self._page = between, decoder, page
        self._page_head = ""  # the text before the rows of the current page
        self._text = ""
        self._at = 0
        self._line = 1
        self._depth = 0  # the number of arrays around the rows
        self._column = 0
        self._waiting: list[str] = []  # chunks not yet appended to the text
        self._buffer_budget = 0  # characters that may still be buffered while an object is open
        self._open = 0  # objects that are open at the end of the buffered chunks
        self._resume: re.Pattern[str] | None = None  # finds the end of a broken row

    def feed(self, chunk: str) -> Iterator[Parsed]:
        """Adds text, and yields the values that are complete.

        A row of many lines is parsed again when its braces are closed or its length has doubled, so the
        time is linear. Braces are counted in whole lines only, which begin outside a string.
        """
        self._waiting.append(chunk)
        self._buffer_budget -= len(chunk)
        if self._buffer_budget > 0 and chunk.endswith(("\n", "\r")):
            self._open += _opened(chunk)
            if self._open > 0:
                return
        yield from self.values()
        rest = self._text[self._at :]
        self._open = _opened(rest)
        self._buffer_budget = max(len(rest), 256) if rest.endswith(("\n", "\r")) else 0

    def values(self) -> Iterator[Parsed]:
        """Parses the buffered text, and yields each complete JSON value in it."""
        self._text = self._text[self._at :] + "".join(self._waiting)
        self._at = 0
        self._waiting.clear()
        while self._skip_between():
            if self._page is not None and self._crosses_page(self._page):
                continue
            line = self._line
            try:
                value, end = self._decoder.raw_decode(self._text, self._at)
            except RecursionError:
                yield bad_row(line, RowError("not JSON: too many levels"))
                end = _next_object(self._text, self._at)
            except json.JSONDecodeError as error:
                if not _may_continue(error):
                    line += self._text.count("\n", self._at, error.pos)
                    yield _not_json(line, error, self._text)
                elif len(self._text) - self._at <= LINE_CHARACTERS_MAX:
                    return
                else:
                    cause = f"not JSON within {LINE_CHARACTERS_MAX >> 20} Mi characters"
                    yield bad_row(line, RowError(cause, "the row is too long, or is never closed"))
                end = self._leave_row(error.pos)
            except ValueError as error:  # raised by a decoder hook
                yield bad_row(line, error)
                end = self._leave_row(self._at)
            else:
                yield line, value
            self._advance(end)

    def _crosses_page(self, page: re.Pattern[str]) -> bool:
        """Moves past the start or end of a result page's array of rows, and returns whether it did."""
        if not self._page_head and (head := page.match(self._text, self._at)):
            self._page_head = head[0][:-1].replace("\n", " ")
            self._advance(head.end())
            return True
        if self._page_head and self._text[self._at] == "]":
            self._text, self._at = f"{self._page_head}null{self._text[self._at + 1 :]}", 0
            self._page_head = ""
            return True
        return False

    def end(self) -> Iterator[Parsed]:
        """Reports an incomplete row at the end of the file."""
        if self._skip_between():
            yield bad_row(self._line, RowError("the file ends inside this row: it is cut off"))
        elif self._depth > 0 or self._page_head:
            yield bad_row(self._line, RowError("the array has no end: the file is cut off"))
        elif self._depth < 0 and self._page is not None:  # `load` has always accepted the tail of an array
            yield bad_row(self._line, RowError("the array has no beginning: the file is cut off"))

    def _leave_row(self, error_at: int) -> int:
        """Returns the position at which to resume after a broken row.

        In indented JSON, objects that are indented further belong to that row and are skipped.
        """
        if not _OPENS_ALONE.match(self._text, self._at):
            return _next_object(self._text, error_at)
        self._resume = re.compile(rf"^[ \t]{{0,{self._column}}}(?:\}}|(?=\{{))", re.MULTILINE)
        return self._at + 1

    def _skip_between(self) -> bool:
        """Skips separators between rows. Returns whether text is left."""
        if self._resume is not None:
            after = self._resume.search(self._text, self._at)
            self._advance(after.end() if after else len(self._text))
            if after:
                self._resume = None
        separators = (_BETWEEN_IN_PAGE if self._page_head else self._between).match(self._text, self._at)
        assert separators is not None
        self._depth += separators[0].count("[") - separators[0].count("]") - separators[0].count("}")
        self._advance(separators.end())
        return self._at < len(self._text)

    def _advance(self, end: int) -> None:
        self._line += self._text.count("\n", self._at, end)
        newline = self._text.rfind("\n", self._at, end)
        self._column = end - newline - 1 if newline >= 0 else self._column + end - self._at
        self._at = end


def _opened(text: str) -> int:
    """Returns the number of opening braces minus closing braces in JSON text, ignoring strings."""
    if "{" not in text and "}" not in text:
        return 0
    bare = _STRING.sub("", text)
    return bare.count("{") - bare.count("}")


def _may_continue(error: json.JSONDecodeError) -> bool:
    if error.doc.startswith(("}", "]", ","), error.pos):
        return False
    return error.pos >= len(error.doc) - _LITERAL or error.msg.startswith("Unterminated string")


def _next_object(text: str, start: int) -> int:
    """Returns the position of the next line that begins with {, or the end of the text."""
    match = _OBJECT_ON_LINE.search(text, start)
    return match.start() + 1 if match else len(text)


def _not_json(line: int, error: Exception, text: str) -> BadRow:
    unreadable = undecoded(text)
    if unreadable is not None:
        return bad_row(line, RowError("not UTF-8", unreadable))
    if isinstance(error, json.JSONDecodeError):
        near = error.doc[error.pos : error.pos + 20].strip()
        message = f"{cause_of(error)}, column {error.colno}, at {near!r}"
        return bad_row(line, RowError("not JSON", message))
    return bad_row(line, RowError("not JSON", str(error)))


def json_rows(
    items: Iterable[Parsed], warn: WarningCallback, ttls_from: str | None = None
) -> Iterator[Row | BadRow]:
    """Converts the values from `by_line` or `across_lines` to rows, and leaves out expired copies."""
    for item in items:
        if isinstance(item, BadRow):
            yield item
            continue
        line, fields = item
        try:
            row = _dated(_row(line, fields, warn), fields, ttls_from)
            if row.ttl_ms is not None and row.ttl_ms <= 0:
                warn(line, EXPIRED, f"{row.key[:80]!r}: {EXPIRED}")
            else:
                yield row
        except RowError as error:
            yield bad_row(line, error)
        except RecursionError:  # a value that json could read, but that is too deep to be written again
            yield bad_row(line, RowError("not JSON: too many levels"))


def columns_of(fields: Any) -> Columns[str]:
    """Locates the fields of a JSON row. Raises RowError if the row cannot be loaded."""
    if isinstance(fields, RepeatedFields):
        raise fields.error()
    if not isinstance(fields, dict):
        raise RowError("not an object with key, value and ttl", repr(fields)[:80])
    columns = _columns(tuple(fields))
    if not columns.has_key_and_value():
        missing = "key" if columns.key is None and columns.key_b64 is None else "value"
        raise RowError(f"{missing}: give either {missing} or {missing}_b64", f"not {json_text(fields)[:80]}")
    return columns


@lru_cache(1024)
def _columns(names: tuple[str, ...]) -> Columns[str]:
    columns = find_columns(names, names)
    if columns.has_key_and_value():
        return columns
    if "kvs" in names:
        raise RowError(
            "this is the output of etcdctl, with keys and values in base64",
            "convert it with jq: jq -c '.kvs[] | {key_b64: .key, value_b64: .value}'",
        )
    if columns.key is None and columns.key_b64 is None and columns.value is None:
        advice = "to load an object as {key: value, ...}, convert it with jq: jq -c 'to_entries[]'"
        advice += ". If it was made from a dump.rdb, load that file: it also has the times to live"
        raise RowError("the object has neither key nor value", advice)
    return columns


def _row(line: int, fields: Any, warn: WarningCallback) -> Row:
    columns = columns_of(fields)
    for name in columns.unknown:
        if name != READ_AT:
            warn(line, f"the field {name} is not used", f"the field {name} is not used")
    key = _bytes(fields, "key", columns.key, columns.key_b64, columns.base64_text)
    value = _bytes(fields, "value", columns.value, columns.value_b64, columns.base64_text)
    check_sizes(key, value)
    if columns.base64_text != "text" and key.decode("utf-8", "replace").strip(BLANKS) != key.decode(
        "utf-8", "replace"
    ):
        text = "the key begins or ends with blanks, which are kept"
        warn(line, text, f"{key!r}: blanks around the key are kept")
    return Row(line, key, value, _ttl_ms(fields, columns))


def _dated(row: Row, fields: dict[str, Any], ttls_from: str | None) -> Row:
    """Gives the copy of a key its deadline, and the time that is left now. Other rows stay as they are."""
    is_copy = READ_AT in fields or "served_by" in fields  # 0.7.0 and older did not record the time
    if row.ttl_ms is None or not (is_copy or ttls_from):
        return row
    read_at = fields.get(READ_AT)
    if read_at is not None and not (isinstance(read_at, str) and read_at.isdecimal()):
        raise RowError(f"{READ_AT}: must be whole milliseconds since 1970", f"not {json_text(read_at)[:80]}")
    expires_ms = deadline_ms(row.ttl_ms, ttls_from, None if read_at is None else int(read_at))
    now = now_ms()
    expires_ms = min(expires_ms, now + row.ttl_ms)  # the exporter's clock may be ahead
    return row._replace(ttl_ms=expires_ms - now, expires_ms=expires_ms)


def _bytes(
    fields: dict[str, Any], field: str, plain: str | None, coded: str | None, base64_text: Base64Text
) -> bytes:
    value = fields[plain] if plain is not None else None
    if coded is not None and fields[coded] is not None:
        if value is not None:
            raise RowError(f"{field}: give either {field} or {field}_b64")
        return decode_base64(fields[coded], f"{field}_b64")
    if type(value) is str:
        return bytes_of(value, field, base64_text)
    if value is None:
        raise RowError(
            f"{field}: null is neither text nor empty", 'write "" for nothing, or "null" for this word'
        )
    if field == "key":
        raise RowError("key: must be text", f"not {json_text(value)[:80]}")
    return bytes_of(json_text(value), field)


def _ttl_ms(fields: dict[str, Any], columns: Columns[str]) -> int | None:
    ttls: list[int | None] = []
    for name, convert in ((columns.ttl, ttl_of), (columns.ttl_ms, ttl_ms_of)):
        text = fields[name] if name is not None else None
        if text is None or text == "":
            continue
        if not isinstance(text, str):
            raise RowError(f"{name}: must be a number or text such as 10m", f"not {json_text(text)[:80]}")
        ttls.append(convert(str(text)))
    if len(ttls) > 1:
        raise RowError("give either ttl or ttl_ms")
    return ttls[0] if ttls else None
