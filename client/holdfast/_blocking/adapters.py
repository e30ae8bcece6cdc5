"""Builds blocking classes from asyncio classes: each method runs the asyncio method on the client's loop.

The decorators keep the name, signature and docstring of the method.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, Self

from holdfast._blocking.loop_thread import LoopThread
from holdfast._shared.protocol.argument_types import real
from holdfast.errors import ClientUnusableError


class Adapter[Inner]:
    """The blocking form of an asyncio object."""

    def __init__(self, thread: LoopThread, inner: Inner, owner: object = None) -> None:
        self._thread = thread
        self._inner = inner
        self._owner = owner  # keeps the blocking client alive: its loop stops when it is garbage-collected

    def _call[T](self, function: Callable[[], T]) -> T:
        """Runs a plain function on the client's event loop, and returns its result."""

        async def work() -> T:
            return function()

        return self._thread.run(work())


def blocking[Inner, **P, T](
    method: Callable[Concatenate[Inner, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Adapter[Inner], P], T]:
    """Turns a coroutine method into a blocking method."""

    @wraps(method)
    def call(self: Adapter[Inner], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._thread.run(method(self._inner, *args, **kwargs))

    return call


def iterating[Inner, **P, T](
    method: Callable[Concatenate[Inner, P], AsyncIterator[T]],
) -> Callable[Concatenate[Adapter[Inner], P], Iterator[T]]:
    """Turns a method that returns an async iterator into one that returns a blocking iterator."""

    @wraps(method)
    def call(self: Adapter[Inner], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        items = self._call(lambda: method(self._inner, *args, **kwargs))
        while (item := self._thread.run(_next(items))) is not None:
            yield item

    return call


def opening[Inner, **P, W, T](
    method: Callable[Concatenate[Inner, P], W], adapt: Callable[[Any, W], T]
) -> Callable[Concatenate[Adapter[Inner], P], T]:
    """Turns a method that opens a watch into one that returns the blocking `adapt(self, watch)`."""

    @wraps(method)
    def call(self: Adapter[Inner], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return adapt(self, self._call(lambda: method(self._inner, *args, **kwargs)))

    return call


async def _next[T](items: AsyncIterator[T]) -> T | None:
    return await anext(items, None)


class WatchAdapter[T](Adapter[Any]):
    """The blocking form of a watch with items of type T."""

    def next(self, timeout_s: float | None = None) -> T | None:
        """Waits for the next item and returns it, or returns None if the watch is closed.

        Args:
            timeout_s: How long to wait. By default there is no limit.

        Raises:
            TimeoutError: Nothing changed within the timeout. The watch stays open.
        """
        limit_s = None if timeout_s is None else real(timeout_s, "timeout_s")

        async def read_next() -> T | None:
            async with asyncio.timeout(limit_s):
                return await anext(self._inner, None)

        return self._thread.run(read_next())

    def __iter__(self) -> Iterator[T]:
        while (item := self.next()) is not None:
            yield item

    def close(self) -> None:
        """Closes the watch and wakes any thread that is waiting on it.

        Does nothing if the watch or the client is already closed.
        """
        with suppress(ClientUnusableError):
            self._thread.run(self._inner.aclose())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
