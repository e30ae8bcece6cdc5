"""Conditions on the fields of a document, such as `reported/firmware<1.2` or `reported/a!=desired/a`.

devices.proto defines their rules. Invariant: values that have no natural order are never forced into one.
Comparing them produces a `Doubt` instead.
"""

from __future__ import annotations

import json
import math
import operator
import re
import unicodedata
from collections.abc import Callable
from typing import Any, Final

from holdfast._shared.documents import connections, patches
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.argument_types import text as checked_text
from holdfast._shared.text import printable
from holdfast.errors import HoldfastError
from holdfast.v1.devices_pb2 import DeviceDoubt

ROOTS: Final = ("desired", "reported", "labels", "delta")
BYTES_MAX: Final = 1024
ORDERED_CHARS_MAX: Final = 128
"""The longest string that can be ordered, which limits the work for one value."""
VERDICTS_MAX: Final = 1000
"""The size of the cache of verdicts for strings. It helps because a fleet has few versions."""

type Doubt = "DeviceDoubt.Kind.ValueType"
Verdict = tuple[bool, Doubt]
CLEAR = DeviceDoubt.KIND_UNSPECIFIED
MISSING = DeviceDoubt.KIND_MISSING
INCOMPARABLE = DeviceDoubt.KIND_INCOMPARABLE
AMBIGUOUS = DeviceDoubt.KIND_AMBIGUOUS
SIMILAR = DeviceDoubt.KIND_SIMILAR

_ORDERS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_PATH_STARTS: Final = tuple(f"{root}/" for root in (*ROOTS, connections.ROOT))
_MISSPELT_PATH: Final = re.compile(r"((properties|state)[./])?(desired|reported)[./]", re.IGNORECASE)
_BARE_PATH: Final = re.compile(r'[^\s"<>=!&|;]+')
_CONDITION: Final = re.compile(
    r'("(?:[^"\\]|\\.)*"|[^\s"<>=!]+)(?:\s*(<=|>=|!=|==|<|>|=)|\s+(has|in)(?=[\s"\[]))\s*(.*)', re.DOTALL
)
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_WORD: Final = re.compile(r"[^\s\"'`\u2018-\u201f<>=!~^&|,;*?()]+")
_KEYWORDS: Final = ("True", "TRUE", "False", "FALSE", "None", "Null", "NULL")
"""Python and SQL keywords, which are refused because they would match only those literal strings."""
_OTHER_SYNTAX: Final = re.compile(r"[][.*?,()'`]|~(?![01])|[:/]$|//")
_WILDCARD: Final = re.compile(r"[*%]|(?<=[0-9]\.)[xX]$")
_VERSION: Final = re.compile(r"[vV]?([0-9]+$|[0-9]+(?:\.[0-9]+)+)(?:-([0-9A-Za-z.-]+))?(?:\+[0-9A-Za-z.-]+)?")
_DIGITS: Final = re.compile("([0-9]+)")
MISSING_KIN: Final = "MISSING"
_COMPOUND_KIN: Final = "COMPOUND"
_ALONE: Final = 'For AND, give each condition by itself. For OR, write PATH in ["a","b"]'
_AS_TEXT: Final = "If you mean text rather than a field, put it in double quotes"


def path_of(text: str, field: str) -> patches.Path:
    """Parses a path that begins with its section. Raises INVALID for `field`."""
    if len(text.encode()) > BYTES_MAX:
        raise invalid(field, f"a path has at most {BYTES_MAX} bytes")
    is_quoted = text.startswith('"')
    unquoted = _json(text, field) if is_quoted else text
    path = patches.path_of("/" + unquoted.removeprefix("/"))
    if path[0] == connections.ROOT:
        if len(path) != 2 or path[1] not in connections.FIELDS:
            raise invalid(field, f"connection/ must be followed by one of {', '.join(connections.FIELDS)}")
    elif path[0] not in ROOTS or len(path) < 2 or (not is_quoted and _OTHER_SYNTAX.search(text)):
        raise invalid(
            field,
            f"{printable(text[:80]) or 'the path'} must be desired, reported, labels or delta, and"
            f" then the names of one field after slashes, such as {printable(_guess(text[:80]))}."
            " If a name has a dot or another sign, put the path in double quotes",
        )
    return path


def _guess(text: str) -> str:
    """Suggests the path that a user of AWS, Azure or Ditto queries may have meant."""
    names = [name for name in re.findall(r"[\w-]+", text) if name not in ("shadow", "state", "properties")]
    first = names[0].lower() if names else ""
    if first.startswith("connect"):
        return "connection/state"
    root = "labels" if first in ("tags", "attributes", "label") else first
    if root in ROOTS:
        return "/".join([root, *(names[1:] or ["firmware"])])
    if names == [text]:  # a bare name, as --label takes it
        return f"reported/{text} or labels/{text}"
    return "/".join(["reported", *(names or ["firmware"])])


def value_at(value: Any, names: patches.Path) -> Any:
    """Returns the value at a path within a section, or None if there is none."""
    for name in names:
        if isinstance(value, dict):
            value = value.get(name)
        elif type(value) is list and name.isascii() and name.isdigit() and int(name) < len(value):
            value = value[int(name)]
        else:
            return None
    return value


def _json(text: str, field: str) -> Any:
    try:
        json.loads(text)
        return patches.parsed(f'{{"value":{text}}}', field)["value"]
    except ValueError, RecursionError, HoldfastError:
        advice = f". {_ALONE}" if field == "where" else ""
        raise invalid(field, f"{printable(text[:80])} is not one JSON value{advice}") from None


def _natural(text: str) -> tuple[Any, ...]:
    """Returns a sort key that compares runs of digits as numbers, so that rc9 comes before rc10."""
    return tuple(int(part) if at % 2 else part for at, part in enumerate(_DIGITS.split(text)))


def _version(text: str) -> tuple[Any, ...] | None:
    """Returns a sort key for a version, or None if the text is not a version.

    For example, 1.2-rc1 < 1.2 = 1.2.0 < 1.10.
    """
    match = _VERSION.fullmatch(text)
    if not match:
        return None
    numbers = [int(part) for part in match[1].split(".")]
    while numbers and not numbers[-1]:
        numbers.pop()
    return numbers, not match[2], _natural(match[2] or "")


def _loose(text: str) -> str:
    """Normalizes a string, ignoring case and the difference between versions like 1.2 and v1.2.0."""
    text = unicodedata.normalize("NFC", text).strip().casefold()
    return str(_version(text) or text)


def kin_of(value: Any) -> str:
    """Returns a text that a value shares with all that are equal or similar to it, and with a few others."""
    if type(value) is str:
        return _loose(value[: ORDERED_CHARS_MAX + 1])
    if type(value) in (list, dict):
        return _COMPOUND_KIN
    if value is None:
        return MISSING_KIN
    if type(value) is float and value.is_integer():
        value = int(value)
    return _loose(patches.dumps(value))


def _is_same(one: Any, other: Any) -> bool:
    """Returns whether two values that are equal in Python are equal in JSON, where 1 is not true.

    The numbers 1 and 1.0 still count as equal.
    """
    if type(one) is dict:
        return all(_is_same(value, other[name]) for name, value in one.items())
    if type(one) is list:
        return all(map(_is_same, one, other, strict=False))
    return (type(one) is bool) == (type(other) is bool)


class _Order:
    """One of < <= > >= with its right side, which is a number or a string. `word` is how that is written."""

    def __init__(self, sign: str, bound: Any, word: str) -> None:
        self._holds = _ORDERS[sign]
        self._bound = bound
        self._word = word
        self._version = _version(word)
        self._natural = _natural(word)

    def judge(self, value: Any) -> Verdict:
        holds = self._holds
        is_number = type(self._bound) in (int, float)
        if type(value) in (int, float) and is_number:
            verdict = holds(value, self._bound)
            # A user who writes 1.10 may mean a version.
            may_differ = type(value) is float and self._word != str(self._bound)
            is_clear = not may_differ or self._as_version(str(value)) in (None, verdict)
            return verdict, CLEAR if is_clear else AMBIGUOUS
        if type(value) is int or (type(value) is float and value.is_integer()):
            # The number 2 counts as a version, but 1.1 does not, because it may have been 1.10.
            value = str(int(value))
        if type(value) is not str or len(value) > ORDERED_CHARS_MAX:
            return False, INCOMPARABLE
        as_version = self._as_version(value)
        if as_version is not None:
            may_differ = is_number and value.replace(".", "", 1).isdigit()
            is_clear = not may_differ or holds(float(value), self._bound) == as_version
            return as_version, CLEAR if is_clear else AMBIGUOUS
        if is_number and _NUMBER.fullmatch(value):  # one of the two is negative, or has an exponent
            return holds(float(value), self._bound), CLEAR
        is_text = not (is_number or self._version or _version(value))
        if is_text:
            return (holds(_natural(value), self._natural), CLEAR)
        return (False, INCOMPARABLE)

    def _as_version(self, text: str) -> bool | None:
        """Compares the text with the bound as versions. Returns None if either is not a version."""
        version = self._version and _version(text)
        if not version:
            return None
        return self._holds(version, self._version)


def _fields_in_order(sign: str, value: Any, other: Any) -> Verdict:
    """Orders two stored values. `a < b` and `b > a` get the same verdict."""
    if type(value) in (int, float) and type(other) is str:
        return _fields_in_order(_MIRRORED[sign], other, value)
    if type(value) in (int, float) and type(other) in (int, float):
        return _ORDERS[sign](value, other), CLEAR
    if type(other) is float and other.is_integer():
        other = int(other)
    if type(other) not in (int, str) or len(str(other)) > ORDERED_CHARS_MAX:
        return False, INCOMPARABLE
    return _Order(sign, other, str(other)).judge(value)


def _are_similar(one: Any, other: Any) -> bool:
    """Returns whether two unequal values differ only in case, in type or in how a version is spelt."""
    lengths = [len(each) for each in (one, other) if type(each) is str]
    return bool(lengths) and max(lengths) <= ORDERED_CHARS_MAX and kin_of(one) == kin_of(other)


class Comparison:
    """A condition between two fields, such as `reported/target!=desired/target`.

    Attributes:
        paths: The left and the right field.
    """

    def __init__(self, text: str, path: patches.Path, sign: str, other: patches.Path) -> None:
        self.text = text
        self.paths = (path, other)
        self._operator = sign

    def judge(self, value: Any, other: Any) -> Verdict:
        """Returns whether the values of `paths` meet the condition, and any reason to doubt that result."""
        sign = self._operator
        if value is None or other is None:
            return False, MISSING
        if sign in _ORDERS:
            if type(value) is float and type(other) is float and self._agree(value, other):
                value = other
            return _fields_in_order(sign, value, other)
        if sign == "has":
            if type(value) is not list:
                return False, INCOMPARABLE
            return any(self._agree(each, other) for each in value), CLEAR
        return self._equality(value, other)

    def _equality(self, value: Any, other: Any) -> Verdict:
        """Returns the verdict for =, != and `in`."""
        sign = self._operator
        if sign == "in" and type(other) is not list:
            return False, INCOMPARABLE
        wanted = other if sign == "in" else [other]
        if any(self._agree(value, each) for each in wanted):
            return sign != "!=", CLEAR
        has_container = type(value) in (list, dict) or (sign != "in" and type(other) in (list, dict))
        if has_container and type(value) not in map(type, wanted):
            return False, INCOMPARABLE
        if any(_are_similar(value, each) for each in wanted):
            return sign == "!=", SIMILAR
        return sign == "!=", CLEAR

    def _agree(self, value: Any, other: Any) -> bool:
        """Compares as the delta does, where only a report may be rounded or have additional fields."""
        is_report, is_other_report = (path[0] == "reported" for path in self.paths)
        if is_report and not is_other_report:
            return patches.agrees(other, value)
        if is_other_report and not is_report:
            return patches.agrees(value, other)
        if dict in (type(value), type(other)):
            return patches.agrees(value, other) and patches.agrees(other, value)
        return patches.agrees(value, other) or patches.agrees(other, value)


def _refusal(text: str, why: str) -> HoldfastError:
    return invalid("where", f"{text[:80]!r} {why}")


def condition_of(text: str) -> Condition | Comparison:
    """Parses a condition. Raises INVALID for the field `where` if it is malformed."""
    size = len(checked_text(text, "where").encode())
    if size > BYTES_MAX:
        raise invalid("where", f"a condition has {size} bytes, at most {BYTES_MAX} are allowed")
    match = _CONDITION.fullmatch(text.strip())
    if not match:
        raise _refusal(
            text,
            "is not PATH, one of = != < <= > >= has in, and VALUE, such as reported/firmware<1.2."
            " PATH=null finds the devices without a field",
        )
    path = path_of(match[1], "where")
    sign = match[2] or match[3]
    if match[2] == "==":
        sign = "="
    operand = match[4]
    if not _is_like_path(operand):
        return Condition(text, path, sign, operand)
    if not operand.startswith(_PATH_STARTS):
        raise _refusal(text, f"seems to mean the field {printable(_guess(operand[:80]))}. {_AS_TEXT}")
    if not _BARE_PATH.fullmatch(operand):
        raise _refusal(text, f"needs one path or one value after the operator. {_AS_TEXT}. {_ALONE}")
    if _OTHER_SYNTAX.search(operand):
        raise _refusal(
            text,
            "has a dot or another sign in its second path. Such a path must come first, in double quotes."
            f" {_AS_TEXT}",
        )
    try:
        return Comparison(text, path, sign, path_of(operand, "where"))
    except HoldfastError as error:
        raise invalid("where", f"{error.message.removeprefix('where: ')}. {_AS_TEXT}") from None


def _is_like_path(operand: str) -> bool:
    return operand.startswith(_PATH_STARTS) or bool(_MISSPELT_PATH.match(operand))


def with_literal(text: str) -> str:
    """Returns a condition in which a value that would name a second field is in quotes, and so is text."""
    match = _CONDITION.fullmatch(text.strip())
    if match is None or not _is_like_path(match[4]):
        return text
    return match.string.removesuffix(match[4]) + patches.dumps(match[4])


class Condition:
    """A condition between a field and a literal value.

    Attributes:
        path: The field to test. It begins with one of `ROOTS`, or is a field of the connection.
        paths: Only that path. A `Comparison` has two.
    """

    def __init__(self, text: str, path: patches.Path, sign: str, operand: str) -> None:
        """Raises INVALID for the field `where` if the operand does not suit the path or the operator."""
        self.text = text
        self.path = path
        self.paths = (path,)
        self._operator = sign
        self._value, self._word = self._literal(operand)
        if self._operator == "in" and type(self._value) is not list:
            raise _refusal(text, 'needs a JSON array after `in`, such as ["eco","off"]')
        # A field matches either the parsed values or their source text, so 1.2 also finds "1.2".
        written = [operand if self._word is None else self._word]
        self._values = [self._value]
        if self._operator == "in":
            written = json.loads(operand, parse_int=str, parse_float=str)
            self._values = self._value
        self._texts = {
            str(each).lower() if type(value) is bool else each
            for each, value in zip(written, self._values, strict=True)
            if isinstance(value, str | int | float)
        }
        self._loose_texts = {_loose(text) for text in self._texts}
        self._has_text = str in map(type, self._values)
        self._pattern = _WILDCARD.split(self._value) if type(self._value) is str else []
        self._verdicts: dict[str, Verdict] = {}
        if self.path == (connections.ROOT, "state") and any(
            each not in connections.STATES for each in self._values
        ):
            raise _refusal(text, "needs connected, disconnected or unknown")
        if self._operator in _ORDERS:
            if self._word is None or len(self._word) > ORDERED_CHARS_MAX:
                raise _refusal(
                    text, f"only numbers and texts of {ORDERED_CHARS_MAX} characters have an order"
                )
            self._order = _Order(sign, self._value, self._word)

    def _literal(self, text: str) -> tuple[Any, str | None]:
        """Parses a literal, and returns its value and, for a number or a string, its text."""
        if _NUMBER.fullmatch(text):
            return _json(text, "where"), text
        if text in ("true", "false", "null") or text.startswith(('"', "[", "{")):
            value = _json(text, "where")
            return value, value if type(value) is str else None
        if text in _KEYWORDS or not _WORD.fullmatch(text):
            raise _refusal(
                self.text,
                "needs one value: a number, true, false, null, a word, or text in double quotes."
                f" There are no patterns. {_ALONE}",
            )
        return text, text

    def kins(self) -> set[str] | None:
        """Returns the `kin_of` every value that may meet the condition or raise a doubt, if they are few."""
        if self._operator not in ("=", "in") or len(self._pattern) > 1:
            return None
        texts = [text.strip() for text in self._texts]
        numbers = [
            json.loads(text) for text in texts if _NUMBER.fullmatch(text) and math.isfinite(float(text))
        ]
        values: list[Any] = [*self._values, *self._texts, *numbers, None, []]
        kins = set(map(kin_of, values))
        return kins | self._loose_texts

    def judge(self, value: Any) -> Verdict:
        """Returns whether a value meets the condition, and any reason to doubt that result.

        Pass None for a missing field.
        """
        if type(value) is not str or len(value) > ORDERED_CHARS_MAX:
            return self._verdict(value)
        verdict = self._verdicts.get(value)
        if verdict is None:
            if len(self._verdicts) >= VERDICTS_MAX:
                self._verdicts.clear()
            verdict = self._verdicts[value] = self._verdict(value)
        return verdict

    def _verdict(self, value: Any) -> Verdict:
        kind = self._operator
        wanted = self._values
        if value is None and (kind == "has" or None not in wanted):
            return False, MISSING
        if kind in _ORDERS:
            return self._order.judge(value)
        if kind == "has":
            return (self._is_in(value), CLEAR) if type(value) is list else (False, INCOMPARABLE)
        if type(value) in (list, dict) and self._value is not None and type(value) not in map(type, wanted):
            return False, INCOMPARABLE
        if self._equals(value):
            return kind != "!=", CLEAR
        doubt = SIMILAR if self._resembles(value) else CLEAR
        return kind == "!=", doubt

    def _resembles(self, value: Any) -> bool:
        """Returns whether an unequal value is so close to the operand that the user may have meant it."""
        if self._has_text and type(value) in (int, float, bool):
            value = patches.dumps(value)
        if type(value) is not str or len(value) > ORDERED_CHARS_MAX:
            return False
        if _loose(value) in self._loose_texts:
            return True
        parts = self._pattern
        if len(parts) < 2:
            return False
        return value.startswith(parts[0]) and value.endswith(parts[-1]) and all(p in value for p in parts)

    def _equals(self, value: Any) -> bool:
        if type(value) is str:
            return value in self._texts
        return value in self._values and any(_is_same(each, value) for each in self._values if each == value)

    def _is_in(self, array: list[Any]) -> bool:
        may_be = self._value in array or any(text in array for text in self._texts)  # ten times as fast
        return may_be and any(map(self._equals, array))
