"""Catches a forgotten `await`. A coroutine is truthy, so `if limit.take():` would allow everything."""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Callable, Coroutine, Generator
from typing import Any, TypeVar, cast

from holdfast.errors import InvalidTypeError, Reason

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])


class _MustAwait(Coroutine[Any, Any, Any]):
    """A coroutine wrapper that raises InvalidTypeError when it is tested for truth."""

    def __init__(self, work: Coroutine[Any, Any, Any]) -> None:
        self._work = work

    def __bool__(self) -> bool:
        self._work.close()
        message = f"`await` is missing before `{self.__name__}(...)`; plain code needs the Blocking class"
        raise InvalidTypeError(Reason.INVALID, message)

    def __await__(self) -> Generator[Any, None, Any]:
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        return self._work.send(value)

    def throw(self, *exc_info: Any) -> Any:
        return self._work.throw(*exc_info)

    def close(self) -> None:
        self._work.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._work, name)  # anyio and debuggers look at its state


def must_be_awaited(method: F) -> F:
    """Makes the coroutines of an async method raise when they are tested for truth."""

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> _MustAwait:
        return _MustAwait(method(*args, **kwargs))

    # Mocks and frameworks must still recognise the wrapper as async.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return cast("F", call)
