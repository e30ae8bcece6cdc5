"""Defines the options of a cache, and validates them once when the cache is created."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Final, TypedDict

from holdfast._shared.cached_values import CLAIM_MS, PREFIX_BYTES_MAX, stored_key
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.protocol.argument_types import flag, invalid, real, wrong_type
from holdfast._shared.protocol.arguments import BOUND_MS_MAX, TTL_MS_MAX, TTL_MS_MIN
from holdfast._shared.row_json import joined_key
from holdfast.keys import KEY_BYTES_MAX
from holdfast.patterns._arguments import Key, Seconds, count, duration_ms, key_bytes, name_of
from holdfast.patterns._outages.shards import CACHE_TIMEOUT_S, record_prefix

Ttl = Seconds | None | Callable[[Any], Seconds | None]
Tags = Callable[..., Iterable[Key]]
Exceptions = tuple[type[Exception], ...]

FOR_EVER_MS: Final = TTL_MS_MAX // 4  # a value without any time to live counts as stale
NEGATIVE_MS: Final = 5000
REFRESH_AHEAD: Final = 0.2
WAIT_S: Final = 30.0  # how long to wait for other callers' loads if there is no `load_timeout`


class Options(TypedDict, total=False):
    """The optional arguments that `Cached`, `BlockingCached` and `@cached` share."""

    stale_for: Seconds
    negative_ttl: Seconds | None
    serializer: Any
    bound_ms: int | None
    refresh_ahead: float | None
    jitter: float
    load_timeout: Seconds | None
    concurrency: int | None
    breaker_failures: int
    breaker_pause: Seconds
    passes: Exceptions
    failures: Exceptions
    tags: Tags | None
    cleanup: Callable[[], object] | None
    cache_timeout: Seconds
    confirm_invalidations: bool


def check_function(function: object, field: str) -> None:
    if not callable(function):
        raise wrong_type(field, "a function", function)
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise invalid(field, "has a `yield`, so calling it would not run it")


def fresh_ms(ttl: Seconds | None, field: str = "ttl") -> int:
    """Converts the `ttl` of a call or result to milliseconds, or to 0 if it is too short to cache."""
    if ttl is None:
        return FOR_EVER_MS
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    ms = 1000 * (seconds if seconds == math.inf else real(seconds, field))
    return 0 if ms < TTL_MS_MIN else round(min(ms, FOR_EVER_MS))


def _share(given: float, field: str) -> float:
    if not 0 <= real(given, field) < 1:
        raise invalid(field, f"is a share of ttl, from 0 to below 1, not {given}")
    return given


def _exceptions(given: Exceptions, field: str) -> Exceptions:
    if not (
        isinstance(given, tuple) and all(isinstance(e, type) and issubclass(e, Exception) for e in given)
    ):
        raise wrong_type(field, "a tuple of exception classes, such as (KeyError,)", given)
    return given


class Settings:
    """The validated options of a cache, which `Cached` documents. Invalid options raise InvalidError.

    Attributes:
        ttl_ms: The `ttl` of entries that do not have their own.
        ttl_of: The `ttl` option, if it is a function of the value.
        wait_s: How long a caller waits for other callers' loads.
        minds_transactions: If False, a value is stored even if its transaction is old or its loader writes.
    """

    minds_transactions = True

    def __init__(
        self, prefix: str | bytes, ttl: Ttl, options: Options, *, write_behind: bool = False
    ) -> None:
        self.write_behind = flag(write_behind, "write_behind")
        self.prefix = name_of(prefix, "prefix")
        record_prefix(self.prefix)
        self.ttl_of = ttl if callable(ttl) else None
        self.ttl_ms = (
            FOR_EVER_MS if ttl is None or callable(ttl) or ttl == math.inf else duration_ms(ttl, "ttl")
        )
        self.stale_ms = duration_ms(options.get("stale_for", 0), "stale_for", or_zero=True)
        negative = options.get("negative_ttl")
        self.negative_ms = None if negative is None else duration_ms(negative, "negative_ttl", or_zero=True)
        self.jitter = _share(options.get("jitter", 0.1), "jitter")
        ahead = options.get("refresh_ahead")
        self.ahead = REFRESH_AHEAD * bool(self.stale_ms) if ahead is None else _share(ahead, "refresh_ahead")
        self.refreshes = bool(self.stale_ms or self.ahead)
        bound_ms = options.get("bound_ms")
        self.bound_ms = None if bound_ms is None else count(bound_ms, "bound_ms", BOUND_MS_MAX)
        self.limit_s = duration_ms(options.get("cache_timeout", CACHE_TIMEOUT_S), "cache_timeout") / 1000
        self.confirms = options.get("confirm_invalidations", True)

        timeout = options.get("load_timeout")
        self.timeout_s = None if timeout is None else duration_ms(timeout, "load_timeout") / 1000
        self.wait_s = WAIT_S if self.timeout_s is None else 2 * self.timeout_s + 2 * CLAIM_MS / 1000
        concurrency = options.get("concurrency")
        self.concurrency = None if concurrency is None else count(concurrency, "concurrency", 10_000)
        self.breaker_failures = count(options.get("breaker_failures", 5), "breaker_failures", 10_000)
        self.breaker_pause_ms = duration_ms(options.get("breaker_pause", 5), "breaker_pause")
        self.passes = _exceptions(options.get("passes", ()), "passes")
        self.failures = _exceptions(options.get("failures", ()), "failures")
        self.tags, self.cleanup = options.get("tags"), options.get("cleanup")
        for field, function in (("tags", self.tags), ("cleanup", self.cleanup)):
            if function is not None and not callable(function):
                raise wrong_type(field, "a function", function)

    def logged(self, key: bytes) -> str:
        """Returns how logs and error messages name a key of this cache."""
        return logged_key(key, self.prefix)

    def key_of(self, key: object) -> bytes:
        """Returns the full key in the cluster."""
        stored = stored_key(self._whole_key(key))
        if not stored.startswith(self.prefix):
            raise invalid(
                "prefix", f"may have {PREFIX_BYTES_MAX} bytes before a long key, not {len(self.prefix)}"
            )
        return stored

    def row_key_of(self, key: object) -> bytes:
        """Returns the key of a write-behind write, in full, because the job finds the row by it."""
        if len(whole := self._whole_key(key)) > KEY_BYTES_MAX:
            raise invalid("key", f"may have {KEY_BYTES_MAX} bytes with its prefix, not {len(whole)}")
        return whole

    def _whole_key(self, key: object) -> bytes:
        """Only write-behind rows have tuple keys.

        Elsewhere, `invalidate((1, 2))` is a mistaken attempt to pass two keys.
        """
        if isinstance(key, tuple) and len(key) > 1 and self.write_behind:
            key = joined_key([key_bytes(part, "a part of the key") for part in key])
        return self.prefix + key_bytes(key)
