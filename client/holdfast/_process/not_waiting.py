"""Holds the default of `connect(wait=...)`.

The default is True, except inside a function that supplies the client to a pattern such as `@cached`. A cache
calls that function in the middle of a request, which must not wait for a cluster that is down.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Final

waits_by_default: Final = ContextVar("holdfast.waits_by_default", default=True)


@contextlib.contextmanager
def not_waiting() -> Iterator[None]:
    """Makes `wait=False` the default of `connect` and `connect_blocking` within the block."""
    before = waits_by_default.set(False)
    try:
        yield
    finally:
        waits_by_default.reset(before)
