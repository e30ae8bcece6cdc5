"""The client for programs without an event loop.

    with holdfast.connect_blocking("127.0.0.1:7400") as client:
        client.put("greeting", "hello")

Every method runs the method of `client.Client` with the same name and arguments, and returns when it is done.

Invariant: all work happens on one event loop in one background thread; any number of threads may use the
client. Ctrl-C cancels the operation in progress. A write may then have taken effect.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from functools import wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Final, NoReturn, ParamSpec, Self, TypeVar

from holdfast._network.settings import Tls
from holdfast._process import fork_guard, green_threads
from holdfast._process.home_loop import CLOSED
from holdfast._protocol.argument_types import real
from holdfast.client import Client
from holdfast.errors import ClientUnusableError, InvalidTypeError, Reason
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Event, Level, Mark, WatchPoint
from holdfast.watch import Watch

P = ParamSpec("P")
T = TypeVar("T")

# The time that the session of a client that was never closed has to end, before its loop stops.
FORGOTTEN_S: Final = 1.0


class LoopThread:
    """An event loop in a background thread.

    Invariant: every coroutine given to `run` ends, even if `stop` is called at the same time.
    """

    def __init__(self) -> None:
        green_threads.check_threads()
        green_threads.check_waiting()
        self.birth = fork_guard.OwnerProcess()
        self._loop = asyncio.new_event_loop()
        self._is_stopped = False
        self._lock = threading.Lock()  # held while work is submitted, so that none is submitted after `stop`
        self._thread = threading.Thread(target=self._serve, name="holdfast", daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            self._loop.run_forever()
        finally:
            self._loop.run_until_complete(_cancel_tasks())
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
            self._loop.close()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the loop and returns its result."""
        try:
            future = self._submit(work)
        except BaseException:
            work.close()
            raise
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def _submit(self, work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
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
            return asyncio.run_coroutine_threadsafe(work, self._loop)

    def stop(self) -> None:
        """Stops the loop and waits for its thread to end."""
        with self._lock:
            if not self._is_stopped:
                self._is_stopped = True
                self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def stop_soon(self) -> None:
        """Stops the loop after FORGOTTEN_S, for a client that was garbage-collected without being closed.

        Takes no lock, because the garbage collector may run this at any point.
        """
        if not self.birth.is_inherited:
            with suppress(RuntimeError):  # closed already
                self._loop.call_soon_threadsafe(self._loop.call_later, FORGOTTEN_S, self._stop_here)

    def _stop_here(self) -> None:
        self._is_stopped = True
        self._loop.stop()


async def _cancel_tasks() -> None:
    """Cancels all other tasks of this loop and waits until they have ended."""
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


def _blocking(
    method: Callable[Concatenate[Client, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingClient, P], T]:
    @wraps(method)
    def call(self: BlockingClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._thread.run(method(self._client, *args, **kwargs))

    return call


def _iterating(
    method: Callable[Concatenate[Client, P], AsyncIterator[T]],
) -> Callable[Concatenate[BlockingClient, P], Iterator[T]]:
    @wraps(method)
    def call(self: BlockingClient, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        async def start() -> AsyncIterator[T]:
            return method(self._client, *args, **kwargs)

        async def read_next(items: AsyncIterator[T]) -> tuple[T] | None:
            async for item in items:
                return (item,)
            return None

        items = self._thread.run(start())
        while (found := self._thread.run(read_next(items))) is not None:
            yield found[0]

    return call


def _opening(
    method: Callable[Concatenate[Client, P], Watch],
) -> Callable[Concatenate[BlockingClient, P], BlockingWatch]:
    @wraps(method)
    def call(self: BlockingClient, /, *args: P.args, **kwargs: P.kwargs) -> BlockingWatch:
        async def start() -> Watch:
            return method(self._client, *args, **kwargs)

        return BlockingWatch(self._thread, self._thread.run(start()), self)

    return call


class BlockingWatch:
    """Iterates over the changes of a range of keys. Close it, or use it in a `with` statement."""

    def __init__(self, thread: LoopThread, watch: Watch, client: BlockingClient | None = None) -> None:
        self._thread = thread
        self._watch = watch
        self._client = client  # keeps the client alive: its loop stops when the client is garbage-collected

    @property
    def points(self) -> tuple[WatchPoint, ...]:
        """Where to resume: pass this as `from_` to a later watch to continue after the last item you
        received.
        """
        return self._watch.points

    def next(self, timeout_s: float | None = None) -> Event | Mark | None:
        """Waits for the next event or mark. Returns None if the watch is closed.

        Args:
            timeout_s: how long to wait. Default: without limit.

        Raises:
            TimeoutError: nothing changed in this time. The watch stays open.
        """
        limit_s = None if timeout_s is None else real(timeout_s, "timeout_s")

        async def read_next() -> Event | Mark | None:
            async with asyncio.timeout(limit_s):
                async for item in self._watch:
                    return item
            return None

        return self._thread.run(read_next())

    def __iter__(self) -> Iterator[Event | Mark]:
        while (item := self.next()) is not None:
            yield item

    def close(self) -> None:
        """Ends the watch. May be called more than once, and after the client was closed."""
        if not self._thread.birth.is_inherited:
            with suppress(ClientUnusableError):
                self._thread.run(self._watch.aclose())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class BlockingClient:
    """The blocking form of `Client`, with the same methods. Create it with `connect_blocking`."""

    def __init__(self, thread: LoopThread, client: Client) -> None:
        self._thread = thread
        self._client = client
        self._finalizer = weakref.finalize(self, thread.stop_soon)
        self._finalizer.atexit = False

    get = _blocking(Client.get)
    put = _blocking(Client.put)
    get_many = _blocking(Client.get_many)
    put_many = _blocking(Client.put_many)
    delete = _blocking(Client.delete)
    compare_and_set = _blocking(Client.compare_and_set)
    increment = _blocking(Client.increment)
    touch = _blocking(Client.touch)
    txn = _blocking(Client.txn)
    scan_page = _blocking(Client.scan_page)
    delete_range = _blocking(Client.delete_range)
    scan = _iterating(Client.scan)
    watch = _opening(Client.watch)

    @property
    def namespace(self) -> str:
        """The namespace of all operations of this client."""
        return self._client.namespace

    @property
    def token(self) -> bytes:
        """See `Client.token`."""

        async def read() -> bytes:
            return self._client.token

        return self._thread.run(read())

    def merge_token(self, token: bytes) -> None:
        """See `Client.merge_token`."""

        async def merge() -> None:
            self._client.merge_token(token)

        self._thread.run(merge())

    def run(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Runs `work(client)` on the client's event loop and returns its result.

        Use it to run many operations at the same time:

            async def work(client):
                return await asyncio.gather(*(client.increment(name) for name in names))

            results = blocking_client.run(work)
        """
        return self._thread.run(work(self._client))

    def close(self) -> None:
        """Closes the client and ends its background thread. May be called more than once."""
        if self._thread.birth.is_inherited:
            return
        self._finalizer.detach()
        try:
            self._thread.run(self._client.aclose())
        except RuntimeError:
            return
        self._thread.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    if not TYPE_CHECKING:  # hidden, so that type checkers report `async with` as a mistake

        async def __aenter__(self) -> NoReturn:
            self.close()
            message = "write `with holdfast.connect_blocking(...)`, or `async with holdfast.connect(...)`"
            raise InvalidTypeError(Reason.INVALID, message)

        async def __aexit__(self, *_: object) -> None:
            """Never called. Python looks it up before it calls `__aenter__`."""

    def __repr__(self) -> str:
        return f"<BlockingClient {self._client!r}>"


def connect_blocking(
    endpoints: str | Iterable[str] | None = None,
    *,
    namespace: str = DEFAULT_NAMESPACE,
    level: Level = Level.LINEARIZABLE,
    timeout_s: float = 5.0,
    session: bytes | None = None,
    name: str = "",
    tls: Tls | bool | None = None,
    api_token: str | os.PathLike[str] | None = None,
) -> BlockingClient:
    """Connects to a cluster, for programs without an event loop.

        with holdfast.connect_blocking("10.0.0.1:7400,10.0.0.2:7400") as client:
            client.put("greeting", "hello")

    Arguments and errors are those of `holdfast.connect`.
    """
    from holdfast._connect import connect  # loads gRPC, which the blocking fake does not need

    thread = LoopThread()

    async def make() -> Client:
        return await connect(
            endpoints,
            namespace=namespace,
            level=level,
            timeout_s=timeout_s,
            session=session,
            name=name,
            tls=tls,
            api_token=api_token,
        )

    try:
        return BlockingClient(thread, thread.run(make()))
    except BaseException:
        thread.stop()
        raise
