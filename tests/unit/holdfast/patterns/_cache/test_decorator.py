"""The prefix and the arguments of `@cached`."""

from __future__ import annotations

import importlib.machinery

from holdfast.patterns import cached

from tests.unit.holdfast.patterns._cache.test_filler import PATIENT, client  # noqa: F401

# ruff: noqa: F811 - imported fixtures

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
