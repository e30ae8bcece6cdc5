"""`@cached`: caches the results of a function by its arguments."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack, cast

from holdfast._shared.protocol.argument_types import invalid
from holdfast.blocking import BlockingClient
from holdfast.client import Client
from holdfast.patterns._arguments import Key, Seconds, full_key, name_of
from holdfast.patterns._cache.blocking import BlockingCached
from holdfast.patterns._cache.cached import Cached, Options
from holdfast.patterns._values import arguments

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class CachedFunction(Protocol[P, R_co]):
    """A cached function. `invalidate` takes the same arguments; await it if the function is async."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> Any: ...


def cached(  # noqa: C901 - small closures
    client: Client | BlockingClient | Callable[[], Client | BlockingClient],
    *,
    ttl: Seconds,
    prefix: str | bytes | None = None,
    key: Callable[..., Key] | None = None,
    **options: Unpack[Options],
) -> Callable[[Callable[P, R_co]], CachedFunction[P, R_co]]:
    """Makes a function the loader of a `Cached`. An async function needs an async client.

    Args:
        client: the client. If it connects later, pass a function that returns the client of the process.
        ttl: as for `Cached`.
        prefix: the prefix of the keys. Default: the function's module and name.
        key: receives the arguments and returns their key. Needed for methods, and for arguments other than
            numbers, text, dates, UUIDs, enums, and lists and dicts of them.
        **options: as for `Cached`.
    """

    def decorate(function: Callable[P, R_co]) -> CachedFunction[P, R_co]:  # noqa: C901
        name, signature = getattr(function, "__qualname__", "<>"), inspect.signature(function)
        owner = getattr(function, "__self__", None)  # of a bound method; it is not among the arguments
        if prefix is None and ("<" in name or not (owner is None or inspect.ismodule(owner))):
            raise invalid("prefix", f"is needed, because several functions may be called {name}")
        start = name_of(f"{_module_of(function)}.{name}/" if prefix is None else prefix, "prefix")
        is_async = inspect.iscoroutinefunction(function)

        @functools.lru_cache(maxsize=8)
        def cache_of(connected: Any) -> Any:
            kind: Any = Cached if is_async else BlockingCached
            return kind(connected, prefix=start, load=function, ttl=ttl, **options)

        def cache() -> Any:
            return cache_of(client() if callable(client) else client)

        def key_of(args: Any, kwargs: Any) -> Key:
            bound = signature.bind(*args, **kwargs)
            bound.apply_defaults()
            if key is not None:
                return key(*bound.args, **bound.kwargs)
            return arguments.key_of(bound.arguments.values())

        def fetch(args: Any, kwargs: Any) -> Any:
            known, (args, kwargs) = key_of(args, kwargs), _copied((args, kwargs))

            def call() -> Any:  # a refresh runs after the call has returned
                if key_of(args, kwargs) != known:
                    raise ValueError("an argument has changed since the call: pass its key, not the object")
                return function(*args, **kwargs)

            async def awaited() -> Any:
                return await call()

            return cache()._fetch(full_key(start, known), awaited if is_async else call)

        async def awaiting(*args: Any, **kwargs: Any) -> Any:
            return (await fetch(args, kwargs)).value

        wrapper: Any = awaiting if is_async else lambda *args, **kwargs: fetch(args, kwargs).value
        functools.update_wrapper(wrapper, function)
        wrapper.invalidate = lambda *args, **kwargs: cache().invalidate(
            key_of(_with_self(function, args), kwargs)
        )
        if not callable(client):
            cache()  # reports wrong arguments now
        return cast("CachedFunction[P, R_co]", wrapper)

    return decorate


def _module_of(function: Any) -> str:
    """The name of the function's module. Every script is __main__, so a script gets its import name."""
    name = str(function.__module__)
    if name not in {"__main__", "__mp_main__"}:
        return name
    known = vars(sys.modules[name])
    return str(known["__spec__"].name if known.get("__spec__") else Path(known.get("__file__", name)).stem)


def _with_self(function: Any, args: tuple[Any, ...]) -> tuple[Any, ...]:
    """Checks that the arguments of a method include `self`. Otherwise they would give another key."""
    owner = getattr(function, "__qualname__", "").rpartition(".")[0].rpartition(".")[2]
    if owner.isidentifier() and next(iter(inspect.signature(function).parameters), "") in {"self", "cls"}:
        first = args[0] if args else None
        classes = (first if isinstance(first, type) else type(first)).__mro__
        if owner not in (each.__name__ for each in classes):
            raise invalid("self", "is missing: write obj.method.invalidate(obj, ...)")
    return args


def _copied(value: Any) -> Any:
    """Copies nested lists, tuples, dicts and sets. Other objects are shared."""
    if type(value) is dict:
        return {name: _copied(item) for name, item in value.items()}
    return type(value)(map(_copied, value)) if type(value) in (list, tuple, set) else value
