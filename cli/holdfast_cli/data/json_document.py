"""Reads a JSON document and knows where each of its values is, so that an error can name line and column.

Numbers keep their digits (`Number`). A field that an object has twice is an error; `json` would silently take
the last one.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from itertools import count
from typing import Any

from holdfast_cli.files.errors import cause_of
from holdfast_cli.files.rows import Number

Path = tuple[str | int, ...]
"""The field names and list indexes that lead from the root of a document to a value."""

LEVELS_MAX = 100

_DECODER = json.JSONDecoder(parse_float=Number, parse_int=Number, parse_constant=Number)
# The tokens of a valid document.
_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|[{}\[\],:]|[^\s{}\[\],:"]+')


class JsonError(ValueError):
    """The text is not valid JSON. The message gives the position of the mistake."""


def read_json(text: str) -> Any:
    """Parses a JSON document, or raises JsonError."""
    if not text.strip():
        raise JsonError("it is empty")
    try:
        document = _DECODER.decode(text)
        for _ in _values(text):  # finds fields that are given twice
            pass
    except json.JSONDecodeError as error:
        near = text[error.pos : error.pos + 20]
        raise JsonError(f"{_position(text, error.pos)}: not JSON: {cause_of(error)}, at {near!r}") from None
    except RecursionError:
        raise JsonError(f"more than {LEVELS_MAX} levels") from None
    return document


def position_of(text: str, path: Path) -> str:
    """Returns the line and column of the value at `path`, or of its closest existing parent.

    `text` must be a valid document.
    """
    starts = dict(_values(text))
    while path not in starts:
        path = path[:-1]
    return _position(text, starts[path])


def path_text(path: Path) -> str:
    """Formats a path for display, such as then[0].put.ttl."""
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).lstrip(".")


def _position(text: str, start: int) -> str:
    line = text.count("\n", 0, start) + 1
    column = start - text.rfind("\n", 0, start)
    return f"line {line}, column {column}"


def _values(text: str) -> Iterator[tuple[Path, int]]:
    tokens = _TOKEN.finditer(text)
    return _value(text, (), next(tokens), tokens)


def _value(
    text: str, path: Path, token: re.Match[str], tokens: Iterator[re.Match[str]]
) -> Iterator[tuple[Path, int]]:
    """Yields the path and start of a value and of all values in it."""
    if len(path) > LEVELS_MAX:
        raise JsonError(f"{_position(text, token.start())}: more than {LEVELS_MAX} levels")
    yield path, token.start()
    if token[0] == "{":
        names: set[str] = set()
        while (token := next(tokens))[0] != "}":
            if token[0] == ",":
                token = next(tokens)
            name = json.loads(token[0])
            if name in names:
                raise JsonError(
                    f"{_position(text, token.start())}: {path_text((*path, name))} is given twice"
                )
            names.add(name)
            next(tokens)  # the colon
            yield from _value(text, (*path, name), next(tokens), tokens)
    elif token[0] == "[":
        for position in count():
            token = next(tokens)
            if token[0] == ",":
                token = next(tokens)
            if token[0] == "]":
                return
            yield from _value(text, (*path, position), token, tokens)
