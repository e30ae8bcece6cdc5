"""`@cached`: caches the results of a function by its arguments."""

from __future__ import annotations

import functools
import hashlib
import inspect
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack, cast

from holdfast._process.home_loop import running_loop
from holdfast._shared.protocol.argument_types import invalid, wrong_type
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._arguments import Key
from holdfast.patterns._caches.blocking import CachedInThreads
from holdfast.patterns._caches.cached import Cached
from holdfast.patterns._loading import tags
from holdfast.patterns._loading.entries import Fetched, Lookup
from holdfast.patterns._loading.loader import Loader, is_async
from holdfast.patterns._loading.settings import Options, Ttl
from holdfast.patterns._outages.callers import AnyClient, run_blocking
from holdfast.patterns._values import arguments

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)

# Maps a function's name and file to the module's spec and the lines that define cached functions of that
# name.
_definitions: dict[tuple[str, str], tuple[object, list[int]]] = {}


class CachedFunction(Protocol[P, R_co]):
    """A function decorated with `@cached`.

    It has the `counts`, `invalidate`, `invalidate_all`, `invalidate_tags` and `settled` members of `Cached`.
    `invalidate` takes the function's own arguments. Await these methods if the function is async.
    """

    counts: Counter[str]
    __name__: str

    @property
    def __wrapped__(self) -> Callable[P, R_co]: ...
    # For use as a method. The type cannot express whether Python passes the instance, the class or neither.
    def __get__(self, instance: object, owner: type | None = None) -> CachedFunction[..., R_co]: ...
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> Any: ...
    def invalidate_all(self) -> Any: ...
    def invalidate_tags(self, *tags: Key) -> Any: ...
    def settled(self) -> Any: ...


def cached(
    client: AnyClient,
    *,
    ttl: Ttl,
    prefix: str | bytes | None = None,
    key: Callable[..., Key] | None = None,
    **options: Unpack[Options],
) -> Callable[[Callable[P, R_co]], CachedFunction[P, R_co]]:
    """Returns a decorator that caches a function's results by its arguments.

    ```python
    @cached(client, ttl=60)
    async def price(product_id: int) -> int:
        return await read_price(product_id)

    await price(7)
    await price.invalidate(7)
    ```

    On a miss, the function runs as part of the call, and its exceptions reach the caller unchanged. A
    blocking client works with plain and async functions, and an asyncio client only with async functions.

    Args:
        client: A client, or a function that returns the current process's client.
        ttl: How long a result stays fresh, as in `Cached`.
        prefix: The prefix of the keys. Defaults to the function's module and name.
        key: Takes the function's arguments and returns the cache key. It is required for methods, and for
            arguments that are not plain values, such as a database session.
        **options: The options of `Cached`. Here `tags` takes the function's arguments, and `concurrency`
            defaults to None.
    """

    def decorate(function: Callable[P, R_co]) -> CachedFunction[P, R_co]:
        if isinstance(function, staticmethod | classmethod):
            return cast("CachedFunction[P, R_co]", type(function)(decorate(function.__func__)))
        if not callable(function):
            raise wrong_type("function", "a function", function, "`@cached(...)` directly above `def`")
        name = getattr(function, "__qualname__", "<>")
        owner = getattr(function, "__self__", None)  # a bound method's instance is not among the arguments
        if prefix is None and ("<" in name or not (owner is None or inspect.ismodule(owner))):
            raise invalid("prefix", f"is needed, because several functions may be called {name}")
        start = _default_prefix(function) if prefix is None else prefix
        chosen: Any = {"concurrency": None, **options}
        kind = Cached if is_async(function) else CachedInThreads
        calls = _Calls(
            kind(client, prefix=start, load=cast("Any", function), ttl=ttl, **chosen), function, key
        )
        return cast("CachedFunction[P, R_co]", _wrapper(calls, function))

    return decorate


class _Calls:
    """Turns calls of a function into reads of its cache."""

    def __init__(
        self, cache: Cached[Any, Any], function: Callable[..., Any], key: Callable[..., Key] | None
    ) -> None:
        self.cache = cache
        self._function, self._key = function, key
        self._signature = _signature(function)
        self._hides_async = cache._blocks and is_async(inspect.unwrap(function))

    def _wanted(self, args: Any, kwargs: Any, *, with_tags: bool = False) -> Lookup:
        settings, bound = self.cache._settings, self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        values = bound.arguments.values()
        name = arguments.key_of(values) if self._key is None else self._key(*bound.args, **bound.kwargs)
        shape = arguments.shape_of(values) if self._key is None else ""
        names = (
            tags.names_of(settings.tags(*bound.args, **bound.kwargs)) if settings.tags and with_tags else ()
        )
        return Lookup(settings.key_of(name), name, names, shape)

    async def fetch(self, args: Any, kwargs: Any) -> Fetched[Any]:
        wanted = self._wanted(args, kwargs, with_tags=True)
        copied = functools.partial(self._for_refresh, wanted.key, args, kwargs)
        function = (
            _refusing_coroutines(self._function) if self._hides_async and running_loop() else self._function
        )
        loader = Loader(function, "call", self.cache._codec, args, kwargs, None, copied)
        if tenant := await transactions.tenant(is_async=not self.cache._blocks):
            tag = _tag_of_all_tenants(wanted.key)
            key = self.cache._settings.key_of(f"{tenant}/{tag}")
            wanted = wanted._replace(key=key, tags=(*wanted.tags, tag))
            loader = loader._replace(is_bound_to_caller=True)
        return await self.cache._fetch(wanted, loader)

    def _for_refresh(self, key: bytes, args: Any, kwargs: Any) -> Loader:
        args, kwargs = _copied((args, kwargs))

        def call() -> Any:
            if self._wanted(args, kwargs).key != key:
                raise ValueError("an argument has changed since the call: pass its key, not the object")
            return self._function(*args, **kwargs)

        async def awaited() -> Any:
            return await call()

        return Loader(awaited if is_async(self._function) else call, "call", self.cache._codec)

    async def invalidate(self, /, *args: Any, **kwargs: Any) -> None:
        wanted = self._wanted(_with_self(self._function, args), kwargs)
        scope = self.cache._scope([wanted.name])
        if await transactions.tenant(is_async=False):  # any tenant, so the request's thread is not needed
            scope = scope._replace(keys=frozenset([wanted.key, tags.key_of(_tag_of_all_tenants(wanted.key))]))
        await self.cache._invalidate(scope, (self._function, *args, *kwargs.values()))


def _tag_of_all_tenants(key: bytes) -> str:
    """Returns the tag that all tenants' copies of a key share.

    An invalidation must reach every copy, because the function may read a shared table.
    """
    return hashlib.blake2b(key, digest_size=16).hexdigest()


def _wrapper(calls: _Calls, function: Callable[..., Any]) -> Any:
    async def awaiting(*args: Any, **kwargs: Any) -> Any:
        return (await calls.fetch(args, kwargs)).value

    def blocking(*args: Any, **kwargs: Any) -> Any:
        return run_blocking(calls.fetch(args, kwargs)).value

    def in_thread(method: Callable[..., Any]) -> Callable[..., Any]:
        return functools.wraps(method)(lambda *args, **kwargs: run_blocking(method(*args, **kwargs)))

    cache = calls.cache
    wrapper: Any = functools.update_wrapper(blocking if cache._blocks else awaiting, function)
    wrapper.counts = cache.counts
    for method in (calls.invalidate, cache.invalidate_all, cache.invalidate_tags, cache.settled):
        setattr(wrapper, method.__name__, in_thread(method) if cache._blocks else method)
    return wrapper


def _signature(function: Any) -> inspect.Signature:
    """Returns a signature without evaluating annotations, whose names may be undefined in Python 3.14."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
    return inspect.signature(function)


def _default_prefix(function: Any) -> str:
    """Returns a function's default key prefix. Functions that reuse a name, as routes do, are numbered."""
    name, inner = f"{_module_of(function)}.{function.__qualname__}", inspect.unwrap(function)
    if not inspect.isfunction(inner):
        return f"{name}/"
    place, line = (name, inner.__code__.co_filename), inner.__code__.co_firstlineno
    spec = inner.__globals__.get("__spec__")  # a reload makes a new one
    if place not in _definitions or _definitions[place][0] is not spec:
        _definitions[place] = spec, []
    lines = _definitions[place][1]
    if line not in lines:
        lines.append(line)
    return f"{name}/" if line == lines[0] else f"{name}#{lines.index(line) + 1}/"


def _refusing_coroutines(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a function so that it raises InvalidError if it returns a coroutine.

    A plain decorator may run an async function itself or pass its coroutine on, and only the result shows
    which.
    """

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        result = function(*args, **kwargs)
        if inspect.iscoroutine(result):
            result.close()
            advice = "write `@cached(...)` directly above `async def`, or make that decorator async"
            raise invalid("function", f"is async behind a decorator that is not: {advice}")
        return result

    return call


def _module_of(function: Any) -> str:
    """Returns the name of the function's module, using a script's import name instead of `__main__`."""
    name = str(function.__module__)
    if name not in {"__main__", "__mp_main__"}:
        return name
    known = vars(sys.modules[name])
    return str(known["__spec__"].name if known.get("__spec__") else Path(known.get("__file__", name)).stem)


def _with_self(function: Any, args: tuple[Any, ...]) -> tuple[Any, ...]:
    """Checks that the arguments of a method include `self`. Otherwise they would give another key."""
    owner = getattr(function, "__qualname__", "").rpartition(".")[0].rpartition(".")[2]
    if owner.isidentifier() and next(iter(_signature(function).parameters), "") in {"self", "cls"}:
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
