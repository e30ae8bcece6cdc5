"""A new Python must not change the keys of cached calls, whatever it changes in the standard types."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag, StrEnum
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path, PurePosixPath
from typing import NamedTuple
from urllib.parse import urlsplit
from uuid import UUID

import pytest
from holdfast.patterns import cached
from holdfast.patterns._values.arguments import key_of
from holdfast.patterns._values.shapes import shape_of
from holdfast.testing import FakeBlockingClient

Colour, Level = Enum("Colour", "RED", module="m"), IntEnum("Level", "LOW", module="m")
Right, Mode = IntFlag("Right", "READ WRITE", module="m"), StrEnum("Mode", "ECO", module="m")
Pair = NamedTuple("Pair", [("left", int)])  # noqa: UP014
Pair.__module__ = "m"


@dataclass(frozen=True)
class Point:
    __module__ = "m"
    x: int


KEYS = [
    (ip_address("::ffff:1.2.3.4"), 'IPv6Address("::ffff:102:304")', ""),
    (ip_address("::ffff:0.0.0.1%eth0"), 'IPv6Address("::ffff:0:1%eth0")', ""),
    (ip_interface("::ffff:1.2.3.4/120"), 'IPv6Interface("::ffff:102:304/120")', ""),
    (ip_network("::ffff:1.2.3.0/120"), 'IPv6Network("::ffff:102:300/120")', ""),
    (ip_address("2001:db8::1"), 'IPv6Address("2001:db8::1")', ""),
    (ip_network("10.0.0.0/8"), 'IPv4Network("10.0.0.0/8")', ""),
    (Path("a//b"), 'PosixPath("a/b")', ""),
    (PurePosixPath("/a"), 'PurePosixPath("/a")', ""),
    (Colour.RED, "Colour(1)", "c620a232fd83e2d1"),
    (Level.LOW, "Level(1)", "7a35e2762bf7b625"),
    (Right(3), "Right(3)", "c6038dc084917c96"),
    (Mode.ECO, 'Mode("eco")', "a42f400862c431c3"),
    (Pair(1), "Pair[1]", "f018753675c0cabb"),
    (Point(1), "Point(7a6157681c8ec71a1dff215b2f601faba611e03ee3ee82594dff09be8c06713c)", "901dbcec5e74dbfe"),
    (urlsplit("a://b/c"), 'SplitResult["a","b","/c","",""]', "a2b2808e18d6f428"),
    (UUID(int=1), "UUID(00000000-0000-0000-0000-000000000001)", ""),
    (Decimal("1E+3"), "Decimal(1E+3)", ""),
    (
        [date(33, 1, 2), time(3, 4), timedelta(-1, 5)],
        "[date(0033-01-02),time(03:04:00),timedelta(-1 day, 0:00:05)]",
        "83337cfd13a791b3",
    ),
    (datetime(2030, 1, 2, tzinfo=UTC), "datetime(2030-01-02 00:00:00+00:00)", ""),
    ({"b": (1e22, None), "a": {2, 1}}, 'dict(["a",set(1,2)],["b",[1e+22,null]])', "074ee006f7b023e1"),
    ([b"\xff", "\U0001fae9"], "[bytes(b'\\xff'),\"\\ud83e\\udee9\"]", "83337cfd13a791b3"),
]


@pytest.mark.parametrize(("argument", "key", "shape"), KEYS, ids=[key[:20] for _, key, _ in KEYS])
def test_a_key_is_that_of_earlier_releases(argument, key, shape):
    """Otherwise processes would not invalidate each other's entries during an upgrade."""
    assert (key_of([argument]), shape_of([argument])) == (key, shape)


def test_annotations_may_name_what_is_not_defined():
    source = """
class Device:
    @cached(client, ttl=60, prefix="total/", key=lambda self, numbers: str(numbers))
    def total(self, numbers: Sequence[int]) -> Later:
        return sum(numbers)
"""
    with FakeBlockingClient() as client:
        names = {"cached": cached, "client": client, "__name__": __name__}
        exec(source, names)
        device = names["Device"]()

        assert device.total([1, 2]) == device.total([1, 2]) == 3
        device.total.invalidate(device, [1, 2])
