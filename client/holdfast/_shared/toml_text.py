"""Parses TOML, and explains a mistake with the line, the column and the likely cause.

The parser reports where it gave up. The cause is usually on the line where that statement begins: text
without quotes, a Windows path in "...", quotes from a word processor, or the notation of another format.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from typing import Any

from holdfast._shared.text import printable

_PLACE = re.compile(r" \(at (?:line (\d+), column (\d+)|end of document)\)\Z")
_STATEMENT = re.compile(r"\s*([\w.-]+|\"[^\"]*\"|'[^']*')\s*=\s*(.*?)\s*\Z")
_TEXT = re.compile(r"\"[^\"]*\"|'[^']*'")
_TWICE = re.compile(r"Cannot declare \('([^']+)'")
_QUOTES = "“”„‟‘’‚‛«»‹›″′´`＂＇"  # noqa: RUF001 the characters that people type by mistake
_BLANKS = re.compile("[\u00a0\u1680\u2000-\u200f\u2028\u2029\u202f\u205f\u2060\u3000\ufeff]")
_NOTATIONS = (("{", "JSON"), ("---", "YAML"), ("<", "HTML or XML"), ("```", "Markdown"))
# Limits how much text is parsed to find the start of a statement, to a fraction of a second's work.
_PARSED_CHARACTERS_MAX = 2_000_000
_SHOWN_MAX = 60


class TomlError(ValueError):
    """Text that is not TOML. The message quotes the line, so it does not suit a file of passwords."""


def parse_toml(text: str, parse_float: Callable[[str], Any] = float) -> dict[str, Any]:
    """Returns the document, or raises TomlError."""
    try:
        return tomllib.loads(text, parse_float=parse_float)
    except tomllib.TOMLDecodeError as error:
        raise TomlError(explain(text, str(error))) from None
    except ValueError:
        raise TomlError("a number has thousands of digits") from None
    except RecursionError:
        raise TomlError("its lists or tables are nested too deeply") from None


def explain(text: str, parser_message: str) -> str:
    """Turns the parser's message into two lines: the location with its text, and the cause."""
    lines = text.split("\n")
    place = _PLACE.search(parser_message)
    number, column = (int(place[1]), int(place[2])) if place and place[1] else (len(lines), 0)
    begin = _begin(lines, number)
    line = lines[begin - 1]
    reason = parser_message[: place.start()] if place else parser_message
    where = f"line {begin}, column {column}" if column and begin == number else f"line {begin}"
    cause = _cause_in_file(text, reason) or _cause_in_line(line) or reason
    shown = line.strip() if len(line.strip()) <= _SHOWN_MAX else f"{line.strip()[:_SHOWN_MAX]}..."
    return f"{where}: {printable(shown)}\n  {printable(cause[0].upper() + cause[1:])}"


def _begin(lines: list[str], number: int) -> int:
    """Returns the first line of the statement that fails at line `number`.

    Everything before the returned line is valid TOML.
    """
    tries = _PARSED_CHARACTERS_MAX // sum(map(len, lines), start=1)
    for before in range(number - 1, max(number - 1 - tries, 0), -1):
        try:
            tomllib.loads("\n".join(lines[:before]))
        except ValueError:
            continue
        return before + 1
    return 1 if number <= tries else number


def _cause_in_file(text: str, reason: str) -> str | None:
    """Returns a cause that spans lines (another file format, or a duplicate), or None."""
    for begin, name in _NOTATIONS:
        if text.lstrip().startswith(begin):
            return f'the file looks like {name}. TOML has lines such as name = "text"'
    if match := _TWICE.match(reason):
        return (
            f"the table {match[1]} occurs twice: write all its keys below one heading"
            " (lists have double brackets, such as [[nodes]] or [[groups]])"
        )
    return "this key is set twice" if "overwrite" in reason else None


def _cause_in_line(line: str) -> str | None:
    """Returns the likely mistake in this line and how to fix it, or None if it is unknown."""
    if line.lstrip().startswith((";", "//")):
        return "a comment starts with #"
    if _BLANKS.search(_TEXT.sub("", line)):
        return "the line contains a character that only looks like a blank: type the blanks again"
    statement = _STATEMENT.match(line)
    if statement is not None:
        return _cause_in_value(statement[1], statement[2])
    name, equals, _ = line.partition("=")
    if not equals:
        return "write = between key and value" if ":" in line else None
    words = name.split()
    return f"a name has no blanks: {'_'.join(words)}" if len(words) > 1 else None


def _cause_in_value(key: str, value: str) -> str | None:
    if not value:
        return "the value is missing. To use the default, remove the line"
    if value[0] in _QUOTES:
        return f'use straight quotes: {key} = "{value.strip(_QUOTES)}"'
    if value[0] in "\"'":
        return _cause_in_quotes(key, value)
    return _cause_in_list(value) if value[0] in "[{" else _cause_without_quotes(key, value)


def _cause_in_quotes(key: str, value: str) -> str | None:
    if value[0] == '"' and "\\" in value:
        plain = value.strip('"')
        return f"a backslash needs single quotes: {key} = '{plain}'"
    content, quote, rest = value[1:].partition(value[0])
    if not quote:
        return f"the quote is not closed: {key} = {value[0]}{content}{value[0]}"
    return _cause_after_value(rest)


def _cause_in_list(value: str) -> str | None:
    plain = _TEXT.sub("", value)
    if any(quote in plain for quote in _QUOTES):
        return 'use straight quotes, as in ["a", "b"]'
    return 'text needs quotes, as in ["a", "b"]' if re.search(r"[\[,]\s*[^\W\d]", plain) else None


def _cause_without_quotes(key: str, value: str) -> str | None:
    plain, *comment = re.split(r"\s*(?:#|//|;|,\Z)", value, maxsplit=1)
    if "=" in plain:
        return "each setting needs a line of its own"
    if plain.lower() in ("true", "false", "yes", "no", "on", "off"):
        truth = "true" if plain.lower() in ("true", "yes", "on") else "false"
        return f"write {key} = {truth}" if plain != truth else _cause_after_value(value[len(plain) :])
    if plain.lower() in ("null", "none", "nil"):
        return "to use the default, remove the line"
    if not re.fullmatch(r"[+-]?[0-9][0-9_,]*", plain):
        return f'text needs quotes: {key} = "{plain}"'
    number = plain.replace(",", "").lstrip("0") or "0"
    return (
        f"write {key} = {number}"
        if number != plain or not comment
        else _cause_after_value(value[len(plain) :])
    )


def _cause_after_value(rest: str) -> str | None:
    rest = rest.strip()
    if "=" in rest:
        return "each setting needs a line of its own"
    if rest[1:] and rest.startswith((";", "//")):
        return "a comment starts with #"
    return f"remove {rest!r} after the value" if rest else None
