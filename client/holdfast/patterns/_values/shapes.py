"""Tells apart the calls that have the same key, such as those with `(1, 2)` and `[1, 2]`.

A key never changes, so every distinction that it lacks goes into the `shape` of the stored value.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from holdfast.errors import InvalidTypeError
from holdfast.patterns._values.arguments import fields_of, hashed, repeated_in, text_of
from holdfast.patterns._values.classes import GIVEN_FIELDS, module_name
from holdfast.patterns._values.standard_types import SCALARS, STANDARD
from holdfast.patterns._values.tagged import is_record

_NAMED_BY_KEY: Final = frozenset({dict, *STANDARD}) - {tuple}
_WITHOUT_PARTS: Final = (SCALARS - {str}) | {bytes, date, timedelta, Decimal, UUID}
_BUILT_IN: Final = (str, bytes, int, float, list, tuple, dict, set, frozenset)
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_NUMBER_OR_UUID: Final = re.compile(r"-?\d+|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def shape_of(arguments: Iterable[object]) -> str | None:
    """Returns a digest of what the key of these arguments omits, or None if that cannot be described.

    It is empty for most arguments. Call it only with arguments that `key_of` accepts.
    """
    try:
        traits = list(_traits(enumerate(arguments), ""))
    except InvalidTypeError, RecursionError:
        return None
    return hashed("\n".join(sorted(traits)))[:16] if traits else ""


def shape_of_key(key: object, arguments: Iterable[object], *, is_shared: bool) -> str:
    """Tells apart results of `key=` that give the same key, such as `17`, `"17"` and `b"17"`.

    Values that `is_shared` may also be read by `Cached` or another language, for which they must have no
    shape. There, a text that `key=` has built counts as the number that it spells.
    """
    kind = type(key)
    if kind is int or kind is UUID:
        return ""
    if isinstance(key, str) and kind is str:
        is_argument = not is_shared or any(key is argument for argument in arguments)
        return ":str" if is_argument and _NUMBER_OR_UUID.fullmatch(key) else ""
    return f":{_name(kind)}"


def _name(kind: type) -> str:
    return f"{module_name(str(kind.__module__))}.{kind.__qualname__}"


def _traits(parts: Iterable[tuple[object, Any]], above: str) -> Iterator[str]:
    """Yields the details of a call's arguments that the cache key omits, such as types, with paths."""
    for name, value in parts:
        kind = type(value)
        if kind in _WITHOUT_PARTS or (kind is str and (value.isascii() or not _SURROGATE.search(value))):
            continue
        place = f"{above}/{name if type(name) is int else text_of(name)}"
        for trait in _own_traits(value):
            yield f"{place} {trait}"
        yield from _traits_of_parts(value, place)


def _own_traits(value: Any) -> Iterator[str]:
    kind = type(value)
    if kind not in _NAMED_BY_KEY:
        given = next((getattr(value, slot) for slot in GIVEN_FIELDS if hasattr(value, slot)), ())
        yield f"{_name(kind)} {sorted(given)}"
    if isinstance(value, str) and _SURROGATE.search(value):  # JSON writes a pair like the character itself
        yield value.encode(errors="surrogatepass").hex()
    if isinstance(value, datetime | time) and (value.fold or _has_unnamed_zone(value)):
        yield f"{value.fold} {value.tzinfo}"
    if isinstance(value, dict) and len(value) > 1 and not isinstance(value, OrderedDict):
        yield f"order {','.join(map(text_of, value))}"


def _traits_of_parts(value: Any, place: str) -> Iterator[str]:
    kind = type(value)
    if isinstance(value, Enum):
        yield from _traits([("value", value.value)], place)
        return
    if isinstance(value, list | tuple):
        yield from _traits(enumerate(value), place)
    elif isinstance(value, dict):
        yield from _traits(((key, key) for key in value), f"{place} key")
        yield from _traits((repeated_in(value) or value).items(), place)
    elif isinstance(value, set | frozenset):
        yield from _traits(((item, item) for item in value), place)
    elif is_record(kind):
        yield from _traits(fields_of(value).items(), place)
    elif hasattr(kind, "get_secret_value"):
        yield from _traits([("secret", value.get_secret_value())], place)
    if kind not in _BUILT_IN and isinstance(value, _BUILT_IN):
        yield from _traits_of_attributes(value, f"{place} attribute")


def _traits_of_attributes(value: Any, place: str) -> Iterator[str]:
    """Yields the attributes of a built-in type's subclass, such as the factory of a `defaultdict`."""
    for name, attribute in fields_of(value).items():
        if isinstance(attribute, type):
            yield f"{place} {name} {_name(attribute)}"
        elif name != "_hash_cache":  # Werkzeug's holds only in this process
            yield f"{place} {name} {text_of(attribute)}"
            yield from _traits([(name, attribute)], place)


def _has_unnamed_zone(value: datetime | time) -> bool:
    """Returns whether the value's zone is more than the offset or the name of a `ZoneInfo` that its key has.

    Examples are the regional zones of pytz and dateutil, and a `timezone` with a name.
    """
    zone = value.tzinfo
    if zone is None or isinstance(zone, ZoneInfo):
        return False
    offset = zone.utcoffset(None)
    return offset is None or (type(zone) is timezone and str(zone) != str(timezone(offset)))
