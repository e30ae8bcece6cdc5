"""Lets the same cache coroutine run in either a plain thread or an asyncio task.

Code that runs user functions is written once, as a coroutine. It reaches the client's event loop only through
its `Caller`. In a plain thread these methods block instead of suspending, so `run_blocking` can run the
coroutine there without an event loop.
"""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import contextlib
import inspect
import threading
import types
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any

from holdfast._process.home_loop import CLOSED, running_loop
from holdfast._process.not_waiting import not_waiting
from holdfast._shared.protocol.argument_types import wrong_type
from holdfast._shared.system import elapsed_ms
from holdfast.blocking import BlockingClient
from holdfast.client import Client
from holdfast.errors import ClientUnusableError, HoldfastError, Reason
from holdfast.patterns._errors import InvalidationError
from holdfast.patterns._outages.cluster import Cluster, if_current
from holdfast.patterns._outages.shards import log
from holdfast.types import Reading

AnyClient = Client | BlockingClient | Callable[[], Client | BlockingClient]
"""A client, or a function that returns the current process's client."""

_blocking_clients: weakref.WeakSet[BlockingClient] = weakref.WeakSet()


class Caller:
    """Runs cache operations for a task that is on the client's own event loop."""

    __slots__ = ("cluster",)

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    async def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the client's loop. It is cancelled with the caller."""
        return await work

    def soon(self, step: Callable[[], object]) -> None:
        """Calls `step` on the client's loop, ahead of this caller's later work there, without waiting."""
        step()

    async def call[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Calls a function on the client's loop, even if the caller is cancelled. Awaits its result there."""
        return await step()

    @property
    def background(self) -> Caller:
        """The `Caller` to use inside work that is passed to `in_background`."""
        return self

    async def in_background[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the caller's event loop, or on the client's if the caller is a plain thread."""
        return await work

    async def read(self, key: bytes, bound_ms: int | None, limit_s: float) -> Reading | None:
        """Reads a key, or returns None if it is unavailable. `Cluster` explains `limit_s`."""
        cluster = self.cluster
        if bound_ms and (cached := cluster.from_memory(key, bound_ms)) is not None:
            return cached
        if (options := cluster.read_options(key, bound_ms)) is None:
            return None
        began_ms = elapsed_ms()
        try:
            return if_current(await self._get(key, cluster.first_try_s(limit_s), options))
        except HoldfastError as error:
            return await self.run(cluster.read_again(key, options, began_ms, limit_s, error))

    async def _get(self, key: bytes, limit_s: float, options: dict[str, Any]) -> Reading:
        return await self.run(self.cluster.client.get(key, timeout_s=limit_s, **options))


class OtherLoopCaller(Caller):
    """Runs cache operations for a task that uses a blocking client, whose loop is in another thread."""

    __slots__ = ("_client",)

    def __init__(self, cluster: Cluster, client: BlockingClient) -> None:
        self.cluster, self._client = cluster, client

    async def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return await self._client._thread.run_for_task(work)

    def soon(self, step: Callable[[], object]) -> None:
        with contextlib.suppress(ClientUnusableError):
            self._client._thread._submit(step)

    async def call[T](self, step: Callable[[], Awaitable[T]]) -> T:
        begun: list[asyncio.Future[T]] = []

        async def result() -> T:
            return await begun[0]

        # A task that is cancelled before its first step would never call it.
        self.soon(lambda: begun.append(asyncio.ensure_future(step())))
        return await self.run(result())


class ThreadCaller(OtherLoopCaller):
    """Runs cache operations for a plain thread. Its coroutines block instead of suspending."""

    __slots__ = ()

    async def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        try:
            return self._client._thread.run(work)
        except concurrent.futures.CancelledError:
            if self.cluster.client._home.is_closed:
                raise ClientUnusableError(Reason.STOPPED, CLOSED) from None
            raise

    @property
    def background(self) -> Caller:
        return Caller(self.cluster)

    async def in_background[T](self, work: Coroutine[Any, Any, T]) -> T:
        return await self.run(work)

    async def _get(self, key: bytes, limit_s: float, options: dict[str, Any]) -> Reading:
        return self._client.get(key, timeout_s=limit_s, **options)


def run_blocking[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine of a `ThreadCaller` in this thread."""
    outcome: tuple[Any, BaseException | None] | None = None
    try:
        while True:
            call = work.send(outcome)  # it suspends only in `called_shallow`
            try:
                outcome = call(), None
            except BaseException as error:  # noqa: BLE001 - the coroutine raises it
                outcome = None, error
    except StopIteration as end:
        result: T = end.value
        return result
    except RuntimeError as error:
        if not (isinstance(error.__cause__, StopIteration) and str(error).startswith("coroutine raised")):
            raise
        own = error.__cause__  # the user's function raised this, and Python wrapped it
    finally:
        outcome = None  # an exception would refer to itself through this frame
        work.close()
    raise own


async def called_shallow[T](call: Callable[[], T]) -> T:
    """Runs `call` from the stack frame of `run_blocking`, and returns its result.

    This keeps a recursive function from filling the stack with SDK frames.
    """
    result: T
    result, error = await _suspended(call)
    if error is not None:
        raise error
    return result


@types.coroutine
def _suspended(call: Callable[[], Any]) -> Generator[Any, Any, Any]:
    return (yield call)


def from_anywhere(
    cluster: Cluster, step: Callable[[], Awaitable[object]], *, must_confirm: bool = False
) -> Awaitable[None] | None:
    """Calls `step`, which invalidates keys, on the client's event loop from any thread or task.

    A plain thread waits for its result. Otherwise the function has been called when this returns, and the
    result may be awaited. With `must_confirm`, a failure raises InvalidationError, and else it is logged.
    """
    loop, here, has_begun = cluster.client._home.loop, running_loop(), threading.Event()

    def fail(why: object) -> None:
        message = f"an invalidation has failed: {why}"
        if must_confirm:
            raise InvalidationError(message)
        log.warning("%s", message)

    async def finished(pending: Awaitable[object] | None) -> None:
        try:
            pending = pending or step()
            has_begun.set()
            await pending
        except HoldfastError as error:
            fail(error)

    if loop is None or loop.is_closed():
        fail(CLOSED)
        return None
    if here is loop:
        return asyncio.shield(cluster.shards.start(finished(step())))
    done = asyncio.run_coroutine_threadsafe(finished(None), loop)
    if here is not None:
        has_begun.wait(cluster.client.timeout_s)
        return asyncio.shield(asyncio.wrap_future(done))
    concurrent.futures.wait([done], cluster.client.timeout_s)
    if done.done() and not done.cancelled():
        done.result()
    else:
        fail("the cluster has not confirmed it yet, so old values may still be cached")
    return None


def check_client(given: object, *, blocks: bool) -> None:
    """Raises InvalidTypeError unless `given` is a client or a plain function.

    With `blocks`, it also rejects an asyncio client.
    """
    if isinstance(given, Client) and blocks:
        raise wrong_type("client", "one from `holdfast.connect_blocking()`, as this code is not async", given)
    if inspect.iscoroutinefunction(given) or not (
        callable(given) or isinstance(given, Client | BlockingClient)
    ):
        raise wrong_type("client", "a connected client, or a plain function that returns one", given)


def caller_of(given: AnyClient, *, blocks: bool) -> Caller:
    """Returns the `Caller` for the current thread if `blocks` is set, or else for the current task.

    If `given` is a function, its exceptions propagate.
    """
    if callable(given):
        with not_waiting():
            given = given()
        check_client(None if callable(given) else given, blocks=blocks)
    if isinstance(given, Client):
        given._home.check()
        return Caller(Cluster.of(given))
    assert isinstance(given, BlockingClient)
    client = given._in_this_process()
    client._thread.birth.check()
    if "_cluster" not in vars(client._client):
        _blocking_clients.add(client)
    return (ThreadCaller if blocks else OtherLoopCaller)(Cluster.of(client._client), client)


@atexit.register
def _finish_at_exit() -> None:
    """Waits at exit for the pending invalidations, refreshes and lock releases of blocking clients."""
    for client in list(_blocking_clients):
        home = client._client._home
        if home.has_unfinished:
            with contextlib.suppress(ClientUnusableError):
                client._thread.run(home.finish(client._client.timeout_s))
                home.log_unfinished("the program ends")
