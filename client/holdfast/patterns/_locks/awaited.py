"""Catches a forgotten `await`. A coroutine is truthy, so `if limit.take():` would allow everything."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Coroutine, Generator
from typing import Any, cast

from holdfast.errors import InvalidTypeError, Reason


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


def must_be_awaited[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Makes the coroutines of an async method raise when they are tested for truth."""

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> _MustAwait:
        return _MustAwait(method(*args, **kwargs))

    # Mocks and frameworks must still recognise the wrapper as async.
    inspect.markcoroutinefunction(call)
    return cast("F", call)
