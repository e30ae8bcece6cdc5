"""The key of a call: its arguments as text."""

from __future__ import annotations

import hashlib
import json
from collections import OrderedDict
from collections.abc import Iterable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Final
from uuid import UUID
from zoneinfo import ZoneInfo

from holdfast._shared.protocol.argument_types import wrong_type

READABLE_MAX: Final = 200  # longer arguments are hashed


def key_of(arguments: Iterable[object]) -> str:
    """Raises InvalidError."""
    text = ",".join(map(_text, arguments))
    return text if len(text) <= READABLE_MAX else hashlib.sha256(text.encode()).hexdigest()


def _text(value: object) -> str:
    """An argument as text: the same in every process, and different for different values."""
    kind = type(value).__qualname__
    if isinstance(value, Enum):
        return f"{kind}({_text(value.value)})"
    if value is None or isinstance(value, str | int | float):
        return json.dumps(value)
    if isinstance(value, bytes | UUID | Decimal | date | time | timedelta):
        zone = getattr(value, "tzinfo", None)  # zones with the same offset today differ in summer
        return f"{kind}({value!s}{f' {zone.key}' if isinstance(zone, ZoneInfo) else ''})"
    if isinstance(value, list | tuple | OrderedDict):
        ordered = value.items() if isinstance(value, OrderedDict) else value
        return f"{'' if kind in {'list', 'tuple'} else kind}[{','.join(map(_text, ordered))}]"
    if isinstance(value, dict | set | frozenset):
        items = value.items() if isinstance(value, dict) else value
        return f"{kind}({','.join(sorted(map(_text, items)))})"
    raise wrong_type("key", "arguments that name a value, or `@cached(key=...)`", value)
