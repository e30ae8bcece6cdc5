"""The context manager and decorator that `hold()` returns.

Invariant: a decorated function holds the lock whenever its code runs, or it is refused. The code of
coroutines, generators and streaming responses runs after the call that creates them.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from typing import Any, Final, TypeVar, cast

from holdfast._process.home_loop import running_loop
from holdfast._shared.protocol.argument_types import wrong_type
from holdfast.errors import InvalidTypeError, Reason
from holdfast.patterns._locks.blocks import TaskBlock, ThreadBlock
from holdfast.patterns._locks.claims import Permits
from holdfast.patterns._locks.leases import Lease
from holdfast.patterns._outages.callers import AnyClient, caller_of

F = TypeVar("F", bound=Callable[..., Any])
B = TypeVar("B", TaskBlock, ThreadBlock)

_BODIES: Final = {"body_iterator": "body_iterator", "response": "response", "_iterator": "streaming_content"}
"""Where the responses of Starlette, Flask and Django keep a generator, and the attribute that replaces it."""
_USE_BLOCKING: Final = "use BlockingLock or BlockingSemaphore, with a client of `holdfast.connect_blocking()`"


def misuse(message: str) -> InvalidTypeError:
    return InvalidTypeError(Reason.INVALID, message)


class Hold:
    """Holds a lock or permit during one block, or during each call of the functions that it decorates."""

    _block: TaskBlock | ThreadBlock | None = None

    def __init__(self, client: AnyClient, permits: Permits, wait_s: float, *, may_block: bool) -> None:
        self._client, self._permits, self._wait_s, self._may_block = client, permits, wait_s, may_block

    # ---- blocks ----

    def __enter__(self) -> Lease:
        if not self._may_block:
            raise misuse(f"this lock is for async code: write `async with`, or {_USE_BLOCKING}")
        in_generator = bool(sys._getframe(1).f_code.co_flags & inspect.CO_GENERATOR)
        return self._new_block(ThreadBlock).enter(self._wait_s, in_generator=in_generator)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        cast("ThreadBlock", self._block).leave(error)

    async def __aenter__(self) -> Lease:
        return await self._new_block(TaskBlock).enter(self._wait_s)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await cast("TaskBlock", self._block).leave(error)

    def __del__(self) -> None:
        """Releases the lock if Ctrl-C interrupted the `with` statement before it could call `__exit__`."""
        if self._block is not None:
            self._block.claim.end()

    def _new_block(self, kind: type[B]) -> B:
        block = kind(caller_of(self._client, blocks=kind is ThreadBlock), self._permits)
        is_first = vars(self).setdefault("_block", block) is block  # even if threads share it
        if not is_first:
            raise misuse("this result of `hold()` has been used: call `hold()` for each block")
        return block

    def _again(self) -> Hold:
        return Hold(self._client, self._permits, self._wait_s, may_block=self._may_block)

    # ---- functions ----

    def __call__(self, function: F) -> F:
        if not callable(function) or isinstance(function, type | staticmethod):
            raise wrong_type("function", "a function", function, "`@lock.hold()` directly above `def`")
        if _is(inspect.isasyncgenfunction, function):
            wrapper = self._async_generator(function)
        elif _is(inspect.iscoroutinefunction, function):
            wrapper = self._coroutine(function)
        elif _is(inspect.isgeneratorfunction, function):
            wrapper = self._generator(function)
        elif not self._may_block and inspect.iscoroutinefunction(inspect.unwrap(function)):
            wrapper = self._coroutine(function)  # behind a decorator that passes the coroutine on
        else:
            wrapper = self._plain(function)
        return cast("F", functools.wraps(function)(wrapper))

    def _check_may_block(self, function: object) -> None:
        if not self._may_block:
            name = getattr(function, "__qualname__", function)
            raise misuse(f"{name} is not async, but its lock is: make it an `async def`, or {_USE_BLOCKING}")

    def _plain(self, function: Callable[..., Any]) -> Callable[..., Any]:
        self._check_may_block(function)
        returns_coroutines = inspect.iscoroutinefunction(inspect.unwrap(function))

        def call(*args: Any, **kwargs: Any) -> Any:
            nonlocal returns_coroutines
            if returns_coroutines and running_loop():  # to wait here would stop a holder on the same loop
                return self._coroutine(function)(*args, **kwargs)
            with self._again():
                result = function(*args, **kwargs)
            returns_coroutines = issubclass(type(result), Coroutine)
            return self._covered(result)

        return call

    def _coroutine(self, function: Callable[..., Any]) -> Callable[..., Any]:
        async def call(*args: Any, **kwargs: Any) -> Any:
            async with self._again():
                return self._covered(await function(*args, **kwargs))

        return call

    def _generator(self, function: Callable[..., Any]) -> Callable[..., Any]:
        self._check_may_block(function)

        def iterate(*args: Any, **kwargs: Any) -> Generator[Any, Any, Any]:
            with self._again():
                return (yield from function(*args, **kwargs))

        return iterate

    def _async_generator(self, function: Callable[..., Any]) -> Callable[..., Any]:
        async def iterate(*args: Any, **kwargs: Any) -> AsyncGenerator[Any, Any]:
            hold = self._again()
            async with hold, contextlib.aclosing(function(*args, **kwargs)) as items:
                block = cast("TaskBlock", hold._block)
                resume, given = items.asend, None
                while True:  # `yield from`, which async generators lack
                    try:
                        item = await resume(given)
                    except StopAsyncIteration:
                        return
                    block.is_running = False
                    try:
                        resume, given = items.asend, (yield item)
                        block.check()
                    except GeneratorExit:
                        raise
                    except BaseException as thrown:  # noqa: BLE001 - the generator gets it
                        resume, given = items.athrow, thrown
                    block.continue_here()

        return iterate

    def _covered(self, result: Any) -> Any:
        """Wraps a result whose code runs later, such as a generator, so that it reacquires the lock."""
        if inspect.isasyncgen(result):
            return self._async_generator(lambda: result)()
        if inspect.isgenerator(result):
            self._check_may_block(result)
            return self._generator(lambda: result)()
        if issubclass(type(result), Coroutine):
            return self._coroutine(lambda: result)()
        parts = getattr(result, "__dict__", {})
        if type(result).__module__ == "contextlib" and "gen" in parts:
            result.gen = self._covered(result.gen)
        elif "status_code" in parts or hasattr(type(result), "status_code"):
            for name, setter in _BODIES.items():
                if inspect.isgenerator(body := parts.get(name)) or inspect.isasyncgen(body):
                    setattr(result, setter, self._covered(body))
        return result


def _is(kind: Callable[[object], bool], function: object) -> bool:
    return kind(function) or kind(type(function).__call__)
