"""Calls a cache's loader for missing keys, and hands the results to `Loads` to be stored."""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
from collections import Counter
from collections.abc import Awaitable, Coroutine
from typing import Any, Final

from holdfast._shared.system import elapsed_ms
from holdfast._shared.text import seconds_text
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._errors import LoadTimeoutError
from holdfast.patterns._loading import metrics
from holdfast.patterns._loading.loader import (
    Loader,
    Packer,
    call_in_thread,
    depth,
    enclosing,
    is_async,
    logged_cleanup,
    runs_in_caller,
)
from holdfast.patterns._loading.loads import Loads
from holdfast.patterns._loading.settings import Settings
from holdfast.patterns._loading.turns import Turn
from holdfast.patterns._outages.callers import Caller, ThreadCaller, called_shallow

DEPTH_MAX: Final = 30  # nested async loads in one task; its stack has room for about 80


class Filler:
    """Runs the loader of one cache, in the caller or in the background."""

    def __init__(self, settings: Settings, counts: Counter[str]) -> None:
        self.packer = Packer(settings)
        self._settings, self._counts = settings, counts
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn[T](self, caller: Caller, work: Coroutine[Any, Any, T], loss: str) -> asyncio.Task[T]:
        """Starts a task that outlives its caller. `loss` is logged if the client closes before it ends."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        home = caller.cluster.client._home
        if home.loop is task.get_loop():
            home.finish_before_close(task, loss)
        return task

    async def settled(self) -> None:
        """Waits for the tasks that `spawn` has started on the running loop."""
        while tasks := [task for task in list(self._tasks) if task.get_loop() is asyncio.get_running_loop()]:
            await asyncio.wait(tasks)

    async def fill(self, caller: Caller, loads: Loads, turn: Turn, loader: Loader) -> None:
        """Loads and stores the keys that `Loads` has assigned to this caller.

        Raises LoadError, or the loader's own exception if `Loader.shared_error` does not wrap it.
        """
        if runs_in_caller(caller, loader.function, self._settings):
            await self._fill_here(caller, loads, turn, loader)
        else:
            await caller.in_background(self._fill_in_background(caller.background, loads, turn, loader))
        if turn.shared_error is not None:
            raise turn.shared_error
        if turn.problem is not None:
            raise turn.problem

    async def _fill_in_background(self, caller: Caller, loads: Loads, turn: Turn, loader: Loader) -> None:
        """Runs the load in a background task, and waits for it until the timeout.

        A thread cannot be stopped, so its load outlives the caller and its value is still stored.
        """
        key, turn.is_detached = turn.mine[0].wanted.key, True
        task = self.spawn(
            caller,
            self._fill_here(caller, loads, turn, loader),
            f"{self._settings.logged(key)} is not cached",
        )
        task.add_done_callback(lambda _: caller.soon(lambda: loads.end(turn)))
        try:
            await asyncio.wait([task], timeout=self._settings.timeout_s)
        finally:
            turn.is_abandoned = not task.done()
            if turn.is_abandoned and turn.is_awaiting:
                task.cancel()
        if task.done():
            task.result()
        elif not turn.is_loaded:
            late = self._timeout_error(key)
            caller.soon(lambda: loads.overdue(turn, late))
            raise late

    def _timeout_error(self, key: bytes) -> LoadTimeoutError:
        limit = seconds_text(self._settings.timeout_s or 0)
        return LoadTimeoutError(f"the load of {self._settings.logged(key)} took more than {limit}")

    async def _fill_here(self, caller: Caller, loads: Loads, turn: Turn, loader: Loader) -> None:
        settings, began_ms = self._settings, elapsed_ms()
        keys = frozenset(ticket.wanted.key for ticket in turn.mine)
        with transactions.view(loader.arguments) as view, enclosing(settings.prefix, keys):
            try:
                await self._produce(caller, turn, loader)
            except Exception as error:  # noqa: BLE001 - `fill` raises it
                turn.problem, turn.shared_error = error, loader.shared_error(error, min(keys), settings)
            if settings.minds_transactions:
                turn.since_ms = min(turn.since_ms, view.since_ms)
                turn.is_private |= view.has_written
        turn.is_loaded = turn.problem is None
        self._counts["loads"] += len(keys) * turn.is_loaded
        metrics.loaded(settings.prefix, began_ms, has_raised=not turn.is_loaded)
        await caller.run(loads.finish(turn))

    async def _produce(self, caller: Caller, turn: Turn, loader: Loader) -> None:
        """Calls the loader and serializes its result in the same thread, as serializing may run queries."""
        tickets = turn.mine
        wanted = [ticket.wanted for ticket in tickets]

        def pack(result: Any) -> None:
            for ticket, value in zip(tickets, loader.values_of(result, wanted, self._settings), strict=True):
                ticket.value, ticket.entry, ticket.ttl_ms = self.packer.prepare(
                    ticket.wanted, value, loader.codec.encode_loaded, loader.ttl, ticket.tags
                )

        def packed(result: Any) -> Awaitable[Any] | None:
            if inspect.isawaitable(result):
                return result
            pack(result)
            return None

        cleanup = self._settings.cleanup
        call, is_thread = loader.bound(wanted), isinstance(caller, ThreadCaller)
        if is_thread or is_async(loader.function):
            pending = packed(await called_shallow(call) if is_thread else call())
        else:
            pending = await call_in_thread(lambda: packed(call()), cleanup)
        if pending is None:
            return
        if is_thread:  # a plain function has returned a coroutine
            pack(await caller.run(self._awaited(pending, turn, loader)))
            return
        try:
            pack(await self._awaited(pending, turn, loader))
        finally:
            if turn.is_refresh and cleanup is not None:
                with logged_cleanup():
                    if inspect.isawaitable(cleaning := cleanup()):
                        await cleaning

    async def _awaited(self, pending: Awaitable[Any], turn: Turn, loader: Loader) -> Any:
        if turn.is_abandoned:
            getattr(pending, "close", lambda: None)()
            raise asyncio.CancelledError
        turn.is_awaiting = True
        try:
            async with asyncio.timeout(self._settings.timeout_s) as limit:
                return await (pending if depth() % DEPTH_MAX else asyncio.ensure_future(pending))
        except TimeoutError:
            if limit.expired():
                raise self._timeout_error(turn.mine[0].wanted.key) from None
            raise
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if loader.kind == "call" or (task and task.cancelling()):
                raise
            # Something that `load` has awaited was cancelled, not its caller. So it is an ordinary failure.
            raise concurrent.futures.CancelledError from error
        finally:
            turn.is_awaiting = False
