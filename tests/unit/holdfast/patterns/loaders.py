"""A database whose loads a test controls, and ways to run the event loop."""

from __future__ import annotations

import asyncio
import functools

from holdfast.patterns import (
    Cached,
)
from holdfast.testing import FakeClient


def in_loop(test):
    return functools.wraps(test)(lambda **arguments: asyncio.run(test(**arguments)))


class Database:
    """Every key has the same row. A load reads it, and returns when `may_end` is set."""

    def __init__(self, row="old"):
        self.row, self.loads, self.client = row, 0, FakeClient()
        self.has_read, self.may_end = asyncio.Event(), asyncio.Event()
        self.may_end.set()

    async def load(self, _):
        row, self.loads = self.row, self.loads + 1
        self.has_read.set()
        await self.may_end.wait()
        if isinstance(row, Exception):
            raise row
        return row

    def cache(self, **options):
        return Cached(
            self.client,
            **{
                "prefix": "r/",
                "load": self.load,
                "ttl": 60,
                "stale_for": 600,
                "cache_timeout": 30,
                **options,
            },
        )

    async def begin_load(self, cache):
        self.may_end.clear()
        self.has_read.clear()
        task = asyncio.create_task(cache.get(1))
        await self.has_read.wait()
        return task


PATIENT = {"prefix": "f/", "ttl": 60, "cache_timeout": 30}


async def turns(count=100):
    for _ in range(count):
        await asyncio.sleep(0)
