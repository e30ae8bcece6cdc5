"""The event loop of a blocking client, in a background thread."""

from __future__ import annotations

import asyncio
import concurrent.futures
import queue
import selectors
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from holdfast._process import fork_guard, fork_locks, green_threads
from holdfast._process.home_loop import CLOSED
from holdfast.errors import ClientUnusableError, Reason

Close = Callable[[], Coroutine[Any, Any, None]]

# How long the loop of a client that was never closed keeps running.
UNCLOSED_GRACE_S: Final = 1.0


def _selector(turn: threading.RLock, is_green: bool) -> selectors.BaseSelector:
    """Returns a selector that releases the lock `turn` while the loop waits for I/O."""
    kind: Any = green_threads.selector_class() if is_green else selectors.DefaultSelector
    birth = fork_guard.OwnerProcess()

    class Selector(kind):  # type: ignore[misc]  # gevent may patch after this module was imported
        def select(self, timeout: float | None = None) -> Any:
            turn.release()
            try:
                ready = super().select(timeout)
                if is_green and birth.is_inherited:
                    green_threads.sleep_forever()
                return ready
            finally:
                turn.acquire()

    return Selector()


class LoopThread:
    """An event loop in a background thread.

    Invariant: every coroutine given to `run` ends, even if `stop` is called at the same time.

    Attributes:
        turn: The lock that the loop holds except while it waits for I/O. A thread that holds the lock
            may use the loop's objects, but must not schedule anything. A fork waits for this lock.
    """

    def __init__(self) -> None:
        fork_guard.check_threads_allowed()
        self._is_green = green_threads.are_used()
        self.birth = fork_guard.OwnerProcess()
        self.turn = fork_locks.new_lock()
        self._loop = asyncio.SelectorEventLoop(_selector(self.turn, self._is_green))
        self._is_stopped = False
        # Held while submitting work, so that nothing is submitted after `stop`.
        self._lock = threading.RLock()
        self._thread = threading.Thread(target=self._serve, name="holdfast", daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        if self._is_green:
            green_threads.keep_loop_private()
        with self.turn:
            try:
                self._loop.run_forever()
            finally:
                if not self.birth.is_inherited:  # a forked process may end the greenlets of its parent
                    self._loop.run_until_complete(_cancel_tasks())
                    self._loop.run_until_complete(self._loop.shutdown_asyncgens())
                    self._loop.close()

    def _wait[T](self, for_loop: Callable[[], T]) -> T:
        """Runs the blocking call `for_loop`, releasing the lock `turn` meanwhile if this thread holds it.

        A signal handler may use the client while its thread holds that lock, which the loop then needs.
        """
        try:
            self.turn.release()
        except RuntimeError:
            pass
        else:
            try:
                return self._wait(for_loop)
            finally:
                self.turn.acquire()
        return for_loop()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the loop and returns its result."""
        # A concurrent future would hold a lock that the loop needs, while a signal handler waits for it.
        ended: queue.SimpleQueue[asyncio.Task[T]] = queue.SimpleQueue()
        tasks: list[asyncio.Task[T]] = []

        def start() -> None:
            tasks.append(self._loop.create_task(work))
            tasks[0].add_done_callback(ended.put)

        def abandon() -> None:
            if not tasks:
                work.close()
            elif not tasks[0].cancel() and not tasks[0].cancelled():
                tasks[0].exception()  # mark it as retrieved, or asyncio would log it

        try:
            self._submit(start)
            task = self._wait(lambda: _get_interruptibly(ended))
        except ClientUnusableError:
            work.close()
            raise
        except BaseException:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(abandon)
            raise
        if task.cancelled():
            if self._is_stopped:
                raise ClientUnusableError(Reason.STOPPED, CLOSED)
            raise concurrent.futures.CancelledError
        return task.result()

    async def run_for_task[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on this loop and awaits it from another loop, without blocking that loop."""
        outcome: concurrent.futures.Future[T] = concurrent.futures.Future()

        def report(task: asyncio.Task[T]) -> None:
            error = ClientUnusableError(Reason.STOPPED, CLOSED) if task.cancelled() else task.exception()
            if outcome.set_running_or_notify_cancel():
                outcome.set_exception(error) if error else outcome.set_result(task.result())

        def start() -> None:
            tasks.append(self._loop.create_task(work))
            tasks[0].add_done_callback(report)

        tasks: list[asyncio.Task[T]] = []
        try:
            self._submit(start)
        except ClientUnusableError:
            work.close()
            raise
        try:
            return await asyncio.wrap_future(outcome)
        except asyncio.CancelledError:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(lambda: [task.cancel() for task in tasks])
            raise

    def _submit(self, start: Callable[[], object]) -> None:
        self.birth.check()  # a forked process has neither the loop nor the thread
        if threading.current_thread() is self._thread:
            message = (
                "this call runs on the client's own event loop, which would wait for itself:"
                " await the client that `run` passes to your function"
            )
            raise ClientUnusableError(Reason.STOPPED, message)
        with self._lock:
            if self._is_stopped:
                raise ClientUnusableError(Reason.STOPPED, CLOSED)
            self._loop.call_soon_threadsafe(start)

    def stop(self) -> None:
        """Stops the loop and waits for its thread to end."""
        with self._lock:
            if not self._is_stopped:
                self._is_stopped = True
                self._loop.call_soon_threadsafe(self._loop.stop)
        self._wait(self._thread.join)

    def stop_soon(self, inner: weakref.ref[Any], close: Close) -> None:
        """Stops the loop after `UNCLOSED_GRACE_S`, if an unclosed client was garbage-collected.

        Takes no lock, because the garbage collector may run this at any point.

        Args:
            inner: The asyncio client, which is closed first if it still exists.
            close: Closes the connections if the asyncio client no longer exists.
        """
        if not self.birth.is_inherited:
            with suppress(RuntimeError):  # closed already
                later = self._loop.call_later
                self._loop.call_soon_threadsafe(later, UNCLOSED_GRACE_S, self._stop_here, inner, close)

    def _stop_here(self, inner: weakref.ref[Any], close: Close) -> None:
        self._is_stopped = True
        client = inner()
        self._closing = self._loop.create_task(close() if client is None else client.aclose())
        self._closing.add_done_callback(lambda _: self._loop.stop())


def _get_interruptibly[T](items: queue.SimpleQueue[T]) -> T:
    """Waits for an item. On Windows it polls, because Ctrl-C cannot interrupt the wait there."""
    while sys.platform == "win32":
        with suppress(queue.Empty):
            return items.get(timeout=0.2)
    return items.get()


async def _cancel_tasks() -> None:
    """Cancels all other tasks of this loop and waits until they have ended."""
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
