"""`@cached`: caches the results of a function by its arguments."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import inspect
import logging
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Any, NamedTuple, ParamSpec, Protocol, TypeVar, Unpack, cast

from holdfast._process.home_loop import running_loop
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.protocol.argument_types import invalid, wrong_type
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._arguments import Key
from holdfast.patterns._caches.blocking import CachedInThreads
from holdfast.patterns._caches.cached import Cached
from holdfast.patterns._functions.definitions import Definition
from holdfast.patterns._functions.identity import Identity, identify, prefix_of
from holdfast.patterns._loading import tags
from holdfast.patterns._loading.entries import Fetched, Lookup
from holdfast.patterns._loading.loader import Loader, is_async
from holdfast.patterns._loading.settings import Options, Ttl
from holdfast.patterns._outages.callers import AnyClient, run_blocking
from holdfast.patterns._values import arguments, shapes
from holdfast.patterns._values.annotated import as_annotated
from holdfast.patterns._values.codec import Codec

log = logging.getLogger("holdfast.patterns")

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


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
        prefix: The prefix of the keys, which also names the function: all processes that pass it share their
            values. Without it, the prefix is the function's module and name, and only processes with the same
            source share values.
        key: Takes the function's arguments and returns the cache key. It is required for methods, and for
            arguments that are not plain values, such as a database session.
        **options: The options of `Cached`. Here `tags` takes the function's arguments, and `concurrency`
            defaults to None.
    """

    def decorate(function: Callable[P, R_co], site: FrameType | None = None) -> CachedFunction[P, R_co]:
        site = site or sys._getframe(1)
        if isinstance(function, staticmethod | classmethod):
            return cast("CachedFunction[P, R_co]", type(function)(decorate(function.__func__, site)))
        if not callable(function):
            raise wrong_type("function", "a function", function, "`@cached(...)` directly above `def`")
        name = getattr(function, "__qualname__", "<>")
        owner = getattr(function, "__self__", None)  # a bound method's instance is not among the arguments
        if prefix is None and ("<" in name or not (owner is None or inspect.ismodule(owner))):
            raise invalid("prefix", f"is needed, because several functions may be called {name}")
        definition = Definition(function, key, options.get("serializer"), site)
        chosen: Any = {"concurrency": None, **options}
        kind = Cached if is_async(function) else CachedInThreads
        cache = kind(
            client, prefix=prefix_of(definition, prefix), load=cast("Any", function), ttl=ttl, **chosen
        )
        identity = identify(definition, client, cache._settings.prefix, is_named=prefix is not None)
        calls = _Calls(cache, function, key, definition, identity)
        return cast("CachedFunction[P, R_co]", _wrapper(calls, function))

    return decorate


class _Bound(NamedTuple):
    """The arguments of a call with their defaults.

    Attributes:
        values: One value for each parameter.
        left_out: The parameters that the caller has left to a wrapper, which may have defaults of its own.
    """

    args: Any
    kwargs: Any
    values: Iterable[Any]
    left_out: str = ""


class _Calls:
    """Turns calls of a function into reads of its cache."""

    def __init__(
        self,
        cache: Cached[Any, Any],
        function: Callable[..., Any],
        key: Callable[..., Key] | None,
        definition: Definition,
        identity: Identity,
    ) -> None:
        self.cache = cache
        self._function, self._key, self._identity = function, key, identity
        self._signature, self._owner = definition.signature, definition.owner
        self._hides_async = cache._blocks and is_async(inspect.unwrap(function))
        self._checking_codec = cache._codec.storing_unless(identity.is_outdated)
        self._is_wrapped = inspect.unwrap(function) is not function
        self._has_warned = False
        parameters = self._signature.parameters.values()
        are_positional = all(each.kind <= each.POSITIONAL_OR_KEYWORD for each in parameters)
        self._positional_count = len(parameters) if are_positional else -1

    def _bound(self, args: Any, kwargs: Any) -> _Bound:
        if len(args) == self._positional_count and not kwargs:  # binding would slow every hit
            return _Bound(args, kwargs, args)
        bound = self._signature.bind(*args, **kwargs)
        left_out = self._left_out(bound) if self._is_wrapped else ""
        bound.apply_defaults()
        if self._key is not None or self.cache._settings.tags is not None:
            args, kwargs = bound.args, bound.kwargs
        return _Bound(args, kwargs, bound.arguments.values(), left_out)

    def _left_out(self, bound: inspect.BoundArguments) -> str:
        parameters = self._signature.parameters.values()
        optional = (each.name for each in parameters if each.default is not each.empty)
        return "".join(f"-{name}" for name in optional if name not in bound.arguments)

    def _name(self, call: _Bound) -> Key:
        return arguments.key_of(call.values) if self._key is None else self._key(*call.args, **call.kwargs)

    async def fetch(self, args: Any, kwargs: Any) -> Fetched[Any]:
        settings, call = self.cache._settings, self._bound(args, kwargs)
        # The codec is chosen before the mark, which another thread may make private at any time.
        codec = self.cache._codec if self._identity.is_private else self._checking_codec
        name = self._name(call)
        key = settings.key_of(name)
        mark = self._identity.mark_of(key)
        if self._key is None:
            shape = shapes.shape_of(call.values)
            mark += call.left_out
        else:
            shape = shapes.shape_of_key(name, call.values, is_shared=not mark)
        if self._owner:
            mark += self._identity.mark_of_class(_class_of(next(iter(call.values))))
        names = tags.names_of(settings.tags(*call.args, **call.kwargs)) if settings.tags else ()
        wanted = Lookup(key, name, names, mark + (shape or ""))
        function = (
            _refusing_coroutines(self._function) if self._hides_async and running_loop() else self._function
        )
        copied = functools.partial(self._for_refresh, codec, name, shape, args, kwargs)
        loader = Loader(function, "call", codec, args, kwargs, None, copied)
        if shape is None:
            return await self._uncached(wanted, loader)
        if tenant := await transactions.tenant(is_async=not self.cache._blocks):
            tag = _tag_of_all_tenants(key)
            wanted = wanted._replace(key=settings.key_of(f"{tenant}/{tag}"), tags=(*wanted.tags, tag))
            loader = loader._replace(is_bound_to_caller=True)
        return await self.cache._fetch(wanted, loader)

    async def _uncached(self, wanted: Lookup, loader: Loader) -> Fetched[Any]:
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "%s is not cached, because an argument holds a function or an object that names no value:"
                " pass plain values, or `key=`",
                logged_key(wanted.key, self.cache._settings.prefix),
            )
        return (await self.cache._uncached([wanted], loader))[wanted.key]

    def _for_refresh(self, codec: Codec, name: Key, shape: str | None, args: Any, kwargs: Any) -> Loader:
        args, kwargs = _copied((args, kwargs))

        def call() -> Any:
            bound = self._bound(args, kwargs)
            if self._name(bound) != name or (self._key is None and shapes.shape_of(bound.values) != shape):
                raise ValueError("an argument has changed since the call: pass its key, not the object")
            return self._function(*args, **kwargs)

        async def awaited() -> Any:
            return await call()

        return Loader(awaited if is_async(self._function) else call, "call", codec)

    async def invalidate(self, /, *args: Any, **kwargs: Any) -> None:
        self._check_self(args)
        scope = self.cache._scope(self._invalidated_names(args, kwargs))
        if await transactions.tenant(is_async=False):  # any tenant, so the request's thread is not needed
            copies = (tags.key_of(_tag_of_all_tenants(key)) for key in scope.keys or ())
            scope = scope._replace(keys=frozenset([*(scope.keys or ()), *copies]))
        await self.cache._invalidate(scope, (self._function, *args, *kwargs.values()))

    def _check_self(self, args: tuple[Any, ...]) -> None:
        """Checks that the arguments of a method include `self`. Otherwise they would give another key."""
        if self._owner:
            classes = _class_of(args[0]).__mro__ if args else ()
            if self._owner.rpartition(".")[2] not in (each.__name__ for each in classes):
                raise invalid("self", "is missing: write obj.method.invalidate(obj, ...)")

    def _invalidated_names(self, args: Any, kwargs: Any) -> list[Key]:
        """Returns the key of a call, and that of the same call with the annotated types."""
        names = [self._name(self._bound(args, kwargs))]
        if converted := as_annotated(self._function, self._signature.bind(*args, **kwargs)):
            with contextlib.suppress(Exception):  # then no such call has a key, and none is cached
                name = self._name(self._bound(converted.args, converted.kwargs))
                self.cache._settings.key_of(name)
                names.append(name)
        return names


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


def _class_of(receiver: object) -> type:
    """Returns the class on which a method is called, from its `self` or `cls`."""
    return receiver if isinstance(receiver, type) else type(receiver)


def _copied(value: Any) -> Any:
    """Copies nested lists, tuples, dicts and sets. Other objects are shared."""
    if type(value) is dict:
        return {name: _copied(item) for name, item in value.items()}
    return type(value)(map(_copied, value)) if type(value) in (list, tuple, set) else value
