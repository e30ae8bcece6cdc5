"""Runs calls concurrently without letting any of them outlive the caller."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from typing import cast


async def gather_all[T](work: Iterable[Awaitable[T]]) -> list[T]:
    """Awaits all the work even if some of it fails, then raises the first error or returns the results."""
    results = await asyncio.gather(*work, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return cast("list[T]", results)
