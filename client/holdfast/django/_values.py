"""The stored form of keys, values and timeouts.

A 64-bit int is decimal text, which the cluster can increment. Everything else is a pickle, compressed if it
would be too large otherwise. Values that begin with `RESERVED` are markers, and count as missing. With
STALE_FOR, expiring values that `get_or_set` has loaded get the prefix `REFRESHED`.

Pickling and unpickling can run the application's code, in which case async methods use Django's thread.
"""

from __future__ import annotations

import io
import logging
import pickle
import zlib
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, Final, NoReturn
from urllib.parse import quote

from asgiref.sync import sync_to_async

from holdfast._shared.cached_values import RESERVED, shortened
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.protocol.argument_types import real
from holdfast._shared.protocol.arguments import TTL_MS_MAX, TTL_MS_MIN
from holdfast.errors import ClientUnusableError, Reason
from holdfast.keys import KEY_BYTES_MAX, VALUE_BYTES_MAX
from holdfast.patterns._arguments import SUFFIX_BYTES
from holdfast.patterns._outages.callers import Caller, ThreadCaller
from holdfast.patterns._outages.shards import logged_cache_key
from holdfast.types import Reading

log = logging.getLogger("holdfast.django")

MISSING: Final[Any] = object()
INT64: Final = range(-(2**63), 2**63)
KEY_MAX: Final = KEY_BYTES_MAX - SUFFIX_BYTES
PREFIX_MAX: Final = 200
PICKLE_BYTES_MAX: Final = 16 << 20  # larger ones are not worth the time to compress them
NEVER_MS: Final = TTL_MS_MAX // 2  # a longer time to live counts as no expiry
_PICKLED: Final = pickle.PROTO[0]
_COMPRESSED: Final = b"z"
_SCALARS: Final = (str, bytes, int, float, bool, type(None))
REFRESHED: Final = b"s"

# True within an async function that a blocking `get_or_set` waits for. It runs on the client's event loop.
is_django_thread_blocked: ContextVar[bool] = ContextVar("holdfast_django_thread_blocked", default=False)


def prefix_of(kind: str, key_prefix: str) -> bytes:
    """Returns a store's key prefix. Colons in KEY_PREFIX are quoted, so no prefix starts with another."""
    quoted = quote(key_prefix, safe="", errors="surrogatepass").encode()
    return b"%b:%b:" % (kind.encode(), shortened(quoted, PREFIX_MAX))


def lifetime_ms(timeout: float | timedelta | None) -> int | None:
    """Converts a Django timeout to milliseconds. Returns None for no expiry, and 0 if already expired."""
    if timeout is None or (isinstance(timeout, int | float) and timeout > NEVER_MS / 1000):
        return None
    ms = 1000 * (timeout.total_seconds() if isinstance(timeout, timedelta) else real(timeout, "timeout"))
    if ms <= 0:
        return 0
    return None if ms > NEVER_MS else max(TTL_MS_MIN, round(ms))


def stored_ttl_ms(ttl_ms: int | None) -> int:
    """Returns the TTL to store. No expiry becomes the longest TTL, so that the key can be evicted."""
    return TTL_MS_MAX if ttl_ms is None else ttl_ms


def dumps(value: Any, key: bytes) -> bytes | None:
    """Serializes a value, or returns None if it is too large. Pickling errors propagate."""
    if type(value) is int and value in INT64:
        return b"%d" % value
    data = pickle.dumps(value, protocol=5)
    if VALUE_BYTES_MAX < len(data) <= PICKLE_BYTES_MAX:
        data = _COMPRESSED + zlib.compress(data, 1)
    if len(data) > VALUE_BYTES_MAX:
        name = logged_cache_key(key)
        log.warning("%s is not cached: it has %d bytes, at most %d", name, len(data), VALUE_BYTES_MAX)
        return None
    return data


async def in_django_thread[T](function: Callable[[], T]) -> T:
    """Calls a function in the thread where Django's async cache methods run synchronous code.

    That is the thread of the current request, which has its database connections and thread-local state.
    Raises ClientUnusableError if that thread is waiting for the current task.
    """
    if is_django_thread_blocked.get():
        message = (
            "this call needs the request's thread to make its key, but that thread is waiting in `get_or_set`"
            " for this async function: use `aget_or_set`, or give `get_or_set` a plain function"
        )
        raise ClientUnusableError(Reason.STOPPED, message)
    return await sync_to_async(function, thread_sensitive=True)()


def are_scalars(values: Iterable[object]) -> bool:
    """Returns whether pickling or formatting these values is certain to run no application code."""
    return all(type(each) in _SCALARS for each in values)


class _PlainPickler(pickle.Pickler):
    def reducer_override(self, _value: object) -> NoReturn:
        """Rejects the value. Pickle calls this for everything except built-in scalars and containers."""
        raise pickle.PicklingError


def is_plain_data(value: object) -> bool:
    """Returns whether the value holds only scalars and built-in containers, which any thread can pickle."""
    try:
        _PlainPickler(io.BytesIO(), protocol=5).dump(value)
    except pickle.PicklingError, RecursionError:
        return False
    return True


def _pickles_in_place(caller: Caller) -> bool:
    return isinstance(caller, ThreadCaller) or is_django_thread_blocked.get()


async def dumped(caller: Caller, values: Mapping[bytes, Any]) -> dict[bytes, bytes | None]:
    """Serializes each value, in Django's thread if that may run the application's code."""

    def dump() -> dict[bytes, bytes | None]:
        return {key: dumps(value, key) for key, value in values.items()}

    if _pickles_in_place(caller) or are_scalars(values.values()):
        return dump()
    return await in_django_thread(dump)


async def unpickled(caller: Caller, key: bytes, data: bytes | None, default: Any = MISSING) -> Any:
    """Deserializes a cached value, in Django's thread if that may run the application's code."""
    if _pickles_in_place(caller) or not _may_call_code(data):
        return loads(data, key, default)
    return await in_django_thread(lambda: loads(data, key, default))


async def all_unpickled(caller: Caller, stored: Mapping[bytes, bytes | None]) -> dict[bytes, Any]:
    """Unpickles many values, switching to Django's thread at most once."""

    def load() -> dict[bytes, Any]:
        return {key: loads(data, key) for key, data in stored.items()}

    if _pickles_in_place(caller) or not any(map(_may_call_code, stored.values())):
        return load()
    return await in_django_thread(load)


def _may_call_code(data: bytes | None) -> bool:
    """Returns whether unpickling the data might run application code.

    Protocol 5 names every class and function with STACK_GLOBAL. A false positive only costs time.
    """
    return data is not None and (
        pickle.STACK_GLOBAL in data or data.startswith((_COMPRESSED, REFRESHED + _COMPRESSED))
    )


def loads(data: bytes | None, key: bytes, default: Any = MISSING) -> Any:
    """Deserializes a value, or returns `default` if it is unreadable, as when its class no longer exists."""
    if data is None:
        return default
    try:
        if data[0] == _PICKLED:
            return pickle.loads(data)  # noqa: S301 - the format of all of Django's backends
        if data.startswith(REFRESHED):
            return loads(data[1:], key, default)
        if data.startswith(_COMPRESSED):
            return pickle.loads(zlib.decompress(data[1:]))  # noqa: S301 - the same, compressed
        return default if data.startswith(RESERVED) else int(data)
    except Exception as error:  # noqa: BLE001 - a pickle may raise anything
        name = logged_cache_key(key)
        log.warning("the value of %s cannot be read (%s), so it counts as missing", name, logged_error(error))
        return default


def data_of(reading: Reading | None) -> bytes | None:
    """Returns the stored bytes, or None if the key is unavailable, is missing or holds a marker."""
    if reading is None or reading.value is None or reading.value.startswith(RESERVED):
        return None
    return reading.value
