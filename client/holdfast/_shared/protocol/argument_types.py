"""Checks the types of arguments: text, bytes, whole numbers, numbers.

Invariant: nothing is converted only because it can be. `bytes(80)` would be 80 NUL bytes, and `True` would
count as 1. An error names the wrong type and what to write instead.

`arguments.py` checks the bounds.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Mapping
from enum import Enum
from numbers import Integral, Number
from typing import Final

from holdfast.errors import HoldfastError, InvalidTypeError, Reason, error

SHOWN_MAX: Final = 32


def invalid(field: str, message: str) -> HoldfastError:
    """Returns the INVALID error for an argument named `field`."""
    return error(Reason.INVALID, f"{field}: {message}", field=field)


def wrong_type(field: str, wanted: str, given: object, instead: str = "") -> InvalidTypeError:
    """Returns the error for an argument of the wrong type. `instead` suggests what to write."""
    advice = f": write {instead}" if instead else ""
    return InvalidTypeError(
        Reason.INVALID, f"{field}: must be {wanted}, not {named(given)}{advice}", field=field
    )


def named(given: object) -> str:
    """Returns the name of a value's type, for messages."""
    kind = type(given)
    return "None" if given is None else kind.__qualname__


def octets(given: object, field: str) -> bytes:
    """Converts str (as UTF-8) and bytes-like values to bytes."""
    if type(given) is bytes:
        return given
    if isinstance(given, str):
        try:
            return str.encode(given)
        except UnicodeEncodeError as exc:
            raise invalid(
                field, f"{_half_character(exc)}: pass bytes (for a file name: os.fsencode)"
            ) from None
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    if given is None and field.endswith("value"):
        raise wrong_type(field, "str or bytes", given, 'b"" for an empty value, or delete the key')
    raise wrong_type(field, "str or bytes", given, _as_text(given))


def _as_text(given: object) -> str:
    """Suggests code that would convert the value to text."""
    if given is None:
        return ""
    if isinstance(given, Enum):
        return f"str({type(given).__qualname__}.{given.name}.value)"
    if isinstance(given, bool):
        return f"json.dumps({given})"
    if isinstance(given, Number):
        shown = str(given)
        return f"str({shown if len(shown) <= SHOWN_MAX else '...'})"
    if isinstance(given, Mapping | list | tuple):
        return "json.dumps(...)"
    return "str(...) or bytes(...)"


def whole(given: object, field: str) -> int:
    """Validates an integer and returns it as an int. Types like numpy's are accepted, but not bool."""
    if type(given) is int:
        return given
    if isinstance(given, Integral) and not isinstance(given, bool):
        return operator.index(given)
    raise wrong_type(field, "a whole number (int)", given, _as_number("int", given))


def real(given: object, field: str) -> float:
    """Validates a finite number and returns it as a float. A bool is refused."""
    if isinstance(given, bool | complex) or not isinstance(given, Number):
        raise wrong_type(field, "a number", given, _as_number("float", given))
    try:
        number = float(given)  # type: ignore[arg-type]  # every other Number has __float__
    except OverflowError:
        number = math.inf
    if not math.isfinite(number):
        raise invalid(field, f"must be a finite number, not {number}")
    return number


def _as_number(kind: str, given: object) -> str:
    if isinstance(given, str | bytes | float):
        try:
            float(given)
        except ValueError:  # such as "1m"
            return ""
        shown = repr(given)
        return f"{kind}({shown if len(shown) <= SHOWN_MAX else '...'})"
    return ""


def text(given: object, field: str) -> str:
    """Checks that the value is a str that can be encoded as UTF-8, and returns it."""
    if not isinstance(given, str):
        raise wrong_type(field, "str", given)
    try:
        given.encode()
    except UnicodeEncodeError as exc:
        raise invalid(field, f"{_half_character(exc)}: it must be valid text") from None
    return given


def _half_character(exc: UnicodeEncodeError) -> str:
    return f"{exc.object[exc.start]!r} at position {exc.start} is half a character, which UTF-8 cannot store"


def flag(given: object, field: str) -> bool:
    """Checks that the value is a bool, and returns it. A string like "false" would count as True."""
    if not isinstance(given, bool):
        raise wrong_type(field, "True or False", given)
    return given
