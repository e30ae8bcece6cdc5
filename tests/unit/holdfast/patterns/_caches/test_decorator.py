"""The prefix and the arguments of `@cached`, and other decorators beside it."""

from __future__ import annotations

import asyncio
import enum
import functools
import uuid
from collections import defaultdict

import pytest
from holdfast import InvalidError
from holdfast.patterns import cached
from holdfast.testing import FakeClient

from tests.unit.holdfast.patterns.loaders import PATIENT


def test_invalidate_also_removes_the_call_with_the_annotated_types(client):
    @cached(client, **PATIENT)
    def row(number: int | None, name: str, *more: uuid.UUID, ratio: float = 1.0):
        return 1

    one = uuid.UUID(int=1)
    row(17, "5", one, ratio=2.0)
    row("17", 5, str(one), ratio=2)
    row(18, "5")
    row.invalidate("17", 5, str(one), ratio=2)
    row.invalidate("no number", "5")
    assert [item.key for item in client.scan()] == [b'f/18,"5",[],1.0']


def test_what_key_returns_keeps_its_type_and_its_key(client):
    shown = cached(client, key=lambda name: name, **PATIENT)(lambda name: repr(name))  # noqa: PLW0108
    names = [17, "17", b"17", enum.IntEnum("Level", {"HIGH": 17}).HIGH, 17]
    assert [*map(shown, names)] == [*map(repr, names)]
    assert [item.key for item in client.scan()] == [b"f/17"]


def test_a_call_whose_arguments_cannot_be_told_apart_is_not_cached(client, caplog):
    missing = cached(client, **PATIENT)(lambda counts: counts.default_factory())
    assert [missing(defaultdict(lambda: 1)), missing(defaultdict(lambda: 2))] == [1, 2]
    assert list(client.scan()) == []
    assert ["`key=`" in message for message in caplog.messages] == [True]


def test_a_waiting_call_does_not_get_the_error_of_other_arguments():
    async def race():
        client, is_loading, may_end = FakeClient(), asyncio.Event(), asyncio.Event()

        @cached(client, passes=(KeyError,), **PATIENT)
        async def size(items):
            if isinstance(items, tuple):
                is_loading.set()
                await may_end.wait()
                raise KeyError
            return len(items)

        first = asyncio.create_task(size((1, 2)))
        await is_loading.wait()
        second = asyncio.create_task(size([1, 2]))
        for _ in range(50):  # the fake needs only turns of the loop
            await asyncio.sleep(0)
        may_end.set()
        return await asyncio.gather(first, second, return_exceptions=True)

    first, second = asyncio.run(race())
    assert (type(first), second) == (KeyError, 2)


def test_invalidate_takes_an_argument_of_any_name(client):
    """Also `self`."""
    echo = cached(client, **PATIENT)(lambda **given: given)
    echo(self=1)
    echo.invalidate(self=1)
    assert list(client.scan()) == []


@pytest.mark.parametrize("is_above", [True, False])
def test_static_and_class_methods_work_in_either_order(client, is_above):
    """On the class and on its instances, plain and async."""

    def both(kind, prefix, **options):
        cache = cached(client, **PATIENT | {"prefix": prefix}, **options)
        return lambda function: cache(kind(function)) if is_above else kind(cache(function))

    class Shop:
        @both(staticmethod, "plain/")
        def plain(number):  # noqa: N805
            return number

        @both(staticmethod, "awaited/")
        async def awaited(number):  # noqa: N805
            return number

        @both(classmethod, "named/", key=lambda cls, number: number)
        def named(cls, number):  # noqa: N805
            return f"{cls.__name__} {number}"

    for owner in (Shop, Shop()):
        assert (owner.plain(1), asyncio.run(owner.awaited(2)), owner.named(3)) == (1, 2, "Shop 3")
    Shop.named.invalidate(Shop, 3)
    assert Shop.named(3) == "Shop 3"
    assert [each.counts["loads"] for each in (Shop.plain, Shop.awaited, Shop.named)] == [1, 1, 2]


@pytest.mark.parametrize("kind", [property, functools.cached_property])
def test_the_wrong_order_with_a_property_is_named(client, kind):
    """When the class is defined."""
    with pytest.raises(InvalidError, match="directly above `def`"):
        cached(client, ttl=60)(kind(lambda self: 1))


def test_an_async_function_behind_a_plain_decorator_is_refused_in_async_code(client):
    """It would block its caller's event loop, and run on that of the client."""

    async def price():
        return 10

    hidden = cached(client, **PATIENT)(functools.wraps(price)(lambda: price()))  # noqa: PLW0108

    async def call():
        return await hidden()

    with pytest.raises(InvalidError, match="directly above `async def`"):
        asyncio.run(call())
    assert hidden() == 10
