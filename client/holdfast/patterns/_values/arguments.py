"""Builds the cache key of a call from its arguments.

Invariant: a key never changes between versions, so that all of them invalidate each other's entries.
"""

from __future__ import annotations

import hashlib
import inspect
import json
import re
from collections import OrderedDict
from collections.abc import Iterable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from holdfast._shared.protocol.argument_types import invalid, wrong_type
from holdfast.patterns._values.classes import GIVEN_FIELDS, attributes
from holdfast.patterns._values.tagged import is_record, is_url

READABLE_MAX: Final = 200  # longer arguments are hashed


def key_of(arguments: Iterable[object]) -> str:
    """Returns the cache key for a call's arguments. Raises InvalidError if they cannot form a key."""
    try:
        text = ",".join(map(text_of, arguments))
    except RecursionError:
        raise invalid("key", "is needed, because an argument contains itself: pass `key=...`") from None
    return text if len(text) <= READABLE_MAX else hashed(text)


def hashed(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def fields_of(record: Any) -> dict[str, Any]:
    """Returns a data object's fields, omitting cached properties and the list of explicitly set fields.

    Those two can differ between equal records.
    """
    kind = type(record)
    if hasattr(kind, "__struct_fields__"):
        return {name: getattr(record, name) for name in kind.__struct_fields__}
    return {
        name: field
        for name, field in attributes(record).items()
        if name not in GIVEN_FIELDS
        and type(inspect.getattr_static(kind, name, None)).__name__ != "cached_property"
    }


def text_of(value: object) -> str:
    """Encodes an argument as text that is the same in every process.

    Some values share a text, such as `(1, 2)` and `[1, 2]`; `shapes.py` tells them apart.
    """
    kind = type(value).__qualname__
    if isinstance(value, Enum):
        return f"{kind}({text_of(value.value)})"
    if value is None or isinstance(value, str | int | float):
        return json.dumps(value)
    if isinstance(value, bytes | UUID | Decimal | date | time | timedelta):
        zone = getattr(value, "tzinfo", None)  # zones with the same offset today differ in summer
        return f"{kind}({value!s}{f' {zone.key}' if isinstance(zone, ZoneInfo) else ''})"
    if isinstance(value, list | tuple | OrderedDict):
        ordered = value.items() if isinstance(value, OrderedDict) else value
        return f"{'' if kind in {'list', 'tuple'} else kind}[{','.join(map(text_of, ordered))}]"
    if isinstance(value, dict | set | frozenset):
        if repeated := repeated_in(value):
            kind, value = f"{kind}*", repeated
        items = value.items() if isinstance(value, dict) else value
        return f"{kind}({','.join(sorted(map(text_of, items)))})"
    return f"{kind}({_contents(value)})"


def repeated_in(query: Any) -> dict[Any, Any] | None:
    """Returns all values of a Flask or Django query that repeats a parameter, which `items` would hide."""
    lists = dict(query.lists()) if hasattr(type(query), "getlist") and hasattr(type(query), "lists") else {}
    return lists if any(len(values) != 1 for values in lists.values()) else None


def _as_groups(dotted: re.Match[str]) -> str:
    high, low = divmod(int(IPv4Address(dotted[0])), 1 << 16)
    return f"{high:x}:{low:x}"


def _contents(value: Any) -> str:
    """Encodes an object as text for a cache key.

    Possible secrets are hashed, because users may be able to list keys.
    """
    if isinstance(value, IPv6Address | IPv6Network):  # newer Pythons write ::ffff:102:304 as ::ffff:1.2.3.4
        return json.dumps(re.sub(r"(?<=^::ffff:)\d+(\.\d+){3}", _as_groups, str(value)))
    if isinstance(value, PurePath | IPv4Address | IPv4Network):
        return json.dumps(str(value))
    if is_url(type(value)):
        return hashed(str(value))
    if is_record(type(value)):
        return hashed(text_of(fields_of(value)))
    if hasattr(type(value), "get_secret_value"):
        return hashed(text_of(value.get_secret_value()))
    raise wrong_type("key", "arguments that name a value, or `@cached(key=...)`", value)
