"""Turns a JSON value into what a column stores, or explains why it does not fit.

Databases drop trailing spaces and time zones, and read "007" as 7, all without an error, so each value is
checked here first. The database is allowed to round; the checks only detect that it will.
"""

from __future__ import annotations

import contextlib
import math
import re
import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any, Final, NamedTuple
from zoneinfo import ZoneInfo

from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.values.json_values import (
    Marked,
    from_base64,
    json_text,
    json_value,
    python_json_text,
)

_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,6})?")
_NUMBER_TO_SQLITE: Final = re.compile(r"\s*[+-]?(\d++\.?\d*|\.\d+)([eE][+-]?\d+)?\s*", re.ASCII)
_FRACTION: Final = re.compile(r"[.,](\d*[1-9])")
# Python would take the zone of a date for its time, and a fraction of minutes for one of seconds.
_MISREAD_TIME: Final = re.compile(r"\d{4}-?\d\d-?\d\d[+-]|(.*[Tt ])?\d\d(:?\d\d)?[.,]")
_INEXACT_SPAN: Final = re.compile(
    r"\.\d{6}0*[1-9]|\.0*[1-9]\d*+(?! ?(s|h|min|days?\b|d\b|ago|$))|\de-", re.IGNORECASE
)
_PART: Final = r'(?:"(?:[^"\\]|\\.)*+"|\\.|[^"\\,)%s])*+'
_FIELD: Final = re.compile(rf"({_PART % ''})[,)]", re.DOTALL)
_OPENING: Final = re.compile(r"[\[(]")
_RANGE: Final = re.compile(r"[\[(]({0}),({0})[\])]".format(_PART % r"\]"), re.DOTALL)
_QUOTING: Final = re.compile(r'\\(.)|"((?:[^"\\]|\\.|"")*+)"', re.DOTALL)
_ESCAPE: Final = re.compile(r'[\\"](.)', re.DOTALL)
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


class Misfit(Exception):
    """A value that its column cannot hold. The text gives the reason."""


class Rounded(Misfit):
    """Raised when a column would round a value, and the column's `may_round` is not set."""

    def __init__(self) -> None:
        super().__init__("would be rounded")


class Column(NamedTuple):
    """A column as the database describes it.

    Attributes:
        type: The type as the database displays it.
        kind: The name of its converter in CONVERTERS.
        size: The maximum characters of a text, bits of a number, or digits after the point, or None for no
            limit.
        cast: The SQL type, without a size, that parses the column's text. It is empty in SQLite.
        is_required: Whether it is NOT NULL, and neither a default nor a trigger can fill it.
        default: The cell for its default, if that is a constant.
        is_computed: Whether it has a default that is not a constant.
        sequence: The oid of the sequence that gives its default, or 0 if there is none.
        primary_place: Its position in the primary key, counted from 1.
        is_key_part: Whether it is one of several columns that hold the key.
        is_doubtful: Whether only the database can tell if a value is stored unchanged.
        counts_bytes: Whether the size of its text is in bytes.
        delimiter: The separator between the items of an array.
        parts: The fields of a composite type, or the type of a range's bounds.
        orm_kind: In SQLite, the kind that spells values like the ORM that created the column.
        zone: The time zone in which the writer's Django keeps times in SQLite. It is empty if there is none
            or several, and None if it is unknown.
    """

    name: str
    type: str
    kind: str
    size: int | None = None
    cast: str = ""
    is_array: bool = False
    is_required: bool = False
    default: Any = None
    is_computed: bool = False
    sequence: int = 0
    primary_place: int = 0
    is_key_part: bool = False
    is_doubtful: bool = False
    counts_bytes: bool = False
    delimiter: str = ","
    parts: tuple[Column, ...] = ()
    orm_kind: str = ""
    zone: str | None = None
    may_round: bool = False

    @property
    def label(self) -> str:
        return f"column {self.name} ({self.type or 'no type'})"

    @property
    def declared(self) -> str:
        """The column's type, escaped for `exec_driver_sql`."""
        return self.type.replace("%", "%%")


Converter = Callable[[Any, Column, Mapping], Any]
"""A function that converts a non-null value for a column, as the mapping allows, or raises Misfit."""


def converter_of(column: Column) -> Converter:
    return _array if column.is_array else CONVERTERS[column.kind]


def _text(value: Any, column: Column, job: Mapping) -> str:
    if type(value) is Marked:
        if value.is_base64 and not job.allows("base64"):
            raise Misfit("is bytes, which would become base64: use a binary column, or --accept base64")
        value = value.text
    text = value if type(value) is str else json_text(value)
    if "\0" in text:
        raise Misfit("has the character NUL")
    if (
        column.size is not None
        and (size := len(text.encode() if column.counts_bytes else text)) > column.size
    ):
        raise Misfit(f"has {size} {'bytes' if column.counts_bytes else 'characters'}")
    return text


def _padded(value: Any, column: Column, job: Mapping) -> str:
    """Converts text for char(n), and refuses trailing spaces unless they pad it to the full width.

    Drivers load char(n) padded, so a value may be written back in that form.
    """
    if (text := _text(value, column, job)).endswith(" ") and column.size not in (None, len(text)):
        raise Misfit("would lose its trailing spaces")
    return text


def _bytes(value: Any, _: Column, job: Mapping) -> bytes:
    if type(value) is Marked:
        return value.data
    text = value if type(value) is str else json_text(value)
    if job.allows("text-as-bytes") or not text:
        return text.encode()
    with contextlib.suppress(ValueError):
        data = from_base64(value if type(value) is str else "?")
        if job.allows("base64"):
            return data
        raise Misfit("may be base64 or text: give the job --accept base64 or --accept text-as-bytes")
    if job.allows("base64"):
        raise Misfit("is not base64")
    return text.encode()


def _json(value: Any, _: Column, job: Mapping) -> str:
    """Serializes a value for a JSON column, and refuses a string that itself contains JSON.

    Some drivers load JSON as text, which would gain more quotes at each save.
    """
    if type(value) is str and value.lstrip().startswith(("{", "[", '"')) and not job.allows("json-strings"):
        with contextlib.suppress(ValueError):
            json_value(value.encode())
            raise Misfit("is JSON inside a string: parse it first, or give the job --accept json-strings")
    return json_text(value)


def _boolean(value: Any, *_: Any) -> bool:
    if not (isinstance(value, int) and value in (0, 1)):
        raise Misfit("is not true or false")
    return bool(value)


def _exact(value: Any) -> Decimal:
    """Converts a number or a numeric string to a Decimal.

    JSON often carries long numbers and money as strings.
    """
    if type(value) in (int, Decimal) or (type(value) is str and _NUMBER.fullmatch(value)):
        return Decimal(value)
    raise Misfit("is not a JSON number")


def _decimals(number: Decimal) -> int:
    """Returns how many digits the number needs after the point, which is negative for multiples of 10."""
    _, digits, exponent = number.as_tuple()
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0"))
    return -int(exponent) - zeros if number else -1000


def _integer(value: Any, column: Column, job: Mapping) -> float | str:
    bound = 1 << (column.size or 64) - 1
    if type(value) is not int and (type(value) is not bool or column.cast):  # SQLite's true is 1
        value = _exact(value)
        if _decimals(value) > 0 and not (column.cast or job.rounds):  # SQLite keeps the fraction
            return _float(value, column, job)
        if _decimals(value) > 0 and not column.may_round:
            raise Rounded
        value = value.to_integral_value("ROUND_HALF_UP")
    if not -bound <= value < bound:
        raise Misfit("is out of range")
    return int(value)


def _decimal(value: Any, column: Column, _: Mapping) -> str:
    number = _exact(value)
    if column.size is not None and not column.may_round and _decimals(number) > column.size:
        raise Rounded
    return str(number)


def _float(value: Any, column: Column, job: Mapping) -> float | str:
    """Converts a number to a float.

    It counts as rounded only if the stored float lacks a digit that was given.
    """
    number = _exact(value)
    if column.cast and not number and number.is_signed():
        return "-0"  # as a number of JSON it would lose its sign
    stored = given = float(number)
    if column.size == 32:
        stored = struct.unpack("f", struct.pack("f", given))[0] if abs(given) < 3.4028235e38 else math.inf
    if math.isinf(stored) or (number and not stored and not job.rounds):
        raise Misfit("is out of range")
    if column.may_round or Decimal(repr(stored)) == number:
        return stored
    digits = number.adjusted() + (0 if type(value) is int else _decimals(number))
    if Decimal(f"{stored:.{min(digits, 800)}e}") != number:
        raise Rounded
    return stored


def _parsed(parse: Callable[[str], Any], value: Any, example: str) -> Any:
    try:
        return parse(value)
    except ValueError, TypeError:
        raise Misfit(f"is not like {example}") from None


def _date(value: Any, *_: Any) -> str:
    return str(_parsed(date.fromisoformat, value, "2030-01-31"))


def _time(value: Any, column: Column, _: Mapping) -> str:
    if column.kind.startswith("timestamp"):
        moment = _parsed(datetime.fromisoformat, value, "2030-01-31T12:00:00Z")
    else:
        moment = _parsed(time.fromisoformat, value, "12:00:00")
    if _MISREAD_TIME.match(value):
        raise Misfit("has no time like 12:00:00")
    if column.kind.endswith("tz") and moment.tzinfo is None:
        raise Misfit("has no time zone")
    if not column.kind.endswith("tz") and moment.utcoffset():
        raise Misfit("would lose its time zone")
    fraction = _FRACTION.search(value)
    if not fraction or len(fraction[1]) <= (6 if column.size is None else column.size):
        return str(moment.isoformat())
    if not column.may_round:
        raise Rounded
    if not column.cast:  # Python cuts nanoseconds, as it does for an ORM
        return str(moment.isoformat())
    return re.sub(r"\.\d+", f".{fraction[1]}", moment.isoformat(timespec="microseconds"), count=1)


def _array(value: Any, column: Column, job: Mapping) -> str:
    """Formats a list as a PostgreSQL array literal."""
    if type(value) is not list:
        raise Misfit("is not an array")

    def literal(item: Any) -> str:
        if item is None:
            return "NULL"
        if type(item) is list and column.kind != "json":
            return _array(item, column, job)
        return _quoted(CONVERTERS[column.kind](item, column, job))

    return "{" + column.delimiter.join(map(literal, value)) + "}"


def _quoted(cell: Any) -> str:
    text = rf"\x{cell.hex()}" if type(cell) is bytes else str(cell)
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _interval(value: Any, column: Column, job: Mapping) -> str:
    text = _text(value, column._replace(size=None), job)
    if column.size is not None and _NUMBER_TO_SQLITE.fullmatch(text):  # its fields would choose the unit
        raise Misfit("has no unit")
    if not column.may_round and _INEXACT_SPAN.search(text):
        raise Rounded
    if re.fullmatch(r"-P[\d.A-Z]+", text):  # PostgreSQL wants a sign for each number
        return re.sub(r"[\d.]+", r"-\g<0>", text[1:])
    return text


def _range(value: Any, column: Column, job: Mapping) -> str:
    """Checks each bound of a range or a multirange."""
    if type(value) is not str:  # the text of a JSON array would include its upper bound
        raise Misfit("is not a string like [1,5)")
    text = _text(value, column, job)
    at = 0
    while start := _OPENING.search(text, at):
        if not (match := _RANGE.match(text, start.start())):
            raise Misfit("is not a range like [1,5)")
        for bound in match.groups():
            _check_part(bound, column.parts[0]._replace(may_round=column.may_round), job)
        at = match.end()
    return text


def _composite(value: Any, column: Column, job: Mapping) -> str:
    text = _text(value, column, job)
    if not re.fullmatch(rf"\((?:{_FIELD.pattern}){{{len(column.parts) or 1}}}", text.strip(), re.DOTALL):
        raise Misfit(f"is not a string like ({','.join(part.name for part in column.parts)})")
    for field, part in zip(_FIELD.findall(text.strip(), 1), column.parts, strict=False):
        _check_part(field, part._replace(may_round=column.may_round), job)
    return text


def _check_part(literal: str, part: Column, job: Mapping) -> None:
    text = _QUOTING.sub(lambda match: match[1] or _ESCAPE.sub(r"\1", match[2]), literal)
    if part.kind not in ("text", "padded"):
        text = text.strip()
    if text.lower() not in ("", "infinity", "-infinity") and part.kind not in ("boolean", "bytes", "json"):
        try:
            CONVERTERS[part.kind](text, part, job)
        except Rounded:
            raise
        except Misfit as why:
            raise Misfit(f"has a part of type {part.type} that {why}") from None


def _number(value: Any, column: Column, job: Mapping) -> Any:
    """Converts a number to an integer if it is one, or else a float, because SQLite has no decimals."""
    number = _exact(value)
    if _decimals(number) <= 0 and -(1 << 63) <= number < 1 << 63:
        return int(number)
    return _float(value, column, job)


def _untyped(value: Any, column: Column, job: Mapping) -> Any:
    if type(value) is Marked:
        return value.data
    if type(value) in (int, Decimal):
        return (_float if type(value) is Decimal and column.kind == "untyped" else _number)(
            value, column, job
        )
    return value if type(value) is bool else _text(value, column, job)


def _loose(value: Any, column: Column, job: Mapping) -> Any:
    """Converts a value for a column type that SQLite does not know.

    In such a column SQLite turns text into a number if it can, so text that would change is refused.
    """
    is_number = type(value) is str and _NUMBER_TO_SQLITE.fullmatch(value)
    if is_number and not (len(value) < 19 and value.isdigit() and str(int(value)) == value):
        raise Misfit("would be turned into a number; declare the column as TEXT")
    return _untyped(value, column, job)


def _loose_json(value: Any, column: Column, job: Mapping) -> Any:
    return _number(value, column, job) if type(value) in (int, Decimal) else _json(value, column, job)


def _hex_uuid(value: Any, column: Column, job: Mapping) -> str:
    text = _text(value, column, job)
    return text.replace("-", "").lower() if _UUID.fullmatch(text) else text


def _django_datetime(value: Any, column: Column, job: Mapping) -> str:
    """Formats a time as Django stores it: in the zone of its connection, without an offset."""
    moment = _parsed(datetime.fromisoformat, value, "2030-01-31T12:00:00Z")
    _time(value, column._replace(kind="timestamptz" if moment.tzinfo else "timestamp"), job)
    if moment.tzinfo is None:
        if column.zone:
            raise Misfit("has no time zone, though Django has USE_TZ")
        return str(moment)
    if column.zone == "":
        raise Misfit("would lose its time zone: Django has no USE_TZ, or databases in several zones")
    if column.zone is None and moment.utcoffset():
        raise Misfit("would lose its time zone: write it as Django stores it, without one")
    try:
        stored = moment.astimezone(UTC if column.zone in (None, "UTC") else ZoneInfo(column.zone))
    except OverflowError:
        raise Misfit("is out of range") from None
    if stored.fold:
        raise Misfit(f"is in an hour that {column.zone} repeats, and Django would read the earlier one")
    return str(stored.replace(tzinfo=None))


def _sqlalchemy_time(value: Any, column: Column, job: Mapping) -> str:
    """Formats a time as SQLAlchemy stores it: with six fractional digits, and without a zone."""
    if column.kind.endswith("datetime"):
        moment = datetime.fromisoformat(_time(value, column._replace(kind="timestamp"), job))
        return moment.replace(tzinfo=None).isoformat(" ", "microseconds")
    return time.fromisoformat(_time(value, column, job)).replace(tzinfo=None).isoformat("microseconds")


def _django_json(value: Any, column: Column, job: Mapping) -> str:
    if type(value) is str:
        _json(value, column, job)
    return python_json_text(value)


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
    "money": _decimal,
    "interval": _interval,
    "range": _range,
    "composite": _composite,
    "exact": _text,  # the type refuses what it cannot keep
    "other": _text,
    # Only in SQLite:
    "number": _number,
    "untyped": _untyped,
    "loose": _loose,
    "loose json": _loose_json,
    "hex uuid": _hex_uuid,
    "django datetime": _django_datetime,
    "django time": lambda *given: _time(*given).removesuffix("+00:00"),
    "django json": _django_json,
    **dict.fromkeys(("sqlalchemy datetime", "sqlalchemy time"), _sqlalchemy_time),
}
