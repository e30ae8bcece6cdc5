"""Functions of one process that have the same name or prefix."""

from __future__ import annotations

import functools
import importlib.machinery

import pytest
from holdfast import InvalidError
from holdfast.patterns import JSON, TEXT, BlockingCached, cached
from holdfast.testing import FakeBlockingClient

from tests.unit.holdfast.patterns.loaders import PATIENT

BARE = {"ttl": 60, "cache_timeout": 30}
ROUTE = """
@route
@cached(client, ttl=60, cache_timeout=30, prefix={!r})
def read(number):
    return {!r}
"""


def routes_of(client, *prefixes):
    routes = []
    module = {"__name__": "shop", "route": routes.append, "cached": cached, "client": client}
    module["__spec__"] = importlib.machinery.ModuleSpec("shop", None)
    source = "".join(ROUTE.format(prefix, number) for number, prefix in enumerate(prefixes))
    exec(compile(source, "shop.py", "exec"), module)
    return routes


def test_a_second_function_of_one_name_is_told_the_prefix_that_it_has_had(client):
    with pytest.raises(InvalidError, match=r'prefix="shop\.read#2/"'):
        routes_of(client, None, None)
    with pytest.raises(InvalidError, match=r'prefix="shop\.read#3/"'):
        routes_of(client, None, "shop.read#2/", None)

    assert [read(1) for read in routes_of(client, None, "shop.read#2/")] == [0, 1]
    assert [item.key for item in client.scan()] == [b"shop.read#2/1", b"shop.read/1"]


def difference(first, second):
    return first - second


def times(factor):
    return functools.wraps(difference)(lambda *numbers: factor * difference(*numbers))


def greeting(name, language="en"):
    return f"{language}: {name}"


def test_an_argument_that_is_left_to_a_wrapper_differs_from_the_default_behind_it(client):
    @cached(client, **BARE)
    @functools.wraps(greeting)
    def in_german(name, language="de"):
        return greeting(name, language)

    assert [in_german("Ann"), in_german("Ann")] == ["de: Ann"] * 2
    assert in_german.counts["loads"] == 1
    assert in_german("Ann", "en") == "en: Ann"


def test_one_function_with_other_decorators_keys_or_serializers_is_another_function(client):
    assert [cached(client, **BARE)(times(factor))(5, 3) for factor in (2, 3, 2)] == [4, 6, 4]

    by_first = cached(client, key=lambda first, _: first, **BARE)(difference)
    by_second = cached(client, key=lambda _, second: second, **BARE)(difference)
    assert (by_first(1, 0), by_second(0, 1)) == (1, -1)

    assert [cached(client, serializer=each, **BARE)(hex)(1) for each in (JSON, TEXT)] == ["0x1"] * 2


def test_the_same_function_decorated_again_shares_its_values(client, caplog):
    first, second = (cached(client, **BARE)(times(2)) for _ in range(2))
    assert (first(5, 3), second(5, 3), second.counts["loads"]) == (4, 4, 0)
    assert not caplog.messages


class Table:
    def __init__(self, name):
        self.name = name

    def read(self, number):
        return f"{self.name} {number}"


@pytest.mark.parametrize(
    "functions",
    [
        [lambda number: number, lambda number: -number],
        [hex, oct],
        [Table(name).read for name in ("users", "orders")],
        [functools.partial(difference, first) for first in (1, 2)],
        [(lambda rows: lambda number: rows[number])({7: name}) for name in ("users", "orders")],  # noqa: PLC3002
    ],
    ids=["lambdas", "built in", "methods", "partials", "closures"],
)
def test_functions_with_one_prefix_share_invalidations_but_no_values(client, caplog, functions):
    first = cached(client, **PATIENT)(functions[0])
    assert first(7) == functions[0](7)
    second = cached(client, **PATIENT)(functions[1])

    assert [second(7), first(7), second(7)] == [functions[index](7) for index in (1, 0, 1)]
    first.invalidate(7)
    loads = second.counts["loads"]
    assert (second(7), second.counts["loads"]) == (functions[1](7), loads + 1)


def repository(client, table):
    class Repository:
        name = table

        @classmethod
        @cached(client, key=lambda _, number: number, **PATIENT)
        def read(cls, number):
            return cls.name

    return Repository


def test_an_inherited_method_has_values_for_each_class_although_its_key_omits_the_class(client, monkeypatch):
    base = repository(client, "base")
    users, orders, twin = (type(name, (base,), {}) for name in ("Users", "Orders", "Orders"))
    users.name, orders.name, twin.name = "users", "orders", "twin"
    for kind in (users, orders):
        monkeypatch.setitem(globals(), kind.__name__, kind)

    assert [kind.read(1) for kind in (base, users, orders, twin)] == ["base", "users", "orders", "twin"]
    users.read.invalidate(users, 1)
    assert list(client.scan()) == []


def test_classes_from_one_factory_share_no_values(client):
    assert [repository(client, table).read(1) for table in ("users", "orders")] == ["users", "orders"]


@pytest.mark.parametrize("is_late", [False, True])
def test_functions_whose_prefixes_overlap_share_no_values(client, is_late):
    shorter = cached(client, prefix="user", **BARE)(hex)
    if is_late:
        shorter(17)
    longer = cached(client, prefix="user1", **BARE)(oct)
    assert [longer(7), shorter(17), longer(7)] == ["0o7", "0x11", "0o7"]


def test_a_prefix_of_its_own_leaves_values_plain(client):
    """So they outlast a release, and `Cached` and other languages read them."""
    with FakeBlockingClient() as other:
        cached(other, prefix="user/", **BARE)(oct)
    cached(client, prefix="user/", **BARE)(hex)(17)
    cached(client, prefix="user/orders/", key=str, **BARE)(bin)(1)

    assert [item.value for item in client.scan()] == [b'"0x11"', b'"0b1"']
    assert BlockingCached(client, prefix="user/", **BARE).get(17) == "0x11"
