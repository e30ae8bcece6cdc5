"""Types of the values that options and arguments take: durations, sizes, node ids, labels, hash bounds.

Each converts text to a value, or fails with a sentence that shows the expected form.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.quantities import parse_duration, parse_size

if TYPE_CHECKING:  # generic for type checkers only in newer clicks
    _ParamType = click.ParamType[Any]
else:
    _ParamType = click.ParamType

# The planner's policies, as they are typed. admin/planner.py maps them to the enum.
POLICIES = ("split-by-size", "split-by-load", "merge", "balance", "replace", "drain")

_COUNT = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([kKMG]?)\Z")
_ZERO = re.compile(r"0+(?:\.0+)?\s*[a-z]*\Z", re.IGNORECASE)
_BITS = re.compile(r"[KMGT]i?b")
_HASH = re.compile(r"[0-9a-fA-F]{1,16}\Z")
_HOST = re.compile(r"[\w.:%\[\]-]{1,256}\Z")
_POWERS = {"k": 1, "m": 2, "g": 3}

_NEVER = "for a key that does not expire, write never or leave the ttl out (in a file: leave it empty)"


def parse_ttl(text: str) -> int | None:
    """Parses a TTL into ms, or returns None for `never` or empty text, which mean no expiry.

    Raises:
        ValueError: The text is not a duration, or is less than a millisecond. A script that computes the
            remaining time must not accidentally create a key that never expires.
    """
    if text.strip().lower() in ("", "never"):
        return None
    try:
        ttl_ms = round(parse_duration(text))
    except ValueError as error:
        raise ValueError(f"{error}; {_NEVER}") from None
    if ttl_ms == 0:
        raise ValueError(f"{text!r} is not a time to live; {_NEVER}")
    return ttl_ms


def _ttl_option(text: str) -> int | None:
    if not text.strip():  # a shell variable that is not set must not make a key that stays forever
        raise ValueError(f"it is empty; {_NEVER}")
    return parse_ttl(text)


def _size(text: str) -> int:
    size = parse_size(text)
    if not 0 < size < 1 << 63:
        raise ValueError(f"{text!r} is not a size: it must be more than 0 bytes and below 8 EiB")
    return size


def _limit(text: str, parse: Callable[[str], int]) -> int:
    """Parses a namespace limit with `parse`, or returns 0 for `none`."""
    if text.strip().lower() == "none":
        return 0
    if _ZERO.match(text.strip()):
        raise ValueError(f"a limit of {text!r} would allow nothing; for no limit, write none")
    return parse(text)


def _size_with_unit(text: str) -> int:
    if text.strip().isdecimal():
        raise ValueError(f"{text!r} has no unit: write {text}MiB, {text}GiB, or {text}B for bytes")
    return _size(text)


def _bandwidth(text: str) -> int:
    if _BITS.search(text):
        raise ValueError(f"{text!r} could mean bits or bytes: write bytes, such as 10MiB")
    return _size_with_unit(text)


def _count(text: str) -> int:
    """Parses a count such as 500, 20k, 1.5M or 1G, where k, M and G are powers of 1000."""
    match = _COUNT.match(text.strip())
    if match is None:
        raise ValueError(f"{text!r} is not a count such as 500, 20k, 1.5M")
    number, unit = match.groups()
    whole, _, fraction = number.partition(".")
    count, rest = divmod(int(whole + fraction) * 1000 ** _POWERS.get(unit.lower(), 0), 10 ** len(fraction))
    if rest or count >= 1 << 63:
        raise ValueError(f"{text!r} is not a count: it must be a whole number below 2^63")
    return int(count)


def _node_ids(text: str) -> tuple[int, ...]:
    try:
        ids = tuple(int(part) for part in text.split(","))
    except ValueError:
        raise ValueError(f"{text!r} is not a list of node ids such as 1,2,4") from None
    if len(set(ids)) < len(ids) or min(ids) < 1:
        raise ValueError(f"{text!r}: node ids are 1 or more, without repetition")
    return ids


def _label(text: str) -> tuple[str, str]:
    name, equals, content = text.partition("=")
    if not name or not equals:
        raise ValueError(f"{text!r} is not a label such as disk=ssd")
    return name, content


def _hash_bound(text: str) -> bytes:
    """Parses a 64-bit hash in hex, such as 8 or 80c0. Trailing zeros may be left out."""
    if not _HASH.match(text):
        raise ValueError(f"{text!r} is not 1 to 16 hex digits such as 80 or c000")
    return bytes.fromhex(text if len(text) % 2 == 0 else text + "0")


class Parsed(_ParamType):
    """A click parameter type based on a function that converts text or raises ValueError.

    `name` is what help pages call the type.
    """

    def __init__(self, name: str, parse: Callable[[str], Any]) -> None:
        self.name = name
        self.parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parses text, and passes other values through because click also converts defaults."""
        try:
            return self.parse(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(str(error), param, ctx)


SECONDS = Parsed("duration", lambda text: round(parse_duration(text) / 1000, 6))
MILLISECONDS = Parsed("duration", lambda text: round(round(parse_duration(text), 6)))
TTL_MS = Parsed("duration", _ttl_option)
NEW_TTL_MS = Parsed("duration", lambda text: _ttl_option(text) or 0)  # tells `never` from a missing option
BYTES = Parsed("size", _size)
SIZE_LIMIT = Parsed("size", lambda text: _limit(text, _size_with_unit))
COUNT_LIMIT = Parsed("count", lambda text: _limit(text, _count))
RATE_LIMIT = Parsed("count", lambda text: COUNT_LIMIT.parse(text.removesuffix("/s")))
BANDWIDTH_LIMIT = Parsed("size", lambda text: _limit(text.removesuffix("/s"), _bandwidth))
HASH_BOUND = Parsed("hex", _hash_bound)
NODE_IDS = Parsed("ids", _node_ids)
LABEL = Parsed("name=value", _label)
# Ids of groups, nodes and plans start at 1.
ID = click.IntRange(min=1)


class NodeOrHost(click.IntRange):
    """A parameter type for a node id, a host or an address.

    A number becomes an int. Anything else stays text, which admin/hosts.py resolves.
    """

    def __init__(self, most: int | None = None, *, least: int | None = 1) -> None:
        super().__init__(least, most)
        if least is None and most is None:
            self.name = click.INT.name

    def get_metavar(self, *_: object, **__: object) -> str:
        return "NODE|HOST"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            int(value)
        except ValueError:
            if not _HOST.match(value):
                self.fail(f"{value!r} is not a node id, a host or HOST:PORT", param, ctx)
            return value
        return super().convert(value, param, ctx)


class CountOrAuto(click.IntRange):
    """A parameter type for a positive number or the word `auto`."""

    def __init__(self, most: int) -> None:
        super().__init__(1, most)

    def get_metavar(self, *_: object, **__: object) -> str:
        return "N|auto"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return value if value == "auto" else super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(f"{value!r} is neither auto nor a number from 1 to {self.max}", param, ctx)
