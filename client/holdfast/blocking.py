"""The client for programs without an event loop.

Each method runs the `Client` method of the same name and waits for its result. Calls from several threads
share frames on an event loop in a background thread, while a lone caller talks to the node from its own
thread.
"""

from __future__ import annotations

import copy
import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterable
from functools import wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, NoReturn, Self

from holdfast._blocking.adapters import Adapter, WatchAdapter, blocking, iterating, opening
from holdfast._blocking.loop_thread import LoopThread
from holdfast._process import fork_guard
from holdfast._process.home_loop import CLOSED, NoLoop, running_loop
from holdfast._process.not_waiting import waits_by_default
from holdfast._shared.network.settings import Tls
from holdfast.changes import BlockingChangeQueues
from holdfast.client import Client
from holdfast.devices import BlockingDevices
from holdfast.errors import ClientUnusableError, InvalidTypeError, Reason
from holdfast.groups import BlockingGroups
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.rollouts import BlockingRollouts
from holdfast.types import Event, Level, Mark, NearCache, WatchPoint
from holdfast.watch import Watch

__all__ = [
    "DEFAULT_NAMESPACE",
    "BlockingChangeQueues",
    "BlockingClient",
    "BlockingDevices",
    "BlockingGroups",
    "BlockingRollouts",
    "BlockingWatch",
    "Client",
    "ClientUnusableError",
    "Event",
    "InvalidTypeError",
    "Level",
    "LoopThread",
    "Mark",
    "NearCache",
    "Reason",
    "Tls",
    "Watch",
    "WatchPoint",
    "connect_blocking",
]


def _single[**P, T](
    method: Callable[Concatenate[Client, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingClient, P], T]:
    """Builds the blocking form of a `Client` method that awaits only one operation.

    Where possible, the method then runs in the caller's thread instead of on the event loop.
    """

    @wraps(method)
    def call(self: BlockingClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        here = self._in_this_process()
        if here._own_thread_client is None or running_loop() is not None:
            return here._thread.run(method(here._client, *args, **kwargs))
        here._thread.birth.check()
        try:
            method(here._own_thread_client, *args, **kwargs).send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        raise AssertionError("the backend blocks, so the method cannot suspend")

    return call


class BlockingWatch(WatchAdapter[Event | Mark]):
    """A blocking iterator over the changes to a range of keys, returned by `BlockingClient.watch`.

    It yields the same items as `Watch`. Close it, or use it in a `with` statement.
    """

    def __init__(self, thread: LoopThread, watch: Watch, client: BlockingClient | None = None) -> None:
        super().__init__(thread, watch, client)
        thread.run(watch.__aenter__())

    @property
    def points(self) -> tuple[WatchPoint, ...]:
        """The position after the last item read. Pass it as `from_` to a later watch to resume there."""
        points: tuple[WatchPoint, ...] = self._inner.points
        return points


class BlockingClient(Adapter[Client]):
    """The blocking form of `Client`, with the same methods. Create it with `connect_blocking`.

    Any number of threads may share the client. Ctrl-C cancels the operation in progress, although a cancelled
    write may still have taken effect.
    """

    def __init__(self, thread: LoopThread, client: Client, own_thread: Any = None) -> None:
        super().__init__(thread, client)
        self._client = client
        self._own_thread_client: Client | None = None
        self._close_connections: Callable[[], object] = lambda: None
        if own_thread is not None:
            self._own_thread_client = copy.copy(client)
            self._own_thread_client._backend, self._own_thread_client._home = own_thread, NoLoop()
            self._close_connections = weakref.finalize(self, own_thread.close)
        self._finalizer = weakref.finalize(self, thread.stop_soon, weakref.ref(client), client._backend.close)
        self._finalizer.atexit = False

    def _in_this_process(self) -> BlockingClient:
        """Returns the client whose `_thread` and `_client` this process may use."""
        return self

    get = _single(Client.get)
    put = _single(Client.put)
    get_many = blocking(Client.get_many)
    put_many = blocking(Client.put_many)
    delete = _single(Client.delete)
    remove = blocking(Client.remove)
    compare_and_set = _single(Client.compare_and_set)
    increment = _single(Client.increment)
    touch = _single(Client.touch)
    txn = _single(Client.txn)
    scan_page = blocking(Client.scan_page)
    delete_range = blocking(Client.delete_range)
    wait_for_table = blocking(Client.wait_for_table)
    scan = iterating(Client.scan)
    watch = opening(Client.watch, lambda client, watch: BlockingWatch(client._thread, watch, client))

    @property
    def devices(self) -> BlockingDevices:
        """The API for the device documents in this client's namespace."""
        return BlockingDevices(self)

    @property
    def groups(self) -> BlockingGroups:
        """The API for the groups that give the devices of this client's namespace their defaults."""
        return BlockingGroups(self)

    @property
    def rollouts(self) -> BlockingRollouts:
        """The API for staged rollouts of device settings in this client's namespace."""
        return BlockingRollouts(self)

    @property
    def changes(self) -> BlockingChangeQueues:
        """The API for the change queues of this client's namespace."""
        return BlockingChangeQueues(self)

    @property
    def namespace(self) -> str:
        """The namespace of all operations of this client."""
        return self._client.namespace

    @property
    def token(self) -> bytes:
        """The session token, which records what this client has seen. See `Client.token`."""
        return self._call(lambda: self._client.token)

    def merge_token(self, token: bytes) -> None:
        """Merges another client's `token`, so that `SESSION` reads also see what that client had seen."""
        self._call(lambda: self._client.merge_token(token))

    def run[T](self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Runs `work` with the underlying asyncio `Client` on its event loop, and returns the result.

        Use it to run many operations concurrently:

        ```python
        async def work(client):
            return await asyncio.gather(*(client.increment(name) for name in names))

        results = blocking_client.run(work)
        ```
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
        self._close_connections()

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
            """Does nothing. It exists only because `async with` looks it up before calling `__aenter__`."""

    def __repr__(self) -> str:
        return f"<BlockingClient {self._client!r}>"


class _ClientPerProcess(BlockingClient):
    """The client for `wait=False`. It starts a separate client in each process, on the first call there."""

    def __init__(self, start: Callable[[], BlockingClient], namespace: str) -> None:
        self._owner_process = fork_guard.OwnerProcess()  # refuses to be pickled
        self._start = start
        self._namespace = namespace
        self._is_closed = False
        # Both are keyed by fork count. The parent's entries are left alone, because its lock may never be
        # released.
        self._started: dict[int, BlockingClient] = {}
        self._locks: dict[int, threading.RLock] = {}

    def _in_this_process(self) -> BlockingClient:
        return self._started.get(fork_guard.count()) or self._start_here()

    def _start_here(self) -> BlockingClient:
        with self._lock():
            if fork_guard.count() not in self._started:
                if self._is_closed:
                    raise ClientUnusableError(Reason.STOPPED, CLOSED)
                self._started[fork_guard.count()] = self._start()
            return self._started[fork_guard.count()]

    def _lock(self) -> threading.RLock:
        return self._locks.setdefault(fork_guard.count(), threading.RLock())

    def __getattr__(self, name: str) -> Any:
        """Forwards the attributes that `BlockingClient` methods need to this process's client."""
        if name not in {"_thread", "_client", "_inner"}:
            raise AttributeError(f"'BlockingClient' object has no attribute {name!r}", name=name, obj=self)
        return getattr(self._in_this_process(), name)

    @property
    def namespace(self) -> str:
        return self._namespace

    def close(self) -> None:
        with self._lock():
            self._is_closed = True
        if started := self._started.get(fork_guard.count()):
            started.close()

    def __repr__(self) -> str:
        started = self._started.get(fork_guard.count())
        return repr(started) if started else f"<BlockingClient {self._namespace}, not used in this process>"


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
    direct: bool | None = None,
    near_cache: NearCache | None = None,
    wait: bool | None = None,
) -> BlockingClient:
    """Connects to a cluster and returns a `BlockingClient`, for programs without an event loop.

    ```python
    with holdfast.connect_blocking("10.0.0.1:7400,10.0.0.2:7400") as client:
        client.put("greeting", "hello")
    ```

    The arguments and errors are the same as for `holdfast.connect`.

    With `wait=False` you can create the client at import time, because it starts nothing until its first
    call. If the program forks, before or after that call, each process gets its own connections and session.
    """
    # These load gRPC, which the blocking fake does not need.
    from holdfast._blocking.own_thread import OwnThread
    from holdfast._connect import check_settings, open_client, resolve_wait

    wait = resolve_wait(wait, waits_by_default.get())
    settings = check_settings(
        endpoints, namespace, level, timeout_s, session, name, tls, api_token, direct, near_cache
    )

    def start() -> BlockingClient:
        thread = LoopThread()
        try:
            client = thread.run(open_client(settings, wait=wait))
            session_of_client: Any = client._backend
            return BlockingClient(thread, client, OwnThread(session_of_client, thread))
        except BaseException:
            thread.stop()
            raise

    return start() if wait else _ClientPerProcess(start, settings.namespace)
