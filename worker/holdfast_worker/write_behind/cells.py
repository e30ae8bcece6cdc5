"""Turns a JSON value into what a column stores, or says why it does not fit.

Databases round numbers, cut times and blanks, and take "007" for 7, all without an error. So each value is
checked here first. Types that are not known here get text, and the database judges it.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final, NamedTuple

import msgspec

JSON_DECODER: Final = msgspec.json.Decoder(float_hook=Decimal)
_JSON_ENCODER: Final = msgspec.json.Encoder(decimal_format="number")
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,6})?")
_NUMBER_TO_SQLITE: Final = re.compile(r"\s*[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?\s*", re.ASCII)
_FRACTION: Final = re.compile(r"[.,](\d*?)0*(?!\d)")
_ROUNDED: Final = "would be rounded; a job with --round allows that"


class Misfit(Exception):
    """A value that its column cannot hold unchanged. The text says why."""


class Column(NamedTuple):
    """A column as the database describes it.

    Attributes:
        type: as the database shows it.
        kind: a name in CONVERTERS.
        size: the most characters of a text, bits of a number, or digits after the point. None: any.
        cast: the SQL type that reads its text, without a size.
        is_required: NOT NULL, and without a default.
        primary_place: in the primary key, from 1.
        is_key_part: it is one of several that get the key.
    """

    name: str
    type: str
    kind: str
    size: int | None = None
    cast: str = ""
    is_array: bool = False
    is_required: bool = False
    primary_place: int = 0
    is_key_part: bool = False


Converter = Callable[[Any, Column, bool], Any]
"""Gets a value other than None, its column, and whether it may be rounded. Raises Misfit."""


def converter_of(column: Column) -> Converter:
    return _array if column.is_array else CONVERTERS[column.kind]


def json_text(value: Any) -> str:
    return _JSON_ENCODER.encode(value).decode()


def _text(value: Any, column: Column, _: bool) -> str:
    text = value if type(value) is str else json_text(value)
    if "\0" in text:
        raise Misfit("has the character NUL")
    if column.size is not None and len(text) > column.size:
        raise Misfit(f"has {len(text)} characters")
    return text


def _padded(value: Any, column: Column, rounds: bool) -> str:
    if (text := _text(value, column, rounds)).endswith(" "):
        raise Misfit("would lose the blanks at its end")
    return text


def _bytes(value: Any, *_: Any) -> bytes:
    return (value if type(value) is str else json_text(value)).encode()


def _json(value: Any, *_: Any) -> str:
    return json_text(value)


def _boolean(value: Any, *_: Any) -> bool:
    if not (isinstance(value, int) and value in (0, 1)):
        raise Misfit("is not true or false")
    return bool(value)


def _exact(value: Any) -> Decimal:
    """JSON often has long numbers and money as strings."""
    if type(value) in (int, Decimal) or (type(value) is str and _NUMBER.fullmatch(value)):
        return Decimal(value)
    raise Misfit("is no number as JSON writes it")


def _decimals(number: Decimal) -> int:
    """How many digits it needs after the point; negative for multiples of 10."""
    _, digits, exponent = number.as_tuple()
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0"))
    return -int(exponent) - zeros if number else -1000


def _integer(value: Any, column: Column, rounds: bool) -> int:
    bound = 1 << (column.size or 64) - 1
    if type(value) is not int:
        value = _exact(value)
        if _decimals(value) > 0 and not rounds:
            raise Misfit(_ROUNDED)
        value = value.to_integral_value("ROUND_HALF_UP")
    if not -bound <= value < bound:
        raise Misfit("is out of range")
    return int(value)


def _decimal(value: Any, column: Column, rounds: bool) -> str:
    number = _exact(value)
    if column.size is not None and not rounds and _decimals(number) > column.size:
        raise Misfit(_ROUNDED)
    return str(number)


def _float(value: Any, column: Column, rounds: bool) -> float:
    """It fits if the stored number has all digits that were given."""
    number = _exact(value)
    stored = given = float(number)
    if column.size == 32:
        stored = struct.unpack("f", struct.pack("f", given))[0] if abs(given) < 3.4028235e38 else math.inf
    if math.isinf(stored):
        raise Misfit("is out of range")
    if rounds or Decimal(repr(stored)) == number:
        return stored
    digits = number.adjusted() + (0 if type(value) is int else _decimals(number))
    if Decimal(f"{stored:.{min(digits, 800)}e}") != number:
        raise Misfit(_ROUNDED)
    return stored


def _parsed(parse: Callable[[str], Any], value: Any, example: str) -> Any:
    try:
        return parse(value)
    except (ValueError, TypeError):
        raise Misfit(f"is not like {example}") from None


def _date(value: Any, *_: Any) -> str:
    return str(_parsed(date.fromisoformat, value, "2030-01-31"))


def _time(value: Any, column: Column, rounds: bool) -> str:
    if column.kind.startswith("timestamp"):
        moment = _parsed(datetime.fromisoformat, value, "2030-01-31T12:00:00Z")
    else:
        moment = _parsed(time.fromisoformat, value, "12:00:00")
    if column.kind.endswith("tz") and moment.tzinfo is None:
        raise Misfit("names no time zone")
    if not column.kind.endswith("tz") and moment.utcoffset():
        raise Misfit("would lose its time zone")
    fraction = _FRACTION.search(value)
    if fraction and not rounds and len(fraction[1]) > (6 if column.size is None else column.size):
        raise Misfit(_ROUNDED)
    return str(moment.isoformat())


def _array(value: Any, column: Column, rounds: bool) -> str:
    """PostgreSQL's literal."""
    if type(value) is not list:
        raise Misfit("is no array")

    def literal(item: Any) -> str:
        if item is None:
            return "NULL"
        if type(item) is list and column.kind != "json":
            return _array(item, column, rounds)
        cell = CONVERTERS[column.kind](item, column, rounds)
        text = rf"\x{cell.hex()}" if type(cell) is bytes else str(cell)
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'

    return "{" + ",".join(map(literal, value)) + "}"


def _number(value: Any, column: Column, rounds: bool) -> int | float:
    """SQLite has only integers and floats."""
    number = _exact(value)
    if _decimals(number) <= 0 and -(1 << 63) <= number < 1 << 63:
        return int(number)
    return _float(value, column, rounds)


def _untyped(value: Any, column: Column, rounds: bool) -> Any:
    if type(value) in (int, Decimal):
        return _number(value, column, rounds)
    return value if type(value) is bool else _text(value, column, rounds)


def _loose(value: Any, column: Column, rounds: bool) -> Any:
    """In a column whose type it does not know, SQLite turns text into a number if it can."""
    is_number = type(value) is str and _NUMBER_TO_SQLITE.fullmatch(value)
    if is_number and not (len(value) < 19 and value.isdigit() and str(int(value)) == value):
        raise Misfit("would be turned into a number; declare the column as TEXT")
    return _untyped(value, column, rounds)


def _loose_json(value: Any, column: Column, rounds: bool) -> Any:
    return _number(value, column, rounds) if type(value) in (int, Decimal) else json_text(value)


CONVERTERS: Final[dict[str, Converter]] = {
    "text": _text,
    "padded": _padded,
    "bytes": _bytes,
    "json": _json,
    "boolean": _boolean,
    "integer": _integer,
    "decimal": _decimal,
    "float": _float,
    "date": _date,
    **dict.fromkeys(("time", "timetz", "timestamp", "timestamptz"), _time),
    "other": _text,
    # Only in SQLite:
    "number": _number,
    "untyped": _untyped,
    "loose": _loose,
    "loose json": _loose_json,
}
