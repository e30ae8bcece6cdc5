"""Turns caching off: for a block of code, or by the environment for the whole process."""

from __future__ import annotations

import contextlib
import contextvars
import os
from collections.abc import Iterator
from typing import Final

from holdfast._shared.protocol.argument_types import invalid

VARIABLE: Final = "HOLDFAST_CACHE"
_ON: Final = frozenset({"", "on", "1", "true", "yes"})
_OFF: Final = frozenset({"off", "0", "false", "no"})

_is_bypassed = contextvars.ContextVar("holdfast_bypass", default=False)


@contextlib.contextmanager
def bypass() -> Iterator[None]:
    """Turns caching off within a `with` block, so that reads call their loaders and store nothing.

    ```python
    with bypass():
        user = await users.get(17)  # always reads the database
    ```

    Invalidations are still sent, because others use the cache, but they do not raise during an outage. Caches
    with `write_behind` are not bypassed, because the database may be out of date. Setting
    `HOLDFAST_CACHE=off` has the same effect for a whole process.
    """
    token = _is_bypassed.set(True)
    try:
        yield
    finally:
        _is_bypassed.reset(token)


def is_off() -> bool:
    """Returns whether caching is turned off. Raises InvalidError if `HOLDFAST_CACHE` is invalid."""
    word = os.environ.get(VARIABLE, "")
    if word and (word := word.strip().lower()) not in _ON | _OFF:
        raise invalid(VARIABLE, f"must be on or off, not {word!r}")
    return word in _OFF or _is_bypassed.get()
