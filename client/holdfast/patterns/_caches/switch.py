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
    """Within the block, reads of all caches call their functions and store nothing.

    Invalidations are still sent, because others use the cache, but an outage does not make them raise.
    HOLDFAST_CACHE=off does the same for a whole process.
    """
    token = _is_bypassed.set(True)
    try:
        yield
    finally:
        _is_bypassed.reset(token)


def is_off() -> bool:
    """Raises InvalidError if the variable has an unknown value."""
    word = os.environ.get(VARIABLE, "")
    if word and (word := word.strip().lower()) not in _ON | _OFF:
        raise invalid(VARIABLE, f"must be on or off, not {word!r}")
    return word in _OFF or _is_bypassed.get()
