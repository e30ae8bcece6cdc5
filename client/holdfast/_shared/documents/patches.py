"""JSON documents and merge patches (RFC 7396), and their limits. Errors are INVALID and name the path."""

from __future__ import annotations

import itertools
import json
import math
import re
import struct
import sys
import unicodedata
from collections.abc import Iterable, Iterator, Mapping
from decimal import Decimal
from functools import cache
from typing import Any, Final, NamedTuple

from holdfast._shared.protocol.argument_types import invalid, wrong_type
from holdfast._shared.text import printable
from holdfast.errors import InvalidError, Reason

BYTES_MAX: Final = 64 << 10
FIELDS_MAX: Final = 1000
LEVELS_MAX: Final = 32
PATH_BYTES_MAX: Final = 512
INTEGER_BITS_MAX: Final = 1024  # the range of a double
FLOAT32_DIGITS: Final = 7

Json = dict[str, Any]
Path = tuple[str, ...]

_SCALARS: Final = frozenset((str, int, float, bool))
_LABEL_TYPES: Final = frozenset((str, type(None)))
_SMALL_BYTES: Final = BYTES_MAX // 2  # no other spelling of its numbers doubles a text
_WORD: Final = 1 << 63
_SHAPES: Final = bytes.maketrans(b"123456789[", b"000000000{")
_LONG_NUMBER: Final = b"0" * 300  # a shorter one cannot exceed INTEGER_BITS_MAX
_DOUBLE_DIGITS: Final = 15  # a double keeps this many of any number
_MAY_LOSE_DIGITS: Final = re.compile(r"[0-9](?:[0-9.]{15}|[eE]-[0-9]{3})")
_HALF_CHARACTER: Final = re.compile("[\ud800-\udfff]")
# JSONEncoder.encode builds this again for each call, which takes as long as encoding ten fields.
_encode: Final = json.encoder.c_make_encoder(  # type: ignore[attr-defined]
    None, json.JSONEncoder().default, json.encoder.encode_basestring, None, ":", ",", False, False, True
)


@cache
def _json() -> Any:
    import msgspec  # help pages import this module, and must stay quick

    return msgspec.json


def _decode_error() -> type[Exception]:
    import msgspec

    return msgspec.DecodeError


def dumps(value: object) -> str:
    """Encodes a value as compact JSON, without escaping non-ASCII characters."""
    return "".join(_encode(value, 0))


def encoded(values: Json) -> str:
    """Like `dumps`, for values that were parsed from JSON and checked. It is five times as fast.

    It may spell a number differently, such as 1e16 for 1e+16, but not where that could decide on a limit.
    """
    data: bytes = _json().encode(values)
    if len(data) <= _SMALL_BYTES:
        return data.decode()
    return dumps(values)


def loads(text: str) -> Any:
    """Decodes JSON that `dumps` produced. Raises ValueError if it is malformed."""
    try:
        return _json().decode(text)
    except _decode_error() as error:
        raise ValueError(str(error)) from None


def pointer(path: Iterable[object]) -> str:
    """Converts a path to a JSON Pointer."""
    text = ""
    for name in path:  # faster than `join`; imports and exports call this for every field
        text += "/" + str(name).replace("~", "~0").replace("/", "~1")
    return text


def path_of(text: str) -> Path:
    """Converts a JSON Pointer to a path."""
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in text.split("/")[1:])


def where(path: Iterable[object]) -> str:
    """Formats a path that begins with its section for an error message, as in desired/net/mtu."""
    data = printable(pointer(path)[1:]).encode()
    if len(data) > 200:
        return data[:200].decode(errors="ignore") + "..."
    return data.decode()


# ---- checks ----


class _Twice:
    """Marks a duplicate name in an object, so that `checked` can report its path."""


class _Rounded(NamedTuple):
    """Marks a number that loses digits, so that `checked` can report its path."""

    literal: str


def _object(pairs: list[tuple[str, Any]]) -> Json:
    members = dict(pairs)
    if len(members) < len(pairs):
        members.clear()
        for name, value in pairs:
            members[name] = _Twice if name in members else value
    return members


_decode: Final = json.JSONDecoder(object_pairs_hook=_object).decode


class TooDeepError(InvalidError):
    """A document has more than LEVELS_MAX levels."""

    @classmethod
    def of(cls, field: str, message: str) -> TooDeepError:
        return cls(Reason.INVALID, f"{field}: {message}", field=field)


def _is_modest(data: bytes) -> bool:
    """Returns whether compact JSON is certainly within the limits of size, depth and numbers."""
    shape = data.translate(_SHAPES)
    return len(shape) <= _SMALL_BYTES and shape.count(b"{") <= LEVELS_MAX and _LONG_NUMBER not in shape


def _unobjectionable(text: str) -> Json | None:
    """Parses a JSON object if its text alone proves that `checked` would accept it. Otherwise returns None.

    msgspec refuses half characters and numbers that are not finite. It drops a field that is given twice,
    which leaves a colon less.
    """
    try:
        value = _json().decode(text)
        data = _json().encode(value)
    except _decode_error(), ValueError, RecursionError:
        return None
    colons = text.count(":")
    if "\\" in text:
        colons += text.lower().count("\\u003a")
    if type(value) is dict and data.count(b":") == colons and _is_modest(data):
        return value
    return None


def parsed(text: str, section: str) -> Json:
    """Parses a JSON object and checks it as `checked` does."""
    document = _unobjectionable(text)
    if document is not None:
        return document
    try:
        value = _decode(text)
    except RecursionError:
        raise TooDeepError.of(section, f"has more than {LEVELS_MAX} levels") from None
    except ValueError as error:
        raise invalid(section, f"is not JSON: {str(error).partition(';')[0]}") from None
    if not isinstance(value, dict):
        raise invalid(section, f'must be a JSON object such as {{"mode": 1}}, not {printable(text[:40])}')
    return checked(value, section)


def checked(given: object, section: str) -> Json:
    """Copies a mapping. Checks that it holds only JSON values and is not nested too deeply."""
    if not isinstance(given, Mapping):
        advice = "json.loads(...)" if isinstance(given, str | bytes) else ""
        raise wrong_type(section, "a dict", given, advice)
    document: Json = _copy(given, (section,), itertools.count())
    return document


def _copy(value: Any, path: tuple[object, ...], seen: Iterator[int]) -> Any:
    if next(seen) > BYTES_MAX:
        raise invalid(where(path[:1]), f"has more than {BYTES_MAX} bytes")
    if value is None or isinstance(value, (str, int, float)):
        return _scalar(value, path)
    if isinstance(value, (Decimal, _Rounded)):
        return _exact_number(value, path)
    if value is _Twice:
        raise invalid(where(path), "is given twice")
    if len(path) > LEVELS_MAX:
        raise TooDeepError.of(where(path), f"is nested beyond {LEVELS_MAX} levels")
    if isinstance(value, (list, tuple)):
        return [_copy(item, (*path, at), seen) for at, item in enumerate(value)]
    if not isinstance(value, (dict, Mapping)):  # the test for a Mapping is slow
        raise wrong_type(where(path), "str, int, float, bool, None, list or dict", value)
    copied = {}
    for name, item in value.items():
        if type(name) is not str or not name.isascii():
            _check_name(name, path)
        kind = type(item)
        is_plain = item.isascii() if kind is str else kind is bool or (kind is int and -_WORD < item < _WORD)
        copied[name] = item if is_plain and next(seen) <= BYTES_MAX else _copy(item, (*path, name), seen)
    return copied


def number_of(value: Decimal) -> int | float:
    """Converts a database's NUMERIC as JSON would. Whole numbers stay exact."""
    if value.is_nan():
        return math.nan
    if math.isfinite(value) and value == value.to_integral_value():
        return int(value)
    return float(value)


def is_exact(value: Decimal) -> bool:
    """Returns whether `number_of` keeps all digits of a finite number."""
    number = number_of(value)
    return value in (Decimal(number), Decimal(repr(number)))


def _exact_number(value: Decimal | _Rounded, path: tuple[object, ...]) -> Any:
    if isinstance(value, _Rounded):
        raise invalid(where(path), rounding_text(value.literal))
    number = _scalar(number_of(value), path)
    if not is_exact(value):
        raise invalid(where(path), rounding_text(str(value)))
    return number


def loses_digits(literal: str) -> bool:
    """Returns whether a number with a point or an exponent has digits that a double lacks.

    A double that was printed at length has none, such as C's 0.10000000000000001.
    """
    number = float(literal)
    if not math.isfinite(number) or (len(literal) <= _DOUBLE_DIGITS and abs(number) >= sys.float_info.min):
        return False
    if not number:
        return bool(literal.lower().partition("e")[0].strip("+-0."))
    written = Decimal(literal)
    digits = "".join(map(str, written.as_tuple().digits)).rstrip("0")
    return written not in (Decimal(repr(number)), Decimal(f"{number:.{len(digits) - 1}e}"))


def rounding_text(literal: str) -> str:
    """Returns the error message for a number that a double would round."""
    return f"{literal[:60]} would be rounded to {float(literal)}: write that, or a string to keep all digits"


def check_digits(text: str, section: str) -> None:
    """Raises INVALID if `parsed` has rounded a number of this text."""
    if _MAY_LOSE_DIGITS.search(text):
        checked(json.loads(text, parse_float=lambda it: _Rounded(it) if loses_digits(it) else 0), section)


def _check_name(name: object, path: tuple[object, ...]) -> None:
    if not isinstance(name, str):
        raise wrong_type(where((*path, name)), "named by a str", name)
    _scalar(name, path)


def _scalar(value: Any, path: tuple[object, ...]) -> Any:
    if isinstance(value, str):
        if not value.isascii() and _HALF_CHARACTER.search(value):
            raise invalid(where(path), "has half a character (a lone surrogate), which UTF-8 cannot store")
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise invalid(where(path), f"must be a finite number, not {value}")
    elif value and value.bit_length() > INTEGER_BITS_MAX:
        raise invalid(where(path), "is too large for a number: write it as a string")
    return value


def within_size(text: str, section: str, verb: str = "has") -> str:
    """Returns a section's JSON text unchanged, or raises INVALID if it exceeds `BYTES_MAX`."""
    size = len(text.encode())
    if size > BYTES_MAX:
        raise invalid(section, f"{verb} {size} bytes, at most {BYTES_MAX} are allowed")
    return text


def check_count(count: int, section: str, verb: str = "has") -> None:
    if count > FIELDS_MAX:
        raise invalid(section, f"{verb} {count} fields, at most {FIELDS_MAX} are allowed")


def patch_of(text: str, section: str) -> Json:
    """Parses the patch of a request and checks all limits.

    A report may be rounded, because a device whose syncs were refused would get no settings.
    """
    patch = parsed(within_size(text, section), section)
    if section == "desired":
        check_digits(text, section)
    _check_fields(patch, text, section)
    return patch


def text_of(patch: Json, section: str) -> str:
    """Encodes a patch of plain JSON types, and checks all limits as `patch_of` would."""
    try:
        data = _json().encode(patch)
    except ValueError, RecursionError:
        data = b"null"
    if b"null" in data or not _is_modest(data):  # msgspec writes null for a number that is not finite
        text = dumps(patch)
        patch_of(text, section)
    else:
        text = data.decode()
        _check_fields(patch, text, section)
    return text


def _check_fields(patch: Json, text: str, section: str) -> None:
    # A JSON Pointer escapes two characters. A text that is shorter than a path has few fields too.
    is_short = len(text.encode()) + text.count("/") + text.count("~") <= PATH_BYTES_MAX
    if is_short and (section != "labels" or _LABEL_TYPES.issuperset(map(type, patch.values()))):
        return
    leaves = fields(patch)
    check_count(len(leaves), section)
    for path, value in leaves.items():
        if 4 * len("/".join(path)) >= PATH_BYTES_MAX and len(pointer(path).encode()) > PATH_BYTES_MAX:
            raise invalid(where((section, *path)), f"its path has more than {PATH_BYTES_MAX} bytes")
        if section == "labels" and (len(path) > 1 or not isinstance(value, str | None)):
            raise invalid(where((section, path[0])), "the value of a label must be a string")


# ---- documents ----


def fields(document: Json, above: Path = ()) -> dict[Path, Any]:
    """Returns the leaves of a document by path, in order. An empty object is a leaf."""
    leaves: dict[Path, Any] = {}
    for name, value in document.items():
        if type(value) is dict and value:
            leaves |= fields(value, (*above, name))
        else:
            leaves[(*above, name) if above else (name,)] = value
    return leaves


def merged(document: object, patch: Json) -> Json:
    """Returns the document with the patch applied. Neither argument is changed."""
    result = dict(document) if isinstance(document, (dict, Mapping)) else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = merged(result.get(name), value) if isinstance(value, dict) else value
    return result


def put(patch: Json, path: Path, value: Any) -> None:
    """Adds a field to a patch."""
    for name in path[:-1]:
        patch = patch.setdefault(name, {})
    patch.setdefault(path[-1], value)


def is_identical(one: Any, other: Any) -> bool:
    """Compares values and their types. With == alone, true would equal 1."""
    return one is other or (one == other and (type(one) is type(other) is str or repr(one) == repr(other)))


def difference(before: Json, after: Json) -> Json:
    """Returns the patch that turns `before` into `after`."""
    if not before:
        return after.copy()
    patch: Json = {name: None for name in before if name not in after}
    for name, new in after.items():
        old = before.get(name)
        if old is new:
            continue
        if type(old) is type(new) is dict:
            inner = difference(old, new)
            if inner:
                patch[name] = inner
        elif not is_identical(old, new):
            patch[name] = new
    return patch


def at(document: Any, path: Path) -> Any:
    """Returns the value at a path, or None if there is none."""
    for name in path:
        document = document.get(name) if type(document) is dict else None
    return document


def replacing(before: Json, patch: Json, path: Path) -> Json:
    """Returns the patch with deletions added, so that its object at `path` replaces the old one."""
    name = path[0]
    old = before.get(path[0])
    if type(old) is not dict or type(patch[name]) is not dict:
        return patch
    if path[1:]:
        return patch | {name: replacing(old, patch[name], path[1:])}
    return patch | {name: _with_deletions(old, patch[name])}


def _with_deletions(old: Any, given: Any) -> Any:
    if type(old) is not dict or type(given) is not dict:
        return given
    return dict.fromkeys(old) | {name: _with_deletions(old.get(name), each) for name, each in given.items()}


# ---- whether a device agrees ----


def delta_text(desired: str, reported: str) -> str:
    """Returns the delta of two stored sections as JSON.

    It parses nothing if the device has reported everything or nothing.
    """
    if desired in ("", reported):
        return "{}"
    if not reported and "{}" not in desired:  # an empty object need not be reported
        return desired
    return dumps(delta(loads(desired), loads(reported or "{}")))


def delta(desired: Json, reported: Json) -> Json:
    """Returns the desired fields that are not reported with the same value."""
    differing: Json = {}
    for name, wanted in desired.items():
        actual = reported.get(name)
        if wanted == actual and type(wanted) is type(actual) and type(wanted) in _SCALARS:
            continue  # the usual case, without a call
        if actual is None and not name.isascii():
            actual = reported.get(_composed(name), reported.get(unicodedata.normalize("NFD", name)))
        if wanted and type(wanted) is dict and (actual is None or type(actual) is dict):
            inner = delta(wanted, actual or {})
            if inner:
                differing[name] = inner
        elif not agrees(wanted, actual):
            differing[name] = wanted
    return differing


def agrees(wanted: Any, actual: Any) -> bool:
    """Returns whether a device that reports `actual` has the desired value.

    `actual` is None if the device reports nothing for the field.
    """
    kind = type(wanted)
    if kind is dict and (actual is None or type(actual) is dict):
        return not delta(wanted, actual or {})
    if kind is dict or kind is list:
        return _is_same(wanted, actual)
    if wanted == actual:
        return (kind is bool) == (type(actual) is bool)
    if kind is str:
        return type(actual) is str and _composed(wanted) == _composed(actual)
    if {kind, type(actual)} == {int, float}:
        return Decimal(repr(wanted)) == Decimal(repr(actual))  # 1e23 is not exactly 10 ** 23
    return kind is type(actual) is float and _is_rounded(wanted, actual)


def _is_same(wanted: Any, actual: Any) -> bool:
    """Returns whether an array, or a value inside one, agrees with the report.

    An array counts as a single value, so the device may not report anything extra inside it.
    """
    if wanted in ([], {}) and actual in ([], {}):
        return True  # Lua and PHP have one empty table for both
    if type(wanted) is list:
        return (
            type(actual) is list
            and len(wanted) == len(actual)
            and all(map(_is_same, wanted, actual, strict=False))
        )
    if type(wanted) is dict:
        if type(actual) is not dict:
            return False
        one, other = ({_composed(name): value for name, value in each.items()} for each in (wanted, actual))
        return all(_is_same(one.get(name), other.get(name)) for name in one | other)
    return agrees(wanted, actual)


def _composed(text: str) -> str:
    return unicodedata.normalize("NFC", text)


def _is_rounded(wanted: float, actual: float) -> bool:
    """Returns whether `actual` is how a device prints `wanted`, such as 21.299999 for a 32-bit 21.3.

    A tolerance would hide small changes to a setting, and so would accepting whole numbers or numbers with
    few digits.
    """
    if float(f"{wanted:.15g}") == actual:  # cJSON prints no more of a double
        return True
    digits = len(Decimal(repr(actual)).as_tuple().digits)
    if digits < FLOAT32_DIGITS or actual.is_integer() or abs(wanted) >= 1 << 24:
        return False
    (single,) = struct.unpack("f", struct.pack("f", wanted))
    return float(f"{single:.{digits}g}") == actual
