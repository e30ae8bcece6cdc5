"""The prefix and the arguments of `@cached`, and other decorators beside it."""

from __future__ import annotations

import asyncio
import functools
import importlib.machinery

import pytest
from holdfast import InvalidError
from holdfast.patterns import cached

from tests.unit.holdfast.patterns.loaders import PATIENT

ROUTES = """
@route
@cached(client, ttl=60, cache_timeout=30)
def read(number):
    return "user"

@route
@cached(client, ttl=60, cache_timeout=30)
def read(number):
    return "order"
"""


def test_functions_of_one_name_in_one_module_keep_their_results_apart(client):
    """As routes and `singledispatch` have them. A reload gives the same prefixes, also after an edit."""
    routes = []
    module = {"__name__": "shop", "route": routes.append, "cached": cached, "client": client}
    for source in (ROUTES, f"\n{ROUTES}"):
        module["__spec__"] = importlib.machinery.ModuleSpec("shop", None)
        exec(compile(source, "shop.py", "exec"), module)

    assert [read(1) for read in routes] == ["user", "order"] * 2
    assert [item.key for item in client.scan()] == [b"shop.read#2/1", b"shop.read/1"]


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
