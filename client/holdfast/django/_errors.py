"""The exceptions of the Django backend. Those of `cache.lock` are in `_lock.py`."""

from __future__ import annotations

import sys

from holdfast._shared.logged_keys import logged_key
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome


class CounterUnavailableError(HoldfastError, ValueError):
    """The cluster did not confirm an `incr` or `decr`. The counter may exist, and may still be changed.

    It is a ValueError because libraries catch that for a missing key. While it is being handled, a `set` of
    the same key acts as `add`, so that the usual fallback does not restart the counter.
    """

    _key = b""


def not_found(key: bytes, prefix: bytes) -> ValueError:
    return ValueError(f"Key '{logged_key(key, prefix)}' not found")


def not_counted(key: bytes, prefix: bytes) -> CounterUnavailableError:
    name = logged_key(key, prefix)
    message = f"the cache does not answer for the counter {name}, or refuses the write. Do not restart it"
    error = CounterUnavailableError(Reason.DEADLINE, message, outcome=Outcome.UNKNOWN)
    error._key = key
    return error


def would_restart_counter(key: bytes) -> bool:
    """Returns whether the caller is inside the `except` block for a failed increment of this key."""
    error = sys.exception()
    return isinstance(error, CounterUnavailableError) and error._key == key
