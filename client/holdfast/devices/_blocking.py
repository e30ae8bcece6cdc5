"""`client.devices` of a blocking client: each method runs that of `Devices` on the client's event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar

from holdfast._shared.protocol.argument_types import real
from holdfast.devices._client import Devices, DeviceWatch
from holdfast.devices._results import Changes
from holdfast.errors import ClientUnusableError

P = ParamSpec("P")
T = TypeVar("T")


class _Runner(Protocol):
    def run(self, work: Callable[[Any], Coroutine[Any, Any, T]]) -> T: ...


class BlockingDeviceWatch:
    """Iterates over `Changes`. Close it, or use it in a `with` statement."""

    def __init__(self, client: _Runner, watch: DeviceWatch) -> None:
        self._client, self._watch = client, watch

    def next(self, timeout_s: float | None = None) -> Changes | None:
        """None: the watch is closed. Raises TimeoutError if nothing changes in time; it then stays open."""
        limit_s = None if timeout_s is None else real(timeout_s, "timeout_s")

        async def read_next(_: object) -> Changes | None:
            async with asyncio.timeout(limit_s):
                return await anext(self._watch, None)

        return self._client.run(read_next)

    def __iter__(self) -> Iterator[Changes]:
        return iter(self.next, None)

    def close(self) -> None:
        """Ends the watch, also for a thread that waits for it."""
        with suppress(ClientUnusableError):
            self._client.run(lambda _: self._watch.aclose())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _blocking(
    method: Callable[Concatenate[Devices, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingDevices, P], T]:
    @wraps(method)
    def call(self: BlockingDevices, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._client.run(lambda client: method(client.devices, *args, **kwargs))

    return call


def _iterating(
    method: Callable[Concatenate[Devices, P], AsyncIterator[T]],
) -> Callable[Concatenate[BlockingDevices, P], Iterator[T]]:
    @wraps(method)
    def call(self: BlockingDevices, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        async def read_next(_: object) -> T | None:
            return await anext(items, None)

        items = self._started(lambda devices: method(devices, *args, **kwargs))
        while (item := self._client.run(read_next)) is not None:
            yield item

    return call


def _opening(
    method: Callable[Concatenate[Devices, P], DeviceWatch],
) -> Callable[Concatenate[BlockingDevices, P], BlockingDeviceWatch]:
    @wraps(method)
    def call(self: BlockingDevices, /, *args: P.args, **kwargs: P.kwargs) -> BlockingDeviceWatch:
        return BlockingDeviceWatch(
            self._client, self._started(lambda devices: method(devices, *args, **kwargs))
        )

    return call


class BlockingDevices:
    """The blocking form of `Devices`, with the same methods."""

    def __init__(self, client: _Runner) -> None:
        self._client = client

    def _started(self, start: Callable[[Devices], T]) -> T:
        async def work(client: Any) -> T:
            return start(client.devices)

        return self._client.run(work)

    update = _blocking(Devices.update)
    get = _blocking(Devices.get)
    sync = _blocking(Devices.sync)
    watch = _opening(Devices.watch)
    list = _iterating(Devices.list)
    delete = _blocking(Devices.delete)
    get_schema = _blocking(Devices.get_schema)
    set_schema = _blocking(Devices.set_schema)
