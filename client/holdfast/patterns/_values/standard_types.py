"""Converts the supported standard library types to simpler values and back."""

from __future__ import annotations

import base64
import collections
import functools
import ipaddress
import pathlib
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from types import NoneType, SimpleNamespace
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

SCALARS: Final = frozenset({NoneType, bool, int, float, str})
_FACTORIES: Final = {kind.__name__: kind for kind in (list, dict, set, int, float, str, Decimal)}
_TEXTUAL: Final[tuple[type, ...]] = (
    Decimal, Fraction, UUID, complex,
    pathlib.PosixPath, pathlib.WindowsPath, pathlib.PurePosixPath, pathlib.PureWindowsPath,
    ipaddress.IPv4Address, ipaddress.IPv4Network, ipaddress.IPv4Interface,
    ipaddress.IPv6Address, ipaddress.IPv6Network, ipaddress.IPv6Interface,
)  # fmt: skip


class Unsupported(Exception):
    """Part of a value has a type that cannot be rebuilt. `path` locates it, as in `[0].owner`."""

    def __init__(self, kind: type) -> None:
        self.kind, self.path = kind, ""


class Unfit(ValueError):
    """A value cannot be stored. Unlike the messages of other errors, this one has no part of the value."""


def _clock(value: datetime | time) -> str | list[Any]:
    """Encodes a time as ISO text, adding its fold and zone if the text cannot express them.

    A pytz or dateutil zone becomes a `timezone` if its offset is fixed.
    """
    zone = value.tzinfo
    more: dict[str, str | None] = {}
    if type(zone) is ZoneInfo and zone.key:
        more["zone"] = zone.key
    elif zone is not None:
        if (offset := zone.utcoffset(None)) is None:
            raise Unsupported(type(zone))
        if type(zone).__module__.startswith("pydantic_core"):
            more["parser"] = "pydantic"
        elif type(zone) is timezone and zone.tzname(None) != timezone(offset).tzname(None):
            more["name"] = zone.tzname(None)
    return [value.isoformat(), value.fold, more] if more or value.fold else value.isoformat()


def _from_clock(kind: Any, parts: str | list[Any]) -> Any:
    if isinstance(parts, str):
        return kind.fromisoformat(parts)
    text, fold, more = parts
    value = kind.fromisoformat(text)
    zone = value.tzinfo
    if "zone" in more:
        zone = ZoneInfo(more["zone"])
    elif "name" in more:
        zone = timezone(value.utcoffset(), more["name"])
    elif "parser" in more:
        zone = sys.modules["pydantic_core"].TzInfo(value.utcoffset().total_seconds())
    return value.replace(tzinfo=zone, fold=fold)


def _with_factory(value: defaultdict[Any, Any]) -> list[Any]:
    factory = value.default_factory
    if factory is not None and factory not in _FACTORIES.values():
        raise Unsupported(type(factory))
    return [factory and factory.__name__, dict(value)]


def _with_format(view: memoryview) -> list[Any]:
    """Encodes a memoryview, which psycopg2 returns for binary columns, as its bytes and format."""
    if view.ndim != 1:
        raise Unsupported(memoryview)
    return [view.tobytes(), view.format]


def _base64(value: bytes) -> str:
    return base64.b64encode(value).decode()


# For each standard type: a function that makes simpler values of it, and one that reverses that.
STANDARD: Final[dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]]] = {
    **{kind: (str, kind) for kind in _TEXTUAL},
    **{kind: (list, kind) for kind in (tuple, set, frozenset)},
    date: (str, date.fromisoformat),
    int: (hex, lambda text: int(text, 16)),
    bytes: (_base64, base64.b64decode),
    bytearray: (_base64, lambda text: bytearray(base64.b64decode(text))),
    memoryview: (_with_format, lambda parts: memoryview(parts[0]).cast(parts[1])),
    datetime: (_clock, functools.partial(_from_clock, datetime)),
    time: (_clock, functools.partial(_from_clock, time)),
    timedelta: (lambda span: [span.days, span.seconds, span.microseconds], lambda parts: timedelta(*parts)),
    range: (lambda span: [span.start, span.stop, span.step], lambda parts: range(*parts)),
    deque: (lambda items: [list(items), items.maxlen], lambda parts: deque(*parts)),
    OrderedDict: (dict, OrderedDict),
    collections.Counter: (dict, collections.Counter),
    defaultdict: (_with_factory, lambda parts: defaultdict(parts[0] and _FACTORIES[parts[0]], parts[1])),
    SimpleNamespace: (vars, lambda fields: SimpleNamespace(**fields)),
}
BUILDERS: Final = {kind.__name__: build for kind, (_, build) in STANDARD.items()} | {"dict": dict}
