"""Runs a user's function in the caller's thread or task if possible, or else in a new thread."""

from __future__ import annotations

import contextvars
import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, Literal, NamedTuple

from holdfast._shared.cached_values import ABSENT
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.threads import in_new_thread
from holdfast.keys import VALUE_BYTES_MAX
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._errors import BadValueError, LoadError, LoadTimeoutError
from holdfast.patterns._loading.entries import Entry, Lookup
from holdfast.patterns._loading.settings import Settings, Ttl, fresh_ms
from holdfast.patterns._outages.callers import Caller, ThreadCaller
from holdfast.patterns._outages.shards import log
from holdfast.patterns._values.codec import Codec, Encoded

_enclosing: contextvars.ContextVar[tuple[tuple[bytes, frozenset[bytes]], ...]] = contextvars.ContextVar(
    "holdfast_loading", default=()
)


@contextmanager
def enclosing(prefix: bytes, keys: frozenset[bytes]) -> Iterator[None]:
    """Records that the block runs inside a cache's `load` or `store` for these keys.

    Nested cache calls check this, so that they do not wait for the enclosing call's keys or concurrency slot.
    """
    token = _enclosing.set((*_enclosing.get(), (prefix, keys)))
    try:
        yield
    finally:
        _enclosing.reset(token)


def enclosing_keys(prefix: bytes) -> list[frozenset[bytes]]:
    """Returns the keys of each `load` or `store` call of this cache that the current code runs inside."""
    return [keys for known, keys in _enclosing.get() if known == prefix]


def depth() -> int:
    """Returns how many `load` and `store` calls, of any cache, the current code is nested in."""
    return len(_enclosing.get())


def bound_here(bound_ms: int | None) -> int | None:
    """Returns the staleness bound for a cache read: `bound_ms`, or None inside a loader.

    A stale hit inside a loader would be cached for another `ttl`.
    """
    return None if _enclosing.get() else bound_ms


def leave_caller() -> None:
    """Clears the enclosing loads and transactions that a background task inherited from its caller."""
    _enclosing.set(())
    transactions.leave()


def is_async(function: object) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def enforces_timeout(caller: Caller, settings: Settings) -> bool:
    """Returns whether `load_timeout` applies to this caller.

    It does not if the caller's thread has selected a tenant. Enforcing it takes another thread, whose
    connection would see a different tenant's rows.
    """
    return settings.timeout_s is not None and not (
        isinstance(caller, ThreadCaller) and transactions.has_tenant()
    )


def runs_in_caller(caller: Caller, function: object, settings: Settings) -> bool:
    """Returns whether the function can run in the caller's own thread or task.

    A plain function would block an event loop, and a thread cannot abandon a function that times out.
    """
    if isinstance(caller, ThreadCaller):
        return not is_async(function) and not enforces_timeout(caller, settings)
    return is_async(function)


async def call_in_thread(call: Callable[[], Any], cleanup: Callable[[], object] | None) -> Any:
    """Runs `call` in a new thread and returns its result, without awaiting an awaitable result.

    A new thread cannot be inside an old database transaction.
    """

    def job() -> Any:
        try:
            return call()
        finally:
            if cleanup is not None and not is_async(cleanup):
                with logged_cleanup():
                    cleanup()
            transactions.end_thread()

    return await in_new_thread(job)


@contextmanager
def logged_cleanup() -> Iterator[None]:
    try:
        yield
    except Exception as error:  # noqa: BLE001 - it must not hide the result
        log.error("`cleanup` has failed: %s", logged_error(error))


class Loader(NamedTuple):
    """Describes how one call loads its missing values.

    Attributes:
        kind: Whether the function takes one key ("key"), a list of keys ("keys"), or `args` and `kwargs`
            ("call"). A "call" is the caller's own function, whose exceptions are neither wrapped nor shared
            with other callers. With "none", the cache has no loader and a missing value is None.
        ttl: The `ttl` for this call, or None to use the cache's.
        copied: Returns the loader for a refresh, which runs after the call has returned.
        is_bound_to_caller: Whether the function may depend on the caller's thread, and so never runs as a
            refresh.
    """

    function: Callable[..., Any]
    kind: Literal["key", "keys", "call", "none"]
    codec: Codec
    args: tuple[Any, ...] = ()
    kwargs: Mapping[str, Any] = {}
    ttl: Ttl = None
    copied: Callable[[], Loader] | None = None
    is_bound_to_caller: bool = False

    @property
    def arguments(self) -> tuple[object, ...]:
        """The function and its arguments, which are searched for database sessions."""
        return (self.function, *self.args, *self.kwargs.values())

    def bound(self, wanted: list[Lookup]) -> Callable[[], Any]:
        """Returns a callable without arguments that runs the loader for the wanted keys."""
        if self.kind == "call":
            return partial(self.function, *self.args, **self.kwargs)
        names = [each.name for each in wanted]
        return partial(self.function, names if self.kind == "keys" else names[0])

    def shared_error(self, error: Exception, key: bytes, settings: Settings) -> Exception | None:
        """Returns the error to raise in all callers that wait for a key whose load has failed.

        Returns None if the failure concerns only the caller that ran the load.
        """
        if isinstance(error, settings.passes):
            return error
        if self.kind == "call":
            return None
        if isinstance(error, BadValueError | LoadTimeoutError):
            return error
        wrapped = LoadError(f"the load of {settings.logged(key)} raised {logged_error(error)}")
        wrapped.__cause__ = error
        return wrapped

    def values_of(self, result: Any, wanted: list[Lookup], settings: Settings) -> list[Any]:
        if self.kind != "keys":
            return [result]
        if not isinstance(result, Mapping):
            raise BadValueError(
                f"`load_many` must return a dict from keys to values, not {type(result).__name__}"
            )
        by_key = {settings.key_of(name): value for name, value in result.items()}
        return [by_key.get(each.key) for each in wanted]


class Prepared(NamedTuple):
    """A loaded value with its serialized cache entry and time to live (0 if it is not to be stored)."""

    value: Any
    entry: Entry | None
    ttl_ms: int


class Packer:
    """Serializes the values of one cache into entries, and computes their time to live."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._has_warned = False

    def prepare(
        self,
        wanted: Lookup,
        value: Any,
        encode: Callable[[Any, bytes], Encoded],
        ttl: Ttl,
        tags: Mapping[str, str],
    ) -> Prepared:
        """Serializes a value and computes its TTL. Raises what `encode` or a `ttl` function raises."""
        data, value = encode(value, wanted.key)
        if data is None:
            return Prepared(value, None, 0)
        ttl = self._settings.ttl_of if ttl is None else ttl
        own_ms = None
        if ttl is not None and not (callable(ttl) and data == ABSENT):
            own_ms = fresh_ms(ttl(value) if callable(ttl) else ttl)
        if 0 < wanted.fresh_max_ms < (self._settings.ttl_ms if own_ms is None else own_ms):
            own_ms = wanted.fresh_max_ms
        entry = Entry(data, own_ms or 0, tags, wanted.shape)
        is_stored = own_ms != 0 and self._fits(wanted.key, entry)
        return Prepared(value, entry, entry.lifetime_ms(wanted.key, self._settings) if is_stored else 0)

    def _fits(self, key: bytes, entry: Entry) -> bool:
        size = len(entry.packed())
        if size > VALUE_BYTES_MAX and not self._has_warned:
            self._has_warned = True
            name = self._settings.logged(key)
            log.warning(
                "%s is not cached: it has %d bytes, at most %d; cache its parts", name, size, VALUE_BYTES_MAX
            )
        return size <= VALUE_BYTES_MAX
